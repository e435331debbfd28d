//! Deletes tags, manifests and blob entries, and waits until the deletion meets the repository's durability policy.
//!
//! If that wait times out, the client retries and finds nothing to delete. The retry then waits for the original
//! deletion to become durable, provided that it is within the deduplication window. The revision of a tag deletion
//! comes from the tag history. Deletions by digest are remembered only by the process that proposed them. Deleting
//! something that never existed does not wait.

use consensus::{AppliedProposal, Origin, ProposeError};
use domain::{Digest, Reference, RepositoryName, Revision};
use state::command::Command;
use state::outcome::Refusal;

use crate::bounded_map::BoundedMap;
use crate::fault::{self, AsOf, WriteFault};
use crate::read::MetadataClient;

type Key = (RepositoryName, Digest);

/// The revisions at which this process recently deleted digests. `None` means that the outcome is unknown.
#[derive(Default)]
struct RecentDeletions(BoundedMap<Key, Option<Revision>>);

impl RecentDeletions {
    /// Awaits the proposal of a deletion. Records it first, because the client may disconnect and cancel this future.
    async fn track(
        &self,
        key: Key,
        proposal: impl Future<Output = Result<AppliedProposal, ProposeError>>,
    ) -> Result<AppliedProposal, ProposeError> {
        let previous = self.0.insert(key.clone(), None);
        let result = proposal.await;
        match &result {
            Ok(applied) => {
                self.0.insert(key, Some(applied.revision));
            }
            Err(error) if error.has_no_side_effects() => self.0.revert(&key, &None, previous),
            Err(_) => {}
        }
        result
    }

    /// The revision at which the digest was deleted. `applied` is this node's latest applied revision.
    fn revision_of(&self, key: Key, applied: Revision) -> Option<Revision> {
        // For an unknown outcome, store `applied` as an upper bound so that the entry eventually leaves the
        // deduplication window.
        let revision = self.0.get(&key)?.unwrap_or(applied);
        self.0.insert(key, Some(revision));
        Some(revision)
    }
}

/// Handles deletions for one resource type, either blobs or manifests.
pub(crate) struct Deletions {
    metadata: MetadataClient,
    deleted: RecentDeletions,
}

impl Deletions {
    pub(crate) fn new(metadata: MetadataClient) -> Self {
        Deletions { metadata, deleted: RecentDeletions::default() }
    }

    /// Proposes `command`, which deletes `reference`. The caller interprets a refusal.
    pub(crate) async fn propose(
        &self,
        origin: Origin,
        command: Command,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Result<AsOf, Refusal>, WriteFault> {
        let proposal = self.metadata.writes.propose(origin, command);
        let result = match reference {
            Reference::Tag(_) => proposal.await,
            Reference::Digest(digest) => self.deleted.track((repository.clone(), *digest), proposal).await,
        };
        let error = match result {
            Ok(applied) => {
                self.metadata.await_durable(repository, applied.revision).await?;
                return Ok(Ok(AsOf::at(applied.revision)));
            }
            Err(error) => error,
        };
        let refusal = fault::extract_refusal(error, &self.metadata.unavailable(""))?;
        if matches!(refusal, Refusal::UnknownRepository | Refusal::UnknownManifest | Refusal::UnknownDigests { .. })
            && let Some(revision) = self.deleted_at(repository, reference)?
        {
            self.metadata.await_durable(repository, revision).await?;
        }
        Ok(Err(refusal))
    }

    /// The revision at which `reference` was deleted. `None` if it never existed, or if the deletion is too old to be
    /// retried. Without that cutoff, every request would time out under a new leader that does not know an unreachable
    /// region's progress.
    fn deleted_at(&self, repository: &RepositoryName, reference: &Reference) -> Result<Option<Revision>, WriteFault> {
        let view = self.metadata.reads.local_view().map_err(|_| WriteFault::OutcomeUnknown)?;
        let revision = match reference {
            Reference::Tag(tag) => {
                let newest = view.tag_history(repository, tag, 1).map_err(|_| WriteFault::OutcomeUnknown)?;
                newest.first().map(|last| last.revision)
            }
            Reference::Digest(digest) => {
                self.deleted.revision_of((repository.clone(), *digest), self.metadata.revisions().applied)
            }
        };
        let meta = view.meta().map_err(|_| WriteFault::OutcomeUnknown)?;
        Ok(revision.filter(|revision| may_be_retried(*revision, meta.map_or(Revision(0), |meta| meta.dedup_horizon))))
    }
}

/// True if `revision` is within the deduplication window. Retries of older writes are refused.
fn may_be_retried(revision: Revision, window_start: Revision) -> bool {
    revision >= window_start
}

#[cfg(test)]
mod tests {
    use state::outcome::Outcome;

    use super::*;

    #[tokio::test]
    async fn remembers_abandoned_deletion_but_not_refused_one() {
        let (deleted, applied) = (RecentDeletions::default(), Revision(9));
        let key = || (RepositoryName::parse("a").expect("valid"), Digest::Sha256([1; 32]));
        let refused = deleted.track(key(), async { Err(ProposeError::Busy) });
        assert!(refused.await.is_err() && deleted.revision_of(key(), applied).is_none());
        {
            let mut abandoned = std::pin::pin!(deleted.track(key(), std::future::pending()));
            assert!(futures_util::poll!(&mut abandoned).is_pending());
        }
        assert_eq!(deleted.revision_of(key(), applied), Some(applied));
        assert_eq!(deleted.revision_of(key(), Revision(10)), Some(applied), "the stored revision must not advance");
        let retry = async { Ok(AppliedProposal { revision: Revision(12), outcome: Outcome::Done }) };
        assert!(deleted.track(key(), retry).await.is_ok());
        assert_eq!(deleted.revision_of(key(), Revision(13)), Some(Revision(12)));
    }

    #[test]
    fn deletion_outside_deduplication_window_is_not_awaited() {
        let window_start = Revision(7);
        assert_eq!([6, 7, 8].map(|revision| may_be_retried(Revision(revision), window_start)), [false, true, true]);
    }
}

//! Tag history and rollback.
//!
//! A rollback puts an already stored manifest under the tag, on condition that the tag has not moved since its history
//! was read. It is validated like any other put, and a second rollback undoes it.

use std::collections::BTreeSet;

use boxed::boxed;
use consensus::Origin;
use domain::limits::TAG_HISTORY_MAX;
use domain::{Digest, Reference, RepositoryName, Revision, Tag};
use state::View;
use state::rows::{Manifest, TagMove};
use state::scope::ReadTarget;

use crate::condition::Condition;
use crate::fault::{AsOf, ReadFault};
use crate::manifest::{Manifests, PutError, PutRequest, WaitPolicy};
use crate::read::{Consistency, LookupResult, MetadataClient, ReadOptions};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Confirmed by a linearizable read.
    #[error("tag `{tag}` of `{repository}` has no history")]
    Unknown { repository: RepositoryName, tag: Tag },
    /// The retained history contains no manifest to roll back to.
    #[error("{0}")]
    NoTarget(NoTarget),
    #[error("cannot roll back: `{digest}` was deleted from `{repository}`")]
    ManifestDeleted { repository: RepositoryName, digest: Digest },
    #[error(transparent)]
    Put(#[from] PutError),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

/// The reason that a tag's history has no rollback target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoTarget {
    #[error("the tag has never pointed to another manifest")]
    NoOtherManifest,
    #[error("the history does not reach back to revision {0}")]
    TooOld(Revision),
    #[error("the tag did not exist at revision {0}")]
    Absent(Revision),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryEntry {
    pub change: TagMove,
    /// True if the manifest of this entry still exists.
    pub is_stored: bool,
}

/// The result of a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The previous digest. `None` if the tag had been deleted.
    pub from: Option<Digest>,
    pub to: Digest,
    /// The revision of the tag's latest change.
    pub revision: Revision,
}

impl LookupResult for Vec<HistoryEntry> {
    fn is_positive(&self) -> bool {
        !self.is_empty()
    }
}

/// The tag's digest at revision `at`, or by default the most recent digest that differs from the current one.
fn rollback_target(newest_first: &[TagMove], at: Option<Revision>) -> Result<Digest, NoTarget> {
    if let Some(at) = at {
        let entry = newest_first.iter().find(|change| change.revision <= at).ok_or(NoTarget::TooOld(at))?;
        return entry.digest.ok_or(NoTarget::Absent(at));
    }
    let current = newest_first.first().and_then(|change| change.digest);
    let earlier = newest_first.iter().filter_map(|change| change.digest).find(|digest| Some(*digest) != current);
    earlier.ok_or(NoTarget::NoOtherManifest)
}

impl MetadataClient {
    /// Returns a tag's history, newest first. Deleted tags keep their history.
    #[boxed]
    pub async fn tag_history(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        limit: usize,
    ) -> Result<(Vec<HistoryEntry>, AsOf), Error> {
        let (name, tag_name) = (repository.clone(), tag.clone());
        let find = move |view: &View| {
            let changes = view.tag_history(&name, &tag_name, limit.min(TAG_HISTORY_MAX))?;
            let digests: BTreeSet<Digest> = changes.iter().filter_map(|change| change.digest).collect();
            let mut stored = BTreeSet::new();
            for digest in digests {
                if view.manifest(&name, &digest)?.is_some() {
                    stored.insert(digest);
                }
            }
            let to_entry = |change: TagMove| HistoryEntry {
                is_stored: change.digest.is_some_and(|at| stored.contains(&at)),
                change,
            };
            Ok(changes.into_iter().map(to_entry).collect::<Vec<_>>())
        };
        let (moves, as_of) = self.query_of(ReadTarget::Everything, ReadOptions::default().strict(), find).await?;
        if moves.is_empty() {
            return Err(Error::Unknown { repository: repository.clone(), tag: tag.clone() });
        }
        Ok((moves, as_of))
    }
}

impl Manifests {
    /// Restores a tag to its manifest at revision `at`, or by default to its previous manifest.
    #[boxed]
    pub async fn roll_back_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        at: Option<Revision>,
        origin: Origin,
    ) -> Result<Rollback, Error> {
        let (name, tag_name) = (repository.clone(), tag.clone());
        let find = move |view: &View| {
            let changes = view.tag_history(&name, &tag_name, TAG_HISTORY_MAX)?;
            let Some(current) = changes.first() else { return Ok(None) };
            let from = current.digest;
            let to = match rollback_target(&changes, at) {
                Ok(digest) => Ok((digest, view.manifest(&name, &digest)?.zip(view.manifest_body(&name, &digest)?))),
                Err(error) => Err(error),
            };
            Ok(Some((from, to)))
        };
        let consistency = Some(if origin.is_dry_run { Consistency::Local } else { Consistency::Strict });
        let options = ReadOptions { consistency, ..ReadOptions::default() };
        let (found, _) = self.metadata.query_of(ReadTarget::Everything, options, find).await?;
        let unknown = || Error::Unknown { repository: repository.clone(), tag: tag.clone() };
        let (from, to) = found.ok_or_else(unknown)?;
        let (digest, stored) = to.map_err(Error::NoTarget)?;
        let gone = || Error::ManifestDeleted { repository: repository.clone(), digest };
        let (Manifest { media_type, .. }, body) = stored.ok_or_else(gone)?;
        let condition = from.map_or(Condition::Absent, |current| Condition::Matches(vec![current]));
        let put = PutRequest {
            repository: repository.clone(),
            reference: Reference::Digest(digest),
            tags: vec![tag.clone()],
            body,
            content_type: Some(media_type),
            condition: Some(condition),
            origin,
            wait_policy: WaitPolicy::always(),
        };
        let stored = self.put(put).await?;
        Ok(Rollback { from, to: digest, revision: stored.revision })
    }
}

#[cfg(test)]
mod tests {
    use domain::RegionId;

    use super::*;

    fn change(revision: u64, digest: Option<u8>) -> TagMove {
        let digest = digest.map(|byte| Digest::Sha256([byte; 32]));
        TagMove { revision: Revision(revision), digest, at_ms: 0, actor: String::new(), region: RegionId(1) }
    }

    #[test]
    fn rolls_back_to_previous_manifest() {
        let digest = |byte| Ok(Digest::Sha256([byte; 32]));
        assert_eq!(rollback_target(&[change(9, Some(2)), change(5, Some(1))], None), digest(1));
        assert_eq!(
            rollback_target(&[change(9, Some(2)), change(7, None), change(5, Some(2)), change(3, Some(1))], None),
            digest(1)
        );
        assert_eq!(
            rollback_target(&[change(9, None), change(5, Some(2)), change(3, Some(1))], None),
            digest(2),
            "a deleted tag gets its last manifest back"
        );
        assert_eq!(rollback_target(&[change(9, Some(2))], None), Err(NoTarget::NoOtherManifest));
    }

    #[test]
    fn rolls_back_to_given_revision() {
        let changes = [change(9, Some(3)), change(7, None), change(5, Some(2))];
        let at = |revision| rollback_target(&changes, Some(Revision(revision)));
        assert_eq!(at(9), Ok(Digest::Sha256([3; 32])));
        assert_eq!(at(6), Ok(Digest::Sha256([2; 32])), "revision between two changes");
        assert_eq!(at(8), Err(NoTarget::Absent(Revision(8))));
        assert_eq!(at(4), Err(NoTarget::TooOld(Revision(4))));
    }
}

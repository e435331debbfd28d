//! Deletes, adopts or keeps files that the metadata does not list: condemned replicas and orphans.

use blobs::handle::{ReadError, RemovalClaim};
use consensus::ReadConsistency;
use futures_util::{StreamExt as _, stream};
use state::View;
use state::command::ReplicaRef;
use state::rows::Blob;
use tracing::{info, warn};

use super::confirmer::Candidate;
use super::decision::{Reason, Verdict, check_remaining, decide};
use super::{DeletionGuard, Pass};
use crate::context::cluster::blocking;
use crate::model::config::TRACKED_DIGESTS_MAX;
use crate::model::error::BoxError;
use crate::model::findings::{CheckOptions, ReplicaCondition};
use crate::model::metadata::replica_ref;
use crate::report::ReportOutcome;

const CONCURRENT_FILES: usize = 16;

/// What is known about how long files have been unrecorded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Age {
    /// They may belong to uploads that a client is about to retry.
    Recent,
    /// The periodic sweep has found them, so they may belong to newer metadata.
    Unexplained,
    /// They are condemned, or this process has queued them.
    Settled,
    /// This pass has just verified the contents of the remaining replicas.
    JustReleased,
}

/// A claimed file, and what a linearizable read says about it.
struct File {
    removal: RemovalClaim,
    /// 0 if the caller did not know it.
    size: u64,
    is_condemned: bool,
    blob: Option<Blob>,
    /// `None` if the blob does not exist, or if this store has another replica of it.
    candidate: Option<Candidate>,
    is_adoptable: bool,
    has_holder: bool,
}

enum Fate {
    Deleted,
    Adopted,
    Kept(Reason),
    Gone,
    Failed,
}

impl File {
    fn name(&self) -> ReplicaRef {
        let (digest, replica) = self.removal.replica();
        ReplicaRef { digest, replica }
    }

    /// Returns `None` if the file is recorded.
    fn read(
        view: &View,
        own: &consensus::Identity,
        removal: RemovalClaim,
        size: u64,
    ) -> Result<Option<File>, state::view::Error> {
        let (digest, replica) = removal.replica();
        let recorded = view.replica_in(&digest, own.store)?;
        if recorded == Some(replica) {
            return Ok(None);
        }
        let blob = view.blob(&digest)?;
        let size = blob.as_ref().map_or(size, |blob| blob.size);
        let remaining = (blob.is_some() && recorded.is_none()).then(|| view.remaining_replicas(&digest, own.store));
        Ok(Some(File {
            removal,
            size,
            is_condemned: view.is_condemned(own.store, ReplicaRef { digest, replica })?,
            candidate: remaining.transpose()?.map(|remaining| Candidate { digest, size, remaining }),
            is_adoptable: recorded.is_some() || view.accepts_replica(own.member, &digest)?,
            has_holder: !view.holders(&digest)?.is_empty(),
            blob,
        }))
    }
}

impl DeletionGuard {
    /// Decides about claimed files, each given with its size, and carries the decisions out.
    ///
    /// A claim excludes pins. Every report of these files has therefore completed before the metadata is read, and none
    /// can start before the deletion.
    pub(crate) async fn settle(
        &self,
        claims: Vec<(RemovalClaim, u64)>,
        age: Age,
        pass: &mut Pass,
    ) -> Result<(), BoxError> {
        if claims.is_empty() {
            return Ok(());
        }
        let view = self.metadata.reads.view(ReadConsistency::Linearizable, None).await?;
        self.watermark.require_claim(&view)?;
        let own = self.metadata.reads.identity().clone();
        let read = move |(removal, size)| File::read(&view, &own, removal, size).transpose();
        let files: Vec<File> = blocking(move || claims.into_iter().filter_map(read).collect()).await?;
        // A file that must stay anyway is adopted without asking anyone.
        let candidates: Vec<&Candidate> = files
            .iter()
            .filter(|file| !file.is_adoptable || self.protection(file, age).is_none())
            .filter_map(|file| file.candidate.as_ref())
            .collect();
        let deep = matches!(age, Age::Unexplained | Age::Settled);
        let results = &pass.confirmer.check(&self.health, &candidates, deep).await;
        self.watermark.check().await?;
        let work = stream::iter(files).map(|file| async move {
            let facts = (file.name(), file.size, file.is_condemned, file.blob.is_some());
            let confirmed = results.get(&file.name().digest).copied();
            (facts, self.settle_one(file, age, confirmed).await)
        });
        let fates: Vec<_> = work.buffer_unordered(CONCURRENT_FILES).collect().await;
        let mut finished = Vec::new();
        for ((name, size, is_condemned, has_blob), fate) in fates {
            match fate {
                Fate::Adopted | Fate::Gone => {}
                Fate::Deleted => {
                    pass.deleted += 1;
                    self.approved.lock().remove(&name.replica);
                    finished.extend(is_condemned.then_some(name));
                }
                // The file becomes an orphan, which the sweep counts and later deletes.
                Fate::Kept(Reason::Restore) if is_condemned => {
                    finished.push(name);
                    self.sweep_requested.notify_one();
                }
                Fate::Kept(Reason::Restore) if !has_blob => pass.kept.unknown.add(name.digest, size),
                Fate::Kept(Reason::Unknown) => {
                    pass.unknown.ids.push(name.replica);
                    pass.unknown.count.add(name.digest, size);
                }
                Fate::Kept(reason) => {
                    self.count_kept(pass, name.digest, size, reason);
                    if !is_condemned && !matches!(reason, Reason::Restore | Reason::Recent) {
                        self.context.unrecorded.push(name);
                    }
                }
                Fate::Failed => pass.should_retry = true,
            }
        }
        pass.should_retry |= !matches!(self.reporter.deleted(finished).await, ReportOutcome::Applied(_));
        Ok(())
    }

    fn protection(&self, file: &File, age: Age) -> Option<Reason> {
        if self.was_found(file.name().replica) {
            return Some(Reason::Restore);
        }
        let is_unknown = file.blob.is_none() && !file.is_condemned;
        match age {
            Age::Recent => Some(Reason::Recent),
            Age::Unexplained if is_unknown && !self.approved.lock().contains(&file.name().replica) => {
                Some(Reason::Unknown)
            }
            Age::Unexplained | Age::Settled | Age::JustReleased => None,
        }
    }

    async fn settle_one(&self, file: File, age: Age, confirmed: Option<Result<(), Reason>>) -> Fate {
        let ReplicaRef { digest, replica: copy } = file.name();
        let redundancy = match (&file.blob, &file.candidate) {
            (None, _) => Ok(()),
            (Some(blob), _) if self.is_gone(file.name(), blob).await => Ok(()),
            (Some(_), Some(candidate)) => confirmed.unwrap_or_else(|| check_remaining(&candidate.remaining, |_| false)),
            (Some(_), None) => match self.health.check(&digest, CheckOptions { deep: true, repair: false }).await {
                Ok(ReplicaCondition::Intact) => Ok(()),
                _ => Err(Reason::Unconfirmed(self.context.cluster.node())),
            },
        };
        match decide(redundancy, self.protection(&file, age), file.is_adoptable) {
            // Garbage collection may have deleted the file and its rows since the sweep listed it.
            Verdict::Keep(Reason::Unknown) => match self.context.blobs.probe(digest, copy, file.size).await {
                Ok(false) => Fate::Gone,
                Ok(true) | Err(_) => Fate::Kept(Reason::Unknown),
            },
            Verdict::Keep(reason) => Fate::Kept(reason),
            Verdict::Adopt(reason) => {
                if self.adopt(file).await {
                    Fate::Adopted
                } else {
                    Fate::Kept(reason)
                }
            }
            Verdict::Delete => {
                self.corrupt.lock().remove(&copy);
                let Err(error) = self.context.blobs.delete_claimed(file.removal).await else { return Fate::Deleted };
                if file.is_condemned {
                    warn!(code = "gc_delete_failed", %digest, %copy, %error, "could not delete replica; will retry");
                } else {
                    warn!(code = "orphan_copy_delete_failed", %digest, %copy, %error, "could not delete orphan");
                }
                Fate::Failed
            }
        }
    }

    /// True if the file does not exist, not even truncated.
    async fn is_gone(&self, name: ReplicaRef, blob: &Blob) -> bool {
        matches!(self.context.blobs.probe(name.digest, name.replica, blob.size).await, Ok(false))
            && matches!(self.verify(name, blob).await, Err(ReadError::Missing))
    }

    async fn verify(&self, name: ReplicaRef, blob: &Blob) -> Result<(), ReadError> {
        self.context.blobs.scrub(replica_ref(name.digest, name.replica, blob), |_| std::future::ready(())).await
    }

    async fn is_intact(&self, name: ReplicaRef, blob: &Blob) -> bool {
        if self.corrupt.lock().contains(&name.replica) {
            return false;
        }
        let result = self.verify(name, blob).await;
        let mut corrupt = self.corrupt.lock();
        if matches!(result, Err(ReadError::Corrupt { .. })) && corrupt.len() < TRACKED_DIGESTS_MAX {
            corrupt.insert(name.replica);
        }
        result.is_ok()
    }

    /// Records a file as this store's replica. A damaged file is recorded only if the blob has no holder.
    async fn adopt(&self, file: File) -> bool {
        let name = file.name();
        let Some(blob) = &file.blob else { return false };
        let is_intact = self.is_intact(name, blob).await;
        if !is_intact && file.has_holder {
            return false;
        }
        // `apply` ignores a report of a condemned replica, so its row must go first.
        if file.is_condemned && !matches!(self.reporter.deleted(vec![name]).await, ReportOutcome::Applied(_)) {
            return false;
        }
        if is_intact {
            info!(digest = %name.digest, copy = %name.replica, "adopting unrecorded replica");
            self.reporter.stored(name, file.removal.into_pin(), true).await;
        } else {
            drop(file.removal);
            self.health.reinstate(replica_ref(name.digest, name.replica, blob)).await;
        }
        self.context.cluster.blob_info(&name.digest).is_ok_and(|info| info.local_replica == Some(name.replica))
    }
}

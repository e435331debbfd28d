//! Blob operations: HEAD, GET and DELETE.

use blobs::handle::ByteStream;
use boxed::boxed;
use consensus::Origin;
use domain::{ByteRange, Digest, Reference, ReplicaId, RepositoryName, Revision, StoreId};
use replication::handle::FetchError;
use state::outcome::Refusal;
use state::scope::ReadTarget;
use state::{Command, View, rows, view};

use crate::condition::{Condition, current_text};
use crate::deletion::Deletions;
use crate::fault::{AsOf, ReadFault, WriteFault};
use crate::lookup_cache;
use crate::read::{Consistency, MetadataClient, ReadOptions};

#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The blob is not in the repository, or is close to garbage collection and must be uploaded again. Confirmed by a
    /// linearizable read at `revision`. HTTP 404.
    #[error("blob `{digest}` is not known in `{repository}`")]
    Unknown { digest: Digest, repository: RepositoryName, revision: Revision },
    /// The blob exists, but its data is currently unavailable. HTTP 503, never 404.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeleteError {
    /// HTTP 404.
    #[error("blob `{digest}` is not known in `{repository}`")]
    Unknown { digest: Digest, repository: RepositoryName },
    /// HTTP 405.
    #[error("blob `{digest}` is referenced by a manifest in `{repository}`; delete that manifest first")]
    Referenced { digest: Digest, repository: RepositoryName },
    /// `If-Match` or `If-None-Match` failed. HTTP 412.
    #[error("precondition failed: {}", current_text(Some(*.current)))]
    Precondition { current: Digest },
    #[error(transparent)]
    Write(#[from] WriteFault),
    #[error(transparent)]
    Read(#[from] ReadFault),
}

fn unknown(repository: &RepositoryName, digest: Digest, as_of: AsOf) -> ReadError {
    ReadError::Unknown { digest, repository: repository.clone(), revision: as_of.revision }
}

/// The result of a successful blob lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobInfo {
    pub row: rows::Blob,
    pub as_of: AsOf,
}

/// Returns the blob's row if the repository contains the blob.
pub(crate) fn find_in_repository(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<rows::Blob>, view::Error> {
    match view.blob_entry(repository, digest)? {
        Some(entry) if entry.present => view.blob(digest),
        // Security control: blob-repository-link
        Some(_) | None => Ok(None),
    }
}

/// Returns the blob's row if a client may skip uploading it. The blob must be in the repository, not close to garbage
/// collection, and have a replica in an open store.
pub(crate) fn find_reusable(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<rows::Blob>, view::Error> {
    if !has_lasting_entry(view, repository, digest)? || view.holders(digest)?.is_empty() {
        return Ok(None);
    }
    view.blob(digest)
}

/// Like [`find_reusable`], and also returns the blob's replica in `store`. With such a replica, it needs only a few
/// point reads.
fn find_reusable_in(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
    store: StoreId,
) -> Result<Option<(rows::Blob, Option<ReplicaId>)>, view::Error> {
    if !has_lasting_entry(view, repository, digest)? {
        return Ok(None);
    }
    let replica = match view.replica_in(digest, store)? {
        Some(replica) if view.store(store)?.is_some_and(|store| store.open) => Some(replica),
        _ if view.holders(digest)?.is_empty() => return Ok(None),
        _ => None,
    };
    Ok(view.blob(digest)?.map(|row| (row, replica)))
}

/// True if the blob is in the repository, and not close to garbage collection.
fn has_lasting_entry(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, view::Error> {
    let Some(entry) = view.blob_entry(repository, digest)?.filter(|entry| entry.present) else { return Ok(false) };
    if entry.unreferenced_since_ms.is_none() {
        return Ok(true);
    }
    Ok(view.meta()?.is_some_and(|meta| !is_near_gc(&entry, meta.cluster_time_ms, meta.gc_grace_ms)))
}

/// True if the entry has been unreferenced for more than half the grace period. The client must then upload the blob
/// again, which restarts the grace period.
fn is_near_gc(entry: &rows::BlobEntry, now_ms: u64, grace_ms: u64) -> bool {
    entry.unreferenced_since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) > grace_ms / 2)
}

pub struct Blobs {
    metadata: MetadataClient,
    deletions: Deletions,
    store: blobs::Handle,
    replication: replication::Handle,
}

impl Blobs {
    pub(crate) fn new(metadata: MetadataClient, store: blobs::Handle, replication: replication::Handle) -> Self {
        Blobs { deletions: Deletions::new(metadata.clone()), metadata, store, replication }
    }

    /// Succeeds only if the client may skip uploading the blob.
    #[boxed]
    pub async fn head(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        options: ReadOptions,
    ) -> Result<BlobInfo, ReadError> {
        let store = self.store.store();
        let find = |view: &View| {
            let key = (repository.clone(), digest, store);
            lookup_cache::blob(view, key, || find_reusable_in(view, repository, &digest, store))
        };
        let (found, as_of) = self.metadata.lookup_of(ReadTarget::Blob(repository, &digest), options, find).await?;
        let Some((row, local_replica)) = found else {
            return Box::pin(self.find_in_backup(repository, digest, as_of)).await;
        };
        let info = BlobInfo { row, as_of };
        // Local reads must not contact other nodes, and stale reads must not return 404.
        let may_return_not_found = options.consistency != Some(Consistency::Local) && !as_of.stale;
        let is_trusted = |replica| !self.replication.health().may_be_damaged(digest, replica);
        if !may_return_not_found || local_replica.is_some_and(is_trusted) {
            return Ok(info);
        }
        // Boxed, so that the common case does not have to move a large future.
        Box::pin(self.hide_if_corrupt(repository, digest, options, info)).await
    }

    /// During a restore, a blob can be pulled before it has a replica. A manifest that needs it then waits for one.
    async fn find_in_backup(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        as_of: AsOf,
    ) -> Result<BlobInfo, ReadError> {
        let find =
            |view: View| if has_lasting_entry(&view, repository, &digest)? { view.blob(&digest) } else { Ok(None) };
        let reads = &self.metadata.reads;
        if reads.is_recovered()
            && let Some(row) = reads.local_view().and_then(find).map_err(ReadFault::from)?
            && self.replication.find_source(digest).await.is_ok()
        {
            return Ok(BlobInfo { row, as_of });
        }
        Err(unknown(repository, digest, as_of))
    }

    /// Clients skip the upload of a blob that HEAD finds, so this hides a blob whose last replica is corrupt.
    async fn hide_if_corrupt(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        options: ReadOptions,
        info: BlobInfo,
    ) -> Result<BlobInfo, ReadError> {
        if !self.replication.is_last_replica_corrupt(digest).await {
            return Ok(info);
        }
        // The scoped view may lack a push that has replaced the corrupt replica.
        let find = |view: &View| find_reusable(view, repository, &digest);
        let (row, latest) = self.metadata.lookup_of(ReadTarget::Everything, options.strict(), find).await?;
        let is_repaired =
            latest.revision > info.as_of.revision && !self.replication.is_last_replica_corrupt(digest).await;
        let row = row.filter(|_| is_repaired).ok_or_else(|| unknown(repository, digest, latest))?;
        Ok(BlobInfo { row, as_of: latest })
    }

    /// Looks up a blob for a GET, which reflects every acknowledged deletion while the node has a quorum. Without one,
    /// a blob with a local replica is served at once, provided that the node has caught up since it started.
    #[boxed]
    pub async fn find(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        options: ReadOptions,
    ) -> Result<BlobInfo, ReadError> {
        if options.consistency != Some(Consistency::Strict)
            && !self.metadata.reads.quorum().has_quorum
            && self.metadata.reads.has_completed_read_index()
            && let Some(info) = self.find_local(repository, &digest, options)?
        {
            return Ok(info);
        }
        let target = ReadTarget::BlobData(repository, &digest, self.store.store());
        let (row, as_of) =
            self.metadata.lookup_of(target, options, |view| find_in_repository(view, repository, &digest)).await?;
        let row = row.ok_or_else(|| unknown(repository, digest, as_of))?;
        Ok(BlobInfo { row, as_of })
    }

    fn find_local(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        options: ReadOptions,
    ) -> Result<Option<BlobInfo>, ReadFault> {
        let view = self.metadata.reads.local_view()?;
        if options.min_revision.is_some_and(|minimum| view.revision() < minimum) {
            return Ok(None);
        }
        let Some(row) = find_in_repository(&view, repository, digest)? else { return Ok(None) };
        let has_local_replica = view.replica_in(digest, self.store.store())?.is_some();
        Ok(has_local_replica.then(|| BlobInfo { row, as_of: AsOf::at(view.revision()) }))
    }

    /// True if this node reads the blob without a peer.
    pub fn is_local(&self, digest: Digest) -> bool {
        self.replication.readable_replica(digest).is_some()
    }

    /// Streams a verified range of a blob, from the local store or by fetch-through.
    #[boxed]
    pub async fn read(
        &self,
        digest: Digest,
        row: rows::Blob,
        range: ByteRange,
    ) -> Result<ByteStream<FetchError>, ReadError> {
        // Boxed, because a HEAD request would otherwise carry this future too.
        Ok(Box::pin(self.replication.read(digest, row, range)).await?)
    }

    /// Deletes a blob from a repository if the condition holds.
    #[boxed]
    pub async fn delete(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        condition: Option<Condition>,
        origin: Origin,
    ) -> Result<AsOf, DeleteError> {
        if condition.is_some_and(|condition| !condition.holds(&digest)) {
            // A missing blob returns 404 regardless of the condition.
            let find = |view: &View| find_in_repository(view, repository, &digest);
            let target = ReadTarget::Blob(repository, &digest);
            let (row, _) = self.metadata.lookup_of(target, ReadOptions::default().strict(), find).await?;
            let unknown = || DeleteError::Unknown { digest, repository: repository.clone() };
            return Err(row.map_or_else(unknown, |_| DeleteError::Precondition { current: digest }));
        }
        let command = Command::DeleteBlobEntry { repository: repository.clone(), digest };
        let refusal = match self.deletions.propose(origin, command, repository, &Reference::Digest(digest)).await? {
            Ok(as_of) => return Ok(as_of),
            Err(refusal) => refusal,
        };
        let repository = repository.clone();
        match refusal {
            Refusal::UnknownDigests { .. } | Refusal::UnknownRepository | Refusal::UnknownManifest => {
                Err(DeleteError::Unknown { digest, repository })
            }
            Refusal::Referenced => Err(DeleteError::Referenced { digest, repository }),
            other => Err(WriteFault::from_refusal(&other, &self.metadata.unavailable("")).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_near_gc_after_half_the_grace_period() {
        let entry = |since| rows::BlobEntry { present: true, references: 0, unreferenced_since_ms: since };
        assert!(!is_near_gc(&entry(None), u64::MAX, 100));
        assert!(!is_near_gc(&entry(Some(50)), 100, 100));
        assert!(is_near_gc(&entry(Some(50)), 101, 100));
        assert!(!is_near_gc(&entry(Some(50)), 0, 100));
    }
}

//! Tracks the multipart uploads of a store, and cleans up after those that were abandoned.
//!
//! Each upload has a marker file in the staging directory, named after its copy id. The marker holds the upload's id,
//! because not every provider can list uploads. The digest and size are added before the pointer object is created, so
//! cleanup deletes data only if that pointer is absent.
//!
//! The upload that has become a replica is never aborted. A server may still list it, and would then delete the
//! replica's data (seaweedfs/seaweedfs issue 10663).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use domain::{Digest, ReplicaId};
use object_store::MultipartId;
use parking_lot::{Condvar, Mutex};
use runtime::ThreadPool;
use runtime::threads::expect_long_step;
use tokio::sync::Semaphore;

use super::Bucket;
use super::driver::REQUEST_MAX;
use super::errors::{to_io_error, to_write_error};
use super::marker::Marker;
use crate::disk::{BucketUnavailable, ClassifyUploads, if_exists, sync_directory, sync_written};
use crate::model::CommittedBlob;

/// Parts that all uploads together send ahead. A commit waits for its own parts, so their queue must stay short.
pub(super) const PARTS_AHEAD_MAX: usize = 48;

const MARKER_PREFIX: &str = "sending-";

pub(super) struct OpenUploads {
    /// The uploads that this process is sending or cleaning up.
    claimed: Mutex<BTreeSet<ReplicaId>>,
    released: Condvar,
    pub(super) parts_ahead: Arc<Semaphore>,
    pub(super) part_readers: ThreadPool,
    pub(super) stored_bytes: AtomicU64,
    /// Committed replicas whose markers are not cleaned up yet.
    committed: Mutex<BTreeSet<ReplicaId>>,
    /// None disables marker files.
    marker_directory: Option<PathBuf>,
}

/// Exclusive use of a copy id, released on drop. Otherwise a late part could replace that of a resumed upload.
pub(super) struct UploadClaim(Arc<OpenUploads>, ReplicaId);

impl Drop for UploadClaim {
    fn drop(&mut self) {
        self.0.claimed.lock().remove(&self.1);
        self.0.released.notify_all();
    }
}

impl Default for OpenUploads {
    fn default() -> Self {
        OpenUploads {
            claimed: Mutex::default(),
            released: Condvar::new(),
            parts_ahead: Arc::new(Semaphore::new(PARTS_AHEAD_MAX)),
            part_readers: ThreadPool::new("bucket parts", PARTS_AHEAD_MAX),
            stored_bytes: AtomicU64::new(0),
            committed: Mutex::default(),
            marker_directory: None,
        }
    }
}

impl OpenUploads {
    pub(super) fn with_marker_directory(marker_directory: PathBuf) -> OpenUploads {
        OpenUploads { marker_directory: Some(marker_directory), ..OpenUploads::default() }
    }

    fn marker_path(&self, copy: ReplicaId) -> Option<PathBuf> {
        Some(self.marker_directory.as_ref()?.join(format!("{MARKER_PREFIX}{copy}")))
    }

    /// The uploads that have a marker file. At startup, these were left by an earlier process.
    pub(super) fn list_markers(&self) -> io::Result<BTreeSet<ReplicaId>> {
        let Some(marker_directory) = &self.marker_directory else { return Ok(BTreeSet::new()) };
        let mut abandoned = BTreeSet::new();
        for entry in fs::read_dir(marker_directory)? {
            let name = entry?.file_name();
            abandoned.extend(name.to_str().and_then(|name| ReplicaId::from_hex(name.strip_prefix(MARKER_PREFIX)?)));
        }
        Ok(abandoned)
    }

    /// Blocks only while the copy id is in use.
    pub(super) fn claim(self: &Arc<Self>, copy: ReplicaId) -> io::Result<UploadClaim> {
        let mut claimed = self.claimed.lock();
        if claimed.contains(&copy) {
            expect_long_step(REQUEST_MAX);
            self.released.wait_while_for(&mut claimed, |claimed| claimed.contains(&copy), REQUEST_MAX);
        }
        if !claimed.insert(copy) {
            return Err(io::Error::other(BucketUnavailable("earlier parts are still being sent".to_owned())));
        }
        Ok(UploadClaim(Arc::clone(self), copy))
    }

    /// Creates a marker durably, unless it exists.
    pub(super) fn create_marker(&self, copy: ReplicaId) -> io::Result<()> {
        self.open_marker(copy)?;
        self.marker_directory.as_deref().map_or(Ok(()), sync_directory)
    }

    /// Opens or creates a marker file without truncating it.
    fn open_marker(&self, copy: ReplicaId) -> io::Result<Option<File>> {
        let open = |path| File::options().write(true).create(true).truncate(false).open(path);
        self.marker_path(copy).map(open).transpose()
    }

    pub(super) fn read_marker(&self, copy: ReplicaId) -> io::Result<Marker> {
        let bytes = self.marker_path(copy).map(|marker| if_exists(fs::read(marker))).transpose()?.flatten();
        Ok(Marker::parse(&String::from_utf8_lossy(&bytes.unwrap_or_default())))
    }

    /// Syncs only what protects data: the replica's name, and the parts that need verification.
    pub(super) fn write_marker(&self, copy: ReplicaId, marker: &Marker) -> io::Result<()> {
        let Some(file) = self.open_marker(copy)? else { return Ok(()) };
        let text = marker.encode();
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)?;
        if marker.replica.is_some() || !marker.replaced.is_empty() {
            sync_written(&file, 0)?;
        }
        Ok(())
    }
}

impl Bucket {
    /// Commits a large replica by writing its pointer object.
    pub(super) fn commit_large(&self, committed: &CommittedBlob) -> io::Result<()> {
        let CommittedBlob { digest, size, copy, .. } = *committed;
        let marker = Marker { replica: Some(format!("{digest} {size}")), ..self.uploads.read_marker(copy)? };
        self.uploads.write_marker(copy, &marker)?;
        self.put(&self.keys.large_pointer(&digest, copy, size), bytes::Bytes::new())?;
        // A crash or a lost response may have created a duplicate upload. Cleanup aborts it later.
        self.uploads.committed.lock().insert(copy);
        Ok(())
    }

    /// Whether a pointer object may refer to the uploaded data. Avoids listings, which can be stale.
    fn may_be_committed(&self, copy: ReplicaId) -> io::Result<bool> {
        let Some(replica) = self.uploads.read_marker(copy)?.replica else { return Ok(false) };
        let parse = |(digest, size): (&str, &str)| Some((Digest::parse(digest).ok()?, size.parse().ok()?));
        match replica.split_once(' ').and_then(parse) {
            Some((digest, size)) => Ok(self.size_of(&self.keys.large_pointer(&digest, copy, size))?.is_some()),
            // Keep the data if the marker is malformed.
            None => Ok(true),
        }
    }

    fn remove_marker(&self, copy: ReplicaId) {
        if let Some(marker) = self.uploads.marker_path(copy)
            && let Err(error) = if_exists(fs::remove_file(marker))
        {
            tracing::warn!(
                code = "multipart_marker_removal_failed",
                %copy,
                %error,
                "failed to remove the marker file of a multipart upload"
            );
        }
    }

    /// Aborts all uploads for a copy whose data will be deleted or written again.
    pub(crate) fn abort_incomplete_uploads(&self, copy: ReplicaId) -> io::Result<()> {
        self.abort_uploads(copy, None)
    }

    /// Aborts the uploads for a replica, except the one that has created it. Aborts none if that one is unknown.
    fn abort_duplicate_uploads(&self, copy: ReplicaId) -> io::Result<()> {
        self.uploads.read_marker(copy)?.id.map_or(Ok(()), |id| self.abort_uploads(copy, Some(&id)))
    }

    /// If the server cannot list uploads, only the one in the marker is known. It has ended if it was committed.
    fn abort_uploads(&self, copy: ReplicaId, except: Option<&MultipartId>) -> io::Result<()> {
        let key = &self.keys.large_data(copy);
        let Marker { id, replica, .. } = self.uploads.read_marker(copy)?;
        let known = Vec::from_iter(id.filter(|_| replica.is_none()));
        let ids = self.wait(self.admin.list_uploads(key)).map_err(to_write_error)?.unwrap_or(known);
        for id in ids.into_iter().filter(|id| Some(id) != except) {
            if_exists(self.wait(self.objects.abort_multipart(key, &id)).map_err(to_io_error))?;
        }
        Ok(())
    }

    /// Cleans up after committed and abandoned uploads. `classify` reports which abandoned ones became replicas or
    /// still can. The others will never be retried, so their data is deleted.
    pub(super) fn clean_up_uploads(&self, classify: ClassifyUploads<'_>) -> io::Result<()> {
        let committed = self.uploads.committed.lock().clone();
        for copy in committed {
            self.abort_duplicate_uploads(copy)?;
            self.remove_marker(copy);
            self.uploads.committed.lock().remove(&copy);
        }
        let abandoned = self.abandoned.lock().clone();
        if abandoned.is_empty() {
            return Ok(());
        }
        let (replicas, pending) = classify(&abandoned)?;
        for copy in abandoned.into_iter().filter(|copy| !pending.contains(copy)) {
            // The upload may have been resumed meanwhile.
            if !self.abandoned.lock().contains(&copy) || !self.uploads.claimed.lock().insert(copy) {
                continue;
            }
            let _claim = UploadClaim(Arc::clone(&self.uploads), copy);
            if replicas.contains(&copy) || self.may_be_committed(copy)? {
                self.abort_duplicate_uploads(copy)?;
            } else {
                self.abort_incomplete_uploads(copy)?;
                self.remove(&self.keys.large_data(copy))?;
            }
            self.remove_marker(copy);
            self.abandoned.lock().remove(&copy);
        }
        Ok(())
    }
}

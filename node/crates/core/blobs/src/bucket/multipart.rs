//! Multipart uploads of large blobs. The first parts are sent while the rest of the blob is still arriving.
//!
//! An error from the completion request is ambiguous: the response may be lost, or a retry may fail because the first
//! attempt succeeded. So the object itself is checked.
//!
//! The data stays staged on local disk until the replica is committed. The only persistent upload state is therefore a
//! marker file in the staging directory, named after the copy id. After a crash, all parts are sent again, and the
//! uploads that the markers name are cleaned up. The digest and size are written to the marker before the pointer
//! object is created, so cleanup deletes data only if that pointer is absent.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use domain::{Digest, ReplicaId};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{Error, MultipartId, PutPayload};
use parking_lot::Mutex;
use runtime::threads::{JobHandle, expect_long_step, report_responsive};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Bucket;
use super::driver::{BODY_BUFFERS, COMPLETION_MAX, REQUEST_MAX};
use super::errors::{disk_error, to_io_error, to_write_error};
use super::integrity::{ObjectWriter, require_match};
use super::object_keys::SINGLE_BYTES_MAX;
use super::parts::{MIB, PartPlan};
use crate::disk::{ClassifyUploads, OpenFile, if_exists, sync_directory, sync_written};
use crate::model::CommittedBlob;

/// Concurrent part uploads per blob.
const PART_CONCURRENCY: usize = 4;
/// Parts that all uploads together send ahead. A commit waits for its own parts, so their queue must stay short.
const PARTS_AHEAD_MAX: usize = 32;
/// Staged but unsent bytes above which an upload gets backpressure.
const BACKLOG_BYTES_MAX: u64 = 32 * MIB;
const MARKER_PREFIX: &str = "sending-";

type PartTask = JobHandle<Result<PartId, Error>>;

pub(super) struct MultipartUpload {
    key: Path,
    writer: ObjectWriter,
    plan: PartPlan,
    id: Mutex<Option<MultipartId>>,
    /// The parts that were started before the blob was complete, by part number.
    parts: Mutex<BTreeMap<u64, PartTask>>,
}

/// The multipart uploads in progress, and their marker files.
pub(super) struct MultipartUploads {
    table: Mutex<HashMap<ReplicaId, Arc<MultipartUpload>>>,
    parts_ahead: Arc<Semaphore>,
    /// Committed replicas whose markers are not cleaned up yet.
    committed: Mutex<BTreeSet<ReplicaId>>,
    /// None disables marker files.
    marker_directory: Option<PathBuf>,
}

impl Default for MultipartUploads {
    fn default() -> Self {
        MultipartUploads {
            table: Mutex::default(),
            parts_ahead: Arc::new(Semaphore::new(PARTS_AHEAD_MAX)),
            committed: Mutex::default(),
            marker_directory: None,
        }
    }
}

impl MultipartUploads {
    pub(super) fn with_marker_directory(marker_directory: PathBuf) -> MultipartUploads {
        MultipartUploads { marker_directory: Some(marker_directory), ..MultipartUploads::default() }
    }

    fn marker_path(&self, copy: ReplicaId) -> Option<PathBuf> {
        Some(self.marker_directory.as_ref()?.join(format!("{MARKER_PREFIX}{copy}")))
    }

    /// Opens or creates a marker file without truncating it.
    fn open_marker(&self, copy: ReplicaId) -> io::Result<Option<File>> {
        let open = |path| File::options().write(true).create(true).truncate(false).open(path);
        self.marker_path(copy).map(open).transpose()
    }

    /// A marker is empty, or holds the digest and size of the replica that was about to be committed.
    fn read_marker(&self, copy: ReplicaId) -> io::Result<String> {
        let bytes = self.marker_path(copy).map(|marker| if_exists(fs::read(marker))).transpose()?.flatten();
        Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
    }

    pub(super) fn contains(&self, copy: ReplicaId) -> bool {
        self.table.lock().contains_key(&copy)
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
}

impl Bucket {
    pub(super) async fn reserve_memory(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let mib = u32::try_from(bytes.div_ceil(MIB)).unwrap_or(u32::MAX).clamp(1, super::UPLOAD_MIB_MAX);
        // The semaphore is never closed.
        self.memory.clone().acquire_many_owned(mib).await.ok()
    }

    /// `plan` is used only if the upload is new.
    fn get_or_insert_upload(&self, copy: ReplicaId, plan: PartPlan) -> Arc<MultipartUpload> {
        let (key, writer) = (self.keys.large_data(copy), self.writer());
        let new = || MultipartUpload { key, writer, plan, id: Mutex::default(), parts: Mutex::default() };
        self.uploads.table.lock().entry(copy).or_insert_with(|| Arc::new(new())).clone()
    }

    /// See [`crate::disk::Backend::upload_ahead`].
    pub(super) fn send_parts(&self, copy: ReplicaId, file: &Arc<OpenFile>, written: u64, announced: u64) -> bool {
        if written <= SINGLE_BYTES_MAX {
            // The blob may still fit in a single object.
            return false;
        }
        let plan = PartPlan::ahead(announced, self.write_settings.lock().allows_unequal_parts);
        let upload = self.get_or_insert_upload(copy, plan);
        let mut parts = upload.parts.lock();
        let running = parts.values().filter(|part| !part.is_finished()).count();
        let next = parts.len() as u64;
        for number in (next..).take(PART_CONCURRENCY.saturating_sub(running)) {
            // Hold back a part that may turn out to be the last one.
            let Some(range) = upload.plan.range(number).filter(|range| range.end < written) else { break };
            // A later write or the commit sends the part instead.
            let Ok(permit) = Arc::clone(&self.uploads.parts_ahead).try_acquire_owned() else { break };
            let (bucket, upload, file) = (self.clone(), Arc::clone(&upload), Arc::clone(file));
            let sent = self.threads.start(move || {
                let _permit = permit;
                let id = bucket.ensure_upload_id(copy, &upload)?;
                let part = bucket.send_part(&file, &upload, &id, number, range);
                bucket.run_write(part)
            });
            parts.insert(number, sent);
        }
        upload.plan.range(parts.len() as u64).is_some_and(|next| next.end + BACKLOG_BYTES_MAX < written)
    }

    /// Aborts an upload in the background.
    pub(super) fn abort_in_background(&self, copy: ReplicaId) {
        let Some(upload) = self.uploads.table.lock().remove(&copy) else { return };
        let bucket = self.clone();
        drop(self.threads.start(move || bucket.abort_multipart(copy, &upload)));
    }

    fn abort_multipart(&self, copy: ReplicaId, upload: &MultipartUpload) {
        // Wait for parts in flight, which could otherwise arrive after the abort.
        for (_, part) in std::mem::take(&mut *upload.parts.lock()) {
            expect_long_step(REQUEST_MAX);
            drop(self.runtime.block_on(part));
        }
        let id = upload.id.lock().take();
        if let Some(id) = id
            && let Err(error) =
                if_exists(self.wait(self.objects.abort_multipart(&upload.key, &id)).map_err(to_io_error))
        {
            tracing::warn!(
                code = "multipart_abort_failed",
                %copy,
                %error,
                "failed to abort a multipart upload; its parts remain in the bucket until cleanup"
            );
        }
        if is_active(Bug::DeleteEarly) {
            drop(self.remove(&upload.key));
        }
        // The response to the create or complete request may have been lost, so data may remain. Delete it only once
        // this replica cannot be uploaded again: a delayed delete could destroy the data of a retry.
        self.mark_abandoned(copy);
    }

    /// Commits a large replica by writing its pointer object.
    pub(super) fn commit_large(&self, committed: &CommittedBlob) -> io::Result<()> {
        let CommittedBlob { digest, size, copy, .. } = *committed;
        let result = self.uploads.open_marker(copy).and_then(|marker| {
            if let Some(marker) = marker {
                marker.write_all_at(format!("{digest} {size}\n").as_bytes(), 0)?;
                sync_written(&marker, 0)?;
            }
            self.put(&self.keys.large_pointer(&digest, copy, size), Bytes::new())
        });
        result.inspect_err(|_| self.mark_abandoned(copy))?;
        // A crash or a lost response may have created a duplicate upload. Cleanup aborts it later.
        self.uploads.committed.lock().insert(copy);
        Ok(())
    }

    /// Whether a pointer object may refer to the uploaded data. Avoids listings, which can be stale.
    fn may_be_committed(&self, copy: ReplicaId) -> io::Result<bool> {
        let marker = self.uploads.read_marker(copy)?;
        let parse = |(digest, size): (&str, &str)| Some((Digest::parse(digest).ok()?, size.parse().ok()?));
        match marker.strip_suffix('\n').and_then(|line| line.split_once(' ')).and_then(parse) {
            Some((digest, size)) => Ok(self.size_of(&self.keys.large_pointer(&digest, copy, size))?.is_some()),
            // Keep the data if the marker is malformed.
            None => Ok(!marker.is_empty()),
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

    /// Creates the multipart upload on first use, and returns its id.
    fn ensure_upload_id(&self, copy: ReplicaId, upload: &MultipartUpload) -> Result<MultipartId, Error> {
        // Other parts of this upload wait on the lock.
        let mut upload_id = upload.id.lock();
        if let Some(id) = &*upload_id {
            return Ok(id.clone());
        }
        if let Some(marker_directory) = &self.uploads.marker_directory {
            self.uploads.open_marker(copy).and_then(|_| sync_directory(marker_directory)).map_err(disk_error)?;
        }
        let id = self.run_write(upload.writer.objects.create_multipart(&upload.key))?;
        Ok(upload_id.insert(id).clone())
    }

    async fn send_part(
        &self,
        file: &File,
        upload: &MultipartUpload,
        id: &MultipartId,
        number: u64,
        range: Range<u64>,
    ) -> Result<PartId, Error> {
        let _permit = self.reserve_memory(range.end - range.start).await;
        let step = BODY_BUFFERS.block_bytes();
        let read = |offset: u64| {
            let length = usize::try_from(range.end - offset).unwrap_or(step).min(step);
            let mut block = BODY_BUFFERS.take_for(length);
            block.fill(length, |bytes| file.read_exact_at(bytes, offset)).map(|()| block.freeze())
        };
        let part: PutPayload = range.clone().step_by(step).map(read).collect::<io::Result<_>>().map_err(disk_error)?;
        // The range is rarely read again, so free its page cache for incoming data.
        crate::disk::Source::drop_cache(file, &range);
        expect_long_step(REQUEST_MAX);
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let sent = upload.writer.objects.put_part(&upload.key, id, number, part).await?;
        report_responsive();
        Ok(sent)
    }

    /// Uploads a file as the data of a large replica, skipping parts that were already sent. After a failure, cleanup
    /// removes the remains.
    pub(super) fn put_large(&self, file: &File, copy: ReplicaId, size: u64) -> io::Result<()> {
        self.abandoned.lock().remove(&copy);
        let upload = self.get_or_insert_upload(copy, PartPlan::equal(size));
        let sent = self.put_parts(file, copy, &upload, size);
        self.uploads.table.lock().remove(&copy);
        if sent.is_err() {
            self.abort_multipart(copy, &upload);
        }
        sent.map_err(to_write_error)
    }

    fn put_parts(&self, file: &File, copy: ReplicaId, upload: &MultipartUpload, size: u64) -> Result<(), Error> {
        let id = self.ensure_upload_id(copy, upload)?;
        let mut sent_parts = BTreeMap::new();
        for (number, part) in std::mem::take(&mut *upload.parts.lock()) {
            expect_long_step(REQUEST_MAX);
            // A failed part is sent again below.
            if let Ok(Ok(part)) = self.runtime.block_on(part) {
                sent_parts.insert(number, part);
            }
        }
        let key = &upload.key;
        self.run_write(async {
            let (sent_parts, id) = (&sent_parts, &id);
            let ranges = (0..).zip(upload.plan.finish(size));
            let parts = stream::iter(ranges).map(async |(number, range)| match sent_parts.get(&number) {
                Some(part) if upload.plan.range(number).as_ref() == Some(&range) => Ok(part.clone()),
                _ => self.send_part(file, upload, id, number, range).await,
            });
            let parts: Vec<PartId> = parts.buffered(PART_CONCURRENCY).try_collect().await?;
            expect_long_step(COMPLETION_MAX + REQUEST_MAX);
            match upload.writer.objects.complete_multipart(key, id, parts).await {
                Ok(response) if upload.writer.is_server_verified(&response) => return Ok(()),
                Ok(_) => {}
                // The response may have been lost, or the error may come from the retry of a successful request.
                Err(error) => match object_store::ObjectStoreExt::head(&*self.objects, key).await {
                    Ok(object) if object.size == size && !is_active(Bug::TrustAnswer) => {}
                    _ => return Err(error),
                },
            }
            require_match(self.read_back(key, file, size).await?)
        })
    }

    /// Schedules an uncommitted upload for cleanup.
    fn mark_abandoned(&self, copy: ReplicaId) {
        self.abandoned.lock().insert(copy);
    }

    /// Aborts all incomplete uploads for a replica, if the server can list them.
    pub(crate) fn abort_incomplete_uploads(&self, copy: ReplicaId) -> io::Result<()> {
        let key = &self.keys.large_data(copy);
        for id in self.wait(self.admin.list_uploads(key)).map_err(to_write_error)?.unwrap_or_default() {
            if_exists(self.wait(self.objects.abort_multipart(key, &id)).map_err(to_io_error))?;
        }
        Ok(())
    }

    /// Cleans up after committed and abandoned uploads. `classify` reports which abandoned ones became replicas or
    /// still can. The others will never be retried, so their data is deleted.
    pub(super) fn clean_up_uploads(&self, classify: ClassifyUploads<'_>) -> io::Result<()> {
        let committed = self.uploads.committed.lock().clone();
        for copy in committed {
            self.abort_incomplete_uploads(copy)?;
            self.remove_marker(copy);
            self.uploads.committed.lock().remove(&copy);
        }
        let abandoned = self.abandoned.lock().clone();
        if abandoned.is_empty() {
            return Ok(());
        }
        let (replicas, pending) = classify(&abandoned)?;
        for copy in abandoned.into_iter().filter(|copy| !pending.contains(copy)) {
            self.abort_incomplete_uploads(copy)?;
            if !replicas.contains(&copy) && !self.may_be_committed(copy)? {
                self.remove(&self.keys.large_data(copy))?;
            }
            self.remove_marker(copy);
            self.abandoned.lock().remove(&copy);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn uploads_together_send_a_bounded_number_of_parts_ahead() {
        let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
        let file = Arc::new(tempfile::tempfile().unwrap().into());
        // No part finishes while all memory is taken.
        let _memory = bucket.runtime.block_on(bucket.reserve_memory(u64::MAX));
        for number in 0..20 {
            bucket.send_parts(ReplicaId([number; 16]), &file, 100 * MIB, 0);
        }
        let started: usize = bucket.uploads.table.lock().values().map(|upload| upload.parts.lock().len()).sum();
        assert_eq!(started, PARTS_AHEAD_MAX);
    }
}

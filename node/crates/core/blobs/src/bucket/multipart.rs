//! Multipart uploads of large blobs. Parts are sent while the rest of the blob is still arriving.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use domain::ReplicaId;
use domain::injected::{Bug, is_active};
use md5::{Digest as _, Md5};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{Error, MultipartId};
use parking_lot::{Condvar, Mutex};
use runtime::clock::{self, Instant};
use runtime::threads::{expect_long_step, report_responsive};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;

use super::Bucket;
use super::completion::{Completed, Completion, SETTLE_MIN};
use super::driver::{IntegrityMode, REQUEST_MAX};
use super::errors::{detail, disk_error, is_upload_lost, to_io_error, to_write_error, verbatim_error};
use super::file_part::FilePart;
use super::integrity::{Expected, ObjectWriter, require_match};
use super::marker::Marker;
use super::object::ObjectSource;
use super::object_keys::SINGLE_BYTES_MAX;
use super::open_uploads::{PARTS_AHEAD_MAX, UploadClaim};
use super::part_queue::{Backlog, CONCURRENCY_MIN, PartQueue, StoredPart};
use super::parts::{PART_BYTES_MIN, PartPlan};
use crate::disk::{OpenFile, if_exists};
use crate::hash::ChunkHashes;
use crate::model::CommittedBlob;

/// The pause after a failed part.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// An upload as a journal records it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedUpload {
    copy: String,
    id: MultipartId,
    integrity: IntegrityMode,
    plan: PartPlan,
    /// Earlier checkpoints have the parts before this one.
    first_part: usize,
    parts: Vec<StoredPart>,
}

impl SavedUpload {
    pub(crate) fn copy(&self) -> Option<ReplicaId> {
        ReplicaId::from_hex(&self.copy)
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        self.plan.range(self.first_part + self.parts.len()).start
    }

    /// Adds the parts of the earlier checkpoints.
    pub(crate) fn after(mut self, earlier: Option<SavedUpload>) -> SavedUpload {
        let mut parts = earlier.map(|earlier| earlier.parts).unwrap_or_default();
        parts.truncate(self.first_part);
        parts.append(&mut self.parts);
        SavedUpload { first_part: 0, parts, ..self }
    }
}

/// Dropping it aborts the upload, unless it has been saved or may have been completed.
pub(crate) struct MultipartUpload(Arc<Shared>);

struct Shared {
    bucket: Bucket,
    copy: ReplicaId,
    key: Path,
    writer: ObjectWriter,
    id: OnceLock<MultipartId>,
    /// Other parts wait for the one that creates the upload.
    creation_lock: Mutex<()>,
    state: Mutex<State>,
    part_ended: Condvar,
    _claim: UploadClaim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// No request has been sent.
    New,
    Started,
    /// A journal names the upload.
    Saved,
    /// A completion has succeeded, or still may.
    Unconfirmed,
    Completed,
    Committed,
}

struct State {
    queue: PartQueue,
    phase: Phase,
    saved_parts: usize,
    /// Set from a failure until the next success.
    failure: Option<(Instant, Error)>,
    /// The stored parts cannot become the blob.
    is_lost: bool,
    is_dropped: bool,
}

impl Bucket {
    /// Sends no request. None while the blob may still fit in a single object.
    pub(crate) fn begin_upload(&self, length: u64, size: Option<u64>) -> Option<MultipartUpload> {
        if size.unwrap_or(length) <= SINGLE_BYTES_MAX {
            return None;
        }
        let plan = PartPlan::new(size, self.write_settings.lock().allows_unequal_parts);
        self.open_upload(runtime::random::copy_id(), self.writer(), plan, Vec::new(), None).ok()
    }

    pub(crate) fn resume_upload(&self, saved: SavedUpload) -> io::Result<MultipartUpload> {
        let copy = saved.copy().ok_or(io::ErrorKind::InvalidData)?;
        self.open_upload(copy, self.writer_for(saved.integrity), saved.plan, saved.parts, Some(saved.id))
    }

    /// Uploads a whole file as the data of a large replica.
    pub(super) fn put_large(&self, file: &Arc<OpenFile>, copy: ReplicaId, size: u64) -> io::Result<MultipartUpload> {
        let upload = self.open_upload(copy, self.writer(), PartPlan::new(Some(size), false), Vec::new(), None)?;
        upload.complete(file, size, None)?;
        Ok(upload)
    }

    fn open_upload(
        &self,
        copy: ReplicaId,
        writer: ObjectWriter,
        plan: PartPlan,
        parts: Vec<StoredPart>,
        id: Option<MultipartId>,
    ) -> io::Result<MultipartUpload> {
        let claim = self.uploads.claim(copy)?;
        self.abandoned.lock().remove(&copy);
        let phase = if id.is_some() { Phase::Saved } else { Phase::New };
        let saved_parts = parts.len();
        let queue = PartQueue::new(plan, parts);
        Ok(MultipartUpload(Arc::new(Shared {
            bucket: self.clone(),
            copy,
            key: self.keys.large_data(copy),
            writer,
            id: id.map(OnceLock::from).unwrap_or_default(),
            creation_lock: Mutex::default(),
            state: Mutex::new(State { queue, phase, saved_parts, failure: None, is_lost: false, is_dropped: false }),
            part_ended: Condvar::new(),
            _claim: claim,
        })))
    }
}

impl MultipartUpload {
    /// None until a part has been sent.
    pub(crate) fn copy(&self) -> Option<ReplicaId> {
        (self.0.state.lock().phase > Phase::New).then_some(self.0.copy)
    }

    /// Sends the parts within the first `length` bytes of the file, in the background.
    pub(crate) fn advance(&self, file: &Arc<OpenFile>, length: u64) -> Backlog {
        self.0.state.lock().queue.length = length;
        self.0.start_parts(file);
        self.0.state.lock().queue.backlog(clock::now())
    }

    /// The error of the last part, if it failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.0.state.lock().failure.as_ref().map(|(_, error)| detail(error))
    }

    pub(crate) fn is_lost(&self) -> bool {
        let state = self.0.state.lock();
        state.is_lost || state.queue.length > state.queue.plan.capacity()
    }

    /// What has changed since the last call. None until the server has created the upload.
    pub(crate) fn save(&self) -> Option<SavedUpload> {
        let id = self.0.id.get()?.clone();
        let state = &mut *self.0.state.lock();
        state.phase = state.phase.max(Phase::Saved);
        let first_part = std::mem::replace(&mut state.saved_parts, state.queue.stored.len());
        Some(SavedUpload {
            copy: self.0.copy.to_string(),
            id,
            integrity: self.0.writer.integrity,
            plan: state.queue.plan.clone(),
            first_part,
            parts: state.queue.stored[first_part..].to_vec(),
        })
    }

    /// Aborts the upload in the background, even if it has been saved.
    pub(crate) fn abort(self) {
        let mut state = self.0.state.lock();
        if state.phase == Phase::Saved {
            state.phase = Phase::Started;
        }
    }

    /// The data of a completed upload.
    pub(crate) fn source(&self) -> Arc<dyn crate::disk::Source> {
        Arc::new(ObjectSource { bucket: self.0.bucket.clone(), key: self.0.key.clone() })
    }

    /// Sends the remaining parts, and creates and verifies the object. Without `hashes`, the file must be whole.
    pub(crate) fn complete(&self, file: &Arc<OpenFile>, size: u64, hashes: Option<&ChunkHashes>) -> io::Result<()> {
        if self.0.state.lock().phase < Phase::Completed {
            let completed = self.0.complete(file, size, hashes);
            if completed.is_err() && is_active(Bug::DeleteEarly) {
                drop(self.0.bucket.remove(&self.0.key));
            }
            completed.map_err(to_write_error)?;
            self.0.state.lock().phase = Phase::Completed;
        }
        Ok(())
    }

    /// Makes the completed upload a replica.
    pub(crate) fn commit(&self, committed: &CommittedBlob) -> io::Result<()> {
        self.0.bucket.require_ownership()?;
        self.0.bucket.commit_large(committed)?;
        self.0.state.lock().phase = Phase::Committed;
        if is_active(Bug::TrustLists) {
            self.0.bucket.large_size(&committed.digest, committed.copy)?;
        }
        Ok(())
    }
}

impl Drop for MultipartUpload {
    fn drop(&mut self) {
        self.0.state.lock().is_dropped = true;
    }
}

/// Runs after the parts in flight, which could otherwise arrive after the abort.
impl Drop for Shared {
    fn drop(&mut self) {
        let phase = self.state.get_mut().phase;
        let copy = self.copy;
        if !matches!(phase, Phase::New | Phase::Committed) {
            // A response may have been lost, so data may remain. Cleanup deletes it once the replica cannot be
            // uploaded again: a delayed delete could destroy the data of a retry.
            self.bucket.abandoned.lock().insert(copy);
        }
        let Some(id) = self.id.take().filter(|_| phase == Phase::Started) else { return };
        let bucket = self.bucket.clone();
        drop(self.bucket.threads.start(move || {
            let aborted = bucket.wait(bucket.objects.abort_multipart(&bucket.keys.large_data(copy), &id));
            if let Err(error) = if_exists(aborted.map_err(to_io_error)) {
                tracing::warn!(
                    code = "multipart_abort_failed",
                    %copy,
                    %error,
                    "failed to abort a multipart upload; its parts remain in the bucket until cleanup"
                );
            }
        }));
    }
}

/// Records a part's outcome on drop, also if its job never runs.
struct RunningPart {
    upload: Arc<Shared>,
    number: usize,
    outcome: Option<Result<StoredPart, Error>>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Drop for RunningPart {
    fn drop(&mut self) {
        let mut state = self.upload.state.lock();
        match self.outcome.take().unwrap_or_else(|| Err(verbatim_error("no thread could send a part".to_owned()))) {
            Ok(part) => {
                state.queue.record_stored(self.number, part, clock::now());
                if !state.queue.is_final {
                    state.failure = None;
                }
            }
            Err(error) => {
                state.queue.running.remove(&self.number);
                state.is_lost |= self.upload.id.get().is_some() && is_upload_lost(&error);
                state.failure = Some((clock::now(), error));
            }
        }
        self.upload.part_ended.notify_all();
    }
}

impl Shared {
    fn take_part(self: &Arc<Self>) -> Option<(RunningPart, Range<u64>)> {
        let mut state = self.state.lock();
        let is_final = state.queue.is_final;
        if state.is_dropped || state.failure.as_ref().is_some_and(|(time, _)| is_final || time.elapsed() < RETRY_AFTER)
        {
            return None;
        }
        let (number, range) = state.queue.next(clock::now())?;
        let ahead = &self.bucket.uploads.parts_ahead;
        // Half of the permits are kept for the first parts of other uploads.
        if !is_final && state.queue.running.len() >= CONCURRENCY_MIN && ahead.available_permits() <= PARTS_AHEAD_MAX / 2
        {
            return None;
        }
        let permit = if is_final { None } else { Some(Arc::clone(ahead).try_acquire_owned().ok()?) };
        state.queue.running.insert(number);
        state.phase = state.phase.max(Phase::Started);
        Some((RunningPart { upload: Arc::clone(self), number, outcome: None, _permit: permit }, range))
    }

    fn start_parts(self: &Arc<Self>, file: &Arc<OpenFile>) {
        while let Some((mut part, range)) = self.take_part() {
            let file = Arc::clone(file);
            drop(self.bucket.threads.start(move || {
                let upload = Arc::clone(&part.upload);
                let send = |id| upload.bucket.run_write(upload.send_part(&file, id, part.number, range));
                part.outcome = Some(upload.ensure_id().and_then(send));
                drop(part);
                upload.start_parts(&file);
            }));
        }
    }

    /// Creates the multipart upload on first use.
    fn ensure_id(&self) -> Result<&MultipartId, Error> {
        let _creating = self.creation_lock.lock();
        if let Some(id) = self.id.get() {
            return Ok(id);
        }
        self.bucket.uploads.create_marker(self.copy).map_err(disk_error)?;
        let id = self.bucket.run_write(self.writer.objects.create_multipart(&self.key))?;
        let id = self.id.get_or_init(|| id);
        self.write_marker(&self.read_marker(id)?)?;
        Ok(id)
    }

    fn read_marker(&self, id: &MultipartId) -> Result<Marker, Error> {
        Ok(self.bucket.uploads.read_marker(self.copy).map_err(disk_error)?.for_upload(id))
    }

    fn write_marker(&self, marker: &Marker) -> Result<(), Error> {
        self.bucket.uploads.write_marker(self.copy, marker).map_err(disk_error)
    }

    async fn send_part(
        &self,
        file: &Arc<OpenFile>,
        id: &MultipartId,
        number: usize,
        range: Range<u64>,
    ) -> Result<StoredPart, Error> {
        let length = range.end - range.start;
        let part = FilePart::new(file, range.clone(), &self.bucket.uploads.part_readers);
        let put = async |payload| self.writer.objects.put_part(&self.key, id, number, payload).await;
        let PartId { content_id: id } = if length > PART_BYTES_MIN {
            part.send(put).await?
        } else {
            self.bucket.send_file(file, range, &self.bucket.part_memory, put).await?
        };
        let mut is_verified = self.writer.is_server_verified(!id.is_empty());
        if !is_verified {
            // Many servers that check no checksum still return the MD5 of what they received.
            let mut md5 = Md5::new();
            part.read(|bytes| md5.update(bytes))?;
            is_verified =
                u128::from_str_radix(id.trim_matches('"'), 16) == Ok(u128::from_be_bytes(md5.finalize().into()));
            require_match(
                is_verified || !self.state.lock().queue.stored.first().is_some_and(|first| first.is_verified),
            )?;
        }
        self.bucket.uploads.stored_bytes.fetch_add(length, Ordering::Relaxed);
        Ok(StoredPart { id, is_verified })
    }

    /// Returns once all parts are stored, or one has failed and no other is in flight.
    fn send_rest(self: &Arc<Self>, file: &Arc<OpenFile>, size: u64) -> Result<(), Error> {
        let mut state = self.state.lock();
        state.queue.length = size;
        state.queue.is_final = true;
        state.failure = None;
        loop {
            parking_lot::MutexGuard::unlocked(&mut state, || self.start_parts(file));
            if !state.queue.running.is_empty() {
                expect_long_step(2 * REQUEST_MAX);
                self.part_ended.wait_for(&mut state, REQUEST_MAX);
            } else if let Some((_, error)) = &mut state.failure {
                return Err(std::mem::replace(error, verbatim_error(detail(error))));
            } else if state.queue.next(clock::now()).is_none() {
                report_responsive();
                return require_match(state.queue.stored_bytes() >= size);
            }
        }
    }

    fn complete(self: &Arc<Self>, file: &Arc<OpenFile>, size: u64, hashes: Option<&ChunkHashes>) -> Result<(), Error> {
        let mut marker = self.id.get().map(|id| self.read_marker(id)).transpose()?.unwrap_or_default();
        let created = self.create_object(file, size, &mut marker);
        let mut state = self.state.lock();
        if marker.is_unconfirmed {
            state.phase = Phase::Unconfirmed;
        }
        let completed = created?;
        state.is_lost = false;
        let is_verified = completed == Completed::Answered && state.queue.stored.iter().all(|part| part.is_verified);
        let is_checked = self.writer.integrity != IntegrityMode::ReadBack && hashes.is_some();
        let trusted_end = if is_verified || is_checked { state.queue.stored_bytes().min(size) } else { 0 };
        let replaced = marker.replaced.iter().map(|number| state.queue.plan.range(*number));
        let ranges =
            replaced.map(|part| part.start..part.end.min(trusted_end)).chain(std::iter::once(trusted_end..size));
        let ranges = Vec::from_iter(ranges.filter(|range| !range.is_empty()));
        drop(state);
        let expected = hashes.map_or(Expected::File(file), Expected::Hashes);
        for range in ranges {
            self.bucket.run_write(async {
                let is_intact = self.bucket.read_back(&self.key, expected, range).await?;
                self.state.lock().is_lost = !is_intact;
                require_match(is_intact)
            })?;
        }
        Ok(())
    }

    /// Sends the remaining parts and the completion, unless an earlier attempt has created the object.
    fn create_object(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        size: u64,
        marker: &mut Marker,
    ) -> Result<Completed, Error> {
        let exists = |limit| self.bucket.run_write(self.bucket.wait_for_object(&self.key, size, limit));
        if marker.is_unconfirmed && exists(SETTLE_MIN)? {
            return Ok(Completed::Found);
        }
        // A part that was already in flight gets a second attempt.
        let may_retry = !self.state.lock().queue.running.is_empty();
        let sent =
            self.send_rest(file, size).or_else(|error| if may_retry { self.send_rest(file, size) } else { Err(error) });
        if let Err(error) = sent {
            // The server also forgets an upload that it has completed. Only the object tells the two cases apart.
            let is_unknown = std::mem::take(&mut self.state.lock().is_lost);
            if is_unknown && exists(Duration::ZERO)? {
                return Ok(Completed::Found);
            }
            self.state.lock().is_lost = is_unknown;
            return Err(error);
        }
        let parts = self.state.lock().queue.stored.iter().map(|part| PartId { content_id: part.id.clone() }).collect();
        let id = self.ensure_id()?;
        *marker = self.read_marker(id)?;
        let completion =
            Completion { bucket: &self.bucket, objects: &*self.writer.objects, key: &self.key, id, parts, size };
        let completed = self.bucket.run_write(completion.run(marker, |marker| self.write_marker(marker)));
        self.state.lock().is_lost = completed.as_ref().is_err_and(is_upload_lost);
        completed
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;
    use crate::bucket::parts::MIB;

    #[test]
    fn uploads_together_send_a_bounded_number_of_parts_ahead() {
        let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
        let file = Arc::new(tempfile::tempfile().unwrap().into());
        let limit = bucket.uploads.parts_ahead.available_permits();
        // No part finishes while all memory is taken.
        let _memory = bucket.runtime.block_on(bucket.part_memory.reserve(u64::MAX));
        let uploads = Vec::from_iter((0..limit).map(|_| bucket.begin_upload(0, Some(100 * MIB)).unwrap()));
        assert!(uploads.iter().all(|upload| upload.advance(&file, 100 * MIB).unsent > 0));
        assert_eq!(uploads.iter().map(|upload| upload.0.state.lock().queue.running.len()).sum::<usize>(), limit);
    }

    #[test]
    fn fast_uploads_leave_two_parts_to_each_later_one() {
        let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
        let file = Arc::new(tempfile::tempfile().unwrap().into());
        let _memory = bucket.runtime.block_on(bucket.part_memory.reserve(u64::MAX));
        let uploads = Vec::from_iter((0..12).map(|_| bucket.begin_upload(0, Some(1000 * MIB)).unwrap()));
        let start = |upload: &MultipartUpload| {
            for number in 0..8 {
                let later = clock::now() + Duration::from_hours(1);
                upload.0.state.lock().queue.record_stored(number, StoredPart::default(), later);
            }
            upload.advance(&file, 1000 * MIB);
            upload.0.state.lock().queue.running.len()
        };
        assert_eq!(Vec::from_iter(uploads.iter().map(start)), [8, 8, 8, 2, 2, 2, 2, 2, 2, 2, 2, 2]);
    }
}

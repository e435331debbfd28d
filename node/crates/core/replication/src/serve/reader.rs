//! Streams a blob to a client from the first available source: the local replica, the pull cache, an in-flight fetch,
//! or a direct read from a holder.
//!
//! A reader buffers nothing, and a slow one may keep reading the staging file long after the fetch has finished. It
//! switches sources after an error, and fails only if neither another member nor a local file has the remaining bytes.
//! A direct read moves to a local source as soon as there is one.
//!
//! Thousands of readers may be waiting, so the futures of rare paths are boxed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{ByteStream, ReadError, ReplicaDescriptor};
use bytes::Bytes;
use domain::{ByteRange, Digest, ReplicaId};
use futures_util::{StreamExt, stream};
use runtime::clock::{self, Instant};
use state::rows;

use super::direct::{self, DirectReader};
use super::{BUCKET_WAIT_MAX, REOPEN_PAUSE, ServeState};
use crate::fetch::inflight::{FetchOutcome, InflightFetch, Subscription};
use crate::fetch::transfer;
use crate::model::config::{CHUNK_BYTES, FAR_AHEAD_BYTES, UNCOMMITTED_MAX};
use crate::model::error::FetchError;
use crate::model::metadata::replica_ref;

/// How long a client waits for a stalled disk or a fetch slot before using the next source.
const SLOT_WAIT: Duration = Duration::from_millis(500);
/// A disk that is unresponsive for this long is avoided where another member has the data.
const DISK_STALL: Duration = Duration::from_secs(2);
/// How long a response that has begun retries a failing disk that no other member can replace.
const DISK_WAIT_MAX: Duration = Duration::from_secs(3);

/// A range counts as one part of a larger download if it is at least this fraction of its offset.
const DOWNLOAD_PARTS_MAX: u64 = 64;
/// For each of its own bytes, a range waits for a fetch to bring this many that precede it.
const LEAD_PER_BYTE: u64 = 8;
/// Maximum local files tried as a last resort.
const LOCAL_FALLBACKS_MAX: usize = 8;

/// An error before the first byte is returned directly. A later error ends the stream.
pub(crate) async fn read(
    shared: &Arc<ServeState>,
    digest: Digest,
    blob: rows::Blob,
    range: ByteRange,
) -> Result<ByteStream<FetchError>, FetchError> {
    if range.start >= range.end {
        return Ok(stream::empty().boxed());
    }
    let (info, bad) = shared.health.blob_info(&digest)?;
    // A fetched replica is readable before its report commits.
    let Some(copy) = info.local_replica.or_else(|| shared.fetcher.unrecorded_replica(&digest)) else {
        let shared_replica = info.readable_replica(digest);
        let reader = Reader::new(shared.clone(), digest, blob, range);
        return Box::pin(reader.read_without_replica(shared_replica, info.is_wanted(), bad)).await;
    };
    let requested_at = clock::now();
    let reader = || Reader { requested_at, ..Reader::new(shared.clone(), digest, blob.clone(), range) };
    let mut replica = replica_ref(digest, copy, &blob);
    if shared.health.is_suspect(copy)
        && let Ok(bytes) = Box::pin(reader().stream()).await
    {
        return Ok(bytes);
    }
    let mut opening = shared.context.blobs.read_for_client(replica, range);
    let mut opened = match unless(|| is_store_stalled(shared), &mut opening).await {
        Some(opened) => opened,
        None if info.holders.is_empty() => opening.await,
        // The store may be only slow, and the other holders may be down.
        None => tokio::select! {
            opened = opening => opened,
            Ok(bytes) = Box::pin(reader().stream()) => return Ok(bytes),
        },
    };
    if let Err(failure) = &opened
        && let Some(newer) = shared.health.find_replacement(replica, failure)
    {
        replica = newer;
        opened = shared.context.blobs.read_for_client(replica, range).await;
    }
    match opened {
        Ok(bytes) => Ok(reader().stream_from(ReadSource::Local(replica, bytes))),
        Err(failure) => {
            // Wait for the repair decision, which determines whether a newly fetched replica is stored.
            drop(shared.health.repair(replica, failure.clone()).await);
            Box::pin(read_after_local_failure(shared, replica, blob, range, &failure, requested_at)).await
        }
    }
}

/// See [`crate::Handle::read_for_job`].
pub(crate) async fn read_for_job(
    shared: &Arc<ServeState>,
    digest: Digest,
    blob: rows::Blob,
    range: ByteRange,
) -> Result<ByteStream<FetchError>, FetchError> {
    shared.context.check_permitted(digest).await?;
    let (info, bad) = shared.health.blob_info(&digest)?;
    if info.is_local() || info.is_wanted() || bad.is_some() || range.start >= range.end {
        return read(shared, digest, blob, range).await;
    }
    Reader::new(shared.clone(), digest, blob, range).stream().await
}

/// Reads a range that is not empty for a sibling's direct read. Uses a running fetch, but starts none.
pub(super) async fn read_for_sibling(
    shared: &Arc<ServeState>,
    digest: Digest,
    blob: rows::Blob,
    range: ByteRange,
) -> Result<ByteStream<FetchError>, FetchError> {
    let mut reader = Reader::new(shared.clone(), digest, blob, range);
    if let Some(fetch) = shared.fetcher.inflight.get(&digest) {
        reader.source = ReadSource::Inflight(fetch.subscribe_client());
    }
    reader.stream().await
}

fn is_disk_stalled(shared: &ServeState) -> bool {
    shared.context.blobs.stalled_for() >= DISK_STALL
}

fn is_store_stalled(shared: &ServeState) -> bool {
    is_disk_stalled(shared) || shared.context.blobs.is_bucket_stalled()
}

/// Waits for a local read, or returns `None` once the disk is stalled.
async fn unless_stalled<T>(shared: &ServeState, read: impl Future<Output = T> + Unpin) -> Option<T> {
    unless(|| is_disk_stalled(shared), read).await
}

async fn unless<T>(is_stalled: impl Fn() -> bool, mut read: impl Future<Output = T> + Unpin) -> Option<T> {
    loop {
        match tokio::time::timeout(SLOT_WAIT, &mut read).await {
            Ok(result) => return Some(result),
            Err(_) if is_stalled() => return None,
            Err(_) => {}
        }
    }
}

/// The next piece of a local replica. Returns `None` if the disk is stalled and another member has the blob.
async fn read_local(
    shared: &ServeState,
    digest: &Digest,
    bytes: &mut ByteStream<ReadError>,
) -> Option<Result<Bytes, ReadError>> {
    loop {
        if let Some(next) = unless_stalled(shared, bytes.next()).await {
            return next.or_else(|| Some(Err(ReadError::Corrupt { detail: "the replica is truncated".to_owned() })));
        }
        if shared.health.blob_info(digest).is_ok_and(|(info, _)| !info.holders.is_empty()) {
            return None;
        }
    }
}

/// Opens a blob in the pull cache. Waits in the disk's queue, but gives up on a stalled disk, because other members
/// have the data too.
async fn open_cached(
    shared: &ServeState,
    digest: Digest,
    blob: &rows::Blob,
    range: ByteRange,
) -> Option<ByteStream<ReadError>> {
    let deadline = clock::now() + shared.fetcher.stall_timeout();
    let mut opening = Box::pin(shared.context.blobs.read_cached(digest, blob.size, blob.root, range));
    loop {
        match tokio::time::timeout(SLOT_WAIT, &mut opening).await {
            Ok(opened) => return opened,
            Err(_) if is_disk_stalled(shared) || clock::now() >= deadline => return None,
            Err(_) => {}
        }
    }
}

/// Handles a local replica that failed before its first byte.
async fn read_after_local_failure(
    shared: &Arc<ServeState>,
    stored: ReplicaDescriptor,
    blob: rows::Blob,
    range: ByteRange,
    failure: &ReadError,
    requested_at: Instant,
) -> Result<ByteStream<FetchError>, FetchError> {
    let digest = stored.digest;
    let local = |error: &ReadError| FetchError::Local { digest, detail: error.to_string() };
    let mut reader = Reader::new(shared.clone(), digest, blob.clone(), range);
    reader.requested_at = requested_at;
    reader.local_failures.push((stored.copy, failure.clone()));
    // The replica was just marked lost, so fetch a replacement.
    if shared.health.blob_info(&digest).is_ok_and(|(info, _)| info.local_replica.is_none()) {
        return reader.fetch_through(Some(stored.copy)).await;
    }
    match failure {
        // The replica is kept, so read from a peer without staging.
        ReadError::Corrupt { .. } | ReadError::Missing => reader.stream().await,
        // The replica may still be intact.
        ReadError::Storage { .. } | ReadError::Unreadable { .. } | ReadError::Refused { .. } => {
            reader.stream().await.map_err(|_| local(failure))
        }
        ReadError::NoChunkHashes => match reader.stream().await {
            Ok(bytes) => Ok(bytes),
            Err(_) => {
                shared.health.await_rehash(stored).await;
                let bytes = shared.context.blobs.read_for_client(stored, range).await.map_err(|error| local(&error))?;
                Ok(Reader::new(shared.clone(), digest, blob, range).stream_from(ReadSource::Local(stored, bytes)))
            }
        },
    }
}

enum ReadSource {
    Local(ReplicaDescriptor, ByteStream<ReadError>),
    PullCache(ByteStream<ReadError>),
    Inflight(Subscription),
    Direct(Box<DirectReader>),
    /// The next read opens a direct read.
    Closed,
}

struct Reader {
    shared: Arc<ServeState>,
    digest: Digest,
    blob: rows::Blob,
    cursor: u64,
    end: u64,
    requested_at: Instant,
    /// The client has already received data.
    has_started: bool,
    source: ReadSource,
    /// Until then, the reader waits for the blob's fetch even if it is far ahead of it.
    patient_until: Option<Instant>,
    /// The offset at which a direct read next looks for a local source.
    look_again_at: u64,
    /// How much the blob's fetch had staged when this reader last returned to it after a failed direct read.
    staged_at_rejoin: u64,
    /// The pull cache is tried only once as a last resort.
    has_tried_cache: bool,
    /// The local replicas that failed during this read.
    local_failures: Vec<(ReplicaId, ReadError)>,
}

fn next_chunk_start(offset: u64) -> u64 {
    (offset / CHUNK_BYTES + 1) * CHUNK_BYTES
}

/// True if the reader of a range should not wait for a fetch that has staged `written` bytes. A small range waits for
/// fewer bytes of others.
fn is_too_far_ahead(range: ByteRange, written: u64, patient_until: Option<Instant>) -> bool {
    let lead_max = range.bytes().saturating_mul(LEAD_PER_BYTE).clamp(CHUNK_BYTES, FAR_AHEAD_BYTES);
    range.start > written.saturating_add(lead_max) && patient_until.is_none_or(|until| clock::now() >= until)
}

impl Reader {
    fn new(shared: Arc<ServeState>, digest: Digest, blob: rows::Blob, range: ByteRange) -> Self {
        Reader {
            shared,
            digest,
            blob,
            cursor: range.start,
            end: range.end,
            requested_at: clock::now(),
            has_started: false,
            source: ReadSource::Closed,
            patient_until: None,
            look_again_at: next_chunk_start(range.start),
            staged_at_rejoin: 0,
            has_tried_cache: false,
            local_failures: Vec::new(),
        }
    }

    fn remaining(&self) -> ByteRange {
        ByteRange { start: self.cursor, end: self.end }
    }

    /// Reads a blob that this member's store lacks. `shared_replica` is another member's replica in a shared bucket.
    async fn read_without_replica(
        mut self,
        shared_replica: Option<ReplicaDescriptor>,
        is_wanted: bool,
        bad: Option<ReplicaId>,
    ) -> Result<ByteStream<FetchError>, FetchError> {
        let range = self.remaining();
        if let Some(replica) = shared_replica {
            let opened = self.shared.context.blobs.read_for_client(replica, range).await;
            match opened {
                Ok(bytes) => return Ok(self.stream_from(ReadSource::Local(replica, bytes))),
                Err(failure @ ReadError::Storage { .. }) => self.local_failures.push((replica.copy, failure)),
                // Fall back to other members. The replica's owner detects the failure when it serves a read.
                Err(failure) => drop(self.shared.health.repair(replica, failure)),
            }
        }
        // A wanted blob must go through a fetch, which promotes the cached file to a replica.
        if !is_wanted {
            let cached = open_cached(&self.shared, self.digest, &self.blob, range).await;
            if let Some(bytes) = cached {
                self.shared.fetcher.counters.cache_hits.fetch_add(1, Ordering::Relaxed);
                return Ok(self.stream_from(ReadSource::PullCache(bytes)));
            }
            if let Some(fetch) = self.shared.fetcher.inflight.get_finished(&self.digest).filter(|_| bad.is_none()) {
                self.source = ReadSource::Inflight(fetch.subscribe_client());
                return self.stream().await;
            }
            if bad.is_none() && !self.shared.context.blobs.should_stage_for_cache(self.blob.size) {
                return self.stream().await;
            }
        }
        self.fetch_through(bad).await
    }

    /// Joins or starts a fetch and waits for the first bytes. `bad` is the corrupt local replica that a new fetch
    /// replaces.
    async fn fetch_through(mut self, bad: Option<ReplicaId>) -> Result<ByteStream<FetchError>, FetchError> {
        // A direct read would bring the same bytes into the region again. That is cheap only for a small range, such as
        // the index at the end of a layer.
        if self.remaining().bytes() >= self.cursor / DOWNLOAD_PARTS_MAX {
            self.patient_until = Some(clock::now() + self.shared.fetcher.sibling_wait());
        }
        // A fetch needs a staging file.
        if self.shared.context.blobs.disk_fault().is_none()
            && let Some(subscription) = self.join_fetch(bad).await
        {
            self.source = ReadSource::Inflight(subscription);
        }
        self.stream().await
    }

    /// Streams from an open local source. If it fails, the response continues transparently from another member.
    fn stream_from(mut self, opened: ReadSource) -> ByteStream<FetchError> {
        self.source = opened;
        self.has_started = true;
        self.stream_remaining()
    }

    /// Waits for the first bytes. A new reader gets them directly from a holder, without staging.
    async fn stream(mut self) -> Result<ByteStream<FetchError>, FetchError> {
        let first = self.next_piece().await?;
        Ok(stream::once(async move { Ok(first) }).chain(self.stream_remaining()).boxed())
    }

    fn stream_remaining(self) -> ByteStream<FetchError> {
        let rest = stream::unfold(Some(self), |state| async move {
            let mut reader = state?;
            if reader.cursor >= reader.end {
                return None;
            }
            match reader.next_piece().await {
                Ok(piece) => Some((Ok(piece), Some(reader))),
                Err(error) => Some((Err(reader.with_local_cause(error)), None)),
            }
        });
        rest.boxed()
    }

    /// Adds the local replica's failure, if any, to the error.
    fn with_local_cause(&self, error: FetchError) -> FetchError {
        match self.local_failures.last() {
            Some((_, failure)) => FetchError::Local { digest: self.digest, detail: format!("{failure}; {error}") },
            None => error,
        }
    }

    /// Subscribes to the blob's fetch, starting one if needed. Returns `None` if the range is far ahead, no slot is
    /// free, or too many replicas await their commit.
    async fn join_fetch(&mut self, bad: Option<ReplicaId>) -> Option<Subscription> {
        let running = self.shared.fetcher.inflight.get(&self.digest);
        match &running {
            // Do not wake the scheduler for each client.
            Some(fetch) if self.shared.fetcher.is_urgent(&self.digest) => fetch.prioritize(),
            _ => self.shared.fetcher.prioritize(&[self.digest]),
        }
        if let Some(fetch) = running {
            return Some(fetch.subscribe_client());
        }
        // Without quorum no replica can be committed, so their number must be bounded.
        if is_too_far_ahead(self.remaining(), 0, self.patient_until)
            || self.shared.fetcher.inflight.uncommitted() >= UNCOMMITTED_MAX
        {
            return None;
        }
        let slots = self.shared.fetcher.fetch_through_slots.clone();
        let Ok(Ok(permit)) = tokio::time::timeout(SLOT_WAIT, slots.acquire_owned()).await else {
            // Another client of this blob may have been given a slot.
            return self.shared.fetcher.inflight.get(&self.digest).map(|fetch| fetch.subscribe_client());
        };
        let fetch = InflightFetch::new(self.digest, self.blob.clone(), bad);
        fetch.prioritize();
        match self.shared.fetcher.inflight.register(fetch.clone()) {
            Some(guard) => {
                let subscription = fetch.subscribe_client();
                transfer::launch(&self.shared.fetcher, guard, permit);
                Some(subscription)
            }
            None => self.shared.fetcher.inflight.get(&self.digest).map(|fetch| fetch.subscribe_client()),
        }
    }

    /// Opens a replica at the cursor, or notes its failure.
    async fn open_replica(&mut self, replica: ReplicaDescriptor) -> Option<ReadSource> {
        let rest = self.remaining();
        let opened = self.shared.context.blobs.read_for_client(replica, rest).await;
        match opened {
            Ok(bytes) => return Some(ReadSource::Local(replica, bytes)),
            Err(failure) => self.local_failures.push((replica.copy, failure)),
        }
        None
    }

    fn has_failed(&self, copy: ReplicaId) -> bool {
        self.local_failures.iter().any(|(failed, _)| *failed == copy)
    }

    /// A replica, staging file or cache file that has the bytes at the cursor by now.
    async fn open_nearer_source(&mut self) -> Option<ReadSource> {
        if is_store_stalled(&self.shared) {
            return None;
        }
        let digest = self.digest;
        let (info, _) = self.shared.health.blob_info(&digest).ok()?;
        let unrecorded = self.shared.fetcher.unrecorded_replica(&digest);
        let replica = info.readable_replica(digest).or(unrecorded.map(|copy| replica_ref(digest, copy, &self.blob)));
        if let Some(replica) = replica {
            let is_usable = !self.has_failed(replica.copy) && !self.shared.health.is_suspect(replica.copy);
            return if is_usable { self.open_replica(replica).await } else { None };
        }
        match self.shared.fetcher.inflight.get(&digest) {
            Some(fetch) if fetch.has_staged(self.cursor) => Some(ReadSource::Inflight(fetch.subscribe_client())),
            _ => {
                let rest = self.remaining();
                open_cached(&self.shared, digest, &self.blob, rest).await.map(ReadSource::PullCache)
            }
        }
    }

    /// Finds a source after a fetch or a direct read has failed.
    async fn recover(&mut self) -> Option<ReadSource> {
        // On a saturated link, a direct read may time out while the fetch still advances.
        if let Some(fetch) = self.shared.fetcher.inflight.get(&self.digest)
            && fetch.written() > self.staged_at_rejoin
        {
            self.staged_at_rejoin = fetch.written();
            return Some(ReadSource::Inflight(fetch.subscribe_client()));
        }
        if let Some(source) = self.open_local_fallback().await {
            return Some(source);
        }
        self.retry_storage().await
    }

    /// Waits for a failing store, because no other source is left and clients hardly retry.
    async fn retry_storage(&mut self) -> Option<ReadSource> {
        let deadline = match (self.shared.context.blobs.is_on_disk(), self.has_started) {
            (true, false) => return None,
            (true, true) => clock::now() + DISK_WAIT_MAX,
            (false, false) => self.requested_at + BUCKET_WAIT_MAX,
            (false, true) => clock::now() + BUCKET_WAIT_MAX,
        };
        while clock::now() < deadline && matches!(self.local_failures.last(), Some((_, ReadError::Storage { .. }))) {
            tokio::time::sleep(REOPEN_PAUSE).await;
            let replica = self.shared.health.blob_info(&self.digest).ok()?.0.readable_replica(self.digest)?;
            let opened = tokio::time::timeout_at(deadline, self.open_replica(replica)).await.ok()?;
            if opened.is_some() {
                self.local_failures.retain(|(failed, _)| *failed != replica.copy);
                return opened;
            }
        }
        None
    }

    /// The last resort: opens any local file of the blob, even if the metadata does not list it. The file may be new,
    /// or its report may be pending. Its contents are verified as usual.
    async fn open_local_fallback(&mut self) -> Option<ReadSource> {
        let before = Some((self.digest, ReplicaId([0; 16])));
        let rest = self.remaining();
        let blobs = &self.shared.context.blobs;
        let found = if blobs.inventory_is_local() {
            blobs.inventory(before, LOCAL_FALLBACKS_MAX).await.ok()?
        } else {
            Vec::new()
        };
        for (digest, copy, _) in found {
            if digest != self.digest || self.has_failed(copy) {
                continue;
            }
            let replica = replica_ref(digest, copy, &self.blob);
            if let Some(source) = self.open_replica(replica).await {
                return Some(source);
            }
        }
        if std::mem::replace(&mut self.has_tried_cache, true) {
            return None;
        }
        // Try the cache even for a wanted blob, because there may be no holder to fetch it from.
        open_cached(&self.shared, self.digest, &self.blob, rest).await.map(ReadSource::PullCache)
    }

    /// Reads the next bytes. Requires `cursor < end`.
    async fn next_piece(&mut self) -> Result<Bytes, FetchError> {
        let piece = loop {
            if matches!(self.source, ReadSource::Direct(_) | ReadSource::Closed) && self.cursor >= self.look_again_at {
                self.look_again_at = next_chunk_start(self.cursor);
                let shared = self.shared.clone();
                let nearer = unless_stalled(&shared, Box::pin(self.open_nearer_source())).await.flatten();
                if let Some(nearer) = nearer {
                    self.source = nearer;
                }
            }
            match self.read_source().await {
                Ok(Some(piece)) => break piece,
                Ok(None) => {}
                Err(error) => {
                    let recovered = Box::pin(self.recover()).await;
                    self.source = recovered.ok_or(error)?;
                }
            }
        };
        self.cursor += piece.len() as u64;
        self.has_started = true;
        Ok(piece)
    }

    /// Reads from the current source. Returns `None` after switching to another source.
    async fn read_source(&mut self) -> Result<Option<Bytes>, FetchError> {
        match &mut self.source {
            ReadSource::Local(stored, bytes) => match read_local(&self.shared, &self.digest, bytes).await {
                Some(Ok(piece)) => return Ok(Some(piece)),
                None => {}
                Some(Err(failure)) => {
                    drop(self.shared.health.repair(*stored, failure.clone()));
                    self.local_failures.push((stored.copy, failure));
                }
            },
            // If the cache fails or stalls, continue from a holder.
            ReadSource::PullCache(bytes) => {
                match tokio::time::timeout(self.shared.fetcher.stall_timeout(), bytes.next()).await {
                    Ok(Some(Ok(piece))) => return Ok(Some(piece)),
                    Ok(_) => drop(Box::pin(self.shared.context.blobs.evict_cached(self.digest)).await),
                    Err(_) => {}
                }
            }
            ReadSource::Inflight(subscription) => {
                let until = self.patient_until;
                if let Some(piece) = read_inflight(&self.shared, subscription, self.cursor, self.end, until).await? {
                    return Ok(Some(piece));
                }
                // The file of a finished fetch may have become a replica or a cache file.
                if subscription.is_file_closed() {
                    self.look_again_at = self.cursor;
                }
            }
            ReadSource::Direct(direct) => {
                return direct.next(&self.shared, self.digest, self.has_started).await.map(Some);
            }
            ReadSource::Closed => {
                let rest = ByteRange { start: self.cursor, end: self.end };
                if let Some(piece) = Box::pin(direct::read_slice(&self.shared, self.digest, &self.blob, rest)).await {
                    return Ok(Some(piece));
                }
                let direct = Box::pin(DirectReader::open(&self.shared, self.digest, &self.blob, rest)).await?;
                self.source = ReadSource::Direct(direct);
                return Ok(None);
            }
        }
        self.source = ReadSource::Closed;
        Ok(None)
    }
}

/// Reads from a fetch's staging file. Returns `None` if the caller should switch sources.
async fn read_inflight(
    shared: &ServeState,
    subscription: &mut Subscription,
    cursor: u64,
    end: u64,
    patient_until: Option<Instant>,
) -> Result<Option<Bytes>, FetchError> {
    loop {
        let state = subscription.state.borrow_and_update().clone();
        if let Some(reader) = &state.reader
            && state.written > cursor
        {
            // Switch sources if the staging file is unreadable.
            let range = ByteRange { start: cursor, end };
            return Ok(unless_stalled(shared, shared.context.blobs.read_staged(reader, range))
                .await
                .and_then(Result::ok));
        }
        match state.outcome {
            Some(FetchOutcome::Failed(FetchError::Local { .. })) | Some(FetchOutcome::Complete) => return Ok(None),
            Some(FetchOutcome::Failed(error)) => return Err(error),
            None if is_too_far_ahead(ByteRange { start: cursor, end }, state.written, patient_until) => {
                return Ok(None);
            }
            None => {}
        }
        // Switch to a direct read if the fetch stalls.
        if !subscription.wait_for_change(shared.fetcher.stall_timeout()).await {
            return Ok(None);
        }
    }
}

//! Gets a blob for a sibling: from a replica, the pull cache or a running fetch, or else by starting a fetch.
//! `fetch::siblings` is the calling side.
//!
//! While there are no bytes to send, the response says that this node is still waiting. The caller can therefore tell a
//! throttled fetch or a slow link from a frozen node. NOT_FOUND tells it to take over.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ByteStream, ReadError, ReplicaDescriptor, StagedReader};
use bytes::Bytes;
use domain::{ByteRange, ReplicaId};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use runtime::clock;
use state::rows;
use tokio::time::timeout;
use tonic::Status;

use super::server_queue::{ReadQueue, send, send_all, send_header};
use super::{ServeState, read_error_status, reader, unavailable};
use crate::fetch::inflight::{FetchOutcome, FetchPath, InflightFetch, Subscription};
use crate::fetch::{siblings, transfer};
use crate::model::config::{CHUNK_BYTES, UNCOMMITTED_MAX};
use crate::model::error::FetchError;
use crate::model::metadata::BlobInfo;
use crate::model::order;
use crate::peers::wire::{Part, ReadRequest, SiblingRead};

/// How often to look again for the blob, and to check that its fetch is still worth waiting for.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const KEEPALIVE_MS_MAX: u64 = 500;

/// A source from which the range can be sent.
struct Opened {
    size: u64,
    /// Empty unless requested.
    hashes: Bytes,
    body: ByteStream<Status>,
}

struct Response {
    shared: Arc<ServeState>,
    request: ReadRequest,
    read: SiblingRead,
    queue: ReadQueue,
}

pub(super) async fn respond(shared: Arc<ServeState>, request: ReadRequest, read: SiblingRead, queue: ReadQueue) {
    let response = Response { shared, request, read, queue };
    if let Err(status) = response.send_range().await {
        send(&response.queue, Err(status)).await;
    }
}

fn decline(reason: impl std::fmt::Display) -> Status {
    Status::not_found(reason.to_string())
}

impl Response {
    fn range(&self) -> ByteRange {
        ByteRange { start: self.request.start, end: self.request.end }
    }

    async fn send_range(&self) -> Result<(), Status> {
        let Opened { size, hashes, mut body } = self.keep_alive(self.open()).await?;
        let mut is_connected = send_header(&self.queue, size, ReplicaId([0; 16]), hashes).await;
        while is_connected && let Some(bytes) = self.keep_alive(body.try_next()).await? {
            is_connected = send_all(&self.queue, bytes, Part::Data).await;
        }
        Ok(())
    }

    async fn keep_alive<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let context = &self.shared.context;
        let interval = Duration::from_millis((context.config.first_byte_ms_max / 4).min(KEEPALIVE_MS_MAX));
        let started = clock::now();
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(result) = timeout(interval, &mut work).await {
                return result;
            }
            if siblings::is_disk_stalled(&self.shared.fetcher) {
                return Err(unavailable("its disk is stalled"));
            }
            if self.read.is_direct && clock::elapsed_ms(started) >= context.link_config().progress_ms_max {
                return Err(decline("its own read has stalled"));
            }
            if !send(&self.queue, Ok(Part::Waiting.into())).await {
                return Err(Status::cancelled("the sibling has disconnected"));
            }
        }
    }

    /// Waits briefly for an unknown blob, because the caller's state may be ahead of this node's.
    async fn open(&self) -> Result<Opened, Status> {
        let ServeState { context, health, fetcher, .. } = self.shared.as_ref();
        let digest = self.request.digest;
        let started = clock::now();
        loop {
            // A fetch ends after its blob is cached or its replica is recorded, so it must be looked up before those.
            let running = fetcher.inflight.get(&digest).or_else(|| fetcher.inflight.get_finished(&digest));
            if let Ok(replica) = self.shared.find_replica(&digest) {
                return self.open_replica(replica).await;
            }
            let (info, bad) = health.blob_info(&digest).map_err(unavailable)?;
            let is_overdue = clock::elapsed_ms(started) >= context.link_config().first_byte_ms_max;
            // The pull-through cache is copying the blob, and a fetch would transfer it a second time.
            let is_arriving =
                running.is_none() && fetcher.deferred.contains(&digest) && !(self.read.is_urgent && is_overdue);
            if !is_arriving {
                if let Some(opened) = self.open_without_replica(&info, bad, running).await? {
                    return Ok(opened);
                }
                if is_overdue {
                    return Err(decline("it does not have the blob"));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn check_size(&self, size: u64) -> Result<(), Status> {
        if self.request.end > size { Err(Status::out_of_range(format!("blob has {size} bytes"))) } else { Ok(()) }
    }

    async fn open_replica(&self, replica: ReplicaDescriptor) -> Result<Opened, Status> {
        self.check_size(replica.size)?;
        let health = self.shared.health.clone();
        let failed = move |failure: ReadError| {
            let status = read_error_status(&failure);
            drop(health.repair(replica, failure));
            status
        };
        let blobs = &self.shared.context.blobs;
        let mut opened = Opened { size: replica.size, hashes: Bytes::new(), body: stream::empty().boxed() };
        if self.request.with_hashes {
            opened.hashes = blobs.chunk_hashes(replica).await.map_err(failed.clone())?;
        }
        if self.range().bytes() > 0 {
            opened.body = blobs.read(replica, self.range()).await.map_err(failed.clone())?.map_err(failed).boxed();
        }
        Ok(opened)
    }

    /// Returns `None` if the caller should look again.
    async fn open_without_replica(
        &self,
        info: &BlobInfo,
        bad: Option<ReplicaId>,
        running: Option<Arc<InflightFetch>>,
    ) -> Result<Option<Opened>, Status> {
        let Some(blob) = &info.blob else { return Ok(None) };
        self.check_size(blob.size)?;
        if let Some(opened) = self.open_cached(blob).await {
            return Ok(Some(opened));
        }
        if self.read.is_direct && self.range().bytes() > 0 {
            let body = reader::read_for_sibling(&self.shared, self.request.digest, blob.clone(), self.range()).await;
            let body = body.map_err(decline)?.map_err(decline).boxed();
            let hashes = self.known_hashes(blob).ok_or_else(|| decline("it does not have the chunk hashes"))?;
            return Ok(Some(Opened { size: blob.size, hashes, body }));
        }
        let is_started_here = running.is_none();
        let follower = match running {
            Some(fetch) => Some(self.follow(fetch)),
            None => self.start_fetch(blob, info.is_wanted(), bad)?,
        };
        let Some(mut follower) = follower else { return Ok(None) };
        let staged = match follower.wait_for_staging().await {
            // A push or a batch ends without the blob if it leaves it to an ordinary fetch.
            Err(_) if !is_started_here && follower.has_failed_locally() => None,
            staged => staged?,
        };
        let Some(staged) = staged else { return Ok(None) };
        let hashes = if self.request.with_hashes { staged.chunk_hashes() } else { Bytes::new() };
        Ok(Some(Opened { size: blob.size, hashes, body: follower.stream(staged, self.range()) }))
    }

    async fn open_cached(&self, blob: &rows::Blob) -> Option<Opened> {
        let is_empty = self.range().bytes() == 0;
        // Opening the file loads the chunk hashes, also for a request that asks for nothing else.
        let range = if is_empty { ByteRange { start: 0, end: blob.size.min(1) } } else { self.range() };
        if range.bytes() == 0 {
            return None;
        }
        let body = self.shared.context.blobs.read_cached(self.request.digest, blob.size, blob.root, range).await?;
        let body = if is_empty { stream::empty().boxed() } else { body.map_err(decline).boxed() };
        Some(Opened { size: blob.size, hashes: self.known_hashes(blob)?, body })
    }

    /// The requested chunk hashes, from a read that has just verified bytes with them.
    fn known_hashes(&self, blob: &rows::Blob) -> Option<Bytes> {
        if !self.request.with_hashes {
            return Some(Bytes::new());
        }
        let cached = self.shared.context.blobs.cached_chunk_hashes(blob.size, &blob.root);
        let staged = || self.shared.fetcher.inflight.get(&self.request.digest)?.chunk_hashes();
        cached.map(|hashes| hashes.as_bytes().clone()).or_else(staged)
    }

    fn follow(&self, fetch: Arc<InflightFetch>) -> Follower {
        let subscription = if self.read.is_urgent { fetch.subscribe_client() } else { fetch.subscribe_relay() };
        let own = self.shared.context.cluster.node();
        let may_wait_for_follower = order::may_wait_for_follower(&fetch.digest, self.read.caller, own);
        Follower { fetch, subscription, may_wait_for_follower }
    }

    /// Returns `None` if another fetch has just started.
    fn start_fetch(
        &self,
        blob: &rows::Blob,
        is_wanted: bool,
        bad: Option<ReplicaId>,
    ) -> Result<Option<Follower>, Status> {
        let fetcher = &self.shared.fetcher;
        if !self.read.is_urgent && (!is_wanted || fetcher.context.cluster.is_paused()) {
            return Err(decline("it does not fetch the blob in the background"));
        }
        if fetcher.inflight.uncommitted() >= UNCOMMITTED_MAX {
            return Err(decline("too many of its replicas await their commit"));
        }
        let permit = fetcher.sibling_slots.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many fetches are running for siblings"))?;
        let fetch = InflightFetch::new(self.request.digest, blob.clone(), bad);
        let Some(guard) = fetcher.inflight.register(fetch.clone()) else { return Ok(None) };
        let follower = self.follow(fetch);
        transfer::launch(fetcher, guard, permit);
        Ok(Some(follower))
    }
}

/// Reads a fetch's staging file while it grows.
struct Follower {
    fetch: Arc<InflightFetch>,
    subscription: Subscription,
    may_wait_for_follower: bool,
}

impl Follower {
    fn has_failed_locally(&self) -> bool {
        matches!(self.subscription.state.borrow().outcome, Some(FetchOutcome::Failed(FetchError::Local { .. })))
    }

    /// Returns `None` if the fetch has completed and closed its file.
    async fn wait_for_staging(&mut self) -> Result<Option<StagedReader>, Status> {
        loop {
            let state = self.subscription.state.borrow_and_update().clone();
            match (state.reader, state.outcome) {
                (_, Some(FetchOutcome::Failed(error))) => return Err(decline(error)),
                (None, None) => self.wait_for_change().await?,
                (reader, _) => return Ok(reader),
            }
        }
    }

    /// Returns how many bytes are staged, once that is more than `offset`.
    async fn wait_beyond(&mut self, offset: u64) -> Result<u64, Status> {
        loop {
            let (written, has_ended) = {
                let state = self.subscription.state.borrow_and_update();
                (state.written, state.outcome.is_some())
            };
            if written > offset {
                return Ok(written);
            }
            if has_ended {
                return Err(decline("its fetch has failed"));
            }
            self.wait_for_change().await?;
        }
    }

    /// Needs no deadline, because the fetch has its own.
    async fn wait_for_change(&mut self) -> Result<(), Status> {
        if self.fetch.is_failing() {
            return Err(decline("it cannot reach the blob's holders"));
        }
        if self.fetch.path() == FetchPath::SiblingFetch && !self.may_wait_for_follower {
            return Err(decline("it is waiting for a sibling itself"));
        }
        drop(timeout(POLL_INTERVAL, self.subscription.state.changed()).await);
        Ok(())
    }

    fn stream(self, staged: StagedReader, range: ByteRange) -> ByteStream<Status> {
        let pieces = stream::try_unfold((self, staged, range), |(mut follower, staged, range)| async move {
            if range.start >= range.end {
                return Ok(None);
            }
            let written = follower.wait_beyond(range.start).await?;
            let end = ((range.start / CHUNK_BYTES + 1) * CHUNK_BYTES).min(written).min(range.end);
            let bytes = staged.read(ByteRange { end, ..range }).await.map_err(decline)?;
            Ok::<_, Status>(Some((bytes, (follower, staged, ByteRange { start: end, ..range }))))
        });
        pieces.boxed()
    }
}

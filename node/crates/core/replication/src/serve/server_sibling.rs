//! Gets a blob for a sibling: from a replica, the pull cache or a running fetch, or else by starting a fetch.
//! `fetch::siblings` is the calling side.
//!
//! While there are no bytes to send, the response says that this node is still waiting. The caller can therefore tell a
//! throttled fetch or a slow link from a frozen node. NOT_FOUND tells it to take over.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::ReplicaDescriptor;
use bytes::Bytes;
use domain::{ByteRange, ReplicaId};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use runtime::clock;
use state::rows;
use tokio::time::timeout;
use tonic::Status;

use super::follower::{Follower, POLL_INTERVAL, decline};
use super::server_queue::{Opened, ReadQueue, check_range, into_opened, open, send, send_all, send_header};
use super::{ServeState, reader, unavailable};
use crate::fetch::inflight::InflightFetch;
use crate::fetch::{siblings, transfer};
use crate::model::config::UNCOMMITTED_MAX;
use crate::model::metadata::BlobInfo;
use crate::model::order;
use crate::peers::wire::{Part, ReadRequest, SiblingRead};

const KEEPALIVE_MS_MAX: u64 = 500;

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
                running.is_none() && fetcher.deferred.get(&digest).is_some() && !(self.read.is_urgent && is_overdue);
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

    async fn open_replica(&self, replica: ReplicaDescriptor) -> Result<Opened, Status> {
        check_range(&self.request, replica.size)?;
        let parts = open(&self.shared, replica, &self.request).await;
        Ok(into_opened(self.shared.clone(), replica, parts.map_err(|failure| self.shared.fail(replica, failure))?))
    }

    /// Returns `None` if the caller should look again.
    async fn open_without_replica(
        &self,
        info: &BlobInfo,
        bad: Option<ReplicaId>,
        running: Option<Arc<InflightFetch>>,
    ) -> Result<Option<Opened>, Status> {
        let Some(blob) = &info.blob else { return Ok(None) };
        check_range(&self.request, blob.size)?;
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
        Ok(staged.map(|staged| follower.open(staged, &self.request)))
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

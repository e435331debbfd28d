//! Stores a blob that another member pushes while its record is being committed. `eager::push` is the sending side.
//!
//! This is a fetch that starts early: when the record is in the local log, not when it is applied. The bytes are
//! verified against that record, and the replica's report follows it in the log. If the record is then refused or
//! truncated, the state machine ignores the report, and the replica is deleted.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use consensus::WatchTopic;
use domain::{Digest, NodeId};
use proto::blobs::PushRequest;
use runtime::TaskKind;
use runtime::trace::SpanContext;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::commit::{StoredReplica, finish_fetch, open_staging, store_staged};
use super::fetcher::Fetcher;
use super::inflight::{FetchGuard, FetchPath, InflightFetch};
use super::plan::SlotClass;
use super::small_batch;
use crate::model::config::{CHUNK_BYTES, UNCOMMITTED_MAX};
use crate::model::error::FetchError;
use crate::peers::wire;

/// With more replicas than this awaiting their commit, batching saves more than it costs.
const UNBATCHED_REPORTS_MAX: usize = 16;

/// Returns once the blob is stored, or is left to an ordinary fetch. An error makes the sender suspend its pushes.
pub(crate) async fn receive(
    fetcher: &Arc<Fetcher>,
    messages: Streaming<PushRequest>,
    is_from_sibling: bool,
) -> Result<(), Status> {
    if let Some(reason) = refusal_reason(fetcher, is_from_sibling) {
        return Err(Status::failed_precondition(format!("this node accepts no pushed replicas because {reason}")));
    }
    let slot = fetcher.push_slots.clone().try_acquire_owned();
    let slot = slot.map_err(|_| Status::resource_exhausted("too many replicas are being pushed to this node"))?;
    let (reply, replied) = oneshot::channel();
    let (tasks, fetcher) = (&fetcher.context.tasks, fetcher.clone());
    // A stored replica must be reported even if the sender disconnects.
    tasks.spawn(TaskKind::Transfer, "receive replica", async move {
        let stopping = fetcher.context.tasks.token();
        let Some(received) = stopping.run_until_cancelled(store(&fetcher, messages)).await else { return };
        drop(slot);
        match received {
            Ok(Some((guard, stored))) => {
                drop(reply.send(stored.as_ref().map(|_| ()).map_err(|error| Status::unavailable(error.to_string()))));
                finish_fetch(&fetcher, &guard, stored).await;
            }
            other => drop(reply.send(other.map(drop))),
        }
        fetcher.wake.notify_one();
    });
    replied.await.map_err(|_| Status::unavailable("the node is shutting down"))?
}

/// Why the scheduler must decide when this member transfers a blob. `is_within_limit` is true if the transfer cannot
/// exceed the bandwidth limit.
pub(crate) fn refusal_reason(fetcher: &Fetcher, is_within_limit: bool) -> Option<&'static str> {
    let (cluster, space) = (&fetcher.context.cluster, fetcher.context.blobs.space());
    let shares_bucket = fetcher.context.nodes().iter().any(|peer| peer.shares_bucket && !peer.is_sibling);
    let reasons = [
        (cluster.is_paused(), "its replication is paused"),
        (fetcher.rate_limiter.rate().is_some() && !is_within_limit, "its bandwidth is limited"),
        (shares_bucket, "it shares a bucket with another region"),
        (space.free <= space.reserve, "its disk is full"),
        (fetcher.inflight.uncommitted() >= UNCOMMITTED_MAX, "too many replicas await their commit"),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

type Stored = Result<StoredReplica, FetchError>;

/// Returns `None` if there is nothing to store.
async fn store(
    fetcher: &Fetcher,
    mut messages: Streaming<PushRequest>,
) -> Result<Option<(FetchGuard, Stored)>, Status> {
    let Some(first) = next_message(fetcher, &mut messages).await? else { return Ok(None) };
    let digest = wire::digest(&first.digest).map_err(|error| Status::invalid_argument(error.to_string()))?;
    if first.stand_in {
        fetcher.context.handoffs.insert(digest);
    }
    let limit = Duration::from_millis(fetcher.context.link_config().first_byte_ms_max);
    let registered = timeout(limit, register_when_logged(fetcher, digest)).await;
    let registered =
        registered.map_err(|_| Status::deadline_exceeded("the blob's record has not reached this node"))?;
    let Some((guard, source)) = registered else { return Ok(None) };
    if let Some(span) = SpanContext::parse(&first.traceparent).filter(|_| runtime::trace::is_enabled()) {
        fetcher.context.traces.insert(digest, span);
    }
    let fetch = &guard.fetch;
    fetch.set_path(FetchPath::Outside);
    // A manifest will soon need this replica, so its report should not wait for a batch.
    if fetcher.inflight.uncommitted() < UNBATCHED_REPORTS_MAX {
        fetch.prioritize();
    }
    let data = read_data(fetcher, &mut messages, fetch.blob.size).await?;
    let stored = if fetch.blob.size > CHUNK_BYTES {
        store_streamed(fetcher, fetch, data).await
    } else {
        fetcher.peers.record_pushed_bytes(source, fetch.blob.size);
        // The semaphore is never closed.
        let _permit = fetcher.small_write_slots.acquire().await;
        Some(small_batch::stage(fetcher, fetch, data).await)
    };
    Ok(stored.map(|stored| (guard, stored)))
}

/// Waits for the blob's record, and returns its fetch and its source. Returns `None` if this member does not want the
/// blob or is already fetching it.
async fn register_when_logged(fetcher: &Fetcher, digest: Digest) -> Option<(FetchGuard, NodeId)> {
    let cluster = &fetcher.context.cluster;
    let (mut logged, mut applied) = (cluster.watch_log(), cluster.watch(WatchTopic::Holders));
    let (blob, source) = loop {
        let info = fetcher.context.blob_info(&digest).ok()?;
        if info.blob.is_some() {
            let source = info.holders.first().copied().filter(|_| info.is_wanted());
            break info.blob.zip(source)?;
        }
        if let Some(upload) = cluster.logged_upload(&digest, info.revision) {
            break upload;
        }
        tokio::select! {
            changed = logged.changed() => changed.ok()?,
            changed = applied.changed() => changed.ok()?,
        }
    };
    Some((fetcher.inflight.register(InflightFetch::new(digest, blob, None))?, source))
}

async fn read_data(fetcher: &Fetcher, messages: &mut Streaming<PushRequest>, size: u64) -> Result<Bytes, Status> {
    let length = wire::push_bytes(size).and_then(|length| usize::try_from(length).ok());
    let length = length.ok_or_else(|| Status::invalid_argument("the blob is too large to be pushed"))?;
    let mut buffer = BytesMut::with_capacity(length);
    // From a distant sender, the end of the stream would come a round trip after its last byte.
    while buffer.len() < length {
        match next_message(fetcher, messages).await? {
            Some(PushRequest { data, .. }) if (1..=length - buffer.len()).contains(&data.len()) => {
                fetcher.record_wanted_bytes(data.len());
                buffer.extend_from_slice(&data);
            }
            _ => return Err(Status::invalid_argument(format!("expected exactly {length} bytes of data"))),
        }
    }
    Ok(buffer.freeze())
}

async fn next_message(fetcher: &Fetcher, messages: &mut Streaming<PushRequest>) -> Result<Option<PushRequest>, Status> {
    let limit = Duration::from_millis(fetcher.context.link_config().progress_ms_max);
    timeout(limit, messages.message())
        .await
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the sender"))?
}

/// Stores the bytes that arrived during the upload. Returns `None` if no slot is free, or if some bytes are missing or
/// wrong. An ordinary fetch then resumes from the valid ones.
async fn store_streamed(fetcher: &Fetcher, fetch: &InflightFetch, hashes: Bytes) -> Option<Stored> {
    fetcher.head_starts.insert(fetch.digest);
    let _slot = fetcher.slots.try_acquire(SlotClass::UrgentLarge)?;
    fetcher.replicas.take_over(fetch.digest).await;
    if !fetcher.context.blobs.has_partial_transfer(fetch.digest).await {
        return None;
    }
    let incoming =
        open_staging(fetcher, fetch, hashes).await.ok().filter(|incoming| incoming.written() == fetch.blob.size)?;
    fetch.publish(&incoming.reader(), incoming.written());
    Some(store_staged(fetcher, fetch, incoming).await)
}

//! Transfers one blob from its holders into a staging file, chunk by chunk, and then into the store.
//!
//! A transfer buffers at most one chunk and one message. After an error it resumes from the verified offset with the
//! next holder, or with a backup. If all fail without progress, the fetch fails and the staging file is kept for the
//! next attempt.
//!
//! The link from a source sends urgent bytes first. Because several links share this node's downlink, background
//! transfers also yield between chunks (see `InflightFetches::should_yield`). Under a bandwidth limit, they request
//! only as much as they may read immediately. Neither applies to a transfer from a sibling.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{IncomingBlob, ReadError};
use domain::NodeId;
use link::{CallKind, Priority};
use runtime::{TaskKind, clock};
use tokio::sync::OwnedSemaphorePermit;
use tracing::info;

use super::backups;
use super::commit::{
    AttemptError, StoredReplica, finish_fetch, is_unwanted, local_error, open_staging, should_pause, single_chunk_hash,
    store_staged,
};
use super::fetcher::Fetcher;
use super::inflight::{FetchGuard, FetchPath, InflightFetch};
use super::siblings::{self, Choice, Purpose, Source};
use super::staged_replicas::STREAM_POLL;
use crate::model::config::CHUNK_BYTES;
use crate::model::error::FetchError;
use crate::model::metadata::BlobInfo;
use crate::peers::TransferGuard;
use crate::peers::failover::Failover;
use crate::peers::network::{self, RemoteRead, SourceError};
use crate::peers::wire::ReadRequest;

/// How often, in chunks, a transfer checks that the blob is still needed.
const CHUNKS_PER_CHECK: u64 = 16;
/// How often a transfer compares its source with the other holders.
const COMPARE_INTERVAL: Duration = Duration::from_secs(4);
/// How often a throttled transfer checks whether it may continue.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Spawns a task that runs the fetch to completion.
pub(crate) fn launch(fetcher: &Arc<Fetcher>, guard: FetchGuard, permit: OwnedSemaphorePermit) {
    let fetcher = fetcher.clone();
    let tasks = fetcher.context.tasks.clone();
    tasks.spawn(TaskKind::Transfer, "fetch", async move {
        let fetch = guard.fetch.clone();
        fetcher.counters.running.fetch_add(1, Ordering::Relaxed);
        let result = tokio::select! {
            () = fetcher.context.tasks.cancelled() => Err(local_error(&fetch, "the node is shutting down")),
            result = fetch_blob(&fetcher, &fetch) => result,
        };
        fetcher.counters.running.fetch_sub(1, Ordering::Relaxed);
        drop(permit);
        finish_fetch(&fetcher, &guard, result).await;
    });
}

/// Returns `None` if this member does not keep the blob.
async fn fetch_blob(fetcher: &Arc<Fetcher>, fetch: &Arc<InflightFetch>) -> Result<StoredReplica, FetchError> {
    let digest = fetch.digest;
    let mut incoming: Option<IncomingBlob> = None;
    let mut failover = Failover::default();
    let has_head_start = fetcher.has_head_start(&digest);
    if has_head_start {
        fetch.set_path(FetchPath::Outside);
        fetcher.head_starts.remove(&digest);
    }
    let mut preferred = None;
    fetch.set_wanted(fetcher.health.blob_info(&digest)?.0.is_wanted());
    await_stream(fetcher, fetch).await;
    fetcher.replicas.take_over(digest).await;
    let blobs = &fetcher.context.blobs;
    let resumes = (fetch.blob.size > CHUNK_BYTES || has_head_start)
        && (blobs.has_partial_transfer(digest).await || blobs.is_cached(digest).await);
    let is_old = resumes && !has_head_start;
    let source = loop {
        let (info, _) = fetcher.health.blob_info(&digest)?;
        fetch.set_wanted(info.is_wanted());
        let Some(source) = choose_source(fetcher, fetch, &info, &failover, is_old, preferred).await else {
            let failed = backups::final_error(fetcher, digest, &info, &failover);
            let may_recover = !matches!(failed, FetchError::NoHolder { .. });
            let Some(pause) = failover.next_round(may_recover && fetch.written() > 0) else { return Err(failed) };
            tokio::time::sleep(pause).await;
            continue;
        };
        let before = fetch.written();
        let relay = !source.is_backup && !info.holders.contains(&source.node);
        fetch.set_path(source.path);
        let attempt = fetch_from(fetcher, fetch, &mut incoming, source, relay, resumes);
        let result = fetch.preempted.run_until_cancelled(attempt).await;
        match result.unwrap_or(Err(AttemptError::Unwanted)) {
            Ok(()) => break source,
            Err(AttemptError::FasterHolder(node)) => preferred = Some(node),
            Err(AttemptError::Source(error)) => {
                preferred = None;
                fetcher.peers.record_failure(source.node, &digest, &error);
                if source.path == FetchPath::Outside && matches!(error, SourceError::Unreachable(_)) {
                    fetch.record_unreachable_source();
                }
                if fetch.written() > before {
                    failover.reset();
                    tokio::time::sleep(Duration::from_millis(50)).await;
                } else {
                    failover.record_failure(source.node, error);
                }
            }
            Err(AttemptError::Local(detail)) => return Err(local_error(fetch, detail)),
            Err(AttemptError::Unwanted) => {
                if let Some(incoming) = incoming {
                    incoming.discard().await;
                }
                let error = local_error(fetch, "a local push needs the disk space");
                return if fetch.preempted.is_cancelled() { Err(error) } else { Ok(None) };
            }
        }
    };
    let incoming = incoming.ok_or_else(|| local_error(fetch, "transfer ended without staging"))?;
    if source.stores_for_region && !has_head_start {
        incoming.discard().await;
        return Ok(None);
    }
    store_staged(fetcher, fetch, incoming).await
}

/// Lets the relay chain deliver the rest of an upload, for as long as its bytes move. A client needs verified bytes
/// immediately, so it ends the wait.
async fn await_stream(fetcher: &Fetcher, fetch: &InflightFetch) {
    let mut moved_at = clock::now();
    while let Some(stream) = fetcher.replicas.open_stream(&fetch.digest) {
        let length = stream.length.load(Ordering::Relaxed);
        let arrived = fetch.record_streamed(length);
        if arrived > 0 {
            fetcher.record_wanted_bytes(arrived as usize);
            moved_at = clock::now();
        }
        if length >= fetch.blob.size || fetch.clients() > 0 || moved_at.elapsed() >= fetcher.stall_timeout() {
            return;
        }
        stream.is_urgent.store(fetch.is_urgent(), Ordering::Relaxed);
        tokio::time::sleep(STREAM_POLL).await;
    }
}

fn purpose(fetch: &InflightFetch) -> Purpose {
    if fetch.is_urgent() { Purpose::Urgent } else { Purpose::Background }
}

/// Returns `None` if this round has no source left.
async fn choose_source(
    fetcher: &Fetcher,
    fetch: &InflightFetch,
    info: &BlobInfo,
    failover: &Failover,
    is_old: bool,
    preferred: Option<NodeId>,
) -> Option<Source> {
    let digest = fetch.digest;
    if info.holders.is_empty() {
        return backups::choose(fetcher, info, failover, purpose(fetch));
    }
    match siblings::choose(fetcher, digest, info, failover, purpose(fetch)).await {
        Choice::Sibling(source) => return Some(source),
        Choice::TryLater => return None,
        Choice::Outside => {}
    }
    // Use a holder directly if a client is waiting. Do the same when resuming an old transfer, because a
    // predecessor may be far behind it.
    let relay = if fetch.clients() == 0 && !is_old {
        let other_fetchers = fetcher.context.cluster.other_fetchers(&[digest]).unwrap_or_default().concat();
        fetcher.peers.predecessor(&digest, info, &other_fetchers)
    } else {
        None
    };
    let ordered = fetcher.rank_sources(&digest, fetch.blob.size, preferred.or(relay), &info.holders);
    let holder = failover.next_untried(ordered).map(|node| Source::other(fetcher, node));
    holder.or_else(|| backups::choose(fetcher, info, failover, purpose(fetch)))
}

/// Fetches the remaining bytes from one source, in as many requests as needed.
async fn fetch_from(
    fetcher: &Arc<Fetcher>,
    fetch: &Arc<InflightFetch>,
    incoming: &mut Option<IncomingBlob>,
    source: Source,
    relay: bool,
    resumes: bool,
) -> Result<(), AttemptError> {
    let size = fetch.blob.size;
    loop {
        let start = incoming.as_ref().map_or(0, IncomingBlob::written);
        if incoming.is_some() && start == size {
            return Ok(());
        }
        // Request no data until the chunk hashes show how much of the staging file is valid.
        let end = if resumes && incoming.is_none() {
            start
        } else if source.path.is_within_region() {
            size
        } else {
            await_bandwidth(fetcher, fetch, start).await
        };
        let with_hashes = incoming.is_none() && size > CHUNK_BYTES;
        let sibling = source.sibling_read(fetcher, purpose(fetch));
        let request = ReadRequest { digest: fetch.digest, start, end, with_hashes, relay, sibling, slice: None };
        let running = fetcher.peers.track_transfer(source.node);
        let opening = open(fetcher, fetch, source, request);
        let Some(remote) = unless_hurried(fetch, &request, opening).await else { continue };
        let mut remote = remote?;
        let staged = match incoming {
            Some(staged) => staged,
            None => {
                let hashes = if with_hashes { remote.hashes.clone() } else { single_chunk_hash(fetch) };
                let staged = incoming.insert(open_staging(fetcher, fetch, hashes).await?);
                fetch.publish(&staged.reader(), staged.written());
                staged
            }
        };
        if staged.written() == start {
            receive(fetcher, fetch, staged, &mut remote, &request, running).await?;
        } else {
            // An earlier transfer already staged some or all of the chunks.
            info!(digest = %fetch.digest, offset = staged.written(), "transfer resumed");
        }
    }
}

async fn open(
    fetcher: &Fetcher,
    fetch: &InflightFetch,
    source: Source,
    request: ReadRequest,
) -> Result<RemoteRead, SourceError> {
    let context = &fetcher.context;
    if source.is_backup && source.node == context.cluster.node() {
        return network::read_backup(context, request).await;
    }
    let transfer =
        network::route(context, source.node, &[fetch.digest], CallKind::Download, Priority::Background).await?;
    fetch.set_transfer(transfer.clone());
    network::read(context, transfer, request, fetch.blob.size).await
}

/// Waits for a response. Returns `None` if the fetch has become urgent, and a sibling that may be throttled must learn
/// of that through a new request.
async fn unless_hurried<T>(fetch: &InflightFetch, request: &ReadRequest, work: impl Future<Output = T>) -> Option<T> {
    let is_hurried = async {
        while !fetch.is_urgent() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = is_hurried, if request.sibling.is_some_and(|read| !read.is_urgent) => None,
        response = work => Some(response),
    }
}

/// Stages the requested range. Returns early if the urgency has changed, or the transfer now has to be throttled.
async fn receive(
    fetcher: &Arc<Fetcher>,
    fetch: &Arc<InflightFetch>,
    staged: &mut IncomingBlob,
    remote: &mut RemoteRead,
    request: &ReadRequest,
    mut running: TransferGuard,
) -> Result<(), AttemptError> {
    let end = request.end;
    let mut compared_at = clock::now();
    let is_unbounded = end - staged.written() > fetcher.rate_limiter.request_bytes_max();
    let reader = staged.reader();
    while staged.written() < end {
        let offset = staged.written();
        let length = usize::try_from(CHUNK_BYTES.min(end - offset)).expect("chunk size fits in usize");
        let Some(chunk) = unless_hurried(fetch, request, remote.read_exact(length)).await else { break };
        match staged.write_chunk(chunk?).await {
            Ok(()) => {}
            Err(ReadError::Corrupt { detail }) => {
                return Err(SourceError::BadReplica(format!("peer sent corrupt data: {detail}")).into());
            }
            Err(error) => return Err(AttemptError::Local(error.to_string())),
        }
        running.record_bytes(length);
        if fetch.is_wanted() {
            fetcher.record_wanted_bytes(length);
        }
        fetch.publish(&reader, staged.written());
        // Do not discard a complete blob, which the pull cache can use.
        let is_complete = staged.written() == fetch.blob.size;
        if !is_complete && (offset / CHUNK_BYTES).is_multiple_of(CHUNKS_PER_CHECK) && is_unwanted(fetcher, fetch) {
            return Err(AttemptError::Unwanted);
        }
        if should_pause(fetcher, fetch) {
            return Err(AttemptError::Local("replication is paused".to_owned()));
        }
        // This fetch may have lost its priority, or another may have become urgent.
        let should_stop = if fetch.path().is_within_region() {
            request.sibling.is_some_and(|read| read.is_urgent) && !fetch.is_urgent()
        } else {
            let is_distant = fetcher.context.links.status(running.node).connections > 0;
            let may_be_in_flight = is_distant && end - staged.written() <= link::BUFFERED_BYTES_MAX;
            // Dropping the bytes in flight would make them enter the region twice.
            !fetch.is_urgent() && (is_unbounded || !may_be_in_flight && fetcher.inflight.should_yield(fetch))
        };
        if should_stop {
            break;
        }
        remote.set_priority(Priority::urgent_if(fetch.is_urgent()));
        if compared_at.elapsed() >= COMPARE_INTERVAL && !fetch.path().is_within_region() {
            compared_at = clock::now();
            let holders = fetcher.health.blob_info(&fetch.digest).map(|(info, _)| info.holders).unwrap_or_default();
            if let Some(node) = fetcher.peers.faster_holder(running.node, fetch.blob.size - staged.written(), &holders)
            {
                return Err(AttemptError::FasterHolder(node));
            }
        }
    }
    Ok(())
}

/// Waits until the transfer may request data from `start`, and returns the end of the permitted range. Urgent transfers
/// are not limited.
async fn await_bandwidth(fetcher: &Fetcher, fetch: &InflightFetch, start: u64) -> u64 {
    let size = fetch.blob.size;
    let end = size.min(start.saturating_add(fetcher.rate_limiter.request_bytes_max()));
    let mut start_at = None;
    while !fetch.is_urgent() {
        let mut remaining = POLL_INTERVAL;
        if !fetcher.inflight.should_yield(fetch) {
            let start_at = *start_at.get_or_insert_with(|| fetcher.rate_limiter.reserve(end - start));
            remaining = start_at.saturating_duration_since(clock::now());
            if remaining.is_zero() {
                return end;
            }
        }
        tokio::time::sleep(remaining.min(POLL_INTERVAL)).await;
    }
    size
}

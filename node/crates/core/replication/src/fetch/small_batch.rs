//! Fetches a batch of small blobs from one holder in a single request. Each blob is stored and reported as it arrives.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use domain::{Digest, NodeId};
use link::{CallKind, Priority};
use runtime::{TaskKind, clock};
use tokio::sync::OwnedSemaphorePermit;
use tracing::debug;

use super::commit::{
    AttemptError, StoredReplica, finish_fetch, local_error, open_staging, single_chunk_hash, store_staged,
};
use super::fetcher::Fetcher;
use super::inflight::{FetchGuard, FetchOutcome, InflightFetch};
use crate::model::error::FetchError;
use crate::peers::network::{self, SourceError};
use crate::peers::wire::{SmallBlob, SmallReply};

/// How often a throttled batch checks whether one of its blobs has become urgent.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Spawns a task that fetches the batch. The fetches of blobs that the holder does not return fail.
pub(super) fn launch(fetcher: &Arc<Fetcher>, guards: Vec<FetchGuard>, source: NodeId, permit: OwnedSemaphorePermit) {
    let fetcher = fetcher.clone();
    let tasks = fetcher.context.tasks.clone();
    tasks.spawn(TaskKind::Transfer, "fetch small", async move {
        fetcher.counters.running.fetch_add(1, Ordering::Relaxed);
        let mut waiting = guards;
        let permit = Arc::new(permit);
        let result = tokio::select! {
            () = fetcher.context.tasks.cancelled() => Ok(()),
            result = fetch_batch(&fetcher, &mut waiting, source, &permit) => result,
        };
        fetcher.counters.running.fetch_sub(1, Ordering::Relaxed);
        drop(permit);
        if let Err(error) = &result {
            let peer = fetcher.context.cluster.peer_name(source);
            debug!(
                peer = %peer.region, peer_member = %peer.member, remaining = waiting.len(), %error,
                "batch fetch of small blobs failed"
            );
            if let Some(guard) = waiting.first() {
                fetcher.peers.record_failure(source, &guard.fetch.digest, error);
            }
        }
        for guard in waiting {
            fail_omitted(&fetcher, &guard.fetch, source, result.as_ref().err());
        }
        fetcher.wake.notify_one();
    });
}

/// Fails the fetch of a blob that the holder did not return.
fn fail_omitted(fetcher: &Fetcher, fetch: &InflightFetch, source: NodeId, stream_error: Option<&SourceError>) {
    let digest = fetch.digest;
    let detail = stream_error.map_or_else(|| "not in the batch".to_owned(), SourceError::to_string);
    fetcher.transfer_failed(&digest, &FetchError::Unreachable { digest, detail: detail.clone() });
    // A holder that responded without the blob would probably do so again.
    if !matches!(stream_error, Some(SourceError::Unreachable(_) | SourceError::Busy(_))) {
        fetcher.skip_holder(&digest, source);
    }
    fetch.finish(FetchOutcome::Failed(local_error(fetch, detail)));
}

/// Removes blobs from `waiting` as they arrive. The slot is released once all of them are stored.
async fn fetch_batch(
    fetcher: &Arc<Fetcher>,
    waiting: &mut Vec<FetchGuard>,
    source: NodeId,
    slot: &Arc<OwnedSemaphorePermit>,
) -> Result<(), SourceError> {
    if !fetcher.context.is_sibling(source) {
        await_bandwidth(fetcher, waiting).await;
    }
    let digests: Vec<Digest> = waiting.iter().map(|guard| guard.fetch.digest).collect();
    let mut running = fetcher.peers.track_transfer(source);
    let transfer = network::route(&fetcher.context, source, &digests, CallKind::Download, Priority::Background).await?;
    waiting.iter().for_each(|guard| guard.fetch.set_transfer(transfer.clone()));
    let mut batch = network::read_many(&fetcher.context, transfer, &digests).await?;
    while !waiting.is_empty()
        && let Some(SmallReply { digest, small }) = batch.next().await?
    {
        let Some(index) = waiting.iter().position(|guard| guard.fetch.digest == digest) else {
            return Err(SourceError::BadReplica("peer sent a blob that was not requested".to_owned()));
        };
        let SmallBlob::Data(bytes) = small else { continue };
        let guard = waiting.swap_remove(index);
        running.record_bytes(bytes.len());
        fetcher.record_wanted_bytes(bytes.len());
        let (fetcher, slot) = (fetcher.clone(), slot.clone());
        let tasks = fetcher.context.tasks.clone();
        // Store and report concurrently, so that the stream does not wait for fsync or Raft. The disk syncs many files
        // as fast as one.
        tasks.spawn(TaskKind::Transfer, "commit small blob", async move {
            let result = {
                // The semaphore is never closed.
                let _permit = fetcher.small_write_slots.acquire().await;
                stage(&fetcher, &guard.fetch, bytes).await
            };
            drop(slot);
            let has_failed = result.is_err();
            finish_fetch(&fetcher, &guard, result).await;
            if has_failed {
                fetcher.skip_holder(&guard.fetch.digest, source);
            }
        });
    }
    Ok(())
}

/// Waits for the bandwidth limit to admit the entire batch, which is then read at full speed. A batch with an urgent
/// blob is not delayed.
async fn await_bandwidth(fetcher: &Fetcher, waiting: &[FetchGuard]) {
    let is_urgent = || waiting.iter().any(|guard| guard.fetch.is_urgent());
    if is_urgent() {
        return;
    }
    let start_at = fetcher.rate_limiter.reserve(waiting.iter().map(|guard| guard.fetch.blob.size).sum());
    while !is_urgent() {
        let remaining = start_at.saturating_duration_since(clock::now());
        if remaining.is_zero() {
            return;
        }
        tokio::time::sleep(remaining.min(POLL_INTERVAL)).await;
    }
}

/// Stages a single-chunk blob, and stores it if this member still needs it.
pub(super) async fn stage(fetcher: &Fetcher, fetch: &InflightFetch, bytes: Bytes) -> Result<StoredReplica, FetchError> {
    let mut incoming = match open_staging(fetcher, fetch, single_chunk_hash(fetch)).await {
        Ok(incoming) => incoming,
        Err(AttemptError::Source(error)) => return Err(local_error(fetch, error)),
        Err(AttemptError::Local(detail)) => return Err(local_error(fetch, detail)),
        Err(AttemptError::Unwanted | AttemptError::FasterHolder(_)) => return Ok(None),
    };
    if bytes.len() as u64 != fetch.blob.size {
        return Err(local_error(fetch, format!("holder sent {} bytes of {}", bytes.len(), fetch.blob.size)));
    }
    if incoming.written() < fetch.blob.size {
        incoming.write_chunk(bytes).await.map_err(|error| local_error(fetch, error))?;
    }
    fetch.publish(&incoming.reader(), incoming.written());
    store_staged(fetcher, fetch, incoming).await
}

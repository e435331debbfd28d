//! Completes a fetch: stores the staged blob if this member should hold it, notifies readers, and reports the new
//! replica.

use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{CHECKPOINT_BYTES, CommittedBlob, IncomingBlob, Pin, UploadError};
use bytes::Bytes;
use domain::{NodeId, ReplicaId, Revision};
use runtime::trace::Span;
use state::command::ReplicaRef;
use tracing::{debug, warn};

use super::fetcher::Fetcher;
use super::inflight::{FetchGuard, FetchOutcome, InflightFetch};
use crate::model::error::FetchError;
use crate::model::metadata::BlobInfo;
use crate::peers::network::SourceError;
use crate::report::ReportOutcome;

/// The reason that an attempt with one source stopped.
#[derive(derive_more::From)]
pub(super) enum AttemptError {
    #[from]
    Source(SourceError),
    Local(String),
    /// The transfer should continue from this node.
    FasterHolder(NodeId),
    /// Neither this member nor a client needs the blob any more, or a local upload needs its space.
    Unwanted,
}

/// The stored replica, or `None` if this member does not keep the blob.
pub(super) type StoredReplica = Option<(CommittedBlob, Pin)>;

pub(super) fn local_error(fetch: &InflightFetch, detail: impl std::fmt::Display) -> FetchError {
    FetchError::Local { digest: fetch.digest, detail: detail.to_string() }
}

/// For a single-chunk blob, the only chunk hash is the BLAKE3 root.
pub(super) fn single_chunk_hash(fetch: &InflightFetch) -> Bytes {
    Bytes::copy_from_slice(fetch.blob.root.as_bytes())
}

/// Verifies the chunk hashes against the root and opens the staging file.
pub(super) async fn open_staging(
    fetcher: &Fetcher,
    fetch: &InflightFetch,
    hashes: Bytes,
) -> Result<IncomingBlob, AttemptError> {
    let (size, root) = (fetch.blob.size, fetch.blob.root);
    if blobs::ChunkHashes::from_untrusted(size, &root, hashes.clone()).is_none() {
        return Err(SourceError::BadReplica("chunk hashes do not match the blob's root hash".to_owned()).into());
    }
    // A stream may have named its digest since the fetch began.
    fetcher.replicas.take_over(fetch.digest).await;
    let is_for_cache = |(info, bad): (BlobInfo, _)| info.blob.is_some() && !should_store(&info, bad, fetch);
    let blobs = &fetcher.context.blobs;
    let result = if size > CHECKPOINT_BYTES && fetcher.health.blob_info(&fetch.digest).is_ok_and(is_for_cache) {
        blobs.receive_for_cache(fetch.digest, size, root, hashes).await
    } else {
        blobs.receive_blob(fetch.digest, size, root, hashes).await
    };
    if matches!(result, Err(UploadError::Full { .. })) && fetch.is_wanted() {
        *fetcher.unfit.lock() = Some((fetch.digest, size));
    }
    result.map_err(|error| AttemptError::Local(error.to_string()))
}

pub(super) fn is_unwanted(fetcher: &Fetcher, fetch: &InflightFetch) -> bool {
    // A client that pulls in ranges has no subscription between two of them, and its next one would start over.
    let is_awaited = |info: &BlobInfo| !info.is_local() && fetch.is_urgent() && fetcher.context.has_siblings();
    let is_unneeded = |(info, bad)| !should_store(&info, bad, fetch) && !is_awaited(&info);
    fetch.clients() == 0 && fetcher.health.blob_info(&fetch.digest).is_ok_and(is_unneeded)
}

/// True if this member wants the blob, or if the fetch replaces a corrupt replica whose loss is about to be reported.
fn should_store(info: &BlobInfo, bad: Option<ReplicaId>, fetch: &InflightFetch) -> bool {
    info.local_replica.is_none() && (info.is_wanted() || (bad.is_some() && bad == fetch.replaces))
}

/// Stores a fully staged blob if this member still needs a replica. Otherwise caches or discards it; current readers
/// can finish either way.
pub(super) async fn store_staged(
    fetcher: &Fetcher,
    fetch: &InflightFetch,
    incoming: IncomingBlob,
) -> Result<StoredReplica, FetchError> {
    let (info, bad) = fetcher.health.blob_info(&fetch.digest)?;
    let is_being_recorded =
        info.blob.is_none() && fetcher.context.cluster.logged_upload(&fetch.digest, info.revision).is_some();
    if !is_being_recorded && !should_store(&info, bad, fetch) {
        // No placement includes this region, so keep the blob in the pull cache for the next client.
        if info.local_replica.is_none() && info.blob.is_some() {
            incoming.move_to_cache().await;
        } else {
            incoming.discard().await;
        }
        return Ok(None);
    }
    let part_bytes = fetcher.context.blobs.stored_part_bytes();
    fetcher.store_watch.record_attempt(fetch.blob.size, part_bytes, runtime::clock::now());
    let stored = incoming.finish().await.map_err(|error| local_error(fetch, error))?;
    fetcher.store_watch.record_success();
    fetcher.counters.durations.record(fetch.age());
    if let (Some(since_ms), Ok(now_ms)) = (info.wanted_since_ms, fetcher.context.cluster.time_ms()) {
        let by_cluster_time = Duration::from_millis(now_ms.saturating_sub(since_ms));
        fetcher.lag.record(&fetch.digest, by_cluster_time, fetch.age());
    } else if is_being_recorded {
        fetcher.lag.record(&fetch.digest, Duration::ZERO, fetch.age());
    }
    Ok(Some(stored))
}

/// Publishes the outcome. The fetch stays registered until the report of its replica has completed.
pub(super) async fn finish_fetch(fetcher: &Fetcher, guard: &FetchGuard, result: Result<StoredReplica, FetchError>) {
    let fetch = &guard.fetch;
    let _span = replication_span(fetcher, fetch, result.is_ok());
    match result {
        Ok(stored) => {
            let uncommitted = stored.is_some().then(|| fetcher.inflight.track_uncommitted());
            if let Some((stored, _)) = &stored {
                fetch.set_stored(stored.copy);
            }
            fetch.finish(FetchOutcome::Complete);
            fetcher.transfer_done(&fetch.digest);
            // The slot has already been released, so the scheduler can start another fetch.
            fetcher.wake.notify_one();
            if let Some((stored, pin)) = stored {
                report_replica(fetcher, fetch, &stored, pin).await;
            }
            drop(uncommitted);
        }
        Err(error) if fetch.preempted.is_cancelled() => {
            fetcher.retries.lock().postpone(&fetch.digest, fetcher.context.now_ms());
            fetch.finish(FetchOutcome::Failed(error));
        }
        Err(error) if should_pause(fetcher, fetch) => fetch.finish(FetchOutcome::Failed(error)),
        Err(error) => {
            let digest = fetch.digest;
            let is_stopping = fetcher.context.tasks.token().is_cancelled();
            if matches!(error, FetchError::Local { .. }) && !is_stopping && fetcher.may_warn() {
                warn!(code = "transfer_failed_locally", %digest, %error, "blob fetch failed because of a local error");
            } else {
                debug!(%digest, %error, "blob fetch failed");
            }
            fetcher.transfer_failed(&digest, &error);
            fetch.finish(FetchOutcome::Failed(error));
        }
    }
    fetcher.wake.notify_one();
}

/// Adds the fetch to the trace of the blob's push, if a holder named one.
fn replication_span(fetcher: &Fetcher, fetch: &InflightFetch, has_succeeded: bool) -> Option<Span> {
    let push = fetcher.context.traces.get(&fetch.digest, fetch.age())?;
    let mut span = Span::backdated("replicate blob", push, fetch.age());
    fetch.describe(&mut span);
    if !has_succeeded {
        span.fail("fetch_failed");
    }
    Some(span)
}

async fn report_replica(fetcher: &Fetcher, fetch: &InflightFetch, stored: &CommittedBlob, pin: Pin) {
    fetcher.counters.fetched_blobs.fetch_add(1, Ordering::Relaxed);
    let CommittedBlob { digest, copy, size, .. } = *stored;
    let replica = ReplicaRef { digest, replica: copy };
    // When few fetches are running there is nothing to batch with, so report immediately.
    let urgent = fetcher.slots.is_mostly_idle() || fetch.is_urgent() || fetcher.is_urgent(&fetch.digest);
    let outcome = fetcher.reporter.stored(replica, pin, urgent).await;
    debug!(%digest, %copy, bytes = size, %outcome, "blob fetched");
    let is_unneeded = match outcome {
        ReportOutcome::Applied(revision) => {
            await_applied(fetcher, &replica, revision).await;
            was_ignored(fetcher, &replica, revision)
        }
        ReportOutcome::Refused => true,
        ReportOutcome::Abandoned => false,
    };
    if !is_unneeded {
        return;
    }
    if !fetcher.context.cluster.blob_info(&digest).is_ok_and(|info| info.blob.is_none()) {
        fetcher.context.unrecorded.push(replica);
    } else if let Err(error) = fetcher.context.blobs.delete_replica(digest, copy).await {
        warn!(code = "unwanted_copy_delete_failed", %digest, %copy, %error, "could not delete unneeded replica");
    }
}

/// Until this node has applied the report, its state still wants the blob. A node whose log has stopped would then
/// fetch it again and again.
async fn await_applied(fetcher: &Fetcher, copy: &ReplicaRef, reported: Revision) {
    let mut backoff = runtime::Backoff::new(Duration::from_millis(5), Duration::from_secs(1));
    let waiting = async {
        while fetcher.context.cluster.blob_info(&copy.digest).is_ok_and(|info| info.revision < reported) {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    };
    fetcher.context.tasks.token().run_until_cancelled(waiting).await;
}

/// True if the state machine ignored the report because the blob was deleted or has a newer replica. Requires local
/// state that includes the report.
fn was_ignored(fetcher: &Fetcher, copy: &ReplicaRef, reported: Revision) -> bool {
    let info = fetcher.context.cluster.blob_info(&copy.digest);
    info.is_ok_and(|info| info.revision >= reported && info.local_replica != Some(copy.replica))
}

/// True if a background fetch must end because replication is paused. Its staged bytes are kept. A fetch that is almost
/// complete finishes.
pub(super) fn should_pause(fetcher: &Fetcher, fetch: &InflightFetch) -> bool {
    fetch.blob.size.saturating_sub(fetch.written()) > CHECKPOINT_BYTES
        && !fetch.is_urgent()
        && fetcher.context.cluster.is_paused()
}

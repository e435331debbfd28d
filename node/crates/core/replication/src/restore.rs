//! Brings back the blobs that no member holds, by fetching them from a backup.
//!
//! These blobs are in no backlog, so a worker walks the blob rows and starts ordinary fetches. It stores nothing but
//! replicas: after a restart, it finds what is left in the same way. Each replica that it reports enters the backlogs
//! of the other members.

use std::sync::Arc;
use std::time::Duration;

use domain::Digest;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use runtime::Backoff;
use state::view;
use tokio::sync::Semaphore;
use tracing::{info, warn};

use crate::context::Context;
use crate::context::cluster::blocking;
use crate::fetch::fetcher::Fetcher;
use crate::fetch::inflight::{FetchOutcome, InflightFetch};
use crate::fetch::transfer;
use crate::model::backup::{BackupSource, RestoreProgress};
use crate::model::config::UNCOMMITTED_MAX;
use crate::model::error::{BoxError, FetchError};
use crate::model::metadata::UnheldPage;

const PAGE_SIZE: usize = 1_000;
/// More than for a backlog, because small blobs are not batched, and each costs a round trip to a bucket.
const FETCHES_MAX: usize = 16;
/// This many failures in a row are not the fault of single blobs.
const FAILURES_MAX: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// What one walk over the blobs has achieved.
#[derive(Default)]
struct Pass {
    has_copied: bool,
    failures_in_row: u32,
    last_error: Option<String>,
}

/// Runs until a pass finds nothing more that the backup can supply.
pub(crate) async fn run(fetcher: &Arc<Fetcher>) {
    let context = &fetcher.context;
    let Some(source) = context.restore.source.lock().clone() else { return };
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    loop {
        // A store that has survived may have deleted files since the backup. Their rows hide them from a pass.
        let is_final = !fetcher.health.has_unreported_losses();
        let pass = copy_all(fetcher, source.as_ref()).await;
        let pass = pass.unwrap_or_else(|error| Pass { last_error: Some(error.to_string()), ..Pass::default() });
        if let Some(error) = pass.last_error {
            warn!(code = "restore_failing", source = %source.name(), %error, "could not restore blobs; will retry");
            update(context, |progress| progress.error = Some(error));
            tokio::time::sleep(backoff.next_delay()).await;
        } else if pass.has_copied {
            // The next pass shows whether all replicas were recorded.
            tokio::time::sleep(RETRY_MIN).await;
        } else if is_final {
            break;
        } else {
            while fetcher.health.has_unreported_losses() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
    source.finish().await;
    *context.restore.source.lock() = None;
    if context.restore.progress.lock().take().is_some() {
        info!(source = %source.name(), "blobs restored from the backup");
    }
}

fn update(context: &Context, change: impl FnOnce(&mut RestoreProgress)) {
    if let Some(progress) = context.restore.progress.lock().as_mut() {
        change(progress);
    }
}

/// Leaves out the blobs that strict residency keeps out of this region.
async fn next_page(context: &Context, last: Option<Digest>) -> Result<UnheldPage, view::Error> {
    let cluster = context.cluster.clone();
    let mut page = blocking(move || cluster.unheld(last.as_ref(), PAGE_SIZE)).await?;
    let digests: Vec<Digest> = page.blobs.iter().map(|(digest, _)| *digest).collect();
    let barred = context.barred_blobs(context.cluster.node(), &digests).await?;
    page.blobs.retain(|(digest, _)| !barred.contains(digest));
    Ok(page)
}

async fn count(context: &Context, source: String) -> Result<RestoreProgress, view::Error> {
    let (total_blobs, total_bytes) = context.cluster.blob_totals()?;
    let mut progress = RestoreProgress { source, total_blobs, total_bytes, ..RestoreProgress::default() };
    let mut last = None;
    loop {
        let page = next_page(context, last).await?;
        progress.remaining_blobs += page.blobs.len() as u64;
        progress.remaining_bytes += page.blobs.iter().map(|(_, size)| size).sum::<u64>();
        last = page.last;
        if last.is_none() {
            return Ok(progress);
        }
    }
}

async fn copy_all(fetcher: &Arc<Fetcher>, source: &dyn BackupSource) -> Result<Pass, BoxError> {
    let context = &fetcher.context;
    let mut pass = Pass::default();
    let counted = count(context, source.name()).await?;
    if counted.remaining_blobs == 0 {
        return Ok(pass);
    }
    let error = context.restore.progress.lock().as_ref().and_then(|progress| progress.error.clone());
    *context.restore.progress.lock() = Some(RestoreProgress { error, ..counted });
    source.check().await?;
    let slots = Arc::new(Semaphore::new(FETCHES_MAX));
    let mut running = FuturesUnordered::new();
    let mut last = None;
    loop {
        let page = next_page(context, last).await?;
        for (digest, size) in page.blobs {
            running.push(copy(fetcher, digest, size, &slots));
            if running.len() == FETCHES_MAX
                && let Some((size, result)) = running.next().await
            {
                pass.record(context, size, result);
            }
            if pass.failures_in_row >= FAILURES_MAX {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        last = page.last;
        if last.is_none() {
            break;
        }
    }
    while let Some((size, result)) = running.next().await {
        pass.record(context, size, result);
    }
    source.check().await?;
    Ok(pass)
}

async fn copy(
    fetcher: &Arc<Fetcher>,
    digest: Digest,
    size: u64,
    slots: &Arc<Semaphore>,
) -> (u64, Result<(), FetchError>) {
    (size, fetch(fetcher, digest, slots, false).await)
}

impl Pass {
    fn record(&mut self, context: &Context, size: u64, result: Result<(), FetchError>) {
        match result {
            // A blob that the backup lacks is reported as lost once the restore has finished.
            Ok(()) | Err(FetchError::NoHolder { .. }) => {
                self.has_copied |= result.is_ok();
                self.failures_in_row = 0;
                update(context, |progress| {
                    progress.remaining_blobs = progress.remaining_blobs.saturating_sub(1);
                    progress.remaining_bytes = progress.remaining_bytes.saturating_sub(size);
                    progress.error = None;
                });
            }
            Err(error) => {
                self.failures_in_row += 1;
                self.last_error = Some(error.to_string());
                if self.failures_in_row >= FAILURES_MAX {
                    update(context, |progress| progress.error = Some(error.to_string()));
                }
            }
        }
    }
}

/// Joins or starts the fetch of a blob, and waits for its outcome. The replica is reported after that.
async fn fetch(
    fetcher: &Arc<Fetcher>,
    digest: Digest,
    slots: &Arc<Semaphore>,
    is_for_client: bool,
) -> Result<(), FetchError> {
    let stopped = || FetchError::Local { digest, detail: "the fetch was stopped".to_owned() };
    let subscribe =
        |fetch: &Arc<InflightFetch>| if is_for_client { fetch.subscribe_client() } else { fetch.subscribe_relay() };
    let mut subscription = loop {
        let permit = slots.clone().acquire_owned().await.map_err(|_| stopped())?;
        if let Some(running) = fetcher.inflight.get(&digest) {
            break subscribe(&running);
        }
        let (info, _) = fetcher.health.blob_info(&digest)?;
        let Some(blob) = info.blob.clone().filter(|_| !info.has_replica()) else { return Ok(()) };
        let fetch = InflightFetch::new(digest, blob, None);
        if fetcher.inflight.uncommitted() < UNCOMMITTED_MAX
            && let Some(guard) = fetcher.inflight.register(fetch.clone())
        {
            let subscription = subscribe(&fetch);
            transfer::launch(fetcher, guard, permit);
            break subscription;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let ended = subscription.state.wait_for(|state| state.outcome.is_some()).await;
    match ended.ok().and_then(|state| state.outcome.clone()) {
        Some(FetchOutcome::Complete) => Ok(()),
        Some(FetchOutcome::Failed(error)) => Err(error),
        None => Err(stopped()),
    }
}

/// See [`crate::Handle::restore_blobs`].
pub(crate) async fn restore_for_client(fetcher: &Arc<Fetcher>, digests: &[Digest]) -> bool {
    let mut fetches = Vec::new();
    for digest in digests {
        fetches.push(restore_one(fetcher, *digest));
    }
    join_all(fetches).await.into_iter().all(|is_restored| is_restored)
}

async fn restore_one(fetcher: &Arc<Fetcher>, digest: Digest) -> bool {
    loop {
        match fetcher.context.cluster.blob_info(&digest) {
            Ok(info) if info.has_replica() => return true,
            Ok(info) if info.blob.is_some() => {}
            _ => return false,
        }
        // A node without a backup of its own would otherwise only cache the blob.
        fetcher.context.handoffs.insert(digest);
        if fetch(fetcher, digest, &fetcher.fetch_through_slots, true).await.is_err() {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

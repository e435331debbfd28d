//! Runs one claimed mirror. Pages of events alternate with pages of a full sync, so that neither starves the other.
//!
//! An outage of the target stalls the mirror without moving its cursor. An image that fails on a healthy target is
//! listed and retried later. Under a rate limit the running items wait, so that their page is not repeated.

use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::event::Position;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use runtime::{Backoff, clock, pipeline};
use state::command::{MirrorReport, RemoteChange};
use state::rows::PushMirror;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::sleep;
use upstream::ErrorKind;

use crate::context::{Context, Error};
use crate::item::{self, Changes, Item};
use crate::progress::{Failure, ScanPosition, bounded_reason};
use crate::scan::{self, Page, Scope};
use crate::settings::Settings;
use crate::target::Target;

const EVENTS_PER_PAGE: usize = 250;
/// Attempts before an item is listed as failed.
const ATTEMPTS_MAX: u32 = 3;
const FIRST_DELAY: Duration = Duration::from_millis(200);
const OUTAGE_DELAY_MAX: Duration = Duration::from_secs(10);
const RETRY_DELAY_MAX: Duration = Duration::from_mins(10);
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// An idle worker reads events at most this often.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

struct Worker {
    target: Target,
    cursor: Mutex<Position>,
    page_size: Mutex<usize>,
    /// When the target last passed a health check, and whether that ended a rate limit. Locked during a check.
    last_health_check: AsyncMutex<Option<(clock::Instant, bool)>>,
}

/// Runs until the future is dropped.
pub(crate) async fn run(context: Context, row: PushMirror) {
    let worker = Worker {
        cursor: row.cursor.into(),
        page_size: Mutex::new(scan::FIRST_PAGE_ITEMS),
        last_health_check: AsyncMutex::default(),
        target: Target::new(context, row),
    };
    tokio::join!(worker.replicate().boxed(), worker.report());
}

fn warn_of_stall(row: &PushMirror, error: &Error) {
    tracing::warn!(code = "mirror_stalled", mirror = row.name, %error, "mirror stalled; will retry");
}

impl Worker {
    async fn report(&self) {
        let Target { context, row, progress, .. } = &self.target;
        let mut stored = (row.cursor, row.progress.clone());
        loop {
            sleep(REPORT_INTERVAL).await;
            let current = (*self.cursor.lock(), progress.lock().encode());
            if current != stored {
                let (cursor, progress) = current.clone();
                let report = MirrorReport { name: row.name.clone(), fence: row.claim.fence, cursor, progress };
                match context.propose(Origin::system(), RemoteChange::ReportMirror(report)).await {
                    Ok(_) => stored = current,
                    Err(error) => tracing::debug!(%error, "failed to store a mirror's progress; will retry"),
                }
            }
        }
    }

    async fn replicate(&self) {
        let Target { context, row, progress, .. } = &self.target;
        let mut applied = context.reads.watch(WatchTopic::Applied);
        let [mut outage, mut retries] = [OUTAGE_DELAY_MAX, RETRY_DELAY_MAX].map(|max| Backoff::new(FIRST_DELAY, max));
        let mut retry_at = clock::now();
        loop {
            let should_retry = clock::now() >= retry_at;
            let result = self.step(should_retry).await;
            let reason = result.as_ref().err().map(bounded_reason).unwrap_or_default();
            let was_healthy = std::mem::replace(&mut progress.lock().error, reason).is_empty();
            if progress.lock().failures.is_empty() {
                retries.reset();
                retry_at = retry_at.min(clock::now() + IDLE_INTERVAL);
            }
            if should_retry {
                retry_at = clock::now() + IDLE_INTERVAL + retries.next_delay();
            }
            match result {
                Ok(true) => outage.reset(),
                Ok(false) => {
                    sleep(POLL_INTERVAL).await;
                    let _timed_out = tokio::time::timeout(IDLE_INTERVAL, applied.changed()).await;
                }
                Err(error) => {
                    self.target.presence.clear();
                    // The scheduler is about to stop a worker whose claim has ended.
                    if was_healthy && !matches!(error, Error::Fenced) {
                        warn_of_stall(row, &error);
                    }
                    sleep(outage.next_delay()).await;
                }
            }
        }
    }

    /// Returns true if more work may be waiting.
    async fn step(&self, should_retry: bool) -> Result<bool, Error> {
        let Target { context, row, progress, .. } = &self.target;
        let is_stalled = !progress.lock().error.is_empty();
        // After a server error for `/v2/`, only the work itself shows whether the target is back.
        if is_stalled
            && let Err(error) = context.client(row)?.check_health().await
            && (error.status.is_none() || !error.is_retryable())
        {
            return Err(error.into());
        }
        let has_more_events = self.follow_events().await?;
        let resyncs = context.reads.local_view()?.mirror(&row.name)?.ok_or(Error::Fenced)?.resyncs;
        if should_retry || is_stalled || resyncs != progress.lock().resyncs {
            self.retry_failures().await?;
        }
        progress.lock().start_full_sync_if_due(resyncs, Settings::of(row).overwriting_sync, clock::wall_ms());
        let Some(position) = progress.lock().scan.clone() else { return Ok(has_more_events) };
        if position == ScanPosition::Start {
            self.target.presence.clear();
        }
        let next = self.sync_page(Scope::Prefix, position).await?;
        if next.is_none() {
            progress.lock().finish_full_sync(clock::wall_ms());
        }
        progress.lock().scan = next;
        Ok(true)
    }

    async fn follow_events(&self) -> Result<bool, Error> {
        let (cursor, prefix) = (*self.cursor.lock(), self.target.row.prefix.clone());
        let page = self.target.context.read(move |view| {
            // After a gap, the remaining events still name deleted manifests, which a full sync cannot find.
            let dropped = view.event_log()?.dropped;
            let events = view.events(cursor, EVENTS_PER_PAGE)?;
            let end = events.last().map_or(cursor.max(dropped), |event| event.position);
            let is_full = events.len() == EVENTS_PER_PAGE;
            let mut changes = item::changes(events.into_iter().map(|event| event.data), &prefix, &view.upstreams()?);
            changes.needs_full_sync |= cursor < dropped;
            Ok((changes, end, is_full))
        });
        let (Changes { pushes, deletions, repositories, needs_full_sync }, end, is_full) = page.await?;
        if !pushes.is_empty() || !repositories.is_empty() {
            self.target.presence.clear();
        }
        self.sync_all(pushes).await?;
        let mut next = (!repositories.is_empty()).then_some(ScanPosition::Start);
        while let Some(position) = next {
            next = self.sync_page(Scope::Only(repositories.clone()), position).await?;
        }
        self.sync_all(deletions).await?;
        self.target.progress.lock().is_full_sync_due |= needs_full_sync;
        *self.cursor.lock() = end;
        Ok(is_full)
    }

    async fn retry_failures(&self) -> Result<(), Error> {
        let Target { row, progress, .. } = &self.target;
        // The operator may have changed the prefix.
        progress.lock().failures.retain(|failure| state::access::covers(&row.prefix, &failure.repository));
        let items: Vec<_> = progress.lock().failures.iter().filter_map(Failure::item).collect();
        if !items.is_empty() {
            self.target.presence.clear();
        }
        self.sync_all(items).await?;
        let mut progress = progress.lock();
        progress.is_full_sync_due |= progress.has_unlisted_failures && progress.scan.is_none();
        Ok(())
    }

    async fn sync_page(&self, scope: Scope, position: ScanPosition) -> Result<Option<ScanPosition>, Error> {
        let row = self.target.row.clone();
        let size = *self.page_size.lock();
        let started = clock::now();
        let page = self.target.context.read(move |view| Ok(scan::page(view, &row, &scope, position, size)?));
        let Page { tags, manifests, deletions, next } = page.await?;
        for items in [tags, manifests, deletions] {
            self.sync_all(items).await?;
        }
        *self.page_size.lock() = scan::page_size(started.elapsed());
        Ok(next)
    }

    async fn sync_all(&self, items: Vec<Item>) -> Result<(), Error> {
        self.target.usage.lock().clear();
        let mut results = stream::iter(items).map(|item| self.sync(item).boxed()).buffer_unordered(pipeline::DEPTH);
        while results.next().await.transpose()?.is_some() {}
        Ok(())
    }

    /// Fails only if the cause is not specific to the item.
    async fn sync(&self, item: Item) -> Result<(), Error> {
        let mut backoff = Backoff::new(FIRST_DELAY, OUTAGE_DELAY_MAX);
        let reason = loop {
            let Err(error) = self.target.sync(&item).await else { break None };
            let is_transient = match &error {
                // The target has answered, whatever it says for `/v2/`.
                Error::Target(cause) if matches!(cause.kind, ErrorKind::Rejected | ErrorKind::NotFound) => false,
                Error::Target(cause) => {
                    let was_limited = self.check_health().await?;
                    if was_limited && cause.kind == ErrorKind::RateLimited {
                        continue;
                    }
                    cause.is_retryable()
                }
                Error::Image(_) => true,
                Error::ForeignImage(_) => false,
                Error::State(_) | Error::Read(_) | Error::Propose(_) | Error::Fenced => return Err(error),
            };
            if !is_transient || backoff.attempts() + 1 >= ATTEMPTS_MAX {
                break Some(bounded_reason(&error));
            }
            let asked = if let Error::Target(cause) = &error { cause.retry_after } else { None };
            sleep(backoff.next_delay().max(asked.filter(|asked| *asked <= OUTAGE_DELAY_MAX).unwrap_or_default())).await;
        };
        self.target.progress.lock().record(&item, reason);
        Ok(())
    }

    /// After a failed request, tells an outage from a problem with that request. Waits while the whole target limits
    /// the rate, and shows that in the status. Returns true if such a limit has just ended.
    ///
    /// Items that fail together share one check.
    async fn check_health(&self) -> Result<bool, Error> {
        let failed_at = clock::now();
        let mut last = self.last_health_check.lock().await;
        if let Some((_, was_limited)) = (*last).filter(|(passed_at, _)| *passed_at > failed_at) {
            return Ok(was_limited);
        }
        let was_limited = self.await_health().boxed().await?;
        *last = Some((clock::now(), was_limited));
        Ok(was_limited)
    }

    async fn await_health(&self) -> Result<bool, Error> {
        let Target { context, row, progress, .. } = &self.target;
        let mut was_limited = false;
        let mut backoff = Backoff::new(FIRST_DELAY, OUTAGE_DELAY_MAX);
        loop {
            let error = match context.client(row)?.check_health().await {
                Ok(()) => break,
                Err(error) if error.kind == ErrorKind::RateLimited => error,
                Err(error) => return Err(error.into()),
            };
            was_limited = true;
            let was_healthy = std::mem::replace(&mut progress.lock().error, bounded_reason(&error)).is_empty();
            if was_healthy {
                warn_of_stall(row, &error.into());
            }
            sleep(backoff.next_delay()).await;
        }
        if was_limited {
            progress.lock().error.clear();
        }
        Ok(was_limited)
    }
}

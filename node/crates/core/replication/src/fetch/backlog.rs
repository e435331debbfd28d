//! The scheduler for this member's backlog. It gathers candidates, calls `plan`, and starts the planned fetches.
//!
//! The wanted rows are the work queue, so the scheduler needs no persistent state. It keeps at most `window_rows` of
//! them in memory and looks up holders only for the first few.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use consensus::WatchTopic;
use domain::Digest;
use itertools::Itertools as _;
use runtime::clock::{self, Instant};
use state::{rows, view};
use tracing::{debug, warn};

use super::fair_queue::FairQueue;
use super::fetcher::Fetcher;
use super::inflight::{FetchGuard, FetchPath, InflightFetch};
use super::plan::{self, Action, Candidate, FreeSlots, Input, SlotClass, UNRANKED, Urgency};
use super::retries::DEFER_POLL_MS;
use super::{siblings, small_batch, transfer};
use crate::context::cluster::blocking;
use crate::model::config::{SMALL_BATCH_BLOBS_MAX, SMALL_BLOB_BYTES};
use crate::model::error::FetchError;

/// Maximum sleep without a wakeup.
const IDLE_MS_MAX: u64 = 1_000;
/// Minimum pause between scheduling rounds.
const ROUND_MS_MIN: u64 = 5;
/// Minimum interval between reloads of a window that still has work.
const RELOAD_MS_MIN: u64 = 50;
/// While rows are changing, the first page is revisited at least this often, because new rows may sort into it.
const FIRST_PAGE_MS: u64 = 5_000;
/// While the backlog slots are full, the minimum interval between searches for blobs that a sibling holds.
const IN_REGION_SEARCH_MS: u64 = 250;
/// Maximum prioritized digests examined per round.
const URGENT_SCAN_MAX: usize = 2_000;
/// This many prioritized blobs show a burst of pushes.
const BURST_BLOBS_MIN: usize = 64;
/// Maximum pages without runnable work that one round skips.
const PAGES_PER_ROUND: usize = 4;

/// The part of the backlog in memory.
#[derive(Default)]
struct Window {
    rows: Vec<rows::BacklogEntry>,
    /// The cursor of this page. `None` for the first page.
    from: Option<Digest>,
    /// The cursor of the next page. `None` on the last page.
    next: Option<Digest>,
    loaded_ms: Option<u64>,
    /// The rows have changed since the page was loaded.
    is_stale: bool,
    /// When the first page was last read.
    first_ms: u64,
    /// The earliest time for the next search for blobs that a sibling holds.
    in_region_search_ms: u64,
    fair_queue: FairQueue,
}

/// Runs until shutdown.
pub(crate) async fn run(fetcher: Arc<Fetcher>) {
    let mut changes = fetcher.context.cluster.watch(WatchTopic::Wanted);
    let mut window = Window::default();
    let mut rate = RateMeter { at: clock::now(), bytes: fetcher.peers.fetched_bytes(), smoothed: 0.0 };
    loop {
        rate.measure(&fetcher);
        let wake_at_ms = round(&fetcher, &mut window).await.unwrap_or_else(|error| {
            warn!(code = "backlog_unreadable", %error, "could not read replication backlog");
            None
        });
        let now_ms = fetcher.context.now_ms();
        let idle = wake_at_ms.map_or(IDLE_MS_MAX, |at| at.saturating_sub(now_ms).min(IDLE_MS_MAX));
        window.is_stale |= tokio::select! {
            () = fetcher.context.tasks.cancelled() => return,
            () = fetcher.wake.notified() => false,
            () = fetcher.health.reported.notified() => false,
            result = changes.changed() => result.is_ok(),
            () = tokio::time::sleep(Duration::from_millis(idle.max(ROUND_MS_MIN))) => false,
        };
        tokio::time::sleep(Duration::from_millis(ROUND_MS_MIN)).await;
    }
}

/// The slots that this round may fill.
fn usable_slots(fetcher: &Fetcher, window: &mut Window, now_ms: u64) -> FreeSlots {
    let slots = fetcher.slots.free();
    if fetcher.context.cluster.is_paused() {
        // Pausing does not affect prioritized fetches.
        return FreeSlots { backlog: 0, in_region: 0, ..slots };
    }
    if slots.backlog > 0 || now_ms < window.in_region_search_ms || fetcher.context.siblings().is_empty() {
        return FreeSlots { in_region: 0, ..slots };
    }
    window.in_region_search_ms = now_ms + IN_REGION_SEARCH_MS;
    slots
}

/// Runs one scheduling round. Returns the time by which the next one is due.
async fn round(fetcher: &Arc<Fetcher>, window: &mut Window) -> Result<Option<u64>, view::Error> {
    let now_ms = fetcher.context.now_ms();
    let slots = usable_slots(fetcher, window, now_ms);
    if slots.is_empty() || !fetcher.can_store() {
        return Ok(None);
    }
    let in_flight = fetcher.inflight.digests();
    refill(fetcher, window, &in_flight).await?;
    let (mut candidates, later_ms) = select_candidates(fetcher, window, &in_flight, slots).await?;
    let candidate_count = candidates.len();
    let peers = fetcher.context.cluster.peers()?;
    let bucket_peers =
        peers.iter().filter(|peer| peer.shares_bucket && !peer.is_sibling).map(|peer| peer.node).collect();
    candidates.retain_mut(|candidate| {
        fetcher.retries.lock().remove_skipped(&candidate.digest, &mut candidate.holders);
        let is_arriving = candidate.urgency == Urgency::Backlog
            && [&fetcher.deferred, &fetcher.deferred_in_region]
                .iter()
                .any(|table| table.get(&candidate.digest).is_some());
        !is_arriving && !fetcher.defer_to_bucket_peer(&bucket_peers, &candidate.digest)
    });
    let mut candidates = siblings::share_backlog(fetcher, candidates, slots.backlog > 0).await;
    for candidate in &mut candidates {
        if let Some(node) = candidate.predecessor.filter(|_| !fetcher.retries.lock().has_failed(&candidate.digest)) {
            candidate.holders = vec![node];
        }
    }
    let has_deferred = candidates.len() < candidate_count;
    fetcher.peers.refresh(candidates.iter().flat_map(|candidate| &candidate.holders).unique());
    let sources = fetcher.peers.sources();
    let plan = plan::plan(&Input { now_ms, candidates: &candidates, in_flight: &in_flight, sources: &sources, slots });
    for action in &plan.actions {
        match action {
            Action::Fetch { digest, .. } => window.fair_queue.mark_served(digest),
            // A batch mixes repositories. Only the repository of its first blob is charged.
            Action::FetchSmall { blobs, .. } => {
                blobs.iter().take(1).for_each(|(digest, _)| window.fair_queue.mark_served(digest))
            }
            Action::BackOff { .. } => {}
        }
    }
    let launched = execute(fetcher, plan.actions);
    let more = launched > 0 && slots.backlog > 0 && fetcher.slots.free().backlog > 0 && !window.rows.is_empty();
    let deferred_ms = has_deferred.then_some(now_ms + DEFER_POLL_MS);
    let reload_ms = window.loaded_ms.filter(|_| window.is_stale).map(|at| at + RELOAD_MS_MIN);
    Ok(if more {
        Some(now_ms + ROUND_MS_MIN)
    } else {
        plan.wake_at_ms.into_iter().chain(deferred_ms).chain(later_ms).chain(reload_ms).min()
    })
}

/// Reloads the page if it may have changed, then advances past pages without runnable work.
async fn refill(fetcher: &Arc<Fetcher>, window: &mut Window, in_flight: &BTreeSet<Digest>) -> Result<(), view::Error> {
    let now_ms = fetcher.context.now_ms();
    if window.is_stale && now_ms >= window.first_ms + FIRST_PAGE_MS {
        window.from = None;
    }
    let pause_ms = if window.is_stale { RELOAD_MS_MIN } else { IDLE_MS_MAX };
    if window.loaded_ms.is_none_or(|at| now_ms >= at + pause_ms) {
        reload(fetcher, window).await?;
    }
    for _ in 0..PAGES_PER_ROUND {
        let only_page = window.from.is_none() && window.next.is_none();
        let is_idle = || {
            let retries = fetcher.retries.lock();
            window.rows.iter().all(|row| in_flight.contains(&row.digest) || retries.retry_at_ms(&row.digest) > now_ms)
        };
        if only_page || !is_idle() {
            break;
        }
        window.from = window.next;
        reload(fetcher, window).await?;
    }
    Ok(())
}

async fn reload(fetcher: &Arc<Fetcher>, window: &mut Window) -> Result<(), view::Error> {
    let limit = fetcher.context.config.window_rows;
    let cluster = fetcher.context.cluster.clone();
    let (from, served) = (window.from, window.fair_queue.served.clone());
    let (rows, pending) = blocking(move || {
        let rows = cluster.wanted(from.as_ref(), limit)?;
        let pending = if rows.is_empty() { BTreeMap::new() } else { cluster.pending_by_repository(served)? };
        Ok((rows, pending))
    })
    .await?;
    window.fair_queue.pending_by_repository = pending;
    let now_ms = fetcher.context.now_ms();
    {
        let retries = fetcher.retries.lock();
        let due = rows.iter().filter(|row| retries.retry_at_ms(&row.digest) <= now_ms);
        window.fair_queue.set_oldest(due.map(|row| (row.since_ms, row.digest)));
    }
    if from.is_none() {
        window.first_ms = now_ms;
    }
    window.next = if rows.len() == limit { rows.last().map(|row| row.digest) } else { None };
    fetcher.lag.observe(rows.iter().map(|row| row.digest));
    window.rows = rows;
    (window.loaded_ms, window.is_stale) = (Some(now_ms), false);
    Ok(())
}

/// Selects candidates and looks up their holders: prioritized blobs, then the fair queue, then the oldest rows. Also
/// returns the earliest retry time among the blobs that are not due yet.
async fn select_candidates(
    fetcher: &Arc<Fetcher>,
    window: &Window,
    in_flight: &BTreeSet<Digest>,
    slots: FreeSlots,
) -> Result<(Vec<Candidate>, Option<u64>), view::Error> {
    let now_ms = fetcher.context.now_ms();
    let urgent_limit = (slots.urgent_large + slots.urgent_small) * SMALL_BATCH_BLOBS_MAX;
    let backlog_limit = (slots.backlog + slots.in_region) * SMALL_BATCH_BLOBS_MAX;
    let mut urgent = fetcher.urgent();
    let ranks = window.fair_queue.ranks(in_flight);
    let mut backlog: Vec<(usize, u64, u64, Digest)> = {
        let retries = fetcher.retries.lock();
        urgent.retain(|(digest, _)| !in_flight.contains(digest) && retries.retry_at_ms(digest) <= now_ms);
        let taken: BTreeSet<&Digest> = urgent.iter().map(|(digest, _)| digest).chain(in_flight).collect();
        let rest = window.rows.iter().filter(|row| !ranks.contains_key(&row.digest));
        let ranked = ranks.iter().map(|(digest, rank)| (*rank, 0, digest));
        let all = ranked.chain(rest.map(|row| (UNRANKED, row.since_ms, &row.digest)));
        let missing = all.filter(|(.., digest)| !taken.contains(digest));
        missing.map(|(rank, since_ms, digest)| (rank, retries.retry_at_ms(digest), since_ms, *digest)).collect()
    };
    let later_ms = backlog.iter().map(|(_, at_ms, ..)| *at_ms).filter(|at_ms| *at_ms > now_ms).min();
    // Many blobs may be waiting for a sibling, so skip lookups for those that are not due.
    backlog.retain(|(_, at_ms, ..)| *at_ms <= now_ms);
    backlog.sort_unstable();
    backlog.truncate(backlog_limit);
    let has_background_fetch = in_flight
        .iter()
        .filter_map(|digest| fetcher.inflight.get(digest))
        .any(|fetch| fetch.is_running() && !fetch.is_urgent());
    let fetcher = fetcher.clone();
    blocking(move || {
        let load_candidate = |digest, urgency, rank, since_ms, retry_at_ms| {
            let info = fetcher.context.blob_info(&digest)?;
            let size = info.blob.as_ref().filter(|_| info.is_wanted()).map(|blob| blob.size);
            let Some(size) = size else { return Ok::<_, view::Error>(None) };
            let mut predecessor = None;
            if urgency == Urgency::Backlog && size < SMALL_BLOB_BYTES {
                let others = fetcher.context.cluster.other_fetchers(&[digest])?.concat();
                predecessor = fetcher.peers.predecessor(&digest, &info, &others);
            }
            let holders = info.holders;
            Ok(Some(Candidate { digest, size, since_ms, urgency, rank, retry_at_ms, holders, predecessor }))
        };
        let mut candidates = Vec::new();
        // Many prioritized blobs are already stored locally and do not count towards the limit.
        for (digest, since_ms) in urgent.into_iter().take(URGENT_SCAN_MAX) {
            if candidates.len() >= urgent_limit {
                break;
            }
            candidates.extend(load_candidate(digest, Urgency::Urgent, UNRANKED, since_ms, 0)?);
        }
        if candidates.len() >= BURST_BLOBS_MIN && has_background_fetch {
            // The backlog would take bandwidth from the pushes that are waiting.
            backlog.clear();
        }
        for (rank, retry_at_ms, since_ms, digest) in backlog {
            candidates.extend(load_candidate(digest, Urgency::Backlog, rank, since_ms, retry_at_ms)?);
        }
        Ok((candidates, later_ms))
    })
    .await
}

/// Starts the planned transfers and returns their number.
fn execute(fetcher: &Arc<Fetcher>, actions: Vec<Action>) -> usize {
    let mut launched = 0;
    for action in actions {
        match action {
            Action::BackOff { digest } => fetcher.transfer_failed(&digest, &FetchError::NoHolder { digest }),
            Action::Fetch { digest, size, urgency } => {
                let class = SlotClass::for_fetch(urgency, size);
                let Some(permit) = fetcher.slots.try_acquire_for(class, size) else { continue };
                if let Some(guard) = register_fetch(fetcher, digest, urgency) {
                    transfer::launch(fetcher, guard, permit);
                    launched += 1;
                }
            }
            Action::FetchSmall { source, blobs, urgency } => {
                let Some(permit) = fetcher.slots.try_acquire(SlotClass::for_fetch(urgency, 0)) else { continue };
                let guards: Vec<FetchGuard> =
                    blobs.iter().filter_map(|(digest, _)| register_fetch(fetcher, *digest, urgency)).collect();
                let path =
                    if fetcher.context.is_sibling(source) { FetchPath::SiblingReplica } else { FetchPath::Outside };
                guards.iter().for_each(|guard| guard.fetch.set_path(path));
                if !guards.is_empty() {
                    small_batch::launch(fetcher, guards, source, permit);
                    launched += 1;
                }
            }
        }
    }
    launched
}

/// Returns `None` if the blob is already being fetched or is no longer missing.
fn register_fetch(fetcher: &Arc<Fetcher>, digest: Digest, urgency: Urgency) -> Option<FetchGuard> {
    let info = fetcher.health.blob_info(&digest);
    let (info, bad) = info.inspect_err(|error| debug!(%digest, %error, "could not read blob metadata")).ok()?;
    if info.local_replica.is_some() || !info.is_wanted() {
        return None;
    }
    let fetch = InflightFetch::new(digest, info.blob?, bad);
    if urgency == Urgency::Urgent {
        fetch.prioritize();
    }
    fetcher.inflight.register(fetch)
}

/// An exponentially weighted average of the fetch throughput, for status output.
struct RateMeter {
    at: Instant,
    bytes: u64,
    smoothed: f64,
}

impl RateMeter {
    fn measure(&mut self, fetcher: &Fetcher) {
        let now = clock::now();
        let elapsed = now.duration_since(self.at).as_secs_f64();
        if elapsed < 0.5 {
            return;
        }
        let bytes = fetcher.peers.fetched_bytes();
        let sample = (bytes - self.bytes) as f64 / elapsed;
        // The half-life is two seconds.
        let weight = 1.0 - 0.5f64.powf(elapsed / 2.0);
        self.smoothed += (sample - self.smoothed) * weight;
        if self.smoothed < 1.0 {
            self.smoothed = 0.0;
        }
        self.at = now;
        self.bytes = bytes;
        fetcher.counters.rate_bits.store(self.smoothed.to_bits(), Ordering::Relaxed);
    }
}

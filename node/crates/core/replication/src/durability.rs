//! Waits until blobs have the replicas that their durability needs.
//!
//! One worker serves all waiters on this node. However many there are, it reads each blob's holders once per round,
//! sleeps much longer than it works, and sends each member one priority request.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::TenantId;
use consensus::WatchTopic;
use domain::{Digest, NodeId, limits};
use futures_util::future::join_all;
use itertools::Either::{Left, Right};
use itertools::Itertools as _;
use parking_lot::Mutex;
use runtime::TaskKind;
use runtime::clock::{self, Instant};
use runtime::trace::{self, Span, SpanContext, SpanKind};
use tokio::sync::{Notify, oneshot};
use tracing::debug;

use crate::context::Context;
use crate::fetch::fetcher::Fetcher;
use crate::handoff;
use crate::model::metadata::{DurabilityRequirement, DurabilityStatus, FetchProgress, Peer, Shortfall};

/// Interval between priority requests to other members. Their responses report replication progress.
const PRIORITIZE_INTERVAL_MS: u64 = 500;
/// The shorter interval after a new waiter arrives, whose blobs may be queued behind a long backlog.
const PRIORITIZE_NEW_MS: u64 = 50;
/// Minimum pause between rounds.
const POLL_INTERVAL_MS: u64 = 5;
/// The pause after a round is this multiple of the round's duration.
const PAUSE_FACTOR: u32 = 4;
/// At the response deadline, replication counts as progressing if data arrived within this time.
const PROGRESS_WITHIN: Duration = Duration::from_secs(10);
/// Maximum waits that continue after their client got its response.
const BACKGROUND_WAITS_MAX: usize = 256;
/// Blobs per tenant in a priority request, while several tenants wait. A member fetches the oldest requests first, so
/// a new push waits behind this many blobs of each other tenant.
const SHARED_PRIORITIES_MAX: usize = 32;
/// A wait that has made no progress for this long also turns to the regions that are limited or paused.
const SPARE_LIMITED_FOR: Duration = Duration::from_secs(5);
/// A wait ends once the disks that it needs have been full for this long. They are asked several times meanwhile.
const FULL_WAIT_MAX: Duration = Duration::from_secs(3);
/// An extended wait tolerates this many times longer without progress, while a member that lacks its blobs responds.
/// Progress can pause for long when several fetches share a slow link.
const EXTENDED_TOLERANCE: u32 = 4;

/// When a waiting client needs its response.
#[derive(Clone)]
pub struct ResponseDeadline {
    at: Instant,
    is_extended: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl ResponseDeadline {
    /// After `at`, the wait continues while `is_extended` returns true and replication makes progress.
    pub fn extended_while(at: Instant, is_extended: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        ResponseDeadline { at, is_extended: Arc::new(is_extended) }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        now >= self.at && !(self.is_extended)()
    }
}

impl From<Instant> for ResponseDeadline {
    fn from(at: Instant) -> Self {
        ResponseDeadline::extended_while(at, || false)
    }
}

/// Detects stalled replication. A change in any progress counter resets the timer.
struct StallDetector {
    limit: Duration,
    seen: (usize, u64, u64),
    since: Instant,
}

impl StallDetector {
    fn idle_time(&mut self, seen: (usize, u64, u64), now: Instant) -> Duration {
        if seen != self.seen {
            self.seen = seen;
            self.since = now;
        }
        now.saturating_duration_since(self.since)
    }
}

/// A wait for blobs. It is dropped when its client disconnects.
struct Wait {
    tenant: TenantId,
    requirement: DurabilityRequirement,
    /// The blobs that are still under-replicated.
    pending: Vec<Digest>,
    respond_by: ResponseDeadline,
    deadline: Instant,
    stall: StallDetector,
    /// The other regions have failed to make progress.
    needs_limited_regions: bool,
    /// The pending blobs that each stand-in should hold. A node that is no longer needed stays, with none.
    handoffs: BTreeMap<NodeId, Vec<Digest>>,
    /// Since when a pending blob has had too few regions with space for it.
    full_since: Option<Instant>,
    /// `None` once the client has been sent a retryable error. The wait then only maintains the blobs' priority.
    done: Option<oneshot::Sender<DurabilityStatus>>,
    span: Option<SpanContext>,
}

impl Wait {
    fn is_abandoned(&self) -> bool {
        self.done.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    fn respond(&mut self, status: DurabilityStatus) {
        if let Some(done) = self.done.take() {
            let _gone = done.send(status);
            // The wait may continue in the background, and must not keep its request alive.
            self.respond_by = self.respond_by.at.into();
        }
    }

    /// Responds if that is due. Returns false once the wait is over.
    fn evaluate(&mut self, shortfall: &Shortfall, progress: &ClusterProgress, now: Instant) -> bool {
        if self.pending.is_empty() {
            self.respond(DurabilityStatus::Durable);
            return false;
        }
        let Shortfall { need, awaits_backfill, is_unsatisfiable, .. } = *shortfall;
        let (bytes, blobs) = progress.counters(&self.pending, awaits_backfill);
        self.handoffs.values_mut().for_each(Vec::clear);
        for digest in &self.pending {
            for node in shortfall.stand_ins.get(digest).into_iter().flatten() {
                self.handoffs.entry(*node).or_default().push(*digest);
            }
        }
        let lacks_space = self.pending.iter().any(|digest| shortfall.without_space.contains(digest));
        self.full_since = lacks_space.then(|| self.full_since.unwrap_or(now));
        let is_full = self.full_since.is_some_and(|since| now >= since + FULL_WAIT_MAX);
        // Each new stand-in gets the full time.
        let work = self.pending.len() + self.handoffs.len();
        let mut idle = self.stall.idle_time((work, bytes, blobs), now);
        self.needs_limited_regions |= idle >= SPARE_LIMITED_FOR.min(self.stall.limit / 2);
        let is_extended = (self.respond_by.is_extended)();
        if is_extended && progress.has_receiver(&self.pending, awaits_backfill) {
            idle /= EXTENDED_TOLERANCE;
        }
        let is_stalled = idle >= self.stall.limit;
        if is_stalled {
            debug!(pending = self.pending.len(), need, "durability wait aborted because replication stalled");
        }
        if is_unsatisfiable || is_full || is_stalled || now >= self.deadline {
            self.respond(DurabilityStatus::Stalled);
            return false;
        }
        if now >= self.respond_by.at && idle >= PROGRESS_WITHIN {
            self.respond(DurabilityStatus::Stalled);
        } else if now >= self.respond_by.at && !is_extended {
            self.respond(DurabilityStatus::Replicating);
        }
        true
    }
}

/// Limits the background waits and removes the duplicates that client retries create.
fn limit_background(waits: &mut Vec<Wait>) {
    let mut kept = BTreeSet::new();
    waits.retain(|wait| wait.done.is_some() || kept.len() < BACKGROUND_WAITS_MAX && kept.insert(wait.pending.clone()));
}

/// Chooses the digests of a priority request from the pending ones, which are given oldest first. Tenants take turns.
fn select_priorities(pending: impl Iterator<Item = (TenantId, Digest)>) -> BTreeSet<Digest> {
    let mut counts: HashMap<TenantId, usize> = HashMap::new();
    let mut ranked = Vec::new();
    for (tenant, digest) in pending.unique() {
        let count = counts.entry(tenant).or_default();
        ranked.push((*count, digest));
        *count += 1;
    }
    if counts.len() > 1 {
        ranked.retain(|(rank, _)| *rank < SHARED_PRIORITIES_MAX);
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, digest)| digest).unique().take(limits::REPORT_DIGESTS_MAX).collect()
}

/// The requested blobs that each stand-in should hold.
fn merge_handoffs(waits: &[Wait], requested: &BTreeSet<Digest>) -> BTreeMap<NodeId, Vec<Digest>> {
    let mut merged: BTreeMap<NodeId, BTreeSet<Digest>> = BTreeMap::new();
    for (node, digests) in waits.iter().flat_map(|wait| &wait.handoffs) {
        for digest in digests.iter().filter(|digest| requested.contains(digest)) {
            merged.entry(*node).or_default().insert(*digest);
        }
    }
    merged.into_iter().map(|(node, digests)| (node, Vec::from_iter(digests))).collect()
}

/// A member's latest progress report.
struct MemberProgress {
    is_ready: bool,
    /// Bytes that the member has received.
    bytes: u64,
    missing: BTreeSet<Digest>,
}

impl MemberProgress {
    fn new(is_ready: bool, progress: FetchProgress) -> Self {
        let FetchProgress { received, arrived, missing, store: _ } = progress;
        MemberProgress { is_ready, bytes: arrived.saturating_add(received), missing: missing.into_iter().collect() }
    }
}

/// The progress reports of all responding members, including this one, for the `requested` blobs.
#[derive(Default)]
struct ClusterProgress {
    requested: BTreeSet<Digest>,
    members: Vec<MemberProgress>,
}

/// The durability waits on this node, one per waiting request.
pub(crate) struct DurabilityWaiter {
    fetcher: Arc<Fetcher>,
    /// Waits that the worker has not picked up yet.
    incoming: Mutex<Vec<Wait>>,
    wake: Notify,
}

impl DurabilityWaiter {
    pub(crate) fn new(fetcher: Arc<Fetcher>) -> Arc<Self> {
        Arc::new(DurabilityWaiter { fetcher, incoming: Mutex::default(), wake: Notify::new() })
    }

    #[cfg(test)]
    pub(crate) async fn wait(&self, digests: &[Digest], requirement: DurabilityRequirement, deadline: Instant) -> bool {
        let status = self.wait_until(TenantId::default(), digests, requirement, deadline.into(), deadline).await;
        status == DurabilityStatus::Durable
    }

    /// See [`crate::Handle::await_durable`].
    pub(crate) async fn wait_until(
        &self,
        tenant: TenantId,
        digests: &[Digest],
        requirement: DurabilityRequirement,
        respond_by: ResponseDeadline,
        deadline: Instant,
    ) -> DurabilityStatus {
        let mut span = Span::child("wait for durability", SpanKind::Internal);
        span.set_number("longshore.blob.count", digests.len() as u64);
        span.add_links(digests.iter().filter_map(|digest| self.fetcher.context.traces.get(digest, Duration::ZERO)));
        let shortfall = self.shortfall(digests.to_vec(), &requirement).await;
        span.set_number("longshore.durability.regions", shortfall.as_ref().map_or(0, |found| found.need.into()));
        span.run(self.wait_for_replicas(tenant, shortfall, requirement, respond_by, deadline), |status| match status {
            DurabilityStatus::Durable => None,
            DurabilityStatus::Replicating => Some("timeout"),
            DurabilityStatus::Stalled => Some("stalled"),
        })
        .await
    }

    async fn wait_for_replicas(
        &self,
        tenant: TenantId,
        shortfall: Option<Shortfall>,
        requirement: DurabilityRequirement,
        respond_by: ResponseDeadline,
        deadline: Instant,
    ) -> DurabilityStatus {
        // Fast path: most blobs are already durable.
        let pending = match shortfall {
            Some(shortfall) if shortfall.digests.is_empty() => return DurabilityStatus::Durable,
            Some(shortfall) if !shortfall.is_unsatisfiable => shortfall.digests,
            _ => return DurabilityStatus::Stalled,
        };
        let limit = Duration::from_millis(self.fetcher.context.link_config().durability_stall_ms);
        let stall = StallDetector { limit, seen: (usize::MAX, 0, 0), since: clock::now() };
        let (done, outcome) = oneshot::channel();
        let (span, traces) = (trace::current(), &self.fetcher.context.traces);
        if let Some(span) = span {
            // The remaining fetches join this trace, unless the blob's upload has its own.
            for digest in pending.iter().filter(|digest| traces.get(digest, Duration::ZERO).is_none()) {
                traces.insert(*digest, span);
            }
        }
        let wait = Wait {
            tenant,
            requirement,
            pending,
            respond_by,
            deadline,
            stall,
            needs_limited_regions: false,
            handoffs: BTreeMap::new(),
            full_since: None,
            done: Some(done),
            span,
        };
        self.incoming.lock().push(wait);
        self.wake.notify_one();
        outcome.await.unwrap_or(DurabilityStatus::Stalled)
    }

    /// Serves all waiters until shutdown.
    pub(crate) async fn run(self: Arc<Self>) {
        let tasks = self.fetcher.context.tasks.clone();
        let mut changes = self.fetcher.context.cluster.watch(WatchTopic::Holders);
        let mut logged = self.fetcher.context.cluster.watch_log();
        let progress = Arc::new(Mutex::new(ClusterProgress::default()));
        let mut waits: Vec<Wait> = Vec::new();
        let (mut last_sent, mut pause) = (clock::now(), Duration::ZERO);
        loop {
            let before = waits.len();
            waits.append(&mut self.incoming.lock());
            if waits.len() > before {
                pause = Duration::from_millis(PRIORITIZE_NEW_MS);
            }
            changes.borrow_and_update();
            logged.borrow_and_update();
            let started = clock::now();
            waits = self.round(waits, &progress).await;
            let backoff = (started.elapsed() * PAUSE_FACTOR).max(Duration::from_millis(POLL_INTERVAL_MS));
            if last_sent.elapsed() >= pause && !waits.is_empty() {
                (last_sent, pause) = (clock::now(), Duration::from_millis(PRIORITIZE_INTERVAL_MS));
                self.prioritize(&waits, &progress);
            }
            let wakeup = async {
                tokio::time::sleep(backoff).await;
                tokio::select! {
                    () = self.wake.notified() => {}
                    _ = logged.changed(), if !waits.is_empty() => {}
                    _ = changes.changed(), if !waits.is_empty() => {}
                    () = tokio::time::sleep_until(last_sent + pause), if !waits.is_empty() => {}
                }
            };
            tokio::select! {
                () = tasks.cancelled() => return,
                () = wakeup => {}
            }
        }
    }

    /// Reads the holders of all pending blobs, responds to finished waits, and returns the remaining ones.
    async fn round(&self, waits: Vec<Wait>, progress: &Mutex<ClusterProgress>) -> Vec<Wait> {
        // There are no more requirements than policies, so a list will do.
        let mut by_requirement: Vec<(DurabilityRequirement, BTreeSet<Digest>)> = Vec::new();
        for wait in waits.iter().filter(|wait| !wait.is_abandoned()) {
            match by_requirement.iter_mut().find(|(requirement, _)| *requirement == wait.requirement) {
                Some((_, digests)) => digests.extend(&wait.pending),
                None => by_requirement.push((wait.requirement.clone(), wait.pending.iter().copied().collect())),
            }
        }
        let mut shortfalls = Vec::new();
        for (requirement, digests) in by_requirement {
            let found = self.shortfall(digests.into_iter().collect(), &requirement).await;
            shortfalls.extend(found.map(|found| (requirement, found)));
        }
        let (now, progress) = (clock::now(), progress.lock());
        let evaluate = |mut wait: Wait| {
            // Drop the wait if its client disconnected or its rows are unreadable.
            let found = shortfalls.iter().find(|(requirement, _)| *requirement == wait.requirement);
            let (_, shortfall) = found.filter(|_| !wait.is_abandoned())?;
            // A shortfall keeps the order of its input, which was sorted.
            wait.pending.retain(|digest| shortfall.digests.binary_search(digest).is_ok());
            wait.evaluate(shortfall, &progress, now).then_some(wait)
        };
        let mut waits = waits.into_iter().filter_map(evaluate).collect();
        limit_background(&mut waits);
        waits
    }

    /// Sends the pending digests to all members in the background.
    fn prioritize(&self, waits: &[Wait], progress: &Arc<Mutex<ClusterProgress>>) {
        let pending = waits.iter().flat_map(|wait| wait.pending.iter().map(move |digest| (wait.tenant, *digest)));
        let requested = select_priorities(pending);
        let for_limited = self.digests_for_limited(waits, &requested);
        let handoffs = merge_handoffs(waits, &requested);
        let (fetcher, progress) = (self.fetcher.clone(), progress.clone());
        let span = waits.iter().filter(|wait| wait.done.is_some()).find_map(|wait| wait.span);
        self.fetcher.context.tasks.spawn(TaskKind::Request, "urge", async move {
            let latest = trace::scope(span, prioritize_everywhere(&fetcher, requested, &for_limited, &handoffs)).await;
            *progress.lock() = latest;
        });
    }

    /// The requested blobs that cannot become durable unless a region ignores its bandwidth limit or its pause.
    fn digests_for_limited(&self, waits: &[Wait], requested: &BTreeSet<Digest>) -> Vec<Digest> {
        let context = &self.fetcher.context;
        let (limited, mut others): (Vec<NodeId>, Vec<NodeId>) = context
            .nodes()
            .iter()
            .partition_map(|peer| if is_limited(context, peer) { Left(peer.node) } else { Right(peer.node) });
        if limited.is_empty() {
            return Vec::new();
        }
        others.retain(|node| context.cluster.down_for(*node).is_none());
        let needs_limited = |wait: &&Wait| {
            wait.needs_limited_regions || !context.cluster.would_meet(&wait.requirement, &others).unwrap_or(false)
        };
        let needed = waits.iter().filter(needs_limited).flat_map(|wait| &wait.pending);
        needed.filter(|digest| requested.contains(digest)).copied().unique().collect()
    }

    /// Returns `None` if the state is unreadable.
    async fn shortfall(&self, pending: Vec<Digest>, requirement: &DurabilityRequirement) -> Option<Shortfall> {
        let (cluster, requirement) = (self.fetcher.context.cluster.clone(), requirement.clone());
        let order = self.fetcher.context.stand_in_order();
        runtime::spawn_blocking(move || cluster.shortfall(&pending, &requirement, &order)).await.ok()?.ok()
    }
}

fn is_limited(context: &Context, peer: &Peer) -> bool {
    peer.is_paused || context.is_limited(peer.node)
}

/// Prioritizes the blobs in every member, including this one, and collects the members' progress. Members that are
/// paused or have a bandwidth limit get only `for_limited`, because a priority lifts both.
async fn prioritize_everywhere(
    fetcher: &Arc<Fetcher>,
    requested: BTreeSet<Digest>,
    for_limited: &[Digest],
    handoffs: &BTreeMap<NodeId, Vec<Digest>>,
) -> ClusterProgress {
    let context = &fetcher.context;
    let own = context.cluster.node();
    let digests: Vec<Digest> = requested.iter().copied().collect();
    let mut requests = vec![(own, true, &digests[..], false)];
    for peer in context.cluster.peers().unwrap_or_default() {
        let asked = if is_limited(context, &peer) { for_limited } else { &digests };
        requests.push((peer.node, peer.is_ready, asked, false));
    }
    requests.extend(handoffs.iter().map(|(node, held)| (*node, true, &held[..], true)));
    requests.retain(|(node, _, digests, _)| !digests.is_empty() && context.cluster.down_for(*node).is_none());
    let requests = requests.into_iter().map(|(node, is_ready, digests, is_stand_in)| async move {
        Some(MemberProgress::new(is_ready, handoff::request(fetcher, node, digests, is_stand_in).await?))
    });
    let members = Vec::from_iter(join_all(requests).await.into_iter().flatten());
    ClusterProgress { requested, members }
}

impl ClusterProgress {
    /// For each member whose replicas count, the bytes that it has received and the number of pending blobs it lacks.
    fn shortfalls(&self, pending: &[Digest], awaits_backfill: bool) -> impl Iterator<Item = (u64, usize)> {
        // Backfill traffic is unrelated to the push, so members that are not ready count only if there are too few
        // ready ones.
        let counts = move |member: &&MemberProgress| member.is_ready || awaits_backfill;
        self.members.iter().filter(counts).map(move |member| {
            let lacks = |digest: &&Digest| !self.requested.contains(digest) || member.missing.contains(digest);
            (member.bytes, pending.iter().filter(lacks).count())
        })
    }

    /// Returns the bytes received by members that lack a pending blob, and the number of replicas of the pending blobs.
    /// Any backlog bytes count as progress, because a blob may be queued behind a long backlog.
    fn counters(&self, pending: &[Digest], awaits_backfill: bool) -> (u64, u64) {
        let (mut bytes, mut blobs) = (0u64, 0);
        for (received, missing) in self.shortfalls(pending, awaits_backfill) {
            blobs += (pending.len() - missing) as u64;
            if missing > 0 {
                bytes = bytes.saturating_add(received);
            }
        }
        (bytes, blobs)
    }

    /// True if a member that lacks a pending blob has responded.
    fn has_receiver(&self, pending: &[Digest], awaits_backfill: bool) -> bool {
        self.shortfalls(pending, awaits_backfill).any(|(_, missing)| missing > 0)
    }
}

#[cfg(test)]
mod tests;

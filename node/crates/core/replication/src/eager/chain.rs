//! Decides from where each region reads a running upload, and tracks their progress. Does no I/O.
//!
//! The receivers form one chain. The first reads from the origin, and each other from the one before it. A receiver
//! that fails or holds up the rest moves to the end. Where that cannot help, a receiver tries to skip its predecessor,
//! and keeps the new source only if it is twice as fast. So the origin sends a second copy only if that gains time.

use std::time::Duration;

use blobs::handle::CHECKPOINT_BYTES;
use domain::NodeId;
use runtime::clock::Instant;

use crate::model::chain::Candidate;
use crate::model::metadata::ReplicaTargets;

/// The client may be ahead by this much more than the link needs. It exceeds what an upload buffers in memory.
const LEAD_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// Speeds are compared over this time plus [`PERIOD_ROUND_TRIPS`], which an unused link needs to reach its speed.
const PERIOD_MIN: Duration = Duration::from_secs(2);
const PERIOD_ROUND_TRIPS: u32 = 8;
/// Once the client has been paused for this long, the second receiver tries to read from the origin.
const PROBE_AFTER: Duration = Duration::from_secs(2);
/// That halves the speed of a shared uplink, so a fast upload waits longer for it. A lead is two seconds' worth of
/// bytes plus those in flight, so this one is reached at about 30 Mbit/s.
const FAST_LEAD_BYTES: u64 = 10 * 1024 * 1024;
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A receiver that fails with a checkpoint may only be restarting. For this long, it is tried again sooner.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(60);
const RESTART_RETRY_AFTER: Duration = Duration::from_millis(500);

/// A receiver's part in the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Role {
    /// `None` for the origin.
    pub(super) source: Option<NodeId>,
    /// The durability depends on it, so its hop has the client's priority.
    pub(super) is_awaited: bool,
    pub(super) is_stand_in: bool,
}

/// A receiver's acknowledged bytes over the current period.
#[derive(Clone, Copy, Debug, Default)]
struct Period {
    start: u64,
    middle: u64,
    /// The gain of the previous period.
    previous: u64,
    /// The bytes of all uploads at the start. Layers share each hop unevenly, so only totals can be compared.
    total: u64,
    /// The highest recent gain of that total, because a receiver that waits for its source gains less than it could.
    pace: u64,
    /// It has had the same source all the time.
    is_comparable: bool,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    since: Instant,
    retry_at: Instant,
    attempts: usize,
}

#[derive(Debug, Default)]
struct Receiver {
    node: NodeId,
    candidate: Candidate,
    is_stand_in: bool,
    /// `None` while it takes no part.
    role: Option<Role>,
    /// `u64::MAX` once it needs no more bytes, although it may not have them all.
    acked: u64,
    has_digest: bool,
    /// See [`link::UploadWindow::lead_bytes`].
    lead_bytes: u64,
    /// Set until it answers again.
    failure: Option<Failure>,
    is_demoted: bool,
    /// It has been slow before, so it is no witness against its source.
    has_lagged: bool,
    /// The predecessor that it bypasses.
    skipped: Option<NodeId>,
    has_tried_skipping: bool,
    period: Period,
}

impl Receiver {
    fn new(node: NodeId, candidate: Candidate, now: Instant) -> Self {
        let failure = candidate.round_trip.is_none().then_some(Failure { since: now, retry_at: now, attempts: 0 });
        Receiver { node, candidate, failure, is_demoted: candidate.is_slow, ..Receiver::default() }
    }

    fn gain(&self) -> u64 {
        self.acked.saturating_sub(self.period.start)
    }

    fn is_live(&self) -> bool {
        self.role.is_some() && self.failure.is_none()
    }

    /// Receivers sort by this, and otherwise keep their positions.
    fn class(&self) -> [bool; 5] {
        let Candidate { is_paused, is_limited, .. } = self.candidate;
        [self.failure.is_some(), self.is_stand_in, is_paused, is_limited, self.is_demoted]
    }

    fn is_restarting(&self, now: Instant) -> bool {
        self.acked > CHECKPOINT_BYTES && self.failure.is_some_and(|failure| now < failure.since + RESTART_WAIT_MAX)
    }

    /// True if it had bytes to read, but read at less than half the pace of its source.
    fn lags_behind(&self, source: &Receiver, total_of: &dyn Fn(NodeId) -> u64) -> bool {
        let [own, other] = [self, source].map(|it| total_of(it.node).saturating_sub(it.period.total));
        self.period.is_comparable && self.acked < source.period.middle && own < source.period.pace.max(other) / 2
    }
}

#[derive(Debug)]
pub(super) struct Chain {
    needed: usize,
    /// One node of each group is a receiver.
    groups: Vec<Vec<NodeId>>,
    receivers: Vec<Receiver>,
    /// The blob's size, once the upload is complete.
    size: Option<u64>,
    period_began: Instant,
    /// The source and the receiver of the last slow hop.
    slow_hop: Option<(NodeId, NodeId)>,
    /// The receiver that is skipping its predecessor for this period.
    trial: Option<NodeId>,
    paused: Duration,
    /// The nodes that were found to be slow, or with `false` to be innocent. The caller takes them.
    pub(super) verdicts: Vec<(NodeId, bool)>,
}

impl Chain {
    pub(super) fn new(now: Instant) -> Self {
        Chain {
            needed: 0,
            groups: Vec::new(),
            receivers: Vec::new(),
            size: None,
            period_began: now,
            slow_hop: None,
            trial: None,
            paused: Duration::ZERO,
            verdicts: Vec::new(),
        }
    }

    /// Follows the placement and the state of the nodes. New groups join at the end. Returns the nodes that have left.
    pub(super) fn set_targets(
        &mut self,
        targets: ReplicaTargets,
        candidates: &[(NodeId, Candidate)],
        now: Instant,
    ) -> Vec<NodeId> {
        let ReplicaTargets { needed, groups, stand_ins } = targets;
        let candidate = |node: NodeId| candidates.iter().find(|(other, _)| *other == node).map(|(_, found)| *found);
        let gone = self.receivers.extract_if(.., |it| !groups.iter().any(|group| group.contains(&it.node)));
        let gone = gone.filter(|receiver| receiver.role.is_some()).map(|receiver| receiver.node).collect();
        for group in &groups {
            if !self.receivers.iter().any(|receiver| group.contains(&receiver.node)) {
                let first = group.first().map(|node| Receiver::new(*node, candidate(*node).unwrap_or_default(), now));
                self.receivers.extend(first);
            }
        }
        for receiver in &mut self.receivers {
            receiver.candidate = candidate(receiver.node).unwrap_or_default();
            receiver.is_stand_in = stand_ins.contains(&receiver.node);
        }
        self.needed = needed;
        self.groups = groups;
        self.assign(now);
        gone
    }

    /// The receivers that should have a call open, in the order of the chain.
    pub(super) fn roles(&self) -> impl Iterator<Item = (NodeId, Role)> {
        self.receivers.iter().filter_map(|receiver| Some((receiver.node, receiver.role?)))
    }

    pub(super) fn role(&self, node: NodeId) -> Option<Role> {
        self.get(node)?.role
    }

    fn assign(&mut self, now: Instant) {
        self.receivers.sort_by_key(Receiver::class);
        let mut sources = Vec::new();
        let mut counted = 0;
        for receiver in &mut self.receivers {
            let Receiver { candidate, is_stand_in, skipped, .. } = *receiver;
            let is_awaited = counted < self.needed;
            let is_optional = !is_stand_in && !candidate.is_paused && !candidate.is_sibling;
            let is_due = receiver.failure.is_none_or(|failure| now >= failure.retry_at);
            let source = sources.iter().rfind(|node| Some(**node) != skipped).copied();
            let role = (is_due && (is_awaited || is_optional)).then_some(Role { source, is_awaited, is_stand_in });
            match receiver.role {
                None => receiver.period.is_comparable = receiver.failure.is_none() && now == self.period_began,
                Some(previous) => receiver.period.is_comparable &= previous.source == source,
            }
            receiver.role = role;
            counted += usize::from(receiver.is_live());
            sources.extend((receiver.is_live() && receiver.acked < u64::MAX).then_some(receiver.node));
        }
    }

    fn get(&self, node: NodeId) -> Option<&Receiver> {
        self.receivers.iter().find(|receiver| receiver.node == node)
    }

    fn update(&mut self, node: NodeId, change: impl FnOnce(&mut Receiver)) {
        self.receivers.iter_mut().find(|receiver| receiver.node == node).map(change);
    }

    fn live(&self) -> impl Iterator<Item = &Receiver> + Clone {
        self.receivers.iter().filter(|receiver| receiver.is_live())
    }

    /// Records that a node has answered, with the bytes that it had before.
    pub(super) fn record_resume(&mut self, node: NodeId, offset: u64) {
        self.update(node, |receiver| {
            receiver.acked = offset;
            receiver.period.start = offset;
            receiver.has_digest = false;
            receiver.failure = None;
        });
    }

    pub(super) fn record_digest_ack(&mut self, node: NodeId) {
        self.update(node, |receiver| receiver.has_digest = true);
    }

    /// Records an acknowledgement. `u64::MAX` means that the node needs no more bytes.
    pub(super) fn record_ack(&mut self, node: NodeId, acked: u64, lead_bytes: u64) {
        self.update(node, |receiver| {
            receiver.acked = acked;
            receiver.lead_bytes = lead_bytes;
        });
    }

    /// Moves a receiver to the end. Another node of its group replaces it, unless it may be back soon with its bytes.
    pub(super) fn record_failure(&mut self, node: NodeId, now: Instant) {
        let Some(index) = self.receivers.iter().position(|receiver| receiver.node == node) else { return };
        let mut receiver = self.receivers.remove(index);
        let group = self.groups.iter().find(|group| group.contains(&node)).map_or(&[][..], Vec::as_slice);
        let mut failure = *receiver.failure.get_or_insert(Failure { since: now, retry_at: now, attempts: 0 });
        failure.attempts += 1;
        let next = group.iter().skip_while(|other| **other != node).nth(1).or(group.first());
        if receiver.is_restarting(now) && (group.len() == 1 || now < failure.since + RETRY_AFTER) {
            failure.retry_at = now + RESTART_RETRY_AFTER;
        } else {
            failure.retry_at = if failure.attempts < group.len() { now } else { now + RETRY_AFTER };
            receiver = Receiver::new(next.copied().unwrap_or(node), receiver.candidate, now);
        }
        self.receivers.push(Receiver { role: None, failure: Some(failure), ..receiver });
    }

    pub(super) fn record_pause(&mut self, pause: Duration) {
        self.paused += pause;
    }

    /// Records that the upload is complete.
    pub(super) fn record_size(&mut self, size: u64) {
        self.size = Some(size);
    }

    /// True once the upload is complete at every receiver that keeps up. The others can fetch the rest.
    pub(super) fn is_finished(&self) -> bool {
        let counts = |it: &&Receiver| it.role.is_some_and(|role| role.is_awaited) || it.class() == [false; 5];
        self.size.is_some_and(|size| self.live().filter(counts).all(|receiver| receiver.acked >= size))
    }

    pub(super) fn acked(&self, node: NodeId) -> u64 {
        self.get(node).map_or(0, |receiver| receiver.acked)
    }

    /// The receivers that have acknowledged exactly `length` bytes.
    pub(super) fn with_length(&self, length: u64) -> Vec<NodeId> {
        self.live().filter(|receiver| receiver.acked == length).map(|receiver| receiver.node).collect()
    }

    /// Those of them that have not acknowledged the digest.
    pub(super) fn without_digest(&self, length: u64) -> Vec<NodeId> {
        self.live().filter(|it| it.acked == length && !it.has_digest).map(|receiver| receiver.node).collect()
    }

    /// Whether enough receivers have `length` bytes. Those that have failed are not waited for.
    pub(super) fn have(&self, length: u64) -> bool {
        self.live().filter(|receiver| receiver.acked >= length).count() >= self.needed.min(self.live().count())
    }

    /// Whether the receivers are close enough to a client that has sent `length` bytes.
    pub(super) fn keep_up_with(&self, length: u64) -> bool {
        // Each further hop is about half a second behind, because its link reaches its speed later.
        let lead_bytes = self.lead_bytes() * (self.needed as u64 + 2) / 3;
        self.have(length.saturating_sub(LEAD_BYTES_MIN + lead_bytes))
    }

    fn lead_bytes(&self) -> u64 {
        let first = self.live().filter(|it| it.acked < u64::MAX && it.role.is_some_and(|role| role.source.is_none()));
        // A receiver that reads from the origin by itself has no window here.
        first
            .map(|it| if it.lead_bytes > 0 { it.lead_bytes } else { it.gain().max(it.period.previous) })
            .max()
            .unwrap_or(0)
    }

    /// False if a client that has sent `length` bytes is more than `lead_max` ahead of a receiver that it depends on,
    /// even if that one is restarting. With a bucket, the bytes that the receiver needs would leave the local disk.
    pub(super) fn is_within(&self, lead_max: u64, length: u64, now: Instant) -> bool {
        let oldest = length.saturating_sub(lead_max);
        let is_left_behind = |receiver: &Receiver| receiver.is_restarting(now) && receiver.acked < oldest;
        self.have(oldest) && (self.live().count() >= self.needed || !self.receivers.iter().any(is_left_behind))
    }

    /// Compares the receivers once in each period, and changes at most one hop. `total_of` counts the bytes that a node
    /// has acknowledged of all uploads. `may_probe` is asked before the origin tries a second copy unprompted.
    pub(super) fn review(&mut self, now: Instant, total_of: &dyn Fn(NodeId) -> u64, may_probe: impl FnOnce() -> bool) {
        let round_trip = self.live().filter_map(|receiver| receiver.candidate.round_trip).max().unwrap_or_default();
        let period = PERIOD_MIN + round_trip * PERIOD_ROUND_TRIPS;
        if now == self.period_began {
            self.receivers.iter_mut().for_each(|receiver| receiver.period.total = total_of(receiver.node));
        }
        if now <= self.period_began + period / 2 {
            self.receivers.iter_mut().for_each(|receiver| receiver.period.middle = receiver.acked);
        }
        if now < self.period_began + period {
            return;
        }
        let lagging = Vec::from_iter(self.live().filter_map(|receiver| {
            let source = self.get(receiver.role?.source?).filter(|source| receiver.lags_behind(source, total_of))?;
            Some((source.node, receiver.node))
        }));
        if let Some(node) = self.trial.take() {
            self.end_trial(node);
        } else if !lagging.into_iter().any(|(source, node)| self.avoid_slow_hop(source, node, now))
            && let Some((first, second)) = self.promising_hop().filter(|_| may_probe())
        {
            self.begin_trial(first, second);
        }
        self.assign(now);
        self.period_began = now;
        for receiver in &mut self.receivers {
            let total = total_of(receiver.node);
            let pace = total.saturating_sub(receiver.period.total).max(receiver.period.pace / 4 * 3);
            let start = receiver.acked;
            let is_comparable = receiver.is_live();
            receiver.period = Period { start, middle: start, previous: receiver.gain(), total, pace, is_comparable };
        }
    }

    /// The receiver is blamed first. If the next one is slow too, the source is the cause. False if nothing helps.
    fn avoid_slow_hop(&mut self, source: NodeId, node: NodeId, now: Instant) -> bool {
        let Some(receiver) = self.get(node) else { return false };
        let is_awaited = receiver.role.is_some_and(|role| role.is_awaited);
        let Receiver { candidate, has_lagged, has_tried_skipping, .. } = *receiver;
        let next = self.live().skip_while(|other| other.node != node).nth(1);
        // Moving it cannot help the classes that always stay behind it.
        let holds_up_others = next.is_some_and(|next| next.class()[..4] == receiver.class()[..4]);
        let may_skip = self.may_skip(source, is_awaited);
        if receiver.gain() == 0 && candidate.round_trip.is_none() {
            self.record_failure(node, now);
        } else if candidate.is_limited && !is_awaited {
            return false;
        } else if let Some((_, innocent)) = self.slow_hop.take_if(|(last, _)| *last == source && !has_lagged) {
            self.set_demoted(innocent, false);
            self.set_demoted(source, true);
        } else if holds_up_others {
            self.slow_hop = (!has_lagged).then_some((source, node));
            self.set_demoted(node, true);
        } else if may_skip && !has_tried_skipping {
            self.begin_trial(source, node);
        } else {
            return false;
        }
        self.update(node, |receiver| receiver.has_lagged = true);
        true
    }

    fn set_demoted(&mut self, node: NodeId, is_demoted: bool) {
        let Some(index) = self.receivers.iter().position(|receiver| receiver.node == node) else { return };
        let receiver = self.receivers.remove(index);
        self.receivers.push(Receiver { is_demoted, ..receiver });
        self.verdicts.push((node, is_demoted));
    }

    /// The first two receivers, if the client has waited long, and the second may have a faster link.
    fn promising_hop(&self) -> Option<(NodeId, NodeId)> {
        let [first, second] = [self.live().next()?, self.live().nth(1)?];
        let is_due = self.paused >= PROBE_AFTER * if first.lead_bytes > FAST_LEAD_BYTES { 8 } else { 1 };
        let is_promising = second.role?.source == Some(first.node) && second.candidate.may_outrun(&first.candidate);
        (is_due && is_promising && self.size.is_none()).then_some((first.node, second.node))
    }

    fn begin_trial(&mut self, source: NodeId, node: NodeId) {
        self.trial = Some(node);
        self.paused = Duration::ZERO;
        self.update(node, |receiver| {
            receiver.skipped = Some(source);
            receiver.has_tried_skipping = true;
        });
    }

    /// A second copy from the origin must not delay the client for a region that the client does not need.
    fn may_skip(&self, source: NodeId, is_awaited: bool) -> bool {
        let has_relay = self.get(source).and_then(|source| source.role?.source).is_some();
        is_awaited || has_relay || self.size.is_some_and(|size| self.have(size))
    }

    fn end_trial(&mut self, node: NodeId) {
        let Some((receiver, skipped)) = self.get(node).and_then(|it| Some((it, self.get(it.skipped?)?))) else {
            return;
        };
        let is_awaited = receiver.role.is_some_and(|role| role.is_awaited);
        let is_faster = receiver.gain() / 2 > receiver.period.previous;
        if is_faster && skipped.acked < receiver.acked && skipped.gain() < receiver.gain() / 2 {
            self.set_demoted(skipped.node, true);
        } else if !is_faster || !self.may_skip(skipped.node, is_awaited) {
            self.update(node, |receiver| {
                receiver.skipped = None;
                receiver.has_tried_skipping = !is_faster;
            });
        }
    }
}

#[cfg(test)]
mod tests;

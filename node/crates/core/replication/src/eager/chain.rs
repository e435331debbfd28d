//! Decides from where each region reads a running upload, and tracks their progress. Does no I/O.
//!
//! The receivers form one chain. The first reads from the origin, and each other from the one before it. A receiver
//! that fails or holds up the rest gets a handicap, and `model::chain` then ranks the receivers again.

use std::time::Duration;

use blobs::handle::CHECKPOINT_BYTES;
use domain::NodeId;
use runtime::clock::Instant;

use crate::model::chain::{Candidate, Distances, Handicap, rank};
use crate::model::metadata::ReplicaTargets;

/// The client may be ahead by this much more than the link needs. It exceeds what an upload buffers in memory.
const LEAD_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// Speeds are compared over this time plus [`PERIOD_ROUND_TRIPS`], which an unused link needs to reach its speed.
const PERIOD_MIN: Duration = Duration::from_secs(2);
const PERIOD_ROUND_TRIPS: u32 = 8;
/// From the middle of a period on, a receiver is slow if it gets less than its source by this factor.
const EARLY_SLOWNESS_FACTOR: u64 = 8;
/// A source that has got fewer bytes than this is no measure yet.
const EARLY_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// In bytes per second: 24 Mbit/s. Below this, another region gets a turn as the first, unless its link is measured.
const DOUBTFUL_SPEED: f64 = 3e6;
/// The assumed round trip to a receiver that answers its call, but not the pings.
const UNKNOWN_ROUND_TRIP: Duration = Duration::from_secs(1);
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
    quarter: u64,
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
    candidate: Candidate,
    /// `None` while it takes no part.
    role: Option<Role>,
    /// `u64::MAX` once it needs no more bytes, although it may not have them all.
    acked: u64,
    has_digest: bool,
    /// See [`link::UploadWindow::lead_bytes`].
    lead_bytes: u64,
    /// Set until it answers again.
    failure: Option<Failure>,
    /// It is slow, or has started late. Those after it would wait, so this lasts for the whole upload.
    is_behind: bool,
    /// It passes bytes on slowly, and so ranks like a region with a bandwidth limit.
    is_slow_source: bool,
    period: Period,
}

impl Receiver {
    fn new(candidate: Candidate, now: Instant) -> Self {
        let failure = candidate.round_trip.is_none().then_some(Failure { since: now, retry_at: now, attempts: 0 });
        Receiver { candidate, failure, ..Receiver::default() }
    }

    fn node(&self) -> NodeId {
        self.candidate.node
    }

    fn gain(&self) -> u64 {
        self.acked.saturating_sub(self.period.start)
    }

    fn is_live(&self) -> bool {
        self.role.is_some() && self.failure.is_none()
    }

    /// The candidate, with what this upload has shown.
    fn as_observed(&self) -> Candidate {
        Candidate {
            round_trip: self.failure.is_none().then(|| self.candidate.round_trip.unwrap_or(UNKNOWN_ROUND_TRIP)),
            is_limited: self.candidate.is_limited || self.is_slow_source,
            is_slow: self.is_behind,
            ..self.candidate
        }
    }

    fn handicap(&self) -> Handicap {
        self.as_observed().handicap()
    }

    fn is_awaited(&self) -> bool {
        self.role.is_some_and(|role| role.is_awaited)
    }

    fn is_restarting(&self, now: Instant) -> bool {
        self.acked > CHECKPOINT_BYTES && self.failure.is_some_and(|failure| now < failure.since + RESTART_WAIT_MAX)
    }

    /// True if it had bytes to read, but read at less than half the pace of its source.
    fn lags_behind(&self, source: &Receiver, total_of: &dyn Fn(NodeId) -> u64) -> bool {
        let [own, other] = [self, source].map(|it| total_of(it.node()).saturating_sub(it.period.total));
        self.period.is_comparable && self.acked < source.period.middle && own < source.period.pace.max(other) / 2
    }

    /// The same before the period has ended. `earlier` is what its source had at least a quarter of a period ago, so a
    /// hop that has only started later does not count.
    fn lags_far_behind(&self, source: &Receiver, earlier: u64, total_of: &dyn Fn(NodeId) -> u64) -> bool {
        let [own, other] = [self, source].map(|it| total_of(it.node()).saturating_sub(it.period.total));
        self.period.is_comparable
            && self.acked < earlier
            && other >= EARLY_BYTES_MIN
            && own < other / EARLY_SLOWNESS_FACTOR
    }
}

#[derive(Debug)]
pub(super) struct Chain {
    origin: NodeId,
    needed: usize,
    /// One node of each group is a receiver.
    groups: Vec<Vec<NodeId>>,
    receivers: Vec<Receiver>,
    /// The receivers at their last ranking. Only a change of these ranks them again, so that jitter moves no stream.
    ranked: Vec<(NodeId, Handicap)>,
    /// The blob's size, once the upload is complete.
    size: Option<u64>,
    period_began: Instant,
    /// The source of the last receiver that was slow.
    suspect: Option<NodeId>,
}

impl Chain {
    pub(super) fn new(origin: NodeId, now: Instant) -> Self {
        Chain {
            origin,
            needed: 0,
            groups: Vec::new(),
            receivers: Vec::new(),
            ranked: Vec::new(),
            size: None,
            period_began: now,
            suspect: None,
        }
    }

    /// Follows the placement and the state of the nodes. Returns the nodes that have left.
    pub(super) fn set_targets(
        &mut self,
        ReplicaTargets { needed, groups, .. }: ReplicaTargets,
        candidates: &[Candidate],
        distances: Distances<'_>,
        now: Instant,
    ) -> Vec<NodeId> {
        let candidate = |node: NodeId| {
            let found = candidates.iter().find(|candidate| candidate.node == node);
            found.copied().unwrap_or(Candidate { node, ..Candidate::default() })
        };
        let gone = self.receivers.extract_if(.., |it| !groups.iter().any(|group| group.contains(&it.node())));
        let gone = gone.filter(|receiver| receiver.role.is_some()).map(|receiver| receiver.node()).collect();
        let is_behind = self.is_late(0);
        for group in &groups {
            if !self.receivers.iter().any(|receiver| group.contains(&receiver.node())) {
                let first = group.first().map(|node| Receiver { is_behind, ..Receiver::new(candidate(*node), now) });
                self.receivers.extend(first);
            }
        }
        for receiver in &mut self.receivers {
            receiver.candidate = candidate(receiver.node());
            receiver.is_behind |= receiver.candidate.is_slow;
        }
        self.needed = needed;
        self.groups = groups;
        self.assign(distances, now);
        gone
    }

    /// True if a receiver with this many bytes would make another one wait.
    fn is_late(&self, offset: u64) -> bool {
        self.live().any(|receiver| receiver.acked < u64::MAX && receiver.acked > offset + LEAD_BYTES_MIN)
    }

    /// The receivers that should have a call open, in the order of the chain.
    pub(super) fn roles(&self) -> impl Iterator<Item = (NodeId, Role)> {
        self.receivers.iter().filter_map(|receiver| Some((receiver.node(), receiver.role?)))
    }

    pub(super) fn role(&self, node: NodeId) -> Option<Role> {
        self.get(node)?.role
    }

    fn handicaps(&self) -> Vec<(NodeId, Handicap)> {
        self.receivers.iter().map(|receiver| (receiver.node(), receiver.handicap())).collect()
    }

    fn assign(&mut self, distances: Distances<'_>, now: Instant) {
        if self.ranked != self.handicaps() {
            let observed = Vec::from_iter(self.receivers.iter().map(Receiver::as_observed));
            let order = rank(self.origin, &observed, distances);
            self.receivers.sort_by_key(|receiver| order.iter().position(|ranked| ranked.node == receiver.node()));
            self.ranked = self.handicaps();
        }
        let mut source = None;
        let mut counted = 0;
        for receiver in &mut self.receivers {
            let Candidate { is_stand_in, is_paused, is_sibling, .. } = receiver.candidate;
            let is_awaited = counted < self.needed;
            let is_optional = !is_stand_in && !is_paused && !is_sibling;
            let is_due = receiver.failure.is_none_or(|failure| now >= failure.retry_at);
            let role = (is_due && (is_awaited || is_optional)).then_some(Role { source, is_awaited, is_stand_in });
            match receiver.role {
                None => receiver.period.is_comparable = receiver.failure.is_none() && now == self.period_began,
                Some(previous) => receiver.period.is_comparable &= previous.source == source,
            }
            receiver.role = role;
            counted += usize::from(receiver.is_live());
            if receiver.is_live() && receiver.acked < u64::MAX {
                source = Some(receiver.node());
            }
        }
    }

    fn get(&self, node: NodeId) -> Option<&Receiver> {
        self.receivers.iter().find(|receiver| receiver.node() == node)
    }

    fn update(&mut self, node: NodeId, change: impl FnOnce(&mut Receiver)) {
        self.receivers.iter_mut().find(|receiver| receiver.node() == node).map(change);
    }

    fn live(&self) -> impl Iterator<Item = &Receiver> + Clone {
        self.receivers.iter().filter(|receiver| receiver.is_live())
    }

    /// Records that a node has answered, with the bytes that it had before.
    pub(super) fn record_resume(&mut self, node: NodeId, offset: u64) {
        let is_late = self.is_late(offset);
        self.update(node, |receiver| {
            receiver.is_behind |= is_late && receiver.failure.is_some();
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

    /// Another node of its group replaces the receiver, unless that may be back soon with its bytes.
    pub(super) fn record_failure(&mut self, node: NodeId, now: Instant) {
        let Some(index) = self.receivers.iter().position(|receiver| receiver.node() == node) else { return };
        let mut receiver = self.receivers.remove(index);
        let group = self.groups.iter().find(|group| group.contains(&node)).map_or(&[][..], Vec::as_slice);
        let mut failure = *receiver.failure.get_or_insert(Failure { since: now, retry_at: now, attempts: 0 });
        failure.attempts += 1;
        let next = group.iter().skip_while(|other| **other != node).nth(1).or(group.first());
        if receiver.is_restarting(now) && (group.len() == 1 || now < failure.since + RETRY_AFTER) {
            failure.retry_at = now + RESTART_RETRY_AFTER;
        } else {
            failure.retry_at = if failure.attempts < group.len() { now } else { now + RETRY_AFTER };
            receiver = Receiver::new(Candidate { node: next.copied().unwrap_or(node), ..receiver.candidate }, now);
        }
        self.receivers.push(Receiver { role: None, failure: Some(failure), ..receiver });
    }

    /// Records that the upload is complete.
    pub(super) fn record_size(&mut self, size: u64) {
        self.size = Some(size);
    }

    /// True once the upload is complete at every receiver that keeps up. The others can fetch the rest.
    pub(super) fn is_finished(&self) -> bool {
        let counts = |it: &&Receiver| it.is_awaited() || it.handicap() == Handicap::default();
        self.size.is_some_and(|size| self.live().filter(counts).all(|receiver| receiver.acked >= size))
    }

    pub(super) fn acked(&self, node: NodeId) -> u64 {
        self.get(node).map_or(0, |receiver| receiver.acked)
    }

    /// The receivers that have acknowledged exactly `length` bytes.
    pub(super) fn with_length(&self, length: u64) -> Vec<NodeId> {
        self.live().filter(|receiver| receiver.acked == length).map(|receiver| receiver.node()).collect()
    }

    /// Those of them that have not acknowledged the digest.
    pub(super) fn without_digest(&self, length: u64) -> Vec<NodeId> {
        self.live().filter(|it| it.acked == length && !it.has_digest).map(|receiver| receiver.node()).collect()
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

    /// Compares the receivers once in each period, and changes at most one hop. A clear case ends the period early.
    /// `total_of` counts the bytes that a node has acknowledged of all uploads. Returns a node that other uploads
    /// should avoid too.
    pub(super) fn review(
        &mut self,
        now: Instant,
        total_of: &dyn Fn(NodeId) -> u64,
        distances: Distances<'_>,
    ) -> Option<NodeId> {
        let round_trip = self.live().filter_map(|receiver| receiver.candidate.round_trip).max().unwrap_or_default();
        let period = PERIOD_MIN + round_trip * PERIOD_ROUND_TRIPS;
        if now == self.period_began {
            self.receivers.iter_mut().for_each(|receiver| receiver.period.total = total_of(receiver.node()));
        }
        let elapsed = now.saturating_duration_since(self.period_began);
        if elapsed <= period / 4 {
            self.receivers.iter_mut().for_each(|receiver| receiver.period.quarter = receiver.acked);
        }
        if elapsed <= period / 2 {
            self.receivers.iter_mut().for_each(|receiver| receiver.period.middle = receiver.acked);
            return None;
        }
        let is_early = elapsed < period;
        let remedy = self.find_remedy(|source, receiver| {
            if !is_early {
                return receiver.lags_behind(source, total_of);
            }
            let earlier = if elapsed < period * 3 / 4 { source.period.quarter } else { source.period.middle };
            receiver.lags_far_behind(source, earlier, total_of)
        });
        if is_early && remedy.is_none() {
            return None;
        }
        let slow = remedy.and_then(|remedy| self.apply(remedy, now));
        self.assign(distances, now);
        self.period_began = now;
        for receiver in &mut self.receivers {
            let total = total_of(receiver.node());
            let pace = total.saturating_sub(receiver.period.total).max(receiver.period.pace / 4 * 3);
            let start = receiver.acked;
            let is_comparable = receiver.is_live();
            receiver.period =
                Period { start, quarter: start, middle: start, previous: receiver.gain(), total, pace, is_comparable };
        }
        slow
    }

    /// `lags` takes a source and its receiver.
    fn find_remedy(&self, lags: impl Fn(&Receiver, &Receiver) -> bool) -> Option<Remedy> {
        self.slow_first_hop().or_else(|| {
            self.live().find_map(|receiver| {
                let source = self.get(receiver.role?.source?).filter(|source| lags(source, receiver))?;
                self.remedy(source, receiver)
            })
        })
    }

    /// The first receiver has no source to be compared with, so only the measured speeds of the links can show this.
    /// Another receiver has about the same bytes, so measuring its link costs no second copy.
    fn slow_first_hop(&self) -> Option<Remedy> {
        let first = self.live().next().filter(|first| !first.is_behind)?;
        let all = Vec::from_iter(self.live().map(|receiver| receiver.candidate));
        if first.candidate.is_outrun(&all) {
            return Some(Remedy::MoveReceiver(first.node(), None));
        }
        let is_rival = |other: &Receiver| !other.candidate.is_sibling && other.handicap() == first.handicap();
        let has_rival = self.live().skip(1).any(is_rival);
        let is_doubtful = first.candidate.speed.is_some_and(|speed| speed < DOUBTFUL_SPEED);
        let is_any_measured = all[1..].iter().any(|other| other.speed.is_some());
        (is_doubtful && has_rival && !is_any_measured).then(|| Remedy::TryAnother(first.node()))
    }

    /// Either end can make a hop slow. The receiver moves first. The source moves if its next receiver is slow too, or
    /// if the client waits for a receiver that cannot move.
    fn remedy(&self, source: &Receiver, receiver: &Receiver) -> Option<Remedy> {
        let node = receiver.node();
        if receiver.gain() == 0 && receiver.candidate.round_trip.is_none() {
            return Some(Remedy::Drop(node));
        }
        let next = self.live().skip_while(|other| other.node() != node).nth(1);
        let can_move =
            !receiver.is_behind && next.is_some_and(|next| next.handicap().is_equal_if_slow(receiver.handicap()));
        let is_confirmed = receiver.handicap() == Handicap::default() && self.suspect == Some(source.node());
        if is_confirmed || !can_move && receiver.is_awaited() {
            return (!source.is_slow_source).then(|| Remedy::MoveSource { node: source.node(), is_confirmed });
        }
        can_move.then(|| Remedy::MoveReceiver(node, Some(source.node())))
    }

    /// Returns the node that has proved to be slow, if any.
    fn apply(&mut self, remedy: Remedy, now: Instant) -> Option<NodeId> {
        match remedy {
            Remedy::Drop(node) => {
                self.record_failure(node, now);
                None
            }
            Remedy::MoveReceiver(node, source) => {
                if source.is_none() {
                    // It may have come first because its slowness was taken for that of its source.
                    self.receivers.iter_mut().for_each(|receiver| receiver.is_slow_source = false);
                }
                self.suspect = source;
                self.update(node, |receiver| receiver.is_behind = true);
                Some(node)
            }
            Remedy::TryAnother(node) => {
                self.update(node, |receiver| receiver.is_behind = true);
                None
            }
            Remedy::MoveSource { node, is_confirmed } => {
                self.update(node, |receiver| receiver.is_slow_source = true);
                is_confirmed.then_some(node)
            }
        }
    }
}

/// What to do about a slow hop.
#[derive(Clone, Copy)]
enum Remedy {
    /// The receiver is silent.
    Drop(NodeId),
    /// With its source, unless that is the origin.
    MoveReceiver(NodeId, Option<NodeId>),
    /// The first receiver is slow, or the origin's uplink is.
    TryAnother(NodeId),
    MoveSource {
        node: NodeId,
        is_confirmed: bool,
    },
}

#[cfg(test)]
mod tests;

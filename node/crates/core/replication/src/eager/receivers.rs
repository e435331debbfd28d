//! Chooses the nodes that an upload is streamed to, and tracks their progress. Does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use blobs::handle::CHECKPOINT_BYTES;
use domain::NodeId;
use proto::blobs::StageKind;
use runtime::clock::Instant;

use crate::model::metadata::{Peer, ReplicaTargets};

/// The period over which a receiver's speed is measured.
const RATE_PERIOD: Duration = Duration::from_secs(1);
/// The client may be ahead by this much plus two periods of the receivers' speed. It exceeds what an upload buffers in
/// memory.
const LEAD_BYTES_MIN: u64 = 1024 * 1024;
/// Unacknowledged bytes on a stream are limited to this much plus one period of its speed. More would only queue up in
/// sockets, and delay everything else on that connection.
const IN_FLIGHT_BYTES_MIN: u64 = 256 * 1024;
/// Once the client has been paused for this long, an unused node is probed as an additional receiver.
const PROBE_AFTER: Duration = Duration::from_secs(2);
const PROBE_DURATION: Duration = Duration::from_secs(3);
/// A node that failed is tried again after this time, if there are too few receivers.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A receiver that fails with a checkpoint may only be restarting. For this long, nodes are tried again sooner.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(60);
const RESTART_RETRY_AFTER: Duration = Duration::from_millis(500);

/// How long the speed of one upload is assumed for the next.
const RATE_AGE_MAX: Duration = Duration::from_secs(30);

/// Each node's speed at the end of the last upload to it, and the time of that measurement.
pub(super) type RecentRates = BTreeMap<NodeId, (Instant, u64)>;

#[derive(Debug)]
struct Receiver {
    node: NodeId,
    acked: u64,
    resumed_at: u64,
    has_digest: bool,
    /// Earlier values of `acked`, with the time at which each was replaced.
    history: VecDeque<(Instant, u64)>,
    /// A minimum for the speed, and the time until which it applies.
    assumed: Option<(Instant, u64)>,
}

impl Receiver {
    fn rate(&self, now: Instant) -> u64 {
        let assumed = self.assumed.filter(|(until, _)| now < *until).map_or(0, |(_, rate)| rate);
        self.measured_rate(now).max(assumed)
    }

    /// Bytes acknowledged in the last `RATE_PERIOD`.
    fn measured_rate(&self, now: Instant) -> u64 {
        let oldest = self.history.iter().find(|(at, _)| now.saturating_duration_since(*at) <= RATE_PERIOD);
        oldest.map_or(0, |(_, before)| self.acked.saturating_sub(*before))
    }
}

/// A temporary additional receiver, used to find out whether it is faster.
#[derive(Debug)]
struct SpeedProbe {
    node: NodeId,
    started: Instant,
    /// Each receiver's acknowledged offset at the start of the probe.
    starts: Vec<(NodeId, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct Receivers {
    needed: usize,
    /// At most one node of each group is active.
    groups: Vec<Vec<NodeId>>,
    active: Vec<Receiver>,
    unused: VecDeque<NodeId>,
    failed: Vec<(NodeId, Instant)>,
    probe: Option<SpeedProbe>,
    paused: Duration,
    /// No client waits for these receivers.
    is_background: bool,
    interrupted: Option<Interrupted>,
}

/// The failed receiver that had the most bytes.
#[derive(Clone, Copy, Debug)]
struct Interrupted {
    node: NodeId,
    acked: u64,
    failed_at: Instant,
}

impl Receivers {
    pub(super) fn new(targets: ReplicaTargets, now: Instant) -> Self {
        let ReplicaTargets { needed, groups } = targets;
        let mut receivers = Receivers { needed, unused: groups.concat().into(), groups, ..Receivers::default() };
        receivers.rebalance(now);
        receivers
    }

    /// Streams to one node at a time, which passes the upload on. See [`Receivers::set_chain`].
    pub(super) fn background() -> Self {
        Receivers { needed: 1, is_background: true, ..Receivers::default() }
    }

    /// Replaces the candidates of background receivers.
    pub(super) fn set_chain(&mut self, chain: &[NodeId]) {
        if self.is_background {
            self.retain(chain);
            let known = self.groups.concat();
            self.unused.extend(chain.iter().filter(|node| !known.contains(node)));
            self.groups = chain.iter().map(|node| vec![*node]).collect();
        }
    }

    /// Stops using all other nodes.
    pub(super) fn retain(&mut self, nodes: &[NodeId]) {
        self.active.retain(|receiver| nodes.contains(&receiver.node));
        self.unused.retain(|node| nodes.contains(node));
        self.failed.retain(|(node, _)| nodes.contains(node));
    }

    pub(super) fn kind(&self, node: NodeId) -> StageKind {
        match &self.probe {
            _ if self.is_background => StageKind::Background,
            Some(probe) if probe.node == node => StageKind::Probe,
            _ => StageKind::Required,
        }
    }

    /// The nodes of `chain` that `node` should pass the upload on to: those whose regions get no stream from here. Only
    /// the first receiver relays.
    pub(super) fn relayed_by(&self, node: NodeId, chain: &[NodeId], peers: &[Peer]) -> Vec<NodeId> {
        let region = |node: NodeId| peers.iter().find(|peer| peer.node == node).map(|peer| peer.region);
        // A probe that is refused must not interrupt the chain.
        let streamed = self.active.iter().filter(|other| other.acked > 0 || self.kind(other.node) != StageKind::Probe);
        let regions = Vec::from_iter(streamed.map(|receiver| region(receiver.node)));
        let is_first = self.active.first().is_some_and(|first| first.node == node);
        chain.iter().copied().filter(|next| is_first && !regions.contains(&region(*next))).collect()
    }

    /// Records the bytes that a node had before its stream began.
    pub(super) fn record_resume(&mut self, node: NodeId, offset: u64) {
        if let Some(receiver) = self.active.iter_mut().find(|receiver| receiver.node == node) {
            receiver.acked = offset;
            receiver.resumed_at = offset;
        }
    }

    fn restarting(&self, now: Instant) -> Option<Interrupted> {
        self.interrupted.filter(|receiver| now < receiver.failed_at + RESTART_WAIT_MAX)
    }

    /// False if a client that has sent `length` bytes is more than `lead_max` ahead of the receiver that it depends on,
    /// even if that one is restarting. With a bucket, the bytes that the receiver needs would leave the local disk.
    pub(super) fn is_within(&self, lead_max: u64, length: u64, now: Instant) -> bool {
        let oldest = length.saturating_sub(lead_max);
        let awaited = self.restarting(now).filter(|_| !self.is_background && self.active.len() < self.needed);
        self.have(oldest) && awaited.is_none_or(|receiver| receiver.acked >= oldest)
    }

    /// Starts with a share of the speed of earlier uploads. Otherwise each layer would spend several round trips on
    /// growing its window.
    pub(super) fn assume_rates(&mut self, rates: &RecentRates, uploads: u64, now: Instant) {
        for receiver in &mut self.active {
            let recent = rates.get(&receiver.node).filter(|(at, _)| now < *at + RATE_AGE_MAX);
            receiver.assumed = recent.map(|(_, rate)| (now + RATE_PERIOD, rate / uploads));
        }
    }

    /// The speed of each receiver at its last acknowledgement.
    pub(super) fn measured_rates(&self) -> RecentRates {
        let measure = |receiver: &Receiver| {
            let (at, _) = receiver.history.back().filter(|_| receiver.acked != u64::MAX)?;
            Some((receiver.node, (*at, receiver.measured_rate(*at))))
        };
        self.active.iter().filter_map(measure).collect()
    }

    pub(super) fn active(&self) -> Vec<NodeId> {
        self.active.iter().map(|receiver| receiver.node).collect()
    }

    /// The receivers that have acknowledged exactly `length` bytes.
    pub(super) fn with_length(&self, length: u64) -> Vec<NodeId> {
        self.active.iter().filter(|receiver| receiver.acked == length).map(|receiver| receiver.node).collect()
    }

    /// The receivers that have acknowledged exactly `length` bytes, but not the digest.
    pub(super) fn without_digest(&self, length: u64) -> Vec<NodeId> {
        let unaware = self.active.iter().filter(|receiver| receiver.acked == length && !receiver.has_digest);
        unaware.map(|receiver| receiver.node).collect()
    }

    pub(super) fn record_digest_ack(&mut self, node: NodeId) {
        if let Some(receiver) = self.active.iter_mut().find(|receiver| receiver.node == node) {
            receiver.has_digest = true;
        }
    }

    fn get(&self, node: NodeId) -> Option<&Receiver> {
        self.active.iter().find(|receiver| receiver.node == node)
    }

    /// Records an acknowledgement. `u64::MAX` means that the node needs no more bytes.
    pub(super) fn record_ack(&mut self, node: NodeId, acked: u64, now: Instant) {
        let Some(receiver) = self.active.iter_mut().find(|receiver| receiver.node == node) else { return };
        receiver.history.retain(|(at, _)| now.saturating_duration_since(*at) <= RATE_PERIOD);
        if receiver.history.back().is_none_or(|(at, _)| now.saturating_duration_since(*at) >= RATE_PERIOD / 16) {
            receiver.history.push_back((now, receiver.acked));
        }
        receiver.acked = acked;
    }

    pub(super) fn record_failure(&mut self, node: NodeId, now: Instant) {
        let acked = self.acked(node);
        if acked > self.interrupted.map_or(CHECKPOINT_BYTES, |earlier| earlier.acked) {
            self.interrupted = Some(Interrupted { node, acked, failed_at: now });
        }
        self.active.retain(|receiver| receiver.node != node);
        self.failed.push((node, now));
        self.rebalance(now);
    }

    pub(super) fn record_pause(&mut self, pause: Duration) {
        self.paused += pause;
    }

    pub(super) fn acked(&self, node: NodeId) -> u64 {
        self.get(node).map_or(0, |receiver| receiver.acked)
    }

    /// The bytes that may be unacknowledged on a node's stream.
    pub(super) fn window(&self, node: NodeId, now: Instant) -> u64 {
        IN_FLIGHT_BYTES_MIN.saturating_add(self.get(node).map_or(0, |receiver| receiver.rate(now)))
    }

    /// The slowest receiver that the durability depends on.
    fn limiting(&self) -> Option<&Receiver> {
        let mut ranked: Vec<&Receiver> = self.active.iter().collect();
        ranked.sort_by_key(|receiver| std::cmp::Reverse(receiver.acked));
        ranked.into_iter().take(self.needed).next_back().filter(|_| !self.is_background)
    }

    /// Whether the receivers have `length` bytes. True if there are none to wait for.
    pub(super) fn have(&self, length: u64) -> bool {
        self.limiting().is_none_or(|receiver| receiver.acked >= length)
    }

    /// Whether the receivers are close enough to a client that has sent `length` bytes.
    pub(super) fn keep_up_with(&self, length: u64, now: Instant) -> bool {
        let rate = self.limiting().map_or(0, |receiver| receiver.rate(now));
        self.have(length.saturating_sub(rate.saturating_mul(2).saturating_add(LEAD_BYTES_MIN)))
    }

    /// Replaces failed receivers, and starts and evaluates speed probes.
    pub(super) fn rebalance(&mut self, now: Instant) {
        self.evaluate_probe(now);
        // A node that passed its probe is last in the list. It replaces the first receiver that it overtakes.
        if self.probe.is_none()
            && self.active.len() > self.needed
            && let Some((newest, others)) = self.active.split_last()
            && let Some(overtaken) = others.iter().position(|other| other.acked < newest.acked)
        {
            let slow = self.active.remove(overtaken);
            self.skip_group(slow.node, now);
        }
        while self.active.len() < self.needed {
            let Some(node) = self.take_unused().or_else(|| self.take_retryable(now)) else { break };
            self.start(node);
        }
        // A replacement that has far fewer bytes is dropped again if the interrupted receiver returns.
        if let Some(Interrupted { node, acked, .. }) = self.restarting(now)
            && !self.have(acked.saturating_sub(2 * CHECKPOINT_BYTES))
            && let Some(index) =
                self.failed.iter().position(|(failed, at)| *failed == node && now >= *at + RESTART_RETRY_AFTER)
        {
            self.failed.remove(index);
            self.start(node);
        }
        if self.active.len() > self.needed {
            self.paused = Duration::ZERO;
        } else if self.paused >= PROBE_AFTER
            && let Some(node) = self.take_unused()
        {
            let starts = self.active.iter().map(|receiver| (receiver.node, receiver.acked)).collect();
            (self.probe, self.paused) = (Some(SpeedProbe { node, started: now, starts }), Duration::ZERO);
            self.start(node);
        }
    }

    fn start(&mut self, node: NodeId) {
        self.active.push(Receiver {
            node,
            acked: 0,
            resumed_at: 0,
            has_digest: false,
            history: VecDeque::new(),
            assumed: None,
        });
    }

    fn is_group_active(&self, node: NodeId) -> bool {
        let group = self.groups.iter().find(|group| group.contains(&node));
        group.is_some_and(|group| self.active.iter().any(|receiver| group.contains(&receiver.node)))
    }

    fn take_unused(&mut self) -> Option<NodeId> {
        let index = self.unused.iter().position(|node| !self.is_group_active(*node))?;
        self.unused.remove(index)
    }

    fn take_retryable(&mut self, now: Instant) -> Option<NodeId> {
        let pause =
            if self.is_background || self.restarting(now).is_some() { RESTART_RETRY_AFTER } else { RETRY_AFTER };
        let index = self
            .failed
            .iter()
            .position(|(node, at)| now.saturating_duration_since(*at) >= pause && !self.is_group_active(*node))?;
        Some(self.failed.remove(index).0)
    }

    /// Drops the probed node unless it is twice as fast as the slowest receiver. If this member's uplink is the
    /// bottleneck, both are about equally fast, and sending to both would halve the speed.
    fn evaluate_probe(&mut self, now: Instant) {
        let is_over = |probe: &mut SpeedProbe| now.saturating_duration_since(probe.started) >= PROBE_DURATION;
        let Some(probe) = self.probe.take_if(is_over) else { return };
        let gains = probe.starts.iter().filter_map(|(node, start)| Some(self.get(*node)?.acked.saturating_sub(*start)));
        let gain = self.get(probe.node).map_or(0, |receiver| receiver.acked - receiver.resumed_at);
        let is_faster = gains.min().is_none_or(|slowest| gain / 2 > slowest);
        if !is_faster && self.active.len() > self.needed {
            self.active.retain(|receiver| receiver.node != probe.node);
            self.failed.push((probe.node, now));
            self.skip_group(probe.node, now);
        }
    }

    /// Keeps the rest of a slow node's group for when there are too few receivers, because it has the same link.
    fn skip_group(&mut self, node: NodeId, now: Instant) {
        let Some(group) = self.groups.iter().find(|group| group.contains(&node)) else { return };
        self.failed.extend(self.unused.iter().filter(|other| group.contains(other)).map(|other| (*other, now)));
        self.unused.retain(|other| !group.contains(other));
    }
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;

    const MIB: u64 = 1024 * 1024;
    const NODES: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

    fn receivers(needed: usize, now: Instant) -> Receivers {
        Receivers::new(ReplicaTargets { needed, groups: NODES.map(|node| vec![node]).into() }, now)
    }

    #[test]
    fn next_upload_starts_with_a_share_of_the_recent_speed() {
        let now = clock::now();
        let (mut first, mut next) = (receivers(2, now), receivers(2, now));
        first.record_ack(NODES[0], 8 * MIB, now);
        first.record_ack(NODES[1], u64::MAX, now);
        next.assume_rates(&first.measured_rates(), 2, now);
        assert_eq!(next.window(NODES[0], now), IN_FLIGHT_BYTES_MIN + 4 * MIB);
        assert_eq!(next.window(NODES[1], now), IN_FLIGHT_BYTES_MIN, "a node that needed no bytes was not measured");
        assert_eq!(next.window(NODES[0], now + RATE_PERIOD), IN_FLIGHT_BYTES_MIN, "the link has become slow");
        next.assume_rates(&first.measured_rates(), 1, now + RATE_AGE_MAX);
        assert_eq!(next.window(NODES[0], now + RATE_AGE_MAX), IN_FLIGHT_BYTES_MIN);
    }

    #[test]
    fn client_waits_for_the_slowest_receiver_that_is_needed() {
        let now = clock::now();
        let mut two = receivers(2, now);
        assert_eq!(two.active(), NODES[..2]);
        two.record_ack(NODES[0], 100 * MIB, now);
        two.record_ack(NODES[1], 10 * MIB, now);
        assert!(two.have(10 * MIB) && !two.have(10 * MIB + 1));
        assert!(two.keep_up_with(31 * MIB, now) && !two.keep_up_with(32 * MIB, now));
        assert!(!two.keep_up_with(12 * MIB, now + RATE_PERIOD * 2), "a stalled receiver allows only the minimum lead");
        assert!(receivers(0, now).have(u64::MAX));
    }

    #[test]
    fn failed_receivers_are_replaced_and_retried_later() {
        let now = clock::now();
        let mut one = receivers(1, now);
        for node in NODES {
            assert_eq!(one.active(), [node]);
            one.record_failure(node, now);
        }
        assert!(one.active().is_empty() && one.keep_up_with(u64::MAX, now), "the upload continues without receivers");
        one.rebalance(now + RETRY_AFTER);
        assert_eq!(one.active(), [NODES[0]]);
    }

    #[test]
    fn one_member_of_a_region_receives_and_a_sibling_replaces_it() {
        let now = clock::now();
        let mut two =
            Receivers::new(ReplicaTargets { needed: 2, groups: vec![NODES[..2].into(), vec![NODES[2]]] }, now);
        two.record_pause(PROBE_AFTER);
        two.rebalance(now);
        assert_eq!(two.active(), [NODES[0], NODES[2]], "a sibling is not even probed");
        two.record_failure(NODES[0], now);
        two.record_failure(NODES[2], now + RETRY_AFTER);
        assert_eq!(two.active(), [NODES[1]]);
    }

    /// The first node is at 50 MiB and gains 3 MiB while the second is probed.
    fn after_probe(gained: u64) -> (Receivers, Instant) {
        let now = clock::now();
        let mut one = receivers(1, now);
        one.record_ack(NODES[0], 50 * MIB, now);
        one.rebalance(now);
        assert_eq!(one.active(), [NODES[0]], "no probe starts unless the client is paused");
        one.record_pause(PROBE_AFTER);
        one.rebalance(now);
        assert_eq!(one.active(), NODES[..2]);
        one.record_ack(NODES[0], 53 * MIB, now);
        one.record_ack(NODES[1], gained, now);
        one.rebalance(now + PROBE_DURATION);
        (one, now + PROBE_DURATION)
    }

    #[test]
    fn slow_receiver_is_replaced_once_a_faster_one_overtakes_it() {
        let (mut one, now) = after_probe(30 * MIB);
        assert_eq!(one.active(), NODES[..2]);
        one.record_ack(NODES[1], 60 * MIB, now);
        one.rebalance(now);
        assert_eq!(one.active(), [NODES[1]]);
    }

    #[test]
    fn node_of_similar_speed_is_dropped_after_probe() {
        assert_eq!(after_probe(5 * MIB).0.active(), [NODES[0]]);
    }

    #[test]
    fn restarted_receiver_replaces_a_substitute_that_began_at_zero() {
        let now = runtime::clock::now();
        let mut receivers = Receivers::new(ReplicaTargets { needed: 1, groups: vec![vec![NodeId(2), NodeId(3)]] }, now);
        receivers.record_ack(NodeId(2), 1 << 30, now);
        receivers.record_failure(NodeId(2), now);
        assert_eq!(receivers.active(), [NodeId(3)]);
        receivers.rebalance(now + RESTART_RETRY_AFTER);
        receivers.record_resume(NodeId(2), 1 << 29);
        receivers.rebalance(now + RESTART_RETRY_AFTER);
        assert_eq!(receivers.active(), [NodeId(2)]);
    }

    #[test]
    fn client_stays_near_a_restarting_receiver_for_a_limited_time() {
        let now = runtime::clock::now();
        let mut receivers = Receivers::new(ReplicaTargets { needed: 1, groups: vec![vec![NodeId(2)]] }, now);
        receivers.record_ack(NodeId(2), 1 << 30, now);
        receivers.record_failure(NodeId(2), now);
        assert!(receivers.is_within(10, (1 << 30) + 10, now) && !receivers.is_within(10, (1 << 30) + 11, now));
        assert!(receivers.is_within(10, 2 << 30, now + RESTART_WAIT_MAX));
    }

    #[test]
    fn background_receiver_never_holds_the_client() {
        let now = runtime::clock::now();
        let mut receivers = Receivers::background();
        receivers.set_chain(&[NodeId(2), NodeId(3)]);
        receivers.rebalance(now);
        assert_eq!(receivers.active(), [NodeId(2)]);
        assert!(receivers.keep_up_with(1 << 30, now) && receivers.is_within(10, 1 << 30, now));
        receivers.set_chain(&[NodeId(3)]);
        receivers.rebalance(now);
        assert_eq!(receivers.active(), [NodeId(3)]);
    }
}

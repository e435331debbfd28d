//! Chooses the nodes that an upload is streamed to, and tracks their progress. Does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use blobs::handle::CHECKPOINT_BYTES;
use domain::NodeId;
use proto::blobs::StageKind;
use runtime::clock::Instant;

use super::ranking::{Candidate, Candidates};
use crate::model::metadata::{Peer, ReplicaTargets};

/// The client may be ahead by this much more than the link needs. It exceeds what an upload buffers in memory.
const LEAD_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// Once the client has been paused for this long, an unused node is probed as an additional receiver.
const PROBE_AFTER: Duration = Duration::from_secs(2);
const PROBE_DURATION: Duration = Duration::from_secs(4);
/// A probe delays the relays by about a second, so a fast upload waits longer for one. This lead is about 30 Mbit/s.
const FAST_LEAD_BYTES: u64 = 10 * 1024 * 1024;
/// A node that failed is tried again after this time, if there are too few receivers.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A receiver that fails with a checkpoint may only be restarting. For this long, nodes are tried again sooner.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(60);
const RESTART_RETRY_AFTER: Duration = Duration::from_millis(500);

/// In a large cluster, an upload up to this size goes to only [`DIRECT_STREAMS`] regions, and the rest of the majority
/// gets it along the relay chain. If that stalls, they can still fetch this much while the manifest waits.
const CHAINED_BYTES_MAX: u64 = 64 * 1024 * 1024;
const DIRECT_STREAMS: usize = 2;

#[derive(Debug)]
struct Receiver {
    node: NodeId,
    acked: u64,
    resumed_at: u64,
    has_digest: bool,
    /// See [`link::UploadWindow::lead_bytes`].
    lead_bytes: u64,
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
    /// How many more receivers the durability needs, which the relay chain is to supply.
    chained: usize,
    /// At most one node of each group is active.
    groups: Vec<Vec<NodeId>>,
    active: Vec<Receiver>,
    unused: VecDeque<NodeId>,
    failed: Vec<(NodeId, Instant)>,
    probe: Option<SpeedProbe>,
    paused: Duration,
    /// Each probe that finds nothing faster makes the next one wait four times as long.
    failed_probes: u32,
    pub(super) candidates: Candidates,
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
        let has_spare_regions = groups.len() + 1 >= needed * 2;
        let chained = if has_spare_regions { needed.saturating_sub(DIRECT_STREAMS) } else { 0 };
        let mut receivers = Receivers {
            needed: needed - chained,
            chained,
            unused: groups.concat().into(),
            groups,
            ..Receivers::default()
        };
        receivers.rebalance(now);
        receivers
    }

    /// Streams to one node at a time, which passes the upload on. See [`Receivers::set_chain`].
    pub(super) fn background() -> Self {
        Receivers { needed: 1, is_background: true, ..Receivers::default() }
    }

    /// `size` is what the upload is known to reach.
    pub(super) fn record_size(&mut self, size: u64) {
        if size > CHAINED_BYTES_MAX {
            self.needed += std::mem::take(&mut self.chained);
        }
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
    pub(super) fn record_ack(&mut self, node: NodeId, acked: u64, lead_bytes: u64) {
        if let Some(receiver) = self.active.iter_mut().find(|receiver| receiver.node == node) {
            receiver.acked = acked;
            receiver.lead_bytes = lead_bytes;
        }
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
    pub(super) fn keep_up_with(&self, length: u64) -> bool {
        self.have(length.saturating_sub(LEAD_BYTES_MIN + self.limiting().map_or(0, |receiver| receiver.lead_bytes)))
    }

    /// Replaces failed receivers, and starts and evaluates speed probes.
    pub(super) fn rebalance(&mut self, now: Instant) {
        self.evaluate_probe(now);
        // A node that passed its probe is last in the list. It replaces the first receiver that it overtakes.
        if self.probe.is_none()
            && self.active.len() > self.needed
            && let Some((newest, others)) = self.active.split_last()
            && let Some(overtaken) = others.iter().position(|other| {
                other.acked < newest.acked || self.candidate(other.node).is_limited && newest.acked > 0
            })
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
        } else if let Some(node) = self.take_unlimited(now) {
            self.start(node);
        } else if let Some(node) = self.take_promising() {
            let starts = self.active.iter().map(|receiver| (receiver.node, receiver.acked)).collect();
            (self.probe, self.paused) = (Some(SpeedProbe { node, started: now, starts }), Duration::ZERO);
            self.start(node);
        }
    }

    fn start(&mut self, node: NodeId) {
        self.active.push(Receiver { node, acked: 0, resumed_at: 0, has_digest: false, lead_bytes: 0 });
    }

    fn is_group_active(&self, node: NodeId) -> bool {
        let group = self.groups.iter().find(|group| group.contains(&node));
        group.is_some_and(|group| self.active.iter().any(|receiver| group.contains(&receiver.node)))
    }

    fn take_unused(&mut self) -> Option<NodeId> {
        let index = self.unused.iter().position(|node| !self.is_group_active(*node))?;
        self.unused.remove(index)
    }

    fn candidate(&self, node: NodeId) -> Candidate {
        self.candidates.get(&node).copied().unwrap_or_default()
    }

    /// An unused node that may be faster than the receiver that holds the client back, if a probe is due.
    fn take_promising(&mut self) -> Option<NodeId> {
        let current = self.candidate(self.limiting()?.node);
        let is_fast = self.limiting()?.lead_bytes > FAST_LEAD_BYTES;
        if self.paused < PROBE_AFTER * 4u32.pow(self.failed_probes.min(4)) * if is_fast { 8 } else { 1 } {
            return None;
        }
        let is_promising = |node: &NodeId| !self.is_group_active(*node) && self.candidate(*node).may_outrun(&current);
        let index = self.unused.iter().position(is_promising)?;
        self.unused.remove(index)
    }

    /// A node to replace a receiver whose bandwidth limit the upload exceeds.
    fn take_unlimited(&mut self, now: Instant) -> Option<NodeId> {
        if self.is_background || !self.active.iter().any(|receiver| self.candidate(receiver.node).is_limited) {
            return None;
        }
        let retryable = self.failed.iter().filter(|(_, at)| now >= *at + RETRY_AFTER).map(|(node, _)| node);
        let mut others = self.unused.iter().chain(retryable).copied().filter(|node| !self.is_group_active(*node));
        let node = others.find(|node| !self.candidate(*node).is_limited && !self.candidate(*node).is_unavailable)?;
        self.unused.retain(|other| *other != node);
        self.failed.retain(|(other, _)| *other != node);
        Some(node)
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
            self.failed_probes += 1;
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
    fn large_majority_gets_two_streams_until_the_upload_is_large() {
        let now = runtime::clock::now();
        let of_twelve = |needed| {
            Receivers::new(ReplicaTargets { needed, groups: (2..=12).map(|node| vec![NodeId(node)]).collect() }, now)
        };
        assert_eq!(of_twelve(11).active().len(), 11, "no region is spare");
        let mut majority = of_twelve(6);
        for (size, streams) in [(CHAINED_BYTES_MAX, 2), (CHAINED_BYTES_MAX + 1, 6)] {
            majority.record_size(size);
            majority.rebalance(now);
            assert_eq!(majority.active().len(), streams);
        }
    }

    #[test]
    fn limited_or_equally_slow_node_is_not_probed() {
        let now = clock::now();
        let mut one = receivers(1, now);
        let slow = Candidate { speed: Some(1e6), ..Candidate::default() };
        let limited = Candidate { is_limited: true, ..Candidate::default() };
        one.candidates = NODES.into_iter().zip([slow, limited, slow]).collect();
        one.record_pause(PROBE_AFTER);
        one.rebalance(now);
        assert_eq!(one.active(), [NODES[0]]);
        one.candidates.insert(NODES[2], Candidate { speed: Some(9e6), ..slow });
        one.rebalance(now);
        assert_eq!(one.active(), [NODES[0], NODES[2]]);
    }

    #[test]
    fn limited_receiver_is_replaced_when_another_returns() {
        let now = clock::now();
        let mut one = Receivers::new(ReplicaTargets { needed: 1, groups: vec![vec![NODES[0]], vec![NODES[1]]] }, now);
        one.candidates.insert(NODES[1], Candidate { is_limited: true, ..Candidate::default() });
        one.record_failure(NODES[0], now);
        assert_eq!(one.active(), [NODES[1]], "no other region will do");
        one.rebalance(now + RETRY_AFTER);
        one.record_ack(NODES[0], 1, 0);
        one.rebalance(now + RETRY_AFTER);
        assert_eq!(one.active(), [NODES[0]]);
    }

    #[test]
    fn client_waits_for_the_slowest_receiver_that_is_needed() {
        let now = clock::now();
        let mut two = receivers(2, now);
        assert_eq!(two.active(), NODES[..2]);
        two.record_ack(NODES[0], 100 * MIB, 0);
        two.record_ack(NODES[1], 10 * MIB, 19 * MIB);
        assert!(two.have(10 * MIB) && !two.have(10 * MIB + 1));
        assert!(two.keep_up_with(31 * MIB) && !two.keep_up_with(32 * MIB));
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
        assert!(one.active().is_empty() && one.keep_up_with(u64::MAX), "the upload continues without receivers");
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
        one.record_ack(NODES[0], 50 * MIB, 0);
        one.rebalance(now);
        assert_eq!(one.active(), [NODES[0]], "no probe starts unless the client is paused");
        one.record_pause(PROBE_AFTER);
        one.rebalance(now);
        assert_eq!(one.active(), NODES[..2]);
        one.record_ack(NODES[0], 53 * MIB, 0);
        one.record_ack(NODES[1], gained, 0);
        one.rebalance(now + PROBE_DURATION);
        (one, now + PROBE_DURATION)
    }

    #[test]
    fn slow_receiver_is_replaced_once_a_faster_one_overtakes_it() {
        let (mut one, now) = after_probe(30 * MIB);
        assert_eq!(one.active(), NODES[..2]);
        one.record_ack(NODES[1], 60 * MIB, 0);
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
        receivers.record_ack(NodeId(2), 1 << 30, 0);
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
        receivers.record_ack(NodeId(2), 1 << 30, 0);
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
        assert!(receivers.keep_up_with(1 << 30) && receivers.is_within(10, 1 << 30, now));
        receivers.set_chain(&[NodeId(3)]);
        receivers.rebalance(now);
        assert_eq!(receivers.active(), [NodeId(3)]);
    }
}

//! Ranks peers as sources by latency, throughput, load and recent failures. Does no I/O.

use std::collections::BTreeMap;

use domain::{Digest, NodeId};

/// Assumed for a peer without measurements.
const RTT_MS_UNKNOWN: u64 = 50;
/// Assumed for a peer without measurements.
const BYTES_PER_S_UNKNOWN: f64 = 50e6;
/// Backoff after a peer's first failure. It doubles up to [`BACKOFF_MS_MAX`].
const BACKOFF_MS: u64 = 250;
const BACKOFF_MS_MAX: u64 = 5_000;
/// Backoff for a busy peer. Being busy does not count as a failure.
const BUSY_MS: u64 = 250;
/// Failures are forgotten this long after the backoff ends. Otherwise a recovered peer would never be tried again.
const FORGET_MS: u64 = 30_000;
/// A transfer changes its source only to save this much, because the bytes in flight are lost.
const SWITCH_GAIN_MS_MIN: f64 = 5_000.0;
/// An unused link needs seconds to reach its speed, so only a transfer with this much time left tries one.
const EXPLORE_MS_MIN: f64 = 20_000.0;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct PeerStats {
    pub(crate) rtt_ms: Option<u64>,
    /// The speed that the link from the peer has measured.
    pub(crate) bytes_per_s: Option<f64>,
    /// Consecutive failures. See [`PeerStats::failures_at`] for their expiry.
    pub(crate) failures: u32,
    /// The monotonic time of the first failure since the peer last delivered bytes.
    pub(crate) failing_since_ms: Option<u64>,
    /// The last query failed before its timeout, so another one costs no wait.
    pub(crate) has_failed_fast: bool,
    /// Set by the first query that times out: the monotonic time from which the peer counts as frozen.
    pub(crate) frozen_from_ms: Option<u64>,
    /// The link is broken, so a read would pass through a third node.
    pub(crate) needs_detour: bool,
    /// Busy responses since process start.
    pub(crate) refusals: u32,
    /// The monotonic time until which backlog fetches avoid this peer.
    pub(crate) backoff_until_ms: u64,
    /// The number of running transfers from this peer.
    pub(crate) running: u32,
    /// Bytes received since process start.
    pub(crate) bytes: u64,
}

impl PeerStats {
    /// Records that the peer was unreachable or dropped a transfer.
    pub(crate) fn record_failure(&mut self, now_ms: u64) {
        self.failures = self.failures_at(now_ms);
        self.failing_since_ms.get_or_insert(now_ms);
        let backoff_ms = BACKOFF_MS.saturating_mul(1 << self.failures.min(10)).min(BACKOFF_MS_MAX);
        self.failures = self.failures.saturating_add(1);
        self.backoff_until_ms = now_ms + backoff_ms;
    }

    pub(crate) fn record_busy(&mut self, now_ms: u64) {
        self.refusals = self.refusals.saturating_add(1);
        self.backoff_until_ms = self.backoff_until_ms.max(now_ms + BUSY_MS);
    }

    /// The failure count, or 0 if it has expired.
    pub(crate) fn failures_at(&self, now_ms: u64) -> u32 {
        if now_ms >= self.backoff_until_ms.saturating_add(FORGET_MS) { 0 } else { self.failures }
    }

    /// Records an answer to a query. It shows that the peer is alive, but not that it can deliver blobs.
    pub(crate) fn record_answer(&mut self) {
        self.has_failed_fast = false;
        self.frozen_from_ms = None;
        if self.failures > 0 {
            self.failures = 0;
            self.backoff_until_ms = 0;
        }
    }

    /// True if queries have begun to time out so recently that the machine may only be overloaded.
    pub(crate) fn is_slow(&self, now_ms: u64) -> bool {
        !self.has_failed_fast && self.frozen_from_ms.is_some_and(|from_ms| now_ms < from_ms)
    }

    /// Whether to ask a sibling before another region. A sibling that has just joined has no round trip yet. One that
    /// has failed needs one, so that a lost zone soon costs no more timeouts.
    pub(crate) fn is_worth_asking(&self, has_round_trip: impl FnOnce() -> bool, now_ms: u64) -> bool {
        self.failures == 0 || self.backoff_until_ms <= now_ms && has_round_trip()
    }

    pub(crate) fn record_success(&mut self, bytes: u64) {
        self.failures = 0;
        self.failing_since_ms = None;
        self.backoff_until_ms = 0;
        self.bytes += bytes;
    }

    /// The expected time to fetch `size` bytes.
    fn cost_ms(&self, size: u64) -> f64 {
        let rtt = self.rtt_ms.unwrap_or(RTT_MS_UNKNOWN) as f64;
        let rate = self.bytes_per_s.unwrap_or(BYTES_PER_S_UNKNOWN).max(1.0);
        rtt * 2.0 + size as f64 * 1000.0 / rate * f64::from(1 + self.running)
    }
}

/// Sorts holders by backoff state, recent failures and expected transfer time. The digest breaks ties.
pub(crate) fn rank(
    digest: &Digest,
    size: u64,
    holders: &[NodeId],
    sources: &BTreeMap<NodeId, PeerStats>,
    now_ms: u64,
) -> Vec<NodeId> {
    let sort_key = |node: &NodeId| {
        let source = sources.get(node).copied().unwrap_or_default();
        let health = (source.backoff_until_ms > now_ms, source.needs_detour, source.failures_at(now_ms).min(3));
        (health, source.cost_ms(size.max(1)), (spread(digest, *node), *node))
    };
    let mut keyed: Vec<_> = holders.iter().map(sort_key).collect();
    keyed.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)).then(a.2.cmp(&b.2)));
    keyed.into_iter().map(|(.., (_, node))| node).collect()
}

/// See [`super::Peers::faster_holder`]. A holder without a measurement counts as fast, so a slow transfer tries it.
pub(crate) fn faster_holder(
    source: NodeId,
    remaining: u64,
    holders: &[NodeId],
    sources: &BTreeMap<NodeId, PeerStats>,
    now_ms: u64,
) -> Option<NodeId> {
    let current = sources.get(&source).filter(|stats| stats.bytes_per_s.is_some())?;
    let current_ms = PeerStats { running: current.running.saturating_sub(1), ..*current }.cost_ms(remaining);
    let others = holders.iter().filter(|node| **node != source).filter_map(|node| Some((*node, sources.get(node)?)));
    let healthy = others
        .filter(|(_, stats)| !stats.needs_detour && stats.backoff_until_ms <= now_ms && stats.failures_at(now_ms) == 0);
    let promising = healthy.filter(|(_, stats)| stats.bytes_per_s.is_some() || current_ms > EXPLORE_MS_MIN);
    let costs = promising.map(|(node, stats)| (node, stats.cost_ms(remaining)));
    let (node, cost_ms) = costs.min_by(|a, b| a.1.total_cmp(&b.1))?;
    (current_ms > (cost_ms * 2.0).max(cost_ms + SWITCH_GAIN_MS_MIN)).then_some(node)
}

/// The monotonic time at which the first of these holders leaves its backoff.
pub(crate) fn available_at_ms(holders: &[NodeId], sources: &BTreeMap<NodeId, PeerStats>) -> u64 {
    holders.iter().map(|node| sources.get(node).map_or(0, |source| source.backoff_until_ms)).min().unwrap_or(0)
}

/// A tie-breaker that spreads digests across equivalent sources.
fn spread(digest: &Digest, node: NodeId) -> u64 {
    let byte = digest.raw().first().copied().unwrap_or(0);
    (u64::from(byte)).wrapping_add(node.0).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    fn digest(byte: u8) -> Digest {
        Digest::Sha256([byte; 32])
    }

    fn source(rtt_ms: u64) -> PeerStats {
        PeerStats { rtt_ms: Some(rtt_ms), ..PeerStats::default() }
    }

    #[test]
    fn the_nearest_healthy_holder_comes_first() {
        let sources = BTreeMap::from([(A, source(200)), (B, source(2)), (C, source(80))]);
        assert_eq!(rank(&digest(0), 1000, &[A, B, C], &sources, 0), [B, C, A]);
        let mut failing = sources.clone();
        failing.get_mut(&B).unwrap().record_failure(0);
        assert_eq!(rank(&digest(0), 1000, &[A, B, C], &failing, 0), [C, A, B], "a failing holder ranks last");
        let backoff_end = failing[&B].backoff_until_ms;
        let later = |now_ms| rank(&digest(0), 1000, &[A, B, C], &failing, now_ms);
        assert_eq!(later(backoff_end + FORGET_MS - 1), [C, A, B], "it still ranks last after its backoff");
        assert_eq!(later(backoff_end + FORGET_MS), [B, C, A], "old failures expire");
        failing.get_mut(&B).unwrap().record_success(10);
        assert_eq!(rank(&digest(0), 1000, &[A, B, C], &failing, 0), [B, C, A], "a success resets failures");
    }

    #[test]
    fn busy_holder_ranks_last_briefly_without_failure() {
        let mut sources = BTreeMap::from([(A, source(2)), (B, source(80))]);
        sources.get_mut(&A).unwrap().record_busy(10);
        assert_eq!(rank(&digest(0), 1000, &[A, B], &sources, 10), [B, A]);
        assert_eq!(rank(&digest(0), 1000, &[A, B], &sources, 10 + BUSY_MS), [A, B]);
        assert_eq!(sources[&A].failures, 0);
    }

    #[test]
    fn throughput_decides_for_large_blobs_and_load_spreads_them() {
        let mut sources = BTreeMap::from([(A, source(10)), (B, source(50))]);
        sources.get_mut(&A).unwrap().bytes_per_s = Some(5e6);
        sources.get_mut(&B).unwrap().bytes_per_s = Some(100e6);
        assert_eq!(rank(&digest(0), 1_000_000_000, &[A, B], &sources, 0), [B, A]);
        assert_eq!(rank(&digest(0), 1, &[A, B], &sources, 0), [A, B]);
        let mut equal = BTreeMap::from([(A, source(10)), (B, source(10))]);
        equal.get_mut(&A).unwrap().running = 4;
        assert_eq!(rank(&digest(0), 10_000_000, &[A, B], &equal, 0), [B, A]);
    }

    #[test]
    fn transfer_moves_only_to_a_much_faster_or_unmeasured_holder() {
        let choose = |bytes_per_s, remaining| {
            let current = PeerStats { bytes_per_s: Some(1e6), running: 1, ..source(10) };
            let sources = BTreeMap::from([(A, current), (B, PeerStats { bytes_per_s, ..source(200) })]);
            faster_holder(A, remaining, &[A, B], &sources, 0)
        };
        assert_eq!([Some(10e6), None, Some(1.5e6)].map(|speed| choose(speed, 1 << 30)), [Some(B), Some(B), None]);
        assert_eq!(choose(None, 15 << 20), None, "trying another link could cost more than it saves");
        assert_eq!(choose(Some(10e6), 1 << 20), None, "it is almost complete");
    }

    #[test]
    fn equal_holders_share_load() {
        let sources = BTreeMap::from([(A, source(10)), (B, source(10))]);
        let first: std::collections::BTreeSet<NodeId> =
            (0..=255).map(|byte| rank(&digest(byte), 1000, &[A, B], &sources, 0)[0]).collect();
        assert_eq!(first.len(), 2);
    }

    #[test]
    fn backoff_doubles_up_to_cap() {
        let mut source = PeerStats::default();
        let backoffs: Vec<u64> = (0..7)
            .map(|_| {
                source.record_failure(0);
                source.backoff_until_ms
            })
            .collect();
        assert_eq!(backoffs, [250, 500, 1000, 2000, 4000, 5000, 5000]);
        assert_eq!(available_at_ms(&[A, B], &BTreeMap::from([(A, source)])), 0, "B has no backoff");
        assert_eq!(available_at_ms(&[A], &BTreeMap::from([(A, source)])), 5000);
        source.record_failure(5000 + FORGET_MS);
        assert_eq!(
            (source.failures, source.backoff_until_ms),
            (1, 5250 + FORGET_MS),
            "expired failures do not lengthen the backoff"
        );
    }
}

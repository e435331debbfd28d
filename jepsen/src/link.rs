//! Decides whether and when a packet between two members arrives. This module uses no clock and does no I/O.

use std::collections::BTreeMap;

use ::tests::content::Random;

/// The default of [`Link::queue_ms`], and the queue of an uplink.
const QUEUE_NS_MAX: u64 = 300_000_000;

/// An ordered pair of members: from, to.
pub(crate) type Pair = (usize, usize);

/// The properties of a directed link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// Drops all packets.
    pub(crate) is_partitioned: bool,
    /// One-way latency.
    pub(crate) delay_us: u64,
    /// Maximum random extra latency. Packets are never reordered.
    pub(crate) jitter_us: u64,
    /// Packet loss, in millionths.
    pub(crate) loss_ppm: u64,
    /// Bytes per second, or 0 for no limit.
    pub(crate) rate: u64,
    /// Maximum queueing delay at that rate. Further packets are dropped.
    pub(crate) queue_ms: Option<u64>,
    /// Larger packets are dropped, and their sender is not told.
    pub(crate) mtu: Option<usize>,
}

impl Link {
    /// Applies both sets of impairments.
    fn combine(self, other: Link) -> Link {
        let rate = match (self.rate, other.rate) {
            (0, rate) | (rate, 0) => rate,
            (left, right) => left.min(right),
        };
        Link {
            is_partitioned: self.is_partitioned || other.is_partitioned,
            delay_us: self.delay_us + other.delay_us,
            jitter_us: self.jitter_us + other.jitter_us,
            loss_ppm: (self.loss_ppm + other.loss_ppm).min(1_000_000),
            rate,
            queue_ms: other.queue_ms.or(self.queue_ms),
            mtu: other.mtu.or(self.mtu),
        }
    }
}

/// The queue state of a link. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
struct LinkQueue {
    free_at: u64,
    last_arrival: u64,
    sent_bytes: u64,
}

/// All links between members, with their active impairments.
#[derive(Debug)]
pub(crate) struct Links {
    members: usize,
    baseline: Vec<Link>,
    impairments: BTreeMap<u64, (Vec<Pair>, Link)>,
    last_handle: u64,
    effective: Vec<Link>,
    queues: Vec<LinkQueue>,
    /// Total outgoing bytes per second of each member, or 0 for no limit.
    uplink: u64,
    /// The time in nanoseconds at which each member's uplink becomes idle.
    uplinks: Vec<u64>,
    random: Random,
}

impl Links {
    /// `baseline` gives each link's properties without faults.
    pub(crate) fn new(members: usize, seed: u64, baseline: impl Fn(Pair) -> Link) -> Links {
        let pairs = (0..members * members).map(|at| baseline((at / members, at % members)));
        let baseline: Vec<Link> = pairs.collect();
        let queues = vec![LinkQueue::default(); baseline.len()];
        Links {
            members,
            effective: baseline.clone(),
            baseline,
            impairments: BTreeMap::new(),
            last_handle: 0,
            queues,
            uplink: 0,
            uplinks: vec![0; members],
            random: Random::new(seed),
        }
    }

    pub(crate) fn set_baseline(&mut self, link: impl Fn(Pair) -> Link) {
        self.baseline = (0..self.baseline.len()).map(|at| link((at / self.members, at % self.members))).collect();
        self.recompute();
    }

    pub(crate) fn sent_bytes(&self, (from, to): Pair) -> u64 {
        self.queues[from * self.members + to].sent_bytes
    }

    /// Impairs the links of `pairs`. Returns a handle for [`Links::restore`].
    pub(crate) fn impair(&mut self, pairs: Vec<Pair>, impairment: Link) -> u64 {
        self.last_handle += 1;
        self.impairments.insert(self.last_handle, (pairs, impairment));
        self.recompute();
        self.last_handle
    }

    /// Limits each member's total outgoing bytes per second.
    pub(crate) fn limit_uplink(&mut self, uplink: u64) {
        self.uplink = uplink;
    }

    /// Removes one impairment.
    pub(crate) fn restore(&mut self, handle: u64) {
        self.impairments.remove(&handle);
        self.recompute();
    }

    fn recompute(&mut self) {
        self.effective.clone_from(&self.baseline);
        for (pairs, impairment) in self.impairments.values() {
            for (from, to) in pairs {
                let link = &mut self.effective[from * self.members + to];
                *link = link.combine(*impairment);
            }
        }
    }

    /// The arrival time in nanoseconds of a packet sent at `now`, or `None` if it is dropped.
    pub(crate) fn arrival(&mut self, (from, to): Pair, bytes: usize, now: u64) -> Option<u64> {
        let at = from * self.members + to;
        let (link, queue) = (self.effective[at], &mut self.queues[at]);
        queue.sent_bytes += bytes as u64;
        if link.is_partitioned
            || link.mtu.is_some_and(|mtu| bytes > mtu)
            || self.random.below(1_000_000) < link.loss_ppm
        {
            return None;
        }
        let mut sent = now;
        if let Some(transmit_ns) = (bytes as u64 * 1_000_000_000).checked_div(self.uplink) {
            sent = self.uplinks[from].max(now);
            if sent - now > QUEUE_NS_MAX {
                return None;
            }
            sent += transmit_ns;
            self.uplinks[from] = sent;
        }
        if let Some(transmit_ns) = (bytes as u64 * 1_000_000_000).checked_div(link.rate) {
            let queued_at = sent;
            sent = queue.free_at.max(sent);
            if sent - queued_at > link.queue_ms.map_or(QUEUE_NS_MAX, |ms| ms * 1_000_000) {
                return None;
            }
            sent += transmit_ns;
            queue.free_at = sent;
        }
        let jitter = if link.jitter_us > 0 { self.random.below(link.jitter_us * 1000) } else { 0 };
        let arrival = (sent + link.delay_us * 1000 + jitter).max(queue.last_arrival);
        queue.last_arrival = arrival;
        Some(arrival)
    }
}

#[cfg(test)]
mod tests {
    use super::{Link, Links};

    const MS: u64 = 1_000_000;

    fn links() -> Links {
        Links::new(3, 7, |(from, _)| Link { delay_us: 1000 * (from as u64 + 1), ..Link::default() })
    }

    #[test]
    fn partitions_are_directed_and_heal_independently() {
        let mut links = links();
        let partition = Link { is_partitioned: true, ..Link::default() };
        let first = links.impair(vec![(0, 1)], partition);
        let second = links.impair(vec![(0, 1), (1, 2)], partition);
        assert_eq!(links.arrival((0, 1), 100, 0), None);
        assert_eq!(links.arrival((1, 0), 100, 0), Some(2 * MS));
        links.restore(second);
        assert_eq!(links.arrival((0, 1), 100, 0), None, "the first partition is still active");
        assert_eq!(links.arrival((1, 2), 100, 0), Some(2 * MS));
        links.restore(first);
        assert_eq!(links.arrival((0, 1), 100, 0), Some(MS));
    }

    #[test]
    fn rate_limited_link_queues_then_drops() {
        let mut links = links();
        links.impair(vec![(0, 1)], Link { rate: 1_000_000, ..Link::default() });
        assert_eq!(links.arrival((0, 1), 1000, 0), Some(2 * MS));
        assert_eq!(links.arrival((0, 1), 1000, 0), Some(3 * MS));
        let arrived = (0..1000).filter(|_| links.arrival((0, 1), 1000, 0).is_some()).count();
        assert_eq!(arrived, 299, "a queue of 300 ms");
    }

    #[test]
    fn an_uplink_is_shared() {
        let mut links = links();
        links.limit_uplink(1_000_000);
        assert_eq!([links.arrival((0, 1), 1000, 0), links.arrival((0, 2), 1000, 0)], [Some(2 * MS), Some(3 * MS)]);
        assert_eq!(links.arrival((1, 0), 1000, 0), Some(3 * MS), "each member has its own uplink");
    }

    #[test]
    fn jitter_preserves_order_and_loss_matches_rate() {
        let mut links = links();
        links.impair(vec![(0, 1)], Link { jitter_us: 5000, loss_ppm: 300_000, ..Link::default() });
        let arrivals: Vec<u64> = (0..1000).filter_map(|number| links.arrival((0, 1), 100, number * 1000)).collect();
        assert!(arrivals.is_sorted());
        assert!((600..800).contains(&arrivals.len()), "{} of 1000 arrived", arrivals.len());
    }
}

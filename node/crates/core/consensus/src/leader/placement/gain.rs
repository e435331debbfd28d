//! Estimates from measured round trips how much time another leader would save a write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::NodeId;

const GAIN_MIN: Duration = Duration::from_millis(10);
const GAIN_PERCENT_MIN: u32 = 15;

/// The round trips from one node to each node that it reaches, including itself.
pub(super) type RoundTrips = BTreeMap<NodeId, Duration>;

/// Where writes start, and whom they wait for.
pub(super) struct Workload {
    pub(super) writes: BTreeMap<NodeId, u64>,
    pub(super) voters: BTreeSet<NodeId>,
    pub(super) lease_holders: BTreeSet<NodeId>,
}

impl Workload {
    /// The mean time saved per write, or `None` if it does not justify a transfer. The candidate must reach every node
    /// that the leader reaches, or the transfer would cut a region off.
    pub(super) fn gain(&self, leader: &RoundTrips, candidate: &RoundTrips) -> Option<Duration> {
        let current = self.mean_latency(leader)?;
        let gain = current.checked_sub(self.mean_latency(candidate)?)?;
        let reaches_all = leader.keys().all(|node| candidate.contains_key(node));
        (reaches_all && gain >= GAIN_MIN && gain * 100 >= current * GAIN_PERCENT_MIN).then_some(gain)
    }

    /// A write travels to the leader, which then waits for a majority and for every lease holder.
    fn mean_latency(&self, leader: &RoundTrips) -> Option<Duration> {
        let mut voters: Vec<&Duration> = self.voters.iter().filter_map(|node| leader.get(node)).collect();
        voters.sort_unstable();
        let majority = *voters.get(self.voters.len() / 2)?;
        let commit = self.lease_holders.iter().filter_map(|node| leader.get(node)).fold(majority, Ord::max);
        let total = self.writes.values().sum::<u64>().max(1) as f64;
        let forwarding =
            self.writes.iter().filter_map(|(node, count)| Some(leader.get(node)?.mul_f64(*count as f64 / total)));
        Some(*commit + forwarding.sum::<Duration>())
    }
}

/// True if consecutive pings show distance and not load. Distance delays every ping equally, while time in a queue
/// varies, so the spread is subtracted from the fastest ping.
pub(super) fn is_distant(mut pings: Vec<Duration>) -> bool {
    pings.sort_unstable();
    let (Some(&fastest), Some(&median)) = (pings.first(), pings.get(pings.len() / 2)) else { return false };
    fastest.saturating_sub(median.saturating_sub(fastest)) >= GAIN_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The gain of a transfer from node 0 to node 1, among three voters. Times are in milliseconds.
    fn gain(writes: &[u64], holders: &[u64], leader: &[u64], candidate: &[u64]) -> Option<u128> {
        let nodes = || (0..).map(NodeId);
        let times = |times: &[u64]| nodes().zip(times.iter().copied().map(Duration::from_millis)).collect();
        let workload = Workload {
            writes: nodes().zip(writes.iter().copied()).collect(),
            voters: nodes().take(3).collect(),
            lease_holders: holders.iter().copied().map(NodeId).collect(),
        };
        workload.gain(&times(leader), &times(candidate)).map(|gain| gain.as_millis())
    }

    #[test]
    fn sole_writer_saves_one_round_trip() {
        assert_eq!(gain(&[0, 9], &[0, 1, 2], &[0, 100, 100], &[100, 0, 100]), Some(100));
    }

    #[test]
    fn writes_at_the_old_leader_reduce_the_gain() {
        assert_eq!(gain(&[1, 3], &[0, 1, 2], &[0, 100, 100], &[100, 0, 100]), Some(50));
    }

    #[test]
    fn lan_offers_no_gain() {
        assert_eq!(gain(&[0, 9], &[0, 1, 2], &[0, 9, 9], &[9, 0, 9]), None);
    }

    #[test]
    fn far_lease_holder_cancels_the_gain() {
        let (central, edge) = ([0, 100, 100], [100, 0, 180]);
        assert_eq!(gain(&[0, 9], &[0, 1, 2], &central, &edge), None);
        assert_eq!(gain(&[0, 9], &[0, 1], &central, &edge), Some(100));
    }

    #[test]
    fn far_majority_cancels_the_gain() {
        assert_eq!(gain(&[0, 9], &[], &[0, 100, 5], &[100, 0, 100]), None);
    }

    #[test]
    fn candidate_must_reach_every_node_that_the_leader_reaches() {
        assert_eq!(gain(&[0, 9], &[], &[0, 100, 100], &[100, 0]), None);
        assert_eq!(gain(&[0, 9], &[], &[0, 100], &[100, 0]), Some(100));
    }

    #[test]
    fn load_is_not_mistaken_for_distance() {
        let check = |pings: [u64; 5]| is_distant(pings.map(Duration::from_millis).to_vec());
        assert!(!check([80, 80, 1, 80, 80]));
        assert!(!check([25, 90, 48, 300, 41]));
        assert!(check([101, 190, 130, 400, 104]));
        assert!(check([12, 12, 13, 12, 12]));
    }
}

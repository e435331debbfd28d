//! The order of the relay chain. Does no I/O.
//!
//! A new blob passes from its origin through all other regions in turn, so each sends it once, and all finish in about
//! the time of one transfer. The origin alone decides the order, and announces it to its peers.

use std::time::Duration;

use domain::{Digest, NodeId};

use super::metadata::{Peer, ReplicaTargets};
use super::order::rank_in_region;

/// Speeds within this factor count as equal, so that distance decides.
const SPEED_MARGIN: f64 = 2.0;
/// Round trips count as equal within a tenth and this much, so that jitter does not change the order.
const JITTER: Duration = Duration::from_millis(2);

/// What the origin knows about another node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Candidate {
    /// `None` if it does not answer.
    pub(crate) round_trip: Option<Duration>,
    pub(crate) is_sibling: bool,
    pub(crate) is_paused: bool,
    /// It has a bandwidth limit.
    pub(crate) is_limited: bool,
    /// It has recently held up a chain.
    pub(crate) is_slow: bool,
    /// Bytes per second from the origin. `None` until an upload has saturated the link.
    pub(crate) speed: Option<f64>,
}

impl Candidate {
    /// Whether it is worth sending to this node as well, to compare it with `current`.
    pub(crate) fn may_outrun(&self, current: &Candidate) -> bool {
        let is_known_slow = self.speed.zip(current.speed).is_some_and(|(own, other)| own < other * SPEED_MARGIN);
        self.is_unhindered() && !is_known_slow
    }

    fn is_unhindered(&self) -> bool {
        self.round_trip.is_some() && !self.is_paused && !self.is_limited && !self.is_slow
    }
}

/// Sorts the peers of `origin` into the order of its chain: the nearest first, and last those that would hold up the
/// rest. Equals follow the origin by their ids, so that the chains of all origins use the same links.
pub(crate) fn sort(origin: NodeId, nodes: &mut [(NodeId, Candidate)]) {
    let usable = nodes.iter().map(|(_, node)| node).filter(|node| node.is_unhindered() && !node.is_sibling);
    let fastest = usable.filter_map(|node| node.speed).fold(0.0, f64::max);
    let class = |node: &Candidate| {
        let is_slow = node.is_slow || node.speed.is_some_and(|speed| speed * SPEED_MARGIN < fastest);
        (node.round_trip.is_none(), node.is_paused, node.is_limited, is_slow)
    };
    let precedes = |(one_id, one): &(NodeId, Candidate), (other_id, other): &(NodeId, Candidate)| {
        let [near, far] = [one, other].map(|node| node.round_trip.unwrap_or_default());
        let is_equal = near.abs_diff(far) <= near.min(far) / 10 + JITTER;
        let ring = |node: &NodeId| node.0.wrapping_sub(origin.0);
        let is_before = if is_equal { ring(one_id) < ring(other_id) } else { near < far };
        if class(one) == class(other) { is_before } else { class(one) < class(other) }
    };
    // Being equal within a margin is not transitive, which the standard sorts require.
    for end in 1..nodes.len() {
        let position = nodes[..end].iter().position(|earlier| precedes(&nodes[end], earlier));
        nodes[position.unwrap_or(end)..=end].rotate_right(1);
    }
}

/// Sorts the groups into the order of the chain, with the stand-ins just before the regions that do not answer.
pub(crate) fn sort_targets(targets: &mut ReplicaTargets, chain: &[(NodeId, Candidate)]) {
    targets.groups.sort_by_key(|group| {
        let position = chain.iter().position(|(node, _)| group.contains(node));
        let is_down = position.is_none_or(|position| chain[position].1.round_trip.is_none());
        (is_down, group.iter().any(|node| targets.stand_ins.contains(node)), position)
    });
}

/// The node from which `own` reads a recorded blob. `chain` begins with the origin. In each region, a holder passes the
/// blob on, or else the fetcher that brings it into that region. `None` if the chain does not have `own`.
pub(crate) fn predecessor(
    digest: &Digest,
    own: NodeId,
    chain: &[Peer],
    holders: &[NodeId],
    fetchers: &[NodeId],
) -> Option<NodeId> {
    let first_of_region = |peer: &Peer| chain.iter().position(|other| other.region == peer.region);
    let position = first_of_region(chain.iter().find(|peer| peer.node == own)?)?;
    let supplier = |peer: &Peer| {
        let members = chain.iter().filter(|other| other.region == peer.region);
        let members = members.filter(|other| holders.contains(&other.node) || fetchers.contains(&other.node));
        members.min_by_key(|other| (!holders.contains(&other.node), rank_in_region(digest, other)))
    };
    let earlier = chain[..position].iter().enumerate().filter(|(index, peer)| first_of_region(peer) == Some(*index));
    earlier.rev().find_map(|(_, peer)| supplier(peer)).map(|peer| peer.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> Candidate {
        Candidate { round_trip: Some(Duration::from_millis(milliseconds)), ..Candidate::default() }
    }

    fn sorted(origin: u64, nodes: &[(u64, Candidate)]) -> Vec<u64> {
        let mut nodes = Vec::from_iter(nodes.iter().map(|(id, node)| (NodeId(*id), *node)));
        sort(NodeId(origin), &mut nodes);
        nodes.iter().map(|(id, _)| id.0).collect()
    }

    #[test]
    fn nearest_region_goes_first_unless_it_would_hold_up_the_rest() {
        let nodes = [
            (1, Candidate::default()),
            (2, Candidate { is_paused: true, ..at(10) }),
            (3, Candidate { is_limited: true, speed: Some(900.0), ..at(10) }),
            (4, Candidate { is_slow: true, ..at(20) }),
            (5, Candidate { speed: Some(10.0), ..at(10) }),
            (6, Candidate { speed: Some(100.0), ..at(150) }),
            (7, Candidate { speed: Some(60.0), ..at(80) }),
        ];
        assert_eq!(sorted(9, &nodes), [7, 6, 5, 4, 3, 2, 1]);
    }

    #[test]
    fn equally_distant_regions_follow_the_origin_despite_jitter() {
        assert_eq!(sorted(3, &[(1, at(99)), (2, at(104)), (4, at(108)), (5, at(100))]), [4, 5, 1, 2]);
    }

    #[test]
    fn each_region_reads_from_the_last_one_before_it_that_has_or_fetches_the_blob() {
        // Nodes 3 and 5 are one region.
        let chain = [(1, 1), (2, 2), (3, 3), (4, 4), (5, 3), (6, 6)].map(|(node, region)| Peer {
            node: NodeId(node),
            region: domain::RegionId(region),
            is_sibling: false,
            shares_bucket: false,
            has_partial_store: false,
            is_paused: false,
            is_ready: true,
            is_witness: false,
        });
        let source = |own, holders: &[u64], fetchers: &[u64]| {
            let [holders, fetchers] = [holders, fetchers].map(|ids| Vec::from_iter(ids.iter().copied().map(NodeId)));
            predecessor(&Digest::Sha256([1; 32]), NodeId(own), &chain, &holders, &fetchers).map(|node| node.0)
        };
        assert_eq!([2, 3, 5, 6].map(|own| source(own, &[1], &[2, 3, 4, 5, 6])), [1, 2, 2, 4].map(Some));
        assert_eq!(source(4, &[1, 5], &[2, 3]), Some(5));
        assert_eq!(source(4, &[1], &[6]), Some(1), "the regions between are outside the placement");
        assert_eq!(source(7, &[1], &[2]), None);
    }
}

//! Arranges the regions that fetch the same blob into a relay chain. Does no I/O.
//!
//! Each region streams the blob from its predecessor, and only the first reads from a holder. The origin thus sends
//! each byte about once, and all regions finish in about the time of one transfer. A node's position depends only on
//! the digest and its id, so nodes agree on the order even if their metadata differs, and cannot wait for each other in
//! a cycle. Distant predecessors are skipped, so that a blob crosses an ocean only once.

use domain::{Digest, NodeId};

use crate::model::metadata::Peer;
use crate::model::order::{chain_position, rank_in_region};

/// Round-trip times within this margin count as equal. Busy machines in one data center vary by this much.
const NEAR_MS: u64 = 15;

/// A holder, or a node that is fetching the same blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RelayNode {
    pub(crate) node: NodeId,
    pub(crate) rtt_ms: u64,
}

/// Keeps the fetchers that bring the blob into another region. The others copy it from a sibling, and in the chain they
/// could make two regions wait for each other.
pub(crate) fn first_of_each_region(
    digest: &Digest,
    nodes: &[Peer],
    fetchers: Vec<RelayNode>,
    holders: &[RelayNode],
) -> Vec<RelayNode> {
    let is_in = |list: &[RelayNode], peer: &Peer| list.iter().any(|other| other.node == peer.node);
    let is_first = |fetcher: &RelayNode| {
        let Some(peer) = nodes.iter().find(|peer| peer.node == fetcher.node) else { return true };
        let precedes = |other: &Peer| {
            is_in(holders, other)
                || is_in(&fetchers, other) && rank_in_region(digest, other) < rank_in_region(digest, peer)
        };
        !peer.is_sibling
            && !nodes.iter().filter(|other| other.region == peer.region && other.node != peer.node).any(precedes)
    };
    fetchers.iter().copied().filter(is_first).collect()
}

/// Chooses the closest predecessor of `me` in the chain among the nodes that are about as near as the nearest holder.
/// Returns `None` if there is none.
///
/// The chain is a ring that starts at a holder. The origin therefore serves only its successor, even after other nodes
/// have become holders.
pub(crate) fn predecessor(
    digest: &Digest,
    me: NodeId,
    other_fetchers: &[RelayNode],
    holders: &[RelayNode],
) -> Option<NodeId> {
    let begin = holders.iter().map(|holder| chain_position(digest, holder.node)).min()?.0;
    let ring_position = |node: NodeId| {
        let (position, node) = chain_position(digest, node);
        (position.wrapping_sub(begin), node)
    };
    let holder_ms = holders.iter().map(|holder| holder.rtt_ms).min()?;
    let rtt_limit_ms = holder_ms + holder_ms / 2 + NEAR_MS;
    let mine = ring_position(me);
    let all = other_fetchers.iter().chain(holders);
    let earlier = all.filter(|other| other.rtt_ms <= rtt_limit_ms && ring_position(other.node) < mine);
    // Prefer the nearest nodes, to minimize long-distance traffic.
    let nearest = earlier.clone().map(|other| other.rtt_ms).min()?;
    let neighbours = earlier.filter(|other| other.rtt_ms <= nearest + NEAR_MS);
    neighbours.max_by_key(|other| ring_position(other.node)).map(|other| other.node)
}

/// Sorts the nodes that `origin` could push a new blob to. The nearest come first, in the order of the chain, so that
/// the origin does not have to serve its successor as well.
pub(crate) fn successors(digest: &Digest, origin: NodeId, mut nodes: Vec<RelayNode>) -> Vec<NodeId> {
    let begin = chain_position(digest, origin).0;
    let near_ms = nodes.iter().map(|other| other.rtt_ms).min().unwrap_or(0).saturating_add(NEAR_MS);
    nodes.sort_by_key(|other| (other.rtt_ms.max(near_ms), chain_position(digest, other.node).0.wrapping_sub(begin)));
    nodes.iter().map(|other| other.node).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn digest(number: u8) -> Digest {
        Digest::Sha256([number; 32])
    }

    fn with_rtt(rtt_ms: u64) -> impl Fn(u64) -> RelayNode {
        move |node| RelayNode { node: NodeId(node), rtt_ms }
    }

    /// Must hold at every stage as the regions become holders.
    #[test]
    fn origin_pushes_to_the_near_node_that_would_fetch_from_it() {
        let [origin, far, a, b] =
            [(1, 100), (2, 200), (3, 100), (4, 105)].map(|(id, rtt_ms)| RelayNode { node: NodeId(id), rtt_ms });
        for digest in (0..50).map(|byte| Digest::Sha256([byte; 32])) {
            let sorted = successors(&digest, origin.node, vec![far, a, b]);
            assert_eq!(sorted[2], far.node);
            assert_eq!(predecessor(&digest, sorted[0], &[far, a, b], &[origin]), Some(origin.node));
        }
    }

    #[test]
    fn equidistant_nodes_form_one_chain() {
        for number in 0..=255 {
            let mut holders = vec![with_rtt(1)(5)];
            let mut other_fetchers: Vec<RelayNode> = (1..=4).map(with_rtt(1)).collect();
            let mut fed = BTreeSet::new();
            while !other_fetchers.is_empty() {
                let upstream_of = |me: &RelayNode| {
                    let others: Vec<RelayNode> =
                        other_fetchers.iter().copied().filter(|fetcher| fetcher != me).collect();
                    predecessor(&digest(number), me.node, &others, &holders).expect("every node has a predecessor")
                };
                let upstreams: BTreeMap<NodeId, NodeId> =
                    other_fetchers.iter().map(|fetcher| (fetcher.node, upstream_of(fetcher))).collect();
                let ready = other_fetchers
                    .iter()
                    .position(|fetcher| holders.iter().any(|it| it.node == upstreams[&fetcher.node]));
                let next = other_fetchers.remove(ready.expect("the chain has no cycle"));
                assert!(fed.insert(upstreams[&next.node]), "a node serves two successors: {upstreams:?}");
                holders.push(next);
            }
        }
    }

    #[test]
    fn first_position_is_evenly_distributed() {
        let other_fetchers =
            |me: u64| -> Vec<RelayNode> { (1..=4).filter(|node| *node != me).map(with_rtt(1)).collect() };
        for me in 1..=4 {
            let is_first = |number: &u8| {
                predecessor(&digest(*number), NodeId(me), &other_fetchers(me), &[with_rtt(1)(9)]) == Some(NodeId(9))
            };
            let times = (0..=255).filter(is_first).count();
            assert!((32..=96).contains(&times), "{me} is first {times} times of 256");
        }
    }

    #[test]
    fn chain_has_one_member_of_each_region_that_lacks_the_blob() {
        // Node 1 is a sibling, nodes 2 and 3 are another region, and node 4 is the sibling of holder 5.
        let nodes = [(1, 1), (2, 2), (3, 2), (4, 4), (5, 4)].map(|(node, region)| Peer {
            node: NodeId(node),
            region: domain::RegionId(region),
            is_sibling: region == 1,
            shares_bucket: false,
            has_partial_store: false,
            is_paused: false,
            is_ready: true,
        });
        for digest in (0..20).map(digest) {
            let first = [2, 3].into_iter().min_by_key(|node| chain_position(&digest, NodeId(*node))).unwrap();
            let chain = first_of_each_region(&digest, &nodes, (1..=4).map(with_rtt(1)).collect(), &[with_rtt(1)(5)]);
            assert_eq!(chain, [with_rtt(1)(first)]);
        }
    }

    #[test]
    fn an_ocean_is_crossed_once() {
        // Origin 9 and node 1 are on one continent, and nodes 2 and 3 on another.
        let beyond = with_rtt(90);
        for number in 0..=255 {
            let digest = digest(number);
            let near = predecessor(&digest, NodeId(1), &[beyond(2), beyond(3)], &[with_rtt(2)(9)]);
            assert_eq!(near, Some(NodeId(9)), "the origin is nearer");
            let two = predecessor(&digest, NodeId(2), &[with_rtt(2)(3), beyond(1)], &[beyond(9)]);
            let three = predecessor(&digest, NodeId(3), &[with_rtt(2)(2), beyond(1)], &[beyond(9)]);
            let neighbours = [two == Some(NodeId(3)), three == Some(NodeId(2))];
            assert_eq!(
                neighbours.iter().filter(|fed| **fed).count(),
                1,
                "exactly one must relay to the other: {two:?} {three:?}"
            );
        }
    }
}

//! The order of the relay chain. Does no I/O.
//!
//! A new blob passes from its origin through all other regions in turn, so each sends it once. [`rank`] is the only
//! function that orders them: for running uploads, for small blobs, and for the order that an origin announces.

use std::time::Duration;

use domain::{Digest, NodeId};

use super::metadata::Peer;
use super::order::rank_in_region;

/// Speeds within this factor count as equal, so that distance decides.
const SPEED_MARGIN: f64 = 2.0;
/// Round trips count as equal within a tenth and this much, so that jitter does not change the order.
const JITTER: Duration = Duration::from_millis(2);

/// The round trip that the first of two other nodes has reported for the second.
pub(crate) type Distances<'a> = &'a dyn Fn(NodeId, NodeId) -> Option<Duration>;

/// What the origin knows about another node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Candidate {
    pub(crate) node: NodeId,
    /// From the origin. `None` if it does not answer.
    pub(crate) round_trip: Option<Duration>,
    pub(crate) is_sibling: bool,
    /// It is outside the placement.
    pub(crate) is_stand_in: bool,
    pub(crate) is_paused: bool,
    /// It may stop at any moment, and a sibling can take its place.
    pub(crate) is_cordoned: bool,
    /// It has a bandwidth limit.
    pub(crate) is_limited: bool,
    /// It has recently held up a chain.
    pub(crate) is_slow: bool,
    /// Bytes per second from the origin. `None` until an upload has saturated the link.
    pub(crate) speed: Option<f64>,
}

/// Why a node comes late in the chain. Each field outweighs those after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Handicap {
    is_down: bool,
    is_stand_in: bool,
    is_paused: bool,
    is_cordoned: bool,
    is_limited: bool,
    pub(crate) is_slow: bool,
}

impl Handicap {
    /// True if the two would be equal if both were slow.
    pub(crate) fn is_equal_if_slow(self, other: Handicap) -> bool {
        Handicap { is_slow: true, ..self } == Handicap { is_slow: true, ..other }
    }
}

impl Candidate {
    pub(crate) fn handicap(&self) -> Handicap {
        let Candidate { is_stand_in, is_paused, is_cordoned, is_limited, is_slow, .. } = *self;
        Handicap { is_down: self.round_trip.is_none(), is_stand_in, is_paused, is_cordoned, is_limited, is_slow }
    }

    /// True if the origin has measured another region that could take its place to be much faster.
    pub(crate) fn is_outrun(&self, all: &[Candidate]) -> bool {
        let rivals = all.iter().filter(|other| !other.is_sibling && other.handicap().is_equal_if_slow(self.handicap()));
        let fastest = rivals.filter_map(|other| other.speed).fold(0.0, f64::max);
        self.speed.is_some_and(|speed| speed * SPEED_MARGIN < fastest)
    }
}

/// Returns the candidates in the order of the chain. Each hop goes to the nearest of the remaining nodes that have the
/// least [`Handicap`]. Equals follow the origin by their ids, so that the chains of all origins use the same links.
pub(crate) fn rank(origin: NodeId, candidates: &[Candidate], distances: Distances<'_>) -> Vec<Candidate> {
    let with_handicap = |candidate: &Candidate| {
        let is_outrun = candidate.is_outrun(candidates);
        let handicap = Handicap { is_slow: candidate.is_slow || is_outrun, ..candidate.handicap() };
        // On busy nodes, each may hold up the chain once. That must not bring the slowest link back to the front.
        ((handicap, candidate.is_slow && is_outrun), *candidate)
    };
    let mut remaining = Vec::from_iter(candidates.iter().map(with_handicap));
    let mut chain: Vec<Candidate> = Vec::new();
    while let Some(least) = remaining.iter().map(|(handicap, _)| *handicap).min() {
        let eligible = remaining.iter().enumerate().filter(|(_, (handicap, _))| *handicap == least);
        let hops = Vec::from_iter(eligible.map(|(index, (_, to))| (index, to.node, hop(chain.last(), to, distances))));
        let shortest = hops.iter().map(|(.., length)| *length).min().unwrap_or_default();
        let nearest = hops.iter().filter(|(.., length)| *length - shortest <= shortest / 10 + JITTER);
        let Some((index, ..)) = nearest.min_by_key(|(_, node, _)| node.0.wrapping_sub(origin.0)) else { break };
        chain.push(remaining.swap_remove(*index).1);
    }
    chain
}

/// The round trip of a hop. The distance from the origin replaces one that no node has reported. It also applies to
/// stand-ins, so that the same ones are chosen whichever regions precede them.
fn hop(from: Option<&Candidate>, to: &Candidate, distances: Distances<'_>) -> Duration {
    let from = from.filter(|_| !to.is_stand_in);
    let reported = from.and_then(|from| distances(from.node, to.node).max(distances(to.node, from.node)));
    reported.or(to.round_trip).unwrap_or_default()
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

    /// Round trips in milliseconds between Frankfurt, Virginia, Mumbai, Oregon and Singapore, which are nodes 0 to 4.
    const WORLD: [[u64; 5]; 5] = [
        [0, 90, 115, 145, 160],
        [90, 0, 190, 65, 215],
        [115, 190, 0, 220, 55],
        [145, 65, 220, 0, 165],
        [160, 215, 55, 165, 0],
    ];

    fn at(node: u64, milliseconds: u64) -> Candidate {
        Candidate { node: NodeId(node), round_trip: Some(Duration::from_millis(milliseconds)), ..Candidate::default() }
    }

    fn from_frankfurt(nodes: &[u64]) -> Vec<Candidate> {
        nodes.iter().map(|node| at(*node, WORLD[0][*node as usize])).collect()
    }

    fn in_the_world(from: NodeId, to: NodeId) -> Option<Duration> {
        Some(Duration::from_millis(WORLD[from.0 as usize][to.0 as usize]))
    }

    fn ranked(origin: u64, candidates: &[Candidate], distances: Distances<'_>) -> Vec<u64> {
        rank(NodeId(origin), candidates, distances).iter().map(|candidate| candidate.node.0).collect()
    }

    #[test]
    fn each_hop_goes_to_the_nearest_remaining_region() {
        assert_eq!(ranked(0, &from_frankfurt(&[1, 2, 3, 4]), &in_the_world), [1, 3, 4, 2]);
        assert_eq!(ranked(0, &from_frankfurt(&[2, 3, 4]), &in_the_world), [2, 4, 3], "a placement without Virginia");
    }

    #[test]
    fn distance_from_the_origin_replaces_one_that_is_not_reported() {
        assert_eq!(ranked(0, &from_frankfurt(&[4, 3, 2, 1]), &|_, _| None), [1, 2, 3, 4]);
    }

    #[test]
    fn hop_avoids_a_link_that_either_end_reports_as_broken() {
        for broken in [(1, 3), (3, 1)] {
            let distances = |from: NodeId, to: NodeId| {
                if (from.0, to.0) == broken { Some(Duration::MAX) } else { in_the_world(from, to) }
            };
            assert_eq!(ranked(0, &from_frankfurt(&[1, 2, 3, 4]), &distances), [1, 2, 4, 3]);
        }
    }

    #[test]
    fn slowest_link_stays_last_when_every_region_has_held_up_the_chain() {
        let slow = |node, speed| Candidate { is_slow: true, speed, ..at(node, 150) };
        assert_eq!(ranked(0, &[slow(1, Some(10.0)), slow(2, Some(100.0)), slow(3, None)], &|_, _| None), [2, 3, 1]);
    }

    #[test]
    fn stand_ins_follow_by_their_distance_from_the_origin() {
        let mut candidates = from_frankfurt(&[1, 2, 3, 4]);
        candidates[..3].iter_mut().for_each(|candidate| candidate.is_stand_in = true);
        assert_eq!(ranked(0, &candidates, &in_the_world), [4, 1, 2, 3]);
    }

    #[test]
    fn nearest_region_goes_first_unless_it_would_hold_up_the_rest() {
        let candidates = [
            Candidate { round_trip: None, ..at(1, 0) },
            Candidate { is_stand_in: true, ..at(2, 10) },
            Candidate { is_paused: true, ..at(3, 10) },
            Candidate { is_cordoned: true, ..at(4, 10) },
            Candidate { is_limited: true, speed: Some(900.0), ..at(5, 10) },
            Candidate { is_slow: true, ..at(6, 20) },
            Candidate { speed: Some(10.0), ..at(7, 10) },
            Candidate { speed: Some(100.0), ..at(8, 150) },
            Candidate { speed: Some(60.0), ..at(9, 80) },
        ];
        assert_eq!(ranked(0, &candidates, &|_, _| None), [9, 8, 7, 6, 5, 4, 3, 2, 1]);
    }

    #[test]
    fn equally_distant_regions_follow_the_origin_despite_jitter() {
        assert_eq!(ranked(3, &[at(1, 99), at(2, 104), at(4, 108), at(5, 100)], &|_, _| None), [4, 5, 1, 2]);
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
            is_cordoned: false,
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

//! Chooses the nodes that vote. Performs no I/O.
//!
//! | Regions | Votes |
//! | --- | --- |
//! | 1 | 3 |
//! | 2 | 2 + 1 |
//! | 3, of which at least two can fill two votes | 2 + 2 + 1 |
//! | Otherwise | One per region, up to `VOTERS_MAX` |
//!
//! An availability zone gets at most one vote. A voter always outranks a learner, even while it is down: moving its
//! vote could not restore a lost majority, and each change interrupts all read leases.

use std::collections::{BTreeMap, BTreeSet};

use domain::limits::VOTERS_MAX;
use domain::{NodeId, RegionId};
use state::rows::{Member, Node};

use super::RaftMembership;

/// A node's claim to a vote. The fields are in order of importance, and the lowest value wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_learner: bool,
    is_follower: bool,
    is_unreachable: bool,
    is_leaving: bool,
    is_cordoned: bool,
    node: NodeId,
}

/// Chooses among the voters that have not been removed and the learners that are ready. So a node that was admitted
/// but never started takes no vote from another.
pub(crate) fn choose_voters(nodes: &[Node], members: &[Member], raft: &RaftMembership) -> BTreeSet<NodeId> {
    let mut regions = candidates_by_region(nodes, members, raft);
    regions.sort_by_key(|candidates| candidates.first().copied());
    regions.truncate(VOTERS_MAX);
    // Second votes stay where they are. The sort is stable, so the leader's region wins a tie.
    regions.sort_by_key(|candidates| {
        (candidates.len() < 2, candidates.get(1).map(|second| (second.is_learner, second.is_unreachable)))
    });
    let votes: &[usize] = match &regions[..] {
        [_] => &[3],
        [_, _] => &[2, 1],
        [_, second, _] if second.len() >= 2 => &[2, 2, 1],
        _ => &[1; VOTERS_MAX],
    };
    let chosen = regions.iter().zip(votes).flat_map(|(candidates, votes)| candidates.iter().take(*votes));
    chosen.map(|rank| rank.node).collect()
}

/// For each region, the best candidate of each of its zones, best first.
fn candidates_by_region(nodes: &[Node], members: &[Member], raft: &RaftMembership) -> Vec<Vec<Rank>> {
    let mut candidates: Vec<(Rank, &Member)> = Vec::new();
    for node in nodes.iter().filter(|node| !node.removed) {
        let Some(member) = members.iter().find(|member| member.id == node.member) else { continue };
        let rank = Rank {
            is_learner: !raft.voters.contains(&node.id),
            is_follower: raft.leader != Some(node.id),
            is_unreachable: !raft.reachable.contains(&node.id),
            is_leaving: !member.is_staying(),
            is_cordoned: member.cordoned,
            node: node.id,
        };
        if !rank.is_learner || raft.is_ready(node.id, member) {
            candidates.push((rank, member));
        }
    }
    candidates.sort_by_key(|(rank, _)| *rank);
    let mut regions: BTreeMap<RegionId, Vec<Rank>> = BTreeMap::new();
    let mut zones = BTreeSet::new();
    for (rank, member) in candidates {
        if member.zone.as_ref().is_none_or(|zone| zones.insert((member.region, zone))) {
            regions.entry(member.region).or_default().push(rank);
        }
    }
    regions.into_values().collect()
}

#[cfg(test)]
mod tests;

//! Tests the choice of voters over all orders of joins and departures.

use domain::AvailabilityZone;
use state::rows::MemberState;

use super::*;
use crate::leader::plan::tests::{ids, node, sibling};

/// Every node is up and caught up, and the votes are settled after each change.
#[derive(Clone, Default)]
struct Cluster {
    nodes: Vec<Node>,
    members: Vec<Member>,
    raft: RaftMembership,
}

impl Cluster {
    /// Node N joins the Nth of `regions`.
    fn of(regions: &[u32]) -> Self {
        regions.iter().fold(Cluster::default(), |cluster, region| cluster.join(*region, None))
    }

    fn join(mut self, region: u32, zone: Option<&str>) -> Self {
        let number = u32::try_from(self.nodes.len()).unwrap() + 1;
        let zone = zone.map(|zone| AvailabilityZone::parse(zone).unwrap());
        let node = node(number.into(), false);
        self.raft.caught_up.insert(node.id);
        self.raft.reachable.insert(node.id);
        self.nodes.push(node);
        self.members.push(Member { zone, ..sibling(number, region, MemberState::Ready) });
        self.settle()
    }

    fn remove(mut self, index: usize) -> Self {
        self.nodes[index].removed = true;
        self.settle()
    }

    fn settle(mut self) -> Self {
        self.raft.voters = self.choose();
        self
    }

    fn choose(&self) -> BTreeSet<NodeId> {
        choose_voters(&self.nodes, &self.members, &self.raft)
    }

    /// The number of remaining nodes in each region that satisfy `counts`, largest first.
    fn per_region(&self, counts: impl Fn(NodeId) -> bool) -> Vec<usize> {
        let mut regions: BTreeMap<RegionId, usize> = BTreeMap::new();
        for (node, member) in self.nodes.iter().zip(&self.members).filter(|(node, _)| !node.removed) {
            *regions.entry(member.region).or_default() += usize::from(counts(node.id));
        }
        let mut sizes: Vec<usize> = regions.into_values().collect();
        sizes.sort_by_key(|size| std::cmp::Reverse(*size));
        sizes
    }

    fn assert_follows_the_table(&self) {
        let sizes = self.per_region(|_| true);
        let expected = match sizes[..] {
            [only] => vec![only.min(3)],
            [larger, _] => vec![larger.min(2), 1],
            [_, second, _] if second >= 2 => vec![2, 2, 1],
            _ => vec![1; sizes.len()],
        };
        let votes = self.per_region(|node| self.raft.voters.contains(&node));
        assert_eq!(votes, expected, "{:?}", self.members.iter().map(|member| member.region.0).collect::<Vec<_>>());
        assert!(votes.len() < 3 || votes[0] * 2 <= self.raft.voters.len(), "a region has a majority: {votes:?}");
        assert_eq!(self.choose(), self.raft.voters, "the choice must be stable");
    }
}

/// Visits every cluster that up to `joins` further nodes can form. Regions are numbered in order of appearance.
fn for_each_join_order(cluster: &Cluster, joins: usize, visit: &mut impl FnMut(&Cluster)) {
    let regions = cluster.members.iter().map(|member| member.region.0).max().unwrap_or(0);
    for region in 1..=regions + 1 {
        let joined = cluster.clone().join(region, None);
        visit(&joined);
        if joins > 1 {
            for_each_join_order(&joined, joins - 1, visit);
        }
    }
}

#[test]
fn no_join_order_gives_one_of_three_regions_a_majority() {
    let mut visited = 0;
    for_each_join_order(&Cluster::default(), 7, &mut |cluster| {
        cluster.assert_follows_the_table();
        visited += 1;
    });
    assert_eq!(visited, 1 + 2 + 5 + 15 + 52 + 203 + 877, "the sum of the Bell numbers");
}

#[test]
fn votes_follow_the_table_after_any_node_leaves() {
    for_each_join_order(&Cluster::of(&[1]), 5, &mut |cluster| {
        for index in 0..cluster.nodes.len() {
            cluster.clone().remove(index).assert_follows_the_table();
        }
    });
}

#[test]
fn failure_moves_no_vote() {
    for_each_join_order(&Cluster::default(), 6, &mut |cluster| {
        for node in &cluster.nodes {
            let mut failed = cluster.clone();
            failed.raft.reachable.remove(&node.id);
            assert_eq!(failed.choose(), cluster.raft.voters);
        }
    });
}

#[test]
fn first_seven_regions_of_one_member_vote() {
    let cluster = Cluster::of(&[1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(cluster.raft.voters, ids(&[1, 2, 3, 4, 5, 6, 7]));
    assert_eq!(cluster.remove(1).raft.voters, ids(&[1, 3, 4, 5, 6, 7, 8]));
}

#[test]
fn second_vote_stays_in_its_region() {
    assert_eq!(Cluster::of(&[1, 2, 2, 1, 1]).raft.voters, ids(&[1, 2, 3]));
}

#[test]
fn zone_gets_one_vote() {
    let in_zones = |zones: &[&str]| zones.iter().fold(Cluster::default(), |cluster, zone| cluster.join(1, Some(*zone)));
    assert_eq!(in_zones(&["a", "a", "b", "b", "c"]).raft.voters, ids(&[1, 3, 5]));
    assert_eq!(in_zones(&["a", "a", "a"]).raft.voters, ids(&[1]));
    let three_regions = in_zones(&["a", "a"]).join(2, Some("a")).join(2, Some("b")).join(3, None);
    assert_eq!(three_regions.raft.voters, ids(&[1, 3, 5]), "only one region can fill two votes");
}

#[test]
fn leader_and_reachable_voters_keep_their_votes() {
    let mut cluster = Cluster::of(&[1, 1, 1]);
    cluster.raft.leader = Some(NodeId(3));
    cluster.raft.reachable.remove(&NodeId(1));
    let cluster = cluster.join(2, None);
    assert_eq!(cluster.raft.voters, ids(&[2, 3, 4]));
    assert_eq!(cluster.join(3, None).raft.voters, ids(&[3, 4, 5]));
}

#[test]
fn free_vote_goes_to_a_learner_that_is_up_and_uncordoned() {
    let mut cluster = Cluster::of(&[1, 1, 1, 1, 1]);
    cluster.members[3].cordoned = true;
    assert_eq!(cluster.clone().remove(0).raft.voters, ids(&[2, 3, 5]));
    cluster.raft.reachable.remove(&NodeId(5));
    assert_eq!(cluster.remove(0).raft.voters, ids(&[2, 3, 4]));
}

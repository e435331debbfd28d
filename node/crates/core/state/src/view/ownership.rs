//! Decides which node runs claimed work: a webhook's deliveries, a mirror or an import.

use domain::{NodeId, RegionId};

use crate::rows::{MemberState, Node, Region};

/// Where a piece of work should run.
#[derive(Clone, Copy, Debug)]
pub struct Assignment<'a> {
    /// The region that the operator chose, or that has the files.
    pub bound: Option<RegionId>,
    /// The regions that may run the work, best first. With `None` all may, and the leader runs unbound work.
    pub eligible: Option<&'a [RegionId]>,
    /// Runs unbound work if it is listed in `eligible`.
    pub default: Option<RegionId>,
    pub failover: Failover,
}

/// Whether other nodes take the work when the preferred one does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    Never,
    /// Other regions probably cannot do what the bound region can.
    Reluctant,
    Prompt,
}

/// How well a node is placed to run the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    Preferred,
    Capable,
    /// The node will probably fail. Its attempt at least puts the reason into the job's status.
    LastResort,
}

impl Assignment<'_> {
    /// `None` if a node of `region` must not run the work. Unless the work follows the leader, siblings have the same
    /// rank, and [`worker_in`] decides between them.
    pub fn rank(&self, region: RegionId, is_leader: bool) -> Option<Rank> {
        let is_eligible = |region: &RegionId| self.eligible.is_none_or(|regions| regions.contains(region));
        let bound = self.bound.filter(is_eligible);
        let is_preferred = match (bound, self.eligible) {
            (Some(bound), _) => bound == region,
            (None, Some(regions)) => self.default.filter(is_eligible).or(regions.first().copied()) == Some(region),
            (None, None) => is_leader,
        };
        match self.failover {
            _ if is_preferred => Some(Rank::Preferred),
            _ if !is_eligible(&region) => None,
            Failover::Never => None,
            Failover::Reluctant if bound.is_some() => Some(Rank::LastResort),
            Failover::Reluctant | Failover::Prompt => Some(Rank::Capable),
        }
    }
}

/// False for a region that is leaving, whose work must not wait for it.
pub fn keeps_bound_work(region: &Region) -> bool {
    region.state() != MemberState::Leaving
}

/// The node that runs a piece of work which belongs to `region`, or `None` if it has no reachable node.
///
/// The claim's `owner` keeps the work while it is reachable, or siblings would keep displacing each other. Otherwise
/// the first reachable member takes it. Members that serve clients come before the others.
pub fn worker_in(
    region: &Region,
    nodes: &[Node],
    owner: Option<NodeId>,
    is_reachable: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let rank = |node: &Node| {
        let member = region.members.iter().find(|member| member.id == node.member)?;
        let is_serving = member.state == MemberState::Ready && member.is_staying() && !member.cordoned;
        Some((Some(node.id) != owner, !is_serving, member.id, node.id))
    };
    let candidates = nodes.iter().filter(|node| !node.removed).filter_map(rank);
    candidates.filter(|(.., node)| is_reachable(*node)).min().map(|(.., node)| node)
}

#[cfg(test)]
mod tests {
    use super::Rank::{Capable, LastResort, Preferred};
    use super::*;

    const PLACEMENT: [RegionId; 2] = [RegionId(2), RegionId(3)];
    const PLACED: Assignment<'_> =
        Assignment { bound: None, eligible: Some(&PLACEMENT), default: None, failover: Failover::Prompt };

    /// The ranks of regions 1 to 3. Region 1 has the leader.
    fn ranks(assignment: Assignment<'_>) -> [Option<Rank>; 3] {
        [1, 2, 3].map(|region| assignment.rank(RegionId(region), region == 1))
    }

    #[test]
    fn leader_runs_only_unbound_work() {
        let unbound = Assignment { bound: None, eligible: None, default: None, failover: Failover::Never };
        assert_eq!(ranks(unbound), [Some(Preferred), None, None]);
        assert_eq!(ranks(Assignment { bound: Some(RegionId(3)), ..unbound }), [None, None, Some(Preferred)]);
    }

    #[test]
    fn work_stays_inside_the_eligible_regions() {
        let outside = Some(RegionId(1));
        let assignment = Assignment { bound: outside, default: outside, ..PLACED };
        assert_eq!(ranks(assignment), [None, Some(Preferred), Some(Capable)]);
    }

    #[test]
    fn default_region_precedes_the_first() {
        assert_eq!(ranks(Assignment { default: Some(RegionId(3)), ..PLACED }), [None, Some(Capable), Some(Preferred)]);
    }

    #[test]
    fn failover_ranks_the_regions_that_are_not_bound() {
        let other = |failover| ranks(Assignment { bound: Some(RegionId(3)), failover, ..PLACED })[1];
        let others = [Failover::Never, Failover::Reluctant, Failover::Prompt].map(other);
        assert_eq!(others, [None, Some(LastResort), Some(Capable)]);
    }
}

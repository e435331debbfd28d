//! The order in which nodes try to claim a job: the members of the preferred region one after another, and then the
//! other regions. A member that is down lets its turn pass, so the first reachable one gets the job.

use domain::{MemberId, NodeId};
use state::rows::{Node, Region};
use state::view::ownership::{Rank, worker_in};

/// How many turns after the capable nodes those try that will probably fail.
const LAST_RESORT_TURNS: usize = 4;

/// What orders the members of a region, apart from their state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    /// The member that is known to have the directory or bucket.
    pub(super) home: Option<MemberId>,
    /// The node of the last claim.
    pub(super) owner: Option<NodeId>,
    /// The owner has not released the job, so the job is claimed only if the owner stops reporting.
    pub(super) is_owner_silent: bool,
    /// The owner's attempt to read a directory or bucket has failed.
    pub(super) may_owner_lack_files: bool,
}

/// The nodes of one region that take pushes, in the order of their turns.
pub(super) struct Line {
    rank: Rank,
    nodes: Vec<NodeId>,
}

impl Line {
    pub(super) fn new(region: &Region, rank: Rank, nodes: &[Node], history: &History) -> Line {
        let member_of = |id: NodeId| nodes.iter().find(|node| node.id == id).map(|node| node.member);
        let storing = || region.members.iter().filter(|member| member.is_staying() && !member.witness);
        let takes_pushes = |id: NodeId| storing().any(|member| Some(member.id) == member_of(id));
        let keeper = history.owner.filter(|_| !history.may_owner_lack_files);
        let mut line: Vec<NodeId> = Vec::new();
        while let Some(next) = worker_in(region, nodes, keeper, |node| takes_pushes(node) && !line.contains(&node)) {
            line.push(next);
        }
        if let Some(owner) = line.iter().position(|node| Some(*node) == history.owner) {
            if history.is_owner_silent {
                line.remove(owner);
            } else if history.may_owner_lack_files {
                // Each failure passes the job on, until it reaches a member that has the files.
                line.rotate_left(owner + 1);
            }
        }
        line.sort_by_key(|node| member_of(*node) != history.home);
        Line { rank, nodes: line }
    }
}

/// How many turns `node` waits, or `None` if it must not run the job. `is_readable` is false if the node's
/// configuration does not permit the source.
pub(super) fn turns_before(lines: &[Line], node: NodeId, is_readable: bool) -> Option<usize> {
    let line = lines.iter().find(|line| line.nodes.contains(&node))?;
    let siblings = line.nodes.iter().position(|other| *other == node)?;
    let preferred = lines.iter().find(|line| line.rank == Rank::Preferred).map_or(0, |line| line.nodes.len()).max(1);
    let others = match line.rank {
        Rank::Preferred if is_readable => 0,
        Rank::Capable if is_readable => preferred,
        _ => preferred + LAST_RESORT_TURNS,
    };
    Some(others + siblings)
}

#[cfg(test)]
mod tests {
    use domain::{JoinAttemptId, MemberName, RegionId, RegionName};
    use state::rows::{Member, MemberState};

    use super::*;

    fn member(id: u32, region: u32) -> Member {
        Member {
            id: MemberId(id),
            name: MemberName::parse(&format!("member-{id}")).unwrap(),
            region: RegionId(region),
            region_name: RegionName::parse(&format!("region-{region}")).unwrap(),
            zone: None,
            location: Default::default(),
            public_url: String::new(),
            state: MemberState::Ready,
            cordoned: false,
            backfill_cursor: None,
            backfill_blobs: 0,
            backfill_bytes: 0,
            backfill_blobs_total: 0,
            backfill_bytes_total: 0,
            wanted_blobs: 0,
            wanted_bytes: 0,
            decommission: None,
            witness: false,
        }
    }

    /// Each member has the node with its number. Region 1 is preferred.
    fn lines(members: Vec<Member>, history: History) -> Vec<Line> {
        let node = |member: &Member| Node {
            id: NodeId(member.id.0.into()),
            member: member.id,
            peer_address: String::new(),
            certificate: Vec::new(),
            format_level_max: 0,
            join_attempt: JoinAttemptId([0; 16]),
            removed: false,
        };
        let nodes: Vec<Node> = members.iter().map(node).collect();
        let rank = |region: &Region| if region.id == RegionId(1) { Rank::Preferred } else { Rank::Capable };
        Region::group(members).iter().map(|region| Line::new(region, rank(region), &nodes, &history)).collect()
    }

    /// The turns of three siblings, and of a node in another region.
    fn turns(history: History) -> [Option<usize>; 4] {
        let lines = lines(vec![member(1, 1), member(2, 1), member(3, 1), member(4, 4)], history);
        [1, 2, 3, 4].map(|node| turns_before(&lines, NodeId(node), true))
    }

    #[test]
    fn siblings_take_turns_before_another_region() {
        assert_eq!(turns(History::default()), [0, 1, 2, 3].map(Some));
    }

    #[test]
    fn last_owner_goes_first_unless_it_is_silent() {
        let history = History { owner: Some(NodeId(2)), ..History::default() };
        assert_eq!(turns(history), [1, 0, 2, 3].map(Some));
        assert_eq!(turns(History { is_owner_silent: true, ..history }), [Some(0), None, Some(1), Some(2)]);
    }

    #[test]
    fn member_with_the_files_goes_before_a_sibling_that_stood_in() {
        let history = History { home: Some(MemberId(3)), owner: Some(NodeId(2)), ..History::default() };
        assert_eq!(turns(history), [2, 1, 0, 3].map(Some));
    }

    #[test]
    fn failed_attempts_to_read_files_reach_every_sibling() {
        let first_after = |owner| {
            let history = History { owner: Some(NodeId(owner)), may_owner_lack_files: true, ..History::default() };
            turns(history).iter().position(|turns| *turns == Some(0)).map(|index| index + 1)
        };
        assert_eq!([1, 2, 3].map(first_after), [2, 3, 1].map(Some));
    }

    #[test]
    fn regions_of_one_member_wait_by_rank() {
        let lines =
            lines(vec![member(1, 1), member(2, 2), Member { witness: true, ..member(3, 3) }], History::default());
        let turns = |is_readable| [1, 2, 3].map(|node| turns_before(&lines, NodeId(node), is_readable));
        assert_eq!(turns(true), [Some(0), Some(1), None]);
        assert_eq!(turns(false), [Some(5), Some(5), None]);
    }
}

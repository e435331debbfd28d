//! Decides in which order the members of a region leave, and whether the first may go.

use domain::MemberName;
use itertools::Itertools as _;
use proto::admin::LeaveResponse;

use crate::Failure;
use crate::cluster::{Cluster, MemberEntry, RegionState};
use crate::commands::members::Scope;
use crate::output::units;

/// The members to remove one by one, before the request for `scope` itself removes the last.
///
/// That request names the region, so the cluster refuses it if another member has joined meanwhile.
pub(super) fn earlier_members(cluster: &Cluster, scope: &Scope) -> Vec<Scope> {
    let mut members = cluster.members().filter(|entry| scope.contains(*entry)).collect_vec();
    members.sort_by_key(|entry| rank(cluster, *entry));
    members.pop();
    let names = members.into_iter().filter_map(|entry| MemberName::parse(entry.name).ok());
    names.map(|name| Scope { region: scope.region.clone(), member: Some(name) }).collect()
}

/// Lower ranks leave first.
fn rank(cluster: &Cluster, entry: MemberEntry<'_>) -> [bool; 6] {
    let Some(member) = entry.member else { return [true, false, false, false, false, false] };
    [
        // Only one decommission runs at a time.
        member.state != RegionState::Leaving,
        // A region's only ready member must be its last.
        member.state == RegionState::Ready,
        // This may be the only node that the command can reach.
        member.node == cluster.answered_by,
        // The members that are up keep the quorum and the blobs until the end.
        member.is_reachable(),
        // A learner would otherwise inherit the vote, only to leave next.
        member.votes,
        cluster.leader == Some(member.node),
    ]
}

/// Fails if the removal of a region with several members would stop halfway.
pub(super) fn check_whole_region(name: &str, impact: &LeaveResponse, force: bool) -> Result<(), Failure> {
    let failure = match impact.refusal.as_str() {
        "" if impact.stranded > 0 && !force => {
            let blobs = units::count(impact.stranded, "blob");
            let message = format!("{name} cannot leave: no other region can take {blobs} that only it holds");
            let hint = "start another region, or add one to their placement; --force discards these blobs";
            Failure::refused(message, hint)
        }
        "" => return Ok(()),
        refusal => Failure::refused(refusal, &impact.refusal_hint),
    };
    Err(failure.with_details(vec![format!("no member of {name} was removed")]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::{cluster_with_siblings, stop};
    use crate::commands::members::tests::scope;
    use crate::failure::Exit;

    fn order(change: impl FnOnce(&mut Cluster)) -> Vec<String> {
        let mut cluster = cluster_with_siblings();
        change(&mut cluster);
        earlier_members(&cluster, &scope("paris", None)).iter().map(Scope::to_string).collect()
    }

    #[test]
    fn one_member_leaves_without_its_siblings() {
        let cluster = cluster_with_siblings();
        assert_eq!(earlier_members(&cluster, &scope("paris", Some("paris-2"))), []);
        assert_eq!(earlier_members(&cluster, &scope("tokyo", None)), []);
    }

    #[test]
    fn members_that_are_down_or_do_not_vote_leave_first() {
        assert_eq!(order(|cluster| cluster.answered_by = 2), ["paris-2", "paris-3"]);
        assert_eq!(order(|cluster| stop(&mut cluster.regions[0].nodes[2])), ["paris-3", "paris-2"]);
    }

    #[test]
    fn answering_node_leaves_last() {
        assert_eq!(order(|cluster| cluster.answered_by = 4), ["paris-3", "paris-1"]);
    }

    #[test]
    fn members_that_are_not_ready_leave_before_the_others() {
        assert_eq!(order(|cluster| cluster.regions[0].nodes[0].state = RegionState::Backfilling)[0], "paris-1");
    }

    #[test]
    fn interrupted_removal_resumes_with_the_leaving_member() {
        let found = order(|cluster| cluster.regions[0].nodes[2].state = RegionState::Leaving);
        assert_eq!(found, ["paris-3", "paris-2"]);
    }

    #[test]
    fn region_is_refused_before_its_first_member_goes() {
        let stranded = LeaveResponse { stranded: 1, ..LeaveResponse::default() };
        assert_eq!(check_whole_region("paris", &stranded, false).unwrap_err().exit, Exit::Refused);
        assert_eq!(check_whole_region("paris", &stranded, true), Ok(()));
        let last = LeaveResponse { refusal: "it is the last region".into(), ..LeaveResponse::default() };
        assert_eq!(check_whole_region("paris", &last, true).unwrap_err().message, "it is the last region");
    }
}

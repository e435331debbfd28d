//! Tests disaster recovery after a permanent loss of quorum: one node continues, and the others must rejoin.

use domain::{MemberId, NodeId};

use super::fixture::{Fixture, admit, digest, is_refused, put, store_id};
use crate::command::Command;
use crate::outcome::Outcome;
use crate::rows::MemberState;
use crate::view::invariants;

fn recover(node: u64, incarnation: u32) -> Command {
    Command::Recover { node: NodeId(node), incarnation }
}

#[test]
fn recovery_removes_other_nodes_and_closes_their_stores() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.record("r", 2, 3);
    fixture.run_ok(Command::RemoveMember { member: MemberId(1), force: false });
    let incarnation = fixture.view().meta().unwrap().unwrap().incarnation + 1;
    assert!(is_refused(&fixture.run(recover(9, incarnation))), "node 9 does not exist");
    assert_eq!(fixture.run(recover(2, incarnation)), Outcome::Done);
    let observe = |fixture: &Fixture| {
        let view = fixture.view();
        let removed = [1, 2, 3].map(|node| view.node(NodeId(node)).unwrap().unwrap().removed);
        let open = [1, 2, 3].map(|store| view.store(store_id(store)).unwrap().unwrap().open);
        let holders = [1, 2].map(|blob| view.holders(&digest(blob)).unwrap().len());
        let members = view.members().unwrap();
        let has_decommission = members.iter().any(|member| member.decommission.is_some());
        (removed, open, holders, members.iter().map(|member| member.state).collect::<Vec<_>>(), has_decommission)
    };
    let states = vec![MemberState::Joining, MemberState::Ready, MemberState::Joining];
    let expected = ([true, false, true], [false, true, false], [1, 0], states, false);
    assert_eq!(observe(&fixture), expected);
    invariants::check(fixture.database.read().unwrap(), false);
    assert!(is_refused(&fixture.run(recover(3, incarnation + 1))), "node 3 is no longer a member");
    let joined = fixture.run(admit("c", None, 33));
    assert_eq!(joined, Outcome::NodeAdmitted { node: NodeId(4), member: MemberId(3) });
    assert_eq!(fixture.run(recover(2, incarnation)), Outcome::Done, "recovery is idempotent");
    assert!(!fixture.view().node(NodeId(4)).unwrap().unwrap().removed, "a node that joined after the recovery is kept");
}

#[test]
fn prefix_scan_lists_exact_and_nested_repositories() {
    let mut fixture = Fixture::one_region();
    for name in ["tea", "team", "team-b", "team/api", "team/web", "teams"] {
        assert!(!is_refused(&fixture.put(put(name, 100, &[], &[]))), "{name}");
    }
    let list = |prefix: &str| {
        let (view, mut names) = (fixture.view(), Vec::<String>::new());
        while let Some(next) = view.next_repository_under(prefix, names.last().map(String::as_str)).unwrap() {
            names.push(next.to_string());
        }
        names
    };
    assert_eq!(list("team"), ["team", "team/api", "team/web"]);
    assert_eq!(list("team/api"), ["team/api"]);
    assert_eq!(list("").len(), 6);
    assert!(list("te").is_empty());
}

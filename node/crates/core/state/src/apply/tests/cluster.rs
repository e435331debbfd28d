//! Tests genesis, cluster time, request deduplication, membership and policies.

use domain::{ClusterId, Durability, JoinAttemptId, MemberId, NodeId, Revision};

use super::fixture::{Fixture, admit, digest, new_node, put, repo, store_id, tag};
use crate::command::{Command, NewNode, SetPolicy};
use crate::level::FORMAT_LEVEL;
use crate::outcome::{InvalidCommand, Outcome, Refusal};
use crate::rows::MemberState;

fn genesis() -> Command {
    Command::Genesis {
        cluster: ClusterId([9; 16]),
        mac_key: [8; 32],
        node: new_node("a"),
        durability: Durability::AtLeast(2),
        format_level: FORMAT_LEVEL,
        login: false,
    }
}

fn is_invalid(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Invalid { .. })
}

#[test]
fn commands_before_genesis_are_refused_and_not_recorded() {
    let mut fixture = Fixture::uninitialized();
    let early = fixture.proposal(Command::DeleteTag { repository: repo("a"), tag: tag("t"), precondition: None });
    assert_eq!(fixture.propose(&early).outcome, Outcome::Refused(Refusal::Uninitialized));
    assert!(fixture.view().meta().unwrap().is_none());
    fixture.run_ok(genesis());
    assert_eq!(fixture.propose(&early).outcome, Outcome::Refused(Refusal::UnknownRepository));
}

#[test]
fn genesis_creates_first_node_and_region_once() {
    let mut fixture = Fixture::uninitialized();
    let initial = fixture.proposal(genesis());
    assert_eq!(fixture.propose(&initial).outcome, Outcome::Done);
    let view = fixture.view();
    let meta = view.meta().unwrap().unwrap();
    assert_eq!((meta.cluster, meta.incarnation, meta.mac_key), (ClusterId([9; 16]), 1, [8; 32]));
    let member = view.member(MemberId(1)).unwrap().unwrap();
    assert_eq!((member.name.as_str(), member.state), ("a", MemberState::Ready));
    assert_eq!(view.node(NodeId(1)).unwrap().unwrap().member, MemberId(1));
    let (prefix, policy) = view.policy(&repo("any/thing")).unwrap();
    assert_eq!((prefix.as_str(), policy.durability), ("", Durability::AtLeast(2)));
    // A retry returns the recorded outcome, but a new request is refused.
    assert_eq!(fixture.propose(&initial).outcome, Outcome::Done);
    assert_eq!(fixture.run_refused(genesis()), Refusal::AlreadyInitialized);
}

#[test]
fn tick_advances_cluster_time_up_to_cap() {
    let mut fixture = Fixture::one_region();
    fixture.tick(10_000);
    fixture.tick(u64::MAX);
    assert_eq!(fixture.view().meta().unwrap().unwrap().cluster_time_ms, 130_000);
}

#[test]
fn retry_returns_original_response() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let first = fixture.proposal(Command::PutManifest(Box::new(put("r", 100, &[1], &["t"]))));
    let response = fixture.propose(&first);
    fixture.put_ok(put("r", 101, &[1], &["t"]));
    assert_eq!(fixture.propose(&first), response);
    assert_eq!(response.revision, Revision(fixture.index - 2));
    let now = fixture.view().tag(&repo("r"), &tag("t")).unwrap().unwrap();
    assert_eq!(now.digest, digest(101), "the retry must not move the tag");
}

#[test]
fn retry_returns_recorded_refusal() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let early = fixture.proposal(Command::PutManifest(Box::new(put("r", 100, &[2], &[]))));
    let refused = fixture.propose(&early);
    fixture.record("r", 2, 1);
    assert_eq!(fixture.propose(&early), refused, "the retry returns the recorded refusal");
    assert!(matches!(refused.outcome, Outcome::Refused(Refusal::UnknownDigests { .. })));
}

#[test]
fn requests_outside_dedup_window_are_refused_and_pruned() {
    let mut fixture = Fixture::one_region();
    let mut old = fixture.proposal(Command::SetCordoned { member: MemberId(1), cordoned: true });
    for _ in 0..12 {
        fixture.run_ok(Command::SetCordoned { member: MemberId(1), cordoned: false });
    }
    fixture.advance_time(10_000);
    let horizon = fixture.index;
    fixture.advance_time(110_000);
    assert_eq!(fixture.view().meta().unwrap().unwrap().dedup_horizon, Revision(1), "only Genesis is 120 s old");
    fixture.advance_time(20_000);
    assert_eq!(fixture.view().meta().unwrap().unwrap().dedup_horizon, Revision(horizon));
    assert_eq!(fixture.propose(&old).outcome, Outcome::Refused(Refusal::TooOld));
    old.as_of = Revision(horizon);
    assert_eq!(fixture.propose(&old).outcome, Outcome::Done);
    let expired_rows = |fixture: &Fixture| {
        use crate::table::read::ReadState;
        let rows = fixture.database.read().unwrap();
        let keys = rows
            .entries_with_prefix(&crate::table::space::root(crate::table::space::Space::Requests), None, 999)
            .unwrap();
        keys.iter().filter(|(key, _)| key[1..9] < horizon.to_be_bytes()[..]).count()
    };
    let mut remaining = expired_rows(&fixture);
    assert!(remaining > 4, "{remaining} rows to prune");
    while remaining > 0 {
        fixture.tick(0);
        assert_eq!(expired_rows(&fixture), remaining.saturating_sub(4));
        remaining = expired_rows(&fixture);
    }
}

#[test]
fn tick_with_different_hash_reports_divergence() {
    let mut fixture = Fixture::one_region();
    fixture.tick(1000);
    let (hash_index, hash) = fixture.view().recorded_hashes().unwrap().pop().unwrap();
    assert_eq!(hash_index, Revision(fixture.index));
    assert_eq!(hash, fixture.view().recompute_hash().unwrap());
    fixture.run_ok(Command::Tick { elapsed_ms: 1000, hash_index, hash });
    assert_eq!(fixture.last_changes.divergence, None);
    fixture.run_ok(Command::Tick { elapsed_ms: 1000, hash_index, hash: [1; 32] });
    let divergence = fixture.last_changes.divergence.unwrap();
    assert_eq!((divergence.index, divergence.ours, divergence.theirs), (hash_index, hash, [1; 32]));
}

#[test]
fn node_id_is_allocated_once_per_join_attempt() {
    let mut fixture = Fixture::one_region();
    let join = fixture.proposal(admit("b", None, 50));
    let admitted = Outcome::NodeAdmitted { node: NodeId(2), member: MemberId(2) };
    assert_eq!(fixture.propose(&join).outcome, admitted);
    assert_eq!(fixture.propose(&join).outcome, admitted);
    assert_eq!(fixture.run(admit("b", None, 50)), admitted, "a retried join gets the same ids");
    fixture.open(2, 2, 2);
    assert_eq!(fixture.run_refused(admit("b", None, 51)), InvalidCommand::MemberHasNode { node: NodeId(2) }.into());
    assert_eq!(
        fixture.run_refused(admit("b", Some(1), 52)),
        InvalidCommand::NodeNotInMember { node: NodeId(1) }.into()
    );
    let admitted = fixture.run(admit("b", Some(2), 53));
    assert_eq!(admitted, Outcome::NodeAdmitted { node: NodeId(3), member: MemberId(2) });
    let view = fixture.view();
    assert!(view.node(NodeId(2)).unwrap().unwrap().removed);
    assert_eq!(view.member(MemberId(2)).unwrap().unwrap().state, MemberState::Joining);
}

#[test]
fn resumed_join_updates_settings_and_leaves_no_stale_node() {
    let mut fixture = Fixture::one_region();
    let admitted = |node, member| Outcome::NodeAdmitted { node: NodeId(node), member: MemberId(member) };
    assert_eq!(fixture.run(admit("b", None, 50)), admitted(2, 2));
    let moved = NewNode {
        peer_address: "moved.example.com:1".to_owned(),
        public_url: "https://moved.example.com".to_owned(),
        ..new_node("b")
    };
    let format_level_max = FORMAT_LEVEL + 1;
    let retry = Command::AdmitNode {
        node: moved,
        replace: None,
        format_level_max,
        join_attempt: JoinAttemptId([50; 16]),
        witness: false,
        token: None,
    };
    assert_eq!(fixture.run(retry), admitted(2, 2));
    let (node, member) = (fixture.view().node(NodeId(2)).unwrap(), fixture.view().member(MemberId(2)).unwrap());
    let (node, member) = (node.unwrap(), member.unwrap());
    assert_eq!((node.peer_address.as_str(), node.format_level_max), ("moved.example.com:1", format_level_max));
    assert_eq!(member.public_url, "https://moved.example.com");
    // Retrying for a different region retires the first node id.
    assert_eq!(fixture.run(admit("c", None, 50)), admitted(3, 3));
    assert!(fixture.view().node(NodeId(2)).unwrap().unwrap().removed);
}

/// The node may have acknowledged entries before the wipe. Reusing its id with an empty log would lose them.
#[test]
fn node_wiped_during_join_gets_new_id() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(admit("b", None, 50));
    let admitted = fixture.run(admit("b", None, 51));
    assert_eq!(admitted, Outcome::NodeAdmitted { node: NodeId(3), member: MemberId(2) });
    assert!(fixture.view().node(NodeId(2)).unwrap().unwrap().removed);
    // Joining from the address of an active node does not replace that node.
    let same_address = Command::AdmitNode {
        node: NewNode { peer_address: "a.example.com:7001".to_owned(), ..new_node("c") },
        replace: None,
        format_level_max: FORMAT_LEVEL,
        join_attempt: JoinAttemptId([52; 16]),
        witness: false,
        token: None,
    };
    fixture.run_ok(same_address);
    assert!(!fixture.view().node(NodeId(1)).unwrap().unwrap().removed);
}

#[test]
fn reopening_store_fences_older_claims() {
    let mut fixture = Fixture::one_region();
    let old = fixture.claim(1);
    let outcome = fixture.open(1, 1, 1);
    assert_eq!(outcome, Outcome::StoreOpened { boot: domain::Boot(fixture.index) });
    assert_eq!(fixture.run_refused(Command::ReplicasStored { claim: old, replicas: vec![] }), Refusal::Fenced);
    assert_eq!(fixture.run_refused(Command::ReplicasLost { claim: old, replicas: vec![] }), Refusal::Fenced);
    assert_eq!(fixture.run_refused(Command::ReplicasDeleted { claim: old, replicas: vec![] }), Refusal::Fenced);
    let mut foreign = fixture.claim(1);
    foreign.node = NodeId(7);
    assert_eq!(fixture.run_refused(Command::ReplicasStored { claim: foreign, replicas: vec![] }), Refusal::Fenced);
    fixture.run_ok(Command::ReplicasStored { claim: fixture.claim(1), replicas: vec![] });
}

#[test]
fn new_store_closes_old_one_and_restarts_backfill() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    let old = fixture.claim(2);
    fixture.open(20, 2, 2);
    let view = fixture.view();
    assert!(!view.store(store_id(2)).unwrap().unwrap().open);
    let member = view.member(MemberId(2)).unwrap().unwrap();
    assert_eq!((member.state, member.backfill_blobs), (MemberState::Backfilling, 1));
    assert_eq!(view.holders(&digest(1)).unwrap().len(), 1, "replicas in a lost store do not count");
    assert_eq!(fixture.run_refused(Command::ReplicasStored { claim: old, replicas: vec![] }), Refusal::Fenced);
}

#[test]
fn open_store_validates_node_region_and_level() {
    let mut fixture = Fixture::three_regions();
    let open = |store: u8, node: u64, member: u32, level: u32| Command::OpenStore {
        store: store_id(store),
        node: NodeId(node),
        member: MemberId(member),
        format_level_max: level,
        bucket: None,
    };
    for command in [open(9, 9, 1, 2), open(9, 1, 2, 2), open(9, 1, 1, 1), open(2, 1, 1, 2)] {
        assert!(is_invalid(&fixture.run_refused(command)));
    }
}

#[test]
fn invalid_region_transitions_are_refused() {
    use MemberState::{Backfilling, Joining, Leaving, Ready};
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.run_ok(admit("b", None, 117));
    let set = |state| Command::SetMemberState { member: MemberId(2), state };
    for state in [Ready, Leaving] {
        assert!(is_invalid(&fixture.run_refused(set(state))));
    }
    fixture.run_ok(set(Joining));
    fixture.run_ok(set(Backfilling));
    assert!(is_invalid(&fixture.run_refused(set(Ready))), "one blob has not been scanned");
    fixture.run_ok(Command::AdvanceBackfill { member: MemberId(2), from: None });
    fixture.run_ok(set(Ready));
    for state in [Joining, Backfilling, Leaving] {
        assert!(is_invalid(&fixture.run_refused(set(state))));
    }
    assert!(is_invalid(&fixture.run_refused(Command::SetMemberState { member: MemberId(9), state: Ready })));
}

#[test]
fn only_closed_store_is_forgotten_in_steps() {
    let mut fixture = Fixture::three_regions();
    for number in 0..=255 {
        fixture.record("r", number, 1);
        fixture.replicate(2, &[number]);
    }
    let forget = || Command::ForgetStore { store: store_id(1) };
    assert!(is_invalid(&fixture.run_refused(forget())));
    fixture.run_ok(Command::RemoveMember { member: MemberId(1), force: true });
    assert_eq!(fixture.run(forget()), Outcome::StoreForgotten { done: false });
    assert_eq!(fixture.view().held_by(store_id(1), None, 999).unwrap().len(), 6);
    assert_eq!(fixture.run(forget()), Outcome::StoreForgotten { done: true });
    assert_eq!(fixture.run(forget()), Outcome::StoreForgotten { done: true });
    fixture.check_invariants();
}

#[test]
fn longest_policy_prefix_wins() {
    let mut fixture = Fixture::three_regions();
    let set = |prefix: &str, durability, sparse| {
        Command::SetPolicy(SetPolicy {
            remove: false,
            trash_ms: None,
            inherit: Default::default(),
            schema1: None,
            strict_residency: None,
            scan: None,
            expire: None,
            prefix: prefix.to_owned(),
            durability,
            sparse,
            immutable_tags: None,
            gc_grace_ms: None,
            placement: None,
            quota: None,
            retention: None,
        })
    };
    fixture.run_ok(set("team", Some(Durability::All), None));
    fixture.run_ok(set("team/api", None, Some(true)));
    let policy_for = |name: &str| fixture.view().policy(&repo(name)).unwrap();
    assert_eq!(policy_for("team/api/v2").0, "team/api");
    assert_eq!((policy_for("team/api").1.durability, policy_for("team/api").1.sparse), (Durability::All, true));
    assert_eq!(policy_for("team/apix").0, "team");
    assert_eq!(policy_for("teams").0, "");
    assert!(is_invalid(&fixture.run_refused(set("team/", None, None))));
    assert!(
        is_invalid(&fixture.run_refused(set("", Some(Durability::AtLeast(4)), None))),
        "three regions cannot hold four replicas"
    );
    fixture.run_ok(set("", Some(Durability::AtLeast(3)), None));
}

#[test]
fn excess_or_malformed_globs_are_refused() {
    let mut fixture = Fixture::one_region();
    let set = |globs: &[&str]| {
        Command::SetPolicy(SetPolicy {
            remove: false,
            trash_ms: None,
            inherit: Default::default(),
            schema1: None,
            strict_residency: None,
            scan: None,
            expire: None,
            prefix: "team".to_owned(),
            durability: None,
            sparse: None,
            immutable_tags: Some(globs.iter().map(|glob| (*glob).to_owned()).collect()),
            gc_grace_ms: None,
            placement: None,
            quota: None,
            retention: None,
        })
    };
    fixture.run_ok(set(&["v*"; 16]));
    for wrong in [&["v*"; 17][..], &["v*", ""], &["a/b"]] {
        assert!(is_invalid(&fixture.run_refused(set(wrong))), "{wrong:?}");
    }
    assert_eq!(fixture.view().policy(&repo("team")).unwrap().1.immutable_tags.len(), 16);
    fixture.run_ok(set(&[]));
    assert!(fixture.view().policy(&repo("team")).unwrap().1.immutable_tags.is_empty());
}

#[test]
fn cordon_and_peer_address_are_stored() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetCordoned { member: MemberId(1), cordoned: true });
    fixture.run_ok(Command::SetNodeAddress { node: NodeId(1), peer_address: "x.example.com:1".to_owned() });
    assert!(fixture.last_changes.cluster);
    let view = fixture.view();
    assert!(view.member(MemberId(1)).unwrap().unwrap().cordoned);
    assert_eq!(view.node(NodeId(1)).unwrap().unwrap().peer_address, "x.example.com:1");
    assert!(is_invalid(&fixture.run_refused(Command::SetNodeAddress { node: NodeId(9), peer_address: String::new() })));
}

#[test]
fn refusals_change_nothing_but_their_record() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    let rows = |fixture: &Fixture| {
        let all = fixture.database.read().unwrap().scan_all(crate::table::TABLE).unwrap();
        let relevant = all.map(Result::unwrap).filter(|(key, _)| ![2, 3, 6].contains(&key[0]));
        relevant.collect::<Vec<_>>()
    };
    let before = rows(&fixture);
    fixture.run_refused(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(9) });
    fixture.put_refused(put("r", 100, &[1], &["t"]));
    fixture.put_refused(put("r", 100, &[7], &["t"]));
    fixture.run_refused(Command::DeleteTag { repository: repo("r"), tag: tag("t"), precondition: None });
    fixture.run_refused(Command::RemoveMember { member: MemberId(9), force: false });
    fixture.run_refused(Command::AdvanceDecommission {
        member: MemberId(1),
        from: None,
        blobs: 9,
        unreachable: Vec::new(),
    });
    assert_eq!(rows(&fixture), before);
}

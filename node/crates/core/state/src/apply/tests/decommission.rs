//! Tests that decommissioning a region never loses a last replica.

use domain::{Digest, Durability, MemberId, NodeId, ReplicaId};

use super::backfill::{numbered_digest, record};
use super::fixture::{Fixture, admit, digest, put, repo, store_id};
use crate::command::{Command, ReplicaRef, SetPolicy};
use crate::outcome::{InvalidCommand, Outcome, Refusal};
use crate::rows::{Decommission, MemberState};
use crate::view::View;

const A: MemberId = MemberId(1);
const B: MemberId = MemberId(2);

fn leave(member: MemberId, force: bool) -> Command {
    Command::RemoveMember { member, force }
}

fn decommission(fixture: &Fixture) -> Option<Decommission> {
    fixture.view().member(A).unwrap().unwrap().decommission
}

fn cursor(fixture: &Fixture) -> Option<Digest> {
    decommission(fixture).expect("region a is being decommissioned").next
}

/// Advances the decommission by `blobs` blobs.
fn step(fixture: &mut Fixture, blobs: u32) -> Outcome {
    let from = cursor(fixture);
    fixture.run(Command::AdvanceDecommission { member: A, from, blobs, unreachable: Vec::new() })
}

/// Like `step`, with region `b` unreachable.
fn step_without_b(fixture: &mut Fixture, blobs: u32) -> Outcome {
    step_without(fixture, blobs, &[B])
}

fn step_without(fixture: &mut Fixture, blobs: u32, unreachable: &[MemberId]) -> Outcome {
    let from = cursor(fixture);
    fixture.run(Command::AdvanceDecommission { member: A, from, blobs, unreachable: unreachable.to_vec() })
}

fn aborted_on_last_replica(number: u8) -> Outcome {
    let bytes = super::fixture::size(&digest(number));
    Outcome::DecommissionAborted(Refusal::LastReplicas { count: 1, bytes, digests: vec![digest(number)] })
}

fn is_invalid(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::Invalid { .. })
}

fn is_removed(view: &View) -> bool {
    let state = view.member(A).unwrap().map(|member| member.state);
    let store = view.store(store_id(1)).unwrap().is_some_and(|store| store.open);
    state == Some(MemberState::Leaving) && view.node(NodeId(1)).unwrap().unwrap().removed && !store
}

/// Stores blobs 1 to 9 in `a` and `b`, and advances the decommission of `a` to blob 6.
fn halfway() -> Fixture {
    let mut fixture = Fixture::three_regions();
    for number in 1..=9 {
        fixture.record("r", number, 1);
        fixture.replicate(2, &[number]);
    }
    fixture.run_ok(leave(A, false));
    assert_eq!(step(&mut fixture, 5), Outcome::Done);
    assert_eq!(cursor(&fixture), Some(digest(6)));
    fixture
}

/// Advances two blobs at a time. Returns the last replica that blocks the scan, or `None` once the region is removed.
fn run_until_blocked(fixture: &mut Fixture) -> Option<Digest> {
    for _ in 0..20 {
        fixture.check_invariants();
        let before = cursor(fixture);
        assert_eq!(step(fixture, 2), Outcome::Done);
        if is_removed(&fixture.view()) {
            return None;
        }
        if cursor(fixture) == before {
            return before;
        }
    }
    panic!("the decommission did not finish");
}

fn lose(fixture: &mut Fixture, store: u8, number: u8) {
    let replica =
        fixture.view().replica_in(&digest(number), store_id(store)).unwrap().expect("the store holds the blob");
    let replicas = vec![ReplicaRef { digest: digest(number), replica }];
    fixture.run_ok(Command::ReplicasLost { claim: fixture.claim(store), replicas });
}

#[test]
fn region_without_last_replicas_is_removed() {
    let mut fixture = halfway();
    assert_eq!(
        fixture.view().member(A).unwrap().unwrap().state,
        MemberState::Ready,
        "the region serves until it is removed"
    );
    assert_eq!(run_until_blocked(&mut fixture), None);
    assert!(is_removed(&fixture.view()));
    assert_eq!(decommission(&fixture), None);
    assert_eq!(fixture.run(Command::ForgetStore { store: store_id(1) }), Outcome::StoreForgotten { done: true });
    let view = fixture.view();
    assert_eq!((view.member(A).unwrap(), view.store(store_id(1)).unwrap()), (None, None));
    fixture.check_invariants();
}

#[test]
fn durability_policy_blocks_removal_unless_forced() {
    let mut fixture = Fixture::three_regions();
    let team = |replicas| {
        let durability = Some(Durability::AtLeast(replicas));
        Command::SetPolicy(SetPolicy { durability, ..super::fixture::policy("team") })
    };
    fixture.run_ok(team(3));
    assert_eq!(
        fixture.run_refused(leave(A, false)),
        InvalidCommand::NotEnoughRegions { replicas: 3, regions: 2 }.into()
    );
    fixture.run_ok(team(2));
    fixture.run_ok(leave(A, false));
    fixture.run_ok(leave(A, true));
    // A forced removal ignores the policy, because the region may have been destroyed.
    fixture.run_ok(leave(B, true));
}

#[test]
fn last_replica_aborts_decommission_at_level_2() {
    let mut fixture = Fixture::three_regions_at(2);
    fixture.record("r", 1, 1);
    fixture.record("r", 2, 1);
    fixture.replicate(2, &[2]);
    fixture.run_ok(leave(A, false));
    assert_eq!(step(&mut fixture, 9), aborted_on_last_replica(1));
    assert_eq!(decommission(&fixture), None);
    assert_eq!(fixture.view().member(A).unwrap().unwrap().state, MemberState::Ready);
    fixture.replicate(3, &[1]);
    fixture.run_ok(leave(A, false));
    assert_eq!(step(&mut fixture, 9), Outcome::Done);
    assert!(is_removed(&fixture.view()));
    fixture.run_ok(leave(B, true));
    assert!(is_invalid(&fixture.run_refused(leave(MemberId(3), true))), "no other region is ready");
}

#[test]
#[ignore = "runs by area"]
fn step_size_is_capped() {
    let mut fixture = Fixture::three_regions();
    let blobs = 1_200;
    for number in 0..blobs {
        record(&mut fixture, number, 1);
        let replicas = vec![ReplicaRef { digest: numbered_digest(number), replica: ReplicaId([7; 16]) }];
        fixture.run_ok(Command::ReplicasStored { claim: fixture.claim(2), replicas });
    }
    fixture.run_ok(leave(A, false));
    for expected in [500, 1000] {
        assert_eq!(step(&mut fixture, u32::MAX), Outcome::Done);
        assert_eq!(cursor(&fixture), Some(numbered_digest(expected)));
    }
    assert_eq!(step(&mut fixture, u32::MAX), Outcome::Done);
    assert!(is_removed(&fixture.view()));
}

#[test]
fn stale_step_is_refused_and_repeated_request_keeps_cursor() {
    let mut fixture = halfway();
    fixture.run_ok(leave(A, false));
    assert_eq!(cursor(&fixture), Some(digest(6)), "a repeated request keeps the cursor");
    let stale = Command::AdvanceDecommission { member: A, from: None, blobs: 9, unreachable: Vec::new() };
    assert!(is_invalid(&fixture.run_refused(stale)));
    let other = Command::AdvanceDecommission { member: B, from: None, blobs: 9, unreachable: Vec::new() };
    assert!(is_invalid(&fixture.run_refused(other)));
    assert!(is_invalid(&fixture.run_refused(Command::RemoveMember { member: MemberId(9), force: false })));
}

#[test]
fn replica_loss_behind_cursor_rewinds_scan() {
    let mut fixture = halfway();
    lose(&mut fixture, 2, 3);
    assert_eq!(cursor(&fixture), Some(digest(3)));
    assert_eq!(run_until_blocked(&mut fixture), Some(digest(3)));

    // The decommission completes if another region fetches the blob.
    let mut fixture = halfway();
    lose(&mut fixture, 2, 3);
    fixture.replicate(3, &[3]);
    assert_eq!(run_until_blocked(&mut fixture), None);
}

/// An unreachable region may have been destroyed, so relying on its replicas could lose data.
#[test]
fn replicas_in_unreachable_region_do_not_count() {
    let mut fixture = halfway();
    assert_eq!(step_without_b(&mut fixture, 9), Outcome::Done);
    assert_eq!(cursor(&fixture), None, "the scan relied on region b and must restart");
    // Region `b` is reachable again but stays excluded, so `c` has to take over.
    assert_eq!(step(&mut fixture, 9), Outcome::Done);
    assert_eq!(cursor(&fixture), Some(digest(1)));
    assert_eq!(step_without(&mut fixture, 9, &[MemberId(3)]), Outcome::Done);
    let outcome = step(&mut fixture, 9);
    assert!(
        matches!(outcome, Outcome::DecommissionAborted(Refusal::LastReplicas { count: 9, .. })),
        "no region can take over: {outcome:?}"
    );

    let mut fixture = halfway();
    fixture.replicate(3, &[1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(step_without_b(&mut fixture, 2), Outcome::Done);
    lose(&mut fixture, 3, 1);
    assert_eq!(cursor(&fixture), None);
    step_without_b(&mut fixture, 2);
    assert_eq!(cursor(&fixture), Some(digest(1)));
    fixture.replicate(3, &[1]);
    while !is_removed(&fixture.view()) {
        assert_eq!(step_without_b(&mut fixture, 4), Outcome::Done);
    }
}

#[test]
fn decommission_requires_reachable_ready_region() {
    let mut fixture = Fixture::three_regions();
    fixture.run_ok(leave(MemberId(3), true));
    fixture.run_ok(leave(A, false));
    let outcome = step_without_b(&mut fixture, 9);
    assert!(matches!(&outcome, Outcome::DecommissionAborted(refusal) if is_invalid(refusal)), "{outcome:?}");
}

#[test]
fn blob_replicated_elsewhere_does_not_rewind_scan() {
    let mut fixture = halfway();
    fixture.replicate(3, &[3]);
    lose(&mut fixture, 2, 3);
    lose(&mut fixture, 1, 4);
    fixture.record("r", 5, 1);
    assert_eq!(cursor(&fixture), Some(digest(6)));
}

#[test]
fn push_to_leaving_region_rewinds_scan() {
    let mut fixture = Fixture::three_regions();
    for number in (1..=9).filter(|number| *number != 2) {
        fixture.record("r", number, 1);
        fixture.replicate(2, &[number]);
    }
    fixture.run_ok(leave(A, false));
    step(&mut fixture, 4);
    fixture.record("r", 2, 1);
    assert_eq!(cursor(&fixture), Some(digest(2)));
    assert_eq!(run_until_blocked(&mut fixture), Some(digest(2)));
}

#[test]
fn replica_found_in_leaving_region_rewinds_scan() {
    let mut fixture = halfway();
    lose(&mut fixture, 1, 3);
    lose(&mut fixture, 2, 3);
    assert_eq!(cursor(&fixture), Some(digest(6)), "no region holds the blob");
    fixture.replicate(1, &[3]);
    assert_eq!(run_until_blocked(&mut fixture), Some(digest(3)));
}

#[test]
fn blob_added_again_rewinds_scan() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.record("r", 2, 1);
    fixture.replicate(2, &[2]);
    fixture.run_ok(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) });
    fixture.run_ok(leave(A, false));
    assert_eq!(step(&mut fixture, 1), Outcome::Done, "the blob is unreferenced");
    fixture.run_ok(Command::MountBlob { from: None, to: repo("s"), digest: digest(1) });
    assert_eq!(run_until_blocked(&mut fixture), Some(digest(1)));
}

#[test]
fn closing_other_store_restarts_scan() {
    let close: [fn(&mut Fixture); 3] = [
        |fixture| drop(fixture.open(20, 2, 2)),
        |fixture| drop(fixture.run(admit("b", Some(2), 101))),
        |fixture| fixture.run_ok(leave(B, true)),
    ];
    for close in close {
        let mut fixture = halfway();
        close(&mut fixture);
        assert_eq!(decommission(&fixture), Some(Decommission::default()));
        assert_eq!(run_until_blocked(&mut fixture), Some(digest(1)));
    }
}

#[test]
fn reopening_store_of_leaving_region_restarts_scan() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.open(10, 1, 1);
    fixture.record("r", 2, 2);
    fixture.record("r", 3, 2);
    fixture.run_ok(leave(A, false));
    assert_eq!(step(&mut fixture, 2), Outcome::Done, "replicas in a lost store do not block a decommission");
    fixture.open(1, 1, 1);
    assert_eq!(run_until_blocked(&mut fixture), Some(digest(1)));
}

#[test]
fn decommission_blocks_second_decommission_and_rejoin() {
    let mut fixture = halfway();
    assert!(is_invalid(&fixture.run_refused(leave(B, false))));
    let replaced = admit("a", Some(1), 102);
    assert!(is_invalid(&fixture.run_refused(replaced)));
    // A forced removal is immediate, so the next decommission can start.
    fixture.run_ok(leave(A, true));
    assert_eq!(decommission(&fixture), None);
    assert!(is_removed(&fixture.view()));
    fixture.run_ok(leave(B, false));
}

#[test]
fn last_ready_region_cannot_be_removed() {
    let mut fixture = Fixture::one_region();
    for name in ["b", "c"] {
        fixture.run_ok(admit(name, None, name.as_bytes()[0]));
    }
    fixture.open(2, 2, 2);
    assert!(is_invalid(&fixture.run_refused(leave(A, false))));
    fixture.set_state(2, MemberState::Backfilling);
    fixture.set_state(2, MemberState::Ready);
    fixture.run_ok(leave(A, false));
    fixture.open(20, 2, 2);
    let outcome = step(&mut fixture, 9);
    assert!(matches!(&outcome, Outcome::DecommissionAborted(refusal) if is_invalid(refusal)), "{outcome:?}");
    assert_eq!(decommission(&fixture), None);
}

#[test]
fn leaving_region_does_not_count_for_durability() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.run_ok(leave(A, false));
    let refusal = fixture.put_refused(put("r", 100, &[1], &["t"]));
    assert_eq!(refusal, Refusal::NotYetDurable { digests: vec![digest(1)], have: 1, need: 2 });
    let three = Command::SetPolicy(SetPolicy {
        remove: false,
        trash_ms: None,
        inherit: Default::default(),
        schema1: None,
        strict_residency: None,
        scan: None,
        expire: None,
        prefix: String::new(),
        durability: Some(Durability::AtLeast(3)),
        sparse: None,
        immutable_tags: None,
        gc_grace_ms: None,
        placement: None,
        quota: None,
        retention: None,
    });
    assert!(is_invalid(&fixture.run_refused(three)), "only two regions remain");
    fixture.replicate(3, &[1]);
    fixture.put_ok(put("r", 100, &[1], &["t"]));
}

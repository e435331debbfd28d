//! Tests regions that share a bucket. They need only one replica, and take over the replicas of a region that leaves.

use domain::{Durability, MemberId, NodeId};

use super::fixture::{Fixture, admit, digest, is_refused, policy, put, store_id};
use super::placement::regions;
use crate::command::{Command, ReplicaRef, SetPolicy};
use crate::outcome::{InvalidCommand, Outcome, Refusal};
use crate::rows::{MemberState, ReplicaAccess};

/// Regions 1 and 2 share a bucket whose root is store 1. Region 3 has its own disk.
fn shared_bucket_fixture() -> Fixture {
    let mut fixture = Fixture::one_region();
    for (number, name, bucket) in [(2, "b", Some(1)), (3, "c", None)] {
        fixture.run_ok(admit(name, None, number));
        let opened = fixture.open_in(number, u64::from(number), u32::from(number), bucket);
        assert!(!is_refused(&opened), "{opened:?}");
        fixture.set_state(u32::from(number), MemberState::Backfilling);
        fixture.set_state(u32::from(number), MemberState::Ready);
    }
    fixture
}

fn set_durability(prefix: &str, durability: Durability) -> Command {
    Command::SetPolicy(SetPolicy { durability: Some(durability), ..policy(prefix) })
}

/// Returns the open stores that contain a replica of the blob.
fn stores(fixture: &Fixture, number: u8) -> Vec<u8> {
    let holders = fixture.view().holders(&digest(number)).unwrap();
    holders.iter().filter(|holder| holder.access == ReplicaAccess::Local).map(|holder| holder.store.0[0]).collect()
}

#[test]
fn shared_replica_serves_both_regions_and_counts_once() {
    let mut fixture = shared_bucket_fixture();
    fixture.record("r", 7, 1);
    assert_eq!((fixture.holder_members(7), fixture.backlog_members(7)), (vec![1, 2], vec![3]));
    let refused = fixture.put_refused(put("r", 100, &[7], &["t"]));
    assert_eq!(refused, Refusal::NotYetDurable { digests: vec![digest(7)], have: 1, need: 2 });
    let replicas = |replicas, regions| Refusal::from(InvalidCommand::NotEnoughRegions { replicas, regions });
    assert_eq!(
        fixture.run_refused(set_durability("", Durability::AtLeast(3))),
        replicas(3, 2),
        "there are only two failure domains"
    );
    fixture.run_ok(set_durability("local", Durability::Local));
    fixture.record("local", 8, 1);
    fixture.member = MemberId(2);
    fixture.put_ok(put("local", 101, &[8], &["t"]));
    fixture.replicate(3, &[7]);
    fixture.run_ok(set_durability("", Durability::All));
    fixture.put_ok(put("r", 100, &[7], &["t"]));
    fixture.check_invariants();
}

#[test]
fn duplicate_fetch_into_bucket_is_not_recorded() {
    let mut fixture = shared_bucket_fixture();
    fixture.record("r", 7, 3);
    assert_eq!(fixture.backlog_members(7), [1, 2], "both regions want the blob, because either may be down");
    fixture.replicate(2, &[7]);
    assert_eq!((fixture.holder_members(7), fixture.backlog_members(7)), (vec![1, 2, 3], vec![]));
    fixture.replicate(1, &[7]);
    assert_eq!(stores(&fixture, 7), [2, 3], "the duplicate is not recorded, so its node deletes it");
    // A pushed duplicate is recorded, because it may repair a corrupt replica.
    fixture.record("r", 7, 1);
    assert_eq!(stores(&fixture, 7), [1, 2, 3]);
    fixture.check_invariants();
}

#[test]
fn lost_replica_is_requeued_in_all_sharing_regions() {
    let mut fixture = shared_bucket_fixture();
    fixture.record("r", 7, 1);
    fixture.replicate(3, &[7]);
    let replica = fixture.view().replica_in(&digest(7), store_id(1)).unwrap().unwrap();
    let replicas = vec![ReplicaRef { digest: digest(7), replica }];
    fixture.run_ok(Command::ReplicasLost { claim: fixture.claim(2), replicas: replicas.clone() });
    assert_eq!(stores(&fixture, 7), [1, 3], "only a store's owner can report its replicas as lost");
    fixture.run_ok(Command::ReplicasLost { claim: fixture.claim(1), replicas });
    assert_eq!((fixture.holder_members(7), fixture.backlog_members(7)), (vec![3], vec![1, 2]));
    fixture.replicate(1, &[7]);
    assert_eq!(fixture.backlog_members(7), [0u32; 0]);
    fixture.check_invariants();
}

#[test]
fn replica_is_condemned_only_in_its_own_store() {
    let mut fixture = shared_bucket_fixture();
    fixture.set_grace(1_000);
    fixture.record("r", 7, 1);
    fixture.record("r", 8, 2);
    fixture.run_ok(Command::DeleteBlobEntry { repository: super::fixture::repo("r"), digest: digest(7) });
    fixture.advance_time(60_000);
    fixture.run_ok(Command::CollectGarbage { blob_entries: vec![], blobs: vec![digest(7)] });
    let condemned = |store| fixture.view().condemned(store_id(store), 9).unwrap().len();
    assert_eq!((condemned(1), condemned(2)), (1, 0));
    assert_eq!(fixture.holder_members(8), [1, 2]);
    fixture.check_invariants();
}

/// The region with the only replica is destroyed, but the bucket survives.
#[test]
fn orphaned_replicas_are_taken_over_before_store_is_forgotten() {
    let mut fixture = shared_bucket_fixture();
    fixture.record("r", 7, 1);
    fixture.record("r", 8, 1);
    fixture.run_ok(Command::RemoveMember { member: MemberId(1), force: true });
    assert_eq!(
        (fixture.holder_members(7), fixture.backlog_members(7)),
        (vec![2], vec![3]),
        "region 2 still reads the replica from the bucket"
    );
    let forget = || Command::ForgetStore { store: store_id(1) };
    assert!(!fixture.view().is_takeover_pending(store_id(1)).unwrap(), "the takeover has not been scheduled yet");
    assert_eq!(fixture.run(forget()), Outcome::StoreForgotten { done: false });
    assert_eq!((fixture.holder_members(7), fixture.backlog_members(7)), (vec![2], vec![2, 3]));
    assert!(fixture.view().is_takeover_pending(store_id(1)).unwrap());
    fixture.replicate(2, &[7]);
    assert_eq!(fixture.run(forget()), Outcome::StoreForgotten { done: false });
    assert_eq!(stores(&fixture, 7), [2]);
    // Blob 8 turns out to be missing from the bucket.
    let replica = fixture.view().replica_in(&digest(8), store_id(1)).unwrap().unwrap();
    fixture.run_ok(Command::ReplicasLost {
        claim: fixture.claim(2),
        replicas: vec![ReplicaRef { digest: digest(8), replica }],
    });
    assert_eq!(fixture.run(forget()), Outcome::StoreForgotten { done: true });
    assert!(fixture.view().member(MemberId(1)).unwrap().is_none());
    assert_eq!(
        (fixture.holder_members(8), fixture.backlog_members(8)),
        (vec![], vec![2, 3]),
        "the blob stays in the backlogs until it is pushed again"
    );
    fixture.check_invariants();
}

#[test]
fn store_is_kept_while_dependent_region_is_offline() {
    let mut fixture = shared_bucket_fixture();
    fixture.record("r", 7, 1);
    fixture.run_ok(Command::RemoveMember { member: MemberId(1), force: true });
    fixture.run_ok(admit("b", Some(2), 9));
    assert_eq!(fixture.holder_members(7), [0u32; 0]);
    assert_eq!(fixture.run(Command::ForgetStore { store: store_id(1) }), Outcome::StoreForgotten { done: false });
    assert!(fixture.view().is_takeover_pending(store_id(1)).unwrap());
    let node = fixture.view().nodes().unwrap().last().unwrap().id;
    assert!(node > NodeId(3));
    fixture.open_in(2, node.0, 2, Some(1));
    assert_eq!(fixture.holder_members(7), [2]);
}

#[test]
fn replica_read_by_target_region_is_kept() {
    let mut fixture = shared_bucket_fixture();
    fixture.set_placement("eu", regions(&[2]));
    fixture.record("eu/app", 7, 1);
    assert_eq!((stores(&fixture, 7), fixture.backlog_members(7)), (vec![1], vec![]));
    fixture.record("eu/app", 8, 3);
    assert_eq!(fixture.backlog_members(8), [2]);
    fixture.replicate(2, &[8]);
    fixture.release_surplus();
    assert_eq!(stores(&fixture, 7), [1]);
    assert_eq!(stores(&fixture, 8), [2]);
    fixture.check_invariants();
}

#[test]
fn shared_bucket_requires_level_7() {
    let mut fixture = Fixture::three_regions_at(6);
    let refused = Outcome::Refused(Refusal::LevelNotActive { needed: 7, active: 6 });
    assert_eq!(fixture.open_in(9, 2, 2, Some(1)), refused);
}

//! Tests the backfill of a new or wiped region, and its counters.

use domain::limits::DECOMMISSION_BLOBS_MAX;
use domain::{Algorithm, Blake3Root, Digest, MemberId, NodeId, ReplicaId};

use super::fixture::{Fixture, admit, digest, put, repo, store_id};
use crate::command::{Command, ReplicaRef};
use crate::outcome::Refusal;
use crate::rows::{Member, MemberState};

const B: MemberId = MemberId(2);

fn member(fixture: &Fixture) -> Member {
    fixture.view().member(B).unwrap().unwrap()
}

pub(super) fn numbered_digest(number: u32) -> Digest {
    let mut raw = [0; 32];
    raw[..4].copy_from_slice(&number.to_be_bytes());
    Digest::from_raw(Algorithm::Sha256, &raw).unwrap()
}

/// Creates one region with `blobs` blobs of 10 bytes, and a second region that has started its backfill.
fn backfilling_fixture(blobs: u32) -> Fixture {
    let mut fixture = Fixture::one_region();
    for number in 0..blobs {
        record(&mut fixture, number, 1);
    }
    fixture.run_ok(admit("b", None, 104));
    fixture.open(2, 2, 2);
    fixture.set_state(2, MemberState::Backfilling);
    fixture
}

pub(super) fn record(fixture: &mut Fixture, number: u32, store: u8) {
    let claim = fixture.claim(store);
    let mut replica = [0; 16];
    replica[..8].copy_from_slice(&fixture.index.to_be_bytes());
    fixture.run_ok(Command::RecordBlob {
        repository: repo("r"),
        digest: numbered_digest(number),
        size: 10,
        root: Blake3Root([1; 32]),
        claim,
        replica: ReplicaId(replica),
        is_repair: false,
    });
}

fn advance(fixture: &mut Fixture) {
    let from = member(fixture).backfill_cursor;
    fixture.run_ok(Command::AdvanceBackfill { member: B, from });
}

#[test]
fn joining_region_has_no_backlog() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(admit("b", None, 105));
    fixture.record("r", 1, 1);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (0, 0));
    let refused = fixture.run_refused(Command::AdvanceBackfill { member: B, from: None });
    assert!(matches!(refused, Refusal::Invalid { .. }));
    fixture.set_state(2, MemberState::Backfilling);
    assert_eq!((member(&fixture).backfill_blobs, member(&fixture).backfill_bytes), (1, 1001));
}

#[test]
#[ignore = "runs by area"]
fn cursor_advances_by_page_with_exact_counters() {
    let mut fixture = backfilling_fixture(1500);
    let progress = member(&fixture);
    assert_eq!((progress.backfill_blobs, progress.backfill_bytes, progress.backfill_blobs_total), (1500, 15_000, 1500));
    advance(&mut fixture);
    let progress = member(&fixture);
    assert_eq!(
        (progress.wanted_blobs, progress.wanted_bytes, progress.backfill_blobs, progress.backfill_bytes),
        (1000, 10_000, 500, 5000)
    );
    assert_eq!(progress.backfill_cursor, Some(numbered_digest(999)));
    let refusal = fixture.run_refused(Command::AdvanceBackfill { member: B, from: None });
    assert!(matches!(refusal, Refusal::Invalid { .. }), "a stale cursor must be refused");
    advance(&mut fixture);
    let progress = member(&fixture);
    assert_eq!((progress.wanted_blobs, progress.backfill_blobs, progress.backfill_bytes), (1500, 0, 0));
    fixture.set_state(2, MemberState::Ready);
    fixture.check_invariants();
}

/// Backfills and then decommissions a region. Returns the most row changes that any one command made.
fn largest_step(blobs: u32) -> u64 {
    let mut fixture = backfilling_fixture(blobs);
    for first in (0..blobs).step_by(100) {
        advance(&mut fixture);
        let replicas = (first..first + 100)
            .map(|number| ReplicaRef { digest: numbered_digest(number), replica: ReplicaId([2; 16]) });
        fixture.run_ok(Command::ReplicasStored { claim: fixture.claim(2), replicas: replicas.collect() });
    }
    fixture.set_state(2, MemberState::Ready);
    fixture.run_ok(Command::RemoveMember { member: B, force: false });
    for _ in 0..blobs {
        let Some(row) = fixture.view().member(B).unwrap() else { return fixture.changes_max };
        fixture.run_ok(match row.decommission {
            Some(progress) => Command::AdvanceDecommission {
                member: B,
                from: progress.next,
                blobs: DECOMMISSION_BLOBS_MAX as u32,
                unreachable: Vec::new(),
            },
            None if fixture.view().store(store_id(2)).unwrap().is_some() => Command::ForgetStore { store: store_id(2) },
            None => Command::RemoveMember { member: B, force: true },
        });
    }
    panic!("the region was never removed");
}

#[test]
#[ignore = "runs by area"]
fn join_and_decommission_steps_have_bounded_size() {
    assert_eq!(largest_step(2_000), largest_step(4_000));
}

#[test]
#[ignore = "runs by area"]
fn concurrent_pushes_and_gc_are_counted_once() {
    let mut fixture = backfilling_fixture(1200);
    advance(&mut fixture);
    // A new blob ahead of the cursor enters the backlog immediately, without counting as backfill work.
    record(&mut fixture, 5000, 1);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (1001, 200));
    // Uploading an unscanned blob again moves it from the backfill to the backlog.
    record(&mut fixture, 1100, 1);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (1002, 199));
    // Upload a blob to the backfilling region itself.
    record(&mut fixture, 1101, 2);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (1002, 198));
    // Garbage collect one blob on each side of the cursor.
    fixture.advance_time(1000);
    let blob_entries = vec![(repo("r"), numbered_digest(1102)), (repo("r"), numbered_digest(3))];
    fixture.set_grace(1000);
    fixture.run_ok(Command::CollectGarbage { blob_entries, blobs: Vec::new() });
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (1001, 197));
    fixture.check_invariants();
    advance(&mut fixture);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (1198, 0));
    fixture.check_invariants();
}

/// Blobs in the backlog may be lost and never arrive, so only the region's node can decide when to advance.
#[test]
#[ignore = "runs by area"]
fn cursor_advances_regardless_of_backlog_size() {
    let mut fixture = backfilling_fixture(1);
    for number in 1..=10_000 {
        record(&mut fixture, number, 1);
    }
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (10_000, 1));
    advance(&mut fixture);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_cursor), (10_001, Some(numbered_digest(999))));
}

#[test]
fn blob_fetched_elsewhere_waits_for_cursor() {
    let mut fixture = backfilling_fixture(10);
    fixture.run_ok(admit("c", None, 105));
    fixture.open(3, 3, 3);
    fixture.set_state(3, MemberState::Backfilling);
    let replicas = vec![ReplicaRef { digest: numbered_digest(5), replica: ReplicaId([5; 16]) }];
    fixture.run_ok(Command::ReplicasStored { claim: fixture.claim(3), replicas });
    fixture.run_ok(Command::AdvanceBackfill { member: MemberId(3), from: None });
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (0, 10));
    fixture.check_invariants();
    advance(&mut fixture);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (10, 0));
    fixture.check_invariants();
}

#[test]
fn blob_is_skipped_until_it_has_a_replica() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.record("r", 2, 3);
    // Lose the only replica of blob 1, and replace the node of region b.
    fixture.open(10, 1, 1);
    fixture.run_ok(admit("b", Some(2), 107));
    fixture.open(20, 4, 2);
    fixture.advance_time(1000);
    fixture.set_state(2, MemberState::Backfilling);
    let progress = member(&fixture);
    assert_eq!((progress.wanted_blobs, progress.backfill_blobs), (2, 1), "the existing backlog is kept");
    let held = fixture.claim(20);
    assert_eq!(held.node, NodeId(4));
    fixture.replicate(20, &[2]);
    fixture.run_ok(admit("d", None, 108));
    fixture.open(40, 5, 4);
    fixture.set_state(4, MemberState::Backfilling);
    fixture.run_ok(Command::AdvanceBackfill { member: MemberId(4), from: None });
    let d = fixture.view().member(MemberId(4)).unwrap().unwrap();
    assert_eq!((d.wanted_blobs, d.backfill_blobs), (1, 0), "only blob 2 can be fetched");
    fixture.set_state(4, MemberState::Ready);
    fixture.check_invariants();
    fixture.replicate(10, &[1]);
    assert!(fixture.view().is_wanted(MemberId(4), &digest(1)).unwrap());
    fixture.check_invariants();
}

#[test]
fn replacement_node_restores_replicas_of_reopened_store() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 2);
    fixture.record("r", 2, 1);
    fixture.run_ok(admit("b", Some(2), 109));
    assert!(fixture.view().holders(&digest(1)).unwrap().is_empty(), "the only replica is in the lost store");
    fixture.set_state(2, MemberState::Backfilling);
    advance(&mut fixture);
    fixture.open(2, 4, 2);
    assert_eq!(fixture.view().holders(&digest(1)).unwrap().len(), 1);
    advance(&mut fixture);
    fixture.replicate(2, &[2]);
    fixture.set_state(2, MemberState::Ready);
    assert_eq!(member(&fixture).wanted_blobs, 0);
    crate::view::invariants::check(fixture.database.read().unwrap(), true);
}

#[test]
fn blob_both_held_and_wanted_is_counted_once() {
    let mut fixture = Fixture::three_regions();
    for number in [1, 2, 3] {
        fixture.record("r", number, 1);
    }
    fixture.replicate(2, &[1]);
    fixture.run_ok(admit("b", Some(2), 109));
    fixture.set_state(2, MemberState::Backfilling);
    advance(&mut fixture);
    assert_eq!(member(&fixture).wanted_blobs, 3, "includes blob 1, because its store is closed");
    fixture.run_ok(admit("b", Some(4), 110));
    fixture.open(2, 5, 2);
    for number in [4, 5] {
        fixture.record("r", number, 1);
    }
    fixture.set_state(2, MemberState::Backfilling);
    assert_eq!((member(&fixture).wanted_blobs, member(&fixture).backfill_blobs), (3, 2));
    crate::view::invariants::check(fixture.database.read().unwrap(), true);
}

/// Region a's node is replaced but keeps its disk. Meanwhile, another backfill skips a blob that only this disk holds.
#[test]
fn reopened_store_requeues_skipped_blobs() {
    let mut fixture = Fixture::three_regions();
    for number in [1, 2] {
        fixture.record("r", number, 1);
    }
    fixture.replicate(2, &[2]);
    fixture.run_ok(admit("a", Some(1), 60));
    fixture.run_ok(admit("c", Some(3), 61));
    fixture.open(30, 5, 3);
    let c = MemberId(3);
    fixture.set_state(3, MemberState::Backfilling);
    fixture.run_ok(Command::AdvanceBackfill { member: c, from: None });
    fixture.set_state(3, MemberState::Ready);
    let wants = |fixture: &Fixture, number| fixture.view().is_wanted(c, &digest(number)).unwrap();
    // Region c keeps its backlog from before the replacement.
    assert!(wants(&fixture, 1) && wants(&fixture, 2));
    crate::view::invariants::check(fixture.database.read().unwrap(), true);

    // A region that joins now has no such rows.
    fixture.run_ok(admit("d", None, 62));
    fixture.open(40, 6, 4);
    let d = MemberId(4);
    fixture.set_state(4, MemberState::Backfilling);
    fixture.run_ok(Command::AdvanceBackfill { member: d, from: None });
    fixture.set_state(4, MemberState::Ready);
    assert!(!fixture.view().is_wanted(d, &digest(1)).unwrap(), "the blob has no replica to fetch");

    fixture.open(1, 4, 1);
    fixture.set_state(1, MemberState::Backfilling);
    let mut from = None;
    while fixture.view().member(MemberId(1)).unwrap().unwrap().backfill_blobs > 0 {
        fixture.run_ok(Command::AdvanceBackfill { member: MemberId(1), from });
        from = fixture.view().member(MemberId(1)).unwrap().unwrap().backfill_cursor;
        crate::view::invariants::check(fixture.database.read().unwrap(), true);
    }
    assert!(fixture.view().is_wanted(d, &digest(1)).unwrap(), "the only replica is available again");
}

#[test]
fn region_without_store_is_removed_in_steps() {
    let mut fixture = Fixture::one_region();
    for number in 0..1200 {
        record(&mut fixture, number, 1);
    }
    fixture.run_ok(admit("b", None, 110));
    fixture.set_state(2, MemberState::Backfilling);
    advance(&mut fixture);
    advance(&mut fixture);
    assert_eq!(member(&fixture).wanted_blobs, 1200);
    let leave = || Command::RemoveMember { member: B, force: true };
    fixture.run_ok(leave());
    assert_eq!(member(&fixture).wanted_blobs, 200);
    fixture.run_ok(leave());
    assert_eq!(fixture.view().member(B).unwrap(), None);
    fixture.check_invariants();
}

#[test]
fn backfill_after_node_replacement_misses_no_blob() {
    let mut fixture = Fixture::three_regions();
    for number in 1..=20 {
        fixture.record("r", number, 1);
        fixture.replicate(3, &[number]);
    }
    fixture.replicate(2, &[1, 2, 3]);
    fixture.run_ok(admit("b", Some(2), 111));
    assert_eq!(fixture.view().holders(&digest(1)).unwrap().len(), 2);
    fixture.record("r", 21, 1);
    fixture.replicate(3, &[21]);
    fixture.put_ok(put("r", 100, &[21], &[]));
    fixture.open(20, 4, 2);
    fixture.set_state(2, MemberState::Backfilling);
    let progress = member(&fixture);
    assert_eq!((progress.wanted_blobs, progress.backfill_blobs), (17, 4), "1, 2, 3 and 21 are neither held nor wanted");
    advance(&mut fixture);
    fixture.set_state(2, MemberState::Ready);
    assert_eq!(member(&fixture).wanted_blobs, 21);
    fixture.check_invariants();
}

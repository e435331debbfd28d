//! Tests that garbage collection deletes exactly the content that is unreferenced and past the grace period.

use domain::MemberId;

use super::fixture::{Fixture, admit, digest, policy, put, repo, store_id, tag};
use crate::command::{Command, SetPolicy};
use crate::outcome::InvalidCommand;

const GRACE_MS: u64 = 100_000;

fn three_regions() -> Fixture {
    let mut fixture = Fixture::three_regions();
    fixture.set_grace(GRACE_MS);
    fixture.turn_trash_off();
    fixture
}

fn one_region() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.set_grace(GRACE_MS);
    fixture.turn_trash_off();
    fixture
}

fn collect_entries(numbers: &[u8]) -> Command {
    let blob_entries = numbers.iter().map(|number| (repo("r"), digest(*number))).collect();
    Command::CollectGarbage { blob_entries, blobs: Vec::new() }
}

fn collect_blobs(numbers: &[u8]) -> Command {
    let blobs = numbers.iter().map(|number| digest(*number)).collect();
    Command::CollectGarbage { blob_entries: Vec::new(), blobs }
}

fn exists(fixture: &Fixture, number: u8) -> bool {
    fixture.view().blob(&digest(number)).unwrap().is_some()
}

#[test]
fn collecting_last_entry_deletes_blob_and_condemns_replicas() {
    let mut fixture = three_regions();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.advance_time(GRACE_MS - 1);
    fixture.run_ok(collect_entries(&[1]));
    assert!(exists(&fixture, 1), "the grace period has not elapsed");
    fixture.advance_time(1);
    fixture.run_ok(collect_entries(&[1]));
    assert!(!exists(&fixture, 1));
    let view = fixture.view();
    assert_eq!(view.blob_entry(&repo("r"), &digest(1)).unwrap(), None);
    for store in [1, 2] {
        assert_eq!(view.condemned(store_id(store), 9).unwrap()[0].index.0, fixture.index);
        assert_eq!(view.held_by(store_id(store), None, 9).unwrap(), []);
    }
    assert_eq!(view.condemned(store_id(3), 9).unwrap(), [], "region c never held it");
    assert_eq!(view.wanted(MemberId(3), None, 9).unwrap(), [], "the blob is removed from the backlog");
    assert_eq!(fixture.last_changes.condemned.len(), 2);
    // A later push re-creates the blob.
    fixture.record("r", 1, 3);
    assert!(exists(&fixture, 1));
    fixture.check_invariants();
}

#[test]
fn referenced_or_renewed_blobs_are_kept() {
    let mut fixture = one_region();
    for number in [1, 2, 3] {
        fixture.record("r", number, 1);
    }
    fixture.put_ok(put("r", 100, &[1], &[]));
    fixture.advance_time(GRACE_MS);
    fixture.run_ok(Command::MountBlob { from: None, to: repo("r"), digest: digest(2) });
    fixture.run_ok(collect_entries(&[1, 2, 3]));
    fixture.run_ok(collect_blobs(&[1, 2, 3]));
    assert_eq!([1, 2, 3].map(|number| exists(&fixture, number)), [true, true, false]);
    fixture.run_ok(Command::DeleteManifest { repository: repo("r"), digest: digest(100) });
    fixture.run_ok(collect_entries(&[1]));
    assert!(exists(&fixture, 1), "the grace period starts when the last manifest is deleted");
}

#[test]
fn deleting_an_entry_starts_new_grace_period() {
    let mut fixture = one_region();
    fixture.record("r", 1, 1);
    fixture.advance_time(GRACE_MS * 2);
    fixture.run_ok(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) });
    fixture.run_ok(collect_blobs(&[1]));
    assert!(exists(&fixture, 1));
    fixture.advance_time(GRACE_MS);
    fixture.run_ok(collect_blobs(&[1]));
    assert!(!exists(&fixture, 1));
}

#[test]
fn entry_in_other_repository_keeps_blob() {
    let mut fixture = one_region();
    fixture.record("r", 1, 1);
    fixture.record("other", 1, 1);
    fixture.put_ok(put("other", 100, &[1], &[]));
    fixture.advance_time(GRACE_MS);
    fixture.run_ok(collect_entries(&[1]));
    assert!(exists(&fixture, 1));
    assert_eq!(fixture.view().blob_entry(&repo("r"), &digest(1)).unwrap(), None);
}

#[test]
fn lost_store_keeps_condemned_rows_until_forgotten() {
    let mut fixture = three_regions();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.run_ok(admit("b", Some(2), 119));
    fixture.advance_time(GRACE_MS);
    fixture.run_ok(collect_entries(&[1]));
    assert_eq!(fixture.view().condemned(store_id(2), 9).unwrap().len(), 1);
    fixture.run_ok(Command::ForgetStore { store: store_id(2) });
    assert_eq!(fixture.view().condemned(store_id(2), 9).unwrap(), []);
}

#[test]
fn candidates_are_listed_oldest_first() {
    let mut fixture = one_region();
    fixture.record("r", 9, 1);
    fixture.advance_time(1000);
    fixture.record("r", 1, 1);
    fixture.record("r", 2, 1);
    fixture.put_ok(put("r", 100, &[2], &[]));
    fixture.advance_time(1000);
    fixture.record("r", 3, 1);
    fixture.run_ok(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(3) });
    let view = fixture.view();
    let candidates = view.gc_candidates(2000, 9).unwrap();
    assert_eq!(candidates.blob_entries, [(repo("r"), digest(9)), (repo("r"), digest(1))]);
    assert_eq!(candidates.blobs, []);
    assert_eq!(view.gc_candidates(2001, 1).unwrap().blob_entries.len(), 1);
    assert_eq!(view.gc_candidates(2001, 9).unwrap().blobs, [digest(3)]);
    assert_eq!(view.gc_candidates(0, 9).unwrap(), Default::default());
}

/// The grace period is replicated, so it does not depend on which node leads.
#[test]
fn grace_period_is_registry_wide() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.advance_time(GRACE_MS);
    fixture.run_ok(collect_entries(&[1]));
    assert!(exists(&fixture, 1), "the default grace period is 24 hours");
    fixture.set_grace(GRACE_MS);
    assert_eq!(fixture.view().meta().unwrap().unwrap().gc_grace_ms, GRACE_MS);
    fixture.run_ok(collect_entries(&[1]));
    assert!(!exists(&fixture, 1));
    let set = |prefix, grace_ms| Command::SetPolicy(SetPolicy { gc_grace_ms: Some(grace_ms), ..policy(prefix) });
    assert_eq!(fixture.run_refused(set("team", GRACE_MS)), InvalidCommand::GraceNotGlobal.into());
    assert_eq!(fixture.run_refused(set("", 999)), InvalidCommand::GraceTooShort { at_least_ms: 1000 }.into());
}

/// Short-lived tags, such as those from CI, must not leave rows behind forever.
#[test]
#[ignore = "runs by area"]
fn deleted_tag_history_is_pruned_after_grace_period() {
    let mut fixture = three_regions();
    let moves =
        |fixture: &Fixture, name: &str| fixture.view().tag_history(&repo("r"), &tag(name), 5_000).unwrap().len();
    let delete = |name: &str| Command::DeleteTag { repository: repo("r"), tag: tag(name), precondition: None };
    for number in [100, 101] {
        fixture.put_ok(put("r", number, &[], &["gone", "back", "long"]));
    }
    for number in 0..1_100_u16 {
        fixture.put_ok(put("r", 100 + u8::from(number % 2 == 1), &[], &["long"]));
    }
    fixture.advance_time(10);
    for name in ["gone", "back", "long"] {
        fixture.run_ok(delete(name));
    }
    fixture.advance_time(GRACE_MS - 1);
    fixture.put_ok(put("r", 100, &[], &["back"]));
    fixture.run_ok(collect_entries(&[]));
    assert_eq!(
        (moves(&fixture, "gone"), moves(&fixture, "back")),
        (3, 4),
        "the history is kept during the grace period"
    );
    let now_ms = |fixture: &Fixture| fixture.view().meta().unwrap().unwrap().cluster_time_ms;
    assert_eq!(fixture.view().gc_candidates(now_ms(&fixture) - GRACE_MS, 9).unwrap().tags, []);
    fixture.advance_time(1);
    assert_eq!(fixture.view().gc_candidates(now_ms(&fixture) + 1 - GRACE_MS, 9).unwrap().tags.len(), 3);
    fixture.check_invariants();
    fixture.run_ok(collect_entries(&[]));
    assert_eq!((moves(&fixture, "gone"), moves(&fixture, "back")), (0, 4));
    assert!((1..1000).contains(&moves(&fixture, "long")), "one command changes at most 1000 rows");
    fixture.check_invariants();
    fixture.run_ok(collect_entries(&[]));
    assert_eq!(moves(&fixture, "long"), 0);
    assert_eq!(fixture.view().gc_candidates(u64::MAX, 9).unwrap().tags, []);
    fixture.check_invariants();
}

//! Permanent deletions under a byte quota.

use super::*;
use crate::apply::tests::fixture::size;
use crate::level::{NAMESPACES_LEVEL, OWNERSHIP_LEVEL};
use crate::outcome::Refusal;
use crate::rows::{Placement, Quota};

fn limit(bytes: u64) -> SetPolicy {
    SetPolicy { quota: Some(Quota { bytes: Some(bytes), ..Quota::default() }), ..policy("r") }
}

fn used(fixture: &Fixture) -> u64 {
    fixture.assert_invariants();
    fixture.view().quotas().unwrap()[0].1.used.bytes
}

/// Blob 1 is still in use. Blob 2 belonged only to the deleted manifest 102.
fn after_deletion(level: u32) -> Fixture {
    let mut fixture = Fixture::initialized_at(level);
    fixture.open(1, 1, 1);
    fixture.set_grace(GRACE_MS);
    fixture.set(limit(1_000_000));
    (1..=2).for_each(|blob| fixture.record("r", blob, 1));
    fixture.put_ok(put("r", 101, &[1], &["v1"]));
    fixture.put_ok(put("r", 102, &[1, 2], &["v2"]));
    fixture.run_ok(delete_manifest(102));
    fixture
}

#[test]
fn deletion_frees_unshared_layers_from_level_16_on() {
    let [before, since] = [NAMESPACES_LEVEL - 1, NAMESPACES_LEVEL].map(|level| used(&after_deletion(level)));
    assert_eq!(before - since, size(&digest(2)));
}

#[test]
fn running_push_gets_a_freed_layer_back_if_it_fits() {
    let mut fixture = after_deletion(NAMESPACES_LEVEL);
    let push = put("r", 103, &[2], &["v3"]);
    let needed = used(&fixture) + size(&digest(2)) + push.body.len() as u64;
    fixture.set(limit(needed - 1));
    assert!(matches!(fixture.put_refused(push.clone()), Refusal::QuotaExceeded { .. }));
    fixture.set(limit(needed));
    fixture.put_ok(push);
    fixture.age(2 * GRACE_MS);
    assert_eq!(used(&fixture), needed);
}

#[test]
fn freed_layer_is_collected_after_the_grace_period() {
    let mut fixture = after_deletion(NAMESPACES_LEVEL);
    fixture.age(GRACE_MS / 2);
    assert_eq!(fixture.stored_blobs(), [1, 2]);
    fixture.age(GRACE_MS);
    assert_eq!(fixture.stored_blobs(), [1]);
    assert_eq!(fixture.view().blob_entry(&repo("r"), &digest(2)).unwrap(), None);
}

#[test]
fn freed_layer_that_a_client_deletes_cannot_return() {
    let mut fixture = after_deletion(NAMESPACES_LEVEL);
    fixture.run_ok(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(2) });
    assert!(matches!(fixture.put_refused(put("r", 103, &[2], &[])), Refusal::UnknownDigests { .. }));
}

/// The quota fits two layers. Blob 3 has taken the quota of blob 2 in another repository, and was deleted too.
fn after_reuse() -> Fixture {
    let mut fixture = after_deletion(NAMESPACES_LEVEL);
    fixture.set(limit(2_500));
    fixture.record("r/other", 3, 1);
    fixture.put_ok(put("r/other", 103, &[3], &[]));
    fixture.run_ok(Command::DeleteManifest { repository: repo("r/other"), digest: digest(103) });
    fixture.assert_invariants();
    fixture
}

#[test]
fn freed_layer_must_be_uploaded_again_once_its_quota_was_reused() {
    for sparse in [false, true] {
        let mut fixture = after_reuse();
        fixture.set(SetPolicy { sparse: Some(sparse), ..policy("r") });
        let before = used(&fixture);
        let push = put("r", 102, &[1, 2], &["v2"]);
        assert_eq!(fixture.put_refused(push.clone()), Refusal::UnknownDigests { digests: vec![digest(2)] });
        fixture.record("r", 2, 1);
        fixture.put_ok(push);
        assert_eq!(used(&fixture) - before, size(&digest(2)) + size(&digest(102)));
    }
}

#[test]
fn nested_quota_does_not_bring_a_freed_layer_back() {
    let mut fixture = after_reuse();
    fixture.set(SetPolicy { quota: limit(1_000_000).quota, ..policy("r/other") });
    assert!(matches!(fixture.put_refused(put("r/other", 103, &[3], &[])), Refusal::UnknownDigests { .. }));
}

#[test]
fn running_pushes_are_protected_again_after_garbage_collection() {
    let mut fixture = after_reuse();
    fixture.advance_time(2 * GRACE_MS);
    // A blob can be collected before its hidden entry.
    fixture.run_ok(Command::CollectGarbage { blob_entries: Vec::new(), blobs: vec![digest(2), digest(3)] });
    assert_eq!(fixture.stored_blobs(), [1]);
    fixture.age(GRACE_MS);
    fixture.run_ok(delete_manifest(101));
    fixture.put_ok(put("r", 104, &[1], &[]));
}

/// Proposes every stored blob, as a leader with an outdated view might.
fn collect_early(fixture: &mut Fixture) {
    let mut blobs = fixture.view().surplus_blobs(99).unwrap();
    blobs.extend(fixture.stored_blobs().into_iter().map(digest));
    fixture.run_ok(Command::CollectGarbage { blob_entries: Vec::new(), blobs });
    fixture.assert_invariants();
}

/// Pushes and deletes the blobs 1 to 5, under a quota that fits two.
fn after_churn(level: u32, delete: impl Fn(&mut Fixture, u8)) -> Fixture {
    let mut fixture = Fixture::initialized_at(level);
    fixture.open(1, 1, 1);
    fixture.set_grace(GRACE_MS);
    fixture.set(limit(2_500));
    for blob in 1..=5 {
        fixture.record("r", blob, 1);
        fixture.put_ok(put("r", 100 + blob, &[blob], &[]));
        delete(&mut fixture, blob);
    }
    fixture
}

fn delete_image(fixture: &mut Fixture, blob: u8) {
    fixture.run_ok(delete_manifest(100 + blob));
}

#[test]
fn deleted_blobs_stay_within_the_quota_however_they_are_deleted() {
    let deletions: [fn(&mut Fixture, u8); 3] = [
        delete_image,
        |fixture, _| drop(fixture.trash_report(whole(TrashAction::Delete))),
        |fixture, blob| {
            delete_image(fixture, blob);
            fixture.run_ok(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(blob) });
        },
    ];
    for delete in deletions {
        let mut fixture = after_churn(OWNERSHIP_LEVEL, delete);
        assert_eq!(fixture.view().deleted_bytes("r").unwrap(), 5_015);
        collect_early(&mut fixture);
        assert_eq!(fixture.stored_blobs(), [4, 5]);
        assert_eq!(fixture.view().deleted_bytes("").unwrap(), 2_009);
    }
}

#[test]
fn deleted_blobs_keep_their_grace_period_below_level_18() {
    let mut fixture = after_churn(OWNERSHIP_LEVEL - 1, delete_image);
    collect_early(&mut fixture);
    assert_eq!(fixture.stored_blobs(), [1, 2, 3, 4, 5]);
}

#[test]
fn running_push_can_use_the_deleted_blobs_that_remain() {
    let mut fixture = after_churn(OWNERSHIP_LEVEL, delete_image);
    collect_early(&mut fixture);
    fixture.put_ok(put("r", 110, &[4], &[]));
    assert_eq!(fixture.view().deleted_bytes("r").unwrap(), size(&digest(5)));
}

#[test]
fn deleted_blob_stays_for_the_running_push_of_another_team() {
    let mut fixture = after_churn(OWNERSHIP_LEVEL, |fixture, blob| {
        if blob == 1 {
            fixture.set(SetPolicy { quota: limit(1_000_000).quota, ..policy("other") });
            fixture.record("other", 1, 1);
            fixture.put_ok(put("other", 101, &[1], &[]));
            fixture.run_ok(Command::DeleteManifest { repository: repo("other"), digest: digest(101) });
        }
        delete_image(fixture, blob);
    });
    collect_early(&mut fixture);
    assert_eq!(fixture.stored_blobs(), [1, 5]);
    fixture.put_ok(put("other", 110, &[1], &[]));
}

#[test]
fn deleted_blob_outside_a_strict_placement_is_collected_immediately() {
    for (region, expected) in [(1, vec![1]), (2, vec![])] {
        let mut fixture = Fixture::three_regions();
        fixture.record("r", 1, 1);
        fixture.run_ok(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) });
        let placement = Some(Placement::Regions([domain::RegionId(region)].into()));
        fixture.set(SetPolicy { placement, strict_residency: Some(true), ..policy("r") });
        assert_eq!(fixture.view().surplus_blobs(9).unwrap().is_empty(), region == 1);
        collect_early(&mut fixture);
        assert_eq!(fixture.stored_blobs(), expected);
    }
}

//! Deleting, restoring and purging single images.

use super::*;
use crate::command::ExpireRequest;
use crate::outcome::Refusal;
use crate::rows::Retention;
use crate::rows::TrashAction::{Delete, Purge, Restore};

#[test]
fn image_is_restored_whole_after_the_grace_period() {
    let mut fixture = signed_image();
    let content = |fixture: &Fixture| {
        let (view, name) = (fixture.view(), repo("r"));
        let referrers = Vec::from_iter(view.referrers(&name, &digest(110), None).unwrap().map(Result::unwrap));
        let bodies = SIGNED.map(|number| view.manifest_body(&name, &digest(number)).unwrap());
        let pushed_at_ms = view.manifest(&name, &digest(110)).unwrap().unwrap().pushed_at_ms;
        (
            referrers,
            bodies,
            pushed_at_ms,
            view.blob_entries(&name, None, 9).unwrap(),
            fixture.target_of(&signature_tag()),
        )
    };
    let before = content(&fixture);
    fixture.trash_report(image(Delete, "v1"));
    fixture.age(3 * GRACE_MS);
    assert_eq!((fixture.live_manifests(), fixture.listed_trash()), (vec![], vec![(110, 5)]));
    fixture.trash_report(image(Restore, "v1"));
    assert_eq!((content(&fixture), fixture.listed_trash()), (before, vec![]));
}

#[test]
fn parts_that_a_client_deleted_separately_are_restored() {
    for order in [SIGNED, [130, 120, 110, 102, 101]] {
        let mut fixture = signed_image();
        fixture.run_ok(Command::DeleteTag { repository: repo("r"), tag: tag("v1"), precondition: None });
        order.into_iter().for_each(|number| fixture.run_ok(delete_manifest(number)));
        fixture.run_ok(Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) });
        fixture.age(3 * GRACE_MS);
        assert_eq!(fixture.trash_report(image(Restore, "v1")).tags.names, [signature_tag(), "v1".to_owned()]);
        assert_eq!((fixture.live_manifests(), fixture.stored_blobs()), (SIGNED.to_vec(), vec![1, 2, 3, 4]));
    }
}

#[test]
fn parts_that_retention_removed_since_are_restored() {
    let mut fixture = signed_image();
    fixture
        .set(SetPolicy { retention: Some(Retention { untagged_ms: Some(1), ..Retention::default() }), ..policy("") });
    fixture.run_ok(delete_manifest(110));
    for _ in 0..3 {
        fixture.age(2 * GRACE_MS);
        let tags = fixture.view().tags(&repo("r"), None, 9).unwrap().into_iter().map(|(tag, row)| (tag, row.revision));
        let (tags, untagged) = (tags.collect(), SIGNED.map(digest).to_vec());
        fixture.run_ok(Command::Expire(ExpireRequest { repository: repo("r"), newest: vec![], tags, untagged }));
    }
    assert!(fixture.live_manifests().is_empty());
    fixture.trash_report(image(Restore, "v1"));
    assert_eq!((fixture.live_manifests(), fixture.target_of(&signature_tag())), (SIGNED.to_vec(), Some(130)));
}

#[test]
fn restore_never_overwrites_a_newer_tag() {
    for restore in [image(Restore, "v1"), whole(Restore)] {
        let mut fixture = signed_image();
        fixture.trash_report(image(Delete, "v1"));
        fixture.put_ok(put("r", 140, &[], &["v1"]));
        let report = fixture.trash_report(restore);
        assert_eq!((report.manifests, report.skipped.count, fixture.target_of("v1")), (5, 1, Some(140)));
    }
}

#[test]
fn tag_that_was_deleted_twice_returns_to_its_last_image() {
    for restore in [image(Restore, "v1"), whole(Restore)] {
        let mut fixture = signed_image();
        fixture.trash_report(image(Delete, "v1"));
        fixture.put_ok(put("r", 140, &[], &["v1"]));
        fixture.trash_report(image(Delete, "v1"));
        fixture.trash_report(restore);
        assert_eq!(fixture.target_of("v1"), Some(140));
    }
}

#[test]
fn restore_reports_permanently_deleted_children() {
    let mut fixture = signed_image();
    fixture.run_ok(delete_manifest(110));
    fixture.set(SetPolicy { trash_ms: Some(0), ..policy("r") });
    fixture.run_ok(delete_manifest(101));
    assert_eq!(fixture.trash_report(image(Restore, "v1")).missing, 1);
}

#[test]
fn deletion_keeps_parts_that_other_images_use() {
    let mut fixture = signed_image();
    fixture.put_ok(index(111, &[101], &["v2"]));
    fixture.put_ok(put("r", 102, &[2], &["arm"]));
    assert_eq!(fixture.run_refused(image(Delete, "arm")), Refusal::Referenced);
    fixture.trash_report(image(Delete, "v1"));
    assert_eq!(fixture.live_manifests(), [101, 102, 111]);
}

#[test]
fn trashed_blob_cannot_be_read_or_mounted() {
    let mut fixture = signed_image();
    fixture.trash_report(image(Delete, "v1"));
    assert_eq!(fixture.view().blob_entry(&repo("r"), &digest(1)).unwrap(), None);
    let unknown = Refusal::UnknownDigests { digests: vec![digest(1)] };
    for from in [None, Some(repo("r"))] {
        assert_eq!(fixture.run_refused(Command::MountBlob { from, to: repo("other"), digest: digest(1) }), unknown);
    }
    assert_eq!(fixture.put_refused(put("other", 140, &[1], &[])), unknown);
}

#[test]
fn push_may_use_a_layer_that_was_trashed_meanwhile() {
    let mut fixture = signed_image();
    fixture.trash_report(image(Delete, "v1"));
    fixture.put_ok(put("r", 140, &[1], &["v2"]));
    fixture.trash_report(image(Purge, "v1"));
    assert!(fixture.view().blob_entry(&repo("r"), &digest(1)).unwrap().unwrap().present);
    assert_eq!(fixture.stored_blobs(), [1]);
}

#[test]
fn pushing_an_image_again_removes_it_from_the_trash() {
    let mut fixture = signed_image();
    fixture.run_ok(delete_manifest(110));
    fixture.put_ok(index(110, &[101, 102], &["v1"]));
    assert_eq!(fixture.run_refused(image(Purge, "v1")), Refusal::UnknownManifest);
}

#[test]
fn purge_frees_only_unshared_blobs() {
    for delete in [image(Delete, "v1"), delete_manifest(110), whole(Delete)] {
        let mut fixture = signed_image();
        fixture.record("other", 2, 1);
        fixture.run_ok(delete);
        assert_eq!(fixture.trash_report(image(Purge, "v1")).manifests, 5);
        assert_eq!(
            (fixture.stored_blobs(), fixture.live_manifests(), fixture.listed_trash()),
            (vec![2], vec![], vec![])
        );
    }
}

#[test]
fn purge_keeps_parts_of_other_trashed_images() {
    let mut fixture = signed_image();
    fixture.put_ok(index(111, &[101], &["v2"]));
    fixture.trash_report(whole(Delete));
    fixture.trash_report(image(Purge, "v1"));
    fixture.trash_report(image(Restore, "v2"));
    assert_eq!(fixture.live_manifests(), [101, 111]);
}

#[test]
fn purge_keeps_a_child_that_was_pushed_after_the_deletion() {
    let mut fixture = signed_image();
    fixture.run_ok(delete_manifest(110));
    fixture.put_ok(put("r", 101, &[1], &[]));
    fixture.trash_report(whole(Purge));
    assert_eq!(fixture.live_manifests(), [101]);
}

#[test]
fn entry_expires_only_after_its_full_period() {
    let mut fixture = signed_image();
    fixture.trash_report(image(Delete, "v1"));
    fixture.set(SetPolicy { trash_ms: Some(0), ..policy("") });
    // The first tick may cover time before the deletion.
    fixture.age(PERIOD_MS);
    assert_eq!(fixture.listed_trash().len(), 1);
    fixture.age(GRACE_MS);
    assert_eq!(fixture.run_refused(image(Restore, "v1")), Refusal::UnknownManifest);
    fixture.age(GRACE_MS);
    assert!(fixture.stored_blobs().is_empty());
}

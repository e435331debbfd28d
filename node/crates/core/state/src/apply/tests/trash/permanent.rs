//! Deletions while the trash is off: clients lose the layers at once, and a purge deletes them.

use super::*;
use crate::outcome::Refusal;
use crate::rows::TrashAction::{Delete, Purge, Restore};

fn without_trash() -> Fixture {
    let mut fixture = signed_image();
    fixture.set(SetPolicy { trash_ms: Some(0), ..policy("") });
    fixture
}

fn by_digest(action: TrashAction, number: u8) -> Command {
    let reference = Reference::Digest(digest(number));
    Command::Trash(TrashChange::Image { action, repository: repo("r"), reference, since: None })
}

#[test]
fn deleted_layers_cannot_be_read_or_mounted() {
    for deletion in [image(Delete, "v1"), delete_manifest(101), whole(Delete)] {
        let mut fixture = without_trash();
        fixture.run_ok(deletion);
        assert!(!fixture.view().contains_blob(&repo("r"), &digest(1)).unwrap());
        fixture.run_refused(Command::MountBlob { from: Some(repo("r")), to: repo("other"), digest: digest(1) });
    }
}

#[test]
fn running_push_can_use_a_deleted_layer_until_it_is_purged() {
    let mut fixture = without_trash();
    fixture.record("other", 2, 1);
    fixture.trash_report(image(Delete, "v1"));
    fixture.put_ok(put("r", 140, &[1], &["v2"]));
    fixture.trash_report(image(Purge, "v1"));
    assert_eq!(fixture.stored_blobs(), [1, 2]);
    assert_eq!(fixture.put_refused(put("r", 141, &[2], &[])), Refusal::UnknownDigests { digests: vec![digest(2)] });
}

#[test]
fn purge_deletes_every_part_however_the_image_was_deleted() {
    for deletion in [image(Delete, "v1"), delete_manifest(110)] {
        for purge in [image(Purge, "v1"), by_digest(Purge, 110), whole(Purge)] {
            let mut fixture = without_trash();
            fixture.run_ok(deletion.clone());
            assert_eq!(fixture.run_refused(image(Restore, "v1")), Refusal::UnknownManifest);
            assert_eq!(fixture.trash_report(purge.clone()).manifests, 5, "{deletion:?}, {purge:?}");
            assert_eq!((fixture.stored_blobs(), fixture.live_manifests()), (vec![], vec![]));
            assert_eq!(fixture.run_refused(purge), Refusal::UnknownManifest);
        }
    }
}

#[test]
fn purge_finds_a_deleted_image_whose_tag_was_pushed_again() {
    let mut fixture = without_trash();
    fixture.trash_report(image(Delete, "v1"));
    fixture.image("r", 109, &["v1"]);
    fixture.trash_report(image(Purge, "v1"));
    assert_eq!((fixture.stored_blobs(), fixture.target_of("v1")), (vec![9], Some(109)));
}

#[test]
fn purge_spares_an_image_that_was_pushed_again() {
    let mut fixture = without_trash();
    fixture.run_ok(delete_manifest(110));
    fixture.put_ok(index(110, &[101, 102], &["v1"]));
    assert_eq!(fixture.run_refused(whole(Purge)), Refusal::UnknownManifest);
}

#[test]
fn large_repository_is_purged_in_steps() {
    let mut fixture = without_trash();
    for number in 131..=255 {
        fixture.put_ok(put("r", number, &[1, 2, 3, 4], &[]));
    }
    let run_job = |fixture: &mut Fixture, action| {
        assert!(fixture.trash_report(whole(action)).job.is_some());
        (0..4).for_each(|_| fixture.run_ok(Command::Trash(TrashChange::Advance(repo("r")))));
    };
    run_job(&mut fixture, Delete);
    assert_eq!(fixture.view().preview_trash_job(Purge, &repo("r"), None).unwrap().unwrap().manifests, 130);
    run_job(&mut fixture, Purge);
    assert!(fixture.stored_blobs().is_empty());
    assert_eq!(fixture.run_refused(whole(Purge)), Refusal::UnknownManifest);
}

#[test]
fn record_of_a_deletion_ends_with_the_grace_period() {
    let mut fixture = without_trash();
    fixture.trash_report(image(Delete, "v1"));
    fixture.age(GRACE_MS / 2);
    assert_eq!(fixture.view().gc_candidates(u64::MAX, 99).unwrap().manifests.len(), 5);
    fixture.age(GRACE_MS);
    assert!(fixture.view().gc_candidates(u64::MAX, 99).unwrap().is_empty());
}

#[test]
fn blob_that_a_client_deletes_is_unknown_with_and_without_a_trash() {
    for mut fixture in [signed_image(), without_trash()] {
        let deletion = Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) };
        let unknown = Refusal::UnknownDigests { digests: vec![digest(1)] };
        for _ in 0..2 {
            fixture.image("r", 101, &[]);
            fixture.run_ok(delete_manifest(101));
            fixture.run_ok(deletion.clone());
            assert_eq!(fixture.run_refused(deletion.clone()), unknown);
            assert_eq!(fixture.put_refused(put("r", 140, &[1], &[])), unknown);
            fixture.assert_invariants();
        }
    }
}

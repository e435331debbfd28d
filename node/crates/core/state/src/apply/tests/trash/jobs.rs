//! Deleting, restoring and purging whole repositories.

use super::*;
use crate::apply::tag_rank::last_push;
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::Quota;
use crate::rows::TrashAction::{Delete, Purge, Restore};
use crate::view::TrashJob;

/// Adds 1,000 tags to `signed_image`, which takes three steps.
fn large_repository() -> Fixture {
    let mut fixture = signed_image();
    for batch in 0..100 {
        let tags = (0..10).map(|number| tag(&format!("t{batch:02}{number}"))).collect();
        fixture.put_ok(PutManifest { tags, ..put("r", 150 + batch % 50, &[1], &[]) });
    }
    fixture
}

fn finish(fixture: &mut Fixture) -> TrashJob {
    let started = fixture.view().trash_jobs().unwrap()[0].start.revision;
    (0..5).for_each(|_| fixture.run_ok(Command::Trash(TrashChange::Advance(repo("r")))));
    fixture.assert_invariants();
    fixture.view().trash_job(&repo("r"), started).unwrap().filter(|job| !job.is_running).unwrap()
}

#[test]
#[ignore = "runs by area"]
fn jobs_do_what_their_preview_says_in_bounded_steps() {
    let mut fixture = large_repository();
    for action in [Delete, Restore, Delete, Purge] {
        let preview = fixture.view().preview_trash_job(action, &repo("r"), None).unwrap().unwrap();
        fixture.trash_report(whole(action));
        for report in [preview, finish(&mut fixture).report] {
            assert_eq!((report.manifests, report.tags.count), (55, 1_002), "{action}");
        }
        let tags = fixture.view().repository(&repo("r")).unwrap().map(|row| row.tags);
        assert_eq!(tags, (action == Restore).then_some(1_002));
    }
    assert!(fixture.stored_blobs().is_empty());
    assert!(fixture.changes_max < 6_000, "{} rows in one step", fixture.changes_max);
}

#[test]
fn pushes_during_a_deletion_survive_it() {
    for trash_ms in [Some(0), None] {
        let mut fixture = large_repository();
        fixture.set(SetPolicy { trash_ms, ..policy("r") });
        fixture.trash_report(whole(Delete));
        fixture.put_ok(put("r", 199, &[1], &["t999"]));
        fixture.put_ok(index(111, &[110], &["nested"]));
        fixture.record("r", 9, 1);
        finish(&mut fixture);
        fixture.put_ok(put("r", 140, &[9], &[]));
        assert_eq!(fixture.live_manifests(), [101, 102, 110, 111, 140, 199]);
        assert_eq!(["t999", "t998", "nested"].map(|name| fixture.target_of(name)), [Some(199), None, Some(111)]);
    }
}

#[test]
fn repository_has_one_job_at_a_time() {
    let mut fixture = large_repository();
    assert_eq!(fixture.trash_report(whole(Delete)), fixture.trash_report(whole(Delete)));
    for other in [whole(Restore), image(Restore, "t000"), image(Purge, "t000")] {
        assert_eq!(fixture.run_refused(other), InvalidCommand::RepositoryBusy.into());
    }
}

#[test]
fn deletion_stops_at_a_tag_that_became_immutable() {
    let mut fixture = large_repository();
    fixture.trash_report(whole(Delete));
    fixture.set(SetPolicy { immutable_tags: Some(vec!["v*".to_owned()]), ..policy("r") });
    let predicted = fixture.view().preview_trash_job(Delete, &repo("r"), None).unwrap().unwrap_err();
    assert_eq!(finish(&mut fixture).failure, Some(predicted));
    assert_eq!((fixture.target_of("v1"), fixture.live_manifests().len()), (Some(110), 55));
}

#[test]
#[ignore = "runs by area"]
fn restore_that_a_quota_stopped_can_be_resumed() {
    let mut fixture = large_repository();
    fixture.trash_report(whole(Delete));
    finish(&mut fixture);
    fixture.set(SetPolicy { quota: Some(Quota { tags: Some(900), ..Quota::default() }), ..policy("") });
    fixture.trash_report(whole(Restore));
    assert!(matches!(finish(&mut fixture).failure, Some(Refusal::QuotaExceeded { .. })));
    fixture.set(SetPolicy { quota: Some(Quota::default()), ..policy("") });
    fixture.trash_report(whole(Restore));
    assert!(fixture.listed_trash().is_empty());
}

#[test]
#[ignore = "runs by area"]
fn nothing_expires_during_a_restore() {
    let mut fixture = large_repository();
    fixture.trash_report(whole(Delete));
    finish(&mut fixture);
    fixture.trash_report(whole(Restore));
    fixture.age(2 * PERIOD_MS);
    assert_eq!(finish(&mut fixture).report.tags.count, 1_002);
}

#[test]
fn restored_repository_omits_earlier_deletions() {
    let mut fixture = signed_image();
    fixture.put_ok(put("r", 140, &[], &["v2"]));
    for command in [image(Delete, "v1"), whole(Delete), whole(Restore)] {
        fixture.trash_report(command);
    }
    assert_eq!(fixture.live_manifests(), [140]);
}

#[test]
fn restored_repository_keeps_the_push_order_of_its_tags() {
    let mut fixture = signed_image();
    let pushed = fixture.put_ok(put("r", 140, &[], &["v2"]));
    fixture.trash_report(whole(Delete));
    fixture.trash_report(whole(Restore));
    let row = fixture.view().tag(&repo("r"), &tag("v2")).unwrap().unwrap();
    assert_eq!(last_push(&fixture.database.read().unwrap(), &repo("r"), &tag("v2"), &row).unwrap(), pushed);
}

#[test]
#[ignore = "runs by area"]
fn request_does_not_join_a_job_that_misses_a_later_deletion() {
    for action in [Purge, Restore] {
        let mut fixture = large_repository();
        fixture.trash_report(whole(Delete));
        finish(&mut fixture);
        assert_eq!(fixture.trash_report(whole(action)), fixture.trash_report(whole(action)));
        fixture.put_ok(put("r", 140, &[], &["leak"]));
        fixture.trash_report(image(Delete, "leak"));
        assert_eq!(fixture.run_refused(whole(action)), InvalidCommand::RepositoryBusy.into());
    }
}

#[test]
fn restore_undoes_a_deletion_that_was_repeated_after_an_upload() {
    let mut fixture = signed_image();
    fixture.trash_report(whole(Delete));
    fixture.record("r", 9, 1);
    fixture.trash_report(whole(Delete));
    fixture.trash_report(whole(Restore));
    assert_eq!(fixture.live_manifests(), SIGNED);
}

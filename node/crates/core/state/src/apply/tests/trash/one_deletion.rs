//! Tests that a restore leaves other deletions in the trash.

use super::*;
use crate::command::ExpireRequest;
use crate::rows::Retention;
use crate::rows::TrashAction::{Delete, Restore};

fn by_digest(action: TrashAction, number: u8) -> Command {
    let reference = Reference::Digest(digest(number));
    Command::Trash(TrashChange::Image { action, repository: repo("r"), reference, since: None })
}

/// As a registry client does.
fn delete_tag(name: &str) -> Command {
    Command::DeleteTag { repository: repo("r"), tag: tag(name), precondition: None }
}

fn delete_tags(name: &str) -> Command {
    Command::Trash(TrashChange::DeleteTags { repository: repo("r"), tags: vec![tag(name)] })
}

/// Lets retention delete every untagged manifest.
fn expire_untagged(fixture: &mut Fixture) {
    fixture.set_retention("", Retention { untagged_ms: Some(1), ..Retention::default() });
    for _ in 0..3 {
        fixture.advance_time(2 * GRACE_MS);
        let request =
            ExpireRequest { repository: repo("r"), newest: vec![], tags: vec![], untagged: SIGNED.map(digest).into() };
        let mut proposal = fixture.proposal(Command::Expire(request));
        proposal.actor = "retention".to_owned();
        fixture.propose(&proposal);
    }
}

#[test]
fn signatures_that_were_deleted_earlier_stay_deleted() {
    let deletions: [fn(&mut Fixture); 5] = [
        |fixture| fixture.run_ok(image(Delete, "v1")),
        |fixture| fixture.run_ok(delete_manifest(110)),
        |fixture| fixture.run_ok(delete_tag("v1")),
        |fixture| [delete_tag("v1"), delete_manifest(110)].into_iter().for_each(|command| fixture.run_ok(command)),
        |fixture| {
            fixture.run_ok(delete_tag("v1"));
            expire_untagged(fixture);
        },
    ];
    for (case, delete) in deletions.into_iter().enumerate() {
        for revoke in [delete_manifest, |number| by_digest(Delete, number)] {
            for restore in [image(Restore, "v1"), by_digest(Restore, 110)] {
                let mut fixture = signed_image();
                [120, 130].into_iter().for_each(|number| fixture.run_ok(revoke(number)));
                delete(&mut fixture);
                fixture.trash_report(restore);
                assert_eq!(fixture.live_manifests(), [101, 102, 110], "case {case}");
                assert_eq!(fixture.tags_of("r"), ["v1"], "case {case}");
                fixture.trash_report(image(Restore, &signature_tag()));
                assert_eq!(fixture.live_manifests(), [101, 102, 110, 130], "case {case}");
            }
        }
    }
}

#[test]
fn signature_that_was_deleted_separately_later_stays_deleted() {
    for (first, second) in [(delete_tag("v1"), delete_manifest(120)), (delete_manifest(110), by_digest(Delete, 120))] {
        let mut fixture = signed_image();
        fixture.run_ok(first);
        fixture.run_ok(second);
        fixture.trash_report(image(Restore, "v1"));
        assert_eq!(fixture.live_manifests(), [101, 102, 110, 130]);
    }
}

#[test]
fn list_of_referrers_does_not_bring_a_deleted_signature_back() {
    for (deletion, restore) in [
        (image(Delete, "v1"), image(Restore, "v1")),
        (delete_manifest(110), image(Restore, "v1")),
        (whole(Delete), whole(Restore)),
    ] {
        let mut fixture = signed_image();
        let list = index(140, &[120], &[&digest(110).to_string().replace(':', "-")]);
        fixture.put_ok(PutManifest { body: r#"{"manifests":[{}]}"#.into(), ..list });
        fixture.trash_report(by_digest(Delete, 120));
        fixture.run_ok(deletion);
        fixture.trash_report(restore);
        assert_eq!(fixture.live_manifests(), [101, 102, 110, 130, 140]);
    }
}

#[test]
fn platform_that_was_deleted_before_its_image_stays_deleted() {
    for (deletion, restore) in [(image(Delete, "v1"), image(Restore, "v1")), (whole(Delete), whole(Restore))] {
        let mut fixture = signed_image();
        fixture.run_ok(delete_manifest(102));
        fixture.run_ok(deletion);
        fixture.trash_report(restore);
        assert_eq!(fixture.live_manifests(), [101, 110, 120, 130]);
    }
}

#[test]
fn tags_that_were_deleted_separately_return_separately() {
    for delete in [delete_tag, delete_tags] {
        for name in ["prod", "v1"] {
            let mut fixture = signed_image();
            fixture.put_ok(index(110, &[101, 102], &["prod"]));
            fixture.run_ok(delete("prod"));
            fixture.run_ok(delete("v1"));
            expire_untagged(&mut fixture);
            fixture.trash_report(image(Restore, name));
            assert_eq!(["prod", "v1"].map(|tag| fixture.target_of(tag).is_some()), [name == "prod", name == "v1"]);
            assert_eq!(fixture.live_manifests(), SIGNED);
        }
    }
}

//! Tests the jobs that delete, restore and purge an image with many parts.

use domain::Digest;

use super::undo::run_rules;
use super::*;
use crate::apply::tests::backfill::numbered_digest;
use crate::apply::tests::events::last_events;
use crate::apply::tests::gates::{set_gate, set_signer};
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::TrashAction::{Delete, Purge, Restore};
use crate::rows::{Gate, Quota, Retention};

pub(in crate::apply::tests) const PARTS: u32 = 520;
const ALL: usize = PARTS as usize + 1;

pub(in crate::apply::tests) fn part(number: u32) -> PutManifest {
    PutManifest { digest: numbered_digest(number), ..put("r", 100, &[1], &[]) }
}

pub(in crate::apply::tests) fn index_of(number: u8, parts: impl Iterator<Item = u32>, name: &str) -> PutManifest {
    let child = |digest| ManifestChild { digest, size: 10, exempt: false, may_be_manifest: true };
    PutManifest { children: parts.map(numbered_digest).map(child).collect(), ..put("r", number, &[], &[name]) }
}

/// The index `r:v1`, whose children share a layer.
fn large_image() -> Fixture {
    let mut fixture = with_trash(Fixture::one_region());
    fixture.record("r", 1, 1);
    for number in 1..=PARTS {
        fixture.put_ok(part(number));
    }
    fixture.put_ok(index_of(101, 1..=PARTS, "v1"));
    fixture
}

fn trashed_image() -> Fixture {
    let mut fixture = large_image();
    fixture.trash_report(image(Delete, "v1"));
    fixture.finish_image_job();
    fixture
}

impl Fixture {
    fn stored_manifests(&self) -> Vec<Digest> {
        self.view().manifests(&repo("r"), None, usize::MAX).unwrap()
    }

    /// The number of manifests that a client can pull.
    fn visible_manifests(&self) -> usize {
        let view = self.view();
        let hidden = view.hidden_parts(&repo("r")).unwrap();
        let is_visible = |digest: &&Digest| {
            assert_eq!(view.is_hidden_part(&repo("r"), digest).unwrap(), hidden.contains(*digest));
            !hidden.contains(*digest)
        };
        self.stored_manifests().iter().filter(is_visible).count()
    }

    fn step(&mut self) {
        self.run_ok(Command::Trash(TrashChange::Advance(repo("r"))));
        self.assert_invariants();
    }

    /// Returns the number of visible manifests after each step.
    fn finish_image_job(&mut self) -> Vec<usize> {
        let mut visible = Vec::new();
        while self.view().running_trash_job(&repo("r")).unwrap().is_some() {
            assert!(visible.len() < 20, "the job does not end");
            self.step();
            visible.push(self.visible_manifests());
        }
        visible
    }
}

#[test]
fn large_image_moves_in_steps_and_clients_see_all_of_it_or_nothing() {
    let mut fixture = large_image();
    let deleted = fixture.trash_report(image(Delete, "v1"));
    assert_eq!((deleted.manifests, deleted.tags.count), (ALL as u64, 1));
    assert_eq!((fixture.stored_manifests().len(), fixture.target_of("v1")), (ALL - 1, None));
    assert_eq!(fixture.visible_manifests(), 0);
    assert_eq!(fixture.finish_image_job(), [0, 0, 0]);
    assert_eq!(fixture.listed_trash(), [(101, ALL as u64)]);

    let started = fixture.trash_report(image(Restore, "v1")).job.unwrap();
    assert!(fixture.stored_manifests().is_empty());
    assert_eq!(fixture.finish_image_job(), [0, 0, 0, ALL]);
    assert_eq!(fixture.target_of("v1"), Some(101));
    let report = fixture.view().trash_job(&repo("r"), started).unwrap().unwrap().report;
    assert_eq!((report.manifests, report.tags.count, report.skipped.count), (ALL as u64, 1, 0));
    assert!(fixture.listed_trash().is_empty());
}

#[test]
#[ignore = "runs by area"]
fn restored_parts_are_announced_when_they_can_be_pulled() {
    let mut fixture = trashed_image();
    fixture.trash_report(image(Restore, "v1"));
    let mut announced = Vec::new();
    for _ in 0..4 {
        fixture.step();
        let pushed = domain::event::Kind::ManifestPushed.name();
        announced.push(last_events(&fixture).iter().filter(|event| event.starts_with(pushed)).count());
    }
    assert_eq!(announced, [0, 0, 0, ALL]);
}

#[test]
#[ignore = "runs by area"]
fn purge_of_a_large_image_frees_its_layers_with_and_without_a_trash() {
    for has_trash in [true, false] {
        let mut fixture = large_image();
        if !has_trash {
            fixture.turn_trash_off();
        }
        for action in [Delete, Purge] {
            assert!(fixture.trash_report(image(action, "v1")).job.is_some());
            fixture.finish_image_job();
        }
        assert!(fixture.stored_blobs().is_empty() && fixture.listed_trash().is_empty());
    }
}

#[test]
fn parts_that_are_pushed_or_referenced_during_the_deletion_stay() {
    let mut fixture = large_image();
    fixture.trash_report(image(Delete, "v1"));
    fixture.put_ok(part(1));
    fixture.put_ok(index_of(102, 2..=3, "v2"));
    assert_eq!(fixture.visible_manifests(), 4);
    assert_eq!(fixture.finish_image_job(), [4, 4, 4]);
    assert_eq!(fixture.stored_manifests().len(), 4);
}

#[test]
#[ignore = "runs by area"]
fn push_cannot_reference_a_nested_index_that_is_being_deleted() {
    let mut fixture = with_trash(Fixture::one_region());
    fixture.record("r", 1, 1);
    for number in 1..=PARTS {
        fixture.put_ok(part(number));
    }
    let nested = numbered_digest(PARTS + 1);
    let media_type = domain::media_type::OCI_INDEX.to_owned();
    fixture.put_ok(PutManifest { digest: nested, media_type, tags: Vec::new(), ..index_of(101, 1..=PARTS, "v1") });
    fixture.put_ok(index_of(102, std::iter::once(PARTS + 1), "v1"));
    assert!(fixture.trash_report(image(Delete, "v1")).job.is_some());
    let refusal = fixture.put_refused(index_of(103, std::iter::once(PARTS + 1), "v2"));
    assert_eq!(refusal, Refusal::UnknownDigests { digests: vec![nested] });
}

#[test]
#[ignore = "runs by area"]
fn other_changes_of_whole_images_wait_for_the_job() {
    let mut fixture = large_image();
    fixture.put_ok(put("r", 102, &[1], &["v2"]));
    fixture.trash_report(image(Delete, "v1"));
    for command in [image(Delete, "v2"), image(Restore, "v1"), image(Purge, "v1"), whole(Delete)] {
        assert_eq!(fixture.run_refused(command), Refusal::Invalid(InvalidCommand::RepositoryBusy));
    }
}

#[test]
#[ignore = "runs by area"]
fn refused_restore_of_a_large_image_changes_nothing() {
    let mut fixture = trashed_image();
    fixture.set(SetPolicy { quota: Some(Quota { manifests: Some(300), ..Quota::default() }), ..policy("r") });
    assert!(matches!(fixture.run_refused(image(Restore, "v1")), Refusal::QuotaExceeded { .. }));
    assert!(fixture.finish_image_job().is_empty() && fixture.stored_manifests().is_empty());
}

#[test]
#[ignore = "runs by area"]
fn rules_leave_the_parts_that_a_restore_has_brought_back() {
    let mut fixture = trashed_image();
    fixture.set_retention("r", Retention { untagged_ms: Some(1), size_bytes: Some(1), ..Retention::default() });
    fixture.trash_report(image(Restore, "v1"));
    fixture.step();
    let restored = fixture.stored_manifests();
    for _ in 0..2 {
        fixture.advance_time(2 * GRACE_MS);
        run_rules(&mut fixture);
    }
    assert!(!restored.is_empty() && fixture.stored_manifests() == restored);
}

#[test]
#[ignore = "runs by area"]
fn last_step_of_a_restore_skips_a_tag_that_was_taken_or_gated_meanwhile() {
    let gate = Gate { tags: vec!["v*".to_owned()], signed_by: vec!["ci".to_owned()], ..Gate::default() };
    for (change, target) in
        [(Command::PutManifest(Box::new(put("r", 102, &[1], &["v1"]))), Some(102)), (set_gate("r", gate), None)]
    {
        let mut fixture = trashed_image();
        fixture.run_ok(set_signer("ci", Some("key")));
        let started = fixture.trash_report(image(Restore, "v1")).job.unwrap();
        fixture.run_ok(change);
        fixture.finish_image_job();
        let report = fixture.view().trash_job(&repo("r"), started).unwrap().unwrap().report;
        assert_eq!((fixture.target_of("v1"), report.tags.count, report.skipped.count), (target, 0, 1));
    }
}

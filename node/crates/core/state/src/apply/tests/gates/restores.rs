//! Restores from the trash under a gate.

use domain::Reference;

use super::{
    PASSES, causes, cosign_manifest, gated, image, promote, push, run_with, set_signer, sig_tag, sign, signed_by,
    verified,
};
use crate::apply::tests::fixture::{Fixture, digest, policy, repo, tag};
use crate::command::{Command, Evidence, SetPolicy, TrashChange};
use crate::outcome::Outcome;
use crate::rows::{TrashAction, TrashReport};

/// Image 100 is signed, and has the tags `dev` and `prod`.
fn promoted() -> Fixture {
    let mut fixture = gated(signed_by(&["ci"]));
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(600_000), ..policy("") }));
    sign(&mut fixture, 100);
    assert_eq!(push(&mut fixture, image(100, &["dev", "prod"]), Evidence::NONE), PASSES);
    fixture
}

fn by_tag(action: TrashAction) -> Command {
    Command::Trash(TrashChange::Image {
        action,
        repository: repo("r"),
        reference: Reference::Tag(tag("prod")),
        since: None,
    })
}

fn whole(action: TrashAction) -> Command {
    Command::Trash(TrashChange::Repository { action, repository: repo("r"), since: None })
}

fn report(fixture: &mut Fixture, command: Command) -> TrashReport {
    let outcome = run_with(fixture, command, Evidence::NONE);
    let Outcome::Trash(report) = outcome else { panic!("{outcome:?}") };
    while !fixture.view().trash_jobs().unwrap().is_empty() {
        fixture.run_ok(Command::Trash(TrashChange::Advance(repo("r"))));
    }
    *report
}

fn target(fixture: &Fixture, name: &str) -> Option<u8> {
    fixture.view().tag(&repo("r"), &tag(name)).unwrap().map(|row| row.digest.raw()[0])
}

#[test]
fn signed_image_returns_with_its_guarded_tag() {
    for command in [by_tag, whole] {
        let mut fixture = promoted();
        report(&mut fixture, command(TrashAction::Delete));
        assert_eq!(report(&mut fixture, command(TrashAction::Restore)).skipped.count, 0);
        assert_eq!(target(&fixture, "prod"), Some(100));
    }
}

#[test]
fn restore_leaves_a_refused_tag_in_the_trash() {
    for command in [by_tag, whole] {
        let mut fixture = promoted();
        report(&mut fixture, command(TrashAction::Delete));
        fixture.run_ok(set_signer("ci", Some("new key")));
        assert_eq!(report(&mut fixture, command(TrashAction::Restore)).skipped.names, ["prod"]);
        assert_eq!([target(&fixture, "dev"), target(&fixture, "prod")], [Some(100), None]);
        assert_eq!(causes(fixture.run(by_tag(TrashAction::Restore))), ["unsigned"]);
        let evidence = verified(&fixture, 100, 150, "ci");
        assert_eq!(causes(run_with(&mut fixture, by_tag(TrashAction::Restore), &evidence)), PASSES);
        assert_eq!(target(&fixture, "prod"), Some(100));
    }
}

#[test]
fn large_restore_brings_a_signature_with_the_tag_that_needs_it() {
    let mut fixture = promoted();
    let evidence = verified(&fixture, 101, 151, "ci");
    assert_eq!(push(&mut fixture, cosign_manifest(151, &["a"], &[&sig_tag(101)]), &evidence), PASSES);
    assert_eq!(promote(&mut fixture, 101, "prod-2"), PASSES);
    // These sort between the images and their signatures, and fill more than one step.
    for number in 120..125 {
        let names: Vec<String> = (0..100).map(|at| format!("t{number}-{at}")).collect();
        fixture.put_ok(image(number, &Vec::from_iter(names.iter().map(String::as_str))));
    }
    report(&mut fixture, whole(TrashAction::Delete));
    assert!(report(&mut fixture, whole(TrashAction::Restore)).job.is_some());
    assert_eq!([target(&fixture, "prod"), target(&fixture, "prod-2")], [Some(100), Some(101)]);
}

#[test]
fn purge_deletes_the_facts() {
    let mut fixture = promoted();
    report(&mut fixture, by_tag(TrashAction::Delete));
    report(&mut fixture, by_tag(TrashAction::Purge));
    fixture.put_ok(image(100, &[]));
    let facts = crate::table::gates::signature_facts(&fixture.database.read().unwrap(), &repo("r"), &digest(100));
    assert!(facts.unwrap().is_empty());
}

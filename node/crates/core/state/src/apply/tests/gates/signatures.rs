//! Promotions that need a signature.

use domain::Reference;

use super::{
    PASSES, cosign_manifest, delete, gated, image, index, promote, push, record_facts, set_gate, set_override,
    set_signer, sig_tag, sign, signed_by, verified,
};
use crate::apply::tests::fixture::{Fixture, digest, put, repo, subject, tag};
use crate::apply::tests::trash::large_images::{PARTS, index_of, part};
use crate::command::{Command, Evidence, PutManifest, TrashChange};
use crate::rows::{Gate, TrashAction};

const UNSIGNED: [&str; 1] = ["unsigned"];

fn last_audit_details(fixture: &Fixture) -> Vec<String> {
    let record = fixture.view().audit_entries_before(None, 1).unwrap().remove(0).record;
    record.details.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

#[test]
fn guarded_tag_moves_only_to_a_signed_image() {
    let mut fixture = gated(signed_by(&["ci"]));
    assert_eq!(promote(&mut fixture, 100, "dev"), PASSES);
    assert_eq!(push(&mut fixture, image(100, &["edge", "prod"]), Evidence::NONE), UNSIGNED);
    assert_eq!(fixture.view().tag(&repo("r"), &tag("edge")).unwrap(), None);
    sign(&mut fixture, 100);
    assert_eq!(promote(&mut fixture, 100, "prod"), PASSES);
    assert_eq!(promote(&mut fixture, 101, "prod"), UNSIGNED);
}

#[test]
fn refusal_names_the_gate_the_cause_and_a_next_step() {
    let mut fixture = gated(signed_by(&["ci", "other"]));
    let message = fixture.put_refused(image(100, &["prod"])).to_string();
    for part in ["`r:prod`", "gate for `r`", "by `ci` or `other`", &format!("gate check r@{}`", digest(100))] {
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn evidence_decides_in_the_entry_that_stores_a_new_image() {
    let mut fixture = gated(signed_by(&["ci"]));
    sign(&mut fixture, 102);
    assert_eq!(promote(&mut fixture, 102, "prod"), UNSIGNED, "a fact about a missing image is not stored");
    let evidence = verified(&fixture, 102, 152, "ci");
    assert_eq!(push(&mut fixture, image(102, &["prod"]), &evidence), PASSES);
    assert_eq!(promote(&mut fixture, 102, "prod-2"), PASSES);
}

#[test]
fn changed_or_removed_signer_voids_facts_and_evidence() {
    for key in [None, Some("new key")] {
        let mut fixture = gated(signed_by(&["ci"]));
        sign(&mut fixture, 100);
        let evidence = verified(&fixture, 100, 150, "ci");
        fixture.run_ok(set_signer("ci", Some("key")));
        assert_eq!(promote(&mut fixture, 100, "prod"), PASSES, "the same key is no change");
        fixture.run_ok(set_signer("ci", key));
        assert_eq!(push(&mut fixture, image(100, &["prod-2"]), &evidence), UNSIGNED);
        assert_eq!(promote(&mut fixture, 100, "prod"), PASSES, "pushing the current digest is no move");
    }
}

#[test]
fn signature_counts_only_while_it_is_attached() {
    let mut fixture = gated(signed_by(&["ci"]));
    sign(&mut fixture, 100);
    let of_another_image = verified(&fixture, 101, 150, "ci");
    assert_eq!(push(&mut fixture, image(101, &["prod"]), &of_another_image), UNSIGNED);
    delete(&mut fixture, 150);
    assert_eq!(promote(&mut fixture, 100, "prod"), UNSIGNED);

    let evidence = verified(&fixture, 101, 151, "ci");
    assert_eq!(push(&mut fixture, cosign_manifest(151, &["a"], &[&sig_tag(101)]), &evidence), PASSES);
    assert_eq!(promote(&mut fixture, 101, "prod"), PASSES);
    fixture.run_ok(Command::DeleteTag { repository: repo("r"), tag: tag(&sig_tag(101)), precondition: None });
    assert_eq!(promote(&mut fixture, 101, "prod-2"), UNSIGNED);
}

#[test]
#[ignore = "runs by area"]
fn signature_of_a_large_image_stops_counting_when_its_deletion_starts() {
    let mut fixture = gated(signed_by(&["ci"]));
    fixture.record("r", 1, 1);
    for number in 1..=PARTS {
        fixture.put_ok(part(number));
    }
    fixture.put_ok(index_of(102, 1..=PARTS, "v1"));
    sign(&mut fixture, 102);
    let reference = Reference::Digest(digest(102));
    let deletion = TrashChange::Image { action: TrashAction::Delete, repository: repo("r"), reference, since: None };
    fixture.run_ok(Command::Trash(deletion));
    assert!(fixture.view().is_hidden_part(&repo("r"), &digest(152)).unwrap());
    assert_eq!(push(&mut fixture, index_of(102, 1..=PARTS, "prod"), Evidence::NONE), UNSIGNED);
}

#[test]
fn appended_signature_keeps_earlier_ones_valid() {
    let mut fixture = gated(signed_by(&["ci"]));
    let evidence = verified(&fixture, 100, 150, "ci");
    assert_eq!(push(&mut fixture, cosign_manifest(150, &["a"], &[&sig_tag(100)]), &evidence), PASSES);
    fixture.put_ok(cosign_manifest(151, &["a", "b"], &[&sig_tag(100)]));
    delete(&mut fixture, 150);
    assert_eq!(promote(&mut fixture, 100, "prod"), PASSES);
    fixture.put_ok(cosign_manifest(152, &["b"], &[&sig_tag(100)]));
    assert_eq!(promote(&mut fixture, 100, "prod-2"), UNSIGNED);
}

#[test]
fn longer_prefix_cannot_weaken_a_shorter_one() {
    let mut fixture = gated(signed_by(&["ci"]));
    fixture.run_ok(set_gate("", signed_by(&["other"])));
    sign(&mut fixture, 100);
    assert_eq!(promote(&mut fixture, 100, "prod"), UNSIGNED);
    let evidence = verified(&fixture, 100, 150, "other");
    assert_eq!(push(&mut fixture, image(100, &["prod"]), &evidence), PASSES);
}

#[test]
fn index_needs_its_own_signature() {
    let mut fixture = gated(signed_by(&["ci"]));
    sign(&mut fixture, 100);
    let promotion = index(&fixture, 110, &[100], &["prod"]);
    assert_eq!(push(&mut fixture, promotion, Evidence::NONE), UNSIGNED);
}

#[test]
fn only_attachments_under_companion_tags_are_exempt() {
    let mut fixture = gated(Gate { tags: vec!["*".to_owned()], ..signed_by(&["ci"]) });
    let companion = sig_tag(100);
    let fallback = companion.trim_end_matches(".sig");
    assert_eq!(push(&mut fixture, cosign_manifest(150, &["a"], &[&companion]), Evidence::NONE), PASSES);
    let referrers = index(&fixture, 160, &[150], &[fallback]);
    assert_eq!(push(&mut fixture, referrers, Evidence::NONE), PASSES);
    for disguised in [
        cosign_manifest(150, &["a"], &["prod"]),
        cosign_manifest(151, &["a"], &[&sig_tag(101), "prod.sig"]),
        PutManifest { subject: subject(100), ..put("r", 152, &[], &[&companion]) },
        index(&fixture, 161, &[150, 101], &[fallback]),
        index(&fixture, 160, &[150], &["prod"]),
    ] {
        assert_eq!(push(&mut fixture, disguised, Evidence::NONE), UNSIGNED);
    }
}

#[test]
fn override_admits_one_digest_until_it_expires() {
    let mut fixture = gated(signed_by(&["ci"]));
    fixture.run_ok(set_override(100, 1_000));
    assert_eq!(promote(&mut fixture, 101, "prod"), UNSIGNED);
    fixture.advance_time(999);
    assert_eq!(fixture.view().next_deadline_in_ms().unwrap(), Some(1));
    assert_eq!(promote(&mut fixture, 100, "prod"), PASSES);
    assert_eq!(last_audit_details(&fixture), ["tags=prod", "override=outage"]);
    fixture.advance_time(1);
    assert_eq!(promote(&mut fixture, 100, "prod-2"), UNSIGNED);
    assert_eq!(fixture.view().next_deadline_in_ms().unwrap(), None);
}

#[test]
fn observing_gate_only_audits() {
    let mut fixture = gated(Gate { observe: true, ..signed_by(&["ci"]) });
    assert_eq!(promote(&mut fixture, 100, "prod"), PASSES);
    assert_eq!(last_audit_details(&fixture), ["tags=prod", "observed-by=r"]);
}

#[test]
fn image_is_queued_when_it_is_pushed_or_its_signatures_change() {
    let mut fixture = gated(signed_by(&["ci"]));
    let queued = |fixture: &Fixture| -> Vec<u8> {
        fixture.view().gate_queue(None, 9).unwrap().iter().map(|(_, digest)| digest.raw()[0]).collect()
    };
    fixture.put_ok(put("ungated", 102, &[], &[]));
    assert_eq!(queued(&fixture), [100, 101]);
    record_facts(&mut fixture, Evidence::default(), &[100, 101]);
    fixture.put_ok(cosign_manifest(151, &["a"], &[&sig_tag(101)]));
    sign(&mut fixture, 100);
    assert_eq!(queued(&fixture), [100, 101, 150, 151]);
    record_facts(&mut fixture, Evidence::default(), &[100, 101, 151]);
    delete(&mut fixture, 150);
    assert_eq!(queued(&fixture), [100]);
}

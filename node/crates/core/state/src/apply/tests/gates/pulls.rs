//! The pull gate, as far as it concerns signatures.

use super::{
    cosign_manifest, finish_pass, gated, index, promote, pull, record_facts, set_gate, set_override, set_signer, sign,
    signed_by, verified,
};
use crate::apply::tests::fixture::{Fixture, child, digest, put, repo, tag};
use crate::command::{Command, GateChange, ManifestChild, PutManifest};
use crate::rows::{Gate, SignerTrust};
use crate::scope::WriteScope;
use crate::view::{GateExemption, GatePurpose, GateQuery};

fn for_pulls(signers: &[&str]) -> Gate {
    Gate { pulls: true, ..signed_by(signers) }
}

fn allowed(fixture: &Fixture) -> Vec<u8> {
    [100, 101].into_iter().filter(|number| pull(fixture, *number).is_allowed()).collect()
}

#[test]
fn pull_gate_is_off_by_default_and_follows_the_signer() {
    let mut fixture = gated(signed_by(&["ci"]));
    sign(&mut fixture, 100);
    assert_eq!(allowed(&fixture), [100, 101]);
    fixture.run_ok(set_gate("r", for_pulls(&["ci"])));
    assert_eq!(allowed(&fixture), [100]);
    fixture.run_ok(set_signer("ci", None));
    assert!(allowed(&fixture).is_empty());
}

#[test]
fn new_pull_settings_refuse_more_only_after_a_pass() {
    let mut fixture = gated(for_pulls(&["ci"]));
    sign(&mut fixture, 100);
    fixture.run_ok(set_gate("r", for_pulls(&["other"])));
    assert_eq!(allowed(&fixture), [100]);
    finish_pass(&mut fixture);
    assert!(allowed(&fixture).is_empty());

    let mut fixture = gated(signed_by(&["ci"]));
    fixture.run_ok(set_gate("r", for_pulls(&["other"])));
    assert_eq!(allowed(&fixture), [100, 101]);
    finish_pass(&mut fixture);
    assert!(allowed(&fixture).is_empty());
}

#[test]
fn only_an_approved_index_admits_its_children() {
    let mut fixture = gated(for_pulls(&["ci"]));
    let as_layer = vec![ManifestChild { exempt: true, ..child(101) }];
    fixture.put_ok(PutManifest { children: as_layer, ..put("r", 102, &[], &[]) });
    sign(&mut fixture, 102);
    fixture.put_ok(index(&fixture, 110, &[100], &[]));
    fixture.put_ok(index(&fixture, 111, &[110], &[]));
    assert!(allowed(&fixture).is_empty());
    sign(&mut fixture, 111);
    assert_eq!(allowed(&fixture), [100]);
    assert_eq!(pull(&fixture, 100).gates[0].parent, Some(digest(111)));
    fixture.put_ok(index(&fixture, 112, &[101], &[]));
    fixture.run_ok(set_override(112, 1_000));
    assert_eq!(allowed(&fixture), [100, 101]);
}

#[test]
fn signature_can_be_pulled_but_not_by_an_ordinary_tag() {
    let mut fixture = gated(for_pulls(&["ci"]));
    fixture.put_ok(cosign_manifest(150, &["a"], &["dev"]));
    assert_eq!(pull(&fixture, 150).exemption, Some(GateExemption::Attachment { unverified_layers: vec![digest(1)] }));
    let repository = repo("r");
    let dev = tag("dev");
    let by_tag = GateQuery::new(&repository, digest(150), GatePurpose::Pull(Some(&dev)));
    assert!(!fixture.view().verdict(&by_tag).unwrap().is_allowed());
}

fn keyless(identity: &str, root: &str) -> Command {
    let trusted_root = Some(root.to_owned());
    let trust = SignerTrust::Keyless { issuer: "issuer".to_owned(), identity: identity.to_owned(), trusted_root };
    Command::Gate(GateChange::SetSigner { name: "ci".to_owned(), trust: Some(trust) })
}

/// Both images were verified under a trusted root that has since been replaced.
fn with_new_root() -> Fixture {
    let mut fixture = gated(for_pulls(&["ci"]));
    fixture.run_ok(keyless("team", "first"));
    sign(&mut fixture, 100);
    sign(&mut fixture, 101);
    fixture.run_ok(keyless("team", "second"));
    fixture
}

#[test]
fn new_trusted_root_refuses_pulls_only_after_a_pass() {
    let mut fixture = with_new_root();
    fixture.run_ok(keyless("team", "third"));
    assert_eq!(allowed(&fixture), [100, 101]);
    assert_eq!(promote(&mut fixture, 100, "prod"), ["unsigned"]);
    let evidence = verified(&fixture, 100, 150, "ci");
    record_facts(&mut fixture, evidence, &[]);
    finish_pass(&mut fixture);
    assert_eq!(allowed(&fixture), [100]);
}

#[test]
fn new_identity_or_removal_refuses_pulls_immediately() {
    for change in [keyless("another team", "second"), set_signer("ci", None)] {
        let mut fixture = with_new_root();
        fixture.run_ok(change);
        assert!(allowed(&fixture).is_empty());
        fixture.run_ok(keyless("another team", "third"));
        assert!(allowed(&fixture).is_empty());
    }
}

#[test]
fn pass_that_no_read_waits_for_changes_no_verdict() {
    let mut fixture = with_new_root();
    let seen = fixture.view().revision();
    let finish = Command::Gate(GateChange::FinishPass { prefix: "r".to_owned(), seen, is_settled: true });
    assert_eq!(WriteScope::of(&finish), WriteScope::background());
    fixture.run_ok(finish);
    assert_eq!(allowed(&fixture), [100, 101]);
    assert_eq!(fixture.view().due_gate_passes().unwrap(), ["r"]);
}

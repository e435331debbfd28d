//! Tests of gates, on the repository `r`. Numbers from 100 are images, and those from 150 their signatures.

mod pulls;
mod restores;
mod scans;
mod settings;
mod signatures;

use bytes::Bytes;
use domain::media_type::OCI_INDEX;
use serde_json::json;

use super::fixture::{Fixture, child, digest, is_refused, put, repo, subject};
use crate::command::{Command, Evidence, GateChange, ManifestChild, PutManifest, VerifiedSignature};
use crate::outcome::{Outcome, Refusal};
use crate::rows::{Gate, SignatureFact, SignerTrust};
use crate::view::{GatePurpose, GateQuery, Verdict, invariants};

const IMAGE_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const PASSES: [&str; 0] = [];

pub(super) fn set_signer(name: &str, key: Option<&str>) -> Command {
    let trust = key.map(|key| SignerTrust::Key(key.to_owned()));
    Command::Gate(GateChange::SetSigner { name: name.to_owned(), trust })
}

pub(super) fn set_gate(prefix: &str, gate: Gate) -> Command {
    Command::Gate(GateChange::SetGate { prefix: prefix.to_owned(), gate: Some(gate) })
}

fn set_override(image: u8, ttl_ms: u64) -> Command {
    let reason = "outage".to_owned();
    Command::Gate(GateChange::SetOverride { repository: repo("r"), digest: digest(image), reason, ttl_ms })
}

/// Guards the tags `prod*`.
fn signed_by(names: &[&str]) -> Gate {
    let signed_by = names.iter().map(ToString::to_string).collect();
    Gate { tags: vec!["prod*".to_owned()], signed_by, ..Gate::default() }
}

/// Has the signers `ci` and `other`, the gate, and the unsigned images 100 and 101.
fn gated(gate: Gate) -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(set_signer("ci", Some("key")));
    fixture.run_ok(set_signer("other", Some("other key")));
    fixture.run_ok(set_gate("r", gate));
    fixture.put_ok(image(100, &[]));
    fixture.put_ok(image(101, &[]));
    fixture
}

fn image(number: u8, tags: &[&str]) -> PutManifest {
    PutManifest { artifact_type: Some(IMAGE_CONFIG.to_owned()), ..put("r", number, &[], tags) }
}

fn index(fixture: &Fixture, number: u8, children: &[u8], tags: &[&str]) -> PutManifest {
    let entry = |number: &u8| {
        let size = fixture.view().manifest(&repo("r"), &digest(*number)).unwrap().map_or(10, |row| row.size);
        ManifestChild { size, may_be_manifest: true, ..child(*number) }
    };
    let children = children.iter().map(entry).collect();
    PutManifest { media_type: OCI_INDEX.to_owned(), children, ..put("r", number, &[], tags) }
}

fn sig_tag(image: u8) -> String {
    format!("{}.sig", digest(image)).replace(':', "-")
}

/// A manifest as cosign 2 writes it, with these signatures of blob 1.
fn cosign_manifest(number: u8, signatures: &[&str], tags: &[&str]) -> PutManifest {
    let layer = |signature: &&str| {
        json!({
            "mediaType": "application/vnd.dev.cosign.simplesigning.v1+json",
            "digest": digest(1).to_string(),
            "annotations": { "dev.cosignproject.cosign/signature": signature },
        })
    };
    let layers: Vec<_> = signatures.iter().map(layer).collect();
    let config = json!({ "mediaType": IMAGE_CONFIG, "digest": digest(2).to_string() });
    let body = json!({ "schemaVersion": 2, "config": config, "layers": layers }).to_string();
    let children = vec![ManifestChild { exempt: true, ..child(1) }];
    PutManifest { body: Bytes::from(body), children, ..put("r", number, &[], tags) }
}

/// Says that the manifest `signature` holds a signature of the image by the signer as it is now.
fn verified(fixture: &Fixture, image: u8, signature: u8, signer: &str) -> Evidence {
    let signer_revision = fixture.view().signer(signer).unwrap().unwrap().changed.revision;
    let fact = SignatureFact { signer_revision, manifest: digest(signature) };
    let signature = VerifiedSignature { image: digest(image), signer: signer.to_owned(), fact };
    Evidence { signatures: vec![signature], assessments: Vec::new() }
}

fn run_with(fixture: &mut Fixture, command: Command, evidence: &Evidence) -> Outcome {
    let mut proposal = fixture.proposal(command);
    proposal.source.evidence = evidence.clone();
    let outcome = fixture.propose(&proposal).outcome;
    invariants::check(fixture.database.read().unwrap(), false);
    outcome
}

/// Returns the codes of the causes for which the gates refuse the push.
fn push(fixture: &mut Fixture, put: PutManifest, evidence: &Evidence) -> Vec<&'static str> {
    causes(run_with(fixture, Command::PutManifest(Box::new(put)), evidence))
}

fn causes(outcome: Outcome) -> Vec<&'static str> {
    if let Outcome::Refused(Refusal::Gated(denial)) = &outcome {
        return denial.reasons.iter().map(|(_, cause)| cause.code()).collect();
    }
    assert!(!is_refused(&outcome), "{outcome:?}");
    Vec::new()
}

fn promote(fixture: &mut Fixture, number: u8, tag: &str) -> Vec<&'static str> {
    push(fixture, image(number, &[tag]), Evidence::NONE)
}

/// Pushes a referrer with the image's number plus 50, and the evidence that `ci` has signed it.
fn sign(fixture: &mut Fixture, image: u8) {
    let evidence = verified(fixture, image, image + 50, "ci");
    let signature = PutManifest { subject: subject(image), ..put("r", image + 50, &[], &[]) };
    assert_eq!(push(fixture, signature, &evidence), PASSES);
}

fn pull(fixture: &Fixture, number: u8) -> Verdict {
    fixture.view().verdict(&GateQuery::new(&repo("r"), digest(number), GatePurpose::Pull(None))).unwrap()
}

fn delete(fixture: &mut Fixture, number: u8) {
    fixture.run_ok(Command::DeleteManifest { repository: repo("r"), digest: digest(number) });
}

fn record_facts(fixture: &mut Fixture, evidence: Evidence, checked: &[u8]) {
    let checked = checked.iter().map(|number| digest(*number)).collect();
    let seen = fixture.view().revision();
    let change = GateChange::RecordFacts { repository: repo("r"), evidence, checked, deferred: Vec::new(), seen };
    fixture.run_ok(Command::Gate(change));
}

fn finish_pass(fixture: &mut Fixture) {
    let seen = fixture.view().revision();
    fixture.run_ok(Command::Gate(GateChange::FinishPass { prefix: "r".to_owned(), seen, is_settled: false }));
}

//! Tests of schema 1 parsing and payload digests.

use proptest::prelude::{any, prop, prop_assert_eq, proptest};
use serde_json::{Value, json};

use super::*;
use crate::Algorithm;
use crate::manifest::{digest_of, parse, payload};

fn unsigned(layers: &[u8]) -> String {
    let sums: Vec<_> = layers.iter().map(|layer| json!({"blobSum": format!("sha256:{layer:064x}")})).collect();
    format!("{:#}", json!({"schemaVersion": 1, "fsLayers": sums, "history": vec![json!({}); layers.len()]}))
}

fn signature(length: usize, tail: &str) -> Value {
    let header = json!({"formatLength": length, "formatTail": BASE64URL_NOPAD.encode(tail.as_bytes())});
    json!({"protected": BASE64URL_NOPAD.encode(header.to_string().as_bytes()), "signature": "AA"})
}

fn envelope(unsigned: &str, signatures: &[Value], extra: &str) -> Vec<u8> {
    format!("{},\"signatures\":{}{extra}\n}}", &unsigned[..unsigned.len() - 2], json!(signatures)).into_bytes()
}

#[track_caller]
fn assert_rejected(body: &[u8], reason: &str) {
    let error = parse(body, None).expect_err(reason).to_string();
    assert!(error.contains(reason), "{error}");
    assert_eq!(payload(body), body, "an invalid body is hashed as it is");
}

#[test]
fn media_type_follows_the_body() {
    let plain = unsigned(&[1]);
    let signed = envelope(&plain, &[signature(plain.len() - 2, "\n}")], "");
    for header in [None, Some("application/json; charset=utf-8"), Some(DOCKER_SCHEMA_1), Some(DOCKER_SCHEMA_1_SIGNED)] {
        assert_eq!(parse(plain.as_bytes(), header).expect("valid").media_type, DOCKER_SCHEMA_1);
        assert_eq!(parse(&signed, header).expect("valid").media_type, DOCKER_SCHEMA_1_SIGNED);
    }
}

#[test]
fn disagreeing_signatures_are_rejected() {
    let plain = unsigned(&[1]);
    let signatures = ["\n}", "}"].map(|tail| signature(plain.len() - 2, tail));
    assert_rejected(&envelope(&plain, &signatures, ""), "disagree");
    assert_rejected(&envelope(&plain, &[], ""), "no signature");
}

#[test]
fn body_cannot_claim_the_digest_of_other_content() {
    let plain = unsigned(&[1]);
    let end = plain.len() - 2;
    for (length, tail, extra) in
        [(0, &*unsigned(&[2]), ""), (end, ",\"tag\":\"x\"}", ""), (end, "\n}", ",\"tag\":\"x\""), (usize::MAX, "}", "")]
    {
        assert_rejected(&envelope(&plain, &[signature(length, tail)], extra), "must sign every field");
    }
}

#[test]
fn ambiguous_and_empty_documents_are_rejected() {
    assert_rejected(unsigned(&[1]).replacen('{', "{\"manifests\":[],", 1).as_bytes(), "must not have");
    assert_rejected(unsigned(&[]).as_bytes(), "at least one entry");
}

proptest! {
    #[test]
    fn signatures_change_neither_digest_nor_layers(layers in prop::collection::vec(0..4_u8, 1..9), count in 1..4_usize) {
        let plain = unsigned(&layers);
        let signed = envelope(&plain, &vec![signature(plain.len() - 2, "\n}"); count], "");
        prop_assert_eq!(digest_of(Algorithm::Sha256, &signed), digest_of(Algorithm::Sha256, plain.as_bytes()));
        prop_assert_eq!(parse(&signed, None)?.children.len(), layers.iter().collect::<HashSet<_>>().len());
    }

    #[test]
    fn accepted_body_has_the_layers_of_its_payload(at in any::<prop::sample::Index>(), byte in 32..127_u8) {
        let plain = unsigned(&[1, 2]);
        let mut body = envelope(&plain, &[signature(plain.len() - 2, "\n}")], "");
        *at.get_mut(&mut body) = byte;
        if let Ok(manifest) = parse(&body, None) {
            prop_assert_eq!(manifest.children, parse(&payload(&body), None)?.children);
        }
    }
}

//! Checks that a signature counts for at most one signer and one image, and that every refusal is short and printable.
//!
//! The input is a layer's annotations, a line feed, and the layer. Without annotations, the layer is a bundle.

use std::sync::LazyLock;

use domain::text::is_unprintable;
use domain::{Algorithm, Digest};
use serde_json::{Value, json};
use signatures::{CANDIDATES_MAX, Signer, candidates, predicate_type};

use super::{assert_short_message, split_first_line};

/// What the corpus signs, and who signs it.
const IMAGE: &str = "sha256:d7a68319f3140d86099e516afabf2cacab5f059b62d9426e69262dadf227c8ea";
const ISSUER: &str = "https://ci.test";
const KEY: &str = include_str!("../../../node/crates/features/signatures/testdata/cosign.pub");
const ROOT: &str = include_str!("../../../node/crates/features/signatures/testdata/trusted_root.json");

static SIGNERS: LazyLock<[Signer; 2]> = LazyLock::new(|| {
    let signers = [Signer::key(KEY), Signer::keyless(ISSUER, "https://ci.test/team/*", Some(ROOT))];
    signers.map(|signer| signer.expect("the signer is valid"))
});

pub fn check(bytes: &[u8]) {
    assert!(candidates(bytes).len() <= CANDIDATES_MAX);
    check_signers(&String::from_utf8_lossy(bytes));
    let (annotations, layer) = split_first_line(bytes);
    let annotations: Option<Value> = serde_json::from_slice(annotations).ok();
    let media_type = match annotations {
        Some(_) => "application/vnd.dev.cosign.simplesigning.v1+json",
        None => "application/vnd.dev.sigstore.bundle.v0.3+json",
    };
    let digest = Algorithm::Sha256.digest(layer).to_string();
    let descriptor =
        json!({"mediaType": media_type, "digest": digest, "size": layer.len(), "annotations": annotations});
    let Some(candidate) = candidates(json!({"layers": [descriptor]}).to_string().as_bytes()).pop() else { return };
    let image = Digest::parse(IMAGE).expect("the digest is valid");
    let mut accepted = 0;
    for signer in SIGNERS.iter() {
        assert!(signer.verify(&Digest::Sha256([0; 32]), &candidate, layer).is_err());
        match signer.verify(&image, &candidate, layer) {
            Ok(()) => accepted += 1,
            Err(refusal) => {
                assert_short_message(&refusal);
                assert!(!refusal.to_string().contains(is_unprintable));
            }
        }
    }
    assert!(accepted <= 1);
    if accepted == 1 && annotations.is_none() {
        assert_eq!(predicate_type(layer).as_deref(), Some("https://sigstore.dev/cosign/sign/v1"));
    }
}

/// Tries the input as a key, as an identity and as a trusted root.
fn check_signers(text: &str) {
    let identity = "ci@example.com";
    for parsed in
        [Signer::key(text), Signer::keyless(ISSUER, text, Some(ROOT)), Signer::keyless(ISSUER, identity, Some(text))]
    {
        match parsed.map(|signer| signer.public_key()) {
            Ok(Some(pem)) => assert_eq!(Signer::key(&pem).expect("a stored key is valid").public_key(), Some(pem)),
            Ok(None) => {}
            Err(error) => assert_short_message(&error),
        }
    }
}

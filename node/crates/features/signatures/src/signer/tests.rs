//! Verifies the signatures in `testdata`, which cosign 2.6 and 3.0 made with a throwaway key and with the mock in
//! `tests/supply-chain/signatures_mock.py`. Each file has the layer's annotations, a line feed, and the layer.

use domain::{Algorithm, Digest};
use serde_json::{Value, json};
use sigstore_verify::types::{DerPublicKey, PayloadBytes};

use crate::{
    BLOB_BYTES_MAX, KEY_BYTES_MAX, Refusal, Signer, SignerError, TRUSTED_ROOT_BYTES_MAX, candidates, predicate_type,
};

const IMAGE: &str = "sha256:d7a68319f3140d86099e516afabf2cacab5f059b62d9426e69262dadf227c8ea";
const ISSUER: &str = "https://ci.test";
const IDENTITY: &str = "https://ci.test/team/app";
const KEY: &str = include_str!("../../testdata/cosign.pub");
const ROOT: &str = include_str!("../../testdata/trusted_root.json");
const ATTESTATION: &str = include_str!("../../testdata/attestation");
const WITH_KEY: [&str; 2] = [include_str!("../../testdata/key-bundle"), include_str!("../../testdata/key-payload")];
const KEYLESS: [&str; 2] =
    [include_str!("../../testdata/keyless-bundle"), include_str!("../../testdata/keyless-payload")];

fn key() -> Signer {
    Signer::key(KEY).expect("the key is valid")
}

fn keyless(issuer: &str, identity: &str, root: &str) -> Signer {
    Signer::keyless(issuer, identity, Some(root)).expect("the signer is valid")
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("the text is JSON")
}

fn verify_for(image: &str, signer: &Signer, file: &str) -> Result<(), Refusal> {
    let (annotations, layer) = file.split_once('\n').expect("the file has two parts");
    let digest = Algorithm::Sha256.digest(layer.as_bytes()).to_string();
    let mut descriptor = json!({ "digest": digest, "size": layer.len() });
    if annotations.is_empty() {
        descriptor["mediaType"] = "application/vnd.dev.sigstore.bundle.v0.3+json".into();
    } else {
        descriptor["mediaType"] = "application/vnd.dev.cosign.simplesigning.v1+json".into();
        descriptor["annotations"] = parse(annotations);
    }
    let found = candidates(json!({ "layers": [descriptor] }).to_string().as_bytes());
    signer.verify(&Digest::parse(image).expect("the digest is valid"), &found[0], layer.as_bytes())
}

fn verify(signer: &Signer, file: &str) -> Result<(), Refusal> {
    verify_for(IMAGE, signer, file)
}

fn alter_bundle(file: &str, alter: impl FnOnce(&mut Value)) -> String {
    let mut bundle = parse(file);
    alter(&mut bundle);
    format!("\n{bundle}")
}

/// Replaces text in the signed part of a file.
fn alter_message(file: &str, old: &str, new: &str) -> String {
    if !file.starts_with('\n') {
        return file.replace(old, new);
    }
    alter_bundle(file, |bundle| {
        let payload = &mut bundle["dsseEnvelope"]["payload"];
        let statement: PayloadBytes = serde_json::from_value(payload.take()).expect("the payload is base64");
        let altered = String::from_utf8_lossy(statement.as_bytes()).replace(old, new);
        *payload = PayloadBytes::new(altered.into_bytes()).to_base64().into();
    })
}

fn root_key(logs: &str) -> DerPublicKey {
    let key = &parse(ROOT)[logs][0]["publicKey"]["rawBytes"];
    serde_json::from_value(key.clone()).expect("the root has this key")
}

#[test]
fn only_the_signers_key_verifies_a_signature() {
    let other = Signer::key(&root_key("tlogs").to_pem()).unwrap();
    for file in WITH_KEY {
        assert_eq!(verify(&key(), file), Ok(()));
        assert_eq!(verify(&other, file), Err(Refusal::OtherKey));
        assert_eq!(verify(&keyless(ISSUER, IDENTITY, ROOT), file), Err(Refusal::NoCertificate));
    }
    for file in KEYLESS {
        assert_eq!(verify(&key(), file), Err(Refusal::OtherKey));
    }
}

#[test]
fn keyless_signature_needs_the_issuer_and_identity() {
    for file in KEYLESS {
        assert_eq!(verify(&keyless(ISSUER, IDENTITY, ROOT), file), Ok(()));
        assert_eq!(verify(&keyless(ISSUER, "https://ci.test/team/*", ROOT), file), Ok(()));
        let refusal = verify(&keyless("https://ci.test/", IDENTITY, ROOT), file);
        assert_eq!(refusal, Err(Refusal::OtherIssuer { issuer: ISSUER.to_owned() }));
        let refusal = verify(&keyless(ISSUER, "https://ci.test/team", ROOT), file);
        assert_eq!(refusal, Err(Refusal::OtherIdentity { identity: IDENTITY.to_owned() }));
    }
}

#[test]
fn keyless_signature_needs_every_log_of_the_trusted_root() {
    let rekor = root_key("tlogs").to_base64();
    let transparency = root_key("ctlogs").to_base64();
    let mut without_transparency = parse(ROOT);
    without_transparency["ctlogs"] = json!([]);
    let untrusting = [
        Signer::keyless(ISSUER, IDENTITY, None).unwrap(),
        keyless(ISSUER, IDENTITY, &ROOT.replace(&rekor, &transparency)),
        keyless(ISSUER, IDENTITY, &ROOT.replace(&transparency, &rekor)),
    ];
    for file in KEYLESS {
        assert_eq!(verify(&keyless(ISSUER, IDENTITY, &without_transparency.to_string()), file), Ok(()));
        for signer in &untrusting {
            assert!(matches!(verify(signer, file), Err(Refusal::Untrusted(_))));
        }
    }
    let unlogged = [
        alter_bundle(KEYLESS[0], |bundle| bundle["verificationMaterial"]["tlogEntries"] = json!([])),
        KEYLESS[1].replace("dev.sigstore.cosign/bundle", "ignored"),
    ];
    for file in unlogged {
        assert!(matches!(verify(&keyless(ISSUER, IDENTITY, ROOT), &file), Err(Refusal::Untrusted(_))));
    }
}

#[test]
fn log_entry_of_an_unknown_type_matters_only_to_a_keyless_signer() {
    for (kind, version) in [("dsse", "0.0.2"), ("future", "1")] {
        let mut entry = parse(KEYLESS[0])["verificationMaterial"]["tlogEntries"][0].clone();
        entry["kindVersion"] = json!({ "kind": kind, "version": version });
        let [with_key, with_certificate, attestation] = [WITH_KEY[0], KEYLESS[0], ATTESTATION]
            .map(|file| alter_bundle(file, |bundle| bundle["verificationMaterial"]["tlogEntries"] = json!([entry])));
        assert_eq!(verify(&key(), &with_key), Ok(()));
        assert_eq!(verify(&key(), &with_certificate), Err(Refusal::OtherKey));
        assert_eq!(predicate_type(attestation.as_bytes()).as_deref(), Some("https://openvex.dev/ns"));
        let refusal = verify(&keyless(ISSUER, IDENTITY, ROOT), &with_certificate);
        assert!(matches!(&refusal, Err(Refusal::Untrusted(reason)) if reason.contains(kind)), "{refusal:?}");
    }
}

#[test]
fn signature_counts_only_for_the_signed_image() {
    let other = Digest::Sha256([1; 32]);
    for (signer, files) in [(key(), WITH_KEY), (keyless(ISSUER, IDENTITY, ROOT), KEYLESS)] {
        for file in files {
            let refusal = verify_for(&other.to_string(), &signer, file);
            assert_eq!(refusal, Err(Refusal::OtherImage { signed: IMAGE.to_owned() }));
            let forged = alter_message(file, &IMAGE["sha256:".len()..], &other.hex());
            let refusal = verify_for(&other.to_string(), &signer, &forged);
            assert!(matches!(refusal, Err(Refusal::OtherKey | Refusal::Untrusted(_))), "{refusal:?}");
        }
    }
}

#[test]
fn attestation_is_never_a_signature() {
    let openvex = "https://openvex.dev/ns";
    assert_eq!(predicate_type(ATTESTATION.as_bytes()).as_deref(), Some(openvex));
    assert_eq!(verify(&key(), ATTESTATION), Err(Refusal::Attestation { predicate_type: openvex.to_owned() }));
    let relabeled = alter_message(ATTESTATION, openvex, "https://sigstore.dev/cosign/sign/v1");
    assert_eq!(verify(&key(), &relabeled), Err(Refusal::OtherKey));
}

#[test]
fn malformed_or_oversized_layer_is_refused_with_a_printable_reason() {
    let repeat_entries = |bundle: &mut Value| {
        let entries = &mut bundle["verificationMaterial"]["tlogEntries"];
        *entries = vec![entries[0].clone(); 2].into();
    };
    let add_timestamps = |bundle: &mut Value| {
        let timestamps = vec![json!({ "signedTimestamp": "AAAA" }); 16];
        bundle["verificationMaterial"]["timestampVerificationData"] = json!({ "rfc3161Timestamps": timestamps });
    };
    for file in [
        "\n".to_owned(),
        format!("\n{}", "[".repeat(10_000)),
        alter_bundle(WITH_KEY[0], |bundle| bundle["mediaType"] = "\u{1b}[2J".repeat(1000).into()),
        alter_bundle(WITH_KEY[0], |bundle| bundle["dsseEnvelope"]["payloadType"] = "text/plain".into()),
        alter_bundle(KEYLESS[0], repeat_entries),
        alter_bundle(KEYLESS[0], add_timestamps),
        WITH_KEY[1].replace("dev.cosignproject.cosign/signature", "ignored"),
        WITH_KEY[1].replace("cosign container image signature", "another document"),
    ] {
        let Err(Refusal::Malformed(reason)) = verify(&key(), &file) else { panic!("{file:.200}") };
        assert!(reason.len() < 1100 && !reason.contains('\u{1b}'), "{reason}");
    }
    let padded = |size: u64| WITH_KEY[0].to_owned() + &" ".repeat(size as usize + 1 - WITH_KEY[0].len());
    assert_eq!(verify(&key(), &padded(BLOB_BYTES_MAX)), Ok(()));
    assert_eq!(verify(&key(), &padded(BLOB_BYTES_MAX + 1)), Err(Refusal::TooLarge { size: BLOB_BYTES_MAX + 1 }));
}

#[test]
fn key_is_stored_in_canonical_form() {
    let signer = Signer::key(&format!("\u{feff}a comment\r\n{}", KEY.replace('\n', "\r\n"))).unwrap();
    assert_eq!(signer.public_key().as_deref(), Some(KEY));
    assert!(signer.fingerprint().unwrap().starts_with("ECDSA P-256 sha256:"));
}

#[test]
fn invalid_key_is_refused() {
    let labeled = |label| KEY.replace("PUBLIC KEY", label);
    // An X25519 key, which cannot sign.
    let exchange = [&[0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x6e, 0x03, 0x21, 0x00][..], &[9; 32]].concat();
    for (pem, expected) in [
        (labeled("ENCRYPTED SIGSTORE PRIVATE KEY"), SignerError::PrivateKey),
        (KEY.to_owned() + &labeled("EC PRIVATE KEY"), SignerError::PrivateKey),
        (labeled("CERTIFICATE"), SignerError::InvalidKey),
        (String::new(), SignerError::InvalidKey),
        (DerPublicKey::new(vec![1, 2, 3]).to_pem(), SignerError::InvalidKey),
        (DerPublicKey::new(exchange).to_pem(), SignerError::UnsupportedKey),
        (KEY.repeat(2), SignerError::SeveralKeys),
        (" ".repeat(KEY_BYTES_MAX) + KEY, SignerError::TooLarge { what: "key", limit: KEY_BYTES_MAX }),
    ] {
        assert_eq!(Signer::key(&pem).unwrap_err(), expected, "{pem}");
    }
}

#[test]
fn invalid_issuer_or_trusted_root_is_refused() {
    for issuer in ["", "*", "ci.test", "https://", "https://*.test", "https://ci.test\n"] {
        assert_eq!(Signer::keyless(issuer, IDENTITY, None).unwrap_err(), SignerError::InvalidIssuer, "{issuer}");
    }
    let refusal = |root: &str| Signer::keyless(ISSUER, IDENTITY, Some(root)).unwrap_err();
    let invalid_key = ROOT.replace(&root_key("tlogs").to_base64(), "AAAA");
    for root in ["", KEY, &ROOT.replace("certificateAuthorities", "a"), &ROOT.replace("\"tlogs", "\"a"), &invalid_key] {
        assert!(matches!(refusal(root), SignerError::InvalidTrustedRoot(_)), "{root}");
    }
    assert_eq!(refusal(&KEY.replace("PUBLIC", "PRIVATE")), SignerError::PrivateKey);
    assert!(matches!(refusal(&(" ".repeat(TRUSTED_ROOT_BYTES_MAX) + ROOT)), SignerError::TooLarge { .. }));
}

//! Tests of ID token verification, JWKS parsing and claim lookup.

use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
    Ed25519KeyPair, KeyPair as _, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384,
    RSA_PSS_SHA512, RsaKeyPair, RsaPublicKeyComponents,
};
use serde_json::json;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use super::*;

const ISSUER: &str = "https://issuer.example.com";
const AUDIENCE: &str = "registry.example.com";
const NOW_S: u64 = 1_800_000_000;
const VALIDATION: Validation<'_> = Validation { issuer: ISSUER, audience: AUDIENCE, now_s: NOW_S };

/// A test-only 2048-bit RSA key in PKCS#8. It is hard-coded because ring cannot generate RSA keys.
const RSA_TEST_KEY: &str = "\
MIIEvAIBADANBgkqhkiG9w0BAQEFAASCBKYwggSiAgEAAoIBAQDWYQlhItBR/ODVV/vehHMseqxid2SoXcRKN55SLFzI/OyI9H+m/PFU1rmbqA\
0EFZXRXwNlnyVVEKAJ/C8NVsrzaCVXHd22lA7wFTD7od4ssC3IlKE5TfQvaebz+X1XcM1OzBJejftLuhhUoOZ7m3HpZw5VvCnrNINICN1oavmu\
2hm9b3ipqGnCBf0I80cE9DlzIdEjc21gc4r6bDsMx4EqkebUUvJZX8DJjJzUcQOOIDa2ZScz7gOeqArzJ5DQ3efy56dgIkhz0//eQUZL6cF3kr\
V1BV4yhYCMV38grHZXU73pQOJiFRytp0TRXEdX88x8UbhhgfVhqqNkb4gh2VfjAgMBAAECggEAamABHvV+6EfyKnq7jIkte0Mt2bhDtrW8alVZ\
1o2TxtmV50lnNC2r9HyN4hqLxtyNGDSsw1aqWCDlQL8le9l24Dvr12QG+YtTNDdXtGz4CTWsqixyKbSwN3y1sJc6ZlKfVXu2m7uZF9TyMMAcTf\
ZumjHcb5dsN305rVtUvfTjCyreIX31Etg39kS0l4ZxkyNoRQPzx5yn9el/rfmUc6SQPaIQiEi1Y8upQlgVk94DFb1V7mOm63RqWyZM9esoqk8L\
jMmyhV6AD4uRHE5mVl7w2o4qeA0VAWNJel+XnXfSrt96JQIzKR7n02Tyia4MIadoPN2iMUjvWB9wzcEb+1p7nQKBgQD33pF6WZ8+bNLLlcCjQE\
d2G3UP7CiZDe7LfDphyKGN9kaygJX8UAO+xbOeOMxOZ9yTWWplL+Ln2BcEPNYQQ2MyjTiVW9d73zIYrvWQ8pDRDLcjZYEYtVpHLrdP8yhPV7Te\
3QILFgoqp4F9PIgLpLLFTxR0hOlGSAZDHxV2Ng0ivwKBgQDdaT10gudXCxX5ACU0fHedWA8OeCTcdzEGxaEDOiqKWVWA/eDKP1azmpv/WCuJAA\
ybLqWkJtoD1/mCVeIK/1JNO8tAG6QWEDOLn8sXXRenOMNG2RB0h43NAvH/B+xK3+DtQNpIvKJmKgXhynUtiVqbDMZ/KuVw27CIBB+b89jn3QKB\
gCMzRV+luJqp46mrw6arazqXnaE8PWu28dGN+9CFKIQ7lECnSCWDy3RdKSvwDvuXfliimxxxl3yrUGF2rkOy/jRgn8d+OnTJ9phQyGjkObKmZp\
+tO48hugdf2AKPmorh/rqjkjW21IzIKvh5DyzwH78rgtElSueDNPh1Qpv+AxGLAoGAaGnK23koE7pcoFJbOUdBOWhfoVkzOOzUp/bnGZiCmz/J\
vMz9ByObhZNx4Zb44OCvETeMUb8orQta1QYfVURW0alTDmZ6mRUG2d9/bQMvtmJkZLLUub97NaUf7j8URbMSZZBh4E9k3n0OzQ4m+FR/8AK0US\
Avl2ti8qHPLkJuldkCgYAIBRIjicFqjRWJITCDuBX5pecPWcbi62khMQdJkRbEVFP93UK9n4JdZsfkJjtLsIMYyknyHEKeC+hRNSQvyIqJeM+/\
rSIr7YAME//63oS9B17YF0At6DJ9POXGRl5ZEgfMMqLGgZyyK0bqeApdWlXocmAAJDCyiUEaWB8xORkExw==";

fn base64url(text: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(text)
}

/// The private key of a test issuer.
enum SigningKey {
    Rsa(RsaKeyPair),
    Ecdsa(&'static str, EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl SigningKey {
    fn rsa() -> SigningKey {
        let der = STANDARD.decode(RSA_TEST_KEY).expect("base64");
        SigningKey::Rsa(RsaKeyPair::from_pkcs8(&der).expect("the RSA key parses"))
    }

    fn ecdsa(curve: &'static str) -> SigningKey {
        let scheme: &'static EcdsaSigningAlgorithm =
            if curve == "P-256" { &ECDSA_P256_SHA256_FIXED_SIGNING } else { &ECDSA_P384_SHA384_FIXED_SIGNING };
        let random = SystemRandom::new();
        let der = EcdsaKeyPair::generate_pkcs8(scheme, &random).expect("key generation succeeds");
        SigningKey::Ecdsa(
            curve,
            EcdsaKeyPair::from_pkcs8(scheme, der.as_ref(), &random).expect("the generated key parses"),
        )
    }

    fn ed25519() -> SigningKey {
        let der = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("key generation succeeds");
        SigningKey::Ed25519(Ed25519KeyPair::from_pkcs8(der.as_ref()).expect("the generated key parses"))
    }

    fn jwk(&self, name: &str) -> Value {
        match self {
            SigningKey::Rsa(key) => {
                let public = RsaPublicKeyComponents::<Vec<u8>>::from(key.public());
                json!({"kty": "RSA", "use": "sig", "kid": name, "n": base64url(public.n), "e": base64url(public.e)})
            }
            SigningKey::Ecdsa(curve, key) => {
                let point = &key.public_key().as_ref()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                json!({"kty": "EC", "crv": curve, "kid": name, "x": base64url(x), "y": base64url(y)})
            }
            SigningKey::Ed25519(key) => {
                json!({"kty": "OKP", "crv": "Ed25519", "kid": name, "x": base64url(key.public_key())})
            }
        }
    }

    /// Only RSA keys use `algorithm`. The other key types have a single algorithm each.
    fn sign(&self, algorithm: &str, text: &str) -> Vec<u8> {
        let random = SystemRandom::new();
        match self {
            SigningKey::Rsa(key) => {
                let scheme: &'static dyn ring::signature::RsaEncoding = match algorithm {
                    "RS384" => &RSA_PKCS1_SHA384,
                    "RS512" => &RSA_PKCS1_SHA512,
                    "PS256" => &RSA_PSS_SHA256,
                    "PS384" => &RSA_PSS_SHA384,
                    "PS512" => &RSA_PSS_SHA512,
                    _ => &RSA_PKCS1_SHA256,
                };
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(scheme, &random, text.as_bytes(), &mut signature).expect("signed");
                signature
            }
            SigningKey::Ecdsa(_, key) => key.sign(&random, text.as_bytes()).expect("signed").as_ref().to_vec(),
            SigningKey::Ed25519(key) => key.sign(text.as_bytes()).as_ref().to_vec(),
        }
    }

    /// Builds a signed JWT.
    fn issue_token(&self, header: &Value, payload: &str) -> String {
        let signed = format!("{}.{}", base64url(header.to_string()), base64url(payload));
        let signature = self.sign(header["alg"].as_str().unwrap_or_default(), &signed);
        format!("{signed}.{}", base64url(signature))
    }
}

fn key_set(all: &[Value]) -> KeySet {
    KeySet::parse(json!({ "keys": all }).to_string().as_bytes()).expect("the JWKS is valid")
}

/// Valid claims as JSON, with `overrides` applied. A null value removes the claim.
fn claims_json(overrides: &Value) -> String {
    let mut all = json!({"iss": ISSUER, "aud": AUDIENCE, "sub": "ada", "iat": NOW_S, "exp": NOW_S + 300});
    let members = all.as_object_mut().expect("the claims are an object");
    for (name, value) in overrides.as_object().expect("the overrides are an object") {
        members.insert(name.clone(), value.clone());
    }
    members.retain(|_, value| !value.is_null());
    all.to_string()
}

/// Verifies a correctly signed token whose claims have `overrides` applied.
fn verify_with_claims(overrides: &Value) -> Result<Claims, IdTokenError> {
    let signer = SigningKey::ed25519();
    let token = signer.issue_token(&json!({"alg": "EdDSA", "kid": "a"}), &claims_json(overrides));
    verify(&token, &key_set(&[signer.jwk("a")]), &VALIDATION)
}

#[test]
fn key_type_restricts_algorithms() {
    const RSA: &[&str] = &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
    let others = ["none", "None", "", "HS256", "HS384", "HS512", "ES512", "ES256K", "rs256"];
    let signers = [
        (SigningKey::rsa(), RSA),
        (SigningKey::ecdsa("P-256"), &["ES256"]),
        (SigningKey::ecdsa("P-384"), &["ES384"]),
        (SigningKey::ed25519(), &["EdDSA"]),
    ];
    let all: Vec<&str> = signers.iter().flat_map(|(_, allowed)| *allowed).copied().chain(others).collect();
    for (signer, allowed) in &signers {
        let keys = key_set(&[signer.jwk("a")]);
        for algorithm in &all {
            let token = signer.issue_token(&json!({"alg": algorithm, "kid": "a"}), &claims_json(&json!({})));
            let result = verify(&token, &keys, &VALIDATION).map(|claims| claims.0["sub"].clone());
            let expected =
                if allowed.contains(algorithm) { Ok(json!("ada")) } else { Err(IdTokenError::AlgorithmMismatch) };
            assert_eq!(result, expected, "{algorithm}, {allowed:?}");
        }
    }
}

#[test]
fn key_with_alg_rejects_other_algorithms() {
    let signer = SigningKey::rsa();
    let mut jwk = signer.jwk("a");
    jwk["alg"] = json!("RS256");
    let keys = key_set(&[jwk.clone()]);
    for (algorithm, expected) in [
        ("RS256", None),
        ("RS512", Some(IdTokenError::AlgorithmMismatch)),
        ("PS256", Some(IdTokenError::AlgorithmMismatch)),
    ] {
        let token = signer.issue_token(&json!({"alg": algorithm, "kid": "a"}), &claims_json(&json!({})));
        assert_eq!(verify(&token, &keys, &VALIDATION).err(), expected, "{algorithm}");
    }
}

#[test]
fn forged_tokens_are_rejected() {
    let (signer, attacker) = (SigningKey::ecdsa("P-256"), SigningKey::ecdsa("P-256"));
    let keys = key_set(&[signer.jwk("a")]);
    let header = json!({"alg": "ES256", "kid": "a"});
    let token = signer.issue_token(&header, &claims_json(&json!({})));
    assert!(verify(&token, &keys, &VALIDATION).is_ok());
    let (signed, signature) = token.rsplit_once('.').expect("the token has a signature");
    let (head, _) = signed.split_once('.').expect("the token has a payload");
    let other = base64url(claims_json(&json!({"sub": "eve"})));
    for forged in [
        attacker.issue_token(&header, &claims_json(&json!({}))),
        format!("{head}.{other}.{signature}"),
        format!("{signed}."),
        format!("{signed}.{}", base64url([0; 64])),
        format!("{signed}.{}", &signature[..signature.len() - 2]),
    ] {
        assert_eq!(verify(&forged, &keys, &VALIDATION).err(), Some(IdTokenError::InvalidSignature), "{forged}");
    }
    // Two well-known JWT forgeries: `alg: none`, and HS256 with the public key as the HMAC secret.
    let unsigned = format!("{}.{}.", base64url(r#"{"alg":"none"}"#), base64url(claims_json(&json!({}))));
    assert_eq!(verify(&unsigned, &keys, &VALIDATION).err(), Some(IdTokenError::AlgorithmMismatch));
    let signed = format!("{}.{}", base64url(r#"{"alg":"HS256","kid":"a"}"#), base64url(claims_json(&json!({}))));
    let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, signer.jwk("a")["x"].as_str().expect("x").as_bytes());
    let shared = format!("{signed}.{}", base64url(ring::hmac::sign(&secret, signed.as_bytes())));
    assert_eq!(verify(&shared, &keys, &VALIDATION).err(), Some(IdTokenError::AlgorithmMismatch));
}

#[test]
fn header_keys_are_ignored_and_crit_is_rejected() {
    let (signer, attacker) = (SigningKey::ecdsa("P-256"), SigningKey::ecdsa("P-256"));
    let keys = key_set(&[signer.jwk("a")]);
    let rejection = |signer: &SigningKey, name: &str, value: Value| {
        let mut header = json!({"alg": "ES256", "kid": "a"});
        header[name] = value;
        verify(&signer.issue_token(&header, &claims_json(&json!({}))), &keys, &VALIDATION).err()
    };
    for name in ["jwk", "jku", "x5c", "x5u"] {
        let value = if name == "jwk" { attacker.jwk("a") } else { json!("https://evil.example.com") };
        assert_eq!(rejection(&signer, name, value.clone()), None, "{name}");
        assert_eq!(rejection(&attacker, name, value), Some(IdTokenError::InvalidSignature), "{name}");
    }
    for extensions in [json!(["b64"]), json!([]), Value::Null] {
        assert_eq!(rejection(&signer, "crit", extensions), Some(IdTokenError::UnsupportedExtension));
    }
    assert_eq!(rejection(&signer, "alg", json!(256)), Some(IdTokenError::Malformed));
}

#[test]
fn kid_selects_verification_key() {
    let (a, b) = (SigningKey::ecdsa("P-256"), SigningKey::ecdsa("P-256"));
    let both = key_set(&[a.jwk("a"), b.jwk("b"), SigningKey::ed25519().jwk("c")]);
    let token = |signer: &SigningKey, name: Value| {
        signer.issue_token(&json!({"alg": "ES256", "kid": name}), &claims_json(&json!({})))
    };
    let without_kid = b.issue_token(&json!({"alg": "ES256"}), &claims_json(&json!({})));
    for (token, has_key, rejection) in [
        (token(&b, json!("b")), true, None),
        (token(&b, json!("a")), true, Some(IdTokenError::InvalidSignature)),
        (token(&b, json!("d")), false, Some(IdTokenError::UnknownKey)),
        (token(&b, json!("")), false, Some(IdTokenError::UnknownKey)),
        (token(&b, json!(7)), false, Some(IdTokenError::UnknownKey)),
        (token(&b, Value::Null), false, Some(IdTokenError::UnknownKey)),
        (without_kid.clone(), true, None),
        ("a.b.c".to_owned(), false, Some(IdTokenError::Malformed)),
    ] {
        assert_eq!(
            (both.has_key_for(&token), verify(&token, &both, &VALIDATION).err()),
            (has_key, rejection),
            "{token}"
        );
    }
    let none = key_set(&[]);
    assert_eq!(
        (none.has_key_for(&without_kid), verify(&without_kid, &none, &VALIDATION).err()),
        (false, Some(IdTokenError::UnknownKey))
    );
    // A key without a `kid` only matches tokens without a `kid`.
    let mut jwk = b.jwk("b");
    jwk.as_object_mut().expect("the JWK is an object").remove("kid");
    assert!(!key_set(&[jwk.clone()]).has_key_for(&token(&b, Value::Null)) && key_set(&[jwk]).has_key_for(&without_kid));
}

#[test]
fn unusable_keys_are_skipped() {
    let (rsa, ec, ed) =
        (SigningKey::rsa().jwk("a"), SigningKey::ecdsa("P-256").jwk("a"), SigningKey::ed25519().jwk("a"));
    let token = format!("{}.{}.", base64url(r#"{"kid":"a"}"#), base64url("{}"));
    let modulus = URL_SAFE_NO_PAD.decode(rsa["n"].as_str().expect("n")).expect("base64");
    let with = |jwk: &Value, name: &str, value: Value| {
        let mut jwk = jwk.clone();
        jwk[name] = value;
        jwk
    };
    let signed = [&[0], modulus.as_slice()].concat();
    for usable in [rsa.clone(), ec.clone(), ed.clone(), with(&rsa, "n", json!(base64url(signed)))] {
        assert!(key_set(&[json!(7), usable.clone()]).has_key_for(&token), "{usable}");
    }
    let short = [&[modulus[0] & 0x7f], &modulus[1..]].concat();
    for unusable in [
        json!({"kty": "oct", "kid": "a", "k": "c2VjcmV0"}),
        json!({"kid": "a"}),
        json!("a"),
        with(&rsa, "use", json!("enc")),
        with(&rsa, "kty", json!("RSB")),
        with(&rsa, "alg", json!("RSA-OAEP")),
        with(&rsa, "alg", json!("HS256")),
        with(&rsa, "alg", json!(256)),
        with(&rsa, "n", json!(base64url(short))),
        with(&rsa, "n", json!(base64url([[0; 256].as_slice(), &modulus[..255]].concat()))),
        with(&rsa, "n", json!("")),
        with(&rsa, "e", Value::Null),
        with(&ec, "crv", json!("P-521")),
        with(&ec, "crv", json!("P-384")),
        with(&ec, "crv", json!("secp256k1")),
        with(&ec, "y", json!(base64url([1; 31]))),
        with(&ec, "alg", json!("ES384")),
        with(&ed, "crv", json!("Ed448")),
        with(&ed, "crv", json!("X25519")),
        with(&ed, "x", json!(base64url([1; 33]))),
    ] {
        assert!(!key_set(std::slice::from_ref(&unusable)).has_key_for(&token), "{unusable}");
    }
}

#[test]
fn malformed_or_oversized_jwks_is_rejected() {
    let ed = SigningKey::ed25519().jwk("a");
    let many = |count: usize| json!({"keys": vec![&ed; count]}).to_string();
    let long = |length: usize| format!("{}{}", " ".repeat(length - 11), r#"{"keys":[]}"#);
    for document in [many(0), many(100), long(256 * 1024), r#"{"keys":[],"more":1}"#.to_owned()] {
        assert!(KeySet::parse(document.as_bytes()).is_some(), "{} bytes", document.len());
    }
    let none = ["", "{}", "[]", "null", r#"{"keys":{}}"#, r#"{"keys":[]"#, "<html>"].map(str::to_owned);
    for document in none.into_iter().chain([many(101), long(256 * 1024 + 1), ed.to_string()]) {
        assert!(KeySet::parse(document.as_bytes()).is_none(), "{} bytes", document.len());
    }
}

#[test]
fn wrong_issuer_is_rejected() {
    assert!(verify_with_claims(&json!({})).is_ok());
    let longer = format!("{ISSUER}/");
    for other in
        [json!(longer), json!(ISSUER[..20]), json!(ISSUER.to_uppercase()), json!([ISSUER]), json!(""), Value::Null]
    {
        let rejection = IdTokenError::WrongIssuer { expected: ISSUER.to_owned() };
        assert_eq!(verify_with_claims(&json!({ "iss": other })).err(), Some(rejection), "{other}");
    }
}

#[test]
fn wrong_audience_is_rejected() {
    for audience in [json!(AUDIENCE), json!([AUDIENCE]), json!(["other", AUDIENCE])] {
        assert!(verify_with_claims(&json!({ "aud": audience })).is_ok(), "{audience}");
    }
    let rejection = |expected: &str| Some(IdTokenError::WrongAudience { expected: expected.to_owned() });
    let (prefix, longer) = (&AUDIENCE[..8], format!("{AUDIENCE}.evil.example"));
    let others =
        [json!(prefix), json!(longer), json!([prefix, longer]), json!(""), json!([]), json!([""]), Value::Null];
    for other in others.into_iter().chain([json!({ AUDIENCE: true }), json!([[AUDIENCE]]), json!(7)]) {
        assert_eq!(verify_with_claims(&json!({ "aud": other })).err(), rejection(AUDIENCE), "{other}");
    }
    let signer = SigningKey::ed25519();
    let token = signer.issue_token(&json!({"alg": "EdDSA"}), &claims_json(&json!({"aud": ""})));
    let empty_audience = Validation { audience: "", ..VALIDATION };
    assert_eq!(verify(&token, &key_set(&[signer.jwk("a")]), &empty_audience).err(), rejection(""));
}

#[test]
fn validity_period_is_enforced_with_leeway() {
    for (name, value) in [
        ("exp", json!(NOW_S - 59)),
        ("exp", json!(253_402_300_799_u64)),
        ("nbf", json!(NOW_S + 60)),
        ("iat", json!(NOW_S + 60)),
        ("iat", json!(0)),
        ("iat", Value::Null),
    ] {
        assert!(verify_with_claims(&json!({ name: value })).is_ok(), "{name}: {value}");
    }
    let claims = verify_with_claims(&json!({"exp": 1_800_000_300.75})).expect("the token is valid");
    assert_eq!(timestamp_claim(&claims.0, "exp"), Ok(Some(NOW_S + 300)));
    for ago_s in [60, 3600, NOW_S] {
        assert_eq!(verify_with_claims(&json!({"exp": NOW_S - ago_s})).err(), Some(IdTokenError::Expired { ago_s }));
    }
    for name in ["nbf", "iat"] {
        assert_eq!(
            verify_with_claims(&json!({ name: NOW_S + 61 })).err(),
            Some(IdTokenError::NotYetValid { name, ahead_s: 61 })
        );
    }
    assert_eq!(verify_with_claims(&json!({"exp": null})).err(), Some(IdTokenError::InvalidClaim { name: "exp" }));
    for name in ["exp", "nbf", "iat"] {
        let text = json!((NOW_S + 30).to_string());
        // Includes a timestamp in milliseconds, which would effectively never expire.
        for value in
            [text, json!(-1), json!(-0.5), json!(1e300), json!(u64::MAX), json!(NOW_S * 1000), json!([]), json!(true)]
        {
            assert_eq!(
                verify_with_claims(&json!({ name: value })).err(),
                Some(IdTokenError::InvalidClaim { name }),
                "{name}: {value}"
            );
        }
    }
}

#[test]
fn subject_is_required() {
    for subject in [Value::Null, json!(""), json!(7), json!(["ada"])] {
        assert_eq!(
            verify_with_claims(&json!({ "sub": subject })).err(),
            Some(IdTokenError::InvalidClaim { name: "sub" }),
            "{subject}"
        );
    }
}

#[test]
fn malformed_or_ambiguous_tokens_are_rejected() {
    let signer = SigningKey::ed25519();
    let keys = key_set(&[signer.jwk("a")]);
    let header = json!({"alg": "EdDSA"});
    let good = claims_json(&json!({}));
    let with = |more: &str| signer.issue_token(&header, &format!("{},{more}}}", &good[..good.len() - 1]));
    let rejection = |token: &str| (unverified_issuer(token), verify(token, &keys, &VALIDATION).err());
    assert_eq!(rejection(&with(r#""x":{"y":1},"z":{"y":1}"#)), (Some(ISSUER.to_owned()), None));
    let token = signer.issue_token(&header, &good);
    let [head, payload, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!("a JWT has three parts") };
    for other in [
        with(r#""sub":"eve""#),
        with(r#""x":[{"y":1,"y":2}]"#),
        with(r#""exp":1e999"#),
        signer.issue_token(&header, "[]"),
        signer.issue_token(&header, "{"),
        signer.issue_token(&header, &format!("{good}{good}")),
        signer.issue_token(&json!([]), &good),
        format!("{head}.{payload}"),
        format!("{token}.{signature}"),
        format!("{head}.{payload}=.{signature}"),
        format!(" {token}"),
        format!("{token}\n"),
        format!("{}.{payload}.{signature}", base64url(r#"{"alg":"EdDSA","alg":"none"}"#)),
        "[".repeat(16 * 1024),
        "..".to_owned(),
        String::new(),
    ] {
        assert_eq!(rejection(&other), (None, Some(IdTokenError::Malformed)), "{other}");
        assert!(!keys.has_key_for(&other), "{other}");
    }
    // Deep nesting is rejected before it overflows the stack.
    let deep = signer.issue_token(&header, &format!(r#"{{"x":{}{}}}"#, "[".repeat(5000), "]".repeat(5000)));
    assert_eq!(rejection(&deep), (None, Some(IdTokenError::Malformed)));
}

#[test]
fn token_holds_a_thousand_long_group_names_and_has_a_limit() {
    let with_groups = |count: usize| {
        let groups: Vec<_> = (0..count).map(|number| format!("CN={number:0177}")).collect();
        verify_with_claims(&json!({ "groups": groups })).err()
    };
    assert_eq!(with_groups(1000), None);
    assert_eq!(with_groups(1100), Some(IdTokenError::TooLarge));
}

#[test]
fn unverified_issuer_reads_iss_claim() {
    let issuer_of = |payload: &str| unverified_issuer(&format!("{}.{}.", base64url("{}"), base64url(payload)));
    assert_eq!(issuer_of(r#"{"iss":"https://a"}"#).as_deref(), Some("https://a"));
    assert_eq!((issuer_of("{}"), issuer_of(r#"{"iss":7}"#)), (None, None));
}

#[test]
fn claims_are_found_by_name_and_by_path() {
    let claims = verify_with_claims(&json!({
        "kubernetes.io": {"namespace": "ci", "pod": {"name": "build-1"}},
        "run": {"id": 12, "tag": "v1"},
        "run.id": 13,
        "deep": {"a": {"b": 1}},
        "deep.a": {"c": 2},
        "groups": ["dev", "ops", 7],
        "is_fork": false,
        "share": 0.5,
        "empty": "",
    }))
    .expect("the token is valid");
    for (name, text) in [
        ("sub", Some("ada")),
        ("kubernetes.io.namespace", Some("ci")),
        ("kubernetes.io.pod.name", Some("build-1")),
        ("run.id", Some("13")),
        ("run.tag", Some("v1")),
        ("is_fork", Some("false")),
        ("share", Some("0.5")),
        ("empty", Some("")),
        ("deep.a.c", Some("2")),
        ("deep.a.b", None),
        ("kubernetes.io", None),
        ("kubernetes", None),
        ("groups", None),
        ("groups.0", None),
        ("run.id.", None),
        ("sub.", None),
        ("", None),
        (".", None),
    ] {
        assert_eq!(find_claim(&claims.0, name).and_then(super::scalar_to_string).as_deref(), text, "{name}");
        assert!(
            text.is_none_or(|text| claims.has_value(name, text) && !claims.has_value(name, &format!("{text} "))),
            "{name}"
        );
    }
    assert!(claims.has_value("groups", "dev") && claims.has_value("groups", "ops"));
    for value in ["de", "dev,ops", "7", "", r#"["dev","ops",7]"#] {
        assert!(!claims.has_value("groups", value), "{value}");
    }
    assert!(!claims.has_value("none", "") && !claims.has_value("sub", "ad") && !claims.has_value("sub", ""));
}

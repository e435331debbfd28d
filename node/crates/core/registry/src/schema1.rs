//! Signs schema 1 payloads. distribution stores them without signatures, but clients require one.

use bytes::Bytes;
use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};
use domain::manifest;
use domain::media_type::DOCKER_SCHEMA_1;
use itertools::Itertools as _;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

/// The DER encoding of a P-256 SubjectPublicKeyInfo up to the point (RFC 5480).
const KEY_INFO_PREFIX: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// Signs an unsigned schema 1 manifest with a throwaway ES256 key, which leaves its digest unchanged. Returns any other
/// manifest as it is.
pub fn sign(payload: &[u8]) -> Result<Bytes, manifest::Error> {
    let is_unsigned = manifest::parse(payload, None)?.media_type == DOCKER_SCHEMA_1;
    let Some(members) = payload.trim_ascii_end().strip_suffix(b"}").filter(|_| is_unsigned) else {
        return Ok(Bytes::copy_from_slice(payload));
    };
    let (head, tail) = payload.split_at(members.trim_ascii_end().len());
    let protected = json!({"formatLength": head.len(), "formatTail": BASE64URL_NOPAD.encode(tail)});
    let signature = web_signature(&protected, payload).expect("the system random number generator is available");
    Ok([head, format!(",\n   \"signatures\": [{signature}]").as_bytes(), tail].concat().into())
}

/// One entry of `signatures` (RFC 7515 §7.2.1).
fn web_signature(protected: &Value, payload: &[u8]) -> Option<Value> {
    let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).ok()?;
    let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).ok()?;
    let encode = |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes);
    let protected = encode(protected.to_string().as_bytes());
    let signature = key.sign(&random, format!("{protected}.{}", encode(payload)).as_bytes()).ok()?;
    let point = key.public_key().as_ref();
    let (x, y) = point[1..].split_at(32);
    let jwk = json!({"kty": "EC", "crv": "P-256", "kid": key_id(point), "x": encode(x), "y": encode(y)});
    let header = json!({"alg": "ES256", "jwk": jwk});
    Some(json!({"header": header, "protected": protected, "signature": encode(signature.as_ref())}))
}

/// Docker's key fingerprint: 240 bits of the key's hash in base32, in groups of four characters.
fn key_id(point: &[u8]) -> String {
    let text = BASE32_NOPAD.encode(&digest(&SHA256, &[KEY_INFO_PREFIX, point].concat()).as_ref()[..30]);
    text.as_bytes().chunks(4).map(String::from_utf8_lossy).join(":")
}

#[cfg(test)]
mod tests {
    use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

    use super::*;

    fn unsigned() -> Value {
        json!({"schemaVersion": 1, "fsLayers": [{"blobSum": format!("sha256:{:064x}", 1)}], "history": [{}]})
    }

    #[test]
    fn signing_keeps_the_payload() {
        for payload in [unsigned().to_string(), format!("{:#}\n", unsigned())] {
            let signed = sign(payload.as_bytes()).expect("valid");
            assert_ne!(signed, payload);
            assert_eq!(manifest::payload(&signed), payload.as_bytes());
            assert_eq!(sign(&signed), Ok(signed));
        }
    }

    #[test]
    fn signature_verifies_with_the_embedded_key() {
        let payload = unsigned().to_string();
        let signed: Value = serde_json::from_slice(&sign(payload.as_bytes()).expect("valid")).expect("JSON");
        let text = |path| signed["signatures"][0].pointer(path).and_then(Value::as_str).expect(path);
        let bytes = |path| BASE64URL_NOPAD.decode(text(path).as_bytes()).expect(path);
        let point = [vec![4], bytes("/header/jwk/x"), bytes("/header/jwk/y")].concat();
        let message = format!("{}.{}", text("/protected"), BASE64URL_NOPAD.encode(payload.as_bytes()));
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point);
        assert!(key.verify(message.as_bytes(), &bytes("/signature")).is_ok());
    }
}

//! Signs and verifies tokens with HMAC-SHA256 and a key shared by all nodes of the cluster.
//!
//! Tokens have no algorithm field, so an attacker cannot select a weaker algorithm.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::SystemRandom;
use serde::Serialize;
use serde::de::DeserializeOwned;

const TOKEN_BYTES_MAX: usize = 8 * 1024;
/// A sealed token may contain an issuer's refresh token.
const SEALED_BYTES_MAX: usize = 32 * 1024;
/// Length of the truncated MAC from [`Signer::tag`], before hex encoding.
const TAG_BYTES: usize = 12;

/// An HMAC key for a single purpose, its fingerprint, and other keys whose tokens are valid too. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Signer")]
pub struct Signer(hmac::Key, ring::digest::Digest, Arc<[Signer]>);

impl Signer {
    /// Derives a key from `secret` and `purpose`. Signers with different purposes reject each other's tokens.
    pub fn new(secret: &[u8], purpose: &str) -> Signer {
        // Security control: signer-purpose
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
        let fingerprint = ring::digest::digest(&ring::digest::SHA256, derived.as_ref());
        Signer(hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref()), fingerprint, Arc::default())
    }

    #[must_use]
    pub fn also_accepting(self, others: Vec<Signer>) -> Signer {
        Signer(self.0, self.1, others.into())
    }

    fn accepted(&self) -> impl Iterator<Item = &Signer> {
        std::iter::once(self).chain(self.2.iter())
    }

    /// True if both signers accept the same tokens.
    pub fn has_same_key(&self, other: &Signer) -> bool {
        self.accepted().map(|key| key.1.as_ref()).eq(other.accepted().map(|key| key.1.as_ref()))
    }

    /// Derives a signer for another purpose. Rotating this signer's key also rotates the derived key.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> Signer {
        Signer::new(hmac::sign(&self.0, b"\0derived key").as_ref(), purpose)
            .also_accepting(self.2.iter().map(|other| other.derive(purpose)).collect())
    }

    /// Returns the token `<payload>.<mac>`, with both parts in base64url. The payload is not encrypted.
    pub fn sign(&self, payload: &[u8]) -> String {
        let mac = hmac::sign(&self.0, payload);
        format!("{}.{}", URL_SAFE_NO_PAD.encode(payload), URL_SAFE_NO_PAD.encode(mac))
    }

    /// Returns the payload if `token` was signed with this key.
    pub fn verify(&self, token: &str) -> Option<Vec<u8>> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let (payload, mac) = token.split_once('.')?;
        let (payload, mac) = (URL_SAFE_NO_PAD.decode(payload).ok()?, URL_SAFE_NO_PAD.decode(mac).ok()?);
        // Security control: cluster-token-signature
        self.accepted().find(|key| hmac::verify(&key.0, &payload, &mac).is_ok())?;
        Some(payload)
    }

    /// Encrypts and authenticates a value for a client to bring back. `prefix` starts the token and selects its key.
    pub fn seal(&self, prefix: &str, value: &impl Serialize) -> String {
        let random = ring::rand::generate(&SystemRandom::new());
        let nonce: [u8; NONCE_LEN] = random.expect("the system random number generator is available").expose();
        let mut sealed = serde_json::to_vec(value).unwrap_or_default();
        self.cipher(prefix)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .expect("a token is shorter than the cipher's limit");
        format!("{prefix}{}", URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat()))
    }

    /// Returns the value if `token` was sealed with this key and prefix.
    pub fn open<T: DeserializeOwned>(&self, prefix: &str, token: &str) -> Option<T> {
        serde_json::from_slice(&self.accepted().find_map(|key| key.decrypt(prefix, token))?).ok()
    }

    fn decrypt(&self, prefix: &str, token: &str) -> Option<Vec<u8>> {
        let encoded = token.strip_prefix(prefix).filter(|encoded| encoded.len() <= SEALED_BYTES_MAX)?;
        let mut bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        let json =
            self.cipher(prefix).open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?;
        Some(json.to_vec())
    }

    fn cipher(&self, prefix: &str) -> LessSafeKey {
        let key = hmac::sign(&self.derive(prefix).0, b"\0encryption key");
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).expect("both have 256 bits"))
    }

    /// Returns a truncated, hex-encoded MAC of `parts`, to authenticate values that clients store and send back.
    pub fn tag(&self, parts: &[&str]) -> String {
        let mut context = hmac::Context::with_key(&self.0);
        for part in parts {
            // Security control: mac-length-prefix
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part.as_bytes());
        }
        domain::digest::encode_hex(&context.sign().as_ref()[..TAG_BYTES])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verify_requires_same_secret_purpose_and_payload() {
        let signer = Signer::new(b"secret", "token");
        let token = signer.sign(b"{}");
        assert_eq!(signer.verify(&token).as_deref(), Some(b"{}".as_slice()));
        for (secret, purpose) in [("other", "token"), ("secret", "session")] {
            assert_eq!(Signer::new(secret.as_bytes(), purpose).verify(&token), None, "{secret}, {purpose}");
        }
        for offset in 0..token.len() {
            let mut tampered = token.clone().into_bytes();
            tampered[offset] = if tampered[offset] == b'A' { b'B' } else { b'A' };
            let tampered = String::from_utf8(tampered).expect("ASCII");
            assert_eq!(signer.verify(&tampered), None, "{tampered}");
            assert_eq!(signer.verify(&token[..offset]), None, "truncated at {offset}");
        }
        // JWTs are rejected whatever their header says: unsigned, HS256, or with an embedded key.
        for foreign in [
            "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhZGEifQ.",
            "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhZGEifQ.c2lnbmF0dXJl",
            "eyJhbGciOiJFUzI1NiIsImp3ayI6e319.eyJzdWIiOiJhZGEifQ.c2lnbmF0dXJl",
            ".",
            "",
        ] {
            assert_eq!(signer.verify(foreign), None, "{foreign}");
        }
        assert_eq!(signer.verify(&"A".repeat(1 << 20)), None);
    }

    #[test]
    fn sealed_token_opens_only_with_its_key_and_prefix() {
        let signer = Signer::new(b"secret", "token");
        let token = signer.seal("a-", &7);
        assert_eq!(signer.open("a-", &token), Some(7));
        assert_eq!(signer.open::<u8>("b-", &token.replacen("a-", "b-", 1)), None);
        assert_eq!(Signer::new(b"rotated", "token").open::<u8>("a-", &token), None);
        assert!((0..token.len()).all(|end| signer.open::<u8>("a-", &token[..end]).is_none()));
    }

    #[test]
    fn tag_depends_on_part_boundaries_and_order() {
        let signer = Signer::new(b"secret", "session");
        let tag = signer.tag(&["ab", "c"]);
        assert_eq!((tag.len(), signer.tag(&["ab", "c"]) == tag), (24, true));
        for other in [&["a", "bc"][..], &["c", "ab"], &["abc"], &["ab", "c", ""]] {
            assert_ne!(signer.tag(other), tag, "{other:?}");
        }
    }
}

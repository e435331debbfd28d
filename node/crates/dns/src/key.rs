//! Keys of DNSSEC: ECDSA P-256 with SHA-256 (algorithm 13, RFC 6605). Each signs the whole zone, and is named by a DS record.

use std::sync::Arc;

use domain::digest::encode_hex;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};

pub(crate) const ALGORITHM: u8 = 13;
/// Flags 257 (zone key, secure entry point), protocol and algorithm of a DNSKEY record (RFC 4034 §2.1).
const DNSKEY_HEAD: [u8; 4] = [1, 1, 3, ALGORITHM];
/// SHA-256 in a DS record (RFC 4509).
const DIGEST_TYPE: u8 = 2;

/// A key of the zone. It is published also where its private part is not at hand.
#[derive(Clone, Debug)]
pub struct Key {
    dnskey: Vec<u8>,
    pair: Option<Arc<EcdsaKeyPair>>,
}

fn pair(secret: &[u8]) -> Option<EcdsaKeyPair> {
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, secret, &SystemRandom::new()).ok()
}

fn dnskey(pair: &EcdsaKeyPair) -> Vec<u8> {
    // Without the byte that says that the point is not compressed.
    [&DNSKEY_HEAD, &pair.public_key().as_ref()[1..]].concat()
}

impl Key {
    /// A new key, and its private part as PKCS #8.
    pub fn generate() -> (Key, impl AsRef<[u8]>) {
        let secret = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new())
            .expect("the system gives randomness");
        let pair = pair(secret.as_ref()).expect("it was just made");
        (Key { dnskey: dnskey(&pair), pair: Some(Arc::new(pair)) }, secret)
    }

    /// From the data of its DNSKEY record. It signs if `secret` is its private part.
    pub fn new(public: &[u8], secret: Option<&[u8]>) -> Key {
        Key { dnskey: public.to_vec(), pair: secret.and_then(pair).filter(|pair| dnskey(pair) == public).map(Arc::new) }
    }

    /// The data of its DNSKEY record.
    pub fn public(&self) -> &[u8] {
        &self.dnskey
    }

    /// Whether its private part is at hand.
    pub fn signs(&self) -> bool {
        self.pair.is_some()
    }

    /// The key tag (RFC 4034, appendix B).
    pub fn tag(&self) -> u16 {
        let sum: u64 =
            self.dnskey.iter().zip([8, 0].into_iter().cycle()).map(|(byte, shift)| u64::from(*byte) << shift).sum();
        u16::try_from((sum + (sum >> 16)) & 0xffff).expect("16 bits are left")
    }

    /// The data of its DS record for a zone, as in a zone file; none where that is no name.
    pub fn ds(&self, zone: &str) -> Option<String> {
        let owner = dns_wire::base::Name::vec_from_str(&zone.to_ascii_lowercase()).ok()?;
        let hash = digest(&SHA256, &[owner.as_slice(), &self.dnskey].concat());
        Some(format!("{} {ALGORITHM} {DIGEST_TYPE} {}", self.tag(), encode_hex(hash.as_ref())))
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Option<impl AsRef<[u8]> + use<>> {
        self.pair.as_ref()?.sign(&SystemRandom::new(), message).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 6605 §6.1.
    #[test]
    fn tag_and_ds_are_those_of_the_specification() {
        let point = "GojIhhXUN/u4v54ZQqGSnyhWJwaubCvTmeexv7bR6edbkrSqQpF64cYbcB7wNcP+e+MAnLr+Wi9xMWyQLc8NAA==";
        let point: Vec<u8> = dns_wire::utils::base64::decode(point).unwrap();
        let key = Key::new(&[&DNSKEY_HEAD, &point[..]].concat(), None);
        assert_eq!(
            key.ds("Example.NET").unwrap(),
            "55648 13 2 b4c8c1fe2e7477127b27115656ad6256f424625bf5c1e2770ce6d6e37df61d17"
        );
    }

    #[test]
    fn a_key_signs_with_its_own_private_part_alone() {
        let ((key, own), (_, other)) = (Key::generate(), Key::generate());
        assert!(Key::new(key.public(), Some(own.as_ref())).signs());
        assert!(!Key::new(key.public(), Some(other.as_ref())).signs());
    }
}

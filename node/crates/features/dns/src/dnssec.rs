//! DNSSEC keys: ECDSA P-256 with SHA-256 (algorithm 13, RFC 6605). Each is a combined signing key: it signs the entire
//! zone, and a DS record refers to it.

use std::sync::Arc;

use domain::digest::encode_hex;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};

pub(crate) const ALGORITHM: u8 = 13;
/// Flags 257 (zone key, secure entry point), protocol and algorithm of a DNSKEY record (RFC 4034 §2.1).
const DNSKEY_HEADER: [u8; 4] = [1, 1, 3, ALGORITHM];
/// The DS digest type for SHA-256 (RFC 4509).
const DIGEST_TYPE: u8 = 2;

/// A zone key. The public key is published even if this node lacks the private key.
#[derive(Clone, Debug)]
pub struct DnssecKey {
    dnskey: Vec<u8>,
    pair: Option<Arc<EcdsaKeyPair>>,
}

fn parse_key_pair(secret: &[u8]) -> Option<EcdsaKeyPair> {
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, secret, &SystemRandom::new()).ok()
}

fn encode_dnskey(pair: &EcdsaKeyPair) -> Vec<u8> {
    // DNSKEY records omit the leading byte that marks an uncompressed point.
    [&DNSKEY_HEADER, &pair.public_key().as_ref()[1..]].concat()
}

impl DnssecKey {
    /// Generates a key. Also returns the private key as PKCS #8.
    pub fn generate() -> (DnssecKey, impl AsRef<[u8]>) {
        let secret = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new())
            .expect("the system random number generator is available");
        let pair = parse_key_pair(secret.as_ref()).expect("a newly generated key parses");
        (DnssecKey { dnskey: encode_dnskey(&pair), pair: Some(Arc::new(pair)) }, secret)
    }

    /// Creates a key from its DNSKEY record data. It can sign only if `secret` is the matching private key.
    pub fn new(public: &[u8], secret: Option<&[u8]>) -> DnssecKey {
        let pair = secret.and_then(parse_key_pair).filter(|pair| encode_dnskey(pair) == public);
        DnssecKey { dnskey: public.to_vec(), pair: pair.map(Arc::new) }
    }

    /// The DNSKEY record data.
    pub fn public(&self) -> &[u8] {
        &self.dnskey
    }

    /// True if the private key is available.
    pub fn can_sign(&self) -> bool {
        self.pair.is_some()
    }

    /// The key tag (RFC 4034, appendix B).
    pub fn tag(&self) -> u16 {
        let sum: u64 =
            self.dnskey.iter().zip([8, 0].into_iter().cycle()).map(|(byte, shift)| u64::from(*byte) << shift).sum();
        u16::try_from((sum + (sum >> 16)) & 0xffff).expect("the value is masked to 16 bits")
    }

    /// The DS record data in zone file format. Returns `None` if `zone` is not a valid DNS name.
    pub fn ds_record(&self, zone: &str) -> Option<String> {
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

    /// Uses the test vector from RFC 6605 §6.1.
    #[test]
    fn tag_and_ds_match_rfc_example() {
        let point = "GojIhhXUN/u4v54ZQqGSnyhWJwaubCvTmeexv7bR6edbkrSqQpF64cYbcB7wNcP+e+MAnLr+Wi9xMWyQLc8NAA==";
        let point: Vec<u8> = dns_wire::utils::base64::decode(point).unwrap();
        let key = DnssecKey::new(&[&DNSKEY_HEADER, &point[..]].concat(), None);
        assert_eq!(
            key.ds_record("Example.NET").unwrap(),
            "55648 13 2 b4c8c1fe2e7477127b27115656ad6256f424625bf5c1e2770ce6d6e37df61d17"
        );
    }

    #[test]
    fn signing_requires_matching_private_key() {
        let ((key, matching), (_, other)) = (DnssecKey::generate(), DnssecKey::generate());
        assert!(DnssecKey::new(key.public(), Some(matching.as_ref())).can_sign());
        assert!(!DnssecKey::new(key.public(), Some(other.as_ref())).can_sign());
    }
}

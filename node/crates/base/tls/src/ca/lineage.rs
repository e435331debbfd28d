//! A certificate extension that proves that a CA succeeds earlier CAs of its cluster.
//!
//! The CA is rotated whenever a node is removed. An operator or a node that missed the rotation trusts only an earlier
//! CA, and follows the handovers from there. This gives the holder of an earlier key no new power, because it could
//! sign node certificates directly.
//!
//! The extension is an OCTET STRING of handovers, newest first. A handover is a predecessor's SubjectPublicKeyInfo and
//! its signature of the next key, each preceded by one length byte. A restore without keys cannot sign, so its handover
//! has no key, and an HMAC instead of the signature.

use domain::KeyId;
use rcgen::{CustomExtension, PublicKeyData as _, SigningKey as _};
use ring::hmac;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

use crate::key::{Key, public_key_id};

/// In the arc for self-assigned identifiers (ITU-T X.667).
const OID: &[u64] = &[2, 25, 7_813_586_394_272_067_442, 1];
const CONTEXT: &[u8] = b"longshore successor authority 1";
/// A handover has about 165 bytes, and every TLS handshake carries all of them.
pub(super) const HANDOVERS_MAX: usize = 64;
const OCTET_STRING: u8 = 0x04;

#[derive(Clone, Debug)]
pub(super) struct Handover {
    public_key: Vec<u8>,
    proof: Vec<u8>,
}

fn message(successor: KeyId) -> Vec<u8> {
    [CONTEXT, successor.as_bytes()].concat()
}

impl Handover {
    pub(super) fn signed(predecessor: &Key, successor: KeyId) -> Handover {
        let proof = predecessor.pair().sign(&message(successor)).expect("the operating system provides randomness");
        Handover { public_key: predecessor.pair().subject_public_key_info(), proof }
    }

    pub(super) fn restored(state_secret: &[u8], successor: KeyId) -> Handover {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, state_secret), &message(successor));
        Handover { public_key: Vec::new(), proof: tag.as_ref().to_vec() }
    }

    fn verify(&self, successor: KeyId) -> Option<KeyId> {
        let (_, parsed) = SubjectPublicKeyInfo::from_der(&self.public_key).ok()?;
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &parsed.subject_public_key.data);
        key.verify(&message(successor), &self.proof).ok().map(|()| public_key_id(&self.public_key))
    }
}

/// The keys before `newest`, newest first, up to the first handover that does not verify.
pub(super) fn predecessors(handovers: &[Handover], newest: KeyId) -> impl Iterator<Item = KeyId> {
    handovers.iter().scan(newest, |successor, handover| handover.verify(*successor).inspect(|key| *successor = *key))
}

/// Whether the verified handovers end in a restore from a state that holds `state_secret`.
pub(super) fn is_restored_from(handovers: &[Handover], newest: KeyId, state_secret: &[u8]) -> bool {
    let verified: Vec<KeyId> = predecessors(handovers, newest).collect();
    let (key, oldest) = (hmac::Key::new(hmac::HMAC_SHA256, state_secret), *verified.last().unwrap_or(&newest));
    handovers.get(verified.len()).is_some_and(|handover| hmac::verify(&key, &message(oldest), &handover.proof).is_ok())
}

pub(super) fn encode(handovers: &[Handover]) -> CustomExtension {
    let mut content = Vec::new();
    for field in handovers.iter().take(HANDOVERS_MAX).flat_map(|handover| [&handover.public_key, &handover.proof]) {
        content.push(u8::try_from(field.len()).expect("P-256 keys and signatures are below 256 bytes"));
        content.extend(field);
    }
    let header = match u16::try_from(content.len()).expect("HANDOVERS_MAX bounds the length").to_be_bytes() {
        [0, short @ ..0x80] => vec![OCTET_STRING, short],
        [0, low] => vec![OCTET_STRING, 0x81, low],
        [high, low] => vec![OCTET_STRING, 0x82, high, low],
    };
    CustomExtension::from_oid_content(OID, [header, content].concat())
}

/// The unverified handovers in a certificate.
pub(super) fn decode(certificate: &[u8]) -> Option<Vec<Handover>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let oid = x509_parser::oid_registry::Oid::from(OID).ok()?;
    let (_, mut rest) = <&[u8]>::from_der(parsed.get_extension_unique(&oid).ok()??.value).ok()?;
    let mut field = || {
        let length = *rest.split_off_first()?;
        rest.split_off(..usize::from(length)).map(<[u8]>::to_vec)
    };
    Some(std::iter::from_fn(|| Some(Handover { public_key: field()?, proof: field()? })).take(HANDOVERS_MAX).collect())
}

//! The private keys with which nodes and operators authenticate.

use std::sync::Arc;

use domain::KeyId;
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData as _};
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

/// An ECDSA P-256 private key. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Key({})", _0.id)]
pub struct Key(Arc<Inner>);

struct Inner {
    pair: KeyPair,
    id: KeyId,
}

/// An invalid or unsupported key or certificate.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::From, thiserror::Error)]
#[from(&str)]
#[error("{0}")]
pub struct KeyError(pub(crate) String);

pub(crate) fn key_error(error: impl ToString) -> KeyError {
    KeyError(error.to_string())
}

impl Key {
    pub fn generate() -> Key {
        Key::from_pair(
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("the operating system provides randomness"),
        )
    }

    fn from_pair(pair: KeyPair) -> Key {
        let id = public_key_id(&pair.subject_public_key_info());
        Key(Arc::new(Inner { pair, id }))
    }

    /// Parses a PKCS#8 key in PEM form.
    pub fn from_pem(text: &str) -> Result<Key, KeyError> {
        let der = crate::pem::private_key(text.as_bytes()).map_err(key_error)?.value;
        let der = der.ok_or("there is no PRIVATE KEY block")?;
        let unusable = |_| format!("the key is {}; use ECDSA P-256 in PKCS#8 form", crate::pem::key_type(&der));
        Key::from_der(der.secret_der()).map_err(unusable).map_err(key_error)
    }

    /// Parses a PKCS#8 key.
    pub fn from_der(der: &[u8]) -> Result<Key, KeyError> {
        let der = PrivatePkcs8KeyDer::from(der);
        KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256).map(Key::from_pair).map_err(key_error)
    }

    /// The unencrypted private key in PEM form.
    pub fn to_pem(&self) -> String {
        self.0.pair.serialize_pem()
    }

    /// The unencrypted private key in PKCS#8 form.
    pub fn secret(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.0.pair.serialize_der())
    }

    /// The fingerprint of the public key.
    pub fn id(&self) -> KeyId {
        self.0.id
    }

    pub(crate) fn pair(&self) -> &KeyPair {
        &self.0.pair
    }

    pub(crate) fn to_der(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.0.pair.serialize_der().into())
    }

    /// A self-signed certificate that carries only the public key, and no identity.
    pub(crate) fn bare_certificate(&self) -> CertificateDer<'static> {
        let parameters = certificate_parameters("longshore key");
        parameters.self_signed(self.pair()).expect("the certificate parameters are valid").der().clone()
    }
}

pub(crate) fn certificate_parameters(common_name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters
}

/// The SHA-256 of a SubjectPublicKeyInfo.
pub(crate) fn public_key_id(public: &[u8]) -> KeyId {
    let hash = digest(&SHA256, public);
    KeyId::from_slice(hash.as_ref()).expect("sha256 has 32 bytes")
}

pub(crate) fn certificate_key_id(certificate: &CertificateDer<'_>) -> Option<KeyId> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(public_key_id(parsed.public_key().raw))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_and_debug_output_hides_it() {
        let key = Key::generate();
        let parsed = Key::from_pem(&key.to_pem()).expect("a key");
        assert_eq!(parsed.id(), key.id());
        assert_eq!(certificate_key_id(&key.bare_certificate()), Some(key.id()));
        assert_ne!(Key::generate().id(), key.id());
        assert_eq!(format!("{key:?}"), format!("Key({})", key.id()));
        assert!(Key::from_pem("no key").is_err() && Key::from_der(b"no key").is_err());
    }
}

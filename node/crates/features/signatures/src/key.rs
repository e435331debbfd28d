//! A signer's public key.

use domain::Algorithm;
use sigstore_verify::crypto::{self, SigningScheme, VerificationKey, validate_raw_public_key, verify_signature};
use sigstore_verify::types::DerPublicKey;

use crate::error::{KEY_BYTES_MAX, Refusal, SignerError, check_length};
use crate::signature::Signature;

#[derive(Debug)]
pub(crate) struct PublicKey {
    der: DerPublicKey,
    algorithm: &'static str,
    /// The hash and the padding depend on cosign's version and on the key management service.
    schemes: &'static [SigningScheme],
}

impl PublicKey {
    pub(crate) fn parse(pem: &str) -> Result<PublicKey, SignerError> {
        refuse_private_key(pem)?;
        check_length("key", pem, KEY_BYTES_MAX)?;
        if pem.matches("-----BEGIN").count() > 1 {
            return Err(SignerError::SeveralKeys);
        }
        let der = DerPublicKey::from_pem(pem).map_err(|_| SignerError::InvalidKey)?;
        let key = VerificationKey::from_spki(&der).map_err(|error| match error {
            crypto::Error::UnsupportedAlgorithm(_) => SignerError::UnsupportedKey,
            _ => SignerError::InvalidKey,
        })?;
        validate_raw_public_key(key.scheme(), key.as_bytes()).map_err(|_| SignerError::UnsupportedKey)?;
        let (algorithm, schemes) = describe(key.scheme()).ok_or(SignerError::UnsupportedKey)?;
        Ok(PublicKey { der, algorithm, schemes })
    }

    pub(crate) fn to_pem(&self) -> String {
        self.der.to_pem().replace('\r', "")
    }

    pub(crate) fn fingerprint(&self) -> String {
        format!("{} {}", self.algorithm, Algorithm::Sha256.digest(self.der.as_bytes()))
    }

    /// The key alone is trusted, so a transparency log adds nothing to the decision.
    pub(crate) fn verify(&self, signature: &Signature) -> Result<(), Refusal> {
        let is_valid =
            |scheme: &SigningScheme| verify_signature(&self.der, &signature.message, &signature.value, *scheme).is_ok();
        // Security control: signature-by-key
        if self.schemes.iter().any(is_valid) { Ok(()) } else { Err(Refusal::OtherKey) }
    }
}

pub(crate) fn refuse_private_key(text: &str) -> Result<(), SignerError> {
    if text.contains("PRIVATE KEY") { Err(SignerError::PrivateKey) } else { Ok(()) }
}

/// The algorithm's name and all schemes for a key with this default scheme.
fn describe(default: SigningScheme) -> Option<(&'static str, &'static [SigningScheme])> {
    use SigningScheme::{
        EcdsaP256Sha256, EcdsaP384Sha256, EcdsaP384Sha384, Ed25519, Ed25519Ph, RsaPkcs1Sha256, RsaPkcs1Sha384,
        RsaPkcs1Sha512, RsaPssSha256,
    };
    match default {
        EcdsaP256Sha256 => Some(("ECDSA P-256", &[EcdsaP256Sha256])),
        EcdsaP384Sha384 => Some(("ECDSA P-384", &[EcdsaP384Sha384, EcdsaP384Sha256])),
        Ed25519 => Some(("Ed25519", &[Ed25519, Ed25519Ph])),
        RsaPkcs1Sha256 => Some(("RSA", &[RsaPkcs1Sha256, RsaPkcs1Sha384, RsaPkcs1Sha512, RsaPssSha256])),
        _ => None,
    }
}

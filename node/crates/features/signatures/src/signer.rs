//! A trusted key or identity, and the verification of one signature.

use std::fmt;

use domain::Digest;

use crate::candidate::Candidate;
use crate::error::{Refusal, SignerError};
use crate::key::PublicKey;
use crate::keyless::Keyless;
use crate::provider;
use crate::signature::Signature;

/// A public key or a keyless identity, valid by construction.
pub struct Signer(Kind);

enum Kind {
    Key(PublicKey),
    Keyless(Box<Keyless>),
}

impl Signer {
    /// Parses a public key in PEM, such as `cosign.pub`.
    pub fn key(pem: &str) -> Result<Signer, SignerError> {
        provider::install();
        Ok(Signer(Kind::Key(PublicKey::parse(pem)?)))
    }

    /// `identity` is a glob. `trusted_root` is JSON, and defaults to the built-in root of the public Sigstore.
    pub fn keyless(issuer: &str, identity: &str, trusted_root: Option<&str>) -> Result<Signer, SignerError> {
        provider::install();
        Ok(Signer(Kind::Keyless(Box::new(Keyless::parse(issuer, identity, trusted_root)?))))
    }

    /// The key in canonical PEM, without the text that surrounded it. `None` for a keyless signer.
    pub fn public_key(&self) -> Option<String> {
        self.as_key().map(PublicKey::to_pem)
    }

    /// The key's algorithm and the digest of its DER encoding. `None` for a keyless signer.
    pub fn fingerprint(&self) -> Option<String> {
        self.as_key().map(PublicKey::fingerprint)
    }

    /// Succeeds if `blob`, the content of the candidate's layer, is this signer's signature of `image`.
    pub fn verify(&self, image: &Digest, candidate: &Candidate, blob: &[u8]) -> Result<(), Refusal> {
        let signature = Signature::parse(image, candidate, blob)?;
        match &self.0 {
            Kind::Key(key) => key.verify(&signature),
            Kind::Keyless(keyless) => keyless.verify(image, signature),
        }
    }

    fn as_key(&self) -> Option<&PublicKey> {
        match &self.0 {
            Kind::Key(key) => Some(key),
            Kind::Keyless(_) => None,
        }
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.fingerprint().as_deref().unwrap_or("keyless signer"))
    }
}

#[cfg(test)]
mod tests;

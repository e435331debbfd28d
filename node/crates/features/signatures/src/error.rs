//! The limits on input, why a signer is invalid, and why a signature does not count.

use std::fmt::Display;

use domain::Rejection;
use domain::text::{escape, shorten};

pub const KEY_BYTES_MAX: usize = 16 * 1024;
pub const TRUSTED_ROOT_BYTES_MAX: usize = 256 * 1024;
/// For an issuer, and for an identity glob.
pub const IDENTITY_BYTES_MAX: usize = 1024;
/// For one layer of a signature manifest.
pub const BLOB_BYTES_MAX: u64 = 1024 * 1024;

/// An invalid signer. No message quotes its input, which may be a secret that was passed by mistake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.rejection())]
pub enum SignerError {
    TooLarge { what: &'static str, limit: usize },
    PrivateKey,
    InvalidKey,
    SeveralKeys,
    UnsupportedKey,
    InvalidIssuer,
    InvalidIdentity,
    BroadIdentity,
    InvalidTrustedRoot(&'static str),
}

impl SignerError {
    pub fn rejection(&self) -> Rejection {
        match self {
            Self::TooLarge { what, limit } => Rejection::new(
                format!("the {what} is longer than the limit of {limit} bytes"),
                "check that it is the right one",
            ),
            Self::PrivateKey => Rejection::new(
                "this is a private key",
                "use the public key, such as cosign.pub, which `cosign public-key --key FILE` prints",
            ),
            Self::InvalidKey => Rejection::new(
                "the key is not a valid public key",
                "use a PEM file that begins with BEGIN PUBLIC KEY, such as cosign.pub",
            ),
            Self::SeveralKeys => {
                Rejection::new("the key file has several PEM blocks", "add one signer for each public key")
            }
            Self::UnsupportedKey => Rejection::new(
                "the key's type is not supported",
                "use ECDSA P-256 or P-384, RSA with 2048 to 8192 bits, or Ed25519",
            ),
            Self::InvalidIssuer => Rejection::new(
                "the issuer URL must be exact, without wildcards, such as \
                 https://token.actions.githubusercontent.com",
                "",
            ),
            Self::InvalidIdentity => Rejection::new(
                "the identity must be a URL or an email address, in which `*` matches any text",
                "regular expressions are not supported",
            ),
            Self::BroadIdentity => Rejection::new(
                "the identity would match signers outside your organization",
                "spell out the host and the organization, as in https://github.com/example/*, or the domain, \
                 as in *@example.com",
            ),
            Self::InvalidTrustedRoot(problem) => Rejection::new(
                format!("the trusted root {problem}"),
                "use a trusted_root.json, such as `cosign trusted-root create` writes",
            ),
        }
    }
}

/// Why a candidate is not a signature of this image by this signer. The texts are escaped and shortened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("it has {size} bytes, and a signature may have at most {BLOB_BYTES_MAX}")]
    TooLarge { size: u64 },
    #[error("it is malformed: {0}")]
    Malformed(String),
    #[error("it is an attestation of type {predicate_type}, not a signature")]
    Attestation { predicate_type: String },
    #[error("it signs another image, {signed}")]
    OtherImage { signed: String },
    #[error("it was not made with the signer's key")]
    OtherKey,
    #[error("it was made with a key, and the signer is keyless")]
    NoCertificate,
    #[error("its certificate names another issuer URL, {issuer}")]
    OtherIssuer { issuer: String },
    #[error("its certificate names another identity, {identity}")]
    OtherIdentity { identity: String },
    #[error("it does not verify against the signer's trusted root: {0}")]
    Untrusted(String),
}

impl Refusal {
    pub(crate) fn malformed(detail: impl Display) -> Refusal {
        Refusal::Malformed(printable(detail))
    }
}

/// Makes text that a pusher controls safe to print.
pub(crate) fn printable(text: impl Display) -> String {
    shorten(&escape(&text.to_string()))
}

pub(crate) fn check_length(what: &'static str, text: &str, limit: usize) -> Result<(), SignerError> {
    if text.len() > limit { Err(SignerError::TooLarge { what, limit }) } else { Ok(()) }
}

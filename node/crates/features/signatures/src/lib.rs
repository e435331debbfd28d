//! Layer 1: verifies cosign's signatures of images, without I/O.
//!
//! [`candidates`] lists the layers of a manifest that may hold a signature. The caller reads each layer and passes it
//! to [`Signer::verify`]. Only signed content decides, never a tag, a subject or an artifact type.
//!
//! `sigstore-verify` checks certificates and log entries. It reads the clock, so the state machine cannot call this
//! crate.
//!
//! ```text
//! signer                  a trusted key or identity, and the verification of one signature
//! keyless                 certificates, transparency logs and trusted roots
//! key                     public keys
//! signature, identity     the contents of a layer; identity globs
//! candidate, provider     the layers of a manifest; ring as the backend of sigstore-verify
//! error                   limits, invalid signers, and why a signature does not count
//! ```

mod candidate;
mod error;
mod identity;
mod key;
mod keyless;
mod provider;
mod signature;
mod signer;

pub use candidate::{CANDIDATES_MAX, Candidate, candidates, is_signature_type, signature_tag};
pub use error::{BLOB_BYTES_MAX, IDENTITY_BYTES_MAX, KEY_BYTES_MAX, Refusal, SignerError, TRUSTED_ROOT_BYTES_MAX};
pub use signature::{SIGNATURE_PREDICATE, predicate_type};
pub use signer::Signer;

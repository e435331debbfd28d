//! Layer 3: a node's keys and certificate, encryption of secrets at rest, token signing and the permission cache.
//!
//! This crate does no networking. `consensus` distributes the keys and decides when to rotate them.
//!
//! A module may use only modules on lower lines:
//!
//! ```text
//! access_cache  cached permissions and the signer of client tokens
//! keys          the node's certificate and the cluster keys; sealing of secrets in the state
//! secret_files  owner-only files, optionally encrypted
//! ```

mod access_cache;
mod keys;
mod secret_files;

pub use access_cache::{AccessCache, LocalState};
pub use keys::sealer::Sealer;
pub use keys::{InitialPeer, InitialPeers, JoinCredentials, Keys, contains_key};
pub use secret_files::{SealKeys, SecretFiles};

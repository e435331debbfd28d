//! Transfers of blobs from other members and registries into this store.

mod claimed_file;
mod incoming;
mod replica;
mod spool;
mod staged;
mod transfers;

pub use incoming::IncomingBlob;
pub(crate) use incoming::begin;
pub(crate) use replica::Resume;
pub use replica::StagedReplica;
pub use spool::{Spool, SpoolReader, VerifiedSpool};
pub use staged::StagedReader;
pub(crate) use transfers::Transfers;

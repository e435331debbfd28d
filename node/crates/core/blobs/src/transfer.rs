//! Transfers of blobs from other members and registries into this store.

mod ingest;
mod replica;
mod spool;
mod staged;
mod transfers;

pub use ingest::Ingest;
pub(crate) use ingest::begin;
pub use replica::StagedReplica;
pub use spool::{Spool, SpoolReader, VerifiedSpool};
pub use staged::StagedReader;
pub(crate) use transfers::Transfers;

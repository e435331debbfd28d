//! Transfers of blobs from other regions into this store.

mod ingest;
mod replica;
mod staged;
mod transfers;

pub use ingest::Ingest;
pub(crate) use ingest::begin;
pub use replica::StagedReplica;
pub use staged::StagedReader;
pub(crate) use transfers::Transfers;

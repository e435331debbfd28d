//! Backups of a fake registry in a real directory.

mod fixture;
mod pruning;
mod sending;

pub(crate) use fixture::Fixture;

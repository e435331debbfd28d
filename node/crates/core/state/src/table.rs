//! The on-disk layout of the state: key spaces, row encodings, write batches and the state hash.
//!
//! All rows are in one database table, with key = space ordinal ‖ parts and value = version byte ‖ fields.
//! `docs/internals/storage-format.md` documents the layout. Command logic belongs in `apply`.

pub(crate) mod access;
pub(crate) mod access_control;
pub(crate) mod activity;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod batch;
pub(crate) mod blocks;
pub(crate) mod cache;
mod certificate;
pub(crate) mod cluster;
mod consensus;
pub(crate) mod content;
pub(crate) mod deployments;
pub(crate) mod derived;
pub(crate) mod digest_index;
pub(crate) mod dns;
pub(crate) mod events;
pub(crate) mod expiry;
mod gaps;
pub(crate) mod gate_index;
pub(crate) mod gates;
pub(crate) mod hash;
pub(crate) mod identity;
pub(crate) mod journal;
pub(crate) mod placement;
pub(crate) mod policy;
mod probe;
pub(crate) mod pulls;
pub(crate) mod read;
mod recovery;
pub(crate) mod refusals;
pub(crate) mod remote;
pub(crate) mod retention;
pub(crate) mod row_counts;
pub(crate) mod scan;
pub(crate) mod shared_bucket;
pub(crate) mod sites;
pub(crate) mod space;
pub(crate) mod team;
pub(crate) mod trash;
pub(crate) mod undo;
pub(crate) mod version;
pub(crate) mod zones;

pub use batch::{Batch, ChangeSummary, Divergence};
pub use hash::StateHasher;
pub use probe::probe_cluster_rows;

use crate::level::FORMAT_LEVEL;

/// The only table in the state file.
pub const TABLE: &str = "rows";

/// Why the state could not be read or written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Database(#[from] kv::database::Error),
    /// This release does not support the active format level, so it would diverge from its peers.
    #[error(
        "the cluster is at format level {active}, but this release only supports up to {FORMAT_LEVEL}; install a \
         newer release"
    )]
    UnsupportedLevel { active: u32 },
    /// A row has a version that this release does not know.
    #[error("a row in key space {space:#04x} has an unsupported format version; install a newer release")]
    UnknownVersion {
        /// Ordinal of the space.
        space: u8,
    },
    /// The rows are in the format of the first release (cc11a46).
    #[error("the state was written by an older release; start the node once to migrate it")]
    NotMigrated,
    /// A key or value cannot be decoded.
    #[error("corrupt row in key space {space:#04x}: {detail}")]
    Corrupt {
        /// Ordinal of the space.
        space: u8,
        detail: &'static str,
    },
}

#[cfg(test)]
mod golden_tests;

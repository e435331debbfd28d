//! The node-local data behind the inventory. It is outside the replicated state, and exists only while it is used.
//!
//! ```text
//! cache              builds, updates and drops the index
//! bundles            predicate types from Sigstore bundles
//! sizes, platforms   sizes with shared blobs; platforms from config blobs
//! index              names, sizes and push times in memory
//! sorted_list        the lists of one repository
//! tag_window         the next pages of a listing of tags
//! ```

pub(crate) mod bundles;
pub(crate) mod cache;
pub(crate) mod index;
pub(crate) mod platforms;
pub(crate) mod sizes;
pub(crate) mod sorted_list;
pub(crate) mod tag_window;

pub use cache::Cache;

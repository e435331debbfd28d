//! Tests that run complete nodes, and their fixtures.

mod access_cache;
mod cluster;
pub(crate) mod single_node;
mod stalled_disk;
pub(crate) mod support;

//! Tests of `apply`, grouped by topic. `fixture` provides the in-memory state that they run on.

mod access;
mod audit;
mod auth;
mod backfill;
mod blobs;
mod cluster;
mod conditions;
mod consensus;
mod decommission;
mod dns;
pub(crate) mod events;
mod fixture;
mod gc;
mod generator;
mod identity;
mod levels;
mod manifests;
mod placement;
mod pulls;
mod random;
mod recovery;
mod retention;
mod safeguards;
mod scope;
mod shared_bucket;
mod tags;
mod trash;

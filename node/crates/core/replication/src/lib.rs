//! Layer 5: makes the local blob store match the replicated metadata.
//!
//! This crate covers background replication, fetch-through, durability waits, backfill, garbage collection, and the
//! gRPC service from which peers read blobs. Pure functions make the decisions, and thin workers execute them.
//!
//! The rows of the replicated state are the work queue. In-memory state (running fetches, peer statistics, backoff and
//! priorities) can be lost at any time without losing work.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! handle                     public API; starts the workers
//! reconcile, backfill, gc    anti-entropy and scrub; filling a new member; garbage collection
//! restore                    fetches the blobs that no member holds from a backup
//! bucket_parts               reports what former members have left in a shared bucket
//! deletion_guard             decides whether a file may be deleted, or a member may leave
//! watermark                  detects that the metadata or the store has gone backwards
//! residency                  removes temporary copies that this region may no longer have
//! staged_copies              finds the owners of staged bytes, and deletes those that have none
//! serve, durability          reads by clients and peers; waiting for enough replicas
//! handoff                    asks other nodes for replicas, and replaces those of failed stand-ins
//! backlog_stats              backlog age, lost and under-replicated blobs
//! eager                      replicates a blob while it is being uploaded and recorded
//! fetch                      schedules and runs fetches from siblings and other regions
//! health                     handles corrupt and missing local replicas
//! peers, report              source selection and peer calls; replica reports to Raft
//! context                    access to the replicated state and the blob store
//! metadata                   the handles to `consensus`
//! model                      configuration, errors, shared types, the order of siblings
//! ```

mod backfill;
mod backlog_stats;
mod bucket_parts;
mod context;
mod deletion_guard;
mod durability;
mod eager;
mod fetch;
mod gc;
pub mod handle;
mod handoff;
mod health;
mod metadata;
mod model;
mod peers;
mod reconcile;
mod report;
mod residency;
mod restore;
mod serve;
mod staged_copies;
mod watermark;

pub use handle::Handle;
pub use metadata::Metadata;
pub use model::config::Config;

#[cfg(test)]
mod tests;

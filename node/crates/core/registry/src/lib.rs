//! Layer 6: the OCI semantics of push, pull, mount, delete, listings and referrers.
//!
//! This crate implements the distribution specification independently of HTTP. `node-http` turns requests into
//! calls on [`Handle`] and errors into status codes. The crate keeps only in-memory state, such as recent upload
//! sessions and deletions. `consensus` stores the metadata, `blobs` stores the data, and `replication` copies it
//! between members.
//!
//! ```text
//! handle                          public API; starts the workers
//! ingest                          writes on behalf of upstreams and import jobs
//! history, retag                  tag history and rollback; retagging and promotion
//! upload, manifest, referrers     upload sessions; manifests and tags; the referrers API
//! blob, listing                   blob lookup and deletion; paginated tag and repository lists
//! blocks                          applies blocks to blobs and to manifests that are not stored
//! gate                            the trait through which pushes and pulls consult gates
//! repair                          the images that only a new push can repair
//! deletion                        deletions that wait for durability
//! pulls                           batched reports of the images that are used
//! pull_counts, logins             batched reports of pull statistics and logins
//! permissions                     self-service permission changes
//! read                            metadata reads and their consistency rules
//! lookup_cache                    caches lookups until the next commit
//! residency                       the regions that serve a placed repository
//! condition, fault, bounded_map   conditional requests, shared errors, a size-limited map
//! overtime                        which pushes may wait beyond the response deadline
//! schema1                         signs schema 1 manifests
//! ```

pub mod blob;
pub mod blocks;
mod bounded_map;
mod condition;
mod deletion;
pub mod fault;
pub mod gate;
pub mod handle;
pub mod history;
pub mod ingest;
pub mod listing;
mod logins;
mod lookup_cache;
pub mod manifest;
pub mod overtime;
pub mod permissions;
mod pull_counts;
mod pulls;
pub mod read;
pub mod referrers;
pub mod repair;
pub mod residency;
pub mod retag;
pub mod schema1;
pub mod upload;

pub use condition::Condition;
pub use fault::{AsOf, QuotaExceeded, ReadFault, Unavailable, WriteFault};
pub use handle::{Config, Handle};
pub use pull_counts::PullKind;
pub use read::{Consistency, ReadOptions, Revisions};

//! Layer 8: the queries and commands with which operators manage a cluster, independent of any protocol.
//!
//! An operation is a function of the node's [`phase::Services`] and a request from [`types`]. A command also takes the
//! caller's `Origin`, for the audit log. An adapter, such as the node's gRPC service, authenticates the caller, checks
//! their role against [`operation::Operation`], calls the function and translates its [`error::Error`]. Operations on
//! the server process itself (`init`, reload, DNS and the TLS certificate) have the same form, and are in the
//! `node_admin` module of the `node` crate.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! check_setting                  dry runs for `cluster-cli apply`
//! overview                       cluster status that never waits for a peer
//! sync                           anti-entropy runs
//! status                         node and cluster status
//! scan                           vulnerability scanning
//! kept_files                     deferred deletions, and the confirmation of a restore
//! gates                          gates, their overrides and their verdicts
//! signers                        the keys and identities whose signatures gates accept
//! remotes                        upstreams, imports and push mirrors
//! sites                          edge sites and their lag
//! latency                        read leases, Raft timing and leader placement
//! trash                          deletions, restores and purges
//! retag                          retagging and promotion
//! preview                        what a change would delete, unprotect or move
//! policy                         repository policies
//! regions, join, leader          cordon, pause and decommission; repeated joins; leadership transfer
//! merge                          makes the members of one region members of another
//! protections                    how a departure or a merge weakens durability
//! roles, sso, rate_limits        roles of registry accounts; single sign-on issuers; rate limits
//! users                          disabling a user; password changes
//! reseal                         re-encrypts the credentials of remote registries after a key rotation
//! access, trust                  users, robots and grants; operators and tokens
//! inventory                      repositories, images, sizes and search
//! image, tags, uploads, verify   replicas of an image; tag history; upload sessions; integrity checks
//! description                    the description of a repository
//! export                         exports to an OCI layout
//! residency                      where transfers run; layers outside a strict placement
//! retention, events, backup      retention and garbage collection; events and webhooks; metadata backups
//! availability_watch             keeps `availability` current
//! audit, readiness, peers        the audit log; the readiness decision; calls to other nodes
//! parse, paging, replica_scan    arguments; paged listings; the search for sole replicas
//! secrets                        all sealed secrets, and which of them are lost
//! phase                          the node's lifecycle phase and running services
//! availability                   which images can be pulled, and which prefixes take pushes
//! scan_activity                  the scan workers that use this node
//! export_activity                running and recent exports
//! contents                       parsed config blobs and charts
//! findings_index                 the in-memory index behind `scan find`
//! inventory_index                the in-memory index behind the inventory
//! members                        the region or member that a request names
//! error, problem                 errors with hints; codes of status problems
//! visibility                     the repositories that a caller may see
//! operation, types               the role that each operation requires; requests and responses
//! ```

pub mod access;
pub mod audit;
pub mod availability;
mod availability_watch;
pub mod backup;
pub mod check_setting;
pub mod contents;
pub mod description;
pub mod error;
pub mod events;
pub mod export;
pub mod export_activity;
pub mod findings_index;
#[cfg(test)]
mod fixtures;
pub mod gates;
pub mod image;
pub mod inventory;
pub mod inventory_index;
pub mod join;
pub mod kept_files;
pub mod latency;
pub mod leader;
mod members;
pub mod merge;
pub mod monitor;
pub mod operation;
pub mod overview;
mod paging;
pub mod parse;
mod passwords;
mod peers;
pub mod phase;
pub mod policy;
mod policy_changes;
pub mod preview;
pub mod problem;
mod protections;
pub mod rate_limits;
pub mod readiness;
pub mod regions;
pub mod remotes;
mod replica_scan;
pub mod reseal;
pub mod residency;
pub mod resources;
pub mod retag;
pub mod retention;
pub mod roles;
pub mod runner;
pub mod scan;
pub mod scan_activity;
pub mod secrets;
pub mod signers;
pub mod sites;
pub mod sso;
pub mod status;
pub mod sync;
pub mod syntax;
pub mod tags;
pub mod trash;
pub mod trust;
pub mod types;
pub mod uploads;
pub mod verify;
pub mod visibility;
mod webhooks;

//! Layer 8: the queries and changes with which people manage a cluster, independent of any protocol.
//!
//! A change implements [`runner::Mutation`] for its input: who may make it, and its plan. [`runner::Context::run`]
//! authorizes, previews and commits it for the gRPC service, `apply -f`, the API and the console. A query is a function
//! of the node's [`phase::Services`] and a request from [`types`]. Each front end translates the [`error::Error`].
//!
//! Changes that only an operator's key can make, such as joins, leaves and tokens, are plain functions too. Those of
//! the server process itself are in the `node_admin` module of the `node` crate.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! rpc                            the protobuf methods that both listeners serve to `cluster-cli`
//! resources, check_setting       the JSON resources of the API and the console; dry runs for `apply -f`
//! omitted                        completes a change with the stored settings that it omits
//! cluster                        regions, members and their status
//! supply_chain, registries       scans, signers and gates; upstreams, imports, mirrors, sites and exports
//! images                         inventory, tags, deployed images and the trash
//! policies                       policies, retention and previews
//! accounts, activity             accounts, grants and operators; the audit log, events and webhooks
//! runner                         authorizes, plans and commits a change
//! monitor, availability_watch    what the node learns about its peers in the background
//! newest_state, revocation       the state for a backup or an export; confirming that access is taken away
//! readiness, peers               the readiness decision; calls to other nodes
//! parse, secrets                 arguments; all sealed secrets, and which of them are lost
//! phase                          the node's lifecycle phase and running services
//! local                          indexes and other data in memory
//! replica_scan                   the search for sole replicas
//! members, paging, syntax        the member that a request names; paged listings; patterns of names
//! error                          errors with remedies
//! visibility                     the repositories that a caller may see
//! operation, types               the role that each operation requires; requests and responses
//! ```

pub mod accounts;
pub mod activity;
mod availability_watch;
pub mod check_setting;
pub mod cluster;
pub mod error;
#[cfg(test)]
mod fixtures;
pub mod images;
pub mod local;
mod members;
pub mod monitor;
mod newest_state;
mod omitted;
pub mod operation;
mod paging;
pub mod parse;
mod peers;
pub mod phase;
pub mod policies;
pub mod readiness;
pub mod registries;
mod replica_scan;
pub mod resources;
pub mod revocation;
pub mod rpc;
pub mod runner;
pub mod secrets;
pub mod supply_chain;
pub mod syntax;
pub mod types;
pub mod visibility;

// The types that most modules share. They import them from the crate root.
use health::codes::ProblemCode;

pub use crate::error::{Error, ErrorKind};
pub use crate::peers::request_status;
pub use crate::phase::Services;
use crate::resources::paging::{Listing, NoInput, Page};
use crate::runner::{Action, Change, CliCommand, Context, Detail, Mutation, Operation, Plan, Secret, Settings, Write};
use crate::visibility::Visibility;

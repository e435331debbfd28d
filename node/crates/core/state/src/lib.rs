//! Layer 2: the replicated state machine. Defines the commands, the pure `apply` function, the rows and their
//! encodings.
//!
//! The crate is synchronous and has no clock, network or Raft dependency, so it is enough to replay, simulate, fuzz or
//! verify a log. The caller owns the state file, writes it through a [`Batch`] and reads it through a [`View`].
//!
//! ```text
//! migrate                converts the rows of the first release
//! scope                  which commands can change the answer of a read
//! view                   read-only snapshot at one revision
//! apply                  validates and executes commands
//! table                  storage layout: key spaces, write batches, the state hash
//! wire                   protobuf encoding of log entries and outcomes
//! command                the commands of the Raft log
//! condition              compare-and-set on a resource
//! outcome                results and refusals of commands
//! access                 effective permissions of registry clients
//! rows, codec, level     row types; binary value encoding; format levels and their limits
//! glob                   matches tags and repository names
//! ```

pub mod access;
pub mod apply;
pub mod codec;
pub mod command;
mod condition;
pub mod glob;
pub mod level;
pub mod migrate;
pub mod outcome;
pub mod rows;
pub mod scope;
pub(crate) mod table;
pub mod view;
pub mod wire;

pub use command::Command;
pub use condition::{Condition, Resource, Version};
pub use level::{FORMAT_LEVEL, FORMAT_LEVEL_MIN, PULL_REPORTS_PER_WINDOW, SAFE_DEFAULTS_LEVEL};
pub use outcome::Outcome;
pub use table::journal::{ContentKey, Journal};
pub use table::{Batch, ChangeSummary, Divergence, Error, StateHasher, TABLE, probe_cluster_rows};
pub use view::View;

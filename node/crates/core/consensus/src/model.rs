//! Types shared by this crate's modules and its public API.

mod caller;
mod disk;
mod free_space;
mod lease_status;
mod node_command;
mod node_status;
mod outdated;
mod proposal;
mod quorum;
mod reachability;
mod reading;
mod settings;
mod timing;
mod traffic;

pub use caller::CallerIdentity;
pub use disk::DiskFault;
pub use lease_status::{LeaseMode, LeaseState, LeaseStatus, MemberLease};
pub use node_status::{DivergenceStatus, Identity, OwnMember, Removal};
pub use outdated::{Outdated, Progress};
pub use proposal::{AppliedProposal, Origin, ProposeError};
pub use quorum::{LeaderLink, LogRequirement, QuorumStatus, TransferError};
pub use reachability::Reachability;
pub use reading::{ReadConsistency, ReadError, WatchTopic};
pub use settings::{Config, Profile};
pub use timing::Timing;
pub use traffic::{ChannelClass, PathMtu, SnapshotStats};

pub(crate) use disk::{IoProgress, ignore_not_found};
pub(crate) use free_space::{FreeSpace, free_bytes};
pub(crate) use node_command::reset_step;
pub use node_command::{node_command, set_node_command};
pub(crate) use node_status::{StateHash, format_nodes, rejoin_command, rejoin_hint};
pub(crate) use reachability::is_majority;

//! Layer 4: replicates the registry's metadata with Raft. Covers the log, snapshots, peer networking, linearizable
//! reads, bootstrap and membership.
//!
//! This crate owns the log and state files, and is the only one that uses openraft. The `state` crate defines the
//! commands and their effects. Blob contents, OCI JSON and HTTP are handled elsewhere.
//!
//! A module may use only modules on lower lines:
//!
//! ```text
//! handle                              the public API
//! bootstrap, server                   init, join, startup and recovery; gRPC services for peers
//! leader, maintenance                 the leader's reconcile loop; background tasks of every node
//! divergence, step_down, key_sharing  state hash checks; unfit leaders; distribution of cluster keys
//! leader_link, peer_watch             moving the leader off a broken link, and a stalled log; pings of each peer
//! timing                              timeouts that follow the measured round trips
//! removal, gossip                     detecting this node's removal; rollbacks, clones and changed addresses
//! propose, read, repair               writes; linearizable reads; replacing a corrupt state
//! raft_node                           the running Raft instance: leadership, quorum and shutdown
//! network                             peer connections and RPC clients
//! log, state_machine                  the log file; the state file and its snapshots
//! raft, level_check                   openraft's types, configuration and encoding; what a format level permits
//! model                               shared types: configuration, results and errors
//! simulated, command_generator        for tests only: the simulated network; random commands
//! ```

pub mod bootstrap;
#[cfg(any(test, feature = "simulated"))]
pub mod command_generator;
mod divergence;
mod gossip;
mod handle;
mod key_sharing;
mod leader;
mod leader_link;
mod level_check;
mod log;
mod maintenance;
mod model;
mod network;
mod peer_watch;
mod propose;
mod raft;
mod raft_node;
mod read;
mod removal;
mod repair;
mod server;
#[cfg(feature = "simulated")]
pub mod simulated;
mod state_machine;
mod step_down;
#[cfg(test)]
mod tests;
mod timing;

pub use handle::{Handle, OpenOutcome, PeerChannels, Reads, Security, Writes};
pub use identity::{Keys, SealKeys, Sealer};
pub use log::{LoggedReplica, RecentReplicas};
pub use model::{
    AppliedProposal, CallerIdentity, ChannelClass, Config, DiskFault, DivergenceStatus, Identity, LeaderLink,
    LeaseMode, LeaseState, LeaseStatus, LogRequirement, MemberLease, Origin, Outdated, OwnMember, PathMtu, Profile,
    Progress, ProposeError, QuorumStatus, Reachability, ReadConsistency, ReadError, Removal, SnapshotStats, Timing,
    TransferError, WatchTopic, node_command, set_node_command,
};
pub use network::correlation::{CorrelatedChannel, RequestIdInterceptor};

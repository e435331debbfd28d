//! Floor 3: agreeing on what should exist. The Raft log, snapshots, the network between nodes, reads at a proved index,
//! birth and membership.
//!
//! Owns the log, the state file and the one door to openraft. What is agreed on, and what it changes, is `state`'s. It
//! knows nothing of blob bytes, OCI JSON or HTTP.
//!
//! A room uses only rooms on lower lines:
//!
//! ```text
//! handle                         the door: what the rest of the house may ask
//! birth, server                  how a node comes to be and starts; what other nodes ask of it
//! leader, upkeep                 duties: the leader's, and every node's own
//! agreement, aside, sharing      whether this state is right; who should not lead; keys that all nodes have
//! minting, standing              who joins; who is out
//! propose, read, repair          writes through the leader, wherever it is; reads at a proved index; a damaged state
//! member                         this node's Raft: who leads, whether a quorum is heard, how it ends
//! network                        connections to other nodes, and what is asked of them
//! keys                           what this node proves itself with, and by which it believes others
//! log, machine                   the log file; the state file and its snapshots
//! raft                           openraft's types under names of our own, and their bytes
//! model                          words: settings, origins, answers, errors
//! simulated                      the network, where a simulation plays it
//! ```

mod agreement;
mod aside;
pub mod birth;
mod handle;
mod keys;
mod leader;
mod log;
mod machine;
mod member;
mod minting;
mod model;
mod network;
mod propose;
mod raft;
mod read;
mod repair;
mod server;
mod sharing;
#[cfg(feature = "simulated")]
pub mod simulated;
mod standing;
mod upkeep;

// The support of the tests from outside is used by those inside too.
#[cfg(test)]
extern crate self as consensus;

#[cfg(test)]
mod alone_test;
#[cfg(test)]
mod hung_test;

pub use handle::{Handle, Opened};
pub use keys::Keys;
pub use keys::sealer::Sealer;
pub use model::{
    Agreement, Applied, ChannelClass, Config, Demand, Disk, Identity, Origin, Profile, ProposeError, Quorum, ReadError,
    Removal, Roll, Seals, SecretFiles, Snapshots, TransferError, Watched, Who,
};
pub use network::correlation::{Correlate, Correlated};

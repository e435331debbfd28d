//! Writes the first log entries of a new cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::{Durability, Revision};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::impls::BasicNode;
use runtime::random;
use state::command::{Command, ConsensusChange, NewNode};
use state::outcome::Refusal;
use state::rows::TimingSetting;

use super::Error;
use super::files::storage_error;
use crate::model::{Origin, Profile, ProposeError};
use crate::propose::Proposer;
use crate::read::Reader;

/// Timeout for each step of the initialization.
const GENESIS_TIMEOUT: Duration = Duration::from_secs(60);

/// Makes this node the only voter and applies the `Genesis` command. Skips steps that an interrupted `init` completed.
pub(super) async fn run(
    proposer: &Proposer,
    reader: &Reader,
    node: NewNode,
    durability: Durability,
) -> Result<(), Error> {
    let raft_node = &proposer.raft_node;
    let me = raft_node.identity.node.0;
    let nodes = BTreeMap::from([(me, BasicNode::new(&raft_node.config.peer_address))]);
    match raft_node.raft.initialize(nodes).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => return Err(storage_error(error)),
    }
    let elected = async {
        let mut metrics = raft_node.raft.metrics();
        while metrics.borrow_watched().current_leader != Some(me) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    let timeout_error =
        || Error::Unavailable { detail: "the new cluster did not elect its only node; try again".to_owned() };
    tokio::time::timeout(GENESIS_TIMEOUT, elected).await.map_err(|_| timeout_error())?;
    // Apply whatever an interrupted `init` committed before inspecting the state.
    let index = tokio::time::timeout(GENESIS_TIMEOUT, reader.leader_read_index()).await.map_err(|_| timeout_error())?;
    let index = index.map_err(|_| timeout_error())?;
    raft_node.wait_applied(index, GENESIS_TIMEOUT).await;
    let meta = raft_node.local_view().and_then(|view| view.meta()).map_err(storage_error)?;
    if meta.is_some() {
        return enable_derived_timing(proposer).await;
    }
    let command = Command::Genesis {
        cluster: raft_node.identity.cluster,
        mac_key: random::bytes(),
        node,
        durability,
        format_level: raft_node.config.format_level_max,
        login: raft_node.config.login,
    };
    let applied = match proposer.propose(Origin::new("operator"), command).await {
        Ok(applied) => applied.revision,
        Err(ProposeError::Refused(Refusal::AlreadyInitialized)) => raft_node.applied(),
        Err(error) => return Err(Error::Unavailable { detail: error.to_string() }),
    };
    raft_node.wait_applied(applied.max(Revision(1)), GENESIS_TIMEOUT).await;
    enable_derived_timing(proposer).await
}

/// Only a new cluster derives its timing without being asked.
async fn enable_derived_timing(proposer: &Proposer) -> Result<(), Error> {
    let config = &proposer.raft_node.config;
    let command = Command::Consensus(ConsensusChange::SetTiming(TimingSetting::Auto { round_trip_ms: 0 }));
    if config.profile == Profile::Auto {
        let enabled = proposer.propose(Origin::system(), command).await;
        enabled.map_err(|error| Error::Unavailable { detail: error.to_string() })?;
    }
    Ok(())
}

//! Refuses the calls of peers whose release is too old.

use domain::NodeId;
use tonic::{Request, Status};

use crate::network::release::{self, Release, TOO_OLD, UPGRADE_ADVICE};
use crate::raft_node::RaftNode;

/// Judges the sender of one request, by its header or else by the latest probe.
#[derive(Clone, Copy)]
pub(super) struct ReleaseCheck {
    states_supported_level: bool,
}

impl ReleaseCheck {
    pub(super) fn of<T>(request: &Request<T>) -> Self {
        ReleaseCheck { states_supported_level: release::states_supported_level(request.metadata()) }
    }

    fn release(self, raft_node: &RaftNode, node: NodeId) -> Option<Release> {
        let releases = raft_node.peers.releases();
        if self.states_supported_level || !releases.is_checking() {
            return Some(Release::Supported);
        }
        releases.get(node)
    }

    /// For calls that change no replicated data. They pass in doubt, because gossip may bring the address at which
    /// `node` can be asked.
    pub(super) fn refuse_too_old(self, raft_node: &RaftNode, node: NodeId) -> Result<(), Status> {
        if self.release(raft_node, node) == Some(Release::TooOld) {
            return Err(Status::failed_precondition(format!("node {node} {TOO_OLD}; {UPGRADE_ADVICE}")));
        }
        Ok(())
    }

    /// For Raft's calls. They are refused in doubt, unless this node needs them to learn where to ask `node`.
    pub(super) fn require_supported(self, raft_node: &RaftNode, node: NodeId) -> Result<(), Status> {
        let can_ask = || raft_node.has_own_row() && raft_node.peers.node_ids().contains(&node);
        if self.release(raft_node, node).is_none() && can_ask() {
            return Err(Status::unavailable(format!("the release of node {node} is not known here yet")));
        }
        self.refuse_too_old(raft_node, node)
    }
}

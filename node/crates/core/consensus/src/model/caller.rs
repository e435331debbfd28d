//! The result of authenticating a connection on the peer port.

use domain::{NodeId, Role};

/// The caller's identity according to the current state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerIdentity {
    /// A node of the cluster. A removed node still counts while it is in Raft's membership.
    Node(NodeId),
    /// A node that is not in the local state, and whose key no peer has confirmed yet.
    UnconfirmedNode(NodeId),
    /// A removed node, or a node of another incarnation.
    Removed(NodeId),
    /// A cluster operator.
    Operator { name: String, role: Role },
    /// The caller presented no registered key.
    Unknown,
}

impl CallerIdentity {
    /// The node that sent a request to the peer listener. `None` without mTLS.
    pub fn node_of<T>(request: &tonic::Request<T>) -> Option<NodeId> {
        if let Some(CallerIdentity::Node(node)) = request.extensions().get() { Some(*node) } else { None }
    }
}

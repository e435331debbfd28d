//! The reasons why a node's state has no authority, and their remedies.

use domain::{MemberName, NodeId};

use super::rejoin_command;

/// A position in the history of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress {
    pub incarnation: u32,
    /// The Raft term of the entry at `revision`.
    pub term: u64,
    pub revision: u64,
}

/// Why this node must not delete, accept writes or vote. See `docs/internals/consistency.md`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outdated {
    /// The blob store has seen entries that this node no longer has.
    BehindStore { seen: Progress },
    /// A peer has seen such entries.
    BehindPeer { peer: NodeId, seen: Progress },
    /// A later incarnation has used the blob store.
    Superseded { incarnation: u32 },
    /// Another copy of this node has written to the blob store.
    StoreTaken,
    /// Another process answers as this node, at `address`.
    Duplicate { address: String },
    /// This node has applied entries, up to `revision`, that the majority has lost.
    Forked { revision: u64 },
}

impl Outdated {
    /// True if a leader's log can repair this node.
    pub fn can_catch_up(&self) -> bool {
        matches!(self, Outdated::BehindStore { .. } | Outdated::BehindPeer { .. })
    }

    /// The cause and the remedy. `member` is [`super::OwnMember::member_option`].
    pub(crate) fn describe(&self, me: NodeId, member: Option<&MemberName>, has_peers: bool) -> String {
        let [reset, recover] = ["reset --yes", "recover --yes"].map(super::node_command);
        let remedy = if has_peers {
            "start all other nodes, and it catches up by itself. If it still does not, restore the newest backup, or \
             stop all nodes and run `longshore-node recover --yes` on the one with the highest revision"
                .to_owned()
        } else {
            format!(
                "to get the newer images back, stop the node, run {reset}, and restore the newest backup with \
                 `longshore-node restore`. Without a newer backup, stop it and run {recover}, which accepts the older \
                 metadata. Both keep every blob"
            )
        };
        let join = rejoin_command(me, member);
        let rejoin = format!("stop it, run {reset}, start it, and rejoin with {join}");
        let rolled_back = "this node's metadata was rolled back, for example to a snapshot";
        match self {
            Outdated::BehindStore { seen } => {
                format!(
                    "{rolled_back}: its blob store has seen revision {}. If another copy of this node is in use, stop \
                 this one. Otherwise, {remedy}",
                    seen.revision
                )
            }
            Outdated::BehindPeer { peer, seen } => {
                format!("{rolled_back}: node {peer} has seen it at revision {}; {remedy}", seen.revision)
            }
            Outdated::Superseded { incarnation } => format!(
                "the cluster was restored or recovered without this node, and incarnation {incarnation} uses its blob \
                 store; copy any images that only this node serves, then stop it and run {reset}"
            ),
            Outdated::StoreTaken => format!(
                "another copy of this node has written to its blob store; if that copy is in use, stop this node. \
                 Otherwise, {}",
                if has_peers { rejoin } else { remedy }
            ),
            Outdated::Duplicate { address } => format!(
                "node {me} is already running at {address}, so this process is refused as a clone; stop it. To move \
                 the node here instead, stop the other process and restart this one"
            ),
            Outdated::Forked { revision } => format!(
                "this node has acknowledged writes, up to revision {revision}, that the other nodes have lost in a \
                 rollback; first save the images that only this node serves, with `crane copy THIS_NODE/IMAGE:TAG \
                 OTHER_NODE/IMAGE:TAG`. Then {rejoin}"
            ),
        }
    }
}

//! Explains why a cluster has not reached the format level at which it takes writes.

use domain::NodeId;
use itertools::Itertools as _;
use state::FORMAT_LEVEL_MIN;
use state::view::{self, View};

use super::context::Context;
use crate::network::release::{Release, TOO_OLD, UPGRADE_ADVICE};

impl Context {
    /// See [`crate::Reads::upgrade_problem`].
    pub(crate) fn upgrade_problem(&self) -> Option<String> {
        // A joining node passes through the cluster's earlier levels while it catches up.
        let is_waiting = self.state_file.format_level() < FORMAT_LEVEL_MIN && self.has_own_row();
        if is_waiting { Some(self.describe_incomplete_upgrade()) } else { self.describe_refused_peers() }
    }

    pub(crate) fn has_own_row(&self) -> bool {
        self.state_file.own_member.borrow().is_some()
    }

    /// Names what the level waits for, and the remedy.
    pub(crate) fn describe_incomplete_upgrade(&self) -> String {
        let active = self.state_file.format_level();
        let summary = format!("writes need format level {FORMAT_LEVEL_MIN}, but the cluster is at level {active}");
        if let Some(refused) = self.describe_refused_peers() {
            return format!("{summary}: {refused}");
        }
        let unreported = self.local_view().and_then(|view| self.unreported_members(&view)).unwrap_or_default();
        if unreported.is_empty() {
            return format!("{summary}; the leader raises it once a majority of the nodes is running, so retry");
        }
        format!(
            "{summary} and waits for {}; start each of them with this release and without `raft.format_level_max`, or \
             remove a lost one with `cluster-cli leave REGION --force`",
            unreported.join(", ")
        )
    }

    /// Names the peers whose release is too old, and the remedy.
    pub(super) fn describe_refused_peers(&self) -> Option<String> {
        let mut refused = self.peers.node_ids();
        refused.retain(|node| self.peers.releases().get(*node) == Some(Release::TooOld));
        let names = refused.iter().map(|node| self.member_name(*node)).join(", ");
        match refused.len() {
            0 => None,
            1 => Some(format!("{names} {TOO_OLD} and is refused; {UPGRADE_ADVICE}")),
            _ => Some(format!("each of {names} {TOO_OLD} and is refused; {UPGRADE_ADVICE}")),
        }
    }

    /// The other members whose nodes have not reported a supported level.
    fn unreported_members(&self, view: &View) -> Result<Vec<String>, view::Error> {
        let mut nodes = view.nodes()?;
        nodes.retain(|node| !node.removed && node.id != self.identity.node && node.format_level_max < FORMAT_LEVEL_MIN);
        Ok(nodes.iter().map(|node| self.member_name(node.id)).collect())
    }

    /// Falls back to the node's id if the state lacks it.
    fn member_name(&self, node: NodeId) -> String {
        let read = || {
            let view = self.local_view().ok()?;
            view.member(view.node(node).ok()??.member).ok()?
        };
        read().map_or_else(|| format!("node {node}"), |member| member.name.to_string())
    }
}

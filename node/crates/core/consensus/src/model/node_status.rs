//! This node's identity, divergence status and removal status.

use std::collections::BTreeSet;
use std::fmt;

use domain::{AvailabilityZone, MemberId, MemberName, NodeId, RegionId, RegionName, Revision};
use itertools::Itertools as _;
use runtime::clock::Instant;

use super::node_command::{node_command, reset_step};

pub(crate) type StateHash = [u8; 32];

/// What never changes about a node. Its region can change: see [`OwnMember`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    pub member: MemberId,
    pub member_name: MemberName,
    pub cluster: domain::ClusterId,
    /// The node's blob store.
    pub store: domain::StoreId,
}

/// This node's member and its region, which a merge changes. Displays as `region paris` or `member paris-2`.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{} {name}", self.noun())]
pub struct OwnMember {
    pub name: MemberName,
    pub region: RegionId,
    pub region_name: RegionName,
    pub zone: Option<AvailabilityZone>,
    /// The member is alone in its region and has its name, so messages mention no member.
    pub is_plain: bool,
}

impl OwnMember {
    /// What a message calls the member.
    pub fn noun(&self) -> &'static str {
        if self.is_plain { "region" } else { "member" }
    }

    /// The value of `--member`, or `None` if a join needs no such option.
    pub fn member_option(&self) -> Option<&MemberName> {
        (self.name.as_str() != self.region_name.as_str()).then_some(&self.name)
    }
}

/// Formats node ids for a log field.
pub(crate) fn format_nodes<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().join(",")
}

/// The quoted command that replaces a node. `member` is [`OwnMember::member_option`].
pub(crate) fn rejoin_command(node: impl fmt::Display, member: Option<&MemberName>) -> String {
    let target = match member {
        Some(member) => format!("ADDRESS --region NAME --member {member}"),
        None => "ADDRESS --region NAME".to_owned(),
    };
    format!("`cluster-cli join --replace {node} {target} --token TOKEN`")
}

/// The remedy for a node whose metadata is unusable.
pub(crate) fn rejoin_hint(node: impl fmt::Display, member: Option<&MemberName>) -> String {
    format!(
        "{}. Then restore a backup if it was the only node, or rejoin with {}",
        reset_step(),
        rejoin_command(node, member)
    )
}

/// Whether this node's state matches that of its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DivergenceStatus {
    /// No mismatch is known, or a majority of all voters has this node's state.
    InSync,
    /// The voters have diverged and no state has a known majority. Client writes are refused, and pulls continue.
    NoMajority {
        /// The log index of the first mismatch.
        index: Revision,
        /// This node's applied index when it detected the mismatch.
        detected_at: Revision,
        since: Instant,
    },
    /// A majority of all voters has a different state. This node does not serve, even after a restart, until a peer's
    /// snapshot replaces its state.
    Diverged {
        /// The log index of the mismatch.
        index: Revision,
        majority: BTreeSet<NodeId>,
    },
}

impl DivergenceStatus {
    /// Describes the problem and its remedy for the operator of node `me`. Returns `None` if the node is in sync.
    /// [`crate::Reads::divergence_problem`] also names the member.
    pub fn problem(&self, me: NodeId) -> Option<String> {
        self.describe(me, None)
    }

    pub(crate) fn describe(&self, me: NodeId, member: Option<&MemberName>) -> Option<String> {
        match self {
            DivergenceStatus::InSync => None,
            DivergenceStatus::NoMajority { index, detected_at: _, since: _ } => Some(format!(
                "the regions have diverged at revision {index} and no state has a majority; start any stopped nodes, \
                 or make the region whose state you trust the leader (`cluster-cli transfer-leader`) and replace \
                 another node with an empty one (`cluster-cli join --replace`)"
            )),
            DivergenceStatus::Diverged { index, majority: _ } => Some(format!(
                "this node's state has diverged from the majority at revision {index}; stop the node, {}",
                rejoin_hint(me, member)
            )),
        }
    }
}

/// Records that a node was permanently removed from the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The node that replaced it, if any.
    pub successor: Option<NodeId>,
    /// A revision that includes the removal. 0 if a later incarnation reported it, because its revisions are unrelated.
    pub revision: Revision,
    pub reported_by: NodeId,
}

impl Removal {
    /// The cluster was recovered or restored without this node.
    pub(crate) fn superseded(reported_by: NodeId) -> Removal {
        Removal { successor: None, revision: Revision(0), reported_by }
    }

    pub(crate) fn is_superseded(&self) -> bool {
        *self == Removal::superseded(self.reported_by)
    }

    /// Tells the operator what happened to node `me` and what to do.
    pub fn describe(&self, me: NodeId) -> String {
        let Removal { successor, revision, reported_by } = self;
        if self.is_superseded() {
            return format!(
                "the cluster was recovered without node {me} (reported by node {reported_by}), so its data is out of \
                 date; stop it and run {}, which prints how to rejoin",
                node_command("reset --yes")
            );
        }
        let summary = match successor {
            Some(node) => format!("node {me} was replaced by node {node}"),
            None => format!("node {me} was removed from the cluster"),
        };
        format!(
            "{summary} (reported by node {reported_by} at revision {revision}); stop it. To bring it back, \
             {}, and rejoin",
            reset_step()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_spare_the_blob_store() {
        let diverged = DivergenceStatus::Diverged { index: Revision(7), majority: BTreeSet::new() };
        for remedy in [rejoin_hint(NodeId(1), None), diverged.problem(NodeId(1)).expect("a problem")] {
            assert!(remedy.contains("longshore-node reset"), "{remedy}");
        }
    }
}

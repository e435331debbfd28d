//! The leader's reconcile actions, with their commands and log descriptions.

use std::collections::BTreeSet;

use domain::{Digest, MemberId, NodeId, RepositoryName, StoreId};
use state::command::GateChange;
use state::rows::MemberState;
use state::{Command, View};

use crate::model::format_nodes;

/// One step towards the desired cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Add an admitted node to Raft as a learner.
    AddLearner(NodeId, String),
    /// Switch to this voter set. One change promotes learners, demotes voters to learners, and takes the votes of
    /// removed nodes.
    ChangeVoters(BTreeSet<NodeId>),
    /// Drop removed nodes from Raft's membership.
    Remove(BTreeSet<NodeId>),
    /// Complete an interrupted joint consensus change.
    LeaveJoint,
    /// Start the backfill of a member whose node has joined Raft.
    Backfill(MemberId),
    /// Delete one page of a closed store's rows.
    ForgetStore(StoreId),
    /// Delete one page of the remaining rows of a leaving member that has no store.
    FinishRemoval(MemberId),
    /// Activate a format level that every node supports.
    RaiseFormat(u32),
    /// Make this node the only node of the given incarnation.
    Recover(NodeId, u32),
    /// Apply the latest placement to the next page of blob links, starting at this cursor.
    ApplyPlacement(Option<(RepositoryName, Digest)>),
    /// Count the next page of usage under a prefix that has a new quota.
    CountUsage(String),
    /// Index the next page of the content from before an upgrade.
    IndexDigests,
}

impl Action {
    /// The command that performs this action, or `None` for a Raft membership change.
    pub(crate) fn command(&self) -> Option<Command> {
        match *self {
            Action::AddLearner(..) | Action::ChangeVoters(_) | Action::Remove(_) | Action::LeaveJoint => None,
            Action::Backfill(member) => Some(Command::SetMemberState { member, state: MemberState::Backfilling }),
            Action::ForgetStore(store) => Some(Command::ForgetStore { store }),
            // The removal was already forced or found safe. Repeating it only deletes rows.
            Action::FinishRemoval(member) => Some(Command::RemoveMember { member, force: true }),
            Action::RaiseFormat(level) => Some(Command::RaiseFormat { level }),
            Action::Recover(node, incarnation) => Some(Command::Recover { node, incarnation }),
            Action::ApplyPlacement(ref from) => Some(Command::AdvancePlacementMove { from: from.clone() }),
            Action::CountUsage(ref prefix) => Some(Command::CountUsage { prefix: prefix.clone() }),
            Action::IndexDigests => Some(Command::Gate(GateChange::AdvanceDigestIndex)),
        }
    }

    /// True if the action works in pages that can follow each other immediately.
    pub(crate) fn is_paged(&self) -> bool {
        matches!(
            self,
            Action::ForgetStore(_)
                | Action::FinishRemoval(_)
                | Action::ApplyPlacement(_)
                | Action::CountUsage(_)
                | Action::IndexDigests
        )
    }

    /// All pages of one action have the same description.
    pub(crate) fn describe(&self, view: &View) -> Description {
        let plain = |message| Description { message, ..Description::default() };
        let of_members = |message, members: &[MemberId]| {
            let (regions, names): (Vec<String>, Vec<String>) = members.iter().map(|id| names_of(view, *id)).unzip();
            Description { region: Some(regions.join(",")), member: Some(names.join(",")), ..plain(message) }
        };
        let of_nodes = |message, nodes: &BTreeSet<NodeId>| {
            let rows = nodes.iter().filter_map(|node| view.node(*node).ok().flatten());
            let members: Vec<MemberId> = rows.map(|row| row.member).collect();
            Description { nodes: Some(format_nodes(nodes)), ..of_members(message, &members) }
        };
        match self {
            Action::AddLearner(node, address) => {
                Description { address: Some(address.clone()), ..of_nodes("adding learner", &[*node].into()) }
            }
            Action::ChangeVoters(voters) => of_nodes("changing the voters", voters),
            Action::Remove(nodes) => of_nodes("removing nodes from Raft", nodes),
            Action::LeaveJoint => plain("completing an interrupted membership change"),
            Action::Backfill(member) => of_members("starting backfill", &[*member]),
            Action::ForgetStore(store) => {
                Description { store: Some(store.to_string()), ..plain("deleting the metadata of a lost store") }
            }
            Action::FinishRemoval(member) => of_members("deleting the metadata of a removed member", &[*member]),
            Action::Recover(node, _) => of_nodes("recovering from this node; removing all others", &[*node].into()),
            Action::ApplyPlacement(_) => plain("moving blobs to match their new placement"),
            Action::CountUsage(_) => plain("counting usage for a new quota"),
            Action::IndexDigests => plain("indexing the layers of existing images"),
            Action::RaiseFormat(level) => {
                Description { format_level: Some(*level), ..plain("raising the format level") }
            }
        }
    }
}

/// The log message of an action, with its fields.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Description {
    message: &'static str,
    region: Option<String>,
    member: Option<String>,
    nodes: Option<String>,
    address: Option<String>,
    store: Option<String>,
    format_level: Option<u32>,
}

impl Description {
    pub(crate) fn log(&self) {
        let Description { message, region, member, nodes, address, store, format_level } = self;
        tracing::info!(region, member, nodes, address, store, format_level, "{message}");
    }
}

/// The names of a member's region and of the member. Falls back to the id if its row is gone or unreadable.
fn names_of(view: &View, member: MemberId) -> (String, String) {
    match view.member(member) {
        Ok(Some(row)) => (row.region_name.to_string(), row.name.to_string()),
        Ok(None) | Err(_) => (member.to_string(), member.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::single_node::start_single_node;

    #[tokio::test]
    async fn actions_have_distinct_messages_and_name_their_region() {
        let dir = tempfile::tempdir().expect("a folder");
        let (handle, _tasks) = start_single_node(dir.path(), |_| {}).await;
        let view = handle.local_view().expect("state is readable");
        let node = NodeId(1);
        let member = MemberId(1);
        let mut messages = BTreeSet::new();
        for action in [
            Action::AddLearner(node, "127.0.0.1:7002".to_owned()),
            Action::ChangeVoters([node].into()),
            Action::Remove([node].into()),
            Action::Backfill(member),
            Action::FinishRemoval(member),
            Action::Recover(node, 2),
        ] {
            let description = action.describe(&view);
            assert_eq!(description.region.as_deref(), Some("paris"), "{action:?}");
            assert!(messages.insert(description.message), "{action:?}");
        }
        assert_eq!(Action::Backfill(MemberId(9)).describe(&view).member.as_deref(), Some("9"));
        assert_eq!(Action::Remove([node, NodeId(2)].into()).describe(&view).nodes.as_deref(), Some("1,2"));
        assert!(!Action::ForgetStore(StoreId([1; 16])).describe(&view).store.expect("set").contains("StoreId"));
    }
}

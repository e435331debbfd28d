//! What each node can read and write, as far as its status says.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use domain::{Digest, MemberId, NodeId, ReplicaId};
use proto::admin::DamagedReplica;
use state::rows::{Holder, Node, Region};
use state::view::{Error, View};

use crate::members::nodes_of;
use crate::types::NodeStatusResponse;

/// The default is a healthy node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeCondition {
    /// Why the node serves no blob. Completes a sentence that starts with the member's name.
    pub(super) read_fault: Option<&'static str>,
    /// Why the node stores no blob, in the same form.
    pub(super) write_fault: Option<&'static str>,
    pub(super) is_repair_paused: bool,
    /// The nodes that it reaches only through a detour.
    pub(super) broken_links: Vec<u64>,
    pub(super) damaged: BTreeSet<(Digest, ReplicaId)>,
    /// More replicas are damaged than the node lists, so none of its store counts.
    pub(super) has_unlisted_damage: bool,
    pub(super) restore: Option<Restore>,
}

/// The state of a node that reads the blobs without a replica from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restore {
    Running,
    Failing,
}

const DOWN: &str = "is down";

static HEALTHY: LazyLock<NodeCondition> = LazyLock::new(NodeCondition::default);

impl NodeCondition {
    pub(super) fn of(status: Option<&NodeStatusResponse>) -> NodeCondition {
        let Some(status) = status else {
            return NodeCondition { read_fault: Some(DOWN), write_fault: Some(DOWN), ..NodeCondition::default() };
        };
        let codes = || status.problems.iter().map(|problem| problem.code.as_str());
        let parse = |DamagedReplica { digest, replica }: &DamagedReplica| {
            Digest::parse(digest).ok().zip(ReplicaId::from_slice(replica))
        };
        let is_restoring = status.warnings.iter().any(|warning| warning.code == "restore_running");
        let restore = if codes().any(|code| code == "restore_failing") { Restore::Failing } else { Restore::Running };
        NodeCondition {
            restore: is_restoring.then_some(restore),
            read_fault: codes().find_map(read_fault),
            write_fault: codes().find_map(write_fault),
            broken_links: status.broken_links.clone(),
            is_repair_paused: status.confirm_loss,
            damaged: status.damage.iter().flat_map(|damage| &damage.replicas).filter_map(parse).collect(),
            has_unlisted_damage: status.damage.as_ref().is_some_and(|damage| damage.has_more),
        }
    }
}

fn read_fault(code: &str) -> Option<&'static str> {
    match code {
        "disk_unreadable" => Some("cannot read its blob disk"),
        "bucket_unreadable" => Some("cannot read its bucket"),
        "state_diverged" | "node_removed" => Some("has stopped serving"),
        _ => None,
    }
}

fn write_fault(code: &str) -> Option<&'static str> {
    match code {
        "storage_full" => Some("is full"),
        "disk_unwritable" => Some("cannot write to its blob disk"),
        "state_outdated" => Some("has outdated metadata"),
        "bucket_unwritable" => Some("cannot write to its bucket"),
        "disk_fault" | "raft_stopped" => Some("has a failing disk"),
        "log_stalled" => Some("has a stalled log"),
        "catching_up" => Some("is catching up"),
        "leader_unreachable" | "no_quorum" => Some("is cut off"),
        "store_not_registered" => Some("is starting"),
        _ => read_fault(code),
    }
}

/// A node that has not been asked yet counts as healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions(pub(super) BTreeMap<NodeId, NodeCondition>);

impl Conditions {
    pub(super) fn of(&self, node: NodeId) -> &NodeCondition {
        self.0.get(&node).unwrap_or(&HEALTHY)
    }

    /// Why no member of a region serves blobs. Completes a sentence that starts with the region's name.
    pub(crate) fn region_fault(&self, nodes: &[Node], region: &Region) -> Option<&'static str> {
        nodes_of(nodes, region).map(|node| self.of(node.id).read_fault).min().unwrap_or(Some("has no node"))
    }

    /// Why the member's node stores no blobs. Completes a sentence that starts with the member's name.
    pub(crate) fn write_fault(&self, nodes: &[Node], member: MemberId) -> Option<&'static str> {
        let own = nodes.iter().filter(|node| node.member == member && !node.removed);
        own.map(|node| self.of(node.id).write_fault).min().unwrap_or(Some("has no node"))
    }

    pub(crate) fn is_serving(&self, nodes: &[Node], member: MemberId) -> bool {
        nodes.iter().any(|node| node.member == member && !node.removed && self.of(node.id).read_fault.is_none())
    }

    /// True if strict residency lets only regions serve a repository or prefix that cannot do so now.
    pub(super) fn is_cut_off(&self, view: &View, name: &str) -> Result<bool, Error> {
        let Some(resident) = view.resident_regions(name)? else { return Ok(false) };
        let nodes = view.nodes()?;
        let mut regions = view.regions()?;
        regions.retain(|region| resident.contains(&region.id));
        Ok(regions.iter().all(|region| self.region_fault(&nodes, region).is_some()))
    }

    /// True while a backup supplies the blobs that have no replica. Those that it lacks count as lost afterwards.
    pub(crate) fn is_restoring(&self) -> bool {
        self.0.values().any(|node| node.restore == Some(Restore::Running))
    }

    pub(super) fn has_failing_restore(&self) -> bool {
        self.0.values().any(|node| node.restore == Some(Restore::Failing))
    }

    pub(crate) fn has_damage(&self) -> bool {
        self.0.values().any(|node| node.has_unlisted_damage || !node.damaged.is_empty())
    }

    /// The holders whose replica is not known to be damaged. In a shared bucket, its owner's report counts for all.
    /// While the owner cannot read it, so does the report of any other member.
    pub(crate) fn intact(&self, digest: &Digest, holders: &[Holder]) -> Vec<Holder> {
        let is_owner = |holder: &Holder| holder.is_local_to(holder.member);
        let has_working_owner = |store| {
            let mut owners = holders.iter().filter(|holder| holder.store == store && is_owner(holder));
            owners.any(|owner| self.of(owner.node).read_fault.is_none())
        };
        let reports_damage = |holder: &&Holder| {
            let node = self.of(holder.node);
            let is_listed = node.damaged.contains(&(*digest, holder.replica));
            if is_owner(holder) {
                is_listed || node.has_unlisted_damage
            } else {
                is_listed && !has_working_owner(holder.store)
            }
        };
        let damaged: Vec<_> = holders.iter().filter(reports_damage).map(|holder| holder.store).collect();
        holders.iter().filter(|holder| !damaged.contains(&holder.store)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    #[test]
    fn region_is_down_only_if_all_members_are() {
        let mut fixture = fixture_with_blobs(0);
        fixture.join("paris", "paris-2");
        let view = fixture.view().unwrap();
        let nodes = view.nodes().unwrap();
        let paris = view.regions().unwrap().remove(0);
        let mut conditions = Conditions::default();
        conditions.0.insert(NodeId(1), NodeCondition::of(None));
        assert_eq!(conditions.region_fault(&nodes, &paris), None);
        assert!(!conditions.is_serving(&nodes, MemberId(1)));
        conditions.0.insert(NodeId(2), NodeCondition::of(None));
        assert_eq!(conditions.region_fault(&nodes, &paris), Some("is down"));
    }
}

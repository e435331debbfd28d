//! Caches the cluster's members, nodes and zones, because every write needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use domain::{Durability, MemberId, NodeId, RepositoryName};
use itertools::Itertools as _;
use parking_lot::Mutex;
use state::View;
use state::rows::{FailureDomains, Node, Requirement};
use state::view::{self, Zones};

use super::context::Context;
use super::key_directory::KeyDirectory;
use crate::model::WatchTopic;

#[derive(Debug)]
pub(crate) struct Topology {
    pub(crate) member_count: usize,
    /// Some region has several members.
    pub(super) has_siblings: bool,
    /// The member of each node that has not been removed.
    members: BTreeMap<NodeId, MemberId>,
    pub(super) domains: FailureDomains,
    /// Nodes of cordoned members and witnesses, which lead only as a last resort.
    pub(crate) last_resort_leaders: BTreeSet<NodeId>,
    /// Those of them that lead while a broken link divides the others: the witnesses.
    pub(crate) fallback_leaders: BTreeSet<NodeId>,
    pub(super) keys: KeyDirectory,
    pub(crate) zones: Arc<Zones>,
}

impl Topology {
    fn from_view(view: &View) -> Result<Self, view::Error> {
        let members = view.members()?;
        let nodes: Vec<Node> = view.nodes()?.into_iter().filter(|node| !node.removed).collect();
        let avoids_leading =
            |node: &&Node| members.iter().any(|member| member.id == node.member && (member.cordoned || member.witness));
        // Below this level, a witness may run a release that hands the leadership straight back.
        let has_fallback = view.meta()?.is_some_and(|meta| meta.format_level >= state::SAFE_DEFAULTS_LEVEL);
        let is_fallback = |node: &&Node| {
            has_fallback
                && members.iter().any(|member| member.id == node.member && member.witness && member.is_staying())
        };
        Ok(Topology {
            member_count: members.len(),
            has_siblings: !members.iter().map(|member| member.region).all_unique(),
            members: nodes.iter().map(|node| (node.id, node.member)).collect(),
            domains: view.failure_domains()?,
            last_resort_leaders: nodes.iter().filter(avoids_leading).map(|node| node.id).collect(),
            fallback_leaders: nodes.iter().filter(is_fallback).map(|node| node.id).collect(),
            keys: KeyDirectory::from_view(view)?,
            zones: Arc::new(view.zones()?),
        })
    }

    /// `None` for a node that is unknown or removed.
    pub(crate) fn member_of(&self, node: NodeId) -> Option<MemberId> {
        self.members.get(&node).copied()
    }

    /// The logs that must have a write to the repository.
    pub(super) fn log_requirement(&self, repository: &RepositoryName, durability: Durability) -> Requirement {
        self.domains.for_log(durability, &self.zones.of(repository.as_str()).placement)
    }
}

pub(crate) struct TopologyCache {
    context: Arc<Context>,
    /// The topology, with the version that it was read at.
    cached: Mutex<Option<(Option<u64>, Arc<Topology>)>>,
}

impl TopologyCache {
    pub(super) fn new(context: Arc<Context>) -> Self {
        TopologyCache { cached: Mutex::default(), context }
    }

    /// The repository's effective durability. It is not cached, because any change of the cluster would then have to
    /// read all policies.
    pub(super) fn durability(&self, repository: &RepositoryName) -> Result<Durability, view::Error> {
        Ok(self.context.local_view()?.policy(repository)?.1.durability)
    }

    /// The topology according to the local state.
    pub(crate) fn get(&self) -> Result<Arc<Topology>, view::Error> {
        let version = self.context.state_file.cache_version(WatchTopic::Cluster)?;
        let mut cache = self.cached.lock();
        if let Some((cached_version, topology)) = &*cache
            && version.is_some()
            && *cached_version == version
        {
            return Ok(topology.clone());
        }
        let topology = Arc::new(Topology::from_view(&self.context.local_view()?)?);
        *cache = Some((version, topology.clone()));
        Ok(topology)
    }
}

#[cfg(test)]
mod tests {
    use domain::Durability::{All, Local, Majority};
    use state::Command;
    use state::command::SetPolicy;

    use super::*;
    use crate::Origin;
    use crate::tests::single_node::start_single_node;

    #[tokio::test]
    async fn policy_change_is_visible_to_next_write() {
        let dir = tempfile::tempdir().expect("a folder");
        let (handle, _tasks) = start_single_node(dir.path(), |_| {}).await;
        let durability = |name: &str| {
            let repository = RepositoryName::parse(name).expect("valid");
            handle.raft_node().topology.durability(&repository).expect("state is readable")
        };
        for (prefix, setting, expected) in [
            ("team", All, [All, Local, Local]),
            ("", Majority, [All, Majority, Majority]),
            ("team/app", Local, [Local, Majority, Majority]),
        ] {
            let policy = SetPolicy { prefix: prefix.to_owned(), durability: Some(setting), ..SetPolicy::default() };
            handle.propose(Origin::system(), Command::SetPolicy(policy)).await.expect("agreed");
            assert_eq!(
                ["team/app", "teams/app", "app"].map(durability),
                expected,
                "after setting {prefix:?} to {setting:?}"
            );
        }
    }
}

//! Caches the cluster's regions, nodes and policies, because every write needs them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use domain::{Durability, NodeId, RegionId, RepositoryName};
use parking_lot::Mutex;
use state::View;
use state::rows::{Node, Policy};
use state::view::{self, Zones};

use super::context::Context;
use super::key_directory::KeyDirectory;
use crate::model::WatchTopic;

#[derive(Debug)]
pub(crate) struct Topology {
    pub(crate) region_count: usize,
    /// Nodes whose replicas count towards durability, with their regions. Such a region is ready and not leaving.
    pub(super) durable_nodes: BTreeMap<NodeId, RegionId>,
    /// Nodes of cordoned and witness regions, which lead only as a last resort.
    pub(crate) last_resort_leaders: BTreeSet<NodeId>,
    /// Regions that count towards durability, including those that currently have no node.
    ready: BTreeSet<RegionId>,
    pub(super) keys: KeyDirectory,
    policies: HashMap<String, Policy>,
    pub(crate) zones: Arc<Zones>,
}

impl Topology {
    fn from_view(view: &View) -> Result<Self, view::Error> {
        let regions = view.regions()?;
        let ready: BTreeSet<RegionId> =
            regions.iter().filter(|region| region.counts_for_durability()).map(|region| region.id).collect();
        let nodes: Vec<Node> = view.nodes()?.into_iter().filter(|node| !node.removed).collect();
        let durable_nodes = nodes.iter().filter(|node| ready.contains(&node.region));
        let avoids_leading =
            |node: &&Node| regions.iter().any(|region| region.id == node.region && (region.cordoned || region.witness));
        Ok(Topology {
            region_count: regions.len(),
            durable_nodes: durable_nodes.map(|node| (node.id, node.region)).collect(),
            last_resort_leaders: nodes.iter().filter(avoids_leading).map(|node| node.id).collect(),
            ready,
            keys: KeyDirectory::from_view(view)?,
            policies: view.policies()?.into_iter().collect(),
            zones: Arc::new(view.zones()?),
        })
    }

    /// The number of ready regions that the repository's placement includes.
    pub(super) fn placement_size(&self, repository: &RepositoryName) -> u32 {
        let placement = &self.zones.of(repository.as_str()).placement;
        let is_included = |region: &&RegionId| placement.includes(**region);
        u32::try_from(self.ready.iter().filter(is_included).count()).unwrap_or(u32::MAX)
    }

    /// The repository's effective durability.
    pub(super) fn durability(&self, repository: &RepositoryName) -> Durability {
        let policy = Policy::prefixes(repository.as_str()).find_map(|prefix| self.policies.get(prefix));
        policy.map(|policy| policy.durability).unwrap_or_default()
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
            let topology = handle.member().topology.get().expect("state is readable");
            topology.durability(&RepositoryName::parse(name).expect("valid"))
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

//! The regions to which DNS sends clients.

use itertools::Itertools as _;

use crate::cluster::{Cluster, Node, Region};

/// A node with a quorum knows best.
fn reporter(cluster: &Cluster) -> Option<&Node> {
    let routing = cluster.reachable_nodes().filter(|node| !node.dns_name.is_empty());
    routing.max_by_key(|node| (node.quorum_heard, node.is_leader))
}

/// `None` for a witness, and if the cluster does not route by DNS.
pub fn is_in_rotation(cluster: &Cluster, region: &Region) -> Option<bool> {
    reporter(cluster).filter(|_| !region.witness).map(|node| !node.dns_exclusions.contains_key(&region.name))
}

/// One line for the regions in rotation, and one for each reason why others are not.
pub fn summary(cluster: &Cluster) -> Vec<String> {
    let Some(Node { dns_name, dns_exclusions, .. }) = reporter(cluster) else { return Vec::new() };
    let names = cluster.regions.iter().filter(|region| !region.witness).map(|region| &region.name);
    let groups = names.into_group_map_by(|name| dns_exclusions.get(*name)).into_iter().sorted();
    let lines = groups.map(|(reason, names)| match reason {
        None => format!("in rotation for {dns_name}: {}", names.iter().join(", ")),
        Some(reason) => format!("out of rotation: {} ({reason})", names.iter().join(", ")),
    });
    lines.collect()
}

//! After a restore or a recovery, looks for a former node that serves as a separate registry.
//!
//! Such a node has not learned of this incarnation, or was recovered too. It is only reported: its side may be the one
//! that clients use.

use std::collections::BTreeSet;
use std::time::Duration;

use admin::Services;
use domain::NodeId;
use state::rows::Node;

use crate::config::Config;
use crate::peer_probe::find_members;

const INTERVAL: Duration = Duration::from_secs(10);
const ADDRESSES_MAX: usize = 32;

pub(super) async fn watch(services: &Services, config: &Config) {
    let metadata = &services.metadata;
    loop {
        let is_due = metadata.reads.is_recovered() && metadata.quorum().is_leader && !tls::drill::is_active();
        let found = if is_due { find_separate(services, config).await } else { Vec::new() };
        *services.checks.separate_nodes.lock() = found;
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn find_separate(services: &Services, config: &Config) -> Vec<String> {
    let metadata = &services.metadata;
    let nodes = metadata.local_view().and_then(|view| view.nodes()).unwrap_or_default();
    let members = find_members(metadata.identity().cluster, former_addresses(&nodes, config)).await;
    // A node that is still starting, or of an older release, reports no incarnation.
    let own = metadata.incarnation().0;
    let separate = members.into_iter().filter(|(_, member)| ![0, own].contains(&member.incarnation));
    let messages = separate.map(|(address, member)| {
        format!(
            "node {} at {address} belongs to another incarnation of this cluster, and serves as a separate registry; \
             copy any images that only it has, then stop it and run `longshore-node reset --yes` there",
            NodeId(member.node)
        )
    });
    messages.collect()
}

/// The addresses of the nodes that were removed last, unless a current node has taken them.
fn former_addresses(nodes: &[Node], config: &Config) -> BTreeSet<String> {
    let is_in_use = |address: &str| nodes.iter().any(|node| !node.removed && node.peer_address == address);
    let former = nodes.iter().rev().filter(|node| !is_in_use(&node.peer_address)).take(ADDRESSES_MAX);
    former.map(|node| config.peer.via.0.get(&node.id).unwrap_or(&node.peer_address).clone()).collect()
}

//! After a restore or a recovery, looks for a former node that serves as a separate registry.
//!
//! Such a node has not learned of this incarnation, or was recovered too. It is only reported: its side may be the one
//! that clients use.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::Duration;

use admin::Services;
use itertools::Itertools as _;
use state::rows::Node;

use crate::config::Config;
use crate::peer_probe::find_members;

/// The former peer addresses in `storage.data`, one per line. The state forgets the restored node's own.
const FILE_NAME: &str = "former-peers";
const INTERVAL: Duration = Duration::from_secs(10);
const ADDRESSES_MAX: usize = 64;

/// Adds the addresses of the nodes that a new incarnation leaves behind. Blocks.
pub(crate) fn record(config: &Config, nodes: &[Node]) -> io::Result<()> {
    let path = config.storage.data.join(FILE_NAME);
    let address = |node: &Node| config.peer.via.0.get(&node.id).unwrap_or(&node.peer_address).clone();
    let current = nodes.iter().filter(|node| !node.removed).map(address);
    let text = current.chain(read(&path)).unique().take(ADDRESSES_MAX).join("\n");
    atomic_file::write(&path, text)
}

fn read(path: &Path) -> Vec<String> {
    std::fs::read_to_string(path).unwrap_or_default().lines().take(ADDRESSES_MAX).map(str::to_owned).collect()
}

pub(super) async fn watch(services: &Services, config: &Config) {
    let path = config.storage.data.join(FILE_NAME);
    let mut addresses = BTreeSet::from_iter(runtime::spawn_blocking(move || read(&path)).await.unwrap_or_default());
    addresses.remove(&config.peer_address());
    if addresses.is_empty() || tls::drill::is_active() {
        return std::future::pending().await;
    }
    loop {
        let found = find_separate(services, addresses.clone()).await;
        *services.checks.separate_nodes.lock() = found;
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn find_separate(services: &Services, addresses: BTreeSet<String>) -> Vec<String> {
    let metadata = &services.metadata;
    let members = find_members(metadata.identity().cluster, addresses).await;
    // A node that is still starting, or of an older release, reports no incarnation.
    let own = metadata.incarnation().0;
    let separate = members.into_iter().filter(|(_, member)| ![0, own].contains(&member.incarnation));
    let messages = separate.map(|(address, _)| {
        format!(
            "the node at {address} belongs to another incarnation of this cluster, and serves as a separate registry; \
             copy any images that only it has, then stop it and run `longshore-node reset --yes` there"
        )
    });
    messages.collect()
}

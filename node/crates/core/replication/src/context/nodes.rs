//! Caches the nodes, because every transfer must know which of them are siblings.

use std::sync::Arc;

use consensus::WatchTopic;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::cluster::Cluster;
use crate::model::metadata::Peer;

pub(super) struct NodeCache {
    version: watch::Receiver<u64>,
    /// The nodes, with the version that was current before they were read.
    cached: Mutex<Option<(u64, Arc<[Peer]>)>>,
}

impl NodeCache {
    pub(super) fn new(cluster: &dyn Cluster) -> Self {
        NodeCache { version: cluster.watch(WatchTopic::Cluster), cached: Mutex::default() }
    }

    /// Empty while the state is unreadable.
    pub(super) fn get(&self, cluster: &dyn Cluster) -> Arc<[Peer]> {
        let version = *self.version.borrow();
        if let Some((cached_version, nodes)) = &*self.cached.lock()
            && *cached_version == version
        {
            return nodes.clone();
        }
        let Ok(nodes) = cluster.nodes() else { return Arc::default() };
        let nodes: Arc<[Peer]> = nodes.into();
        *self.cached.lock() = Some((version, nodes.clone()));
        nodes
    }
}

//! The dependencies of all modules: configuration, the replicated state, the blob store and the task owner.

use std::sync::Arc;

use domain::{Digest, NodeId};
use link::Links;
use runtime::Tasks;
use runtime::clock::{self, Instant};

use crate::model::config::Config;
use crate::model::metadata::{BlobInfo, Peer};
use crate::model::recent::RecentSet;

mod chain;
pub(crate) mod cluster;
mod link_network;
mod nodes;
pub(crate) mod residency;
mod restore;
pub(crate) mod stand_ins;
mod traces;
mod unrecorded;

use crate::model::weak_table::WeakTable;
use blobs::handle::{SessionKey, UploadReader};
use cluster::Cluster;
use link_network::LinkNetwork;
use nodes::NodeCache;
use restore::RestoreState;
use traces::BlobTraces;
use unrecorded::UnrecordedFiles;

/// A running upload that the next region of a relay chain can read from this node, be it the origin or a receiver.
pub(crate) struct OpenUpload {
    pub(crate) file: UploadReader,
    pub(crate) repository: String,
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) config: Arc<Config>,
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) blobs: blobs::Handle,
    pub(crate) tasks: Tasks,
    pub(crate) traces: Arc<BlobTraces>,
    pub(crate) unrecorded: Arc<UnrecordedFiles>,
    pub(crate) links: Links,
    /// The nodes that have held up a relay chain of this one.
    pub(crate) slow_nodes: Arc<RecentSet<NodeId>>,
    /// The blobs that this node was asked to hold as a stand-in.
    pub(crate) handoffs: Arc<RecentSet<Digest>>,
    pub(crate) open_uploads: Arc<WeakTable<SessionKey, OpenUpload>>,
    pub(crate) restore: Arc<RestoreState>,
    nodes: Arc<NodeCache>,
    started: Instant,
}

impl Context {
    pub(crate) fn new(config: Config, cluster: Arc<dyn Cluster>, blobs: blobs::Handle, tasks: Tasks) -> Self {
        let nodes = Arc::new(NodeCache::new(cluster.as_ref()));
        let links = Links::start(Box::new(LinkNetwork { cluster: cluster.clone(), nodes: nodes.clone() }), &tasks);
        links.announce_bandwidth_limit(config.bandwidth);
        Context {
            config: Arc::new(config),
            nodes,
            cluster,
            blobs,
            tasks,
            traces: Arc::default(),
            unrecorded: Arc::default(),
            links,
            slow_nodes: Arc::default(),
            handoffs: Arc::default(),
            open_uploads: Arc::default(),
            restore: Arc::default(),
            started: clock::now(),
        }
    }

    /// The source of the settings that depend on distance: see [`Config::wide_area`].
    pub(crate) fn link_config(&self) -> &Config {
        self.config.wide_area.as_deref().filter(|_| self.cluster.is_wide_area()).unwrap_or(&self.config)
    }

    /// [`Cluster::blob_info`], in which a stand-in wants the blobs that it was asked to hold, and a restoring node
    /// those that no member holds.
    pub(crate) fn blob_info(&self, digest: &Digest) -> Result<BlobInfo, state::view::Error> {
        let info = self.cluster.blob_info(digest)?;
        let is_missing = info.blob.is_some() && !info.is_local();
        let is_handoff =
            is_missing && (self.handoffs.contains(digest) || info.holders.is_empty() && self.is_restoring());
        Ok(BlobInfo { is_handoff, ..info })
    }

    /// [`Cluster::nodes`], from a cache.
    pub(crate) fn nodes(&self) -> Arc<[Peer]> {
        self.nodes.get(self.cluster.as_ref())
    }

    /// The order in which nodes are asked to stand in: this one, and then the nearest.
    pub(crate) fn stand_in_order(&self) -> Vec<NodeId> {
        [self.cluster.node()].into_iter().chain(self.possible_stand_ins()).collect()
    }

    pub(crate) fn siblings(&self) -> Vec<Peer> {
        self.nodes().iter().filter(|peer| peer.is_sibling).copied().collect()
    }

    pub(crate) fn has_siblings(&self) -> bool {
        self.nodes().iter().any(|peer| peer.is_sibling)
    }

    pub(crate) fn is_sibling(&self, node: NodeId) -> bool {
        self.nodes().iter().any(|peer| peer.node == node && peer.is_sibling)
    }

    /// True if sending to `node` counts against a bandwidth limit there.
    pub(crate) fn is_limited(&self, node: NodeId) -> bool {
        self.links.status(node).bandwidth_limit.is_some() && !self.is_sibling(node)
    }

    /// Monotonic milliseconds since the context was created.
    pub(crate) fn now_ms(&self) -> u64 {
        clock::elapsed_ms(self.started)
    }
}

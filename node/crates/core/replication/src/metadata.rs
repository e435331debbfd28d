//! The parts of `consensus` that this crate uses.

use std::sync::Arc;

use crate::model::receivers::Receivers;

/// Handles to the replicated metadata and to the other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    pub(crate) reads: consensus::Reads,
    pub(crate) writes: consensus::Writes,
    pub(crate) peers: consensus::PeerChannels,
    pub(crate) receivers: Arc<Receivers>,
}

impl From<&consensus::Handle> for Metadata {
    fn from(handle: &consensus::Handle) -> Self {
        Metadata {
            reads: handle.reads.clone(),
            writes: handle.writes.clone(),
            peers: handle.peers.clone(),
            receivers: Arc::default(),
        }
    }
}

//! The parts of `consensus` that this crate uses.

/// Handles to the replicated metadata, to the other nodes, and to the encryption of secrets. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    pub(crate) reads: consensus::Reads,
    pub(crate) writes: consensus::Writes,
    pub(crate) peers: consensus::PeerChannels,
    pub(crate) security: consensus::Security,
}

impl From<&consensus::Handle> for Metadata {
    fn from(handle: &consensus::Handle) -> Self {
        Metadata {
            reads: handle.reads.clone(),
            writes: handle.writes.clone(),
            peers: handle.peers.clone(),
            security: handle.security.clone(),
        }
    }
}

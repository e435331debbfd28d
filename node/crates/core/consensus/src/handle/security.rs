//! The handle for permissions, signing and encryption at rest.

use std::sync::Arc;

use credentials::Signer;
use identity::Sealer;
use runtime::random;
use state::access::AccessControl;
use state::view;

use crate::raft_node::RaftNode;

/// Uses the cluster keys without exposing them, and reads the cached permissions. Cheap to clone.
#[derive(Clone)]
pub struct Security {
    pub(super) raft_node: RaftNode,
}

impl Security {
    /// Encrypts and decrypts secrets stored in the state. `None` without mTLS, or if the state is unreadable.
    pub fn sealer(&self) -> Option<Sealer> {
        Some(self.raft_node.peers.keys()?.sealer(&self.raft_node.local_view().ok()?.ca().ok()??))
    }

    /// The registry's users, robots and permissions, according to the local state.
    pub fn access(&self) -> Result<Arc<AccessControl>, view::Error> {
        self.raft_node.access.get()
    }

    /// The cluster-wide signer of client tokens. `None` without mTLS, and briefly while its key is rotated after a node
    /// removal.
    pub fn token_signer(&self) -> Result<Option<Signer>, view::Error> {
        self.raft_node.access.token_signer()
    }

    /// A signer for `purpose` that all nodes share. A cluster without mTLS has no logins and no shared key, so it gets
    /// a random one.
    pub fn signer(&self, purpose: &str) -> Signer {
        let keys = self.raft_node.peers.keys();
        keys.map_or_else(|| Signer::new(&random::bytes::<32>(), purpose), |keys| keys.signer(purpose))
    }
}

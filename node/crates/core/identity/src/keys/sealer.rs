//! Encryption at rest for secrets that other crates store in the replicated state.

use std::ops::Deref;

use state::rows::CaRow;
use tls::ClusterKey;

use super::{CA_CONTEXT, Keys};

/// Seals secrets with the active cluster key, which is the one that seals the CA key. A majority has persisted that
/// key, whereas a newer one may exist only on this node.
pub struct Sealer {
    keys: Keys,
    /// `None` until this node has received the key.
    active_key: Option<ClusterKey>,
}

impl Keys {
    pub fn sealer(&self, ca: &CaRow) -> Sealer {
        let active_key = self.cluster_keys().into_iter().rfind(|key| key.open(CA_CONTEXT, &ca.sealed_key).is_some());
        Sealer { keys: self.clone(), active_key }
    }
}

impl Sealer {
    /// False while this node waits for the active key. Until then, a secret that fails to decrypt may still be intact.
    pub fn is_current(&self) -> bool {
        self.active_key.is_some()
    }

    /// Encrypts a secret and binds it to `context`. Returns `None` while this node lacks the active key.
    pub fn seal(&self, context: &str, secret: &[u8]) -> Option<Vec<u8>> {
        Some(self.active_key.as_ref()?.seal(context, secret))
    }

    /// Decrypts a secret sealed for `context` with any known cluster key.
    pub fn open(&self, context: &str, sealed: &[u8]) -> Option<impl Deref<Target = Vec<u8>> + use<>> {
        self.keys.unseal(context, sealed)
    }

    /// Re-encrypts a secret with the active key. Returns `None` if it already uses that key or cannot be decrypted.
    pub fn reseal(&self, context: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let key = self.active_key.as_ref().filter(|key| key.open(context, sealed).is_none())?;
        Some(key.seal(context, &self.open(context, sealed)?))
    }
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, Incarnation, NodeId};
    use tls::NodeName;

    use super::*;

    #[test]
    fn resealed_secret_is_unreadable_with_old_key() {
        let keys = Keys::for_new_cluster(NodeName {
            cluster: ClusterId([7; 16]),
            incarnation: Incarnation(1),
            node: NodeId(1),
        })
        .unwrap();
        let before = keys.generate_next_ca(None);
        let sealed = keys.sealer(&before).seal("place", b"secret").unwrap();
        keys.0.cluster_keys.write().push(ClusterKey::generate());
        assert_eq!(keys.sealer(&before).reseal("place", &sealed), None, "peers may not have the new key yet");
        let after = keys.generate_next_ca(None);
        let resealed = keys.sealer(&after).reseal("place", &sealed).unwrap();
        assert_eq!(*keys.sealer(&after).open("place", &resealed).unwrap(), b"secret");
        assert!(keys.cluster_keys()[0].open("place", &resealed).is_none());
        assert_eq!(keys.sealer(&after).reseal("place", &resealed), None);
    }
}

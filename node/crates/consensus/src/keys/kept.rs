//! Secrets of other rooms that lie in the state and outlive a key of the cluster.
//!
//! They are sealed with the key that the authority's row is sealed with: that one a majority has, and every other node asks for.

use std::ops::Deref;

use state::rows::Authority;
use tls::ClusterKey;

use super::{AUTHORITY, Keys};

impl Keys {
    fn in_force(&self, authority: &Authority) -> Option<ClusterKey> {
        self.cluster_keys().into_iter().rev().find(|key| key.open(AUTHORITY, &authority.sealed_key).is_some())
    }

    /// Seals a secret for a place; none while this node lacks the key in force.
    pub fn seal_kept(&self, authority: &Authority, place: &str, secret: &[u8]) -> Option<Vec<u8>> {
        Some(self.in_force(authority)?.seal(place, secret))
    }

    /// Opens it, with whichever key of the cluster.
    pub fn open_kept(&self, place: &str, sealed: &[u8]) -> Option<impl Deref<Target = Vec<u8>> + use<>> {
        self.open(place, sealed)
    }

    /// The same secret under the key in force; none when it is so already, or this node cannot do it.
    pub fn reseal_kept(&self, authority: &Authority, place: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let key = self.in_force(authority).filter(|key| key.open(place, sealed).is_none())?;
        Some(key.seal(place, &self.open(place, sealed)?))
    }
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, Incarnation, NodeId};
    use tls::NodeName;

    use super::*;

    #[test]
    fn a_secret_follows_the_key_in_force_and_the_old_one_opens_it_no_more() {
        let keys = Keys::found(NodeName { cluster: ClusterId([7; 16]), incarnation: Incarnation(1), node: NodeId(1) })
            .unwrap();
        let before = keys.new_authority();
        let sealed = keys.seal_kept(&before, "place", b"secret").unwrap();
        keys.0.cluster_keys.write().unwrap().push(ClusterKey::generate());
        assert_eq!(keys.reseal_kept(&before, "place", &sealed), None, "others may not have the new key");
        let after = keys.new_authority();
        let again = keys.reseal_kept(&after, "place", &sealed).unwrap();
        assert_eq!(*keys.open_kept("place", &again).unwrap(), b"secret");
        assert!(keys.cluster_keys()[0].open("place", &again).is_none());
        assert_eq!(keys.reseal_kept(&after, "place", &again), None);
    }
}

//! Secrets that other rooms keep in the state.

use std::ops::Deref;

use tls::ClusterKey;

use crate::keys::Keys;

/// Seals with the key of the cluster that is in force: the one that the authority is sealed with, for a majority has that on its
/// disks. A newer one may be known to this node alone.
pub struct Sealer {
    pub(crate) keys: Keys,
    /// None while this node is yet to be given it.
    pub(crate) in_force: Option<ClusterKey>,
}

impl Sealer {
    /// Seals a secret, to open only for the same `place`; none while this node lacks the key in force.
    pub fn seal(&self, place: &str, secret: &[u8]) -> Option<Vec<u8>> {
        Some(self.in_force.as_ref()?.seal(place, secret))
    }

    /// Opens what was sealed for a place, with whichever key.
    pub fn open(&self, place: &str, sealed: &[u8]) -> Option<impl Deref<Target = Vec<u8>> + use<>> {
        self.keys.open(place, sealed)
    }

    /// The same secret under the key in force; none when it is so already, or cannot be opened.
    pub fn seal_anew(&self, place: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let key = self.in_force.as_ref().filter(|key| key.open(place, sealed).is_none())?;
        Some(key.seal(place, &self.open(place, sealed)?))
    }
}

//! Pins protect replicas from deletion while a Raft proposal about them is pending.
//!
//! A replica is either pinned by any number of owners, or claimed for removal by one. The two states exclude each
//! other, so a retry that pins an old replica cannot race with its removal.

use std::collections::HashMap;
use std::sync::Arc;

use domain::{Digest, ReplicaId};
use parking_lot::Mutex;

type Key = (Digest, ReplicaId);

#[derive(Debug)]
enum State {
    Pinned(usize),
    Removing,
}

/// The replicas that are pinned or claimed for removal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins {
    table: Arc<Mutex<HashMap<Key, State>>>,
}

/// Prevents a replica from being deleted or quarantined until it is dropped.
#[derive(Debug)]
pub struct Pin {
    pins: Pins,
    key: Key,
}

/// The exclusive right to remove a replica. The replica cannot be pinned until this is dropped.
#[derive(Debug)]
pub struct RemovalClaim {
    pins: Pins,
    key: Key,
}

impl Pins {
    /// Returns `None` while the replica is claimed for removal.
    pub(crate) fn pin(&self, digest: Digest, copy: ReplicaId) -> Option<Pin> {
        let key = (digest, copy);
        match self.table.lock().entry(key).or_insert(State::Pinned(0)) {
            State::Pinned(count) => *count += 1,
            State::Removing => return None,
        }
        Some(Pin { pins: self.clone(), key })
    }

    /// Returns `None` while the replica is pinned or already claimed.
    pub(crate) fn claim_removal(&self, digest: Digest, copy: ReplicaId) -> Option<RemovalClaim> {
        let key = (digest, copy);
        let mut table = self.table.lock();
        if table.contains_key(&key) {
            return None;
        }
        table.insert(key, State::Removing);
        Some(RemovalClaim { pins: self.clone(), key })
    }

    pub(crate) fn is_pinned(&self, digest: Digest, copy: ReplicaId) -> bool {
        matches!(self.table.lock().get(&(digest, copy)), Some(State::Pinned(_)))
    }
}

impl Pin {
    pub fn replica(&self) -> (Digest, ReplicaId) {
        self.key
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut table = self.pins.table.lock();
        if let Some(State::Pinned(count)) = table.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                table.remove(&self.key);
            }
        }
    }
}

impl RemovalClaim {
    /// Atomically converts the claim into a pin.
    pub fn into_pin(self) -> Pin {
        self.pins.table.lock().insert(self.key, State::Pinned(1));
        Pin { pins: self.pins.clone(), key: self.key }
    }

    pub fn replica(&self) -> (Digest, ReplicaId) {
        self.key
    }
}

impl Drop for RemovalClaim {
    fn drop(&mut self) {
        let mut table = self.pins.table.lock();
        // Keep the entry if the claim became a pin.
        if let Some(State::Removing) = table.get(&self.key) {
            table.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinning_and_removing_exclude_each_other() {
        let pins = Pins::default();
        let (digest, copy) = (Digest::Sha256([1; 32]), ReplicaId([2; 16]));
        let first = pins.pin(digest, copy).unwrap();
        let second = pins.pin(digest, copy).unwrap();
        drop(first);
        assert!(pins.is_pinned(digest, copy));
        assert!(pins.claim_removal(digest, copy).is_none());
        drop(second);
        assert!(!pins.is_pinned(digest, copy));
        let removal = pins.claim_removal(digest, copy).unwrap();
        assert!(pins.pin(digest, copy).is_none());
        assert!(pins.claim_removal(digest, copy).is_none());
        drop(removal);
        assert!(pins.pin(digest, copy).is_some());
        let converted = pins.claim_removal(digest, copy).unwrap().into_pin();
        assert!(pins.is_pinned(digest, copy) && pins.claim_removal(digest, copy).is_none());
        drop((pins.pin(digest, copy).unwrap(), converted));
        assert!(pins.table.lock().is_empty());
    }
}

//! Remembers the replicas that are known to be missing or corrupt although the metadata still lists them, for example
//! while repair is paused. Health reports need them to say which images cannot be pulled.

use std::collections::BTreeMap;

use domain::{Digest, ReplicaId};
use state::command::ReplicaRef;

use super::ReplicaHealth;
use crate::model::findings::ReplicaCondition;
use crate::model::metadata::BlobInfo;

const REMEMBERED_MAX: usize = 10_000;

pub(super) type Damage = BTreeMap<(Digest, ReplicaId), ReplicaCondition>;

impl ReplicaHealth {
    pub(super) fn record_damage(&self, digest: Digest, replica: ReplicaId, is_missing: bool) {
        let condition = if is_missing { ReplicaCondition::Missing } else { ReplicaCondition::Corrupt };
        let damage = &mut self.state.lock().damage;
        if damage.len() < REMEMBERED_MAX {
            damage.insert((digest, replica), condition);
        }
    }

    /// Records a passed check. Only one that read the contents can rule out corruption.
    pub(super) fn record_intact(&self, digest: Digest, replica: ReplicaId, was_read: bool) {
        let damage = &mut self.state.lock().damage;
        if was_read || damage.get(&(digest, replica)) == Some(&ReplicaCondition::Missing) {
            damage.remove(&(digest, replica));
        }
    }

    pub(crate) fn known_damage(&self, digest: Digest, replica: ReplicaId) -> Option<ReplicaCondition> {
        self.state.lock().damage.get(&(digest, replica)).copied()
    }

    /// Replaces the missing replicas with the result of a check of the whole store.
    pub(crate) fn record_missing(&self, missing: &[ReplicaRef]) {
        let damage = &mut self.state.lock().damage;
        damage.retain(|_, condition| *condition != ReplicaCondition::Missing);
        let admitted = missing.iter().take(REMEMBERED_MAX.saturating_sub(damage.len()));
        damage.extend(admitted.map(|copy| ((copy.digest, copy.replica), ReplicaCondition::Missing)));
    }

    /// Lists up to `limit` damaged replicas, and forgets those that the metadata no longer lists.
    pub fn damaged_replicas(&self, limit: usize) -> Vec<(Digest, ReplicaId)> {
        let mut known = self.context.blobs.suspects();
        known.extend(self.state.lock().damage.keys());
        known.extend(self.state.lock().refused.values().map(|(replica, _)| (replica.digest, replica.copy)));
        known.sort_unstable();
        known.dedup();
        let mut listed = Vec::new();
        for (digest, replica) in known {
            if listed.len() == limit {
                break;
            }
            let is_gone = |info: BlobInfo| {
                info.local_replica != Some(replica) && info.shared_replica.is_none_or(|shared| shared.copy != replica)
            };
            if self.context.cluster.blob_info(&digest).is_ok_and(is_gone) {
                self.state.lock().damage.remove(&(digest, replica));
            } else {
                listed.push((digest, replica));
            }
        }
        listed
    }
}

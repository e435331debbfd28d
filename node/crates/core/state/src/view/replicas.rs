//! The reads with which a node decides whether to delete, keep or adopt a file.

use domain::{Digest, MemberId, StoreId};

use super::{Error, View};
pub use crate::apply::surplus::RemainingReplicas;
use crate::apply::surplus::is_released_by_rows;
use crate::command::ReplicaRef;
use crate::level::SAFETY_LEVEL;
use crate::rows::{Blob, CondemnedReplica, Holder, ReplicaAccess};
use crate::table::content::CondemnedRow;
use crate::table::read::ReadState;
use crate::table::space::{self, KeyBuilder, Space};

impl View {
    /// Lists up to `limit` of a store's surplus replicas after `last`.
    pub fn surplus(&self, store: StoreId, last: Option<&Digest>, limit: usize) -> Result<Vec<ReplicaRef>, Error> {
        let prefix = KeyBuilder::new(Space::Surplus).store(store).build();
        let mut replicas = Vec::new();
        for digest in self.rows.keys::<Digest>(&prefix, last.map(|last| space::surplus(store, last)), limit)? {
            replicas.extend(self.replica_in(&digest, store)?.map(|replica| ReplicaRef { digest, replica }));
        }
        Ok(replicas)
    }

    /// Lists up to `limit` of a store's condemned replicas after `last`.
    pub fn condemned_after(
        &self,
        store: StoreId,
        last: Option<ReplicaRef>,
        limit: usize,
    ) -> Result<Vec<CondemnedReplica>, Error> {
        let last = last.map(|last| space::condemned(store, &last.digest, last.replica));
        let rows = self.rows.list(&space::condemned_prefix(store), last, limit)?;
        let entry = |((digest, replica), CondemnedRow(index))| CondemnedReplica { digest, replica, index };
        Ok(rows.into_iter().map(entry).collect())
    }

    pub fn is_condemned(&self, store: StoreId, file: ReplicaRef) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&space::condemned(store, &file.digest, file.replica))?)
    }

    pub fn remaining_replicas(&self, digest: &Digest, without: StoreId) -> Result<RemainingReplicas, Error> {
        Ok(RemainingReplicas::read(&self.rows, digest, without)?)
    }

    /// False if `apply` would ignore a member's first replica of the blob, or condemn it immediately.
    pub fn accepts_replica(&self, member: MemberId, digest: &Digest) -> Result<bool, Error> {
        let is_shared = |holder: &Holder| holder.member == member && holder.access == ReplicaAccess::Shared;
        if self.holders(digest)?.iter().any(is_shared) {
            return Ok(false);
        }
        Ok(self.rows.is_level_active(SAFETY_LEVEL)?
            || self.is_target(member, digest)?
            || !is_released_by_rows(&self.rows, digest)?)
    }

    /// Lists each member with each of its stores, or with `None` if it has no store.
    pub fn stores_by_member(&self) -> Result<Vec<(MemberId, Option<StoreId>)>, Error> {
        let mut stores: Vec<_> = self.stores()?.iter().map(|store| (store.member, Some(store.id))).collect();
        for (member, _) in self.rows.members()? {
            if stores.iter().all(|(other, _)| *other != member) {
                stores.push((member, None));
            }
        }
        Ok(stores)
    }

    /// Lists up to `limit` blobs, starting at `first` as a decommission step does.
    pub fn blobs_from(&self, first: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, Blob)>, Error> {
        Ok(self.rows.blob_rows_from(first, limit)?)
    }
}

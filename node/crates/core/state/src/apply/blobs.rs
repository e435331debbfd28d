//! Applies store reports about uploaded blobs and about stored, lost and deleted replicas.

use domain::event::Kind;
use domain::{Blake3Root, Digest, ReplicaId, RepositoryName};

use super::replicas::BlobInfo;
use super::{ApplyContext, ApplyError, ApplyResult, check_limit};
use crate::command::{ReplicaRef, StoreClaim};
use crate::outcome::{InvalidCommand, LimitKind, Outcome};
use crate::rows::{Blob, EventData, Holder, ReplicaAccess};
use crate::table::cluster::StoreRow;
use crate::table::read::ReadState;
use crate::table::{Error, space};

impl ApplyContext<'_> {
    pub(super) fn record_blob(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        (size, root): (u64, Blake3Root),
        claim: StoreClaim,
        replica: ReplicaId,
        is_repair: bool,
    ) -> ApplyResult {
        let store = self.check_claim(claim)?;
        let before = self.state.blob(digest)?;
        if let Some(blob) = &before
            && (blob.size != size || blob.root != root)
        {
            return Err(InvalidCommand::BlobMismatch(*digest).into());
        }
        if !self.is_scan_document() {
            self.check_blob_quota(repository, digest, size)?;
        }
        if self.state.contains_key(&space::condemned(claim.store, digest, replica))? {
            if self.legacy.is_some() || self.state.holder_row(digest, claim.store)?.is_none() {
                return Err(InvalidCommand::Condemned { digest: *digest, replica }.into());
            }
            // This is a retry, and a later push has replaced its replica. The newer replica serves both pushes.
            self.record_upload(repository, digest)?;
            return Ok(Outcome::Done);
        }
        if before.is_none() {
            let blob = Blob { size, root, references: 0, unreferenced_since_ms: Some(self.now_ms()) };
            self.write_blob(digest, None, Some(&blob))?;
        }
        let blob = BlobInfo { digest, size, is_counted: before.is_some() };
        if is_repair && blob.is_counted {
            // Add the entry first: a new entry releases replicas outside its placement, and must not release this one.
            self.record_upload(repository, digest)?;
            self.add_replica(claim.store, store.member, blob, replica)?;
            self.schedule_replication(blob, |_| true)?;
            return Ok(Outcome::Done);
        }
        self.add_replica(claim.store, store.member, blob, replica)?;
        // Do not wait for backfill cursors. A pushed blob starts replicating immediately.
        self.schedule_replication(blob, |_| true)?;
        self.record_upload(repository, digest)?;
        self.handle_surplus_replicas(blob)?;
        Ok(Outcome::Done)
    }

    fn record_upload(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        if self.is_scan_document() {
            return self.place_scan_document(repository, digest);
        }
        self.add_blob_entry(repository, digest)
    }

    /// Checks the size and the sender of a report, and returns the sender's store.
    pub(super) fn check_report(&self, claim: StoreClaim, replicas: &[ReplicaRef]) -> Result<StoreRow, ApplyError> {
        check_limit(LimitKind::Replicas, replicas.len(), self.rules.report_replicas_max)?;
        self.check_claim(claim)
    }

    pub(super) fn record_stored_replicas(&mut self, claim: StoreClaim, replicas: &[ReplicaRef]) -> ApplyResult {
        let store = self.check_report(claim, replicas)?;
        for ReplicaRef { digest, replica } in replicas {
            // A report never creates a blob. The node cleans up files that have no blob row.
            let Some(blob) = self.state.blob(digest)? else { continue };
            if self.state.contains_key(&space::condemned(claim.store, digest, *replica))? {
                continue;
            }
            let blob = BlobInfo { digest, size: blob.size, is_counted: true };
            let is_in_shared_bucket =
                |holder: &Holder| holder.member == store.member && holder.access == ReplicaAccess::Shared;
            let holders = self.state.holders(digest)?;
            if holders.iter().any(is_in_shared_bucket) && self.state.holder_row(digest, claim.store)?.is_none() {
                // Another member already stored the blob in the shared bucket. The node deletes the unrecorded
                // duplicate.
                self.cancel_shared_fetches(blob)?;
                continue;
            }
            self.add_replica(claim.store, store.member, blob, *replica)?;
            if self.legacy.is_none() {
                self.schedule_replication(blob, |_| false)?;
            } else if holders.is_empty() {
                self.schedule_replication(blob, |_| true)?;
            }
            self.handle_surplus_replicas(blob)?;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn record_recovered_replicas(&mut self, claim: StoreClaim, replicas: &[ReplicaRef]) -> ApplyResult {
        self.check_report(claim, replicas)?;
        for replica in replicas {
            if self.state.holders(&replica.digest)?.is_empty() {
                self.record_stored_replicas(claim, std::slice::from_ref(replica))?;
            }
        }
        Ok(Outcome::Done)
    }

    pub(super) fn record_lost_replicas(&mut self, claim: StoreClaim, replicas: &[ReplicaRef]) -> ApplyResult {
        let store = self.check_report(claim, replicas)?;
        let region = self.require_member(store.member)?.region_name();
        for ReplicaRef { digest, replica } in replicas {
            let readers = self.state.holders(digest)?;
            // Any member that shares the bucket may report the loss of a replica in a closed store.
            let matches_report = |reader: &&Holder| {
                reader.replica == *replica
                    && reader.member == store.member
                    && matches!(reader.access, ReplicaAccess::Local | ReplicaAccess::Orphaned)
            };
            // Ignore the report if a newer replica has replaced this one.
            let Some(affected_store) = readers.iter().find(matches_report).map(|reader| reader.store) else { continue };
            let Some(blob) = self.state.blob(digest)? else { continue };
            self.remove_replica(affected_store, digest, blob.size)?;
            let event = EventData::for_name(Kind::CopyDamaged, &region);
            self.events.push(EventData { digest: Some(*digest), size: Some(blob.size), ..event });
            for reader in readers.iter().filter(|reader| reader.store == affected_store) {
                let is_counted = reader.access != ReplicaAccess::Local;
                self.handle_replica_loss(reader, BlobInfo { digest, size: blob.size, is_counted })?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Updates the backlog of a member that could read the lost replica. Its backfill already counts the blob, unless
    /// the replica was in the member's own store.
    fn handle_replica_loss(&mut self, Holder { member, access, .. }: &Holder, blob: BlobInfo<'_>) -> Result<(), Error> {
        let holders = self.state.holders(blob.digest)?;
        let is_replicating = self.state.member(*member)?.is_some_and(|row| Self::is_replicating(row.state));
        if !is_replicating || holders.iter().any(|holder| holder.is_local_to(*member)) {
            return Ok(());
        }
        if holders.iter().all(|holder| holder.member != *member)
            && self.state.target_members(blob.digest)?.includes(*member)
        {
            self.add_to_backlog(*member, blob)?;
        } else if *access == ReplicaAccess::Local {
            self.increment_backfill(*member, blob)?;
        }
        Ok(())
    }

    pub(super) fn record_deleted_replicas(&mut self, claim: StoreClaim, replicas: &[ReplicaRef]) -> ApplyResult {
        self.check_report(claim, replicas)?;
        for ReplicaRef { digest, replica } in replicas {
            self.state.delete(space::condemned(claim.store, digest, *replica))?;
        }
        Ok(Outcome::Done)
    }
}

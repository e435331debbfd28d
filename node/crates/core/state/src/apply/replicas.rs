//! Tracks which stores hold a blob and which members *want* it (have it in their backlog), and the derived counters.
//!
//! Invariants:
//! 1. `Held` is the inverse index of `Holders`.
//! 2. A member never wants a blob that one of its open stores holds.
//! 3. A backfilling member's `remaining` counts the blobs after its cursor that it neither holds nor wants. It stays at
//!    least 1 until the cursor passes the last blob, so it can be one too high.
//! 4. Every target member (see `placement`) holds or wants each blob in an open store, once its backfill has passed
//!    that blob. Only pushed blobs enter the backlog ahead of the cursor.
//!
//! Members that share a bucket read each other's replicas and do not fetch duplicates. Backfill counters ignore
//! sharing: they treat a blob as held only if it is in the member's own store.
//!
//! Reopening a lost store restores all of its replicas together and restarts the member's backfill. The replicas count
//! immediately. The backlog invariants hold for each of them once that backfill has passed it and updated all members.

use domain::{Digest, MemberId, ReplicaId, StoreId};

use super::ApplyContext;
use crate::level::{PLACEMENT_LEVEL, SAFETY_LEVEL};
use crate::rows::{Blob, MemberState, ReplicaAccess};
use crate::table::Error;
use crate::table::cluster::{BlobTotals, MemberCounters};
use crate::table::content::{CondemnedRow, HeldRow, HolderRow, WantedRow};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// The details of a blob that replica bookkeeping needs.
#[derive(Clone, Copy)]
pub(super) struct BlobInfo<'a> {
    pub(super) digest: &'a Digest,
    pub(super) size: u64,
    /// True if backfill counters already include the blob, which they do if it existed before this command.
    pub(super) is_counted: bool,
}

impl ApplyContext<'_> {
    /// True if an open store of the member holds the blob.
    pub(super) fn member_holds(&self, member: MemberId, digest: &Digest) -> Result<bool, Error> {
        Ok(self.state.holders(digest)?.iter().any(|holder| holder.is_local_to(member)))
    }

    /// Removes the blob from the backlogs of members that can read it from a shared bucket.
    pub(super) fn cancel_shared_fetches(&mut self, blob: BlobInfo<'_>) -> Result<(), Error> {
        for holder in self.state.holders(blob.digest)? {
            if holder.access == ReplicaAccess::Shared
                && (self.remove_from_backlog(holder.member, blob.digest)? || !blob.is_counted)
            {
                self.increment_backfill(holder.member, blob)?;
            }
        }
        Ok(())
    }

    /// True if a member in this state fetches replicas.
    pub(super) fn is_replicating(state: MemberState) -> bool {
        matches!(state, MemberState::Ready | MemberState::Backfilling)
    }

    /// True if the member is backfilling and its cursor has not reached the digest.
    fn is_ahead_of_cursor(state: MemberState, counters: &MemberCounters, digest: &Digest) -> bool {
        state == MemberState::Backfilling && counters.cursor.is_none_or(|cursor| *digest > cursor)
    }

    /// Records a replica in an open store and condemns any older replica there. Removes the blob from the member's
    /// backlog. The caller updates the other members' backlogs.
    pub(super) fn add_replica(
        &mut self,
        store: StoreId,
        member: MemberId,
        blob: BlobInfo<'_>,
        replica: ReplicaId,
    ) -> Result<(), Error> {
        let BlobInfo { digest, size, is_counted } = blob;
        let held_before = self.member_holds(member, digest)?;
        match self.state.holder_row(digest, store)? {
            Some(older) if older.replica == replica => {}
            older => {
                if let Some(older) = older {
                    let key = space::condemned(store, digest, older.replica);
                    self.state.put(key, &CondemnedRow(self.index))?;
                } else {
                    self.state.update(space::store_counters(store), |totals: &mut BlobTotals| totals.add(size))?;
                }
                let since_ms = self.now_ms();
                self.state.put(space::holder(digest, store), &HolderRow { replica, since_ms })?;
                self.state.put(space::held(store, digest), &HeldRow(replica))?;
            }
        }
        if !self.remove_from_backlog(member, digest)? && !held_before && is_counted {
            self.decrement_backfill(member, digest, size)?;
        }
        self.cancel_shared_fetches(blob)?;
        self.rewind_decommission(digest)
    }

    /// Adds the blob to the backlog of every target member that lacks it, and returns the number of rows added. A
    /// backfill may have skipped the blob while it had no replica.
    ///
    /// Skips a member whose backfill has yet to reach the blob, unless `is_urgent` returns true for it.
    pub(super) fn schedule_replication(
        &mut self,
        blob: BlobInfo<'_>,
        is_urgent: impl Fn(MemberId) -> bool,
    ) -> Result<usize, Error> {
        let holders = self.state.holders(blob.digest)?;
        let targets = self.state.target_members(blob.digest)?;
        let mut rows_added = 0;
        for (member, row) in self.state.members()? {
            let is_missing = holders.iter().all(|holder| holder.member != member);
            if !Self::is_replicating(row.state) || !is_missing || !targets.includes(member) {
                continue;
            }
            let counters = self.state.member_counters(member)?;
            let awaits_backfill =
                counters.remaining.blobs > 0 && Self::is_ahead_of_cursor(row.state, &counters, blob.digest);
            if !awaits_backfill || is_urgent(member) {
                rows_added += usize::from(self.add_to_backlog(member, blob)?);
            }
        }
        Ok(rows_added)
    }

    /// Deletes a store's holder row and updates its counters.
    pub(super) fn remove_replica(&mut self, store: StoreId, digest: &Digest, size: u64) -> Result<(), Error> {
        self.state.delete(space::holder(digest, store))?;
        self.state.delete(space::held(store, digest))?;
        self.unmark_surplus(store, digest)?;
        self.state.update(space::store_counters(store), |totals: &mut BlobTotals| totals.subtract(size))?;
        self.rewind_decommission(digest)
    }

    /// Adds a backlog row, or returns false if it exists. The member must not hold the blob.
    pub(super) fn add_to_backlog(&mut self, member: MemberId, blob: BlobInfo<'_>) -> Result<bool, Error> {
        let BlobInfo { digest, size, is_counted } = blob;
        if self.state.is_wanted(member, digest)? {
            return Ok(false);
        }
        let since_ms = self.now_ms();
        self.state.put(space::wanted(member, digest), &WantedRow { size, since_ms })?;
        self.state.update(space::member_counters(member), |row: &mut MemberCounters| row.wanted.add(size))?;
        if is_counted {
            self.decrement_backfill(member, digest, size)?;
        }
        Ok(true)
    }

    /// Removes a backlog row. Returns true if it existed.
    pub(super) fn remove_from_backlog(&mut self, member: MemberId, digest: &Digest) -> Result<bool, Error> {
        let key = space::wanted(member, digest);
        let Some(WantedRow { size, since_ms: _ }) = self.state.row(&key)? else { return Ok(false) };
        self.state.delete(key)?;
        self.state.update(space::member_counters(member), |row: &mut MemberCounters| row.wanted.subtract(size))?;
        Ok(true)
    }

    /// Subtracts the blob from the member's remaining backfill work, if it is ahead of the cursor.
    pub(super) fn decrement_backfill(&mut self, member: MemberId, digest: &Digest, size: u64) -> Result<(), Error> {
        let Some(row) = self.state.member(member)? else { return Ok(()) };
        let mut counters = self.state.member_counters(member)?;
        if Self::is_ahead_of_cursor(row.state, &counters, digest) {
            counters.remaining.subtract_leaving_one(size);
            self.state.put(space::member_counters(member), &counters)?;
        }
        Ok(())
    }

    /// Adds the blob to the member's remaining backfill work, if it is ahead of the cursor. Call this when the member
    /// neither holds nor wants the blob any more.
    pub(super) fn increment_backfill(&mut self, member: MemberId, blob: BlobInfo<'_>) -> Result<(), Error> {
        let Some(row) = self.state.member(member)? else { return Ok(()) };
        let mut counters = self.state.member_counters(member)?;
        if !Self::is_ahead_of_cursor(row.state, &counters, blob.digest) {
            return Ok(());
        }
        // After a store has reopened, its member can both hold and want a blob, and may have lost only one of these.
        if self.meta.format_level >= SAFETY_LEVEL
            && (self.member_holds(member, blob.digest)? || self.state.is_wanted(member, blob.digest)?)
        {
            return Ok(());
        }
        counters.remaining.add(blob.size);
        self.state.put(space::member_counters(member), &counters)
    }

    /// Deletes a blob, removes it from all backlogs and condemns its replicas.
    pub(super) fn condemn(&mut self, digest: &Digest, blob: &Blob) -> Result<(), Error> {
        let holders = self.state.holders(digest)?;
        for (member, _) in self.state.members()? {
            if !self.remove_from_backlog(member, digest)? && !holders.iter().any(|holder| holder.is_local_to(member)) {
                self.decrement_backfill(member, digest, blob.size)?;
            }
        }
        for (store, holder) in self.state.holder_rows(digest)? {
            self.remove_replica(store, digest, blob.size)?;
            // Include lost stores: if one reopens, it must delete the replica.
            if self.state.store(store)?.is_some() {
                let key = space::condemned(store, digest, holder.replica);
                self.state.put(key, &CondemnedRow(self.index))?;
            }
        }
        if self.meta.format_level >= PLACEMENT_LEVEL {
            self.state.delete(space::blob_placement(digest))?;
        }
        self.clear_blob_owner(digest, blob.size)?;
        self.write_blob(digest, Some(blob), None)
    }

    /// All blob rows are written here, to keep the idle blob index and the totals consistent.
    pub(super) fn write_blob(
        &mut self,
        digest: &Digest,
        before: Option<&Blob>,
        after: Option<&Blob>,
    ) -> Result<(), Error> {
        let since = |blob: Option<&Blob>| blob.and_then(|blob| blob.unreferenced_since_ms);
        if since(before) != since(after) {
            if let Some(since_ms) = since(before) {
                self.state.delete(space::idle_blob(since_ms, digest))?;
            }
            if let Some(since_ms) = since(after) {
                self.state.put(space::idle_blob(since_ms, digest), &crate::table::cluster::Marker)?;
            }
        }
        let key = space::root(Space::Totals);
        match (before, after) {
            (None, Some(blob)) => self.state.update(key, |totals: &mut BlobTotals| totals.add(blob.size))?,
            (Some(blob), None) => self.state.update(key, |totals: &mut BlobTotals| totals.subtract(blob.size))?,
            (None, None) | (Some(_), Some(_)) => {}
        }
        self.state.set(space::blob(digest), after)
    }
}

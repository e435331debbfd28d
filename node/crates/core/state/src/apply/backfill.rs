//! Backfills a member: a cursor scans all blobs and adds the missing ones to the backlog. Each command handles one
//! page, so its cost does not grow with the registry.

use domain::{Digest, MemberId};

use super::replicas::BlobInfo;
use super::{ApplyContext, ApplyResult, require};
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{Blob, MemberState};
use crate::table::cluster::{BlobTotals, MemberCounters};
use crate::table::read::ReadState;
use crate::table::{Error, space};

impl ApplyContext<'_> {
    /// Starts the scan from the first blob. The member is not ready until the backfill completes.
    ///
    /// The `remaining` counter is exact, with two exceptions. It stays at least 1 until the cursor reaches the end. It
    /// is an upper bound if the member holds blobs and its backlog is too large for one command to read.
    pub(super) fn restart_backfill(&mut self, member: MemberId, has_reopened_store: bool) -> Result<(), Error> {
        let Some(mut row) = self.state.member(member)? else { return Ok(()) };
        if row.state == MemberState::Ready {
            self.set_rebuilding(member, true)?;
        }
        row.state = MemberState::Backfilling;
        self.state.put(space::member(member), &row)?;
        self.start_tag_scan(member)?;
        let mut held = BlobTotals::default();
        for (id, store) in self.state.stores()? {
            if store.member == member && store.open {
                let totals = self.state.store_counters(id)?;
                held = BlobTotals { blobs: held.blobs + totals.blobs, bytes: held.bytes + totals.bytes };
            }
        }
        let total = self.state.totals()?;
        let wanted = self.state.member_counters(member)?.wanted;
        let overlap = self.count_held_and_wanted(member, held, wanted, has_reopened_store)?;
        let remaining = BlobTotals {
            blobs: (total.blobs + overlap.blobs).saturating_sub(held.blobs + wanted.blobs).max(total.blobs.min(1)),
            bytes: (total.bytes + overlap.bytes).saturating_sub(held.bytes + wanted.bytes),
        };
        let counters = MemberCounters { wanted, cursor: None, remaining, total: remaining };
        self.state.put(space::member_counters(member), &counters)
    }

    /// Counts the blobs that the member both holds and wants, which happens when a lost store reopens. Returns an upper
    /// bound if the backlog is too large to read.
    fn count_held_and_wanted(
        &self,
        member: MemberId,
        held: BlobTotals,
        wanted: BlobTotals,
        has_reopened_store: bool,
    ) -> Result<BlobTotals, Error> {
        let upper_bound = BlobTotals { blobs: held.blobs.min(wanted.blobs), bytes: held.bytes.min(wanted.bytes) };
        if self.legacy.is_some() {
            return Ok(if has_reopened_store { upper_bound } else { BlobTotals::default() });
        }
        let limit = self.rules.command_rows_max;
        if upper_bound.blobs == 0 || wanted.blobs > limit as u64 {
            return Ok(upper_bound);
        }
        let mut overlap = BlobTotals::default();
        for row in self.state.wanted_rows(member, None, limit)? {
            if self.member_holds(member, &row.digest)? {
                overlap.add(row.size);
            }
        }
        Ok(overlap)
    }

    /// Processes one blob for a member's backfill. Returns the number of backlog rows added.
    ///
    /// This also updates the other members' backlogs. Their backfills skipped blobs whose only replica was in a lost
    /// store, and that store may have reopened.
    fn backfill_blob(&mut self, member: MemberId, blob: BlobInfo<'_>) -> Result<usize, Error> {
        let BlobInfo { digest, size, is_counted: _ } = blob;
        let holders = self.state.holders(digest)?;
        if holders.is_empty() {
            // No store can supply the blob, so a backlog row would only take up the fetch window.
            if !self.state.is_wanted(member, digest)? {
                self.decrement_backfill(member, digest, size)?;
            }
            return Ok(0);
        }
        self.cancel_shared_fetches(blob)?;
        for holder in holders.iter().filter(|holder| holder.member == member) {
            // A merge can make a surplus replica useful again.
            if self.state.contains_key(&space::surplus(holder.store, digest))? {
                self.mark_surplus_replicas(digest)?;
            }
        }
        if holders.iter().any(|holder| holder.is_local_to(member)) {
            // The blob may have entered the backlog before the store that holds it reopened.
            self.remove_from_backlog(member, digest)?;
        } else if !self.state.is_wanted(member, digest)?
            && (holders.iter().any(|holder| holder.member == member)
                || !self.state.target_members(digest)?.includes(member))
        {
            self.decrement_backfill(member, digest, size)?;
        }
        self.schedule_replication(blob, |other| other == member)
    }

    pub(super) fn advance_backfill(&mut self, member: MemberId, from: Option<&Digest>) -> ApplyResult {
        let row = self.require_member(member)?;
        require(row.state == MemberState::Backfilling, InvalidCommand::NotBackfilling(member))?;
        let counters = self.state.member_counters(member)?;
        require(counters.cursor.as_ref() == from, InvalidCommand::StaleCursor(member))?;
        if self.legacy.is_some() {
            return self.advance_legacy_backfill(member, from);
        }
        // There is no limit on the backlog here. The member's node throttles the scan, because it knows which blobs it
        // can fetch.
        let limit = self.rules.command_rows_max;
        let page = self.state.blob_rows(from, limit)?;
        let (mut rows_added, mut scanned) = (0, 0);
        for (digest, blob) in &page {
            if rows_added >= limit {
                break;
            }
            rows_added += self.backfill_blob(member, BlobInfo { digest, size: blob.size, is_counted: true })?;
            scanned += 1;
        }
        self.end_backfill_step(member, &page[..scanned], scanned < limit && scanned == page.len())
    }

    /// Moves the cursor past the `scanned` blobs. After the last step, no work remains.
    pub(super) fn end_backfill_step(
        &mut self,
        member: MemberId,
        scanned: &[(Digest, Blob)],
        is_last: bool,
    ) -> ApplyResult {
        let mut counters = self.state.member_counters(member)?;
        counters.cursor = scanned.last().map(|(digest, _)| *digest).or(counters.cursor);
        if is_last {
            counters.remaining = BlobTotals::default();
        }
        self.state.put(space::member_counters(member), &counters)?;
        Ok(Outcome::Done)
    }
}

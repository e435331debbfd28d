//! Placement: determines which regions store each blob.
//!
//! A blob's *target regions* are the union of the placements of its entries. One entry without a region list targets
//! all regions. Their members, except witnesses, are the *target members*.
//!
//! Invariants:
//! - While a blob has entries, its `BlobPlacementRow` counts those with a region list.
//! - A member outside the target regions never wants the blob, and its replica is surplus (see `surplus`).
//!
//! Changing a prefix's placement starts a move: later commands advance a cursor over the entries. An entry keeps its
//! old placement until the cursor reaches it.

use std::collections::BTreeMap;
use std::ops::Bound;

use domain::{Digest, Durability, RepositoryName};
use kv::database::{Entry, prefix_end};

use super::durability::check_policies_satisfiable;
use super::replicas::BlobInfo;
use super::{ApplyContext, ApplyError, ApplyResult, require};
use crate::level::{PLACEMENT_LEVEL, SAFETY_LEVEL};
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{Blob, BlobEntry, Placement, PlacementMove, Policy, first_member_of};
use crate::table::Error;
use crate::table::placement::BlobPlacementRow;
use crate::table::read::{Direction, ReadState, decode, parse_key};
use crate::table::space::{self, KeyBuilder, Space};

/// Row budget for moving one entry. Covers its placement row and the backlog, counter and holder rows of several
/// members.
const ROWS_PER_ENTRY: u64 = 64;
/// Number of blob entries moved by the command that sets the placement.
const INITIAL_MOVE_ENTRIES: usize = 8;

impl ApplyContext<'_> {
    /// Updates a blob's target regions after an entry is added or removed.
    ///
    /// Removing the last entry changes nothing. The replicas stay until the blob is garbage collected or gets an entry
    /// again.
    pub(super) fn update_blob_placement(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        before: &Blob,
        after: &Blob,
    ) -> Result<(), Error> {
        if self.meta.format_level < PLACEMENT_LEVEL {
            return Ok(());
        }
        let placement = self.state.placement_of_entry(repository, digest)?;
        let entry_counts: Option<BlobPlacementRow> = self.state.row(&space::blob_placement(digest))?;
        if entry_counts.is_none() && placement == Placement::Everywhere {
            return Ok(());
        }
        let is_added = after.references > before.references;
        let mut row = entry_counts.filter(|_| before.references > 0).unwrap_or_default();
        if is_added {
            row.add(&placement);
        } else if after.references > 0 {
            row.subtract(&placement);
        } else {
            return Ok(());
        }
        self.set_target_regions(BlobInfo { digest, size: after.size, is_counted: true }, &row)
    }

    /// Stores a blob's new target regions, and updates backlogs and replicas to match.
    fn set_target_regions(&mut self, blob: BlobInfo<'_>, entry_counts: &BlobPlacementRow) -> Result<(), Error> {
        self.state.set(space::blob_placement(blob.digest), (entry_counts.blob_entries > 0).then_some(entry_counts))?;
        self.schedule_replication(blob, |_| true)?;
        let targets = self.state.target_members(blob.digest)?;
        for (member, _) in self.state.members()? {
            if !targets.includes(member) && self.remove_from_backlog(member, blob.digest)? {
                self.increment_backfill(member, blob)?;
            }
        }
        if self.meta.format_level >= SAFETY_LEVEL {
            return self.mark_surplus_replicas(blob.digest);
        }
        self.handle_surplus_replicas(blob)
    }

    /// Sets a prefix's placement and moves the first entries immediately, which completes the move for small prefixes.
    pub(super) fn set_placement(&mut self, prefix: &str, placement: &Placement) -> Result<(), Error> {
        let (_, before) = self.state.effective_placement(prefix)?;
        self.state.put(space::placement(prefix), placement)?;
        if before != *placement {
            self.move_blob_entries(
                PlacementMove { prefix: prefix.to_owned(), before, last: None },
                INITIAL_MOVE_ENTRIES,
            )?;
        }
        Ok(())
    }

    /// Refuses a placement that cannot be satisfied, or any placement while another move is in progress.
    /// `durability` is a new durability that the same command sets.
    pub(super) fn check_placement(
        &self,
        prefix: &str,
        placement: &Placement,
        durability: Option<Durability>,
    ) -> Result<(), ApplyError> {
        if let Some(PlacementMove { prefix, .. }) = self.state.placement_move()? {
            return Err(InvalidCommand::MoveInProgress { prefix }.into());
        }
        let Placement::Regions(listed) = placement else { return Ok(()) };
        // A parent's placement can still list regions that have left.
        let parent = Policy::prefixes(prefix).nth(1).filter(|_| self.meta.format_level >= SAFETY_LEVEL);
        let parent = parent.map(|parent| self.state.effective_placement(parent)).transpose()?;
        let is_inherited = parent.is_some_and(|(_, inherited)| inherited == *placement);
        for region in listed.iter().filter(|_| !is_inherited) {
            self.require_staying_region(*region)?;
            let first = first_member_of(*region);
            require(!self.state.is_witness(first)?, InvalidCommand::WitnessConflict(first))?;
        }
        check_policies_satisfiable(self.state, Some((prefix, placement)), durability.map(|new| (prefix, new)), None)
    }

    /// Moves the next page of blob entries. The move completes with the last entry.
    pub(super) fn advance_placement_move(&mut self, from: Option<&(RepositoryName, Digest)>) -> ApplyResult {
        let placement_move = self.state.placement_move()?.filter(|placement_move| placement_move.last.as_ref() == from);
        self.move_blob_entries(
            placement_move.ok_or(InvalidCommand::StaleMoveCursor)?,
            self.rules.command_rows_max / 4,
        )?;
        Ok(Outcome::Done)
    }

    fn move_blob_entries(&mut self, mut placement_move: PlacementMove, entries_max: usize) -> Result<(), Error> {
        let changes_before = self.state.changes();
        let rows_max = self.rules.command_rows_max as u64;
        let page = self.next_entries_to_move(&placement_move, entries_max)?;
        let is_last = page.len() < entries_max;
        let (_, placement) = self.state.effective_placement(&placement_move.prefix)?;
        let mut scanned = 0;
        for (repository, digest, blob_entries) in &page {
            if self.state.changes() - changes_before + ROWS_PER_ENTRY > rows_max {
                break;
            }
            scanned += 1;
            // Skip entries under a longer prefix that has its own placement.
            if self.state.effective_placement(repository.as_str())?.0 == placement_move.prefix {
                (0..*blob_entries)
                    .try_for_each(|_| self.move_blob_entry(digest, &placement_move.before, &placement))?;
            }
        }
        if let Some((repository, digest, _)) = page.get(..scanned).and_then(<[_]>::last) {
            placement_move.last = Some((repository.clone(), *digest));
        }
        if is_last && scanned == page.len() {
            self.state.delete(space::root(Space::PlacementMove))
        } else {
            self.state.put(space::root(Space::PlacementMove), &placement_move)
        }
    }

    fn move_blob_entry(&mut self, digest: &Digest, from: &Placement, to: &Placement) -> Result<(), Error> {
        let Some(blob) = self.state.blob(digest)? else { return Ok(()) };
        let entry_counts: Option<BlobPlacementRow> = self.state.row(&space::blob_placement(digest))?;
        let mut row = entry_counts.unwrap_or_default();
        row.subtract(from);
        row.add(to);
        self.set_target_regions(BlobInfo { digest, size: blob.size, is_counted: true }, &row)
    }

    /// Returns the next blobs under the moving prefix, in key order, with their number of entries. A repository
    /// can have an entry, a trash blob entry and a scan entry for one blob.
    fn next_entries_to_move(
        &self,
        placement_move: &PlacementMove,
        limit: usize,
    ) -> Result<Vec<(RepositoryName, Digest, u8)>, Error> {
        let mut counts: BTreeMap<Vec<u8>, u8> = BTreeMap::new();
        for space in [Space::BlobEntries, Space::TrashBlobEntries, Space::ScanBlobEntries] {
            for (mut key, value) in self.next_entry_rows(space, placement_move, limit)? {
                let is_present = space != Space::BlobEntries || decode::<BlobEntry>(&key, &value)?.present;
                key[0] = Space::BlobEntries as u8;
                *counts.entry(key).or_default() += u8::from(is_present);
            }
        }
        let page = counts.into_iter().take(limit);
        page.map(|(key, count)| parse_key(&key, 1).map(|(repository, digest)| (repository, digest, count))).collect()
    }

    fn next_entry_rows(&self, space: Space, placement_move: &PlacementMove, limit: usize) -> Result<Vec<Entry>, Error> {
        let PlacementMove { prefix, before: _, last } = placement_move;
        let blob_entries = space::root(space);
        let key_prefix = |end: &[u8]| [&blob_entries[..], prefix.as_bytes(), end].concat();
        // Scan the repository `team` and then `team/` separately, because names such as `team-b` sort between them.
        let ranges =
            if prefix.is_empty() { vec![blob_entries.clone()] } else { vec![key_prefix(&[0]), key_prefix(b"/")] };
        let after = last.as_ref().map(|(name, digest)| KeyBuilder::new(space).repository(name).digest(digest).build());
        let mut page = Vec::new();
        for range in ranges {
            let end = prefix_end(&range);
            let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let lower = match &after {
                Some(after) if *after >= range => Bound::Excluded(&after[..]),
                _ => Bound::Included(&range[..]),
            };
            if end.as_ref().is_some_and(|end| after.as_ref().is_some_and(|after| after >= end)) {
                continue;
            }
            page.extend(self.state.entries(lower, upper, Direction::Ascending, limit - page.len())?);
        }
        Ok(page)
    }
}

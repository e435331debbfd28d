//! Garbage collection: deletes unreferenced blob entries and blobs after the grace period.

use std::ops::Bound;

use domain::injected::{Bug, is_active};
use domain::{Digest, RepositoryName};

use super::{ApplyContext, ApplyResult, deleted_blobs};
use crate::outcome::Outcome;
use crate::rows::RemovedItem;
use crate::table::content::DeletedTagRow;
use crate::table::read::{Direction, ReadState, decode, parse_key};
use crate::table::remote::ReadRemotes as _;
use crate::table::space::{self, KeyBuilder, Space};
use crate::table::{Batch, Error};

impl ApplyContext<'_> {
    /// Rechecks each candidate and deletes it if it is still unreferenced, and surplus or past the grace period.
    /// Candidates beyond the per-command row limit are left for the next command.
    pub(super) fn collect_garbage(
        &mut self,
        blob_entries: &[(RepositoryName, Digest)],
        blobs: &[Digest],
    ) -> ApplyResult {
        let changes_before = self.state.changes();
        let mut removed = Vec::new();
        let (now_ms, grace_ms) = (self.now_ms(), if is_active(Bug::CollectAtOnce) { 0 } else { self.meta.gc_grace_ms });
        let grace_ms = self.legacy.map_or(grace_ms, |legacy| legacy.grace_ms);
        let is_past_grace =
            |since_ms: Option<u64>| since_ms.is_some_and(|since| since.saturating_add(grace_ms) <= now_ms);
        for (repository, digest) in blob_entries {
            if self.state.changes() - changes_before >= self.rules.command_rows_max as u64 {
                break;
            }
            let Some(entry) = self.state.blob_entry(repository, digest)? else { continue };
            if entry.references > 0 || !is_past_grace(entry.unreferenced_since_ms) {
                continue;
            }
            self.write_blob_entry(repository, digest, Some(&entry), None)?;
            removed.push(RemovedItem::BlobEntry(repository.clone(), *digest));
            // The entry has already waited out the grace period, so the blob is deleted with its last entry.
            if let Some(blob) = self.state.blob(digest)?
                && blob.references == 0
                && (entry.present || is_past_grace(blob.unreferenced_since_ms))
            {
                self.condemn(digest, &blob)?;
                removed.push(RemovedItem::Blob(*digest, blob.size));
            }
        }
        for digest in blobs {
            if self.state.changes() - changes_before >= self.rules.command_rows_max as u64 {
                break;
            }
            let Some(blob) = self.state.blob(digest)?.filter(|blob| blob.references == 0) else { continue };
            if !is_past_grace(blob.unreferenced_since_ms) {
                if !deleted_blobs::is_surplus(self.state, digest)? {
                    continue;
                }
                // These entries would keep running pushes from using the blobs that remain.
                for repository in deleted_blobs::hidden_in(self.state, digest)? {
                    let entry = self.state.blob_entry(&repository, digest)?;
                    self.write_blob_entry(&repository, digest, entry.as_ref(), None)?;
                }
            }
            self.condemn(digest, &blob)?;
            removed.push(RemovedItem::Blob(*digest, blob.size));
        }
        self.record_removals(removed)?;
        self.prune_deleted_tags(changes_before)?;
        self.prune_permanent_deletions(changes_before + self.rules.command_rows_max as u64)?;
        Ok(Outcome::Done)
    }

    /// Deletes the history of tags that were deleted more than one grace period ago, oldest first.
    fn prune_deleted_tags(&mut self, changes_before: u64) -> Result<(), Error> {
        let age_ms = self.meta.gc_grace_ms.max(self.state.deleted_tag_ms_min()?);
        let Some(cutoff_ms) = self.now_ms().checked_sub(age_ms) else { return Ok(()) };
        let first = space::root(Space::DeletedTags);
        let end = KeyBuilder::new(Space::DeletedTags).u64(cutoff_ms.saturating_add(1)).build();
        let rows_changed = |state: &Batch| usize::try_from(state.changes() - changes_before).unwrap_or(usize::MAX);
        let rows_max = self.rules.command_rows_max;
        let expired =
            self.state.entries(Bound::Included(&first), Bound::Excluded(&end), Direction::Ascending, rows_max)?;
        for (key, value) in expired {
            let budget = rows_max.saturating_sub(rows_changed(self.state));
            if budget < 2 {
                break;
            }
            let (repository, tag) = parse_key(&key, end.len())?;
            let DeletedTagRow(deletion) = decode(&key, &value)?;
            let history = space::history_prefix(&repository, &tag);
            let newest = self.last_with_prefix(&history)?.map(|(key, _)| parse_key::<u64>(&key, history.len()));
            let is_last_change = newest.transpose()? == Some(deletion.0);
            if is_last_change && let Some(period_ms) = self.trash_period_of_tag(&repository, &tag)? {
                // A restored tag can still be rolled back, so check again when its trash entry has expired.
                let later = space::deleted_tag(self.now_ms() + period_ms, &repository, &tag);
                self.state.put(later, &DeletedTagRow(deletion))?;
            } else if is_last_change {
                let has_more = self.state.delete_prefix(&history, budget - 1)? == budget - 1;
                if has_more {
                    // The deletion is the last history row, so the next command resumes with this tag.
                    break;
                }
            }
            // If the tag was re-created, its history stays. A later deletion has its own index row.
            self.state.delete(key)?;
        }
        Ok(())
    }
}

//! Commands that the first release (cc11a46) applied differently. Smaller differences are branches on
//! `ApplyContext::legacy`.
//!
//! See [`crate::migrate`] for why these rules must not change.

use domain::{Digest, MemberId};

use super::replicas::BlobInfo;
use super::{ApplyContext, ApplyResult};
use crate::table::read::ReadState;

/// A legacy backfill pauses when the backlog holds this many blobs.
const BACKFILL_WINDOW: u64 = 10_000;

impl ApplyContext<'_> {
    /// Runs one legacy backfill step, which updates only its own member's backlog.
    pub(super) fn advance_legacy_backfill(&mut self, member: MemberId, from: Option<&Digest>) -> ApplyResult {
        let free = BACKFILL_WINDOW.saturating_sub(self.state.member_counters(member)?.wanted.blobs);
        let limit = self.rules.command_rows_max.min(usize::try_from(free).unwrap_or(usize::MAX));
        let page = self.state.blob_rows(from, limit)?;
        for (digest, blob) in &page {
            let holders = self.state.holders(digest)?;
            if holders.is_empty() {
                if !self.state.is_wanted(member, digest)? {
                    self.decrement_backfill(member, digest, blob.size)?;
                }
            } else if holders.iter().all(|holder| holder.member != member) {
                self.add_to_backlog(member, BlobInfo { digest, size: blob.size, is_counted: true })?;
            }
        }
        self.end_backfill_step(member, &page, page.len() < limit)
    }
}

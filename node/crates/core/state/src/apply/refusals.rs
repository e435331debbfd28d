//! Keeps the most recent refused pushes, so that a developer or a namespace's admin can read why a push failed (format
//! level 14 and later). The limits in this file are part of that level.
//!
//! From level 21, nodes also report refused pulls. Those of all anonymous clients count as one account's.

use domain::event::Position;

use super::{ApplyContext, ApplyError, check_limit};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::LimitKind;
use crate::rows::RefusedPush;
use crate::table::read::ReadState;
use crate::table::refusals::{
    RefusalCount, RefusalOrderRow, account_prefix, count_key, order_key, order_prefix, refusal_key,
};
use crate::table::{Error, space};

/// An account that keeps failing only evicts its own refusals.
const PER_ACCOUNT_MAX: usize = 20;
const TOTAL_MAX: u64 = 10_000;
/// In cluster time.
const AGE_MS_MAX: u64 = 7 * 86_400_000;
/// Expired refusals that one tick deletes.
const PRUNED_MAX: usize = 200;

impl RefusedPush {
    /// Refused pushes in one report.
    pub const BATCH_MAX: usize = 100;

    /// True if the two are attempts of the same push that failed for the same reason. The figures in a reason, such as
    /// the time to wait, may differ.
    pub fn is_repeat_of(&self, other: &RefusedPush) -> bool {
        let is_wording = |byte: &u8| !byte.is_ascii_digit();
        self.account == other.account
            && self.is_pull() == other.is_pull()
            && self.repository == other.repository
            && self.reference == other.reference
            && self.reason.bytes().filter(is_wording).eq(other.reason.bytes().filter(is_wording))
    }
}

impl ApplyContext<'_> {
    pub(super) fn record_refusals(&mut self, pushes: &[RefusedPush]) -> Result<(), ApplyError> {
        check_limit(LimitKind::RefusedPushes, pushes.len(), RefusedPush::BATCH_MAX)?;
        for (number, push) in (1..).zip(pushes) {
            if push.is_pull() && self.meta.format_level < SAFE_DEFAULTS_LEVEL {
                continue;
            }
            let is_anonymous_pull = push.is_pull() && push.account.is_empty();
            // The account may have been deleted since, and a later one of its name must not see this.
            if is_anonymous_pull || self.state.contains_key(&space::principal(&push.account))? {
                self.record_refusal(Position { revision: self.index, number }, push)?;
            }
        }
        Ok(())
    }

    fn record_refusal(&mut self, position: Position, push: &RefusedPush) -> Result<(), Error> {
        let reason = &push.reason[..push.reason.floor_char_boundary(RefusedPush::REASON_BYTES_MAX)];
        let mut row = RefusedPush { reason: reason.to_owned(), ..push.clone() };
        let earlier: Vec<(Position, RefusedPush)> = self.state.list(&account_prefix(&row.account), None, usize::MAX)?;
        if let Some((repeated, before)) = earlier.iter().find(|(_, before)| row.is_repeat_of(before)) {
            row.count = row.count.saturating_add(before.count);
            self.delete_refusal(&row.account, *repeated)?;
        } else if earlier.len() >= PER_ACCOUNT_MAX {
            self.delete_refusal(&row.account, earlier[0].0)?;
        } else if self.refusal_count()? >= TOTAL_MAX
            && let Some((oldest, order)) = self.oldest_refusals(1)?.pop()
        {
            self.delete_refusal(&order.account, oldest)?;
        }
        let order = RefusalOrderRow { account: row.account.clone(), repository: row.repository.clone() };
        self.state.put(order_key(position), &order)?;
        self.state.put(refusal_key(&row.account, position), &row)?;
        let count = self.refusal_count()? + 1;
        self.state.put(count_key(), &RefusalCount(count))
    }

    fn refusal_count(&self) -> Result<u64, Error> {
        Ok(self.state.row::<RefusalCount>(&count_key())?.unwrap_or_default().0)
    }

    fn oldest_refusals(&self, limit: usize) -> Result<Vec<(Position, RefusalOrderRow)>, Error> {
        self.state.list(&order_prefix(), None, limit)
    }

    fn delete_refusal(&mut self, account: &str, position: Position) -> Result<(), Error> {
        self.state.delete(refusal_key(account, position))?;
        self.state.delete(order_key(position))?;
        let count = RefusalCount(self.refusal_count()?.saturating_sub(1));
        self.state.set(count_key(), Some(&count).filter(|count| count.0 > 0))
    }

    /// Called when an account is deleted, so that a later account of its name does not see its refusals.
    pub(super) fn forget_refusals(&mut self, account: &str) -> Result<(), Error> {
        let positions: Vec<Position> = self.state.keys(&account_prefix(account), None, usize::MAX)?;
        positions.into_iter().try_for_each(|position| self.delete_refusal(account, position))
    }

    /// Deletes refusals that are older than the retention period.
    pub(super) fn prune_refusals(&mut self) -> Result<(), Error> {
        if self.refusal_count()? == 0 {
            return Ok(());
        }
        let cutoff = self.state.revision_older_than(self.now_ms(), AGE_MS_MAX)?;
        for (position, order) in self.oldest_refusals(PRUNED_MAX)? {
            if position.revision > cutoff {
                break;
            }
            self.delete_refusal(&order.account, position)?;
        }
        Ok(())
    }
}

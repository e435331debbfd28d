//! Sets, removes and expires exceptions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::{check_prefix, check_size, require};
use crate::apply::{ApplyContext, ApplyError, check_lifetime};
use crate::command::{NewException, ScanChange};
use crate::outcome::ScanRefusal;
use crate::rows::{ExceptionKey, NewAdvisory, ScanException};
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::identity::named;
use crate::table::read::{Direction, ReadState, parse_key};
use crate::table::scan::{self, Index, ReadScans as _};
use crate::table::space::{self, Space};

/// The exceptions that one tick expires or deletes. Part of format level 14.
const DUE_MAX: usize = 250;

fn check_exception(NewException { key, reason, ttl_ms, .. }: &NewException) -> Result<(), ApplyError> {
    let ExceptionKey { prefix, advisory, digest, package } = key;
    check_prefix(prefix)?;
    let fits = |text: &str, bytes_max| !text.trim_ascii().is_empty() && text.len() <= bytes_max;
    let is_valid = fits(advisory, NewAdvisory::ID_BYTES_MAX)
        && advisory.bytes().all(|byte| byte.is_ascii_graphic())
        && fits(reason, ScanChange::REASON_BYTES_MAX)
        && package.as_ref().is_none_or(|package| fits(package, ScanException::PACKAGE_BYTES_MAX))
        && (digest.is_none() || !prefix.is_empty());
    require(is_valid, ScanRefusal::Exception)?;
    check_lifetime(*ttl_ms, ScanException::TTL_MS_MAX)
}

impl ApplyContext<'_> {
    pub(super) fn set_exceptions(&mut self, set: &[NewException], remove: &[ExceptionKey]) -> Result<(), ApplyError> {
        check_size(set.len() + remove.len(), ScanChange::ITEMS_MAX)?;
        let mut rows = BTreeMap::new();
        for key in remove.iter().map(scan::exception_key) {
            require(self.state.contains_key(&key)?, ScanRefusal::UnknownException)?;
            rows.insert(key, None);
        }
        let author = self.stored_actor()?;
        for new in set {
            check_exception(new)?;
            let row = ScanException {
                key: new.key.clone(),
                reason: new.reason.clone(),
                author: author.clone(),
                created_at_ms: self.proposal.wall_ms,
                expires_at_ms: new.expires_at_ms,
                until_ms: self.now_ms() + new.ttl_ms,
            };
            rows.insert(scan::exception_key(&new.key), Some(row));
        }
        let mut count = self.state.scan_totals()?.exceptions;
        for (key, row) in &rows {
            count = count + u64::from(row.is_some()) - u64::from(self.state.contains_key(key)?);
        }
        require(count <= ScanException::COUNT_MAX, ScanRefusal::TooManyExceptions)?;
        for (key, row) in rows {
            self.write_exception(key, row.as_ref())?;
        }
        let keys = remove.iter().chain(set.iter().map(|new| &new.key));
        for prefix in BTreeSet::from_iter(keys.map(|key| key.prefix.as_str())) {
            self.state.put(named(Space::ExceptionRevisions, prefix), &self.index)?;
            self.request_gate_passes(prefix)?;
        }
        Ok(())
    }

    fn write_exception(&mut self, key: Vec<u8>, after: Option<&ScanException>) -> Result<(), Error> {
        let mut totals = self.state.scan_totals()?;
        if let Some(before) = self.state.row::<ScanException>(&key)? {
            self.state.delete(scan::due_key(before.until_ms, &key))?;
            self.state.delete(scan::due_key(before.until_ms + ScanException::KEPT_MS, &key))?;
            totals.exceptions -= 1;
        }
        if let Some(after) = after {
            self.state.put(scan::due_key(after.until_ms, &key), &Marker)?;
            totals.exceptions += 1;
        }
        self.state.put(space::root(Space::ScanTotals), &totals)?;
        self.state.set(key, after)
    }

    /// Has the gates assess their images again when an exception expires, and deletes it later.
    pub(super) fn expire_exceptions(&mut self) -> Result<(), Error> {
        let first = Index::DueExceptions.key().build();
        let end = scan::due_key(self.now_ms() + 1, &[]);
        let due = self.state.entries(Bound::Included(&first), Bound::Excluded(&end), Direction::Ascending, DUE_MAX)?;
        let mut prefixes = BTreeSet::new();
        for (index_key, _) in due {
            let due_ms: u64 = parse_key(&index_key, first.len())?;
            let key = index_key[end.len()..].to_vec();
            self.state.delete(index_key)?;
            match self.state.row::<ScanException>(&key)? {
                Some(row) if row.until_ms == due_ms => {
                    self.state.put(scan::due_key(due_ms + ScanException::KEPT_MS, &key), &Marker)?;
                    prefixes.insert(row.key.prefix);
                }
                _ => self.write_exception(key, None)?,
            }
        }
        prefixes.iter().try_for_each(|prefix| self.request_gate_passes(prefix))
    }
}

//! Notices that fetched blobs do not reach the store. A bucket that hangs reports no error for a long time, while the
//! bytes keep arriving on the local disk. Does no I/O.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::Instant;

use crate::model::config::STAND_IN_AFTER;

/// The bytes per second at which a healthy store at least syncs and verifies a complete blob.
const FINISH_RATE_MIN: u64 = 20_000_000;

/// The time by which the store must have finished some blob, and the bytes that its bucket had taken in parts then.
#[derive(Default)]
pub(super) struct StoreWatch(Mutex<Option<(Instant, u64)>>);

impl StoreWatch {
    pub(super) fn record_attempt(&self, size: u64, part_bytes: u64, now: Instant) {
        let due = now + STAND_IN_AFTER + Duration::from_secs(size / FINISH_RATE_MIN);
        let mut watch = self.0.lock();
        let (earliest, _) = watch.get_or_insert((due, part_bytes));
        *earliest = due.min(*earliest);
    }

    pub(super) fn record_success(&self) {
        *self.0.lock() = None;
    }

    /// True if every attempt has failed or hung for too long. Parts that the bucket takes count as progress.
    pub(super) fn is_overdue(&self, part_bytes: u64, now: Instant) -> bool {
        let Some((due, known_bytes)) = &mut *self.0.lock() else { return false };
        if std::mem::replace(known_bytes, part_bytes) != part_bytes {
            *due = (now + STAND_IN_AFTER).max(*due);
        }
        now >= *due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_is_overdue_until_it_finishes_a_blob_or_takes_a_part() {
        let watch = StoreWatch::default();
        let start = runtime::clock::now();
        let later = start + STAND_IN_AFTER;
        watch.record_attempt(10 * FINISH_RATE_MIN, 0, start);
        assert!(!watch.is_overdue(0, later), "a large blob gets more time");
        watch.record_attempt(1, 0, start);
        watch.record_attempt(1, 0, later);
        assert!(watch.is_overdue(0, later), "a further attempt is no progress");
        assert!(!watch.is_overdue(5, later));
        watch.record_success();
        assert!(!watch.is_overdue(5, later + STAND_IN_AFTER));
    }
}

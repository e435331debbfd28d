//! Decides when the next backup is due, which ones have expired, and which blobs a backup checks.

use std::time::Duration;

use backup_format::list::BlobList;
use backup_format::name::{BackupName, Series};
use domain::Digest;

use crate::catalog::StoredBackup;

/// Each blob is read once in this time, unless that takes more than `SHARES_MAX` backups.
const CHECK_PERIOD: Duration = Duration::from_hours(30 * 24);
const SHARES_MAX: u64 = 120;
/// Checking less than this at a time would save nothing, so a small registry is checked more often.
const SHARE_BYTES_MIN: u64 = 64 * 1024 * 1024;
const SHARE_BLOBS_MIN: u64 = 1_000;

/// What a destination holds of one series.
pub(crate) struct History {
    /// Oldest first.
    backups: Vec<(BackupName, StoredBackup)>,
    /// Without this, the metadata alone makes a backup complete.
    stores_blobs: bool,
}

impl History {
    pub(crate) fn new(series: &Series, backups: Vec<StoredBackup>, stores_blobs: bool) -> History {
        let own = |backup: StoredBackup| Some((backup.name.clone().filter(|name| name.series == *series)?, backup));
        let mut backups: Vec<_> = backups.into_iter().filter_map(own).collect();
        backups.sort_by_key(|(name, _)| (name.sequence, name.unix_seconds));
        History { backups, stores_blobs }
    }

    pub(crate) fn newest(&self) -> Option<&StoredBackup> {
        self.backups.last().map(|(_, backup)| backup)
    }

    fn newest_complete(&self) -> Option<&BackupName> {
        self.backups.iter().rfind(|(_, backup)| backup.is_complete || !self.stores_blobs).map(|(name, _)| name)
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.backups.last().map_or(1, |(name, _)| name.sequence.saturating_add(1))
    }

    /// Unix time of the newest complete backup.
    pub(crate) fn last_success_ms(&self, now_ms: u64) -> Option<u64> {
        past_time_ms(self.newest_complete()?, now_ms)
    }

    /// Time until the next backup, or `None` if it is due.
    pub(crate) fn due_in(&self, interval: Duration, now_ms: u64) -> Option<Duration> {
        let (name, _) = self.backups.last().filter(|(_, backup)| backup.has_blobs() || !self.stores_blobs)?;
        interval.checked_sub(Duration::from_millis(now_ms - past_time_ms(name, now_ms)?))
    }

    /// All but the last `keep` backups, oldest first. The newest complete one stays, however many incomplete ones
    /// follow it. An incomplete one that was replaced early does not count, or purges could rotate out the history.
    pub(crate) fn expired(&self, keep: u64, interval: Duration) -> Vec<StoredBackup> {
        let complete = self.newest_complete();
        let mut expired = Vec::new();
        let mut counted = 0;
        let mut next_seconds = u64::MAX;
        for (name, backup) in self.backups.iter().rev() {
            // The times in names are rounded down.
            let is_early = next_seconds.saturating_sub(name.unix_seconds) < interval.as_secs().saturating_sub(1);
            let is_replaced = is_early && backup.has_blobs() && !backup.is_complete;
            counted += u64::from(!is_replaced);
            if (is_replaced || counted > keep) && Some(name) != complete {
                expired.push(backup.clone());
            }
            next_seconds = name.unix_seconds;
        }
        expired.reverse();
        expired
    }
}

/// A time in the future says nothing about a backup's age.
fn past_time_ms(name: &BackupName, now_ms: u64) -> Option<u64> {
    Some(name.unix_seconds * 1_000).filter(|time_ms| *time_ms <= now_ms)
}

/// The blobs that one backup reads back. Successive backups take turns, so that together they read all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    number: u64,
    count: u64,
}

impl Share {
    pub(crate) fn new(list: &BlobList, sequence: u64, interval: Duration) -> Share {
        let by_size = (list.bytes() / SHARE_BYTES_MIN).max(list.blobs.len() as u64 / SHARE_BLOBS_MIN);
        let by_time = CHECK_PERIOD.as_secs() / interval.as_secs().max(1);
        let count = by_size.min(by_time).clamp(1, SHARES_MAX);
        Share { number: sequence % count, count }
    }

    pub(crate) fn contains(self, digest: &Digest) -> bool {
        digest.raw().first_chunk().is_some_and(|start| u64::from_be_bytes(*start) % self.count == self.number)
    }
}

#[cfg(test)]
mod tests {
    use backup_format::layout::ListName;
    use backup_format::list::BlobRef;
    use domain::{Algorithm, Blake3Root, ClusterId, MemberName};

    use super::*;

    fn paris() -> Series {
        Series { cluster: ClusterId([1; 16]), incarnation: 1, member: MemberName::parse("paris").unwrap() }
    }

    fn complete(series: Series, sequence: u64, unix_seconds: u64) -> StoredBackup {
        let name = BackupName { series, sequence, unix_seconds };
        let list = Some(ListName { backup: name.clone(), checksum: [0; 32] });
        StoredBackup { file: name.to_string(), bytes: 1, name: Some(name), list, is_complete: true }
    }

    fn incomplete(sequence: u64) -> StoredBackup {
        StoredBackup { is_complete: false, ..complete(paris(), sequence, sequence) }
    }

    fn expired(backups: &[StoredBackup], keep: u64) -> Vec<u64> {
        let expired = History::new(&paris(), backups.to_vec(), true).expired(keep, Duration::from_secs(1));
        expired.into_iter().map(|backup| backup.name.unwrap().sequence).collect()
    }

    #[test]
    fn clock_jumps_do_not_change_which_backups_expire() {
        let backups = [complete(paris(), 3, 10), complete(paris(), 1, 9_000), complete(paris(), 2, 500)];
        assert_eq!([1, 2, 3].map(|keep| expired(&backups, keep)), [vec![1, 2], vec![1], vec![]]);
    }

    #[test]
    fn other_clusters_incarnations_and_members_never_expire() {
        let backups = [
            complete(Series { cluster: ClusterId([2; 16]), ..paris() }, 1, 0),
            complete(Series { incarnation: 0, ..paris() }, 2, 0),
            complete(Series { member: MemberName::parse("paris-2").unwrap(), ..paris() }, 3, 0),
            complete(paris(), 4, 0),
            complete(paris(), 5, 0),
        ];
        assert_eq!(expired(&backups, 1), [4]);
    }

    #[test]
    fn incomplete_backups_do_not_replace_the_last_complete_one() {
        let backups = [complete(paris(), 1, 1), complete(paris(), 2, 2), incomplete(3), incomplete(4)];
        assert_eq!(expired(&backups, 1), [1, 3]);
        assert_eq!(History::new(&paris(), backups.to_vec(), true).last_success_ms(9_000), Some(2_000));
    }

    #[test]
    fn backups_that_are_replaced_early_rotate_out_no_others() {
        let backups =
            vec![complete(paris(), 1, 1), complete(paris(), 2, 2), incomplete(3), incomplete(4), incomplete(5)];
        let expired = History::new(&paris(), backups.clone(), true).expired(3, Duration::from_hours(6));
        assert_eq!(expired, backups[2..4]);
    }

    #[test]
    fn backup_is_due_after_the_interval_or_a_backward_clock_jump() {
        let history = History::new(&paris(), vec![complete(paris(), 1, 100)], true);
        let due_in = |now_ms| history.due_in(Duration::from_mins(1), now_ms);
        assert_eq!([110_000, 161_000, 99_000].map(due_in), [Some(Duration::from_secs(50)), None, None]);
    }

    #[test]
    fn backup_of_only_the_metadata_counts_only_if_blobs_are_off() {
        let history = |stores_blobs| {
            let history = History::new(&paris(), vec![StoredBackup { list: None, ..incomplete(1) }], stores_blobs);
            (history.due_in(Duration::from_mins(1), 2_000).is_some(), history.last_success_ms(2_000))
        };
        assert_eq!([false, true].map(history), [(true, Some(1_000)), (false, None)]);
    }

    #[test]
    fn backups_of_thirty_days_check_each_blob_once() {
        let blob = |seed: u32| {
            let digest = Algorithm::Sha256.digest(&seed.to_be_bytes());
            BlobRef { digest, size: 1 << 30, root: Blake3Root([0; 32]) }
        };
        let list = BlobList { blobs: (0..500).map(blob).collect(), left_out: Vec::new() };
        for (hours, backups) in [(6, 120), (24, 30), (24 * 60, 1)] {
            let shares = Vec::from_iter((7..7 + backups).map(|it| Share::new(&list, it, Duration::from_hours(hours))));
            for blob in &list.blobs {
                assert_eq!(shares.iter().filter(|share| share.contains(&blob.digest)).count(), 1, "every {hours} h");
            }
        }
    }
}

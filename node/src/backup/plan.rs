//! Decides whether this node may take a backup, when the next one is due, and which ones have expired.

use std::collections::HashSet;
use std::time::Duration;

use admin::readiness::{HealthSnapshot, Lifecycle};
use itertools::Itertools as _;
use state::rows::MemberState;

use super::name::{BackupName, Entry, Series};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eligibility {
    Eligible,
    /// The node is joining, leaving or stopping, so no backup is expected of it.
    Inactive,
    /// The node's state is corrupt or has diverged.
    Untrusted,
}

pub(super) fn eligibility(health: &HealthSnapshot) -> Eligibility {
    if health.lifecycle != Lifecycle::Member || health.is_leaving || health.removed.is_some() {
        Eligibility::Inactive
    } else if health.state_corrupt
        || health.outdated.is_some()
        || health.diverged.is_some()
        || health.diverged_without_majority.is_some()
    {
        Eligibility::Untrusted
    } else if matches!(health.member, None | Some(MemberState::Joining)) {
        Eligibility::Inactive
    } else {
        Eligibility::Eligible
    }
}

/// The backups that were verified. In a bucket, an unverified one has a partial entry next to it.
pub(super) fn verified(entries: &[Entry]) -> impl Iterator<Item = &BackupName> {
    let partial: HashSet<_> = entries.iter().filter(|entry| entry.is_partial).map(|entry| &entry.name).collect();
    entries.iter().map(|entry| &entry.name).filter(move |name| !partial.contains(name))
}

/// What a destination holds of one series.
pub(super) struct History {
    /// Oldest first.
    backups: Vec<BackupName>,
    /// Attempts that were interrupted.
    pub(super) leftovers: Vec<BackupName>,
    pub(super) next_sequence: u64,
}

impl History {
    pub(super) fn new(series: &Series, mut entries: Vec<Entry>) -> History {
        entries.retain(|entry| entry.name.series == *series);
        entries.sort_by_key(|entry| (entry.name.sequence, entry.name.unix_seconds));
        History {
            backups: verified(&entries).cloned().collect(),
            leftovers: entries.iter().filter(|entry| entry.is_partial).map(|entry| entry.name.clone()).collect(),
            next_sequence: entries.last().map_or(1, |entry| entry.name.sequence.saturating_add(1)),
        }
    }

    /// Unix time of the newest backup. A time in the future says nothing about its age, and is ignored.
    pub(super) fn last_success_ms(&self, now_ms: u64) -> Option<u64> {
        self.backups.last().map(|name| name.unix_seconds * 1_000).filter(|time_ms| *time_ms <= now_ms)
    }

    /// Time until the next backup, or `None` if it is due.
    pub(super) fn due_in(&self, interval: Duration, now_ms: u64) -> Option<Duration> {
        interval.checked_sub(Duration::from_millis(now_ms - self.last_success_ms(now_ms)?))
    }

    /// The backups to delete once one more has been written and verified.
    pub(super) fn expired(&self, keep: u64) -> &[BackupName] {
        let older_kept = usize::try_from(keep.saturating_sub(1)).unwrap_or(usize::MAX);
        &self.backups[..self.backups.len().saturating_sub(older_kept)]
    }
}

/// The newest backup of the latest incarnation, because a lost machine may have returned and taken more backups. Clocks
/// only decide between the last backups of different members.
pub(super) fn newest(entries: &[Entry]) -> Result<&BackupName, &'static str> {
    if !verified(entries).map(|name| name.series.cluster).all_equal() {
        return Err("it holds backups of several clusters");
    }
    let last = verified(entries).into_grouping_map_by(|name| name.series.clone()).max_by_key(|_, name| name.sequence);
    last.into_values()
        .max_by_key(|name| (name.series.incarnation, name.unix_seconds, name.to_string()))
        .ok_or("it holds no backups")
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, MemberName};

    use super::*;

    fn paris() -> Series {
        Series { cluster: ClusterId([1; 16]), incarnation: 1, member: MemberName::parse("paris").unwrap() }
    }

    fn entry(series: Series, sequence: u64, unix_seconds: u64) -> Entry {
        Entry { name: BackupName { series, sequence, unix_seconds }, is_partial: false }
    }

    fn expired(entries: &[Entry], keep: u64) -> Vec<u64> {
        History::new(&paris(), entries.to_vec()).expired(keep).iter().map(|name| name.sequence).collect()
    }

    #[test]
    fn clock_jumps_do_not_change_the_order_of_backups() {
        let entries = [entry(paris(), 3, 10), entry(paris(), 1, 9_000), entry(paris(), 2, 500)];
        assert_eq!([1, 3, 4].map(|keep| expired(&entries, keep)), [vec![1, 2, 3], vec![1], vec![]]);
        assert_eq!(newest(&entries).unwrap().sequence, 3);
    }

    #[test]
    fn other_clusters_incarnations_and_members_never_expire() {
        let entries = [
            entry(Series { cluster: ClusterId([2; 16]), ..paris() }, 1, 0),
            entry(Series { incarnation: 0, ..paris() }, 2, 0),
            entry(Series { member: MemberName::parse("paris-2").unwrap(), ..paris() }, 3, 0),
            entry(paris(), 4, 0),
        ];
        assert_eq!(expired(&entries, 1), [4]);
    }

    #[test]
    fn later_backup_of_a_returning_machine_is_not_the_newest() {
        let entries = [entry(paris(), 1, 0), entry(Series { incarnation: 0, ..paris() }, 9, 500)];
        assert_eq!(newest(&entries).unwrap().sequence, 1);
    }

    #[test]
    fn newest_backup_is_not_chosen_among_clusters() {
        let entries = [entry(paris(), 1, 0), entry(Series { cluster: ClusterId([2; 16]), ..paris() }, 1, 5)];
        assert!(newest(&entries).is_err());
    }

    #[test]
    fn unverified_object_does_not_count_as_a_backup() {
        let entries = [entry(paris(), 1, 0), entry(paris(), 2, 5), Entry { is_partial: true, ..entry(paris(), 2, 5) }];
        assert!(expired(&entries, 2).is_empty());
        assert_eq!(newest(&entries).unwrap().sequence, 1);
    }

    #[test]
    fn backup_is_due_after_the_interval_or_a_backward_clock_jump() {
        let history = History::new(&paris(), vec![entry(paris(), 1, 100)]);
        let due_in = |now_ms| history.due_in(Duration::from_mins(1), now_ms);
        assert_eq!([110_000, 161_000, 99_000].map(due_in), [Some(Duration::from_secs(50)), None, None]);
    }

    #[test]
    fn only_a_member_with_trusted_state_is_eligible() {
        let member =
            || HealthSnapshot { lifecycle: Lifecycle::Member, member: Some(MemberState::Ready), ..<_>::default() };
        for (health, expected) in [
            (HealthSnapshot { cordoned: true, ..member() }, Eligibility::Eligible),
            (HealthSnapshot { member: Some(MemberState::Joining), ..member() }, Eligibility::Inactive),
            (HealthSnapshot { is_leaving: true, ..member() }, Eligibility::Inactive),
            (HealthSnapshot { removed: Some(String::new()), ..member() }, Eligibility::Inactive),
            (HealthSnapshot { state_corrupt: true, ..member() }, Eligibility::Untrusted),
            (HealthSnapshot { diverged: Some(String::new()), ..member() }, Eligibility::Untrusted),
            (HealthSnapshot { diverged_without_majority: Some(String::new()), ..member() }, Eligibility::Untrusted),
        ] {
            assert_eq!(eligibility(&health), expected, "{health:?}");
        }
    }
}

//! Decides when to take a snapshot and how far to purge the log. Performs no I/O.

/// The inputs of a purge decision.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogStatus {
    /// The last applied index.
    pub(super) applied: u64,
    /// The last purged index.
    pub(super) purged: u64,
    /// Index of the newest snapshot.
    pub(super) snapshot: u64,
    /// True if the log exceeds its size limit.
    pub(super) is_too_big: bool,
    /// The highest corrupt index that no peer could supply, or 0.
    pub(super) unrepaired_index: u64,
    /// Index of a snapshot that is being transferred. The peer needs the entries after it.
    pub(super) transfer_index: Option<u64>,
    /// The position of the slowest peer that is receiving a snapshot, or is catching up after one.
    pub(super) catch_up_index: Option<u64>,
    /// True while the state awaits repair. Its replacement needs the log to catch up.
    pub(super) is_awaiting_repair: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PurgePlan {
    /// Take a snapshot, because the last one is too old for the desired purge.
    pub(super) build: bool,
    /// Purge up to this index.
    pub(super) purge: Option<u64>,
    /// Purge even entries that a peer still needs. That peer then gets a snapshot.
    pub(super) force: bool,
}

impl PurgePlan {
    /// Plans a purge down to `retained` applied entries, once `interval` more have accumulated.
    ///
    /// Entries that the last snapshot covers are purged without waiting for a new one. Under continuous writes, the
    /// target would otherwise always be ahead of the snapshot.
    ///
    /// During a transfer, later entries are retained and no new snapshot is taken, so that the transfer can resume.
    /// Afterwards they are retained until the peer has them, or it would need another snapshot. The size limit
    /// overrides both.
    pub(super) fn new(log: &LogStatus, retained: u64, interval: u64) -> Self {
        let LogStatus { applied, purged, snapshot, is_too_big, unrepaired_index, .. } = *log;
        let entries = applied.saturating_sub(purged);
        let has_unrepaired = purged < unrepaired_index && unrepaired_index <= applied;
        if !is_too_big && !has_unrepaired && entries <= retained + interval {
            return PurgePlan::default();
        }
        // An oversized log is at least halved, even if it has few entries.
        let retained = if is_too_big { retained.min(entries / 2) } else { retained };
        let target = applied.saturating_sub(retained).max(if has_unrepaired { unrepaired_index } else { 0 });
        let force = is_too_big || has_unrepaired;
        let transfer_index = if log.is_awaiting_repair { Some(purged) } else { log.transfer_index }.filter(|_| !force);
        let catch_up_index = log.catch_up_index.filter(|_| !force);
        let upto = transfer_index.into_iter().chain(catch_up_index).fold(target.min(snapshot), u64::min);
        let purge = (upto > purged).then_some(upto);
        PurgePlan { build: transfer_index.is_none() && snapshot < target, purge, force }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETAINED: u64 = 10;
    const INTERVAL: u64 = 10;

    #[test]
    fn log_is_purged_under_continuous_writes() {
        let mut log = LogStatus::default();
        for _ in 0..100 {
            log.applied += 250;
            let PurgePlan { build, purge, .. } = PurgePlan::new(&log, RETAINED, INTERVAL);
            log.purged = purge.unwrap_or(log.purged);
            assert!(log.purged <= log.snapshot, "only entries covered by a snapshot are purged");
            if build {
                log.snapshot = log.applied;
            }
        }
        assert!(log.applied - log.purged <= 600, "the log holds {} entries", log.applied - log.purged);
    }

    #[test]
    fn purge_stops_at_active_transfer() {
        let log = |purged, snapshot| LogStatus {
            applied: 910,
            purged,
            snapshot,
            transfer_index: Some(500),
            ..LogStatus::default()
        };
        let upto = |purge| PurgePlan { build: false, purge, force: false };
        assert_eq!(PurgePlan::new(&log(100, 500), RETAINED, INTERVAL), upto(Some(500)));
        assert_eq!(PurgePlan::new(&log(100, 700), RETAINED, INTERVAL), upto(Some(500)));
        assert_eq!(PurgePlan::new(&log(500, 700), RETAINED, INTERVAL), upto(None));
    }

    #[test]
    fn purge_waits_for_a_peer_that_catches_up_after_a_snapshot() {
        let log = |catch_up_index| LogStatus {
            applied: 910,
            purged: 500,
            snapshot: 900,
            catch_up_index: Some(catch_up_index),
            ..LogStatus::default()
        };
        let purge = |log: LogStatus| PurgePlan::new(&log, RETAINED, INTERVAL).purge;
        assert_eq!(purge(log(0)), None, "the snapshot is still in transit");
        assert_eq!(purge(log(600)), Some(600));
        assert_eq!(purge(LogStatus { is_too_big: true, ..log(600) }), Some(900));
    }

    #[test]
    fn snapshot_is_taken_when_last_one_is_too_old() {
        let log = |snapshot| LogStatus { applied: 910, purged: 500, snapshot, ..LogStatus::default() };
        assert_eq!(PurgePlan::new(&log(500), RETAINED, INTERVAL), PurgePlan { build: true, ..PurgePlan::default() });
        assert_eq!(
            PurgePlan::new(&log(950), RETAINED, INTERVAL),
            PurgePlan { purge: Some(900), ..PurgePlan::default() }
        );
        let short = LogStatus { applied: 515, ..log(500) };
        assert_eq!(PurgePlan::new(&short, RETAINED, INTERVAL), PurgePlan::default(), "the log is within its limit");
    }

    /// A slow peer or snapshot transfer must not let the log grow without bound.
    #[test]
    fn oversized_log_is_purged_despite_transfer() {
        let log = LogStatus {
            applied: 900,
            purged: 500,
            snapshot: 900,
            is_too_big: true,
            transfer_index: Some(500),
            ..LogStatus::default()
        };
        let expected = PurgePlan { build: false, purge: Some(700), force: true };
        assert_eq!(PurgePlan::new(&log, 10_000, 10_000), expected, "half of the log is purged");
        let early = LogStatus { snapshot: 500, ..log };
        assert_eq!(PurgePlan::new(&early, 10_000, 10_000), PurgePlan { build: true, purge: None, force: true });
    }

    /// The replacement state is behind the applied index, and needs the log to catch up.
    #[test]
    fn log_is_retained_during_repair_unless_oversized() {
        let log =
            LogStatus { applied: 900, purged: 500, snapshot: 900, is_awaiting_repair: true, ..LogStatus::default() };
        assert_eq!(PurgePlan::new(&log, RETAINED, INTERVAL), PurgePlan::default());
        let expected = PurgePlan { build: false, purge: Some(890), force: true };
        assert_eq!(PurgePlan::new(&LogStatus { is_too_big: true, ..log }, RETAINED, INTERVAL), expected);
    }

    #[test]
    fn unrepairable_entry_is_purged_once_applied() {
        let log = LogStatus { applied: 900, purged: 500, snapshot: 900, unrepaired_index: 893, ..LogStatus::default() };
        let expected = PurgePlan { build: false, purge: Some(893), force: true };
        assert_eq!(PurgePlan::new(&log, 10_000, 10_000), expected);
        assert_eq!(
            PurgePlan::new(&LogStatus { unrepaired_index: 901, ..log }, 10_000, 10_000),
            PurgePlan::default(),
            "the entry is not applied yet"
        );
        assert_eq!(PurgePlan::new(&LogStatus { purged: 893, ..log }, 10_000, 10_000), PurgePlan::default());
    }
}

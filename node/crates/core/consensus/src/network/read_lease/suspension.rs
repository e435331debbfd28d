//! Keeps leases from a node that has delayed writes, until it has been healthy for a while. Performs no I/O.

use std::time::Duration;

use runtime::clock::Instant;

/// The healthy time that a first suspension requires. It doubles with each further one.
const PERIOD_MIN: Duration = Duration::from_secs(10);
const PERIOD_MAX: Duration = Duration::from_secs(320);
/// A suspension that begins this long after the previous one ended counts as a first one.
const RESET_AFTER: Duration = Duration::from_secs(600);

/// A second stall within this time causes a suspension.
const STALL_WINDOW: Duration = Duration::from_secs(60);
/// So do this many slow syncs. A burst of pushes causes a few, and that is when the region needs its lease most.
const SLOW_SYNCS_MAX: u32 = 10;

/// How far a suspension has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) period: Duration,
    pub(super) remaining: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Suspension {
    /// While the node is suspended, the healthy time that it still needs.
    pub(super) remaining: Option<Duration>,
    pub(super) count: u64,
    period: Duration,
    ended: Option<Instant>,
    stall_ended: Option<Instant>,
    slow_syncs: Option<SlowSyncs>,
}

/// The stalls of one window during which the node answered its heartbeats.
#[derive(Clone, Copy, Debug)]
struct SlowSyncs {
    count: u32,
    first_began: Instant,
    last_ended: Instant,
}

impl Suspension {
    pub(super) fn begin(&mut self, now: Instant) {
        if self.remaining.is_none() {
            let is_repeat = self.ended.is_some_and(|ended| now < ended + RESET_AFTER);
            self.period = if is_repeat { (self.period * 2).min(PERIOD_MAX) } else { PERIOD_MIN };
            self.count += 1;
        }
        self.remaining = Some(self.period);
    }

    pub(super) fn progress(&self) -> Option<Progress> {
        self.remaining.map(|remaining| Progress { period: self.period, remaining })
    }

    /// Continues the suspension of an earlier leader. That is no repeat, so the period stays.
    pub(super) fn resume(&mut self, progress: Progress) {
        self.period = progress.period.clamp(PERIOD_MIN, PERIOD_MAX);
        self.remaining = Some(progress.remaining.min(self.period));
    }

    /// Records that the node stalled from `since` until `now`. Overlapping stalls count as one.
    pub(super) fn record_stall(&mut self, since: Instant, now: Instant) {
        match self.stall_ended {
            Some(ended) if since < ended => return,
            Some(ended) if since < ended + STALL_WINDOW => self.begin(now),
            _ => {}
        }
        self.stall_ended = Some(now);
    }

    /// Like [`Suspension::record_stall`], for a node that stayed in contact.
    pub(super) fn record_slow_sync(&mut self, since: Instant, now: Instant) {
        let (count, first_began) = match self.slow_syncs {
            Some(earlier) if since < earlier.last_ended => return,
            Some(earlier) if since < earlier.first_began + STALL_WINDOW => (earlier.count + 1, earlier.first_began),
            _ => (1, since),
        };
        self.slow_syncs = Some(SlowSyncs { count, first_began, last_ended: now });
        if count >= SLOW_SYNCS_MAX {
            self.begin(now);
        }
    }

    /// Credits an interval in which the node was healthy. `None` starts the period again.
    pub(super) fn observe(&mut self, healthy_for: Option<Duration>, now: Instant) {
        let Some(remaining) = self.remaining else { return };
        self.remaining = healthy_for.map_or(Some(self.period), |interval| remaining.checked_sub(interval));
        if self.remaining.is_none() {
            self.ended = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_doubles_up_to_a_limit_and_resets_after_a_quiet_time() {
        let (mut suspension, now) = (Suspension::default(), runtime::clock::now());
        for seconds in [10, 20, 40, 80, 160, 320, 320] {
            suspension.begin(now);
            suspension.begin(now);
            assert_eq!(suspension.remaining, Some(Duration::from_secs(seconds)));
            suspension.observe(Some(Duration::from_secs(seconds + 1)), now);
        }
        suspension.begin(now + RESET_AFTER);
        assert_eq!((suspension.remaining, suspension.count), (Some(PERIOD_MIN), 8));
    }
}

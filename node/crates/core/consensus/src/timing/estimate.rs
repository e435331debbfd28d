//! Turns noisy round-trip samples into a setting that rarely changes. Performs no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use runtime::clock::Instant;
use state::rows::TimingSetting;

/// Load delays some pings, but distance delays all of them, so only the fastest of this many counts.
const SAMPLES: usize = 4;
/// The shortest timeouts suit round trips up to this one, which the setting records as 0.
const NEAR_MS: u32 = 125;
const STEP_MS: u32 = 25;
/// How long round trips must stay short before the setting follows.
const LOWER_AFTER: Duration = Duration::from_secs(60);

/// The latest round trips to one peer.
#[derive(Default)]
pub(super) struct Samples(VecDeque<Duration>);

impl Samples {
    pub(super) fn record(&mut self, round_trip: Duration) {
        self.0.truncate(SAMPLES - 1);
        self.0.push_front(round_trip);
    }

    /// `None` until there are enough samples.
    pub(super) fn round_trip_ms(&self) -> Option<u32> {
        let fastest = self.0.iter().min().filter(|_| self.0.len() == SAMPLES)?;
        u32::try_from(fastest.as_millis()).ok()
    }
}

fn round_up(measured_ms: u32) -> u32 {
    if measured_ms <= NEAR_MS { 0 } else { measured_ms.min(TimingSetting::ROUND_TRIP_MS_MAX).next_multiple_of(STEP_MS) }
}

/// The new setting, if the measurement exceeds the current one by more than a tenth.
pub(super) fn raised(setting_ms: u32, measured_ms: u32) -> Option<u32> {
    let covered_ms = setting_ms.max(NEAR_MS).saturating_mul(11) / 10;
    Some(round_up(measured_ms)).filter(|new_ms| measured_ms > covered_ms && *new_ms > setting_ms)
}

/// Raises the setting immediately, and lowers it slowly.
#[derive(Default)]
pub(super) struct Hysteresis {
    /// Since when measurements have been below three quarters of the setting, and the longest of them.
    low: Option<(Instant, u32)>,
}

impl Hysteresis {
    /// Returns the new setting, if it should change. `is_complete` means that every node was measured: one that is
    /// down may be the most distant.
    pub(super) fn decide(&mut self, setting_ms: u32, measured_ms: u32, is_complete: bool, now: Instant) -> Option<u32> {
        if !is_complete || measured_ms >= setting_ms - setting_ms / 4 {
            self.low = None;
            return raised(setting_ms, measured_ms);
        }
        let (since, longest_ms) = self.low.get_or_insert((now, measured_ms));
        *longest_ms = measured_ms.max(*longest_ms);
        let lowered = (now.duration_since(*since) >= LOWER_AFTER).then(|| round_up(*longest_ms))?;
        self.low = None;
        Some(lowered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes of a setting of 300 ms during 100 seconds, as pairs of second and new value.
    fn changes(is_complete: bool, measure: impl Fn(u64) -> u32) -> Vec<(u64, u32)> {
        let (mut hysteresis, mut setting_ms, start) = (Hysteresis::default(), 300, runtime::clock::now());
        let step = |second| {
            let now = start + Duration::from_secs(second);
            setting_ms = hysteresis.decide(setting_ms, measure(second), is_complete, now)?;
            Some((second, setting_ms))
        };
        (0..100).filter_map(step).collect()
    }

    #[test]
    fn only_sustained_delay_counts() {
        let mut samples = Samples::default();
        let estimates = [900, 2, 700, 800, 600, 650].map(|ms| {
            samples.record(Duration::from_millis(ms));
            samples.round_trip_ms()
        });
        assert_eq!(estimates, [None, None, None, Some(2), Some(2), Some(600)]);
    }

    #[test]
    fn setting_rises_immediately_up_to_the_limit() {
        assert_eq!(changes(false, |second| if second < 5 { 340 } else { u32::MAX }), [(0, 350), (5, 1_000)]);
    }

    #[test]
    fn jitter_changes_nothing() {
        assert_eq!(changes(true, |second| if second < 80 { 225 } else { 330 }), []);
    }

    #[test]
    fn setting_falls_after_an_uninterrupted_minute() {
        assert_eq!(changes(true, |second| if second == 9 { 300 } else { 2 }), [(70, 0)]);
    }

    #[test]
    fn setting_falls_to_longest_recent_measurement() {
        assert_eq!(changes(true, |second| if second == 9 { 190 } else { 2 }), [(60, 200)]);
    }

    #[test]
    fn setting_does_not_fall_while_a_member_is_down() {
        assert_eq!(changes(false, |_| 2), []);
    }
}

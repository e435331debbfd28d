//! Decides how far a learner may lag and still count as keeping up. Performs no I/O.

use std::time::Duration;

use runtime::clock::Instant;

/// The limit while there are few writes.
const ENTRIES_MIN: u64 = 200;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Allows the entries of one second. A distant learner always lacks those of one round trip, so under heavy writes it
/// could never meet a fixed limit.
#[derive(Default)]
pub(super) struct LagLimit {
    /// The last log index at the start of the current sample.
    sample: Option<(Instant, u64)>,
    entries_per_second: u64,
}

impl LagLimit {
    /// Returns the limit in entries.
    pub(super) fn update(&mut self, now: Instant, last_index: u64) -> u64 {
        let (since, first_index) = *self.sample.get_or_insert((now, last_index));
        let elapsed = now.duration_since(since);
        if elapsed >= SAMPLE_INTERVAL {
            self.entries_per_second = (last_index.saturating_sub(first_index) as f64 / elapsed.as_secs_f64()) as u64;
            self.sample = Some((now, last_index));
        }
        self.entries_per_second.max(ENTRIES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_the_write_rate() {
        let start = runtime::clock::now();
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        let mut limit = LagLimit::default();
        assert_eq!(limit.update(at(0), 50_000), ENTRIES_MIN);
        assert_eq!(limit.update(at(2_000), 56_000), 3_000);
        assert_eq!(limit.update(at(2_010), 56_000), 3_000, "a short pause is not a sample");
        assert_eq!(limit.update(at(3_000), 56_010), ENTRIES_MIN);
    }
}

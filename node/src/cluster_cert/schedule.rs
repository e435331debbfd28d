//! Decides when to order a certificate, within the rate limits of public CAs.
//!
//! Let's Encrypt allows five failures an hour and five certificates a week for the same names, and pauses a name after
//! 1,152 consecutive failures. Timestamps are Unix seconds.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use state::rows;
use tls::CertificatePair;

/// Delay after the first failure. It quadruples with each further failure.
const BACKOFF: Duration = Duration::from_secs(15);
const BACKOFF_MAX: Duration = Duration::from_hours(24);
/// The longest pause while the certificate is missing or about to expire, for the first [`URGENT_FAILURES_MAX`]
/// failures.
const URGENT_BACKOFF_MAX: Duration = Duration::from_hours(1);
const URGENT_FAILURES_MAX: u32 = 200;
const RETRY_AFTER_MAX: Duration = Duration::from_hours(7 * 24);
/// Shortest time between two certificates that are ordered because the cluster's key changed.
const KEY_REPLACEMENT_INTERVAL_S: u64 = 2 * 86_400;

/// What the next leader must know about earlier orders. Stored as JSON, so the field names are permanent.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Schedule {
    /// The private key was sealed with a cluster key that has since been replaced.
    pub(super) is_key_exposed: bool,
    /// The parent zone may not delegate the name yet.
    pub(crate) awaits_delegation: bool,
    key_replaced_at: Option<i64>,
    failed_at: Option<i64>,
    retry_after_s: u64,
}

/// Renewal is due after two thirds of the certificate's lifetime.
pub(crate) fn renews_at(pair: &CertificatePair) -> i64 {
    pair.not_after() - (pair.not_after() - pair.not_before()) / 3
}

impl Schedule {
    pub(super) fn record_success(&mut self, now: i64) {
        let key_replaced_at = if self.is_key_exposed { Some(now) } else { self.key_replaced_at };
        *self = Schedule { key_replaced_at, ..Schedule::default() };
    }

    pub(super) fn record_failure(&mut self, now: i64, retry_after_s: u64) {
        (self.failed_at, self.retry_after_s) = (Some(now), retry_after_s);
    }

    pub(super) fn should_replace_key(&self, now: i64) -> bool {
        self.is_key_exposed && self.key_replaced_at.is_none_or(|at| now.abs_diff(at) >= KEY_REPLACEMENT_INTERVAL_S)
    }

    /// Whether to start an order. `since` is the time since this node's last order finished.
    pub(super) fn is_due(
        &self,
        row: &rows::Certificate,
        pair: Option<&CertificatePair>,
        names: &[String],
        since: Duration,
        now: i64,
    ) -> bool {
        let pair = pair.filter(|pair| names.iter().all(|name| pair.has_name(name)) && !names.is_empty());
        if row.failures > 0 {
            // The stored time keeps restarts and elections from starting a long pause again.
            let waited = since.max(seconds(self.failed_at.map_or(0, |at| now - at)));
            return waited >= self.backoff(row.failures, seconds(pair.map_or(0, |pair| pair.not_after() - now)));
        }
        let Some(pair) = pair.filter(|_| !row.is_due && !self.should_replace_key(now)) else { return true };
        // With a clock that is far ahead every certificate looks old, so also require time to have passed since the
        // last order.
        now >= renews_at(pair) && since >= seconds(pair.not_after() - renews_at(pair))
    }

    fn backoff(&self, failures: u32, validity_left: Duration) -> Duration {
        let least = if failures <= URGENT_FAILURES_MAX { URGENT_BACKOFF_MAX } else { BACKOFF_MAX };
        let grown = BACKOFF.saturating_mul(4_u32.saturating_pow(failures - 1));
        let requested = Duration::from_secs(self.retry_after_s).min(RETRY_AFTER_MAX);
        grown.min((validity_left / 8).clamp(least, BACKOFF_MAX)).max(requested)
    }
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "registry.example.com";
    const DAY: i64 = 86_400;

    /// Valid from day 0 to day 90.
    fn pair() -> CertificatePair {
        let issued = tls::generate_self_signed(&[NAME.to_owned()], Duration::from_hours(24), 89).unwrap();
        CertificatePair::parse(&issued.certificate, &issued.key).unwrap()
    }

    fn is_due(schedule: &Schedule, failures: u32, since_s: i64, now: i64) -> bool {
        let row = rows::Certificate { failures, ..rows::Certificate::default() };
        schedule.is_due(&row, Some(&pair()), &[NAME.to_owned()], seconds(since_s), now)
    }

    #[test]
    fn order_is_due_at_two_thirds_and_a_wrong_clock_causes_no_storm() {
        let (schedule, row) = (Schedule::default(), rows::Certificate::default());
        let due = |since_s, day| is_due(&schedule, 0, since_s, day * DAY);
        assert_eq!([due(i64::MAX, 59), due(i64::MAX, 60), due(DAY, 400)], [false, true, false]);
        assert!(schedule.is_due(&row, None, &[NAME.to_owned()], Duration::ZERO, 0));
        assert!(schedule.is_due(&row, Some(&pair()), &[NAME.to_owned(), "example.com".to_owned()], Duration::ZERO, 0));
    }

    #[test]
    fn backoff_grows_to_a_day_and_shrinks_near_expiry() {
        for (failures, day, pause_s) in
            [(1, 60, 15), (3, 60, 240), (20, 60, DAY), (40, 88, DAY / 4), (70, 91, 3_600), (201, 99, DAY)]
        {
            let due = |since_s| is_due(&Schedule::default(), failures, since_s, day * DAY);
            assert_eq!([due(pause_s - 1), due(pause_s)], [false, true], "{failures} failures on day {day}");
        }
    }

    #[test]
    fn new_leader_obeys_retry_after_for_at_most_a_week() {
        for (retry_after_s, pause_s) in [(7_200, 7_200), (u64::MAX, 7 * DAY)] {
            let mut schedule = Schedule::default();
            schedule.record_failure(DAY, retry_after_s);
            assert_eq!([pause_s - 1, pause_s].map(|later| is_due(&schedule, 1, 0, DAY + later)), [false, true]);
        }
    }

    #[test]
    fn repeated_key_rotations_share_one_later_order() {
        let mut schedule = Schedule { is_key_exposed: true, ..Schedule::default() };
        assert!(is_due(&schedule, 0, 0, DAY));
        schedule.record_success(DAY);
        assert!(!is_due(&schedule, 0, 0, 3 * DAY));
        schedule.is_key_exposed = true;
        assert_eq!([3 * DAY - 1, 3 * DAY].map(|now| is_due(&schedule, 0, 0, now)), [false, true]);
    }
}

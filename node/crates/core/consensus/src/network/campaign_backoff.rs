//! Delays a campaign after elections that produced no leader. Performs no I/O.
//!
//! An election needs a sync on the candidate and then one on a voter. If those take longer than the election timeout,
//! every election would be superseded by the next.

use std::time::Duration;

use runtime::clock::Instant;

const FIRST_DELAY: Duration = Duration::from_millis(500);
const DOUBLINGS_MAX: u64 = 3;

#[derive(Default)]
pub(super) struct CampaignBackoff {
    /// The term that this node last wanted to start, and since when.
    wanted: Option<(u64, Instant)>,
}

impl CampaignBackoff {
    /// True if the node may request pre-votes for `term` now. Failed pre-votes start no term, so a partition adds no
    /// delay.
    pub(super) fn permits(&mut self, term: u64, last_log_term: u64, now: Instant) -> bool {
        let (_, since) = *self.wanted.insert(self.wanted.filter(|(wanted, _)| *wanted == term).unwrap_or((term, now)));
        // Every leader writes an entry, so the terms in between had none.
        let failed_elections = term.saturating_sub(last_log_term + 1);
        let Some(doublings) = failed_elections.checked_sub(1) else { return true };
        now >= since + FIRST_DELAY * (1 << doublings.min(DOUBLINGS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_with_each_failed_election_up_to_a_limit() {
        let mut backoff = CampaignBackoff::default();
        let now = runtime::clock::now();
        assert!(backoff.permits(8, 7, now), "the first election is not delayed");
        for (term, delay_ms) in [(9, 500), (10, 1_000), (11, 2_000), (12, 4_000), (99, 4_000)] {
            let mut permits_after = |ms| backoff.permits(term, 7, now + Duration::from_millis(ms));
            assert_eq!([0, delay_ms - 1, delay_ms, delay_ms + 1].map(&mut permits_after), [false, false, true, true]);
        }
    }
}

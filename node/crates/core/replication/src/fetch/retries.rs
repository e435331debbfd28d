//! Per-blob retry state: the backoff, and the holders that failed to return the blob. Does no I/O.

use std::collections::HashMap;

use domain::{Digest, NodeId};

use crate::model::config::TRACKED_DIGESTS_MAX;

/// The delay after the first failure. It doubles with each further failure.
const DELAY_MS: u64 = 250;
/// How long a preempted fetch leaves the disk to the local upload.
const POSTPONE_MS: u64 = 30_000;
/// Minimum interval between evictions from a full table.
const SWEEP_MS: u64 = 1_000;

/// How often to check whether another member has received a deferred blob.
pub(crate) const DEFER_POLL_MS: u64 = 50;
/// The longest pause between two checks whether a sibling has received a blob.
const SIBLING_POLL_MS_MAX: u64 = 1_000;

#[derive(Debug, Default)]
struct Retry {
    attempts: u32,
    at_ms: u64,
    /// When the fetch was first deferred to another member.
    deferred_since_ms: Option<u64>,
    /// When the fetch first waited for a sibling.
    waiting_since_ms: Option<u64>,
    /// Holders that responded without the blob.
    skipped: Vec<NodeId>,
}

/// Tracks at most `TRACKED_DIGESTS_MAX` blobs. Further blobs get no backoff until expired entries are evicted. All
/// times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    map: HashMap<Digest, Retry>,
    swept_ms: Option<u64>,
}

impl Retries {
    /// `None` if the table is full of entries that have not expired.
    fn entry(&mut self, digest: &Digest, now_ms: u64) -> Option<&mut Retry> {
        if self.map.len() >= TRACKED_DIGESTS_MAX && !self.map.contains_key(digest) {
            if self.swept_ms.is_none_or(|at| now_ms >= at + SWEEP_MS) {
                self.swept_ms = Some(now_ms);
                self.map.retain(|_, retry| retry.at_ms > now_ms);
            }
            if self.map.len() >= TRACKED_DIGESTS_MAX {
                return None;
            }
        }
        Some(self.map.entry(*digest).or_default())
    }

    /// Schedules a retry with jittered exponential backoff, capped at `max_delay_ms`.
    pub(crate) fn record_failure(&mut self, digest: &Digest, max_delay_ms: u64, now_ms: u64) {
        let Some(retry) = self.entry(digest, now_ms) else { return };
        let delay_ms = (DELAY_MS << retry.attempts.min(12)).min(max_delay_ms);
        retry.attempts = retry.attempts.saturating_add(1);
        retry.at_ms = now_ms + delay_ms / 2 + runtime::random::below(delay_ms / 2 + 1);
    }

    /// Defers a fetch while another member gets the blob. Returns `false` once `timeout_ms` has passed.
    pub(crate) fn defer(&mut self, digest: &Digest, timeout_ms: u64, now_ms: u64) -> bool {
        if self.map.len() >= TRACKED_DIGESTS_MAX && !self.map.contains_key(digest) {
            return false;
        }
        let retry = self.map.entry(*digest).or_default();
        let since_ms = *retry.deferred_since_ms.get_or_insert(now_ms);
        if now_ms >= since_ms + timeout_ms {
            return false;
        }
        retry.at_ms = now_ms + DEFER_POLL_MS;
        true
    }

    /// Delays a preempted fetch. Like a deferral, that ends when the blob becomes urgent.
    pub(crate) fn postpone(&mut self, digest: &Digest, now_ms: u64) {
        if let Some(retry) = self.entry(digest, now_ms) {
            *retry = Retry { at_ms: now_ms + POSTPONE_MS, deferred_since_ms: Some(now_ms), ..Retry::default() };
        }
    }

    /// How long the fetch has waited for a sibling.
    pub(crate) fn waited_ms(&self, digest: &Digest, now_ms: u64) -> u64 {
        let since_ms = self.map.get(digest).and_then(|retry| retry.waiting_since_ms);
        since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }

    /// Postpones a fetch while a sibling gets the blob. Each check is a request, so the pause grows with the wait.
    pub(crate) fn wait_for_sibling(&mut self, digest: &Digest, now_ms: u64) {
        let pause_ms = (self.waited_ms(digest, now_ms) / 4).clamp(DEFER_POLL_MS, SIBLING_POLL_MS_MAX);
        if let Some(retry) = self.entry(digest, now_ms) {
            retry.waiting_since_ms.get_or_insert(now_ms);
            retry.at_ms = now_ms + pause_ms;
        }
    }

    /// True if an attempt has failed, and none has succeeded since.
    pub(crate) fn has_failed(&self, digest: &Digest) -> bool {
        self.map.get(digest).is_some_and(|retry| retry.attempts > 0)
    }

    pub(crate) fn is_skipped(&self, digest: &Digest, node: NodeId) -> bool {
        self.map.get(digest).is_some_and(|retry| retry.skipped.contains(&node))
    }

    /// Ends a deferral because the blob has become urgent.
    pub(crate) fn cancel_deferral(&mut self, digest: &Digest) {
        if self.map.get(digest).is_some_and(|retry| retry.deferred_since_ms.is_some() && retry.attempts == 0) {
            self.map.remove(digest);
        }
    }

    /// Records that a holder responded without the blob. Ignored if the blob has no entry.
    pub(crate) fn skip_holder(&mut self, digest: &Digest, node: NodeId) {
        if let Some(retry) = self.map.get_mut(digest)
            && !retry.skipped.contains(&node)
        {
            retry.skipped.push(node);
        }
    }

    /// Removes the skipped holders. If that would remove all of them, resets the skip list instead.
    pub(crate) fn remove_skipped(&mut self, digest: &Digest, holders: &mut Vec<NodeId>) {
        let Some(retry) = self.map.get_mut(digest) else { return };
        if holders.iter().all(|node| retry.skipped.contains(node)) {
            retry.skipped.clear();
        }
        holders.retain(|node| !retry.skipped.contains(node));
    }

    pub(crate) fn sort_skipped_last(&self, digest: &Digest, holders: &mut [NodeId]) {
        if let Some(retry) = self.map.get(digest) {
            holders.sort_by_key(|node| retry.skipped.contains(node));
        }
    }

    /// The earliest time for the next attempt.
    pub(crate) fn retry_at_ms(&self, digest: &Digest) -> u64 {
        self.map.get(digest).map_or(0, |retry| retry.at_ms)
    }

    pub(crate) fn remove(&mut self, digest: &Digest) {
        self.map.remove(digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn digest(number: u64) -> Digest {
        let mut raw = [0; 32];
        raw[..8].copy_from_slice(&number.to_le_bytes());
        Digest::Sha256(raw)
    }

    fn eligible_holders(retries: &mut Retries, number: u64) -> Vec<NodeId> {
        let mut holders = vec![A, B];
        retries.remove_skipped(&digest(number), &mut holders);
        holders
    }

    #[test]
    fn backoff_doubles_up_to_cap_and_resets() {
        let mut retries = Retries::default();
        for delay_ms in [250, 500, 1000, 1500, 1500] {
            retries.record_failure(&digest(1), 1500, 10_000);
            let at_ms = retries.retry_at_ms(&digest(1));
            assert!((10_000 + delay_ms / 2..=10_000 + delay_ms).contains(&at_ms), "{at_ms}");
        }
        retries.remove(&digest(1));
        assert_eq!(retries.retry_at_ms(&digest(1)), 0);
    }

    #[test]
    fn holder_is_skipped_while_others_remain() {
        let mut retries = Retries::default();
        retries.skip_holder(&digest(1), A);
        assert_eq!(eligible_holders(&mut retries, 1), [A, B], "ignored before the first failure");
        retries.record_failure(&digest(1), 5_000, 0);
        retries.record_failure(&digest(2), 5_000, 0);
        retries.skip_holder(&digest(1), A);
        let mut ordered = vec![A, B];
        retries.sort_skipped_last(&digest(1), &mut ordered);
        assert_eq!(ordered, [B, A], "a single-blob fetch tries the skipped holder last");
        assert_eq!(eligible_holders(&mut retries, 1), [B]);
        assert_eq!(eligible_holders(&mut retries, 2), [A, B], "other blobs are unaffected");
        retries.skip_holder(&digest(1), B);
        assert_eq!(eligible_holders(&mut retries, 1), [A, B], "skipping every holder resets the list");
        retries.skip_holder(&digest(1), B);
        assert_eq!(eligible_holders(&mut retries, 1), [A]);
    }

    #[test]
    fn preempted_fetch_waits_unless_it_becomes_urgent() {
        let mut retries = Retries::default();
        retries.record_failure(&digest(1), 60_000, 0);
        retries.postpone(&digest(1), 50);
        assert_eq!(retries.retry_at_ms(&digest(1)), 50 + POSTPONE_MS);
        retries.cancel_deferral(&digest(1));
        assert_eq!(retries.retry_at_ms(&digest(1)), 0);
    }

    #[test]
    fn deferral_times_out() {
        let mut retries = Retries::default();
        assert!(retries.defer(&digest(1), 1_000, 50));
        assert_eq!(retries.retry_at_ms(&digest(1)), 50 + DEFER_POLL_MS);
        assert!(retries.defer(&digest(1), 1_000, 1_049));
        assert!(!retries.defer(&digest(1), 1_000, 1_050), "the deferral timed out");
    }

    #[test]
    fn size_is_bounded() {
        let mut retries = Retries::default();
        for number in 0..100_000 {
            retries.record_failure(&digest(number), 60_000, 0);
        }
        assert_eq!(retries.map.len(), TRACKED_DIGESTS_MAX);
        assert_eq!(retries.retry_at_ms(&digest(99_999)), 0);
        retries.record_failure(&digest(99_999), 60_000, SWEEP_MS - 1);
        assert_eq!(retries.retry_at_ms(&digest(99_999)), 0, "eviction is rate-limited");
        retries.record_failure(&digest(99_999), 60_000, SWEEP_MS);
        assert!(retries.retry_at_ms(&digest(99_999)) > SWEEP_MS, "expired entries were evicted");
        retries.record_failure(&digest(7), 60_000, SWEEP_MS);
        assert_eq!(retries.map.len(), 2);
    }
}

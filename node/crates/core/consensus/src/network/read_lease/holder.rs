//! A follower's read lease, and its requests for the next one. Performs no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use domain::injected::{Bug, is_active};

use super::Grant;
use crate::log::LogPosition;
use crate::network::lease::ClockReading;

/// How many requests can still be answered. The leader normally answers the newest.
const REQUESTS_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLease {
    start: ClockReading,
    grant: Grant,
}

impl ReadLease {
    /// The time left, or `None` if the lease has expired.
    pub(crate) fn remaining(&self, now: ClockReading) -> Option<Duration> {
        let age = if is_active(Bug::LeaseCheckedAtRenewal) { Duration::ZERO } else { self.start.longest_age(&now) };
        self.grant.duration.checked_sub(age).filter(|remaining| !remaining.is_zero())
    }

    /// True if the log meets the conditions of the lease. A log that ends with a later leader's entry contains every
    /// entry that committed before that leader, so the order of log ids is the right comparison.
    pub(crate) fn covers(&self, log: &LogPosition) -> bool {
        log.last >= Some(self.grant.required_entry) && log.membership <= Some(self.grant.membership_as_of)
    }
}

pub(super) struct Holder {
    last_token: u64,
    /// Each request's token, and a time before it was sent. Oldest first.
    requests: VecDeque<(u64, ClockReading)>,
    lease: Option<ReadLease>,
    has_declined: bool,
}

impl Holder {
    pub(super) fn new(last_token: u64) -> Self {
        Holder { last_token, requests: VecDeque::new(), lease: None, has_declined: false }
    }

    /// Accepts a grant, and returns the token of a new request.
    pub(super) fn renew(&mut self, grant: Option<Grant>, now: ClockReading) -> Option<u64> {
        if self.has_declined {
            return None;
        }
        if let Some(grant) = grant
            && let Some(position) = self.requests.iter().position(|(token, _)| *token == grant.token)
        {
            let start = if is_active(Bug::LeaseFromReceipt) { now } else { self.requests[position].1 };
            self.lease = Some(ReadLease { start, grant });
            self.requests.drain(..position);
        }
        if self.requests.len() == REQUESTS_MAX {
            self.requests.pop_front();
        }
        self.last_token += 1;
        self.requests.push_back((self.last_token, now));
        Some(self.last_token)
    }

    pub(super) fn current(&self) -> Option<ReadLease> {
        self.lease
    }

    /// True if the leader may count this node as a holder, even if no grant has arrived yet.
    pub(super) fn has_requested(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Drops the lease, and any grant that is still in transit.
    pub(super) fn clear(&mut self) {
        self.lease = None;
        self.requests.clear();
    }

    pub(super) fn decline(&mut self) {
        self.clear();
        self.has_declined = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{LeaderId, LogId};

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: 1 }, index)
    }

    fn grant(token: Option<u64>) -> Option<Grant> {
        Some(Grant {
            token: token?,
            duration: Duration::from_secs(1),
            required_entry: id(2, 10),
            membership_as_of: id(2, 8),
        })
    }

    /// A lease that was requested at `start` and arrived 600 ms later.
    fn lease(start: ClockReading) -> ReadLease {
        let mut holder = Holder::new(0);
        let token = holder.renew(None, start);
        holder.renew(grant(token), start.after(600, 600));
        holder.current().unwrap()
    }

    #[test]
    fn lease_counts_from_the_request() {
        let start = ClockReading::now();
        assert_eq!(lease(start).remaining(start.after(999, 999)), Some(Duration::from_millis(1)));
        assert_eq!(lease(start).remaining(start.after(1000, 1000)), None);
    }

    #[test]
    fn lease_expires_by_either_clock() {
        let start = ClockReading::now();
        assert_eq!(lease(start).remaining(start.after(700, 60_000)), None, "the machine was suspended");
        assert_eq!(lease(start).remaining(start.after(1000, 0)), None, "the wall clock was set back");
    }

    #[test]
    fn lease_needs_the_required_entry_and_an_unchanged_membership() {
        let lease = lease(ClockReading::now());
        let covers = |last, membership| {
            lease.covers(&LogPosition { last: Some(last), membership: Some(membership), newest_conflict: 0 })
        };
        assert!(covers(id(2, 10), id(2, 8)));
        assert!(!covers(id(2, 9), id(1, 1)));
        assert!(!covers(id(1, 50), id(1, 1)), "an earlier leader's entries do not count");
        assert!(!covers(id(2, 11), id(2, 9)));
    }

    #[test]
    fn grant_for_another_process_is_ignored() {
        let (mut holder, now) = (Holder::new(100), ClockReading::now());
        holder.renew(None, now);
        holder.renew(grant(Some(7)), now);
        assert!(holder.current().is_none());
    }

    #[test]
    fn grant_in_transit_is_ignored_after_declining() {
        let (mut holder, now) = (Holder::new(0), ClockReading::now());
        let token = holder.renew(None, now);
        holder.decline();
        assert_eq!(holder.renew(grant(token), now), None);
        assert!(holder.current().is_none());
    }
}

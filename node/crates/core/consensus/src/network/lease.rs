//! The leader lease, which allows linearizable reads without a round trip. Performs no I/O.
//!
//! A voter that accepts a heartbeat grants a vote lease: for a fixed time it votes for no other candidate, even across
//! a restart (`raft_node::vote_lease`). Its reply states the duration, because nodes may have different timing
//! settings. The leader counts from when it *sent* the heartbeat. While a majority's leases are valid, no other node
//! can be elected, so the leader knows the latest commit.
//!
//! Hazards and their mitigations:
//!
//! - Clocks drift. The leader uses only half of each lease.
//! - The process can be paused (SIGSTOP). The leader checks the lease after reading the commit index.
//! - Suspending the machine stops the monotonic clock. A lease is void if that clock and the wall clock disagree.
//! - A leadership transfer bypasses vote leases. openraft returns no read index once a transfer has started.
//!
//! openraft's own lease is not used. It assumes that all voters have the leader's timeouts, and trusts the monotonic
//! clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use runtime::clock::{self, Instant};

use crate::model::Timing;
use crate::raft::types::LeaderId;

/// A reading of both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockReading {
    pub(super) monotonic: Instant,
    wall_ms: u64,
}

impl ClockReading {
    pub(crate) fn now() -> Self {
        ClockReading { monotonic: clock::now(), wall_ms: clock::wall_ms() }
    }

    /// Time from `self` to `now`, by the clock that has advanced more.
    pub(super) fn longest_age(&self, now: &ClockReading) -> Duration {
        let wall_age = Duration::from_millis(now.wall_ms.saturating_sub(self.wall_ms));
        wall_age.max(now.monotonic.saturating_duration_since(self.monotonic))
    }

    #[cfg(test)]
    pub(super) fn after(self, monotonic_ms: u64, wall_ms: u64) -> Self {
        ClockReading {
            monotonic: self.monotonic + Duration::from_millis(monotonic_ms),
            wall_ms: self.wall_ms + wall_ms,
        }
    }

    /// Time from `self` to `now`, or `None` if the clocks disagree by more than `tolerance`.
    fn age(&self, now: &ClockReading, tolerance: Duration) -> Option<Duration> {
        let age = now.monotonic.saturating_duration_since(self.monotonic);
        // A wall clock that moved backwards counts as zero elapsed time.
        let wall_age = Duration::from_millis(now.wall_ms.saturating_sub(self.wall_ms));
        (wall_age.abs_diff(age) <= tolerance).then_some(age)
    }
}

/// A voter's commitment not to vote for another candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteLease {
    /// When the leader sent the acknowledged heartbeat.
    pub(crate) sent: ClockReading,
    pub(crate) duration: Duration,
}

impl VoteLease {
    /// Reads the lease from a heartbeat reply.
    pub(crate) fn from_reply(sent: ClockReading, vote_lease_ms: u64, local_timing: &Timing) -> Self {
        let stated = Duration::from_millis(vote_lease_ms);
        VoteLease { sent, duration: if is_active(Bug::AssumeOwnTiming) { local_timing.election_max } else { stated } }
    }

    fn is_valid(&self, now: &ClockReading) -> bool {
        self.sent.age(now, self.duration / 8).is_some_and(|age| age < self.duration / 2)
    }
}

/// The latest vote lease that each node has granted to the leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderLease {
    leader: Option<LeaderId>,
    vote_leases: BTreeMap<NodeId, VoteLease>,
}

impl LeaderLease {
    /// Records that a node accepted `leader`.
    pub(crate) fn record(&mut self, leader: LeaderId, node: NodeId, vote_lease: VoteLease) {
        if self.leader < Some(leader) {
            self.leader = Some(leader);
            self.vote_leases.clear();
        }
        if self.leader == Some(leader) {
            let newest = self.vote_leases.entry(node).or_insert(vote_lease);
            if newest.sent.monotonic < vote_lease.sent.monotonic {
                *newest = vote_lease;
            }
        }
    }

    /// How long a majority of every voter set keeps its vote lease for `leader`. `usable` gives the part of a vote
    /// lease that counts.
    pub(super) fn remaining(
        &self,
        leader: LeaderId,
        voters: &[BTreeSet<NodeId>],
        usable: impl Fn(Duration) -> Duration,
        now: ClockReading,
    ) -> Duration {
        let of_node = |node: &NodeId| match self.vote_leases.get(node).filter(|_| self.leader == Some(leader)) {
            _ if node.0 == leader.node_id => usable(Duration::MAX),
            Some(lease) => usable(lease.duration).saturating_sub(lease.sent.longest_age(&now)),
            None => Duration::ZERO,
        };
        let of_majority = |set: &BTreeSet<NodeId>| {
            let mut times: Vec<Duration> = set.iter().map(of_node).collect();
            times.sort_unstable();
            times.into_iter().nth_back(set.len() / 2).unwrap_or_default()
        };
        voters.iter().map(of_majority).min().unwrap_or_default()
    }

    /// True if a majority of every voter set has a valid lease for `leader`. The leader itself, `me`, always counts.
    pub(crate) fn is_valid(
        &self,
        leader: LeaderId,
        me: NodeId,
        voters: &[BTreeSet<NodeId>],
        now: ClockReading,
    ) -> bool {
        let has_granted = |node: &&NodeId| {
            **node == me
                || self.leader == Some(leader)
                    && self.vote_leases.get(node).is_some_and(|vote_lease| vote_lease.is_valid(&now))
        };
        self.leader <= Some(leader) && voters.iter().all(|set| set.iter().filter(has_granted).count() > set.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Config, Profile};

    const LEASE_DURATION: Duration = Duration::from_millis(800);

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn sets(sets: &[&[u64]]) -> Vec<BTreeSet<NodeId>> {
        sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect()
    }

    fn is_valid(lease: &LeaderLease, term: u64, voters: &[&[u64]], now: ClockReading) -> bool {
        lease.is_valid(leader(term), NodeId(1), &sets(voters), now)
    }

    fn vote_lease(sent: ClockReading) -> VoteLease {
        VoteLease { sent, duration: LEASE_DURATION }
    }

    #[test]
    fn lease_duration_comes_from_voters() {
        let wan = Timing::from_config(&Config::for_tests(Profile::Wan));
        let (start, three) = (ClockReading::now(), [&[1, 2, 3][..]]);
        for (vote_lease_ms, lease_ms) in [(800, 400), (4_000, 2_000)] {
            let mut lease = LeaderLease::default();
            lease.record(leader(5), NodeId(2), VoteLease::from_reply(start, vote_lease_ms, &wan));
            assert!(is_valid(&lease, 5, &three, start.after(lease_ms - 1, lease_ms - 1)), "{vote_lease_ms}");
            assert!(!is_valid(&lease, 5, &three, start.after(lease_ms, lease_ms)), "{vote_lease_ms}");
        }
    }

    #[test]
    fn lease_needs_recent_replies_from_majority() {
        let start = ClockReading::now();
        let mut lease = LeaderLease::default();
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert!(!is_valid(&lease, 5, three, start), "no voter has responded yet");
        assert!(is_valid(&lease, 5, &[&[1]], start), "a sole voter is a majority");
        lease.record(leader(5), NodeId(2), vote_lease(start));
        assert!(is_valid(&lease, 5, three, start.after(399, 399)));
        assert!(!is_valid(&lease, 5, three, start.after(400, 400)), "the second half is the margin for clock drift");
        assert!(!is_valid(&lease, 5, &[&[1, 2, 3, 4]], start), "half of the voters is not a majority");
        assert!(!is_valid(&lease, 5, &[&[1, 2, 3], &[3, 4, 5]], start), "a joint configuration needs both majorities");
        lease.record(leader(5), NodeId(3), vote_lease(start.after(300, 300)));
        assert!(is_valid(&lease, 5, three, start.after(600, 600)), "the newest majority counts");
        assert!(
            !is_valid(&lease, 5, &[&[1, 2, 3, 4, 5]], start.after(600, 600)),
            "five voters also need the expired lease"
        );
        lease.record(leader(5), NodeId(3), vote_lease(start));
        assert!(is_valid(&lease, 5, three, start.after(600, 600)), "a delayed reply must not shorten the lease");
    }

    #[test]
    fn remaining_time_is_that_of_the_newest_majority() {
        let (start, mut lease) = (ClockReading::now(), LeaderLease::default());
        lease.record(leader(5), NodeId(2), vote_lease(start));
        lease.record(leader(5), NodeId(3), vote_lease(start.after(200, 200)));
        let remaining = |term, voters: &[u64], wall_ms| {
            lease.remaining(leader(term), &sets(&[voters]), |all| all, start.after(300, wall_ms)).as_millis()
        };
        assert_eq!(
            [&[1, 2, 3][..], &[1, 2, 3, 4], &[1, 2, 4, 5]].map(|voters| remaining(5, voters, 300)),
            [700, 500, 0]
        );
        assert_eq!(remaining(6, &[1, 2, 3], 300), 0, "the leases are for another term");
        assert_eq!(remaining(5, &[1, 2, 3], 60_000), 0, "the machine was suspended");
    }

    #[test]
    fn replies_for_other_terms_are_ignored() {
        let start = ClockReading::now();
        let mut lease = LeaderLease::default();
        let three: &[&[u64]] = &[&[1, 2, 3]];
        lease.record(leader(5), NodeId(2), vote_lease(start));
        assert!(!is_valid(&lease, 6, three, start), "no voter has acknowledged the new term");
        lease.record(leader(6), NodeId(3), vote_lease(start));
        assert!(is_valid(&lease, 6, three, start) && !is_valid(&lease, 5, three, start));
        lease.record(leader(5), NodeId(2), vote_lease(start));
        assert!(!is_valid(&lease, 5, three, start), "a late reply must not revive an old term");
    }

    #[test]
    fn suspended_machine_loses_lease() {
        let start = ClockReading::now();
        let mut lease = LeaderLease::default();
        let three: &[&[u64]] = &[&[1, 2, 3]];
        lease.record(leader(5), NodeId(2), vote_lease(start));
        assert!(!is_valid(&lease, 5, three, start.after(50, 60_000)), "the monotonic clock missed a minute");
        assert!(!is_valid(&lease, 5, three, ClockReading { wall_ms: start.wall_ms - 60_000, ..start.after(300, 0) }));
        assert!(is_valid(&lease, 5, three, start.after(300, 250)), "small clock differences are tolerated");
    }
}

//! The leader lease, which allows linearizable reads without a round trip. Performs no I/O.
//!
//! A voter that accepts a heartbeat grants a vote lease: for a fixed time it votes for no other candidate, even across
//! a restart (`member::vote_lease`). Its reply states the duration, because nodes may have different timing settings.
//! The leader counts from when it *sent* the heartbeat. While a majority's leases are valid, no other node can be
//! elected, so the leader knows the latest commit.
//!
//! Hazards and their mitigations:
//!
//! - Clocks drift. The leader uses only half of each lease.
//! - The process can be paused (SIGSTOP). The leader checks the lease after reading the commit index.
//! - Suspending the machine stops the monotonic clock. A lease is void if that clock and the wall clock disagree.
//! - A leadership transfer bypasses vote leases. openraft returns no read index once a transfer has started.
//!
//! openraft's own lease is not used. It credits the reply to one append to a later empty append (0.10.0-alpha.37,
//! `InflightAppendQueue::drain_acked`), so a delayed reply would extend the lease too far.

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
    monotonic: Instant,
    wall_ms: u64,
}

impl ClockReading {
    pub(crate) fn now() -> Self {
        ClockReading { monotonic: clock::now(), wall_ms: clock::wall_ms() }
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
    /// Reads the lease from a heartbeat reply. If the reply has no duration, assumes the shortest of any profile.
    pub(crate) fn from_reply(sent: ClockReading, vote_lease_ms: u64, local_timing: &Timing) -> Self {
        let stated =
            if vote_lease_ms == 0 { Timing::ELECTION_MAX_SHORTEST } else { Duration::from_millis(vote_lease_ms) };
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

    fn after(start: ClockReading, monotonic_ms: u64, wall_ms: u64) -> ClockReading {
        ClockReading {
            monotonic: start.monotonic + Duration::from_millis(monotonic_ms),
            wall_ms: start.wall_ms + wall_ms,
        }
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
        for (vote_lease_ms, lease_ms) in [(800, 400), (4_000, 2_000), (0, 400)] {
            let mut lease = LeaderLease::default();
            lease.record(leader(5), NodeId(2), VoteLease::from_reply(start, vote_lease_ms, &wan));
            assert!(is_valid(&lease, 5, &three, after(start, lease_ms - 1, lease_ms - 1)), "{vote_lease_ms}");
            assert!(!is_valid(&lease, 5, &three, after(start, lease_ms, lease_ms)), "{vote_lease_ms}");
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
        assert!(is_valid(&lease, 5, three, after(start, 399, 399)));
        assert!(!is_valid(&lease, 5, three, after(start, 400, 400)), "the second half is the margin for clock drift");
        assert!(!is_valid(&lease, 5, &[&[1, 2, 3, 4]], start), "half of the voters is not a majority");
        assert!(!is_valid(&lease, 5, &[&[1, 2, 3], &[3, 4, 5]], start), "a joint configuration needs both majorities");
        lease.record(leader(5), NodeId(3), vote_lease(after(start, 300, 300)));
        assert!(is_valid(&lease, 5, three, after(start, 600, 600)), "the newest majority counts");
        assert!(
            !is_valid(&lease, 5, &[&[1, 2, 3, 4, 5]], after(start, 600, 600)),
            "five voters also need the expired lease"
        );
        lease.record(leader(5), NodeId(3), vote_lease(start));
        assert!(is_valid(&lease, 5, three, after(start, 600, 600)), "a delayed reply must not shorten the lease");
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
        assert!(!is_valid(&lease, 5, three, after(start, 50, 60_000)), "the monotonic clock missed a minute");
        assert!(!is_valid(&lease, 5, three, ClockReading { wall_ms: start.wall_ms - 60_000, ..after(start, 300, 0) }));
        assert!(is_valid(&lease, 5, three, after(start, 300, 250)), "small clock differences are tolerated");
    }
}

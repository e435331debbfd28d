//! What the leader knows of its followers in one term: how long their leases may be, and which delays they caused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::NodeId;
use runtime::clock::Instant;

use super::index_times::IndexTimes;
use super::pauses::Pauses;
use super::policy::GrantPolicy;
use crate::model::{Timing, is_majority};
use crate::network::read_lease::LEASE_MAX;
use crate::raft::types::LeaderId;

/// A delay is a stall if it is longer than this, and longer than three round trips.
const STALL_MIN: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Follower {
    /// The last entry of this leader that the node has acknowledged, or 0.
    pub(super) matched: u64,
    /// When this leader's entries were sent to the node.
    pub(super) sent: IndexTimes,
    /// Until when the leader honours the node's lease.
    pub(super) expiry: Option<Instant>,
    pub(super) granted_at: Option<Instant>,
    pub(super) replied_at: Option<Instant>,
    /// The last reply that ended a silence.
    pub(super) silent_until: Option<Instant>,
    /// The unanswered request in that reply.
    pub(super) token: Option<u64>,
    pub(super) has_declined: bool,
    /// The round trips of the last two heartbeats, newest first.
    pub(super) round_trips: [Option<Duration>; 2],
    /// Its append stream has failed, and it has acknowledged no further entry since.
    pub(super) has_stream_failed: bool,
    /// Its append stream replaced a failed one, and has no acknowledgement yet.
    pub(super) is_stream_reopened: bool,
    /// Until when a request on that stream may still be paused.
    pub(super) backoff_until: Option<Instant>,
}

impl Follower {
    pub(super) fn is_holder(&self, now: Instant) -> bool {
        self.expiry > Some(now)
    }

    /// A stall delays one heartbeat, but distance delays both.
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.into_iter().flatten().min()
    }
}

/// The part of the table that starts afresh whenever this node is elected.
#[derive(Default)]
pub(super) struct Term {
    pub(super) leader: Option<LeaderId>,
    pub(super) started_at: Option<Instant>,
    pub(super) policy: GrantPolicy,
    pub(super) followers: BTreeMap<NodeId, Follower>,
    /// When any follower first acknowledged each entry.
    pub(super) acknowledged: IndexTimes,
    /// Entries up to this index need not wait for any holder. No later entry of this leader is committed.
    pub(super) released: u64,
    /// Any node may hold an earlier leader's lease until then. Set only until the policy names the nodes.
    pub(super) unknown_holders_until: Option<Instant>,
    pub(super) is_handed_over: bool,
    /// These voters are about to give way to a sole voter, so they back no further lease.
    pub(super) outgoing_voters: Vec<BTreeSet<NodeId>>,
    pub(super) pauses: Pauses,
    /// The round trip to the nearest majority of the voters that responds.
    pub(super) majority_round_trip: Duration,
}

impl Term {
    fn is_leader(&self, node: NodeId) -> bool {
        self.leader.is_some_and(|leader| leader.node_id == node.0)
    }

    pub(super) fn update_majority_round_trip(&mut self, now: Instant) {
        let of_node = |node: &NodeId| {
            if self.is_leader(*node) {
                return Some(Duration::ZERO);
            }
            let follower = self.followers.get(node)?;
            follower.replied_at.filter(|at| now <= *at + self.policy.duration_max / 2).and(follower.round_trip())
        };
        let of_majority = |voters: &BTreeSet<NodeId>| {
            let mut times: Vec<Duration> = voters.iter().filter_map(of_node).collect();
            times.sort_unstable();
            times.get(voters.len() / 2).copied().unwrap_or(Duration::MAX)
        };
        self.majority_round_trip = self.policy.voters().iter().map(of_majority).max().unwrap_or_default();
    }

    /// The duration of the follower's leases. It covers the follower's own round trips for renewal, and those of the
    /// majority for a change of leader or membership. Safety does not depend on it.
    pub(super) fn lease(&self, follower: &Follower) -> Duration {
        let round_trip = follower.round_trip().unwrap_or(Duration::MAX).max(self.majority_round_trip);
        let wanted = round_trip.saturating_mul(Timing::ROUND_TRIPS_PER_LEASE);
        wanted.max(self.policy.duration_min).min(self.policy.duration_max)
    }

    /// A holder may delay a write, or stay silent, for this long without losing its lease.
    fn tolerance(&self, follower: &Follower) -> Duration {
        self.lease(follower) / 2
    }

    /// When another follower acknowledged the first entry that this one lacks.
    pub(super) fn behind_since(&self, follower: &Follower) -> Option<Instant> {
        self.acknowledged.first_after(follower.matched)
    }

    /// The same, among the entries that cannot commit yet.
    pub(super) fn blocking_since(&self, follower: &Follower) -> Option<Instant> {
        self.acknowledged.first_after(follower.matched.max(self.released))
    }

    pub(super) fn is_lagging(&self, follower: &Follower, now: Instant) -> bool {
        self.behind_since(follower).is_some_and(|since| since + self.tolerance(follower) < now)
    }

    /// The start of the delay that the follower itself has caused. openraft sends it nothing new while it searches for
    /// the end of its log, opens a stream, or waits for an acknowledgement that the commit barrier holds back.
    fn at_fault_since(&self, follower: &Follower) -> Option<Instant> {
        let behind_since = self.behind_since(follower)?;
        if follower.has_stream_failed {
            return Some(behind_since);
        }
        follower.sent.first_after(follower.matched).map(|sent_at| sent_at.max(behind_since))
    }

    /// False if writes would wait without the follower's lease too, as when the leader is the one that is cut off.
    fn is_behind_majority(&self, follower: &Follower) -> bool {
        let ahead = self.followers.iter().filter(|(_, other)| other.matched > follower.matched).map(|(node, _)| *node);
        let ahead: BTreeSet<NodeId> = ahead.chain(self.leader.map(|leader| NodeId(leader.node_id))).collect();
        self.policy.voters().iter().all(|voters| is_majority(voters, &ahead))
    }

    /// True if the follower has missed its recent heartbeats.
    pub(super) fn is_silent(&self, follower: &Follower, now: Instant) -> bool {
        let limit = STALL_MIN.max(self.lease(follower) / 3);
        follower.replied_at.is_none_or(|at| self.pauses.running_time(at, now) > limit)
    }

    /// Tells a failing process or link from a disk that is busy, as in a burst of pushes.
    pub(super) fn has_lost_contact(&self, follower: &Follower, since: Instant, now: Instant) -> bool {
        follower.has_stream_failed || follower.silent_until > Some(since) || self.is_silent(follower, now)
    }

    /// True if a holder's lease has expired under a write, or if it has lost contact and delayed one by half a lease.
    pub(super) fn should_suspend(&self, follower: &Follower, now: Instant) -> bool {
        let Some(expiry) = follower.expiry else { return false };
        if self.blocking_since(follower).is_none_or(|since| since >= expiry) {
            return false;
        }
        let is_long_ago = |since: Instant| self.pauses.running_time(since, now) > self.tolerance(follower);
        // An inherited or withdrawn lease can also expire while a healthy node's acknowledgement is in transit.
        let has_failed = expiry <= now && follower.granted_at.is_some() && follower.replied_at.is_none_or(is_long_ago);
        let is_too_late = |since| is_long_ago(since) && (expiry <= now || self.has_lost_contact(follower, since, now));
        (has_failed || self.at_fault_since(follower).is_some_and(is_too_late)) && self.is_behind_majority(follower)
    }

    /// The start of the follower's current delay, if that is a stall.
    pub(super) fn stalled_since(&self, follower: &Follower, now: Instant) -> Option<Instant> {
        let since = self.at_fault_since(follower)?;
        let limit = STALL_MIN.max(follower.round_trip().unwrap_or(LEASE_MAX) * 3);
        (self.pauses.running_time(since, now) > limit && self.is_behind_majority(follower)).then_some(since)
    }

    /// For a heartbeat reply at `now`: the time since the previous one, unless the follower was silent or slow.
    pub(super) fn healthy_interval(&self, follower: &Follower, now: Instant) -> Option<Duration> {
        let interval = self.pauses.running_time(follower.replied_at.or(self.started_at)?, now);
        let delay = self.at_fault_since(follower).map_or(Duration::ZERO, |since| self.pauses.running_time(since, now));
        (interval.max(delay) <= self.tolerance(follower)).then_some(interval)
    }
}

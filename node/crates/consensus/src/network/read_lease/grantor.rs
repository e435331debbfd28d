//! The leader's table of read leases: decides who gets one, and when an entry may commit. Performs no I/O.

mod ack_times;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use runtime::clock::Instant;

use self::ack_times::AckTimes;
use super::succession::{Handover, Succession};
use super::suspension::Suspension;
use super::{Grant, LEASE_MAX, shorten_for_drift};
use crate::model::{LeaseState, MemberLease};
use crate::raft::types::{LeaderId, LogId};

/// openraft's longest pause after a failed append stream. It also delays each request that the new stream takes before
/// its first reply.
const REPLICATION_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The inputs from Raft and the replicated state. They may be out of date: a holder checks the membership itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct GrantPolicy {
    /// The other nodes of the latest and the committed membership.
    pub(crate) members: BTreeSet<NodeId>,
    pub(crate) eligible: BTreeSet<NodeId>,
    /// The longest lease. If this node restarts, it reports its leases as valid for this long.
    pub(crate) duration: Duration,
    pub(crate) granting: Granting,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum Granting {
    Disabled,
    #[default]
    Pending,
    /// `committed` is an entry of this leader, and `voters` is the membership at that entry.
    Enabled {
        committed: LogId,
        voters: Vec<BTreeSet<NodeId>>,
    },
}

#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    /// The last entry of this leader that the node has acknowledged, or 0.
    matched: u64,
    /// Until when the leader honours the node's lease.
    expiry: Option<Instant>,
    granted_at: Option<Instant>,
    replied_at: Option<Instant>,
    /// The unanswered request in that reply.
    token: Option<u64>,
    has_declined: bool,
    /// The shortest heartbeat round trip.
    round_trip: Option<Duration>,
    /// When its acknowledgement last waited for another node. openraft may send it nothing during that wait.
    gated_at: Option<Instant>,
    /// Its append stream replaced a failed one, and has no acknowledgement yet.
    is_stream_reopened: bool,
    /// Until when a request on that stream may still be paused.
    backoff_until: Option<Instant>,
}

impl Follower {
    /// The start of the delay that the node itself has caused, if it has been behind since `behind_since`.
    fn at_fault_since(&self, behind_since: Instant) -> Instant {
        self.gated_at.map_or(behind_since, |at| at.max(behind_since))
    }

    fn is_holder(&self, now: Instant) -> bool {
        self.expiry > Some(now)
    }
}

/// The part of the table that starts afresh whenever this node is elected.
#[derive(Default)]
struct Term {
    leader: Option<LeaderId>,
    policy: GrantPolicy,
    followers: BTreeMap<NodeId, Follower>,
    ack_times: AckTimes,
    /// The highest acknowledgement that openraft has seen. No later entry of this leader is committed.
    released: u64,
    /// Any member may hold an earlier leader's lease until then. Set only until the policy names the members.
    unknown_holders_until: Option<Instant>,
    is_handed_over: bool,
}

pub(crate) struct Grantor {
    pub(crate) succession: Succession,
    term: Term,
    suspensions: BTreeMap<NodeId, Suspension>,
    /// The latest append stream to each node.
    streams: BTreeMap<NodeId, Weak<()>>,
}

impl Term {
    /// A holder may delay a write, or stay silent, for this long without losing its lease.
    fn tolerance(&self) -> Duration {
        self.policy.duration / 2
    }

    fn is_lagging(&self, follower: &Follower, now: Instant) -> bool {
        self.ack_times.behind_since(follower.matched).is_some_and(|since| since + self.tolerance() < now)
    }
}

impl Grantor {
    pub(super) fn new(now: Instant) -> Self {
        Grantor {
            succession: Succession::new(now),
            term: Term::default(),
            suspensions: BTreeMap::new(),
            streams: BTreeMap::new(),
        }
    }

    /// Records an append stream, which counts as open until the result is dropped.
    pub(super) fn open_stream(&mut self, node: NodeId) -> Arc<()> {
        if let Some(follower) = self.term.followers.get_mut(&node) {
            follower.is_stream_reopened = follower.matched > 0;
        }
        let stream = Arc::new(());
        self.streams.insert(node, Arc::downgrade(&stream));
        stream
    }

    /// Brings the table to the term of `leader` and to the time `now`. Returns false for an earlier term.
    fn advance(&mut self, leader: LeaderId, now: Instant) -> bool {
        if self.term.leader < Some(leader) {
            self.begin_term(leader, now);
        }
        let tolerance = self.term.tolerance();
        for (node, follower) in &mut self.term.followers {
            if follower.matched > self.term.released {
                follower.gated_at = Some(now);
            }
            let Some(expiry) = follower.expiry else { continue };
            let waiting_since = self.term.ack_times.behind_since(follower.matched).filter(|since| *since < expiry);
            let waited = waiting_since.map(|since| now.saturating_duration_since(follower.at_fault_since(since)));
            let is_silent = follower.replied_at.is_none_or(|at| at + tolerance < now);
            // An inherited or withdrawn lease can also expire while a healthy node's acknowledgement is in transit.
            let has_failed = expiry <= now && is_silent && follower.granted_at.is_some();
            if waited.is_some_and(|waited| waited > tolerance || has_failed) {
                self.suspensions.entry(*node).or_default().begin(now);
            }
            follower.expiry = (expiry > now).then_some(expiry);
        }
        self.term.leader == Some(leader)
    }

    fn begin_term(&mut self, leader: LeaderId, now: Instant) {
        let policy = GrantPolicy { duration: LEASE_MAX, ..GrantPolicy::default() };
        self.term = Term { leader: Some(leader), policy, ..Term::default() };
        // What this node saw in an earlier term may be long past.
        self.suspensions.values_mut().for_each(|suspension| suspension.remaining = None);
        let expiry = self.succession.inherited_until(now);
        let Some(Handover { holders, suspended }) = self.succession.take_handover(leader) else {
            self.term.unknown_holders_until = expiry;
            return;
        };
        let others = holders.into_iter().filter(|node| node.0 != leader.node_id);
        self.term.followers = others.map(|node| (node, Follower { expiry, ..Follower::default() })).collect();
        for node in suspended {
            self.suspensions.entry(node).or_default().begin(now);
        }
    }

    pub(super) fn set_policy(&mut self, leader: LeaderId, policy: GrantPolicy, now: Instant) {
        if !self.advance(leader, now) {
            return;
        }
        let inherited = self.term.unknown_holders_until.take();
        for node in &policy.members {
            let follower = self.term.followers.entry(*node).or_default();
            follower.expiry = follower.expiry.max(inherited);
        }
        self.term.followers.retain(|node, follower| policy.members.contains(node) || follower.is_holder(now));
        self.suspensions.retain(|node, _| policy.members.contains(node));
        self.streams.retain(|node, _| policy.members.contains(node));
        self.term.policy = policy;
    }

    /// Records the reply to a heartbeat that was sent at `sent`. Without a token, the node holds no lease.
    pub(super) fn record_reply(
        &mut self,
        leader: LeaderId,
        node: NodeId,
        sent: Instant,
        token: Option<u64>,
        now: Instant,
    ) {
        if !self.advance(leader, now) {
            return;
        }
        let mut follower = self.term.followers.get(&node).copied().unwrap_or_default();
        if let Some(suspension) = self.suspensions.get_mut(&node) {
            let interval = follower.replied_at.map(|at| now.saturating_duration_since(at));
            let is_current = !self.term.is_lagging(&follower, now);
            suspension.observe(interval.filter(|interval| is_current && *interval <= self.term.tolerance()), now);
        }
        let round_trip = now.saturating_duration_since(sent);
        follower.round_trip = Some(follower.round_trip.map_or(round_trip, |shortest| shortest.min(round_trip)));
        // A later grant may have reached a restarted process.
        if token.is_none() && follower.granted_at <= Some(sent) {
            follower.expiry = None;
        }
        let follower = Follower { replied_at: Some(now), token, has_declined: token.is_none(), ..follower };
        self.term.followers.insert(node, follower);
    }

    /// Answers the node's latest request. `backing` tells for how long a majority of the given voters backs a lease.
    pub(super) fn grant(
        &mut self,
        leader: LeaderId,
        node: NodeId,
        backing: impl FnOnce(&[BTreeSet<NodeId>]) -> Duration,
        now: Instant,
    ) -> Option<Grant> {
        if !self.advance(leader, now) || self.term.is_handed_over || self.succession.is_superseded(leader) {
            return None;
        }
        if self.refusal(node, self.term.followers.get(&node)?, now).is_some() {
            return None;
        }
        let Term { policy, followers, ack_times, released, .. } = &mut self.term;
        let Granting::Enabled { committed, voters } = &policy.granting else { return None };
        let follower = followers.get_mut(&node)?;
        // Count from the oldest waiting write, so that renewals cannot delay it by more than one lease.
        let limit = ack_times.behind_since(follower.matched).map_or(now, |since| since.min(now)) + policy.duration;
        let expiry = Some(limit.min(now + backing(voters))).filter(|expiry| *expiry > now)?;
        let (token, requested_at) = (follower.token.take()?, follower.replied_at?);
        (follower.expiry, follower.granted_at) = (follower.expiry.max(Some(expiry)), Some(now));
        self.succession.back_until(expiry);
        Some(Grant {
            token,
            duration: shorten_for_drift(expiry.saturating_duration_since(requested_at)),
            // `matched` covers entries that the node acknowledged and then lost to a disk fault.
            required_entry: LogId::new(leader, committed.index.max(*released).max(follower.matched)),
            membership_as_of: *committed,
        })
    }

    /// The reason why the node gets no lease now, if there is one.
    fn refusal(&self, node: NodeId, follower: &Follower, now: Instant) -> Option<LeaseState> {
        let term = &self.term;
        let suspended = self.suspensions.get(&node).and_then(|suspension| suspension.remaining);
        if matches!(term.policy.granting, Granting::Disabled) {
            Some(LeaseState::Disabled)
        } else if !term.policy.eligible.contains(&node) {
            Some(LeaseState::Ineligible)
        } else if follower.replied_at.is_none_or(|at| at + term.policy.duration < now) {
            Some(LeaseState::Unreachable)
        } else if follower.has_declined {
            Some(LeaseState::Declined)
        } else if let Some(remaining) = suspended {
            Some(LeaseState::Suspended { remaining })
        } else {
            // Heartbeats reach a restarted node before appends do. With a new lease, it would delay writes until then.
            let is_closed = self.streams.get(&node).is_some_and(|stream| stream.strong_count() == 0);
            let is_reconnecting = !follower.is_holder(now) && (is_closed || follower.backoff_until > Some(now));
            (follower.matched == 0 || is_reconnecting || term.is_lagging(follower, now)).then_some(LeaseState::Lagging)
        }
    }

    /// Records that `node` has an entry that this node wrote as the leader.
    pub(super) fn record_ack(&mut self, node: NodeId, entry: LogId, now: Instant) {
        if self.advance(entry.leader_id, now) {
            self.term.ack_times.record(entry.index, now);
            let follower = self.term.followers.entry(node).or_default();
            let suspension = self.suspensions.entry(node).or_default();
            if entry.index > follower.matched
                && let Some(since) = self.term.ack_times.behind_since(follower.matched)
                && (follower.is_holder(now) || suspension.remaining.is_some())
            {
                suspension.record_delay(follower.at_fault_since(since), follower.round_trip.unwrap_or(LEASE_MAX), now);
            }
            follower.matched = follower.matched.max(entry.index);
            if std::mem::take(&mut follower.is_stream_reopened) {
                follower.backoff_until = Some(now + REPLICATION_BACKOFF_MAX);
            }
        }
    }

    /// Lets such an entry commit if every holder has it. Otherwise returns when the next blocking lease expires.
    pub(super) fn release(&mut self, entry: LogId, now: Instant) -> Result<(), Instant> {
        if !self.advance(entry.leader_id, now) || entry.index <= self.term.released {
            // openraft ignores the acknowledgements of an earlier term.
            return Ok(());
        }
        let behind = self.term.followers.values().filter(|follower| follower.matched < entry.index);
        let ignored = if is_active(Bug::AckWithoutHolder) { 1 } else { 0 };
        let expiries = behind.filter_map(|follower| follower.expiry).skip(ignored);
        if let Some(expiry) = expiries.chain(self.term.unknown_holders_until).filter(|expiry| *expiry > now).min() {
            return Err(expiry);
        }
        self.term.released = entry.index;
        Ok(())
    }

    /// Stops granting for the rest of the term. Returns `None` if the holders are not known.
    pub(super) fn hand_over(&mut self, leader: LeaderId, now: Instant) -> Option<Handover> {
        if !self.advance(leader, now) || self.term.unknown_holders_until.is_some() {
            return None;
        }
        self.term.is_handed_over = true;
        let holders = self.term.followers.iter().filter(|(_, follower)| follower.is_holder(now));
        let suspended = self.suspensions.iter().filter(|(_, suspension)| suspension.remaining.is_some());
        Some(Handover {
            holders: holders.map(|(node, _)| *node).collect(),
            suspended: suspended.map(|(node, _)| *node).collect(),
        })
    }

    /// The state of each follower, or nothing if the table is not that of `leader`.
    pub(crate) fn members(&self, leader: LeaderId, now: Instant) -> Vec<MemberLease> {
        let describe = |(node, follower): (&NodeId, &Follower)| {
            let is_holder = follower.is_holder(now);
            let waiting_since = self.term.ack_times.behind_since(follower.matched).filter(|_| is_holder);
            MemberLease {
                node: *node,
                state: match follower.granted_at {
                    Some(_) if is_holder => LeaseState::Held,
                    None if is_holder => LeaseState::Inherited,
                    _ => self.refusal(*node, follower, now).unwrap_or(LeaseState::Pending),
                },
                write_wait: waiting_since.map(|since| now.saturating_duration_since(since)),
                suspensions: self.suspensions.get(node).map_or(0, |suspension| suspension.count),
            }
        };
        self.term.followers.iter().filter(|_| self.term.leader == Some(leader)).map(describe).collect()
    }
}

#[cfg(test)]
mod tests;

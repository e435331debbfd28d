//! The leader's table of read leases: decides who gets one, and when an entry may commit. Performs no I/O.

mod index_times;
mod pauses;
mod policy;
mod term;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use runtime::clock::Instant;

use self::index_times::IndexTimes;
pub(crate) use self::policy::{GrantPolicy, Granting};
use self::term::{Follower, Term};
use super::succession::{Handover, Inheritance, Succession};
use super::suspension::Suspension;
use super::{Grant, LEASE_MAX, shorten_for_drift};
use crate::model::{LeaseState, MemberLease};
use crate::raft::types::{LeaderId, LogId};

/// openraft's longest pause after a failed append stream. It also delays each request that the new stream takes before
/// its first reply.
const REPLICATION_BACKOFF_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Grantor {
    pub(crate) succession: Succession,
    term: Term,
    suspensions: BTreeMap<NodeId, Suspension>,
    /// The latest append stream to each node.
    streams: BTreeMap<NodeId, Weak<()>>,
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

    /// Records that an append stream failed, or could not be opened.
    pub(crate) fn record_stream_failure(&mut self, node: NodeId) {
        if let Some(follower) = self.term.followers.get_mut(&node) {
            follower.has_stream_failed = true;
        }
    }

    /// Records that `node` answered, but needs earlier entries first. The leader sends the others again.
    pub(super) fn record_conflict(&mut self, node: NodeId) {
        if let Some(follower) = self.term.followers.get_mut(&node) {
            follower.sent = IndexTimes::default();
        }
    }

    /// Records that an entry that this node wrote as the leader is on its way to `node`.
    pub(crate) fn record_sent(&mut self, node: NodeId, entry: LogId, now: Instant) {
        if self.advance(entry.leader_id, now) {
            self.term.followers.entry(node).or_default().sent.record(entry.index, now);
        }
    }

    /// Brings the table to the term of `leader` and to the time `now`. Returns false for an earlier term.
    fn advance(&mut self, leader: LeaderId, now: Instant) -> bool {
        if self.term.leader < Some(leader) {
            self.begin_term(leader, now);
        }
        self.term.pauses.observe(now);
        for (node, follower) in &self.term.followers {
            if self.term.should_suspend(follower, now) {
                self.suspensions.entry(*node).or_default().begin(now);
            }
        }
        for follower in self.term.followers.values_mut() {
            follower.expiry = follower.expiry.filter(|expiry| *expiry > now);
        }
        self.term.leader == Some(leader)
    }

    fn begin_term(&mut self, leader: LeaderId, now: Instant) {
        let policy = GrantPolicy { duration_min: LEASE_MAX, duration_max: LEASE_MAX, ..GrantPolicy::default() };
        self.term = Term { leader: Some(leader), started_at: Some(now), policy, ..Term::default() };
        // What this node saw in an earlier term may be long past.
        self.suspensions.values_mut().for_each(|suspension| suspension.remaining = None);
        let inherited_until = self.succession.inherited_until(now);
        let Some(Inheritance { holders, suspended, released }) = self.succession.take_handover(leader) else {
            self.term.unknown_holders_until = inherited_until;
            return;
        };
        self.term.released = released;
        for (node, until) in holders.into_iter().filter(|(node, _)| node.0 != leader.node_id) {
            // Both are upper bounds.
            let expiry = inherited_until.min(Some(until));
            self.term.followers.insert(node, Follower { expiry, ..Follower::default() });
        }
        for (node, progress) in suspended {
            self.suspensions.entry(node).or_default().resume(progress);
        }
    }

    pub(super) fn set_policy(&mut self, leader: LeaderId, policy: GrantPolicy, now: Instant) {
        if !self.advance(leader, now) {
            return;
        }
        let inherited = self.term.unknown_holders_until.take();
        for node in &policy.nodes {
            let follower = self.term.followers.entry(*node).or_default();
            follower.expiry = follower.expiry.max(inherited);
        }
        self.term.followers.retain(|node, follower| policy.nodes.contains(node) || follower.is_holder(now));
        self.suspensions.retain(|node, _| policy.nodes.contains(node));
        self.streams.retain(|node, _| policy.nodes.contains(node));
        if !policy.voters().is_empty() && policy.voters() != self.term.outgoing_voters {
            self.term.outgoing_voters.clear();
        }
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
        if let Some(suspension) = self.suspensions.get_mut(&node)
            && let Some(follower) = self.term.followers.get(&node)
        {
            suspension.observe(self.term.healthy_interval(follower, now), now);
        }
        let was_silent = self.term.followers.get(&node).is_some_and(|follower| self.term.is_silent(follower, now));
        let follower = self.term.followers.entry(node).or_default();
        if was_silent {
            follower.silent_until = Some(now);
        }
        follower.round_trips = [Some(now.saturating_duration_since(sent)), follower.round_trips[0]];
        // A later grant may have reached a restarted process.
        if token.is_none() && follower.granted_at <= Some(sent) {
            follower.expiry = None;
        }
        follower.replied_at = Some(now);
        follower.token = token;
        follower.has_declined = token.is_none();
        self.term.update_majority_round_trip(now);
    }

    /// True if the node should give its lease back, so that writes stop waiting for it before the lease expires.
    pub(super) fn should_revoke(&self, node: NodeId, now: Instant) -> bool {
        let Term { policy, followers, .. } = &self.term;
        let is_ineligible = policy.nodes.contains(&node) && !policy.eligible.contains(&node);
        is_ineligible && followers.get(&node).is_some_and(|follower| follower.is_holder(now))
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
        let follower = self.term.followers.get(&node)?;
        if self.refusal(node, follower, now).is_some() || self.term.policy.voters() == self.term.outgoing_voters {
            return None;
        }
        // Count from the oldest waiting write, so that renewals cannot delay it by more than one lease.
        let limit = self.term.behind_since(follower).map_or(now, |since| since.min(now)) + self.term.lease(follower);
        let Term { policy, followers, released, .. } = &mut self.term;
        let Granting::Enabled { committed, voters } = &policy.granting else { return None };
        let follower = followers.get_mut(&node)?;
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
        } else if follower.replied_at.is_none_or(|at| at + term.lease(follower) < now) {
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
        if !self.advance(entry.leader_id, now) {
            return;
        }
        self.term.acknowledged.record(entry.index, now);
        let suspension = self.suspensions.entry(node).or_default();
        if let Some(follower) = self.term.followers.get(&node)
            && entry.index > follower.matched
            && (follower.is_holder(now) || suspension.remaining.is_some())
            && let Some(since) = self.term.stalled_since(follower, now)
        {
            if self.term.has_lost_contact(follower, since, now) {
                suspension.record_stall(since, now);
            } else {
                suspension.record_slow_sync(since, now);
            }
        }
        let follower = self.term.followers.entry(node).or_default();
        if entry.index > follower.matched {
            follower.matched = entry.index;
            follower.has_stream_failed = false;
        }
        if std::mem::take(&mut follower.is_stream_reopened) {
            follower.backoff_until = Some(now + REPLICATION_BACKOFF_MAX);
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

    /// Stops granting while these are the voters. Returns true once no node can hold a lease.
    pub(crate) fn drain(&mut self, leader: LeaderId, voters: Vec<BTreeSet<NodeId>>, now: Instant) -> bool {
        if !self.advance(leader, now) {
            return false;
        }
        let term = &mut self.term;
        term.outgoing_voters = voters;
        // An outdated policy would grant, or clear the mark.
        (term.policy.voters().is_empty() || term.policy.voters() == term.outgoing_voters)
            && term.unknown_holders_until <= Some(now)
            && !term.followers.values().any(|follower| follower.is_holder(now))
    }

    /// Stops granting for the rest of the term. Returns `None` if the holders are not known.
    pub(super) fn hand_over(&mut self, leader: LeaderId, now: Instant) -> Option<Handover> {
        if !self.advance(leader, now) || self.term.unknown_holders_until.is_some() {
            return None;
        }
        self.term.is_handed_over = true;
        let holders = self.term.followers.iter().filter_map(|(node, follower)| Some((*node, follower.expiry? - now)));
        let suspended = self.suspensions.iter().filter_map(|(node, suspension)| Some((*node, suspension.progress()?)));
        Some(Handover {
            holders: holders.collect(),
            suspended: suspended.collect(),
            released: Some(LogId::new(leader, self.term.released)),
        })
    }

    /// The state of each follower, or nothing if the table is not that of `leader`.
    pub(crate) fn leases(&self, leader: LeaderId, now: Instant) -> Vec<MemberLease> {
        let describe = |(node, follower): (&NodeId, &Follower)| {
            let is_holder = follower.is_holder(now);
            let waiting_since = self.term.blocking_since(follower).filter(|_| is_holder);
            MemberLease {
                node: *node,
                state: match follower.granted_at {
                    Some(_) if is_holder => LeaseState::Held,
                    None if is_holder => LeaseState::Inherited,
                    _ => self.refusal(*node, follower, now).unwrap_or(LeaseState::Pending),
                },
                duration: self.term.lease(follower),
                write_wait: waiting_since.map(|since| now.saturating_duration_since(since)),
                suspensions: self.suspensions.get(node).map_or(0, |suspension| suspension.count),
            }
        };
        self.term.followers.iter().filter(|_| self.term.leader == Some(leader)).map(describe).collect()
    }
}

#[cfg(test)]
mod tests;

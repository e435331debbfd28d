//! Tells a new leader how long, and by whom, the leases of earlier leaders may still be held. Performs no I/O.
//!
//! A majority of the voters backs each lease: the leader that granted it, and followers whose vote leases outlast it.
//! One of them is among the voters of any later leader, and its vote reports the remaining time.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use runtime::clock::Instant;

use super::suspension::Progress;
use super::{LEASE_MAX, extend_for_drift};
use crate::raft::types::{LeaderId, LogId};

/// What a leader tells the target of a transfer, so that the target need not wait for a node that was already down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Handover {
    /// How long each holder's lease may stay valid, by the sender's clock.
    pub(super) holders: BTreeMap<NodeId, Duration>,
    pub(super) suspended: BTreeMap<NodeId, Progress>,
    /// Each holder has the entries up to this one, or cannot use its lease until it has them.
    pub(super) released: Option<LogId>,
}

/// A handover in the terms of the new leader.
pub(super) struct Inheritance {
    /// When each holder's lease has expired.
    pub(super) holders: BTreeMap<NodeId, Instant>,
    pub(super) suspended: BTreeMap<NodeId, Progress>,
    /// The index of this leader's first entry if that need not wait for the holders, or else 0.
    pub(super) released: u64,
}

pub(crate) struct Succession {
    /// When the last lease that this node backs expires.
    backed_until: Instant,
    /// The same, for the nodes that have voted for this one.
    reported_until: Instant,
    /// The newest candidate that this node has reported to.
    voted_for: Option<LeaderId>,
    /// The latest handover, with the leader that sent it and the time of its arrival.
    handover: Option<(LeaderId, Instant, Handover)>,
    /// This node's latest candidacy, and the last entry in its log then.
    campaign: Option<(LeaderId, Option<LogId>)>,
}

impl Succession {
    pub(super) fn new(now: Instant) -> Self {
        Succession { backed_until: now, reported_until: now, voted_for: None, handover: None, campaign: None }
    }

    pub(super) fn back_until(&mut self, expiry: Instant) {
        self.backed_until = self.backed_until.max(expiry);
    }

    /// Returns the time to report with a vote.
    pub(super) fn record_vote(&mut self, candidate: LeaderId, now: Instant) -> Duration {
        self.voted_for = self.voted_for.max(Some(candidate));
        self.backed_until.saturating_duration_since(now)
    }

    /// True if a lease from `leader` could outlast what this node has reported to a later candidate.
    pub(crate) fn is_superseded(&self, leader: LeaderId) -> bool {
        self.voted_for > Some(leader)
    }

    /// Records the reply to a vote request of this node, whose log ended at `last`.
    pub(crate) fn record_report(&mut self, me: LeaderId, last: Option<LogId>, remaining: Duration, now: Instant) {
        self.campaign = self.campaign.max(Some((me, last)));
        self.reported_until = self.reported_until.max(expiry_after(now, remaining));
    }

    pub(super) fn receive_handover(&mut self, from: LeaderId, handover: Handover, now: Instant) {
        self.handover = Some((from, now, handover));
    }

    /// When the leases of earlier leaders have expired, or `None` if they already have.
    pub(super) fn inherited_until(&self, now: Instant) -> Option<Instant> {
        let until = self.backed_until.max(self.reported_until);
        (until > now && !is_active(Bug::NewLeaderSkipsWait)).then_some(until)
    }

    /// The handover, if no other leader can have granted a lease since. A leader commits an entry before it grants, and
    /// that entry would be in this node's log.
    pub(super) fn take_handover(&mut self, me: LeaderId) -> Option<Inheritance> {
        let (from, received_at, Handover { holders, suspended, released }) = self.handover.take()?;
        let (candidate, last) = self.campaign?;
        let last = last.filter(|last| candidate == me && last.leader_id == from)?;
        Some(Inheritance {
            holders: holders.into_iter().map(|(node, time)| (node, expiry_after(received_at, time))).collect(),
            suspended,
            // A leader's first entry is blank. Holders that have all earlier ones miss nothing if it commits.
            released: if released >= Some(last) { last.index + 1 } else { 0 },
        })
    }
}

/// When a lease has expired for which another node reported `remaining` before `received_at`.
fn expiry_after(received_at: Instant, remaining: Duration) -> Instant {
    received_at + extend_for_drift(remaining.min(LEASE_MAX))
}

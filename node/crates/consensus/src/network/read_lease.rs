//! Read leases, which let a follower serve linearizable reads from its own state.
//!
//! The invariant: *every committed entry is in the log of every node whose lease is valid.* The leader keeps it by
//! hiding acknowledgements from openraft until all holders have the entry. `docs/internals/read-leases.md` has the
//! protocol and the safety argument.
//!
//! `grantor`, `holder`, `succession` and `suspension` decide, without I/O. This file shares them between tasks.

pub(super) mod commit_gate;
mod grantor;
mod holder;
mod succession;
mod suspension;
mod wire;

use std::time::Duration;

use domain::NodeId;
use parking_lot::{Mutex, MutexGuard};
use proto::raft as pb;
use runtime::{clock, random};
use tokio::sync::watch;

use self::grantor::Grantor;
pub(crate) use self::grantor::{GrantPolicy, Granting};
use self::holder::Holder;
pub(crate) use self::holder::ReadLease;
use super::lease::{ClockReading, LeaderLease};
use crate::raft::types::{LeaderId, LogId};

/// The longest lease, and therefore the longest pause that a failed holder causes.
pub(crate) const LEASE_MAX: Duration = Duration::from_secs(3);

/// Converts a duration for use on another node's clock, where it must not end later. Allows for rates 5 % apart.
fn shorten_for_drift(duration: Duration) -> Duration {
    duration - duration / 16
}

/// The same, where it must not end earlier.
pub(crate) fn extend_for_drift(duration: Duration) -> Duration {
    duration + duration / 16
}

/// A lease as the leader sends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Grant {
    /// Identifies the follower's request. The lease counts from when the follower sent that.
    token: u64,
    duration: Duration,
    /// Entries up to this one may have committed without the follower, which must have them before it reads.
    required_entry: LogId,
    /// A membership change after this entry voids the lease.
    membership_as_of: LogId,
}

/// Both roles of this node.
pub(crate) struct ReadLeases {
    grantor: Mutex<Grantor>,
    holder: Mutex<Holder>,
    /// Wakes the acknowledgements that `commit_gate` holds back.
    changed: watch::Sender<()>,
    /// Signals each heartbeat reply that declines a lease.
    declined: watch::Sender<()>,
}

impl Default for ReadLeases {
    fn default() -> Self {
        ReadLeases {
            grantor: Mutex::new(Grantor::new(clock::now())),
            // A random start keeps a grant for an earlier process from matching.
            holder: Mutex::new(Holder::new(random::below(u64::MAX / 2))),
            changed: watch::Sender::default(),
            declined: watch::Sender::default(),
        }
    }
}

/// The leader's side.
impl ReadLeases {
    pub(crate) fn grantor(&self) -> MutexGuard<'_, Grantor> {
        self.grantor.lock()
    }

    pub(crate) fn set_policy(&self, leader: LeaderId, policy: GrantPolicy) {
        self.grantor().set_policy(leader, policy, clock::now());
        self.changed.send_replace(());
    }

    /// The lease to send with a heartbeat. An empty message only asks whether the node wants one.
    pub(super) fn offer(
        &self,
        leader: LeaderId,
        node: NodeId,
        votes: &LeaderLease,
        now: ClockReading,
    ) -> pb::ReadLease {
        let usable = |vote_lease: Duration| shorten_for_drift(vote_lease.min(LEASE_MAX));
        let backing = |voters: &[_]| votes.remaining(leader, voters, usable, now);
        self.grantor().grant(leader, node, backing, now.monotonic).map(wire::grant_to_wire).unwrap_or_default()
    }

    /// Records the token in the reply to the heartbeat that was sent at `sent`.
    pub(super) fn record_reply(&self, leader: LeaderId, node: NodeId, sent: ClockReading, token: u64) {
        let token = (token != 0).then_some(token);
        self.grantor().record_reply(leader, node, sent.monotonic, token, clock::now());
        if token.is_none() {
            self.changed.send_replace(());
        }
    }

    /// Records that `node` has an entry that this node wrote as the leader.
    pub(super) fn record_ack(&self, node: NodeId, entry: LogId) {
        self.grantor().record_ack(node, entry, clock::now());
        self.changed.send_replace(());
    }

    /// Stops granting, and lists the holders for the target of a leadership transfer.
    pub(super) fn hand_over(&self, leader: LeaderId) -> pb::ReadLeaseHandover {
        // The list does not name this node, which may still have a lease from before it became the leader.
        self.holder.lock().clear();
        wire::handover_to_wire(self.grantor().hand_over(leader, clock::now()))
    }

    pub(crate) fn receive_handover(&self, from: LeaderId, handover: pb::ReadLeaseHandover) {
        if let Some(handover) = wire::handover_from_wire(handover) {
            self.grantor().succession.receive_handover(from, handover);
        }
    }
}

/// The follower's side.
impl ReadLeases {
    /// Records a vote lease that starts now. Call this before the leader can learn of it.
    pub(crate) fn record_vote_lease(&self, duration: Duration) {
        self.grantor().succession.back_until(clock::now() + duration.min(LEASE_MAX));
    }

    /// Call this after voting for `candidate`. Returns the milliseconds for which earlier leases may stay valid.
    pub(crate) fn record_vote(&self, candidate: LeaderId) -> u64 {
        let remaining = self.grantor().succession.record_vote(candidate, clock::now());
        u64::try_from(remaining.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
    }

    /// Takes the lease from an accepted heartbeat. Returns the token that requests the next one, or 0 to decline.
    pub(crate) fn renew(&self, offer: pb::ReadLease) -> u64 {
        let token = self.holder.lock().renew(wire::grant_from_wire(offer), ClockReading::now());
        token.unwrap_or_else(|| {
            self.declined.send_replace(());
            0
        })
    }

    /// The latest lease, which may have expired.
    pub(crate) fn current(&self) -> Option<ReadLease> {
        self.holder.lock().current()
    }

    /// Declines leases for the life of this process. The future completes once a heartbeat reply has said so.
    pub(crate) fn decline(&self) -> impl Future<Output = ()> + use<> {
        let mut declined = self.declined.subscribe();
        self.holder.lock().decline();
        async move { drop(declined.changed().await) }
    }
}

//! Read leases, which let a follower serve linearizable reads from its own state.
//!
//! The invariant: *every committed entry, unless it is blank, is in the log of every node whose lease is valid.* The
//! leader keeps it by hiding acknowledgements from openraft until all holders have the entry.
//! `docs/internals/read-leases.md` has the protocol and the safety argument.
//!
//! `grantor`, `holder`, `succession` and `suspension` decide, without I/O. This file shares them between tasks.

pub(super) mod commit_barrier;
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

/// How often the leader must set the policy at least. It takes a much longer gap for a pause of its own process.
pub(crate) const POLICY_INTERVAL: Duration = Duration::from_millis(100);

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
    /// Wakes the acknowledgements that `commit_barrier` holds back.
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
        let mut grantor = self.grantor();
        match grantor.grant(leader, node, backing, now.monotonic) {
            Some(grant) => wire::grant_to_wire(grant),
            None => pb::ReadLease { revoke: grantor.should_revoke(node, now.monotonic), ..pb::ReadLease::default() },
        }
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

    /// Waits until every holder has an entry that this node wrote as the leader, or has lost its lease.
    pub(crate) async fn wait_for_holders(&self, entry: LogId) {
        let mut changed = self.changed.subscribe();
        loop {
            let Err(expiry) = self.grantor().release(entry, clock::now()) else { return };
            drop(tokio::time::timeout_at(expiry, changed.changed()).await);
        }
    }

    /// Stops granting, and lists the holders for the target of a leadership transfer.
    pub(super) fn hand_over(&self, leader: LeaderId) -> pb::ReadLeaseHandover {
        // The list does not name this node, which may still have a lease from before it became the leader.
        self.holder.lock().clear();
        wire::handover_to_wire(self.grantor().hand_over(leader, clock::now()))
    }

    pub(crate) fn receive_handover(&self, from: LeaderId, handover: pb::ReadLeaseHandover) {
        if let Some(handover) = wire::handover_from_wire(handover) {
            self.grantor().succession.receive_handover(from, handover, clock::now());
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
        wire::millis_rounded_up(self.grantor().succession.record_vote(candidate, clock::now()))
    }

    /// Takes the lease from an accepted heartbeat. Returns the token that requests the next one, or 0 if this node
    /// has no lease and no open request.
    pub(crate) fn renew(&self, offer: pb::ReadLease) -> u64 {
        if offer.revoke {
            self.holder.lock().clear();
            self.declined.send_replace(());
            return 0;
        }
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

    /// True if the leader may count this node as a holder.
    pub(crate) fn has_requested(&self) -> bool {
        self.holder.lock().has_requested()
    }

    /// Declines leases for the life of this process. The future completes once a heartbeat reply has said so.
    pub(crate) fn decline(&self) -> impl Future<Output = ()> + use<> {
        let mut declined = self.declined.subscribe();
        self.holder.lock().decline();
        async move { drop(declined.changed().await) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_drops_the_lease_and_voids_grants_in_transit() {
        let leases = ReadLeases::default();
        let entry = LogId::new(LeaderId { term: 1, node_id: 1 }, 1);
        let grant = |token| {
            wire::grant_to_wire(Grant { token, duration: LEASE_MAX, required_entry: entry, membership_as_of: entry })
        };
        let first = leases.renew(pb::ReadLease::default());
        let second = leases.renew(grant(first));
        assert!(leases.current().is_some());
        assert_eq!(leases.renew(pb::ReadLease { revoke: true, ..pb::ReadLease::default() }), 0);
        let third = leases.renew(grant(second));
        assert!(leases.current().is_none());
        leases.renew(grant(third));
        assert!(leases.current().is_some(), "a revocation is not permanent");
    }
}

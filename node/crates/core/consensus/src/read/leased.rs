//! Linearizable reads under a read lease. See `network::read_lease`.

use std::sync::atomic::{AtomicU64, Ordering};

use domain::Revision;
use domain::injected::{Bug, is_active};
use runtime::clock;
use state::scope::ReadScope;
use state::view::{Freshness, View};

use super::Reader;
use crate::model::{LeaseMode, LeaseStatus, ReadConsistency, ReadError};
use crate::network::lease::ClockReading;
use crate::network::read_lease::{LEASE_MAX, ReadLease};

/// Linearizable reads, by how they were served.
#[derive(Default)]
pub(super) struct ReadCounts {
    leased: AtomicU64,
    pub(super) read_index: AtomicU64,
}

impl Reader {
    /// A valid lease, and the newest entry that may be committed and affect `scope`.
    fn check_lease(&self, scope: &ReadScope) -> Option<(ReadLease, Revision)> {
        let lease = self.raft_node.peers.read_leases().current()?;
        lease.remaining(ClockReading::now())?;
        let log = self.raft_node.log.position(scope);
        let index = if is_active(Bug::ReadAppliedIndex) || is_active(Bug::ReadLocally) {
            self.raft_node.applied()
        } else {
            Revision(log.newest_conflict)
        };
        (lease.covers(&log) && !self.raft_node.is_awaiting_repair() && !self.raft_node.is_outdated())
            .then_some((lease, index))
    }

    pub(crate) fn holds_read_lease(&self) -> bool {
        self.check_lease(&ReadScope::everything()).is_some()
    }

    /// Returns `None` if the read needs a read index after all.
    pub(super) async fn leased_view(
        &self,
        consistency: ReadConsistency,
        min_revision: Option<Revision>,
        scope: &ReadScope,
    ) -> Result<Option<View>, ReadError> {
        let Some((lease, index)) = self.check_lease(scope) else { return Ok(None) };
        #[cfg(feature = "simulated")]
        crate::simulated::pause_leased_read().await;
        if self.raft_node.applied() < index {
            // The entry may be waiting for a failed holder, or never commit. A read index is delayed by neither.
            tokio::select! {
                biased;
                true = Box::pin(self.raft_node.wait_applied(index, LEASE_MAX)) => {}
                view = Box::pin(self.unleased_view(consistency, min_revision)) => return view.map(Some),
            }
        }
        let view = self.open_view(Freshness::Linearizable, min_revision).await?;
        // A process that was paused since the first check must not answer from a state that is now old.
        let is_valid = lease.remaining(ClockReading::now()).is_some() || is_active(Bug::LeaseCheckedOnlyBefore);
        self.counts.leased.fetch_add(is_valid.into(), Ordering::Relaxed);
        Ok(is_valid.then_some(view))
    }

    /// See [`crate::Reads::lease_status`].
    pub(crate) fn lease_status(&self) -> LeaseStatus {
        let raft_node = &self.raft_node;
        let (mode, leader) = (raft_node.config.read_leases, raft_node.leader_check.own_leader_id());
        let has_leader_lease = mode != LeaseMode::Off && leader.is_some_and(|id| raft_node.leader_check.has_lease(id));
        let members = leader.map(|leader| raft_node.peers.read_leases().grantor().leases(leader, clock::now()));
        LeaseStatus {
            mode,
            is_held: has_leader_lease || self.holds_read_lease(),
            duration: raft_node.timing().election_max.min(LEASE_MAX),
            leased_reads: self.counts.leased.load(Ordering::Relaxed),
            read_index_reads: self.counts.read_index.load(Ordering::Relaxed),
            members: members.unwrap_or_default(),
        }
    }
}

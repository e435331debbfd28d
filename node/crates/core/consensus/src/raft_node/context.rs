//! The resources that all components of a node share, and the status that follows directly from them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use domain::{Incarnation, NodeId, Revision};
use openraft::async_runtime::watch::WatchReceiver;
use runtime::Tasks;
use state::view::{self, Freshness, View};
use tokio::sync::watch;

use super::membership::Membership;
use crate::log::LogStore;
use crate::model::{Config, DivergenceStatus, Identity, Outdated, OwnMember, Removal, Timing};
use crate::network::peers::Peers;
use crate::state_machine::{Raft, SpoolManager, StateFile};

/// The Raft instance with its files, peer connections and settings.
pub(crate) struct Context {
    pub(crate) raft: Raft,
    pub(crate) identity: Identity,
    /// The member according to the identity file. It applies until the state contains this node.
    pub(crate) joined_as: OwnMember,
    pub(crate) incarnation: Incarnation,
    pub(crate) config: Config,
    pub(crate) peers: Peers,
    pub(crate) state_file: Arc<StateFile>,
    pub(crate) spools: Arc<SpoolManager>,
    pub(crate) log: LogStore,
    pub(crate) tasks: Tasks,
    /// Set when Raft is shut down deliberately.
    pub(crate) stopping: AtomicBool,
    /// A random number that tells this process from others with the same node id.
    pub(crate) process: u64,
    /// Only `RollbackGuard` sets it.
    pub(crate) outdated: watch::Sender<Option<Outdated>>,
}

impl Context {
    /// The current timeouts, which can change while the node runs.
    pub(crate) fn timing(&self) -> Timing {
        self.peers.timing()
    }

    pub(crate) fn own_member(&self) -> OwnMember {
        self.with_own_member(OwnMember::clone)
    }

    /// `read` runs under a lock that applying needs.
    pub(crate) fn with_own_member<T>(&self, read: impl FnOnce(&OwnMember) -> T) -> T {
        let current = self.state_file.own_member.borrow();
        read(current.as_ref().unwrap_or(&self.joined_as))
    }

    /// True if a majority has a different state, so that this node must not serve.
    pub(crate) fn is_diverged(&self) -> bool {
        matches!(*self.state_file.divergence_status.borrow(), DivergenceStatus::Diverged { .. })
    }

    pub(crate) fn outdated(&self) -> Option<Outdated> {
        self.outdated.borrow().clone()
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.outdated.borrow().is_some()
    }

    /// See [`crate::Reads::outdated_problem`].
    pub(crate) fn outdated_problem(&self) -> Option<String> {
        Some(self.outdated()?.describe(self.identity.node, self.own_member().member_option(), self.has_peers()))
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.membership().latest_and_committed_nodes().len() > 1
    }

    /// True if the state is corrupt and a peer can replace it, or if it no longer follows the log. The node must
    /// then not base a refusal or decision on it. Otherwise a sole node continues, because it has no repair to wait
    /// for.
    pub(crate) fn is_awaiting_repair(&self) -> bool {
        self.state_file.is_suspended() || *self.state_file.corrupt.borrow() && self.has_repair_source()
    }

    pub(crate) fn has_repair_source(&self) -> bool {
        !self.repair_sources().is_empty()
    }

    /// The peers that can replace a corrupt state, best first. Learners count only beside siblings, because they
    /// otherwise are usually still joining.
    pub(crate) fn repair_sources(&self) -> Vec<NodeId> {
        let voters = self.membership().voters();
        let is_plain = self.with_own_member(|own| own.is_plain);
        let mut sources = Vec::from_iter(self.membership().latest_and_committed_nodes());
        sources.retain(|node| *node != self.identity.node && (!is_plain || voters.contains(node)));
        // Of the voters, the leader comes last, because it is the busiest.
        let leader = self.raft_leader();
        sources.sort_by_key(|node| (!voters.contains(node), Some(*node) == leader));
        sources
    }

    /// Explains why a corrupt state blocks a request.
    pub(crate) fn describe_corruption(&self) -> String {
        let noun = self.with_own_member(OwnMember::noun);
        let remedy = if self.has_repair_source() {
            format!("is being repaired from another {noun}")
        } else {
            format!("no other {noun} can repair it; restore a backup")
        };
        format!("this node's state is corrupt and {remedy}")
    }

    /// How long writes have been suspended by a divergence without a majority, if they are.
    pub(crate) fn writes_suspended_for(&self) -> Option<Duration> {
        match &*self.state_file.divergence_status.borrow() {
            DivergenceStatus::NoMajority { since, .. } => Some(since.elapsed()),
            DivergenceStatus::InSync | DivergenceStatus::Diverged { .. } => None,
        }
    }

    /// Explains why removal or divergence blocks requests, if it does.
    pub(crate) fn unavailable_reason(&self) -> Option<String> {
        let me = self.identity.node;
        let removed = self.removal().map(|removal| removal.describe(me));
        removed.or_else(|| self.divergence_problem())
    }

    /// See [`crate::Reads::divergence_problem`].
    pub(crate) fn divergence_problem(&self) -> Option<String> {
        let own = self.own_member();
        self.state_file.divergence_status.borrow().describe(self.identity.node, own.member_option())
    }

    /// The leader according to openraft, even if it is unreachable.
    pub(crate) fn raft_leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader.map(NodeId)
    }

    /// The last locally applied index.
    pub(crate) fn applied(&self) -> Revision {
        Revision(*self.state_file.applied.borrow())
    }

    /// Waits until `index` is applied locally. Returns false on timeout.
    pub(crate) async fn wait_applied(&self, index: Revision, timeout: Duration) -> bool {
        if self.applied() >= index {
            return true;
        }
        let mut applied = self.state_file.applied.subscribe();
        let reached = applied.wait_for(|applied| *applied >= index.0);
        matches!(tokio::time::timeout(timeout, reached).await, Ok(Ok(_)))
    }

    /// Returns a view of the locally applied state.
    pub(crate) fn local_view(&self) -> Result<View, view::Error> {
        self.state_file.view(Freshness::Local)
    }

    /// Sleeps for `duration`. Returns false if the node shuts down first.
    pub(crate) async fn sleep(&self, duration: Duration) -> bool {
        self.tasks.token().run_until_cancelled(tokio::time::sleep(duration)).await.is_some()
    }

    /// Set once this node learns that it was removed from the cluster.
    pub(crate) fn removal(&self) -> Option<Removal> {
        *self.state_file.removal.borrow()
    }

    pub(crate) fn is_out_of_service(&self) -> bool {
        self.is_diverged() || self.removal().is_some()
    }

    /// True if Raft stopped unexpectedly, after a storage failure or a violated invariant.
    pub(crate) fn has_stopped(&self) -> bool {
        let metrics = self.raft.metrics();
        let stopped = metrics.borrow_watched().running_state.is_err();
        !self.stopping.load(Ordering::Acquire) && (stopped || self.has_failed_storage())
    }

    /// True if a write to the log or state failed. The process cannot guarantee durability after that.
    pub(super) fn has_failed_storage(&self) -> bool {
        self.log.write_error().is_some() || self.state_file.has_failed()
    }

    pub(crate) fn membership(&self) -> Membership<'_> {
        Membership(&self.raft)
    }
}

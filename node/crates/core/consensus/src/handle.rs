//! The public API of this crate.

mod peers;
mod reads;
mod security;
mod writes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use credentials::Signer;
use domain::{Durability, NodeId, Revision, StoreIdentity};
use identity::{Keys, Sealer};
use runtime::histogram::HistogramSnapshot;
use runtime::{TaskKind, Tasks};
use state::access::AccessControl;
use state::command::{Command, NewNode, StoreClaim};
use state::view;
use tls::Caller;
use tonic::service::RoutesBuilder;
use tonic::transport::Channel;

pub use self::peers::PeerChannels;
pub use self::reads::Reads;
pub use self::security::Security;
pub use self::writes::Writes;
use crate::bootstrap::{self, Backup, FormatStore, RunningNode};
use crate::leader::{RaftMembership, choose_voters};
use crate::model::{
    AppliedProposal, CallerIdentity, ChannelClass, Config, Origin, ProposeError, Reachability, ReadError,
    SnapshotStats, TransferError,
};
use crate::raft_node::RaftNode;
use crate::removal::fencing;
use crate::server;

/// Starts, administers and stops a node. Cheap to clone. Dereferences to [`Reads`].
///
/// Crates that do not administer the node hold only the narrow handles that they need.
#[derive(Clone, derive_more::Deref)]
pub struct Handle {
    #[deref]
    pub reads: Reads,
    pub writes: Writes,
    pub peers: PeerChannels,
    pub security: Security,
}

/// The result of [`Handle::open`].
pub enum OpenOutcome {
    /// The node has no identity yet. Only the admin API and health endpoints may run until `init` or `join`.
    Unjoined,
    /// The node belongs to a cluster, and Raft is running.
    Member(Handle),
}

impl From<RunningNode> for Handle {
    fn from(running: RunningNode) -> Self {
        let RunningNode { proposer, reader } = running;
        let raft_node = proposer.raft_node.clone();
        Handle {
            reads: Reads { reader },
            writes: Writes { proposer },
            peers: PeerChannels { peers: raft_node.peers.clone() },
            security: Security { raft_node },
        }
    }
}

impl Handle {
    /// Starts the node in the data directory, if there is one. `store` describes the blob store found on disk.
    #[boxed]
    pub async fn open(
        config: Config,
        store: Option<StoreIdentity>,
        tasks: Tasks,
    ) -> Result<OpenOutcome, bootstrap::Error> {
        bootstrap::check_level_limit(&config)?;
        let running = bootstrap::open(config, store, tasks).await?;
        Ok(running.map_or(OpenOutcome::Unjoined, |running| OpenOutcome::Member(running.into())))
    }

    /// Creates a cluster with this node as node 1 of member 1. Safe to retry after a crash.
    #[boxed]
    pub async fn init(
        config: Config,
        node: NewNode,
        durability: Durability,
        format: FormatStore,
        tasks: Tasks,
    ) -> Result<Handle, bootstrap::Error> {
        bootstrap::check_level_limit(&config)?;
        bootstrap::init(config, node, durability, format, tasks).await.map(Handle::from)
    }

    /// Joins a cluster through `peer`, the peer address (`host:port`) of any node. Safe to retry after a crash.
    ///
    /// Returns once the node is admitted and Raft is running. The backfill continues in the background, after a
    /// promotion if the node is to vote.
    #[boxed]
    pub async fn join(
        config: Config,
        peer: String,
        node: NewNode,
        replace: Option<NodeId>,
        format: FormatStore,
        tasks: Tasks,
    ) -> Result<Handle, bootstrap::Error> {
        bootstrap::check_level_limit(&config)?;
        bootstrap::join(config, peer, node, replace, format, tasks).await.map(Handle::from)
    }

    pub(crate) fn raft_node(&self) -> &RaftNode {
        &self.writes.proposer.raft_node
    }

    #[cfg(test)]
    pub(crate) fn proposer(&self) -> &crate::propose::Proposer {
        &self.writes.proposer
    }

    /// Term and index of the last log entry. The node with the greater pair has the more up-to-date log.
    pub fn log_end(&self) -> (u64, Revision) {
        self.raft_node().log.last().map_or((0, Revision(0)), |id| (id.committed_leader_id().term, Revision(id.index)))
    }

    /// Starts a backup of the locally applied state.
    #[boxed]
    pub async fn back_up(&self) -> std::io::Result<Backup> {
        Ok(Backup::begin(self.raft_node()).await?.0)
    }

    /// Also returns a view of exactly the rows in the backup. Drop it soon, because it keeps old pages on the disk.
    #[boxed]
    pub async fn back_up_with_view(&self) -> std::io::Result<(Backup, view::View)> {
        Backup::begin(self.raft_node()).await
    }

    /// True if quorum was lost so recently that a new write can still wait for the next leader.
    pub fn is_failing_over(&self) -> bool {
        let raft_node = self.raft_node();
        // The background task may not have recorded the loss yet. Readiness would then fail, and recover a moment
        // later.
        raft_node.quorum.refresh();
        raft_node.quorum.lost_for().is_some_and(|lost| lost < raft_node.timing().failover_wait / 2)
    }

    /// Explains a missing quorum: the others have one, but a link of this node is broken.
    pub fn is_cut_off_from_leader(&self) -> bool {
        self.raft_node().quorum.is_cut_off_from_leader()
    }

    pub fn leader_link(&self) -> crate::model::LeaderLink {
        *self.raft_node().quorum.leader_link.lock()
    }

    /// Records whether the blob disk responds, which this crate cannot observe itself.
    pub fn set_blob_disk_responsive(&self, is_responsive: bool) {
        self.raft_node().disks.set_blob_disk_responsive(is_responsive);
    }

    /// Whether these nodes are a majority of the voters.
    pub fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.raft_node().membership().is_majority(nodes)
    }

    /// Asks the leader to poll all nodes, and returns the voters and reachable nodes. Waits for the slowest node.
    #[boxed]
    pub async fn reachability(&self) -> Result<Reachability, ReadError> {
        let detail = || self.raft_node().quorum.loss_reason();
        self.raft_node().leader_check.reachability().await.ok_or_else(|| ReadError::Unavailable { detail: detail() })
    }

    /// True if any of `nodes` is in the latest known Raft membership, and may therefore be needed for quorum.
    pub fn has_any_raft_member(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.raft_node().membership().contains_any(nodes)
    }

    /// Bytes of the Raft log on disk.
    pub fn log_bytes(&self) -> u64 {
        self.raft_node().log.bytes()
    }

    /// Verifies every row of the state in the background, shortly after a start. Clients need not wait for it, because
    /// each page is verified when it is read.
    pub fn schedule_state_check(&self) {
        let check = crate::repair::request_check_after_start(self.raft_node().clone());
        self.raft_node().tasks.spawn(TaskKind::Worker, "state-check-after-start", check);
    }

    /// Asks the peers whether the cluster was recovered without this node, and whether its state is outdated. Call it
    /// before serving clients. Unreachable peers delay it by at most an election timeout.
    #[boxed]
    pub async fn check_for_recovery(&self) {
        fencing::check(self.raft_node(), self.raft_node().timing().election_max).await;
        self.raft_node().rollback_guard.wait_for_first_poll().await;
    }

    /// Repeats [`Handle::check_for_recovery`] until the node stops.
    #[boxed]
    pub async fn watch_for_recovery(self) {
        fencing::run(self.raft_node().clone()).await;
    }

    /// Nodes from before a recovery that are running again, and were told to stop serving.
    pub fn fenced_nodes(&self) -> Vec<NodeId> {
        self.raft_node().fenced.running()
    }

    /// The incarnation that this node belongs to. After a recovery, the state briefly holds the previous one.
    pub fn incarnation(&self) -> domain::Incarnation {
        self.raft_node().incarnation
    }

    /// True from the start after `recover` or `restore` until the state no longer lists the lost nodes.
    pub fn is_recovering(&self) -> Result<bool, view::Error> {
        Ok(self.local_view()?.meta()?.is_some_and(|meta| meta.incarnation < self.incarnation().0))
    }

    /// True if the CA is about to be rotated, which invalidates all join and enrollment tokens.
    pub fn is_ca_rotation_pending(&self) -> Result<bool, view::Error> {
        // Recovery makes a rotation due, so it is read first.
        let is_recovering = self.is_recovering()?;
        let view = self.local_view()?;
        let (Some(keys), Some(ca)) = (self.keys(), view.ca()?) else { return Ok(false) };
        // A rotation waits for as long as Raft still needs a removed node.
        let removed = view.nodes()?.into_iter().filter(|node| node.removed).map(|node| node.id).collect();
        let is_due = view.secrets_exposed_since()?.is_some() && !self.has_any_raft_member(&removed);
        Ok(is_recovering || is_due || ca.certificate != keys.anchor().der())
    }

    /// True if the local state is corrupt and has not been replaced yet.
    pub fn is_state_corrupt(&self) -> bool {
        *self.raft_node().state_file.corrupt.borrow()
    }

    /// The journal of changed content. Applying entries needs its lock, so hold it only briefly.
    pub fn journal(&self) -> Arc<parking_lot::Mutex<state::Journal>> {
        Arc::clone(&self.raft_node().state_file.journal)
    }

    /// Like [`Handle::journal`], with replicas, for the reader that tracks which images can be pulled.
    pub fn availability_journal(&self) -> Arc<parking_lot::Mutex<state::Journal>> {
        Arc::clone(&self.raft_node().state_file.availability_journal)
    }

    /// Number of corrupt Raft log entries found since startup.
    pub fn corrupt_log_entries(&self) -> u64 {
        self.raft_node().log.repair.corrupt_count()
    }

    /// Latency of this node's proposals, from submission until they were applied.
    pub fn commit_latency(&self) -> HistogramSnapshot {
        self.writes.proposer.commit_latency.snapshot()
    }

    /// Snapshot transfer statistics since startup.
    pub fn snapshot_stats(&self) -> SnapshotStats {
        self.raft_node().spools.stats()
    }

    /// The timeouts in effect on this node.
    pub fn timing(&self) -> crate::model::Timing {
        self.raft_node().timing()
    }

    /// The current round trip to a peer, if it responded recently. This is the figure for operators.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.raft_node().peers.latest_round_trip(node)
    }

    pub fn is_voter(&self) -> bool {
        self.voters().contains(&self.identity().node)
    }

    /// The voters of the latest membership known to be committed.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.raft_node().membership().committed_voters()
    }

    /// The voters that the leader will settle on, if the learners among `reachable` catch up and the nodes in `without`
    /// are removed. Works on any node. A learner that is not in the result will not get a vote.
    pub fn wanted_voters(
        &self,
        reachable: &BTreeSet<NodeId>,
        without: &BTreeSet<NodeId>,
    ) -> Result<BTreeSet<NodeId>, view::Error> {
        let view = self.local_view()?;
        let mut nodes = view.nodes()?;
        nodes.retain(|node| !without.contains(&node.id));
        let raft = RaftMembership {
            leader: self.raft_node().raft_leader(),
            voters: self.raft_node().membership().voters(),
            caught_up: reachable.clone(),
            reachable: reachable.clone(),
            ..RaftMembership::default()
        };
        Ok(choose_voters(&nodes, &view.members()?, &raft))
    }

    /// This node's keys and certificate, or `None` in a cluster without mTLS.
    pub fn keys(&self) -> Option<&Keys> {
        self.raft_node().peers.keys()
    }

    /// Identifies the caller of a peer connection from the local state.
    pub fn identify(&self, caller: &Caller) -> Result<CallerIdentity, view::Error> {
        self.raft_node().authenticator.identify(caller)
    }

    /// Adds the gRPC services for Raft, forwarded proposals and joins to the peer listener.
    /// A node with peers takes part in elections only from then on, so call [`Reads::check_store`] first.
    pub fn add_services(&self, routes: &mut RoutesBuilder) {
        self.raft_node().rollback_guard.finish_store_check();
        server::add_services(routes, &self.writes.proposer, &self.reads.reader);
    }

    /// How often this process has handed over leadership because of leader placement.
    pub fn leader_placement_transfers(&self) -> u64 {
        self.raft_node().placement_transfers.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Transfers leadership to `to`, or to the best voter that responds: a sibling, or else the most up-to-date one.
    /// Waits for the new leader and returns it. Fails on a follower. If a write is waiting for a failed lease holder,
    /// the transfer waits too.
    #[boxed]
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.raft_node().transfer.run(to).await
    }

    /// Call this first in a graceful stop. Waits up to `limit` until the other voters form a majority without this
    /// node, and returns false if they did not. From then on, they neither count on it nor make it their leader.
    ///
    /// Does not wait on a learner, if no region has siblings, or if waiting cannot keep writes going. With
    /// `is_restart`, it also waits if all voters are stopping, so that they take turns.
    #[boxed]
    pub async fn wait_for_other_voters(&self, limit: Duration, is_restart: bool) -> bool {
        self.raft_node().stop_check.wait(limit, is_restart).await
    }

    /// Declines read leases until the next start, so that writes do not wait for a stopped node. Waits until a
    /// heartbeat reply has told the leader, or the lease has expired.
    #[boxed]
    pub async fn return_read_lease(&self) {
        self.raft_node().return_read_lease().await;
    }

    /// Transfers leadership, stops Raft and makes the state durable.
    #[boxed]
    pub async fn shutdown(&self) {
        self.raft_node().shutdown().await;
    }
}

/// Shorthands for the narrow handles.
impl Handle {
    #[boxed]
    pub async fn propose(&self, origin: Origin, command: Command) -> Result<AppliedProposal, ProposeError> {
        self.writes.propose(origin, command).await
    }

    pub fn claim(&self) -> Option<StoreClaim> {
        self.writes.claim()
    }

    pub fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel> {
        self.peers.channel(node, class)
    }

    pub fn sealer(&self) -> Option<Sealer> {
        self.security.sealer()
    }

    pub fn access(&self) -> Result<Arc<AccessControl>, view::Error> {
        self.security.access()
    }

    pub fn signer(&self, purpose: &str) -> Signer {
        self.security.signer(purpose)
    }
}

//! The handle for reading the replicated state.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use domain::{RegionId, RegionName, Revision};
use state::scope::ReadScope;
use state::view::{self, View, Zones};
use tokio::sync::watch;

use crate::bootstrap::UnconfirmedMarker;
use crate::model::{
    DiskFault, DivergenceStatus, Identity, LeaseStatus, Outdated, OwnMember, Progress, QuorumStatus, ReadConsistency,
    ReadError, Removal, WatchTopic,
};
use crate::read::Reader;

/// Reads the state, and the node status that tells how current it is. Cheap to clone.
#[derive(Clone)]
pub struct Reads {
    pub(crate) reader: Reader,
}

impl Reads {
    /// Returns a view of the state with the requested consistency, at `min_revision` or later.
    #[boxed]
    pub async fn view(&self, consistency: ReadConsistency, min_revision: Option<Revision>) -> Result<View, ReadError> {
        self.reader.view(consistency, min_revision).await
    }

    /// Like [`Reads::view`], but the view may lack committed writes outside `scope`. Under a read lease, it therefore
    /// does not wait for writes to other repositories.
    #[boxed]
    pub async fn scoped_view(
        &self,
        consistency: ReadConsistency,
        min_revision: Option<Revision>,
        scope: &ReadScope,
    ) -> Result<View, ReadError> {
        self.reader.scoped_view(consistency, min_revision, scope).await
    }

    /// True if a scope can currently make a read faster.
    pub fn holds_read_lease(&self) -> bool {
        self.reader.holds_read_lease()
    }

    /// This node's lease and, on the leader, those of the other nodes.
    pub fn lease_status(&self) -> LeaseStatus {
        self.reader.lease_status()
    }

    /// Returns the local state without contacting the leader. It may be stale.
    pub fn local_view(&self) -> Result<View, view::Error> {
        self.reader.raft_node.local_view()
    }

    /// Subscribes to changes of one topic. Installing a snapshot notifies all topics.
    pub fn watch(&self, topic: WatchTopic) -> watch::Receiver<u64> {
        self.reader.raft_node.state_file.watch(topic)
    }

    pub fn identity(&self) -> &Identity {
        &self.reader.raft_node.identity
    }

    /// This node's member as of the local state. Reads no row and allocates nothing.
    pub fn own_member(&self) -> OwnMember {
        self.reader.raft_node.own_member()
    }

    /// This node's region. A merge changes it, so do not keep it. Reads no row.
    pub fn region(&self) -> RegionId {
        self.reader.raft_node.with_own_member(|own| own.region)
    }

    /// The name of [`Reads::region`]. Reads no row and allocates nothing.
    pub fn region_name(&self) -> RegionName {
        self.reader.raft_node.with_own_member(|own| own.region_name.clone())
    }

    /// True if the cluster has ever been restored or recovered.
    pub fn is_recovered(&self) -> bool {
        self.reader.raft_node.incarnation.0 > state::level::MIGRATED_INCARNATION
    }

    /// True from the start after `recover` or `restore` until the state no longer lists the lost nodes.
    pub fn is_recovering(&self) -> Result<bool, view::Error> {
        Ok(self.local_view()?.meta()?.is_some_and(|meta| meta.incarnation < self.reader.raft_node.incarnation.0))
    }

    pub fn data_directory(&self) -> &std::path::Path {
        &self.reader.raft_node.config.data
    }

    pub fn unconfirmed_marker(&self) -> UnconfirmedMarker {
        UnconfirmedMarker::new(&self.reader.raft_node.config.data)
    }

    /// The active format level, according to the local state.
    pub fn format_level(&self) -> u32 {
        self.reader.raft_node.state_file.format_level()
    }

    /// The cause and the remedy, if the cluster takes no writes until its format level rises, or if this node refuses a
    /// peer whose release is too old.
    pub fn upgrade_problem(&self) -> Option<String> {
        self.reader.raft_node.upgrade_problem()
    }

    /// The number of members in the local state.
    pub fn member_count(&self) -> Result<usize, view::Error> {
        Ok(self.reader.raft_node.topology.get()?.member_count)
    }

    /// Placements and residency according to the local state. They are cached, so every request may ask.
    pub fn zones(&self) -> Result<Arc<Zones>, view::Error> {
        Ok(self.reader.raft_node.topology.get()?.zones.clone())
    }

    /// True once the local state contains this node's own row. Until then the state predates the join.
    pub fn has_applied_own_join(&self) -> bool {
        self.reader.raft_node.authenticator.has_applied_own_join()
    }

    /// True once this process has caught up with a read index. Until then, its state may be older than what it served
    /// before the restart.
    pub fn has_completed_read_index(&self) -> bool {
        self.reader.has_completed_read_index()
    }

    /// True while the node may lack committed writes, and expects to have them soon: after a start or a pause, after
    /// it has regained the quorum, and while its log lags. It is false on a node that is stale for good reason.
    pub fn is_catching_up(&self) -> bool {
        self.reader.is_catching_up()
    }

    /// True if the node has been catching up for longer than a round trip explains.
    pub fn is_far_behind(&self) -> bool {
        self.reader.is_far_behind()
    }

    /// Call this before a decision that uses only the local state, such as a permission check. Returns at once
    /// unless the node [is catching up](Self::is_catching_up), and fails if that takes too long.
    #[boxed]
    pub async fn finish_catching_up(&self) -> Result<(), ReadError> {
        if self.is_catching_up() { self.view(ReadConsistency::Pull, None).await.map(drop) } else { Ok(()) }
    }

    /// The last index purged from the Raft log, or 0. A peer that is further behind needs a snapshot.
    pub fn log_purged(&self) -> Revision {
        Revision(self.reader.raft_node.log.purged().unwrap_or(0))
    }

    /// Reports an invalid row. This triggers a verification of the entire state, and a repair if it is corrupt.
    pub fn request_state_check(&self) {
        self.reader.raft_node.state_file.check_requested.notify_one();
    }

    /// The current leader and quorum status.
    pub fn quorum(&self) -> QuorumStatus {
        self.reader.raft_node.quorum.status()
    }

    /// Subscribes to changes of the leader, the term or quorum contact.
    pub fn watch_quorum(&self) -> watch::Receiver<QuorumStatus> {
        self.reader.raft_node.quorum.watch()
    }

    /// Time since quorum contact was lost, or `None` while the node has quorum.
    pub fn quorum_lost_for(&self) -> Option<Duration> {
        self.reader.raft_node.quorum.lost_for()
    }

    /// True if the node had quorum within `max_age`. Contact before a restart does not count, because the wall clock is
    /// not trusted. A node that has just started waits for quorum as it would during a failover.
    #[boxed]
    pub async fn had_quorum_within(&self, max_age: Duration) -> bool {
        self.reader.raft_node.quorum.had_quorum_within(max_age).await
    }

    /// The opposite of [`Self::had_quorum_within`], without its wait after a start.
    pub fn has_lacked_quorum_for(&self, max_age: Duration) -> bool {
        self.reader.raft_node.quorum.has_lacked_quorum_for(max_age)
    }

    /// Waits for quorum until `failover_wait` has passed since contact was lost. Returns false immediately if that time
    /// is over, or if only a restart can restore contact.
    #[boxed]
    pub async fn wait_for_quorum(&self) -> bool {
        self.reader.raft_node.quorum.wait().await
    }

    /// Explains why this node has no quorum, as a clause for an error message.
    pub fn no_quorum_reason(&self) -> String {
        self.reader.raft_node.quorum.loss_reason()
    }

    /// The longest wait for a failover. Callers can use it to bound their own waits.
    pub fn failover_wait(&self) -> Duration {
        self.reader.raft_node.timing().failover_wait
    }

    /// Whether this node's state matches that of its peers.
    pub fn divergence_status(&self) -> DivergenceStatus {
        self.reader.raft_node.state_file.divergence_status.borrow().clone()
    }

    /// Describes a divergence and its remedy. Returns `None` if the node is in sync.
    pub fn divergence_problem(&self) -> Option<String> {
        self.reader.raft_node.divergence_problem()
    }

    /// The newest entry that is both applied and synced here. Only a rollback loses it. The term and the revision can
    /// briefly be 0, after a start or an election.
    pub fn progress(&self) -> Progress {
        let raft_node = &self.reader.raft_node;
        let (term, revision) =
            raft_node.rollback_guard.own_progress().map_or((0, 0), |id| (id.leader_id.term, id.index));
        Progress { incarnation: raft_node.incarnation.0, term, revision }
    }

    /// Compares this node with the [`Reads::progress`] that its blob store has recorded. If the store is ahead, marks
    /// the state as outdated and returns false.
    pub fn check_store(&self, seen: Progress) -> bool {
        self.reader.raft_node.rollback_guard.check_store(seen)
    }

    /// Marks the state as outdated until a reset, recovery or restore.
    pub fn report_store_taken(&self) {
        self.reader.raft_node.rollback_guard.report_store_taken();
    }

    /// While this is set, the node has no quorum and must delete nothing.
    pub fn outdated(&self) -> Option<Outdated> {
        self.reader.raft_node.outdated()
    }

    pub fn watch_outdated(&self) -> watch::Receiver<Option<Outdated>> {
        self.reader.raft_node.outdated.subscribe()
    }

    /// Describes [`Reads::outdated`] and its remedy.
    pub fn outdated_problem(&self) -> Option<String> {
        self.reader.raft_node.outdated_problem()
    }

    /// True if Raft has stopped because the log or state could not be written. Only a restart recovers from this.
    pub fn has_stopped(&self) -> bool {
        self.reader.raft_node.has_stopped()
    }

    /// Reports a stalled or full disk. While there is one, the node leaves leadership to others if possible.
    pub fn disk_fault(&self) -> Option<DiskFault> {
        self.reader.raft_node.disks.fault()
    }

    /// Set once this node learns that it was removed from the cluster. It then stops serving, even across restarts.
    pub fn removal(&self) -> Option<Removal> {
        self.reader.raft_node.removal()
    }

    /// Waits until [`Reads::removal`] is set.
    #[boxed]
    pub async fn wait_for_removal(&self) -> Removal {
        let mut removals = self.reader.raft_node.state_file.removal.subscribe();
        let removal = removals.wait_for(Option::is_some).await.ok().and_then(|removal| *removal);
        removal.expect("the sender lives as long as this handle does")
    }
}

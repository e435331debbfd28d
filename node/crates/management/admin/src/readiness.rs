//! Derives the node's readiness, and the reasons for degraded service, from a snapshot of its state.
//!
//! A node is ready if it can serve pulls and no sibling has a higher [`ServiceLevel`]. A level never depends on that
//! comparison, so the best members of a region always stay ready. Other regions count only for a stale node: it is
//! unready if it can see a current one.

use std::sync::atomic::Ordering;

use blobs::VolumeFault;
use consensus::{DiskFault, DivergenceStatus, Identity, LeaderLink, Outdated, QuorumStatus};
use domain::Digest;
use state::rows::MemberState;
use state::view::{self, View};

use crate::ProblemCode;
pub use crate::local::service::ServiceLevel;
use crate::phase::{Phase, Services};
use crate::types::Problem;

/// The node's [`Phase`] without the service handles.
pub use proto::admin::Phase as Lifecycle;

/// The inputs of the readiness decision.
#[derive(Clone, Debug, Default)]
pub struct HealthSnapshot {
    pub lifecycle: Lifecycle,
    /// Raft status. `None` until the node is a member.
    pub quorum: Option<QuorumStatus>,
    /// The leader was lost just now. Writes wait for the election instead of failing.
    pub is_failing_over: bool,
    pub leader_link: LeaderLink,
    /// Other nodes have a quorum, and a link of this one is broken.
    pub is_cut_off_from_leader: bool,
    /// The default policy cannot be met. That is the same on every node, so it does not change the level.
    pub are_pushes_blocked: bool,
    /// The highest level that a sibling has reported since this node became degraded. For an outdated node, the
    /// members of all regions count.
    pub best_alternative: ServiceLevel,
    /// A node of any region has recently reported that it is current. Meaningful only while this one is stale.
    pub sees_current_node: bool,
    /// Since its start, the node has neither caught up nor found out that it cannot.
    pub is_catching_up_after_start: bool,
    /// See [`consensus::Reads::is_far_behind`].
    pub is_far_behind: bool,
    /// Another member that stores blobs is reachable and can read them.
    pub has_serving_peer: bool,
    /// The cause and the remedy, if the node's state has gone backwards.
    pub outdated: Option<String>,
    /// Why the cluster takes no writes until its upgrade is complete, and the remedy.
    pub upgrade_problem: Option<String>,
    /// The node is a clone, or a restored cluster has taken its place.
    pub is_superseded: bool,
    /// The node has created the cluster, but not its first account and settings yet.
    pub is_setting_up: bool,
    /// See [`consensus::Handle::is_recovering`].
    pub is_recovering: bool,
    /// The cause and the remedy, if the region has fewer pods than members.
    pub scaled_below_members: Option<String>,
    /// The member's decommission has started.
    pub is_decommissioning: bool,
    pub data_volume: Option<VolumeFault>,
    pub blob_volume: Option<VolumeFault>,
    /// The blob volume holds only uploads and caches.
    pub has_bucket: bool,
    /// The node has been without quorum for longer than `http.stale_permissions_max`, so it refuses every client.
    pub has_expired_permissions: bool,
    /// The member's state, if its row has been applied here.
    pub member: Option<MemberState>,
    /// The member has siblings or a name of its own, so messages do not call it a region.
    pub is_named: bool,
    /// That is true of some member of the cluster, so a majority of the voters is not one of the regions.
    pub has_named_members: bool,
    /// The member is cordoned and should get no new clients.
    pub cordoned: bool,
    /// Local state shows that the node was removed or replaced, or that its member is leaving.
    pub is_leaving: bool,
    /// Describes the removal, once a peer has reported that this node was removed or replaced.
    pub removed: Option<String>,
    /// A write to the log or state failed, so Raft is stopped until the next restart.
    pub raft_stopped: bool,
    pub stalled_disk: Option<DiskFault>,
    /// The node's claim on its blob store has been applied.
    pub store_open: bool,
    /// Only the reserved space is left on the blob disk.
    pub disk_full: bool,
    /// The full disk has blobs that only the trash keeps.
    pub would_purge_help: bool,
    /// Why the last read from the bucket failed.
    pub bucket_read_error: Option<String>,
    /// Why the bucket rejects writes.
    pub bucket_write_error: Option<String>,
    /// The number of replicas that a working bucket does not return, and the blob and error of one.
    pub refused_replicas: Option<(usize, Digest, String)>,
    /// So many replicas are missing or corrupt that repair is paused until an operator confirms the loss.
    pub needs_loss_confirmation: bool,
    /// The address to send that confirmation to. Set only while it is needed.
    pub peer_address: Option<String>,
    /// Blobs that are corrupt here and that no other member holds.
    pub corrupt_sole_replicas: Vec<Digest>,
    /// The state file is corrupt and has not been replaced yet.
    pub state_corrupt: bool,
    /// Set if this node's state is unreadable or differs from the majority's.
    pub diverged: Option<String>,
    /// Set if the regions' states differ and none has a majority.
    pub diverged_without_majority: Option<String>,
}

/// The kind of traffic that a readiness check is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Pulls, which may be served stale.
    Pull,
    /// Pulls that have already reached the region. No member is unready in favour of another region.
    PullInRegion,
    /// Pushes and pulls.
    Push,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    pub ready: bool,
    /// The reasons why service is degraded.
    pub degraded: Vec<Problem>,
}

const RAFT_STOPPED: &str = "the disk holding this node's Raft log or state has failed or is full";

/// Whether the state shows that the node was removed or replaced, or that its member is leaving.
pub fn has_left(view: &View, identity: &Identity) -> Result<bool, view::Error> {
    let removed = view.nodes()?.into_iter().any(|row| row.id == identity.node && row.removed);
    let leaving = |row: state::rows::Member| row.state == MemberState::Leaving;
    Ok(removed || view.member(identity.member)?.is_some_and(leaving))
}

impl HealthSnapshot {
    pub fn gather(phase: &Phase) -> Self {
        let lifecycle = match phase {
            Phase::Unjoined => Lifecycle::Unjoined,
            Phase::Starting => Lifecycle::Starting,
            Phase::Member(_) => Lifecycle::Member,
            Phase::Draining(_) => Lifecycle::Draining,
        };
        let mut health = HealthSnapshot { lifecycle, ..HealthSnapshot::default() };
        let Some(services) = phase.services() else { return health };
        health.quorum = Some(services.metadata.quorum());
        health.is_failing_over = services.metadata.is_failing_over();
        health.has_expired_permissions =
            services.stale_permissions_max.is_some_and(|max_age| services.metadata.has_lacked_quorum_for(max_age))
                && services.metadata.access().is_ok_and(|access| access.is_login_required);
        health.store_open = services.metadata.claim().is_some();
        health.raft_stopped = services.metadata.has_stopped();
        health.stalled_disk = services.metadata.disk_fault();
        let identity = services.metadata.identity();
        health.removed = services.metadata.removal().map(|removal| removal.describe(identity.node));
        let view = services.metadata.local_view();
        let membership = view.and_then(|view| Ok((view.members()?, view.nodes()?, has_left(&view, identity)?)));
        match membership {
            Ok((members, nodes, is_leaving)) => {
                let own = members.iter().find(|row| row.id == identity.member);
                health.cordoned = own.is_some_and(|row| row.cordoned);
                health.member = own.map(|row| row.state);
                health.is_leaving = is_leaving;
                health.is_decommissioning = own.is_some_and(|row| row.decommission.is_some());
                let conditions = services.availability.conditions();
                let mut others = members.iter().filter(|row| row.id != identity.member && !row.witness);
                health.has_serving_peer = others.any(|row| conditions.is_serving(&nodes, row.id));
                health.has_named_members = members.iter().any(|row| row.name.as_str() != row.region_name.as_str());
            }
            Err(error) => health.diverged = Some(error.to_string()),
        }
        health.is_named = !services.metadata.own_member().is_plain;
        let divergence = services.metadata.divergence_status();
        let reason = services.metadata.divergence_problem();
        match divergence {
            DivergenceStatus::InSync => {}
            DivergenceStatus::NoMajority { .. } => health.diverged_without_majority = reason,
            DivergenceStatus::Diverged { .. } => health.diverged = reason,
        }
        health.state_corrupt = services.metadata.is_state_corrupt();
        let space = services.blobs.space();
        health.disk_full = space.free <= space.reserve;
        (health.bucket_read_error, health.bucket_write_error) =
            (services.blobs.bucket_read_error(), services.blobs.bucket_write_error());
        let progress = services.replication.progress();
        (health.needs_loss_confirmation, health.corrupt_sole_replicas) = (progress.confirm_loss, progress.suspects);
        if health.needs_loss_confirmation {
            let row = services.metadata.local_view().and_then(|view| view.node(identity.node));
            health.peer_address = row.ok().flatten().map(|row| row.peer_address);
        }
        health.gather_checks(&services);
        health
    }

    fn gather_checks(&mut self, services: &Services) {
        self.leader_link = services.metadata.leader_link();
        self.is_cut_off_from_leader = !self.has_quorum() && services.metadata.is_cut_off_from_leader();
        self.are_pushes_blocked =
            services.checks.are_pushes_blocked.load(Ordering::Relaxed) && services.availability.is_root_blocked();
        self.best_alternative = *services.checks.best_alternative.lock();
        let search = *services.checks.search.borrow();
        self.sees_current_node = search.is_some_and(|search| search.has_found);
        self.is_catching_up_after_start =
            !services.metadata.has_completed_read_index() && (search.is_none() || services.metadata.is_catching_up());
        self.is_far_behind = services.metadata.is_far_behind();
        self.outdated = services.metadata.outdated_problem();
        self.upgrade_problem = services.metadata.upgrade_problem();
        self.is_superseded = matches!(
            services.metadata.outdated(),
            Some(Outdated::Superseded { .. } | Outdated::StoreTaken | Outdated::Duplicate { .. })
        );
        self.is_setting_up = services.checks.is_setting_up.load(Ordering::Relaxed);
        self.is_recovering = services.metadata.is_recovering().unwrap_or(false);
        self.scaled_below_members = services.checks.scaled_below_members.lock().clone();
        self.data_volume = services.checks.data_volume.fault();
        self.blob_volume = services.blobs.disk_fault();
        self.has_bucket = !services.blobs.is_on_disk();
        let helps = |view: View| view.would_purge_free_space(services.metadata.identity().member);
        self.would_purge_help = self.disk_full && services.metadata.local_view().and_then(helps).unwrap_or(false);
        self.refused_replicas = services.replication.health().refused_replicas();
    }

    /// What the node can do for clients. Requests wait for an election, so one does not lower the level.
    fn level(&self) -> ServiceLevel {
        let has_no_blobs = self.is_disk_unreadable() && !self.has_serving_peer;
        if self.pull_blocker().is_some() || self.cordoned || self.is_departing() || self.is_superseded || has_no_blobs {
            ServiceLevel::None
        } else if self.outdated.is_some() {
            ServiceLevel::OutdatedPulls
        } else if !self.has_quorum() && !self.is_failing_over
            || self.is_far_behind
            || self.state_corrupt && self.has_serving_peer
            || self.cannot_call_leader()
            || self.leader_link.is_log_stalled()
            || self.stalled_disk.is_some_and(DiskFault::blocks_writes)
        {
            ServiceLevel::StalePulls
        } else if self.is_disk_unreadable() || self.bucket_read_error.is_some() {
            ServiceLevel::RemotePulls
        } else if self.push_blockers().is_empty() {
            ServiceLevel::Full
        } else {
            ServiceLevel::Pulls
        }
    }

    /// The level that the node reports to others. It drops as soon as contact with the leader is in doubt, so that
    /// siblings which lose the quorum together do not defer to each other.
    pub fn confirmed_level(&self) -> ServiceLevel {
        if self.has_contact() { self.level() } else { self.level().min(ServiceLevel::StalePulls) }
    }

    /// True if the node is unready in favour of others. A load balancer moves only new connections, so the node closes
    /// the existing ones.
    pub fn should_shed_clients(&self) -> bool {
        self.is_departing() || self.best_alternative > self.level() || self.defers_to_current_node()
    }

    /// True if the node should look for a current one. That starts before it is stale, so that no time is lost.
    pub fn may_be_stale(&self) -> bool {
        !self.has_contact()
            || self.is_catching_up_after_start
            || matches!(self.level(), ServiceLevel::OutdatedPulls | ServiceLevel::StalePulls)
    }

    fn has_contact(&self) -> bool {
        self.has_quorum() && self.leader_link.silent_leader.is_none()
    }

    fn defers_to_current_node(&self) -> bool {
        self.sees_current_node && matches!(self.level(), ServiceLevel::OutdatedPulls | ServiceLevel::StalePulls)
    }

    fn is_departing(&self) -> bool {
        self.is_leaving || self.is_decommissioning && self.has_serving_peer
    }

    fn is_disk_unreadable(&self) -> bool {
        !self.has_bucket && self.blob_volume.as_ref().is_some_and(VolumeFault::blocks_reads)
    }

    fn cannot_call_leader(&self) -> bool {
        let leader = self.quorum.as_ref().and_then(|quorum| quorum.leader);
        self.has_quorum() && self.leader_link.is_down() && self.leader_link.silent_leader == leader
    }

    /// The reasons why service is degraded, starting with those that affect pulls.
    pub fn degraded_reasons(&self) -> Vec<Problem> {
        let mut list: Vec<Problem> = self.pull_blocker().into_iter().collect();
        list.extend(self.push_blockers());
        if self.needs_loss_confirmation {
            let message = format!(
                "repair paused: too many replicas are missing or corrupt. Check the blob disk; if the data is lost, \
                 run: cluster-cli sync --confirm-loss --node {}",
                self.peer_address.as_deref().unwrap_or("HOST:PORT")
            );
            list.push(ProblemCode::RepairPaused.with(message));
        }
        if let Some((count, digest, error)) = &self.refused_replicas {
            let message = format!("unreadable replicas in the bucket: {count}, such as that of {digest}: {error}");
            list.push(ProblemCode::ObjectsUnreadable.with(message));
        }
        if let Some(first) = self.corrupt_sole_replicas.first() {
            let count = self.corrupt_sole_replicas.len();
            let subject = if count == 1 { format!("{first} is") } else { format!("{count} blobs are") };
            let example = if count == 1 { String::new() } else { format!(", starting with {first}") };
            list.push(ProblemCode::NoIntactReplica.with(format!(
                "no intact replica: {subject} corrupt here and held by no other {}, so only intact chunks are \
                 served; push again{example}",
                self.noun()
            )));
        }
        list
    }

    /// A member without quorum stays ready for pulls, unless it can see a node that does better or its permissions
    /// expire. A lost quorum therefore removes no region from DNS or load balancers.
    pub fn readiness(&self, traffic: Traffic) -> Readiness {
        let level = self.level();
        let required = if traffic == Traffic::Push { ServiceLevel::Full } else { self.best_alternative };
        let mut degraded = self.degraded_reasons();
        if self.is_decommissioning && self.is_departing() {
            degraded.push(ProblemCode::RegionLeaving.with(format!("no new clients: the {} is leaving", self.noun())));
        } else if level != ServiceLevel::None && level < self.best_alternative {
            degraded.push(ProblemCode::SiblingPreferred.with("no new clients: another member can serve them better"));
        } else if self.defers_to_current_node() && traffic != Traffic::PullInRegion {
            degraded.push(ProblemCode::SiblingPreferred.with("no new clients: another region has current metadata"));
        }
        if self.cordoned {
            // A cordon is not degradation. Clients that still connect are served.
            let message = format!("no new clients: the {} is cordoned", self.noun());
            degraded.insert(0, ProblemCode::RegionCordoned.with(message));
        }
        let is_blocked = traffic == Traffic::Push && level == ServiceLevel::Full && self.are_pushes_blocked;
        let message = "pushes unavailable: the default policy cannot be met; `cluster-cli status` names the cause";
        degraded.extend(is_blocked.then(|| ProblemCode::PushesBlocked.with(message)));
        let is_behind = traffic != Traffic::PullInRegion && (self.is_far_behind || self.defers_to_current_node());
        Readiness { ready: level != ServiceLevel::None && level >= required && !is_blocked && !is_behind, degraded }
    }

    /// Why the cluster cannot accept writes, or `None` if it can. `majority_up` is whether a majority of voters just
    /// responded.
    pub fn write_blocker(&self, majority_up: bool) -> Option<Problem> {
        if self.diverged.is_some() {
            Some(ProblemCode::StateDiverged.with("the queried node's state cannot be trusted"))
        } else if self.diverged_without_majority.is_some() {
            Some(ProblemCode::NoStateMajority.with("the regions' states have diverged without a majority"))
        } else if self.raft_stopped {
            Some(ProblemCode::RaftStopped.with(RAFT_STOPPED))
        } else if let Some(disk) = self.blocking_disk() {
            Some(ProblemCode::DiskFault.with(disk.description()))
        } else if self.has_left() {
            Some(ProblemCode::NodeRemoved.with("the queried node has left the cluster"))
        } else if self.outdated.is_some() {
            Some(ProblemCode::StateOutdated.with("the queried node's metadata is outdated"))
        } else if let Some(reason) = &self.upgrade_problem {
            Some(ProblemCode::UpgradeIncomplete.with(reason.as_str()))
        } else if self.cannot_call_leader() {
            Some(ProblemCode::LeaderUnreachable.with("the queried node cannot connect to the leader"))
        } else if self.leader_link.is_log_stalled() {
            Some(ProblemCode::LogStalled.with("the queried node's log has stopped"))
        } else if !self.has_quorum() || !majority_up {
            Some(ProblemCode::NoQuorum.with(format!("no quorum: {}", self.no_quorum_cause())))
        } else {
            None
        }
    }

    fn noun(&self) -> &'static str {
        if self.is_named { "member" } else { "region" }
    }

    fn no_quorum_cause(&self) -> &'static str {
        if self.best_alternative > ServiceLevel::StalePulls {
            "this node is cut off from its region's other members, which have a quorum; check its peer port"
        } else if self.is_cut_off_from_leader {
            "the link between this node and the leader is broken"
        } else if self.sees_current_node {
            "this node is cut off from a majority that has a quorum; check its peer port"
        } else if self.has_named_members {
            "a majority of the voting nodes is unreachable"
        } else {
            "a majority of the regions is unreachable"
        }
    }

    fn has_quorum(&self) -> bool {
        self.quorum.as_ref().is_some_and(|quorum| quorum.has_quorum)
    }

    /// A stalled local disk that blocks consensus, if no other node has taken over.
    fn blocking_disk(&self) -> Option<DiskFault> {
        self.stalled_disk.filter(|disk| disk.blocks_writes() && !self.has_quorum())
    }

    /// A removed node receives no further updates, so a pending removal counts as complete once it loses quorum
    /// contact.
    fn has_left(&self) -> bool {
        self.removed.is_some() || self.is_leaving && !self.has_quorum() && !self.raft_stopped
    }

    fn pull_blocker(&self) -> Option<Problem> {
        if let Some(reason) = &self.diverged {
            let message = format!("not serving: this node's state cannot be trusted: {reason}");
            return Some(ProblemCode::StateDiverged.with(message));
        }
        if let (Lifecycle::Member, Some(message)) = (self.lifecycle, &self.removed) {
            return Some(ProblemCode::NodeRemoved.with(format!("not serving: {message}")));
        }
        if self.lifecycle == Lifecycle::Member && self.has_left() {
            let reset = consensus::node_command("reset --yes");
            let message = format!("not serving: this node left the cluster; stop it. To rejoin, run {reset}");
            return Some(ProblemCode::NodeRemoved.with(message));
        }
        // This loss of quorum is permanent, so a rollout must not look successful.
        if let Some(reason) = self.scaled_below_members.as_ref().filter(|_| !self.has_quorum() && !self.is_failing_over)
        {
            return Some(ProblemCode::ScaledBelowMembers.with(format!("not ready: there is no quorum, and {reason}")));
        }
        let noun = self.noun();
        Some(match (self.lifecycle, self.member) {
            (Lifecycle::Unspecified | Lifecycle::Unjoined, _) => {
                ProblemCode::NodeUnjoined.with("not serving: the node is not in a cluster yet")
            }
            (Lifecycle::Starting, _) => ProblemCode::NodeStarting.with("not serving: the node is starting"),
            (Lifecycle::Draining, _) => ProblemCode::NodeDraining.with("draining: the node is shutting down"),
            (Lifecycle::Member, _) if self.is_setting_up => {
                ProblemCode::NodeStarting.with("not ready: the node is creating the first account and the settings")
            }
            (Lifecycle::Member, _) if self.has_expired_permissions => {
                let cause = self.no_quorum_cause();
                ProblemCode::NoQuorum.with(format!("not serving: {cause}, and http.stale_permissions_max applies"))
            }
            (Lifecycle::Member, None | Some(MemberState::Joining)) => {
                ProblemCode::RegionJoining.with(format!("not ready: the {noun} is joining"))
            }
            (Lifecycle::Member, Some(MemberState::Backfilling)) => ProblemCode::RegionBackfilling.with(format!(
                "not ready: the {noun} is backfilling (pulls work, and fetch missing blobs from other {noun}s)"
            )),
            (Lifecycle::Member, Some(_)) if self.is_catching_up_after_start => self.catching_up(),
            (Lifecycle::Member, Some(MemberState::Ready | MemberState::Leaving)) => return None,
        })
    }

    fn catching_up(&self) -> Problem {
        ProblemCode::CatchingUp.with(format!("not ready: the {} is catching up with the cluster", self.noun()))
    }

    fn push_blockers(&self) -> Vec<Problem> {
        let mut list = Vec::new();
        if self.lifecycle != Lifecycle::Member || self.diverged.is_some() || self.has_left() {
            return list;
        }
        if let Some(reason) = &self.diverged_without_majority {
            list.push(ProblemCode::NoStateMajority.with(format!("pushes unavailable: {reason}")));
        }
        if let Some(reason) = &self.upgrade_problem {
            list.push(ProblemCode::UpgradeIncomplete.with(format!("pushes unavailable: {reason}")));
        }
        if self.state_corrupt {
            let source = if self.is_named { "node" } else { "region" };
            let message = format!(
                "pushes unavailable, and pulls may be stale: this node's state is corrupt and is being replaced from \
                 another {source} (a single-{source} cluster keeps running; check its disk)"
            );
            list.push(ProblemCode::StateCorrupt.with(message));
        }
        if self.member == Some(MemberState::Leaving) {
            list.push(ProblemCode::RegionLeaving.with(format!("pushes unavailable: the {} is leaving", self.noun())));
        }
        if self.is_far_behind && self.pull_blocker().is_none() {
            list.push(self.catching_up());
        }
        if self.raft_stopped {
            let message = format!(
                "writes unavailable, and pulls may be stale: {RAFT_STOPPED}; once space is freed, the node exits to \
                 be restarted"
            );
            list.push(ProblemCode::RaftStopped.with(message));
        } else if let Some(reason) = &self.outdated {
            list.push(ProblemCode::StateOutdated.with(format!("pushes unavailable, and pulls are stale: {reason}")));
        } else if self.cannot_call_leader() {
            let message = "pushes unavailable, and pulls may be stale: this node cannot connect to the leader";
            list.push(ProblemCode::LeaderUnreachable.with(message));
        } else if !self.has_quorum() && !self.is_failing_over && self.blocking_disk().is_none() {
            let message = format!("pushes unavailable, and pulls may be stale: {}", self.no_quorum_cause());
            list.extend((!self.has_expired_permissions).then(|| ProblemCode::NoQuorum.with(message)));
        } else if self.leader_link.is_log_stalled() && self.stalled_disk.is_none() {
            let message =
                "pushes unavailable, and pulls are stale: this node's log has stopped, although there is a leader";
            list.push(ProblemCode::LogStalled.with(message));
        } else if !self.store_open {
            let message = "uploads unavailable: the blob store is still being registered with the cluster";
            list.push(ProblemCode::StoreNotRegistered.with(message));
        } else if self.is_recovering {
            list.push(ProblemCode::NodeStarting.with("not ready for pushes: the node is completing its recovery"));
        }
        list.extend(self.storage_problems());
        list
    }

    /// Several checks can see one fault. Only the most specific cause is listed.
    fn storage_problems(&self) -> Vec<Problem> {
        let mut list = Vec::new();
        let has_stopped_writing = self.raft_stopped || self.stalled_disk.is_some_and(DiskFault::blocks_writes);
        if let Some(fault) = self.data_volume.as_ref().filter(|_| !has_stopped_writing) {
            list.push(ProblemCode::DiskFault.with(format!("not ready for pushes: the metadata disk {fault}")));
        }
        let blob_fault = self.blob_volume.as_ref().filter(|fault| **fault != VolumeFault::Full || !self.disk_full);
        if let Some(disk) = self.stalled_disk.filter(|disk| disk.blocks_writes() || blob_fault.is_none()) {
            let hint = if disk == DiskFault::Full { "; the node recovers once space is freed" } else { "" };
            list.push(ProblemCode::DiskFault.with(format!(
                "pushes unavailable, and pulls may be slow or stale: {} on this node{hint}",
                disk.description()
            )));
        }
        if let Some(fault) = blob_fault {
            let (code, effect) = match (self.is_disk_unreadable(), self.has_serving_peer) {
                (true, true) => (ProblemCode::DiskUnreadable, "uploads unavailable, and pulls read from other nodes"),
                (true, false) => (ProblemCode::DiskUnreadable, "uploads and pulls unavailable"),
                (false, _) => (ProblemCode::DiskUnwritable, "uploads unavailable"),
            };
            list.push(code.with(format!("{effect}: the blob disk {fault}")));
        } else if self.disk_full {
            let mut message =
                "uploads unavailable: blob storage is full except for its reserve of space or inodes".to_owned();
            if self.would_purge_help {
                message += "; the trash takes some of the space: see `cluster-cli trash list`, and free it with \
                            `cluster-cli trash purge / --recursive`";
            }
            list.push(ProblemCode::StorageFull.with(message));
        }
        if let Some(reason) = &self.bucket_read_error {
            let message = format!("uploads unavailable, and only blobs that other regions have are served: {reason}");
            list.push(ProblemCode::BucketUnreadable.with(message));
        }
        if let Some(reason) =
            self.bucket_write_error.as_ref().filter(|reason| self.bucket_read_error.as_ref() != Some(reason))
        {
            list.push(ProblemCode::BucketUnwritable.with(format!("uploads unavailable: {reason}")));
        }
        list
    }
}

#[cfg(test)]
mod tests;

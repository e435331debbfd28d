//! Tracks contact with the leader and the quorum, and notifies watchers of changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use domain::{NodeId, Revision};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::watch;

use super::context::Context;
use super::disks::DiskHealth;
use crate::model::{DiskFault, LeaderLink, OwnMember, QuorumStatus};
use crate::network::connectivity::Peer;
use crate::raft::types::RaftMetrics;

/// When this node last had contact with the leader and with a quorum.
#[derive(Default)]
struct Contact {
    leader: Option<(NodeId, Instant)>,
    /// The leader, if its last heartbeat reported that it has no quorum.
    leader_without_quorum: Option<NodeId>,
    /// The term in which this node leads, and when it was elected.
    elected: Option<(u64, Instant)>,
    /// When quorum was lost, or `None` while the node has quorum.
    lost_since: Option<Instant>,
    /// True once the node has had quorum since startup. Before that, the time of the last contact is unknown.
    had_quorum: bool,
}

pub(crate) struct QuorumTracker {
    context: Arc<Context>,
    disks: Arc<DiskHealth>,
    /// Lock order: openraft's metrics first, then this lock.
    contact: Mutex<Contact>,
    status: watch::Sender<QuorumStatus>,
    pub(crate) leader_link: Mutex<LeaderLink>,
}

impl QuorumTracker {
    pub(super) fn new(context: Arc<Context>, disks: Arc<DiskHealth>) -> Self {
        QuorumTracker {
            // Security control: stale-permissions-after-restart
            contact: Mutex::new(Contact { lost_since: Some(clock::now()), ..Contact::default() }),
            status: watch::Sender::default(),
            leader_link: Mutex::default(),
            context,
            disks,
        }
    }

    pub(crate) fn record_leader_contact(&self, leader: NodeId) {
        self.contact.lock().leader = Some((leader, clock::now()));
    }

    /// Records a heartbeat, and whether its leader has quorum.
    pub(crate) fn record_heartbeat(&self, leader: NodeId, leader_lacks_quorum: bool) {
        let mut contact = self.contact.lock();
        contact.leader = Some((leader, clock::now()));
        contact.leader_without_quorum = leader_lacks_quorum.then_some(leader);
    }

    /// Updates the quorum flag in outgoing heartbeats. Winning an election counts as quorum contact.
    fn refresh_heartbeats(&self, quorum: &QuorumStatus) {
        let lease = self.context.timing().election_max;
        let has_quorum = leads_with_quorum(&self.context.raft.metrics().borrow_watched(), lease);
        let mut contact = self.contact.lock();
        let same_term = contact.elected.filter(|(term, _)| *term == quorum.term);
        contact.elected = quorum.is_leader.then(|| same_term.unwrap_or((quorum.term, clock::now())));
        let lacks_quorum =
            self.context.is_outdated() || !has_quorum && contact.elected.is_some_and(|(_, at)| at.elapsed() >= lease);
        self.context.peers.set_leader_lacks_quorum(lacks_quorum);
    }

    /// Time since the last message from a leader, or `None` if there has been none.
    pub(crate) fn time_since_leader_contact(&self) -> Option<Duration> {
        self.contact.lock().leader.map(|(_, at)| at.elapsed())
    }

    /// Computes the current leader and quorum status.
    pub(crate) fn status(&self) -> QuorumStatus {
        let metrics = self.context.raft.metrics();
        let metrics = metrics.borrow_watched();
        let me = self.context.identity.node;
        let leader = metrics.current_leader.map(NodeId);
        let is_leader = leader == Some(me);
        let lease = self.context.timing().election_max;
        // Writes appended by a stalled leader would have an unknown outcome. A node with a full disk cannot receive
        // commits.
        let is_blocked = self.disks.write_blocking_fault().is_some_and(|disk| is_leader || disk == DiskFault::Full);
        let is_healthy = !self.context.has_failed_storage() && !self.context.is_out_of_service() && !is_blocked;
        // A suspended state ages like that of a partitioned node, so the same limits apply to it.
        let running = metrics.running_state.is_ok() && is_healthy && !self.context.state_file.is_suspended();
        let has_quorum = running
            && !self.context.is_outdated()
            && match leader {
                None => false,
                Some(_) if is_leader => leads_with_quorum(&metrics, lease),
                Some(leader) => {
                    let contact = self.contact.lock();
                    contact.leader_without_quorum != Some(leader)
                        && contact.leader.is_some_and(|(sender, at)| sender == leader && at.elapsed() < lease)
                }
            };
        QuorumStatus {
            leader,
            is_leader,
            has_quorum,
            term: metrics.current_term,
            applied: self.context.applied(),
            committed: Revision(metrics.local_committed.as_ref().map_or(0, |id| id.index)),
        }
    }

    /// Nodes that responded to this leader within the lease duration, including itself.
    pub(crate) fn reachable_nodes(&self) -> BTreeSet<NodeId> {
        let metrics = self.context.raft.metrics();
        let metrics = metrics.borrow_watched();
        let lease = self.context.timing().election_max;
        let responses = metrics.heartbeat.iter().flatten();
        let recent = responses.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < lease));
        recent.map(|(node, _)| NodeId(*node)).chain([self.context.identity.node]).collect()
    }

    /// Subscribes to changes of the leader, term or quorum contact.
    pub(crate) fn watch(&self) -> watch::Receiver<QuorumStatus> {
        self.status.subscribe()
    }

    /// Time since quorum was lost, or `None` while the node has quorum.
    pub(crate) fn lost_for(&self) -> Option<Duration> {
        self.contact.lock().lost_since.map(|since| since.elapsed())
    }

    /// See [`crate::Reads::had_quorum_within`].
    pub(crate) async fn had_quorum_within(&self, max_age: Duration) -> bool {
        let (had_quorum, lost_since) = {
            let contact = self.contact.lock();
            (contact.had_quorum, contact.lost_since)
        };
        if had_quorum { lost_since.is_none_or(|since| since.elapsed() <= max_age) } else { self.wait().await }
    }

    /// See [`crate::Reads::has_lacked_quorum_for`].
    pub(crate) fn has_lacked_quorum_for(&self, max_age: Duration) -> bool {
        let contact = self.contact.lock();
        contact.lost_since.is_some_and(|since| !contact.had_quorum || since.elapsed() > max_age)
    }

    /// Publishes the current status to watchers. Returns true if the node has quorum.
    pub(crate) fn refresh(&self) -> bool {
        let quorum = self.status();
        let has_quorum = quorum.has_quorum;
        self.record(&quorum);
        self.refresh_heartbeats(&quorum);
        self.status.send_if_modified(|current| {
            let changed =
                (current.leader, current.has_quorum, current.term) != (quorum.leader, quorum.has_quorum, quorum.term);
            *current = quorum;
            changed
        });
        has_quorum
    }

    /// See [`crate::Reads::wait_for_quorum`].
    pub(crate) async fn wait(&self) -> bool {
        // The watch may lag. Refresh it only if this call is about to wait on it.
        if self.status().has_quorum || self.refresh() {
            return true;
        }
        if self.context.is_out_of_service() || self.context.has_stopped() || self.context.state_file.is_suspended() {
            return false;
        }
        let lost_for = self.lost_for().unwrap_or_default();
        let remaining = self.context.timing().failover_wait.saturating_sub(lost_for);
        if remaining.is_zero() {
            return false;
        }
        let mut changes = self.watch();
        let regained = changes.wait_for(|quorum| quorum.has_quorum);
        matches!(tokio::time::timeout(remaining, regained).await, Ok(Ok(_)))
    }

    pub(super) fn record(&self, quorum: &QuorumStatus) {
        let mut contact = self.contact.lock();
        match (quorum.has_quorum, contact.lost_since) {
            (true, Some(since)) => {
                tracing::info!(
                    leader = quorum.leader.map(|node| node.0),
                    term = quorum.term,
                    lost_ms = clock::elapsed_ms(since),
                    "quorum established"
                );
                (contact.lost_since, contact.had_quorum) = (None, true);
            }
            (false, None) => {
                tracing::warn!(
                    code = "quorum_lost",
                    leader = quorum.leader.map(|node| node.0),
                    term = quorum.term,
                    "quorum lost"
                );
                contact.lost_since = Some(clock::now());
            }
            _ => {}
        }
    }

    /// For a node without a quorum: true if it has a broken link, and reaches a node that has a quorum.
    pub(crate) fn is_cut_off_from_leader(&self) -> bool {
        let has_quorum =
            |peer: &Peer| peer.is_answering() && peer.reply.as_ref().is_some_and(|reply| reply.log_index > 0);
        let connectivity = self.context.peers.connectivity();
        connectivity.matrix(self.context.identity.node).has_lost_any() && !connectivity.select(has_quorum).is_empty()
    }

    /// See [`crate::Reads::no_quorum_reason`].
    pub(crate) fn loss_reason(&self) -> String {
        if let Some(problem) = self.context.outdated_problem() {
            return problem;
        }
        if self.context.state_file.is_suspended() {
            return self.context.describe_corruption();
        }
        if let Some(refused) = self.context.describe_refused_peers() {
            return refused;
        }
        if self.is_cut_off_from_leader() && !self.context.has_stopped() && self.disks.write_blocking_fault().is_none() {
            return format!("the link between {} and the leader is broken", self.context.own_member());
        }
        describe_no_quorum(&self.context.own_member(), self.context.has_stopped(), self.disks.write_blocking_fault())
    }
}

/// States only the cause. The caller adds the consequence.
fn describe_no_quorum(own: &OwnMember, stopped: bool, stalled: Option<DiskFault>) -> String {
    if stopped {
        format!("the metadata disk has failed or is full in {own}")
    } else if let Some(disk) = stalled {
        format!("{} in {own}", disk.description())
    } else if own.is_plain {
        format!("{own} cannot reach a majority of the regions")
    } else {
        format!("{own} cannot reach a majority of the voting nodes")
    }
}

/// A leader has quorum while a majority's acknowledgements are newer than `lease`. A sole voter always has quorum.
fn leads_with_quorum(metrics: &RaftMetrics, lease: Duration) -> bool {
    let is_sole_voter = metrics.membership_config.voter_ids().count() == 1;
    is_sole_voter || metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() < lease)
}

#[cfg(test)]
mod tests {
    use domain::{MemberName, RegionId, RegionName};

    use super::*;

    fn own_member(name: &str) -> OwnMember {
        OwnMember {
            name: MemberName::parse(name).unwrap(),
            region: RegionId(1),
            region_name: RegionName::parse("paris").unwrap(),
            zone: None,
            is_plain: name == "paris",
        }
    }

    #[test]
    fn sibling_without_quorum_does_not_blame_its_region() {
        let reason = describe_no_quorum(&own_member("paris-2"), false, None);
        assert_eq!(reason, "member paris-2 cannot reach a majority of the voting nodes");
    }

    #[test]
    fn no_quorum_reason_names_only_the_cause() {
        let paris = own_member("paris");
        assert_eq!(describe_no_quorum(&paris, false, None), "region paris cannot reach a majority of the regions");
        let stopped = describe_no_quorum(&paris, true, None);
        assert!(stopped.contains("disk") && !stopped.contains("majority"), "{stopped}");
        let stalled = describe_no_quorum(&paris, false, Some(DiskFault::Log));
        assert_eq!(stalled, "the Raft log disk is stalled in region paris");
    }
}

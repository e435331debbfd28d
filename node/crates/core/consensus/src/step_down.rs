//! Transfers leadership away from a node that is unfit to lead: its state is diverged or corrupt, a disk is stalled, or
//! its member is cordoned or a witness.
//!
//! The node leads only if no other node does. It keeps voting, because its log may be the most complete. A witness also
//! leads while broken links keep every other voter from some of the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use domain::NodeId;
use futures_util::future::join_all;
use runtime::clock::{self, Instant};
use runtime::random;

use crate::model::{ChannelClass, DiskFault, DivergenceStatus, WatchTopic};
use crate::network::calls;
use crate::raft_node::{RaftNode, Successors};

/// An unfit node campaigns only after this many election timeouts without a leader.
const LEADERLESS_TIMEOUTS: u32 = 4;
/// Number of election timeouts that a leader with a stalled disk waits for a healthy successor. Disks that slow down
/// together usually recover soon. A transfer blocks writes, so a refused one costs an election.
const FORCE_TRANSFER_TIMEOUTS: u32 = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
enum UnfitReason {
    /// The local state is diverged, corrupt or outdated. Holds the voters whose state is presumed correct.
    State(BTreeSet<NodeId>),
    /// A disk is stalled or full.
    Disk(DiskFault),
    CordonedOrWitness,
}

/// Tracks an unfit leader's attempts to transfer leadership.
#[derive(Debug, Default)]
struct StepDown {
    unfit_since: Option<Instant>,
    last_transfer: Option<Instant>,
    attempts: usize,
}

impl StepDown {
    /// True if a transfer should start now. The previous target gets one election timeout, because two candidates would
    /// split the vote.
    fn is_due(&mut self, is_unfit_leader: bool, now: Instant, timeout: Duration) -> bool {
        if !is_unfit_leader {
            *self = StepDown::default();
            return false;
        }
        self.unfit_since.get_or_insert(now);
        self.last_transfer.is_none_or(|last| now.duration_since(last) >= timeout)
    }

    fn record_transfer(&mut self, now: Instant) {
        self.last_transfer = Some(now);
        self.attempts += 1;
    }

    /// True once no healthy voter has accepted leadership in time, so that any voter will do.
    fn should_force_transfer(&self, now: Instant, timeout: Duration) -> bool {
        self.unfit_since.is_some_and(|since| now.duration_since(since) >= timeout * FORCE_TRANSFER_TIMEOUTS)
    }
}

fn unfit_reason(raft_node: &RaftNode) -> Option<UnfitReason> {
    if let DivergenceStatus::Diverged { majority: preferred, .. } = &*raft_node.state_file.divergence_status.borrow() {
        return Some(UnfitReason::State(preferred.clone()));
    }
    if raft_node.is_awaiting_repair() || raft_node.is_outdated() {
        return Some(UnfitReason::State(raft_node.membership().voters()));
    }
    let avoids_leading = || {
        raft_node.topology.get().is_ok_and(|topology| topology.last_resort_leaders.contains(&raft_node.identity.node))
    };
    raft_node
        .disks
        .fault()
        .map(UnfitReason::Disk)
        .or_else(|| avoids_leading().then_some(UnfitReason::CordonedOrWitness))
}

/// True if this node can accept a leadership transfer.
pub(crate) fn is_fit_to_lead(raft_node: &RaftNode) -> bool {
    unfit_reason(raft_node).is_none()
}

/// Keeps this node from leading while it is unfit, and while a vote lease from before its restart may still be active.
pub(crate) async fn run(raft_node: RaftNode) {
    let token = raft_node.tasks.token();
    let started = clock::now();
    // Jitter keeps nodes that start together from campaigning at the same moment.
    let jitter = raft_node.timing().election_min * u32::from(random::bytes::<1>()[0]) / 256;
    let mut status = raft_node.state_file.divergence_status.subscribe();
    let mut corrupt = raft_node.state_file.corrupt.subscribe();
    let mut disks = raft_node.disks.watch();
    let mut quorum = raft_node.quorum.watch();
    let mut cluster = raft_node.state_file.watch(WatchTopic::Cluster);
    let mut outdated = raft_node.outdated.subscribe();
    let mut polls = raft_node.rollback_guard.has_polled.subscribe();
    let mut step_down = StepDown::default();
    loop {
        status.mark_unchanged();
        corrupt.mark_unchanged();
        disks.mark_unchanged();
        quorum.mark_unchanged();
        cluster.mark_unchanged();
        let reason = unfit_reason(&raft_node);
        let may_campaign = raft_node.rollback_guard.permits_campaign();
        let is_leader = raft_node.raft_leader() == Some(raft_node.identity.node);
        let lease_expiry = raft_node.vote_lease.inherited_until + jitter;
        let has_vote_lease = raft_node.vote_lease.voted_for_another() && clock::now() < lease_expiry;
        let is_due = step_down.is_due(is_leader && reason.is_some(), clock::now(), raft_node.timing().election_max);
        if let Some(reason) = &reason {
            let leaderless_for = raft_node.quorum.time_since_leader_contact().unwrap_or_else(|| started.elapsed());
            // With a stalled log the node could not persist its own vote, and would wait forever.
            let can_persist_vote = !matches!(reason, UnfitReason::Disk(disk) if disk.blocks_log());
            let is_needed = leaderless_for >= raft_node.timing().election_max * LEADERLESS_TIMEOUTS;
            raft_node.vote_lease.allow_campaigns(may_campaign && can_persist_vote && is_needed);
            // Heartbeats stop at the first attempt, so the other voters hold an election if the transfer fails.
            if is_due && let Some(to) = choose_successor(&raft_node, reason, &step_down).await {
                log_transfer(&raft_node, reason, to);
                raft_node.transfer.start(Some(to)).await;
                step_down.record_transfer(clock::now());
            }
        } else {
            raft_node.vote_lease.allow_campaigns(may_campaign && !has_vote_lease);
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            changed = corrupt.changed() => if changed.is_err() { return },
            changed = disks.changed() => if changed.is_err() { return },
            changed = outdated.changed() => if changed.is_err() { return },
            changed = polls.changed() => if changed.is_err() { return },
            changed = cluster.changed() => if changed.is_err() { return },
            changed = quorum.changed(), if reason.is_some() && !is_leader => if changed.is_err() { return },
            () = tokio::time::sleep_until(lease_expiry), if has_vote_lease => {}
            () = tokio::time::sleep(raft_node.timing().election_max), if reason.is_some() => {}
            () = token.cancelled() => return,
        }
    }
}

fn log_transfer(raft_node: &RaftNode, reason: &UnfitReason, to: NodeId) {
    match reason {
        UnfitReason::State(_) => {
            tracing::warn!(
                code = "diverged_leader_stepping_down",
                %to,
                "state is diverged, corrupt or outdated; transferring leadership"
            );
        }
        UnfitReason::Disk(disk) => {
            tracing::warn!(
                code = "unfit_leader_stepping_down",
                %to,
                reason = disk.description(),
                "disk is stalled or full; transferring leadership"
            );
        }
        UnfitReason::CordonedOrWitness => {
            let noun = raft_node.own_member().noun();
            tracing::info!(%to, "{noun} is cordoned or a witness; transferring leadership");
        }
    }
}

async fn choose_successor(raft_node: &RaftNode, reason: &UnfitReason, step_down: &StepDown) -> Option<NodeId> {
    let mut successors = raft_node.transfer.successors();
    match reason {
        UnfitReason::State(preferred) => next_candidate(preferred, &successors, step_down.attempts),
        UnfitReason::CordonedOrWitness => {
            let own = raft_node.identity.node;
            if raft_node.topology.get().is_ok_and(|topology| topology.fallback_leaders.contains(&own)) {
                successors.followers.retain(|node, _| !successors.poorly_connected.contains(node));
            }
            next_candidate(&healthy_followers(raft_node, &successors).await, &successors, step_down.attempts)
        }
        UnfitReason::Disk(disk) => {
            let healthy = healthy_followers(raft_node, &successors).await;
            let force = step_down.should_force_transfer(clock::now(), raft_node.timing().election_max);
            successor_for_stalled_disk(*disk, force, &healthy, successors, step_down.attempts)
        }
    }
}

/// Picks the successor of a leader with a stalled disk. Only healthy voters qualify unless `force` is set.
fn successor_for_stalled_disk(
    disk: DiskFault,
    force: bool,
    healthy: &BTreeSet<NodeId>,
    mut successors: Successors,
    attempt: usize,
) -> Option<NodeId> {
    // If every node's blob disk is stalled, this leader may as well stay: its log and state still work.
    if !force || !disk.blocks_writes() {
        successors.followers.retain(|node, _| healthy.contains(node));
    }
    next_candidate(healthy, &successors, attempt)
}

/// Returns the followers that report being fit to lead.
async fn healthy_followers(raft_node: &RaftNode, successors: &Successors) -> BTreeSet<NodeId> {
    let timeout = raft_node.timing().election_max;
    let requests = successors.followers.keys().map(|node| async move {
        let client = raft_node.peers.client(*node, ChannelClass::Heartbeat)?;
        let response = tokio::time::timeout(timeout, calls::is_fit_to_lead(client)).await;
        matches!(response, Ok(Ok(true))).then_some(*node)
    });
    join_all(requests).await.into_iter().flatten().collect()
}

/// Rotates through the reachable followers that are not leaving, siblings first. Uses only `preferred` ones, if any of
/// them qualify.
fn next_candidate(preferred: &BTreeSet<NodeId>, successors: &Successors, attempt: usize) -> Option<NodeId> {
    let Successors { voters: _, followers, ineligible, siblings, poorly_connected } = successors;
    let others: Vec<NodeId> = followers.keys().copied().filter(|node| !ineligible.contains(node)).collect();
    let reachable_preferred: Vec<NodeId> = others.iter().copied().filter(|node| preferred.contains(node)).collect();
    let mut candidates = if reachable_preferred.is_empty() { others } else { reachable_preferred };
    candidates.sort_by_key(|node| (poorly_connected.contains(node), !siblings.contains(node)));
    candidates.get(attempt.checked_rem(candidates.len())?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_rotates_through_preferred_voters() {
        let ids = |ids: &[u64]| -> BTreeSet<NodeId> { ids.iter().copied().map(NodeId).collect() };
        let next = |preferred: &[u64], reachable: &[u64], attempt| {
            let followers = reachable.iter().map(|id| (NodeId(*id), 9)).collect();
            next_candidate(
                &ids(preferred),
                &Successors { followers, ineligible: ids(&[5]), ..Successors::default() },
                attempt,
            )
        };
        assert_eq!(next(&[2, 3], &[2, 3], 0), Some(NodeId(2)));
        assert_eq!(next(&[2, 3], &[2, 3], 1), Some(NodeId(3)));
        assert_eq!(next(&[2, 3], &[2, 3], 2), Some(NodeId(2)));
        assert_eq!(next(&[2, 3], &[3, 4], 1), Some(NodeId(3)), "only reachable voters can lead");
        assert_eq!(next(&[2], &[4, 5], 1), Some(NodeId(4)), "a leaving node would transfer leadership back");
        assert_eq!(next(&[2], &[], 0), None);
    }

    #[test]
    fn cordoned_leader_tries_a_sibling_first() {
        let followers = [2, 3].map(|id| (NodeId(id), 9)).into();
        let successors = Successors { followers, siblings: [NodeId(3)].into(), ..Successors::default() };
        let attempts = [0, 1].map(|attempt| next_candidate(&BTreeSet::new(), &successors, attempt));
        assert_eq!(attempts, [Some(NodeId(3)), Some(NodeId(2))]);
    }

    /// Nodes on one machine can all have slow disks together, and a transfer blocks writes.
    #[test]
    fn transfer_is_forced_only_after_timeout_and_if_disk_blocks_writes() {
        let followers = [2, 3].map(|id| (NodeId(id), 9)).into();
        let successors = Successors { followers, ..Successors::default() };
        let next = |disk, force, healthy: &[u64]| {
            let healthy = healthy.iter().copied().map(NodeId).collect();
            successor_for_stalled_disk(disk, force, &healthy, successors.clone(), 0)
        };
        assert_eq!(next(DiskFault::Log, false, &[3]), Some(NodeId(3)));
        assert_eq!(next(DiskFault::Log, false, &[]), None, "should wait for recovery or a healthy voter");
        assert_eq!(
            next(DiskFault::Log, true, &[]),
            Some(NodeId(2)),
            "the target may be unfit only because of its blob disk"
        );
        assert_eq!(next(DiskFault::Log, true, &[3]), Some(NodeId(3)));
        assert_eq!(next(DiskFault::Blobs, true, &[]), None);
    }

    #[test]
    fn transfers_are_one_election_timeout_apart() {
        let timeout = Duration::from_millis(800);
        let (mut step_down, started) = (StepDown::default(), clock::now());
        assert!(!step_down.is_due(false, started, timeout));
        assert!(step_down.is_due(true, started, timeout));
        step_down.record_transfer(started);
        assert!(
            !step_down.is_due(true, started + timeout / 2, timeout),
            "a second candidate would campaign in the same term"
        );
        assert!(step_down.is_due(true, started + timeout, timeout));
        assert!(!step_down.should_force_transfer(started + timeout, timeout));
        assert!(step_down.should_force_transfer(started + timeout * FORCE_TRANSFER_TIMEOUTS, timeout));
        assert!(!step_down.is_due(false, started + timeout, timeout));
        assert!(step_down.is_due(true, started + timeout, timeout), "a new leadership resets the timer");
        assert!(!step_down.should_force_transfer(started + timeout * FORCE_TRANSFER_TIMEOUTS, timeout));
    }
}

//! Watches what heartbeats cannot show: whether the log advances, and whether another node would lead more of the
//! cluster than this one.
//!
//! Raft keeps a leader for as long as a majority hears it. One broken link would then leave a region without writes.

use std::time::Duration;

use domain::NodeId;
use runtime::clock::{self, Instant};

use crate::network::connectivity::Peer;
use crate::raft_node::RaftNode;

const INTERVAL: Duration = Duration::from_millis(250);
/// A transfer blocks writes, so a failed one is not repeated sooner.
const TRANSFER_PAUSE: Duration = Duration::from_secs(10);

/// Runs until it is dropped.
pub(crate) async fn watch_log(raft_node: RaftNode) {
    let mut wait = LogWait::default();
    while raft_node.sleep(INTERVAL).await {
        let quorum = raft_node.quorum.status();
        let leader = quorum.leader.filter(|_| quorum.has_quorum);
        let own_end = raft_node.log.last().map_or(0, |id| id.index);
        let reported_end = |leader| Some(raft_node.peers.connectivity().get(leader)?.reply.as_ref()?.log_index);
        let leader_end = leader.and_then(|leader| if quorum.is_leader { Some(own_end) } else { reported_end(leader) });
        let snapshot = raft_node.spools.traffic.progress.load(std::sync::atomic::Ordering::Relaxed);
        let log_wait = wait.observe(quorum.applied.0, snapshot, leader_end, clock::now());
        let mut link = raft_node.quorum.leader_link.lock();
        link.log_wait = log_wait;
        if link.silent_leader != leader {
            link.silent_leader = None;
            link.failures = 0;
        }
    }
}

/// Measures how long a node has been behind its leader without getting any further.
#[derive(Default)]
struct LogWait(Option<([u64; 2], Instant)>);

impl LogWait {
    /// `snapshot` increases while one is being received.
    fn observe(&mut self, applied: u64, snapshot: u64, leader_end: Option<u64>, now: Instant) -> Duration {
        let progress = [applied, snapshot];
        self.0.take_if(|(before, _)| *before != progress || leader_end <= Some(applied));
        now - self.0.get_or_insert((progress, now)).1
    }
}

/// Runs until it is dropped.
pub(crate) async fn avoid_broken_links(raft_node: RaftNode) {
    let mut wanted_since = None;
    while raft_node.sleep(INTERVAL).await {
        let Some((to, is_urgent)) = better_leader(&raft_node) else {
            wanted_since = None;
            continue;
        };
        // Several links that recover together are noticed one after the other.
        let is_lasting = wanted_since.get_or_insert_with(clock::now).elapsed() >= raft_node.timing().ping_timeout() * 2;
        if is_urgent || is_lasting {
            tracing::warn!(
                code = "unreachable_leader_stepping_down",
                %to,
                "a link of this node is broken, and another node reaches more of the cluster; transferring leadership"
            );
            if raft_node.transfer.run_to(to).await.is_err() {
                raft_node.sleep(TRANSFER_PAUSE).await;
            }
            wanted_since = None;
        }
    }
}

/// Also returns whether most nodes are affected.
fn better_leader(raft_node: &RaftNode) -> Option<(NodeId, bool)> {
    let quorum = raft_node.quorum.status();
    if !quorum.is_leader || !quorum.has_quorum || raft_node.peers.connectivity().is_complete() {
        return None;
    }
    let matrix = raft_node.peers.connectivity().matrix(raft_node.identity.node);
    let is_fit = |peer: &Peer| peer.is_answering() && peer.reply.as_ref().is_some_and(|reply| !reply.stands_aside);
    let fit = raft_node.peers.connectivity().select(is_fit);
    let witnesses = working_witnesses(raft_node);
    // This usually spares reading the state.
    matrix.better_leader(&[&fit[..], &witnesses[..]].concat())?;
    let successors = raft_node.transfer.successors();
    let mut candidates = successors.ranked();
    candidates.retain(|node| fit.contains(node));
    // Last, so that a witness leads only if it reaches more nodes than any other candidate.
    candidates.extend(witnesses.into_iter().filter(|node| successors.followers.contains_key(node)));
    Some((matrix.better_leader(&candidates)?, matrix.has_lost_majority()))
}

/// The witnesses that can store entries, and would keep the leadership while a link is broken.
fn working_witnesses(raft_node: &RaftNode) -> Vec<NodeId> {
    let Ok(topology) = raft_node.topology.get() else { return Vec::new() };
    let has_log = |peer: &Peer| peer.is_answering() && peer.reply.as_ref().is_some_and(|reply| reply.log_index > 0);
    let mut nodes = raft_node.peers.connectivity().select(has_log);
    nodes.retain(|node| topology.fallback_leaders.contains(node));
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest wait in a minute. `at` gives the applied index, the snapshot's progress and the leader's log.
    fn longest_wait(at: impl Fn(u64) -> (u64, u64, Option<u64>)) -> u64 {
        let started = clock::now();
        let mut wait = LogWait::default();
        let observe = |second| {
            let (applied, snapshot, leader_end) = at(second);
            wait.observe(applied, snapshot, leader_end, started + Duration::from_secs(second)).as_secs()
        };
        (0..=60).map(observe).max().unwrap()
    }

    #[test]
    fn wait_counts_from_the_first_missing_entry() {
        assert_eq!(longest_wait(|second| (5, 0, Some(5 + second / 41))), 20);
    }

    #[test]
    fn idle_time_bursts_snapshots_and_elections_are_no_wait() {
        assert_eq!(longest_wait(|_| (5, 0, Some(5))), 0);
        assert_eq!(longest_wait(|second| (second, 0, Some(second * 1000))), 0);
        assert_eq!(longest_wait(|second| (5, second, Some(90_000))), 0);
        assert_eq!(longest_wait(|_| (5, 0, None)), 0);
    }
}

//! Detects a link to the leader that works in one direction only.
//!
//! Raft needs only the connections that the leader opens. Writes at a follower need one that the follower opens. So
//! each follower pings the leader, and a leader that a majority cannot call transfers leadership.

use std::time::Duration;

use domain::NodeId;
use futures_util::future::join_all;
use runtime::clock;

use crate::model::{ChannelClass, LeaderLink};
use crate::network::calls;
use crate::raft_node::RaftNode;

const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A transfer blocks writes, and fails if the followers cannot call each other either.
const TRANSFER_PAUSE: Duration = Duration::from_secs(30);

pub(crate) async fn run(raft_node: &RaftNode) {
    let mut next_transfer = clock::now();
    loop {
        let started = clock::now();
        let timeout = raft_node.timing().election_max.max(TIMEOUT_MIN);
        let link = check_link(raft_node, timeout).await;
        *raft_node.quorum.leader_link.lock() = link;
        // Another leader works, so the previous transfer has succeeded.
        if link.failures == 0 && !raft_node.quorum.status().is_leader {
            next_transfer = started;
        }
        if started >= next_transfer && is_unreachable_leader(raft_node, timeout).await {
            tracing::warn!(
                code = "unreachable_leader_stepping_down",
                "a majority cannot connect to this node's peer port; transferring leadership"
            );
            next_transfer = clock::now() + TRANSFER_PAUSE;
            raft_node.transfer.start(None).await;
        }
        tokio::time::sleep_until(started + timeout / 2).await;
    }
}

async fn check_link(raft_node: &RaftNode, timeout: Duration) -> LeaderLink {
    let current_leader = || Some(raft_node.quorum.status()).filter(|quorum| quorum.has_quorum)?.leader;
    let failures = raft_node.quorum.leader_link.lock().failures;
    let without_quorum = LeaderLink { failures: 1, silent_leader: None };
    let Some(leader) = current_leader() else { return without_quorum };
    let deadline = clock::now() + timeout;
    if leader == raft_node.identity.node || ping(raft_node, leader, timeout).await.is_some() {
        return LeaderLink::default();
    }
    // A refused connection must not count faster than a timeout.
    tokio::time::sleep_until(deadline).await;
    if current_leader() != Some(leader) {
        return without_quorum;
    }
    LeaderLink { failures: failures.saturating_add(1), silent_leader: Some(leader) }
}

async fn is_unreachable_leader(raft_node: &RaftNode, timeout: Duration) -> bool {
    if !raft_node.quorum.status().is_leader {
        return false;
    }
    let me = raft_node.identity.node;
    let others = raft_node.membership().voters().into_iter().filter(|node| *node != me);
    let reports = others.map(|node| async move { (ping(raft_node, node, timeout).await?? == me).then_some(node) });
    let reporters = join_all(reports).await.into_iter().flatten().collect();
    raft_node.membership().is_majority(&reporters)
}

/// The leader that `node` cannot call, if `node` answers.
async fn ping(raft_node: &RaftNode, node: NodeId, timeout: Duration) -> Option<Option<NodeId>> {
    let client = raft_node.peers.client(node, ChannelClass::Heartbeat)?;
    calls::within(timeout, node, "Ping", calls::unreachable_leader(client)).await
}

//! Checks which nodes accept this node as leader. Reads can rely on the leader lease. Membership changes need a fresh
//! poll, because a lease stays valid after the nodes that granted it fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use domain::{NodeId, Revision};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;

use super::context::Context;
use super::quorum::QuorumTracker;
use crate::model::{ChannelClass, Reachability};
use crate::network::calls;
use crate::network::lease::ClockReading;
use crate::raft::types::{LeaderId, RaftMetrics, TypeConfig};

/// Lower bound of the poll timeout, so that a busy node is not considered unreachable.
const POLL_TIMEOUT_MIN: Duration = Duration::from_secs(2);

pub(crate) struct LeaderCheck {
    pub(super) context: Arc<Context>,
    pub(super) quorum: Arc<QuorumTracker>,
    /// Kept here, because `Raft::metrics` would clone it for every read.
    pub(super) metrics: WatchReceiverOf<TypeConfig, RaftMetrics>,
}

impl LeaderCheck {
    /// Asks all voters and learners whether they accept this node as leader. Returns `None` on a follower.
    pub(crate) async fn poll_nodes(&self) -> Option<Reachability> {
        let me = self.context.identity.node;
        let leader = self.own_leader_id()?;
        let nodes: Vec<NodeId> =
            self.context.membership().latest().membership().nodes().map(|(id, _)| NodeId(*id)).collect();
        let voters = self.context.membership().voter_sets();
        let timeout = self.poll_timeout();
        let requests = nodes.into_iter().map(|node| async move {
            if node == me {
                return Some(node);
            }
            let response =
                tokio::time::timeout(timeout, calls::accepts_leader(&self.context.peers, node, leader)).await;
            matches!(response, Ok(true)).then_some(node)
        });
        let reachable = join_all(requests).await.into_iter().flatten().collect();
        Some(Reachability { voters, reachable })
    }

    /// This node's id and term, if it is the leader.
    pub(crate) fn own_leader_id(&self) -> Option<LeaderId> {
        let (metrics, me) = (self.context.raft.metrics(), self.context.identity.node.0);
        let metrics = metrics.borrow_watched();
        (metrics.current_leader == Some(me)).then_some(LeaderId { term: metrics.current_term, node_id: me })
    }

    /// True if recent acknowledgements rule out another leader, so that a read needs no round trip.
    pub(crate) fn has_lease(&self, leader: LeaderId) -> bool {
        let voters = self.context.membership().voter_sets();
        let now = ClockReading::now();
        self.context.peers.leader_lease().is_valid(leader, self.context.identity.node, &voters, now)
    }

    /// The commit index, if this node is the leader and only node. openraft's metrics can lag behind what it has sent
    /// to peers, so this shortcut is only safe without peers.
    pub(crate) fn single_node_read_index(&self) -> Option<Revision> {
        let metrics = self.metrics.borrow_watched();
        let committed = metrics.local_committed.as_ref()?;
        let me = self.context.identity.node.0;
        // Once an entry of this term is committed, the index covers all writes acknowledged in earlier terms.
        let is_leader = metrics.running_state.is_ok()
            && metrics.current_leader == Some(me)
            && committed.leader_id.term == metrics.current_term;
        let nodes = metrics.membership_config.membership();
        let voters = nodes.get_joint_config().iter().flatten();
        let is_only_node = voters.chain(nodes.nodes().map(|(id, _)| id)).all(|id| *id == me);
        (is_leader && is_only_node).then_some(Revision(committed.index))
    }

    /// Confirms leadership with a fresh round of requests. Returns as soon as a majority accepts.
    pub(crate) async fn confirm(&self, leader: LeaderId) -> bool {
        let me = self.context.identity.node;
        let mut accepted = BTreeSet::from([me]);
        let others = self.context.membership().voters().into_iter().filter(|node| *node != me);
        let mut requests: FuturesUnordered<_> = others
            .map(|node| async move { (node, calls::accepts_leader(&self.context.peers, node, leader).await) })
            .collect();
        while !self.context.membership().is_majority(&accepted) {
            match requests.next().await {
                Some((node, true)) => drop(accepted.insert(node)),
                Some((_, false)) => {}
                None => return false,
            }
        }
        true
    }

    /// Has the leader poll all nodes. Returns `None` if no leader is reachable.
    pub(crate) async fn reachability(&self) -> Option<Reachability> {
        let leader = self.quorum.status().leader?;
        if leader == self.context.identity.node {
            return self.poll_nodes().await;
        }
        let client = self.context.peers.client(leader, ChannelClass::Heartbeat)?;
        // Allow extra time, because the leader waits for the slowest node.
        let response = tokio::time::timeout(self.poll_timeout() * 2, calls::poll_nodes(client)).await;
        response.ok()?.ok()?
    }

    fn poll_timeout(&self) -> Duration {
        self.context.timing().election_max.max(POLL_TIMEOUT_MIN)
    }
}

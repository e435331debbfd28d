//! Leadership transfer. An operator's request is validated first, and succeeds only once the target is the leader.
//!
//! Once openraft has started a transfer, the old leader serves neither reads nor writes. So a transfer starts only when
//! the target has just responded, and when no lease holder can keep the new leader from serving reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use domain::NodeId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::clock;
use state::view;
use tokio::sync::RwLock;

use super::context::Context;
use super::disks::DiskHealth;
use super::quorum::QuorumTracker;
use crate::model::{ChannelClass, QuorumStatus, TransferError};
use crate::network::calls;
use crate::network::read_lease::{LEASE_MAX, extend_for_drift};

/// A candidate that does not answer a ping within this time is silent.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The next candidate is asked after this time plus two round trips to the previous one.
const HEAD_START: Duration = Duration::from_millis(100);
/// A sibling is preferred unless its log is more than this many entries shorter than the longest.
const SIBLING_LAG_MAX: u64 = 200;

/// The leader's view of its possible successors.
#[derive(Clone, Debug, Default)]
pub(crate) struct Successors {
    pub(crate) voters: BTreeSet<NodeId>,
    /// Reachable voters, each with its last replicated log index.
    pub(crate) followers: BTreeMap<NodeId, u64>,
    /// Nodes that are leaving, cordoned or witnesses. They would step down again immediately.
    pub(crate) ineligible: BTreeSet<NodeId>,
    /// The nodes of the leader's region. With one of them, writes take as long as before.
    pub(crate) siblings: BTreeSet<NodeId>,
    /// Broken links keep these from more nodes than the leader.
    pub(crate) poorly_connected: BTreeSet<NodeId>,
}

/// Validates the requested target, or lists the candidates if `to` is `None`, best first. Performs no I/O.
fn choose_targets(
    me: NodeId,
    quorum: &QuorumStatus,
    successors: &Successors,
    to: Option<NodeId>,
) -> Result<Vec<NodeId>, TransferError> {
    let Successors { voters, followers, ineligible, .. } = successors;
    if !quorum.has_quorum {
        return Err(TransferError::NoQuorum);
    }
    if !quorum.is_leader {
        return Err(TransferError::NotLeader(quorum.leader));
    }
    match to {
        Some(node) if node == me => Ok(vec![node]),
        Some(node) if !voters.contains(&node) => Err(TransferError::NotVoter(node)),
        Some(node) if ineligible.contains(&node) => Err(TransferError::Ineligible(node)),
        Some(node) if !followers.contains_key(&node) => Err(TransferError::Unreachable(node)),
        Some(node) if successors.poorly_connected.contains(&node) => Err(TransferError::BrokenLink(node)),
        Some(node) => Ok(vec![node]),
        None => Some(successors.ranked()).filter(|nodes| !nodes.is_empty()).ok_or(TransferError::NoCandidate),
    }
}

impl Successors {
    /// The eligible followers: those with working links first, then siblings, and then by the length of their logs.
    pub(crate) fn ranked(&self) -> Vec<NodeId> {
        let mut eligible: Vec<_> = self.followers.iter().filter(|(node, _)| !self.ineligible.contains(node)).collect();
        let longest = self.followers.values().copied().max().unwrap_or(0);
        eligible.sort_by_key(|&(node, &matched)| {
            (
                !self.poorly_connected.contains(node),
                self.siblings.contains(node) && matched + SIBLING_LAG_MAX >= longest,
                matched,
            )
        });
        eligible.into_iter().rev().map(|(node, _)| *node).collect()
    }
}

pub(crate) struct LeadershipTransfer {
    context: Arc<Context>,
    disks: Arc<DiskHealth>,
    quorum: Arc<QuorumTracker>,
    /// Locked for writing while a transfer waits for the lease holders, so that the log stops growing.
    preparing: RwLock<()>,
}

impl LeadershipTransfer {
    pub(super) fn new(context: Arc<Context>, disks: Arc<DiskHealth>, quorum: Arc<QuorumTracker>) -> Self {
        LeadershipTransfer { context, disks, quorum, preparing: RwLock::new(()) }
    }

    /// See [`crate::Handle::transfer_leadership`].
    pub(crate) async fn run(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let me = self.context.identity.node;
        let candidates = choose_targets(me, &self.quorum.status(), &self.successors(), to)?;
        if to == Some(me) {
            return Ok(me);
        }
        self.start_and_wait(candidates).await
    }

    /// Transfers leadership to a follower that the caller has chosen, which may be a witness.
    pub(crate) async fn run_to(&self, node: NodeId) -> Result<NodeId, TransferError> {
        self.start_and_wait(vec![node]).await
    }

    async fn start_and_wait(&self, candidates: Vec<NodeId>) -> Result<NodeId, TransferError> {
        let node = self.prepare_and_start(candidates).await?;
        let mut changes = self.quorum.watch();
        let elected = changes.wait_for(|quorum| quorum.leader == Some(node));
        match tokio::time::timeout(self.context.timing().failover_wait, elected).await {
            Ok(Ok(_)) => Ok(node),
            Ok(Err(_)) | Err(_) => Err(TransferError::TimedOut(node)),
        }
    }

    /// Starts a transfer to `to` or to the best successor, without waiting for the election. Returns false if no
    /// successor responds or Raft has stopped.
    pub(crate) async fn start(&self, to: Option<NodeId>) -> bool {
        let candidates = to.map_or_else(|| self.successors().ranked(), |node| vec![node]);
        self.prepare_and_start(candidates).await.is_ok()
    }

    /// Starts a transfer to any voter that stays. Even a cordoned one will do, because a leader cannot remove itself.
    pub(crate) async fn start_for_removal(&self, removed: &BTreeSet<NodeId>) {
        let successors = self.successors();
        let mut candidates = successors.ranked();
        if candidates.is_empty() {
            candidates.extend(successors.followers.keys().filter(|node| !removed.contains(node)));
        }
        self.prepare_and_start(candidates).await.ok();
    }

    /// Call this before appending a proposal.
    pub(crate) async fn wait_while_preparing(&self) {
        drop(self.preparing.read().await);
    }

    /// Holds back proposals as a transfer does, until the guard is dropped.
    #[cfg(test)]
    pub(crate) async fn hold_proposals(&self) -> tokio::sync::RwLockWriteGuard<'_, ()> {
        self.preparing.write().await
    }

    async fn prepare_and_start(&self, candidates: Vec<NodeId>) -> Result<NodeId, TransferError> {
        let silent =
            if let [node] = candidates[..] { TransferError::Unreachable(node) } else { TransferError::NoCandidate };
        let node = self.first_to_respond(candidates).await.ok_or(silent)?;
        let _preparing = self.preparing.write().await;
        let timing = self.context.timing();
        let started = clock::now();
        // After a timeout the transfer is still safe. The new leader then waits for the holders before it serves reads.
        drop(tokio::time::timeout(extend_for_drift(timing.election_max.min(LEASE_MAX)), self.wait_for_holders()).await);
        // The holder that kept this node waiting may be the target.
        if started.elapsed() > timing.election_min && !self.responds(node, timing.election_min).await {
            return Err(TransferError::Unreachable(node));
        }
        self.context.raft.trigger().transfer_leader(node.0).await.map_err(|_| TransferError::TimedOut(node))?;
        Ok(node)
    }

    /// Waits until every lease holder has the whole log. The new leader's first entry can then commit without them.
    async fn wait_for_holders(&self) {
        // This query queues behind the proposals that openraft has already been given.
        let last = self.context.raft.with_raft_state(|state| state.log_ids.last().copied()).await;
        if let Some(last) = last.ok().flatten().filter(|last| last.leader_id.node_id == self.context.identity.node.0) {
            self.context.peers.read_leases().wait_for_holders(last).await;
        }
    }

    /// Pings the candidates in order, without waiting long for one that is silent.
    async fn first_to_respond(&self, candidates: Vec<NodeId>) -> Option<NodeId> {
        let mut pings = FuturesUnordered::new();
        let mut delay = Duration::ZERO;
        for node in candidates {
            pings.push(async move {
                tokio::time::sleep(delay).await;
                self.responds(node, PING_TIMEOUT).await.then_some(node)
            });
            delay += HEAD_START + self.context.peers.latest_round_trip(node).unwrap_or_default() * 2;
        }
        loop {
            if let Some(node) = pings.next().await? {
                return Some(node);
            }
        }
    }

    /// A node that is about to stop counts as silent.
    async fn responds(&self, node: NodeId, timeout: Duration) -> bool {
        let Some(client) = self.context.peers.client(node, ChannelClass::Heartbeat) else { return false };
        calls::within(timeout, node, "Ping", calls::voter_status(client))
            .await
            .is_some_and(|status| !status.is_stopping)
    }

    pub(crate) fn successors(&self) -> Successors {
        let (me, voters, reachable) =
            (self.context.identity.node, self.context.membership().voters(), self.quorum.reachable_nodes());
        // Reading the state from a stalled disk would block the transfer.
        let from_state =
            if self.disks.write_blocking_fault().is_some() { Ok(Successors::default()) } else { self.read_roles() };
        let from_state = from_state.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to read which nodes are ineligible to lead");
            Successors::default()
        });
        let poorly_connected = self.context.peers.connectivity().matrix(me).worse_leaders();
        let metrics = self.context.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched_index = |node: &NodeId| {
            let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&node.0))?.as_ref()?;
            Some(matched.index)
        };
        let others = voters.intersection(&reachable).filter(|node| **node != me);
        let followers = others.map(|node| (*node, matched_index(node).unwrap_or(0))).collect();
        Successors { voters, followers, poorly_connected, ..from_state }
    }

    /// Fills in the ineligible nodes and the siblings.
    fn read_roles(&self) -> Result<Successors, view::Error> {
        let view = self.context.local_view()?;
        let members = view.members()?;
        let region = self.context.own_member().region;
        let mut successors = Successors::default();
        for node in view.nodes()? {
            let member = members.iter().find(|member| member.id == node.member);
            if node.removed || member.is_none_or(|member| !member.is_staying() || member.cordoned || member.witness) {
                successors.ineligible.insert(node.id);
            } else if member.is_some_and(|member| member.region == region) {
                successors.siblings.insert(node.id);
            }
        }
        Ok(successors)
    }
}

#[cfg(test)]
mod tests {
    use domain::Revision;

    use super::*;

    fn quorum(leader: u64, has_quorum: bool) -> QuorumStatus {
        QuorumStatus {
            leader: Some(NodeId(leader)),
            is_leader: leader == 1,
            has_quorum,
            term: 3,
            applied: Revision(9),
            committed: Revision(9),
        }
    }

    #[test]
    fn transfer_requires_leader_and_reachable_voter() {
        let successors = Successors {
            voters: BTreeSet::from([1, 2, 3, 4].map(NodeId)),
            followers: BTreeMap::from([(NodeId(2), 7), (NodeId(3), 9)]),
            ..Successors::default()
        };
        let target =
            |quorum: &QuorumStatus, to: Option<u64>| choose_targets(NodeId(1), quorum, &successors, to.map(NodeId));
        let as_leader = quorum(1, true);
        assert_eq!(target(&as_leader, Some(2)), Ok(vec![NodeId(2)]));
        assert_eq!(target(&as_leader, Some(1)), Ok(vec![NodeId(1)]), "node 1 is already the leader");
        assert_eq!(target(&as_leader, None), Ok(vec![NodeId(3), NodeId(2)]), "node 3 has the longest log");
        assert_eq!(target(&as_leader, Some(4)), Err(TransferError::Unreachable(NodeId(4))));
        assert_eq!(target(&as_leader, Some(5)), Err(TransferError::NotVoter(NodeId(5))));
        assert_eq!(target(&quorum(2, true), Some(3)), Err(TransferError::NotLeader(Some(NodeId(2)))));
        for leader in [1, 2] {
            assert_eq!(target(&quorum(leader, false), Some(3)), Err(TransferError::NoQuorum));
        }
        let single_voter = Successors { voters: BTreeSet::from([NodeId(1)]), ..Successors::default() };
        assert_eq!(choose_targets(NodeId(1), &as_leader, &single_voter, None), Err(TransferError::NoCandidate));
    }

    #[test]
    fn leader_prefers_a_sibling_that_keeps_up() {
        let ranked = |sibling_index| {
            let followers = BTreeMap::from([(NodeId(2), sibling_index), (NodeId(3), 1_000)]);
            Successors { followers, siblings: BTreeSet::from([NodeId(2)]), ..Successors::default() }.ranked()
        };
        assert_eq!(ranked(990), [NodeId(2), NodeId(3)]);
        assert_eq!(ranked(10), [NodeId(3), NodeId(2)]);
    }

    /// Two leaving members would pass leadership back and forth forever.
    #[test]
    fn leaving_node_is_never_a_transfer_target() {
        let mut successors = Successors {
            voters: BTreeSet::from([1, 2, 3].map(NodeId)),
            followers: BTreeMap::from([(NodeId(2), 7), (NodeId(3), 9)]),
            ineligible: BTreeSet::from([NodeId(1), NodeId(3)]),
            ..Successors::default()
        };
        let as_leader = quorum(1, true);
        let target = |successors: &Successors, to: Option<u64>| {
            choose_targets(NodeId(1), &as_leader, successors, to.map(NodeId))
        };
        assert_eq!(target(&successors, None), Ok(vec![NodeId(2)]), "the node with the longest log is leaving");
        assert_eq!(target(&successors, Some(3)), Err(TransferError::Ineligible(NodeId(3))));
        successors.followers.remove(&NodeId(2));
        assert_eq!(target(&successors, None), Err(TransferError::NoCandidate), "the only eligible node is unreachable");
    }
}

//! Delays the stop of a voter until the other voters form a majority.
//!
//! A restarted sibling can pass `/readyz` without a quorum, so an orchestrator may stop the next one too early. A voter
//! announces its stop before it polls the others. Of two that stop together, at least one therefore sees the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use domain::NodeId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use runtime::random;

use super::context::Context;
use super::disks::DiskHealth;
use super::quorum::QuorumTracker;
use super::topology::TopologyCache;
use crate::model::{ChannelClass, is_majority};
use crate::network::calls;
use crate::network::responses::VoterStatus;

/// A voter that lacks more committed entries than this would delay writes.
const LAG_ENTRIES_MAX: u64 = 200;
/// The pause between polls is random, from this to twice as long, so that two waiting voters fall out of step.
const PAUSE_MS_MIN: u64 = 150;

/// What a stopping voter knows of the others.
struct Poll {
    me: NodeId,
    voter_sets: Vec<BTreeSet<NodeId>>,
    committed: u64,
    replies: BTreeMap<NodeId, VoterStatus>,
    /// The voters that stop will be started again right away.
    is_restart: bool,
}

impl Poll {
    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let is_met = |voters: &BTreeSet<NodeId>| {
            is_majority(voters, &voters.iter().copied().filter(|node| counts(*node)).collect())
        };
        self.voter_sets.iter().all(is_met)
    }

    /// True if the voters that have replied can commit without this node.
    fn is_dispensable(&self) -> bool {
        let keeps_up = |index: u64| index + LAG_ENTRIES_MAX >= self.committed;
        let stays = |status: &VoterStatus| !status.is_stopping && status.log_index.is_some_and(keeps_up);
        self.is_majority(|node| self.replies.get(&node).is_some_and(stays))
    }

    /// True if waiting cannot keep writes going: there are too few voters, the quorum is lost even with this node, or
    /// the whole cluster is being stopped. Voters that are all being restarted take turns instead.
    fn is_futile(&self) -> bool {
        !self.is_majority(|node| node != self.me)
            || !self.is_majority(|node| node == self.me || self.replies.contains_key(&node))
            || !self.is_restart && self.replies.values().all(|status| status.wants_to_stop)
    }
}

pub(crate) struct StopCheck {
    context: Arc<Context>,
    disks: Arc<DiskHealth>,
    quorum: Arc<QuorumTracker>,
    topology: Arc<TopologyCache>,
    wants_to_stop: AtomicBool,
    is_stopping: AtomicBool,
}

impl StopCheck {
    pub(super) fn new(
        context: Arc<Context>,
        disks: Arc<DiskHealth>,
        quorum: Arc<QuorumTracker>,
        topology: Arc<TopologyCache>,
    ) -> Self {
        StopCheck { context, disks, quorum, topology, wants_to_stop: false.into(), is_stopping: false.into() }
    }

    /// What this node reports in reply to a ping.
    pub(crate) fn status(&self) -> VoterStatus {
        let can_store = self.quorum.status().has_quorum && self.disks.write_blocking_fault().is_none();
        VoterStatus {
            log_index: self.context.log.last().filter(|_| can_store).map(|id| id.index),
            wants_to_stop: self.wants_to_stop.load(Ordering::SeqCst),
            is_stopping: self.is_stopping.load(Ordering::SeqCst),
        }
    }

    /// See [`crate::Handle::wait_for_other_voters`].
    pub(crate) async fn wait(&self, limit: Duration, is_restart: bool) -> bool {
        if self.context.has_stopped() || !self.topology.get().is_ok_and(|topology| topology.has_siblings) {
            return true;
        }
        self.wants_to_stop.store(true, Ordering::SeqCst);
        let waiting = async {
            let mut has_logged = false;
            while !self.try_stop(is_restart).await {
                if !std::mem::replace(&mut has_logged, true) {
                    tracing::info!("delaying shutdown until the other voters form a majority");
                }
                tokio::time::sleep(Duration::from_millis(PAUSE_MS_MIN + random::below(PAUSE_MS_MIN))).await;
            }
        };
        let is_in_time = tokio::time::timeout(limit, waiting).await.is_ok();
        self.is_stopping.store(true, Ordering::SeqCst);
        is_in_time
    }

    /// Announces the stop, and withdraws it if this node's vote is needed.
    async fn try_stop(&self, is_restart: bool) -> bool {
        self.is_stopping.store(true, Ordering::SeqCst);
        let me = self.context.identity.node;
        let voter_sets = self.context.membership().voter_sets();
        let mut others: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
        if !others.remove(&me) || self.context.removal().is_some() {
            return true;
        }
        let committed = self.quorum.status().committed.0;
        let mut poll = Poll { me, voter_sets, committed, replies: BTreeMap::new(), is_restart };
        let mut pings: FuturesUnordered<_> = others.into_iter().map(|node| self.ping(node)).collect();
        while let Some(reply) = pings.next().await {
            poll.replies.extend(reply);
            if poll.is_dispensable() {
                return true;
            }
        }
        let is_futile = poll.is_futile();
        self.is_stopping.store(is_futile, Ordering::SeqCst);
        is_futile
    }

    async fn ping(&self, node: NodeId) -> Option<(NodeId, VoterStatus)> {
        let client = self.context.peers.client(node, ChannelClass::Heartbeat)?;
        let timeout = self.context.timing().election_max;
        Some((node, calls::within(timeout, node, "Ping", calls::voter_status(client)).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: VoterStatus = VoterStatus { log_index: Some(1_000), wants_to_stop: false, is_stopping: false };
    const WAITING: VoterStatus = VoterStatus { wants_to_stop: true, ..UP };
    const STOPPING: VoterStatus = VoterStatus { is_stopping: true, ..WAITING };

    /// Whether node 1 of `voters` stops, given the replies of the next nodes.
    fn stops(voters: u64, replies: &[VoterStatus]) -> bool {
        decide(voters, replies, false)
    }

    fn decide(voters: u64, replies: &[VoterStatus], is_restart: bool) -> bool {
        let poll = Poll {
            me: NodeId(1),
            voter_sets: vec![(1..=voters).map(NodeId).collect()],
            committed: 1_000,
            replies: (2..).map(NodeId).zip(replies.iter().copied()).collect(),
            is_restart,
        };
        poll.is_dispensable() || poll.is_futile()
    }

    #[test]
    fn voter_waits_for_one_that_is_down_behind_or_stopping() {
        assert!(stops(3, &[UP, UP]) && stops(3, &[UP, WAITING]) && stops(5, &[UP, UP, UP]));
        assert!(!stops(3, &[UP]));
        for third in [STOPPING, VoterStatus { log_index: None, ..UP }, VoterStatus { log_index: Some(10), ..UP }] {
            assert!(!stops(3, &[UP, third]), "{third:?}");
        }
    }

    #[test]
    fn voters_that_all_restart_take_turns() {
        assert!(decide(3, &[WAITING, WAITING], true), "the first to announce its stop goes");
        assert!(!decide(3, &[WAITING, STOPPING], true) && !decide(3, &[WAITING], true));
        assert!(decide(3, &[WAITING, UP], true), "the first one is back");
        assert!(decide(3, &[], true), "the quorum is already lost");
    }

    #[test]
    fn voter_does_not_wait_in_vain() {
        assert!(stops(2, &[UP]), "the other voter can never be a majority");
        assert!(stops(5, &[UP]), "the quorum is already lost");
        assert!(stops(3, &[WAITING]) && stops(3, &[STOPPING, STOPPING]), "the whole cluster is stopping");
    }
}

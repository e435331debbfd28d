//! Decides whether this node's state is outdated, and therefore whether it may vote or follow a leader.
//!
//! Only entries that were both committed and synced count as progress, so a crash never looks like a rollback.
//! `crate::gossip` collects the evidence and saves it.

mod rules;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use domain::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use proto::raft as pb;
use runtime::clock::{self, Instant};
use tokio::sync::watch;

use self::rules::{Rollback, reaches, shows_fork};
use super::Context;
use super::quorum::QuorumTracker;
use crate::model::{Outdated, Progress};
use crate::raft::types::{LeaderId, LogId};
use crate::raft::wire::{log_id_from_wire, log_id_to_wire};

/// For this many election timeouts, a node that has just started waits for the voter with the longest log. That is
/// longer than a witness waits before it campaigns.
const LONGEST_LOG_TIMEOUTS: u32 = 6;

#[derive(Default)]
struct Findings {
    causes: pb::OutdatedCauses,
    original_address: Option<String>,
}

impl Findings {
    fn condition(&self, incarnation: u32) -> Option<Outdated> {
        let pb::OutdatedCauses { seen_by_peer, peer, seen_by_store, superseded_by, forked_at, is_store_taken } =
            self.causes;
        let progress = |id: pb::LogId| Progress { incarnation, term: id.term, revision: id.index };
        (self.original_address.clone().map(|address| Outdated::Duplicate { address }))
            .or((superseded_by > 0).then_some(Outdated::Superseded { incarnation: superseded_by }))
            .or((forked_at > 0).then_some(Outdated::Forked { revision: forked_at }))
            .or(is_store_taken.then_some(Outdated::StoreTaken))
            .or(seen_by_store.map(|id| Outdated::BehindStore { seen: progress(id) }))
            .or(seen_by_peer.map(|id| Outdated::BehindPeer { peer: NodeId(peer), seen: progress(id) }))
    }
}

pub(crate) struct RollbackGuard {
    context: Arc<Context>,
    quorum: Arc<QuorumTracker>,
    started: Instant,
    findings: Mutex<Findings>,
    /// True once each peer has been polled since the start. Notifies after every round.
    pub(crate) has_polled: watch::Sender<bool>,
    is_store_checked: AtomicBool,
}

impl RollbackGuard {
    pub(super) fn new(context: Arc<Context>, quorum: Arc<QuorumTracker>) -> Self {
        RollbackGuard {
            context,
            quorum,
            started: clock::now(),
            findings: Mutex::default(),
            has_polled: watch::Sender::new(false),
            is_store_checked: AtomicBool::new(false),
        }
    }

    fn update(&self, change: impl FnOnce(&mut Findings)) {
        let mut findings = self.findings.lock();
        change(&mut findings);
        let next = findings.condition(self.context.incarnation.0);
        if !self.context.outdated.send_if_modified(|current| std::mem::replace(current, next.clone()) != next) {
            return;
        }
        match self.context.outdated_problem() {
            Some(reason) => {
                tracing::warn!(code = "state_outdated", reason, "state is outdated; not voting, writing or deleting");
            }
            None => tracing::info!("state is no longer outdated"),
        }
    }

    pub(crate) fn causes(&self) -> pb::OutdatedCauses {
        self.findings.lock().causes
    }

    pub(crate) fn restore(&self, causes: pb::OutdatedCauses) {
        self.update(|findings| findings.causes = causes);
    }

    pub(crate) fn set_original_address(&self, address: Option<String>) {
        self.update(|findings| findings.original_address = address);
    }

    pub(crate) fn finish_store_check(&self) {
        self.is_store_checked.store(true, Ordering::Release);
        self.has_polled.send_modify(|_| {});
    }

    /// Takes at most one election timeout from the start.
    pub(crate) async fn wait_for_first_poll(&self) {
        let mut polled = self.has_polled.subscribe();
        drop(self.context.tasks.token().run_until_cancelled(polled.wait_for(|has_polled| *has_polled)).await);
    }

    fn last_applied(&self) -> Option<LogId> {
        self.context.raft.metrics().borrow_watched().last_applied
    }

    /// Right after a snapshot, the state is ahead of the log.
    pub(crate) fn log_end(&self) -> Option<LogId> {
        self.last_applied().max(self.context.log.last())
    }

    /// The newest entry that is known to be both committed and synced here.
    pub(crate) fn own_progress(&self) -> Option<LogId> {
        let applied = self.last_applied()?;
        let synced = self.context.raft.watch_log_progress().get()?.last_log_id?;
        // An earlier leader's entry may be one that was never committed.
        (synced.leader_id >= applied.leader_id).then(|| applied.min(synced))
    }

    /// A sole voter writes new entries in place of the lost ones, so the length of its log proves nothing.
    fn has_entry(&self, seen: pb::LogId) -> bool {
        let replaces = |start: &LogId| start.leader_id.term > seen.term && start.index <= seen.index;
        reaches(self.log_end(), seen) && !self.context.state_file.term_starts().iter().any(replaces)
    }

    /// See [`crate::Reads::check_store`].
    pub(crate) fn check_store(&self, seen: Progress) -> bool {
        let entry = pb::LogId { term: seen.term, node: 0, index: seen.revision };
        if seen.incarnation > self.context.incarnation.0 {
            self.update(|findings| findings.causes.superseded_by = seen.incarnation);
        } else if seen.incarnation == self.context.incarnation.0 && !self.has_entry(entry) {
            self.update(|Findings { causes, .. }| {
                causes.seen_by_store = causes.seen_by_store.filter(|known| known.index > entry.index).or(Some(entry));
            });
        } else {
            return true;
        }
        false
    }

    pub(crate) fn report_store_taken(&self) {
        self.update(|findings| findings.causes.is_store_taken = true);
    }

    /// Compares the log with the progress that `peer` remembers of this node.
    pub(crate) fn check_peer(&self, peer: NodeId, seen: LogId) {
        if self.log_end() >= Some(seen) || self.context.applied().0 >= seen.index {
            return;
        }
        self.update(|Findings { causes, original_address }| {
            // The original of a clone keeps advancing, and each step would be saved.
            let is_known = original_address.is_some() && causes.seen_by_peer.is_some();
            if !is_known && causes.seen_by_peer.map(log_id_from_wire) < Some(seen) {
                causes.seen_by_peer = Some(log_id_to_wire(&seen));
                causes.peer = peer.0;
            }
        });
    }

    /// Call this once the log has every committed entry that any node has.
    pub(crate) fn record_catch_up(&self) {
        self.update(|Findings { causes, .. }| {
            causes.seen_by_peer.take_if(|seen| self.log_end() >= Some(log_id_from_wire(*seen)));
            causes.seen_by_store.take_if(|seen| self.has_entry(*seen));
        });
    }

    /// Whether to pass a leader's request to Raft. `ids` are entries of that leader's log.
    pub(crate) fn should_follow(&self, leader: LeaderId, ids: impl IntoIterator<Item = LogId>) -> bool {
        if let Some(applied) = self.last_applied() {
            let vote = self.context.raft.metrics().borrow_watched().vote.leader_id;
            let term_starts = self.context.peers.observations().term_starts(NodeId(leader.node_id));
            if shows_fork(applied, vote, leader, ids.into_iter().chain(term_starts)) {
                self.update(|findings| findings.causes.forked_at = applied.index);
            }
        }
        self.rollback().should_follow(leader)
    }

    fn rollback(&self) -> Rollback {
        Rollback { outdated: self.context.outdated(), causes: self.causes() }
    }

    /// For each voter but this node and `candidate`, whether its log ends after `last`. `None` if it does not answer.
    fn longer_logs(&self, candidate: NodeId, last: Option<LogId>) -> Vec<Option<bool>> {
        let mut voters = self.context.membership().voters();
        voters.retain(|node| *node != self.context.identity.node && *node != candidate);
        let observations = self.context.peers.observations();
        let is_longer = |node| Some(observations.reply(node)?.last.map(log_id_from_wire) > last);
        voters.into_iter().map(is_longer).collect()
    }

    /// True if there are other voters, all of them answer, and none has a longer log.
    pub(crate) fn has_longest_log(&self) -> bool {
        let others = self.longer_logs(self.context.identity.node, self.log_end());
        !others.is_empty() && others.iter().all(|is_longer| *is_longer == Some(false))
    }

    /// Whether this node may vote for a candidate whose log ends at `last`.
    pub(crate) fn permits_vote(&self, candidate: NodeId, last: Option<LogId>) -> bool {
        let has_just_started = self.quorum.time_since_leader_contact().is_none()
            && self.started.elapsed() < self.context.timing().election_max * LONGEST_LOG_TIMEOUTS;
        self.rollback().permits_vote(last, &self.longer_logs(candidate, last), has_just_started)
    }

    pub(crate) fn permits_campaign(&self) -> bool {
        let has_polled = *self.has_polled.borrow();
        has_polled
            && !self.context.is_outdated()
            && (self.is_store_checked.load(Ordering::Acquire) || !self.context.has_peers())
            && self.permits_vote(self.context.identity.node, self.log_end())
    }
}

//! Keeps the node's [`CatchUpStatus`] up to date, and makes reads wait while the node catches up.

use std::time::Duration;

use futures_util::future::join;
use runtime::clock::{self, Instant};
use state::view::Freshness;

use super::standing::{CatchUpStatus, Facts, Tracker};
use super::{RETRY_PAUSE, Reader};
use crate::model::{OwnMember, ReadError};
use crate::network::connectivity::Peer;

/// Leaves time for an answer within the deadlines of a login (15 s) and of a registry request (19 s).
const WAIT_MAX: Duration = Duration::from_secs(14);

impl Reader {
    /// Does not rely on the background task, which may not have run yet after a pause or a heartbeat.
    fn catch_up_status(&self) -> CatchUpStatus {
        let (status, had_quorum, was_paused) = {
            let tracker = self.tracker.borrow();
            (tracker.status, tracker.has_quorum(), tracker.was_paused(clock::now()))
        };
        let has_new_quorum =
            status == CatchUpStatus::Stale && !had_quorum && self.raft_node.quorum.lost_for().is_none();
        if !was_paused && !has_new_quorum {
            return status;
        }
        self.observe();
        self.tracker.borrow().status
    }

    /// See [`crate::Reads::is_catching_up`].
    pub(crate) fn is_catching_up(&self) -> bool {
        self.catch_up_status() == CatchUpStatus::CatchingUp
    }

    /// See [`crate::Reads::is_far_behind`].
    pub(crate) fn is_far_behind(&self) -> bool {
        self.is_catching_up() && self.tracker.borrow().is_far_behind(clock::now())
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Tracker, Instant)) {
        self.tracker.send_if_modified(|tracker| {
            let before = tracker.status;
            change(tracker, clock::now());
            tracker.status != before
        });
    }

    fn observe(&self) {
        let raft_node = &self.raft_node;
        let quorum = raft_node.quorum.status();
        let reported_end = |leader| Some(raft_node.peers.connectivity().get(leader)?.reply.as_ref()?.log_index);
        let link = *raft_node.quorum.leader_link.lock();
        let facts = Facts {
            has_quorum: quorum.has_quorum,
            is_leader: quorum.is_leader,
            may_get_quorum: quorum.has_quorum || self.may_get_quorum(),
            is_unable_to_apply: raft_node.has_stopped()
                || raft_node.is_out_of_service()
                || raft_node.is_awaiting_repair()
                || raft_node.disks.write_blocking_fault().is_some()
                || raft_node.outdated().is_some_and(|outdated| !outdated.can_catch_up()),
            link,
            applied: quorum.applied.0,
            leader_end: quorum.leader.filter(|_| quorum.has_quorum).and_then(reported_end),
        };
        let timing = raft_node.timing();
        self.update(|tracker, now| tracker.observe(facts, timing, now));
    }

    fn may_get_quorum(&self) -> bool {
        let has_quorum = |peer: &Peer| peer.reply.as_ref().is_some_and(|reply| reply.log_index > 0);
        let silent = self.raft_node.peers.connectivity().select(Peer::is_silent);
        let mut voters = self.raft_node.membership().voters();
        voters.retain(|node| !silent.contains(node));
        self.raft_node.membership().is_majority(&voters)
            || !self.raft_node.peers.connectivity().select(has_quorum).is_empty()
    }

    /// Waits until the node has caught up, or turns out to be stale.
    pub(super) async fn catch_up(&self) -> Result<Freshness, ReadError> {
        let mut changes = self.tracker.subscribe();
        let turns_stale = async { drop(changes.wait_for(|tracker| tracker.status == CatchUpStatus::Stale).await) };
        tokio::select! {
            biased;
            result = self.confirm_within(WAIT_MAX, false) => result.map(|()| Freshness::Linearizable).map_err(|_| {
                let noun = self.raft_node.with_own_member(OwnMember::noun);
                ReadError::Unavailable { detail: format!("this {noun} is still catching up with the cluster") }
            }),
            () = turns_stale => {
                self.fallback.activate();
                Ok(Freshness::Stale)
            }
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn track_catch_up(self) {
        join(self.keep_observing(), self.resolve_doubts()).await;
    }

    async fn keep_observing(&self) {
        let mut changes = self.raft_node.quorum.watch();
        loop {
            self.observe();
            drop(tokio::time::timeout(self.raft_node.timing().heartbeat, changes.changed()).await);
        }
    }

    async fn resolve_doubts(&self) {
        let mut changes = self.tracker.subscribe();
        loop {
            let timing = self.raft_node.timing();
            let doubted_epoch = self.tracker.borrow().doubted_epoch();
            if let Some(epoch) = doubted_epoch {
                drop(tokio::time::timeout(timing.ping_timeout() * 2, self.confirm_epoch(epoch)).await);
            }
            let pause = if self.is_catching_up() { RETRY_PAUSE } else { timing.heartbeat };
            drop(tokio::time::timeout(pause, changes.changed()).await);
        }
    }

    async fn confirm_epoch(&self, epoch: u64) {
        let Ok(index) = self.request_index().await else { return };
        if self.raft_node.applied() < index {
            self.update(Tracker::record_lag);
        }
        // A longer wait would end the doubt while the node is still far behind the newest writes.
        if self.apply_index(index, clock::now() + self.raft_node.timing().ping_timeout()).await.is_ok() {
            self.fallback.deactivate();
            self.update(|tracker, now| tracker.record_confirmation(epoch, now));
        }
    }
}

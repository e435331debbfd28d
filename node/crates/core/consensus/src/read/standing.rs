//! Decides whether the local state is current, about to be, or stale. Performs no I/O.
//!
//! A start, a pause of the process, a lost quorum and a lagging log each put the state in *doubt*. The doubt ends once
//! the node has applied a read index that it requested afterwards. Until then the node is catching up if there is a
//! reason to expect that, and otherwise it is stale. Every such reason expires, so requests never wait for long on a
//! node that makes no progress.

use std::time::Duration;

use runtime::clock::Instant;

use crate::model::{LeaderLink, Timing};

/// How long the leader may take to call or answer, beyond the time that its election takes.
const CONTACT_WAIT: Duration = Duration::from_secs(5);
/// An entry of the leader's log that takes longer than this to be applied here puts the state in doubt.
const LAG_MAX: Duration = Duration::from_secs(2);
/// A node that was away may need a snapshot. The log does not advance while that is built and verified.
const SNAPSHOT_WAIT: Duration = Duration::from_mins(1);
/// A pause expires pings and breaks connections, so healthy peers can seem unreachable for this many ping timeouts.
const THAW_PINGS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUpStatus {
    Current,
    /// Requests wait.
    CatchingUp,
    /// Waiting would not help, so requests get the local state.
    Stale,
}

/// What the node knows at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub(super) has_quorum: bool,
    pub(super) is_leader: bool,
    /// A peer reports a quorum, or the peers that are still reachable could form one with this node.
    pub(super) may_get_quorum: bool,
    /// A fault of this node keeps it from applying the log.
    pub(super) is_unable_to_apply: bool,
    pub(super) link: LeaderLink,
    pub(super) applied: u64,
    /// The end of the leader's log, as of its last reply to a ping.
    pub(super) leader_end: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Doubt {
    /// The node has been out of contact, as opposed to merely slow.
    was_away: bool,
    /// When the process started or resumed.
    woke_at: Option<Instant>,
    /// When the process resumed, if it had a quorum before the pause.
    thawed_at: Option<Instant>,
    /// When the node last regained the quorum, or got a read index that it has yet to apply.
    reached_leader_at: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Tracker {
    pub(super) status: CatchUpStatus,
    changed_at: Instant,
    timing: Timing,
    facts: Facts,
    observed_at: Instant,
    doubt: Option<Doubt>,
    /// Counts the interruptions of contact. A read index from before one proves nothing.
    epoch: u64,
    /// An entry of the leader's log that is not applied yet, and when the node learned of it.
    awaited: Option<(u64, Instant)>,
}

impl Tracker {
    pub(super) fn new(timing: Timing, now: Instant) -> Self {
        Tracker {
            status: CatchUpStatus::CatchingUp,
            changed_at: now,
            timing,
            facts: Facts { may_get_quorum: true, ..Facts::default() },
            observed_at: now,
            doubt: Some(Doubt { was_away: true, woke_at: Some(now), ..Doubt::default() }),
            epoch: 0,
            awaited: None,
        }
    }

    /// The epoch that a read index has to confirm, if the state is in doubt.
    pub(super) fn doubted_epoch(&self) -> Option<u64> {
        self.doubt.map(|_| self.epoch)
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.facts.has_quorum
    }

    /// True if the process was paused for so long that the cluster may have continued without it.
    pub(super) fn was_paused(&self, now: Instant) -> bool {
        now - self.observed_at >= self.timing.election_max
    }

    /// False for the round trip that follows an election. A slow leader is not behind either, because no other node
    /// would have a newer state.
    pub(super) fn is_far_behind(&self, now: Instant) -> bool {
        self.status == CatchUpStatus::CatchingUp
            && now - self.changed_at >= self.timing.ping_timeout()
            && self.doubt.is_some_and(|doubt| doubt.was_away || !self.facts.is_leader)
    }

    pub(super) fn observe(&mut self, facts: Facts, timing: Timing, now: Instant) {
        if self.was_paused(now) {
            let had_quorum = self.facts.has_quorum;
            let doubt = self.interrupt();
            doubt.woke_at = Some(now);
            doubt.thawed_at = had_quorum.then_some(now).or(doubt.thawed_at);
        }
        match (self.facts.has_quorum, facts.has_quorum) {
            (false, true) => self.interrupt().reached_leader_at = Some(now),
            (true, false) => _ = self.interrupt(),
            (true, true) | (false, false) => {}
        }
        self.awaited.take_if(|(index, _)| *index <= facts.applied);
        self.awaited = self.awaited.or(facts.leader_end.filter(|end| *end > facts.applied).map(|end| (end, now)));
        if self.awaited.take_if(|(_, since)| now - *since >= LAG_MAX).is_some() {
            self.doubt.get_or_insert_default();
        }
        self.facts = facts;
        self.timing = timing;
        self.observed_at = now;
        self.decide(now);
    }

    /// The leader has given a read index that is not applied yet.
    pub(super) fn record_lag(&mut self, now: Instant) {
        self.doubt.get_or_insert_default().reached_leader_at = Some(now);
        self.decide(now);
    }

    /// A read index that was requested in `epoch` has been applied.
    pub(super) fn record_confirmation(&mut self, epoch: u64, now: Instant) {
        if epoch == self.epoch {
            self.doubt = None;
            self.decide(now);
        }
    }

    fn interrupt(&mut self) -> &mut Doubt {
        self.epoch += 1;
        let doubt = self.doubt.get_or_insert_default();
        doubt.was_away = true;
        doubt
    }

    fn decide(&mut self, now: Instant) {
        let status = match self.doubt {
            None => CatchUpStatus::Current,
            Some(doubt) if self.is_expected_to_end(doubt, now) => CatchUpStatus::CatchingUp,
            Some(_) => CatchUpStatus::Stale,
        };
        if std::mem::replace(&mut self.status, status) != status {
            self.changed_at = now;
        }
    }

    fn is_expected_to_end(&self, doubt: Doubt, now: Instant) -> bool {
        if doubt.thawed_at.is_some_and(|at| now - at < self.timing.ping_timeout() * THAW_PINGS) {
            return true;
        }
        let Facts { may_get_quorum, is_unable_to_apply, link, .. } = self.facts;
        let is_recent = |at: Instant| now - at < self.timing.leader_timeout() + CONTACT_WAIT;
        let is_stalled = if doubt.was_away { link.log_wait >= SNAPSHOT_WAIT } else { link.is_log_stalled() };
        let has_prospect = doubt.woke_at.is_some_and(is_recent) || doubt.reached_leader_at.is_some_and(is_recent);
        has_prospect && may_get_quorum && !is_unable_to_apply && !is_stalled && !link.is_down()
    }
}

#[cfg(test)]
mod tests;

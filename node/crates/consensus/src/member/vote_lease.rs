//! The follower's side of the leader lease (`network::lease`): after accepting a leader, it votes for no other node for
//! one lease duration.
//!
//! openraft enforces this only in memory. A restarted node therefore neither votes nor campaigns for one lease
//! duration. It may vote for the node that it last voted for, because a node that requests votes is no longer the
//! leader.

use std::sync::Arc;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::clock::{self, Instant};

use super::context::Context;
use crate::raft::types::Vote;

pub(crate) struct VoteLease {
    context: Arc<Context>,
    /// The node that the stored vote was for at startup.
    voted_for: Option<NodeId>,
    started: Instant,
}

impl VoteLease {
    pub(super) fn new(context: Arc<Context>) -> Self {
        VoteLease { voted_for: context.log.voted_for(), started: clock::now(), context }
    }

    /// The only node that this one may vote for, while a lease from before the restart may still be active.
    pub(crate) fn holder(&self) -> Option<NodeId> {
        if is_active(Bug::ForgetPromise) {
            return None;
        }
        let leader = self.voted_for.filter(|_| self.voted_for_another())?;
        (self.started.elapsed() < self.context.timing.election_max).then_some(leader)
    }

    /// True if the vote stored at startup was for another node.
    pub(crate) fn voted_for_another(&self) -> bool {
        self.voted_for.is_some_and(|leader| leader != self.context.identity.node)
    }

    /// True if this node accepted the leader's vote after `received_at`, and has persisted it.
    pub(crate) async fn has_accepted(&self, vote: Vote, received_at: Instant) -> bool {
        let accepted = self.context.raft.with_raft_state(move |state| {
            // Measure this age first. A pause then makes the acceptance look older, which is the safe direction.
            let age = received_at.elapsed();
            *state.vote_ref() == vote && state.vote_last_modified().is_some_and(|accepted| accepted.elapsed() <= age)
        });
        // openraft's metrics report the persisted vote.
        accepted.await.unwrap_or(false) && self.context.raft.metrics().borrow_watched().vote == vote
    }
}

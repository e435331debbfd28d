//! The follower's side of the leader lease (`network::lease`): after accepting a leader, it votes for no other node for
//! one lease duration.
//!
//! After a restart, openraft renews only its own lease, which can be shorter than the one that the node granted. A
//! restarted node therefore neither votes nor campaigns for one lease duration. It may vote for the node that it last
//! voted for, because a node that requests votes is no longer the leader.

mod extension;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use runtime::clock::{self, Instant};

use self::extension::{Extension, VotePermit};
use super::context::Context;

pub(crate) struct VoteLease {
    context: Arc<Context>,
    /// The node that the stored vote was for at startup.
    voted_for: Option<NodeId>,
    /// When the leases of the previous process have expired.
    pub(crate) inherited_until: Instant,
    extension: Extension,
    may_campaign: AtomicBool,
}

impl VoteLease {
    pub(super) fn new(context: Arc<Context>) -> Self {
        VoteLease {
            voted_for: context.log.voted_for(),
            inherited_until: clock::now() + context.timing().election_max,
            extension: Extension::default(),
            may_campaign: AtomicBool::new(false),
            context,
        }
    }

    /// Grants a lease of at most `wanted` for an accepted heartbeat. Returns the duration to state in the reply.
    pub(crate) fn grant(&self, received_at: Instant, wanted: Duration) -> Duration {
        let enforced = self.context.timing().raft_lease();
        if wanted <= enforced || self.extension.extend(received_at, wanted) { wanted } else { enforced }
    }

    /// `None` while a lease that openraft does not know of forbids voting for `candidate`.
    pub(crate) fn permit_vote(&self, candidate: NodeId) -> Option<VotePermit<'_>> {
        self.extension.permit().filter(|_| self.holder().is_none_or(|leader| leader == candidate))
    }

    /// Turns this node's election timer on or off.
    pub(crate) fn allow_campaigns(&self, is_allowed: bool) {
        self.may_campaign.store(is_allowed, Ordering::Relaxed);
        self.context.raft.runtime_config().elect(is_allowed && !self.context.timing().is_adjustable);
    }

    /// Starts a pre-vote, if the node may vote for itself. A heartbeat that arrives later cancels it.
    pub(crate) async fn campaign(&self) -> bool {
        if !self.may_campaign.load(Ordering::Relaxed) {
            return false;
        }
        let Some(_permit) = self.permit_vote(self.context.identity.node) else { return false };
        self.context.raft.trigger().elect(true).await.is_ok()
    }

    /// The only node that this one may vote for, while a lease from before the restart may still be active.
    pub(crate) fn holder(&self) -> Option<NodeId> {
        if is_active(Bug::ForgetPromise) {
            return None;
        }
        let leader = self.voted_for.filter(|_| self.voted_for_another())?;
        (clock::now() < self.inherited_until).then_some(leader)
    }

    /// True if the vote stored at startup was for another node.
    pub(crate) fn voted_for_another(&self) -> bool {
        self.voted_for.is_some_and(|leader| leader != self.context.identity.node)
    }
}

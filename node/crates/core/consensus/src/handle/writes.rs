//! The handle for changing the replicated state.

use boxed::boxed;
use domain::{Boot, RepositoryName, Revision};
use runtime::clock::Instant;
use runtime::trace::{Span, SpanKind};
use state::command::{Command, StoreClaim};
use state::view;

use crate::log::RecentReplicas;
use crate::model::{AppliedProposal, LogRequirement, Origin, ProposeError};
use crate::propose::Proposer;

/// Proposes commands and waits for their durability. Cheap to clone.
#[derive(Clone)]
pub struct Writes {
    pub(super) proposer: Proposer,
}

impl Writes {
    /// Proposes a command and waits a bounded time for it to be applied locally.
    ///
    /// Forwards it to the leader, and retries across leader changes under one request id. Returns `Unknown` if the
    /// outcome is still open after 30 s.
    #[boxed]
    pub async fn propose(&self, origin: Origin, command: Command) -> Result<AppliedProposal, ProposeError> {
        let span = Span::child("raft propose", SpanKind::Internal);
        span.run(self.proposer.propose(origin, command), |result| match result {
            // A refusal is a decision, and the client's status code reports it.
            Ok(_) | Err(ProposeError::Refused(_)) => None,
            Err(ProposeError::Busy) => Some("busy"),
            Err(ProposeError::Unknown) => Some("outcome_unknown"),
            Err(ProposeError::Unavailable { .. }) => Some("unavailable"),
        })
        .await
    }

    /// The blob replicas in the newest entries of the local log. A command that is proposed now follows those entries.
    pub fn recent_replicas(&self) -> &RecentReplicas {
        &self.proposer.raft_node.log.recent_replicas
    }

    /// This node's claim on its blob store, or `None` until its `OpenStore` command is applied locally.
    pub fn claim(&self) -> Option<StoreClaim> {
        *self.proposer.raft_node.claims.borrow()
    }

    /// The fencing token of the last process that claimed this node's store before this one started.
    pub fn previous_boot(&self) -> Option<Boot> {
        self.proposer.raft_node.previous_boot
    }

    /// Waits until [`Writes::claim`] is available.
    #[boxed]
    pub async fn wait_for_claim(&self) -> StoreClaim {
        let mut claims = self.proposer.raft_node.claims.subscribe();
        let claim = claims.wait_for(Option::is_some).await.ok().and_then(|claim| *claim);
        claim.expect("the sender lives as long as this handle does")
    }

    /// The regions that must persist a write to `repository`, or `None` if a Raft commit already satisfies
    /// its policy.
    pub fn required_log_replicas(&self, repository: &RepositoryName) -> Result<Option<LogRequirement>, view::Error> {
        self.proposer.raft_node.log_replicas.required(repository)
    }

    /// Waits until a log entry is durable in `required` regions. At the deadline, fails with the last known count.
    #[boxed]
    pub async fn wait_for_log_replicas(
        &self,
        index: Revision,
        required: LogRequirement,
        deadline: Instant,
    ) -> Result<(), u32> {
        self.proposer.raft_node.log_replicas.wait_for(index, required, deadline).await
    }
}

//! The origin and result of a proposal.

use domain::Revision;
use state::command::{Evidence, Ingest, Promotion};
use state::outcome::Refusal;

/// The author of a proposal, for the final authorization check and the audit log.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// See [`state::access::client_actor`] for the format used for registry clients.
    pub actor: String,
    /// The client's address, or empty if unknown.
    pub address: String,
    /// For a registry client, the revision at which its credential was set. The node refuses the proposal if it knows
    /// that the credential has changed. Not written to the log.
    pub generation: Option<Revision>,
    /// The version that a resource must have when the command is applied.
    pub condition: Option<state::Condition>,
    /// Returns the outcome that the command would have on this node's state, and changes nothing.
    pub is_dry_run: bool,
    /// `apply` checks the client's role instead of its grants.
    pub uses_role: bool,
    /// Set if the content comes from another registry.
    pub ingest: Option<Ingest>,
    /// What this node has verified for the gates over the repository of a push or a restore.
    pub evidence: Evidence,
    pub promotion: Option<Promotion>,
    /// The command may delete deployed images.
    pub is_forced: bool,
}

impl Origin {
    /// An origin without an address.
    pub fn new(actor: impl Into<String>) -> Self {
        Origin { actor: actor.into(), ..Origin::default() }
    }

    /// The origin of a write by a cache or an import.
    pub fn ingest(ingest: Ingest) -> Self {
        let origin = Origin::new(ingest.actor());
        Origin { ingest: Some(ingest), ..origin }
    }

    /// The origin of commands that the cluster issues itself.
    pub fn system() -> Self {
        Origin::new("system")
    }
}

/// The response to a proposal that was accepted, so its outcome is never `Refused`.
pub type AppliedProposal = state::apply::CommandResponse;

#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// The command was rejected and had no effect.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Too many proposals are in flight. The command had no effect. HTTP 429.
    #[error("too many writes are in flight")]
    Busy,
    /// There is no leader or quorum. The command had no effect and can be retried. HTTP 503.
    #[error("{detail}")]
    Unavailable { detail: String },
    /// The command may have been applied, or may be applied later. HTTP 504 with `Longshore-Outcome: unknown`.
    #[error("the outcome of the write is not known yet")]
    Unknown,
}

impl ProposeError {
    /// True if the same command may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            ProposeError::Refused(Refusal::NotYetDurable { .. } | Refusal::TooOld) => true,
            ProposeError::Refused(_) => false,
            ProposeError::Busy | ProposeError::Unavailable { .. } | ProposeError::Unknown => true,
        }
    }

    /// True if the command definitely had no effect.
    pub fn has_no_side_effects(&self) -> bool {
        !matches!(self, ProposeError::Unknown)
    }
}

//! A proposal's origin, and what became of it.

use domain::Revision;
use state::outcome::{Outcome, Refusal};

/// Who asks: for the last judge of their rights, and for those who want to know later.
#[derive(Clone, Debug)]
pub struct Origin {
    /// Who. See [`state::access::client_actor`] for clients of the registry.
    pub actor: String,
    /// From where; empty where nobody knows.
    pub address: String,
    /// For a client of the registry: when the secret was set by which they proved who they are. Nothing is proposed for them once
    /// this node knows of another one. The log does not carry it.
    pub generation: Option<Revision>,
}

impl Origin {
    /// Somebody, from nowhere in particular.
    pub fn of(actor: impl Into<String>) -> Self {
        Origin { actor: actor.into(), address: String::new(), generation: None }
    }

    /// The node itself, for what the cluster does of its own accord.
    pub fn system() -> Self {
        Origin::of("system")
    }
}

/// A proposal that was applied.
#[derive(Clone, Debug)]
pub struct Applied {
    /// Log index of the entry (of the first, when a retry found it applied).
    pub revision: Revision,
    /// What `apply` decided; never `Refused`.
    pub outcome: Outcome,
}

/// Why a proposal has no applied outcome.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// Judged and refused; nothing changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Too much is in flight; nothing changed. HTTP 429.
    #[error("too many writes are in flight")]
    Busy,
    /// Certainly not applied: no leader or no quorum was heard. HTTP 503, retryable.
    #[error("{detail}")]
    Unavailable {
        /// A sentence for people.
        detail: String,
    },
    /// It may or may not have happened, and may still happen. HTTP 504 with `Longshore-Outcome: unknown`.
    #[error("the outcome of the write is not known yet")]
    Unknown,
}

impl ProposeError {
    /// Whether the same wish may be tried again later with a chance.
    pub fn is_retryable(&self) -> bool {
        match self {
            ProposeError::Refused(Refusal::NotYetDurable { .. } | Refusal::TooOld) => true,
            ProposeError::Refused(_) => false,
            ProposeError::Busy | ProposeError::Unavailable { .. } | ProposeError::Unknown => true,
        }
    }

    /// Whether certainly nothing changed.
    pub fn has_no_side_effects(&self) -> bool {
        !matches!(self, ProposeError::Unknown)
    }
}

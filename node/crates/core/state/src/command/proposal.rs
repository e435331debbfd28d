//! The envelope around each command in the Raft log.

use domain::{MemberId, RequestId, Revision};

use super::{Command, Evidence, Ingest};
use crate::condition::Condition;
use crate::level::{GATES_LEVEL, IN_USE_LEVEL, MANAGEMENT_LEVEL, NAMESPACES_LEVEL, REMOTE_LEVEL};

/// A command with its request metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Deduplication id, which is the same for all retries.
    pub request: RequestId,
    /// The proposer's applied index at the first attempt. Retries keep it.
    pub as_of: Revision,
    /// The proposer's Unix time, for display and for the age of the scan database.
    pub wall_ms: u64,
    /// The requester. `apply` authorizes registry clients by this field, see [`crate::access::client_actor`].
    pub actor: String,
    /// The member that received the request, or 0 for a node that has no member yet.
    pub member: MemberId,
    pub source: ProposalSource,
    pub command: Command,
}

impl Proposal {
    /// The lowest format level at which every node understands the proposal.
    pub fn level(&self) -> u32 {
        self.command.level().max(if self.source.is_forced {
            IN_USE_LEVEL
        } else if self.source.promotion.is_some() {
            NAMESPACES_LEVEL
        } else if !self.source.evidence.is_empty() {
            GATES_LEVEL
        } else if self.source.ingest.is_some() {
            REMOTE_LEVEL
        } else if self.source.condition.is_some() || self.source.uses_role {
            MANAGEMENT_LEVEL
        } else {
            0
        })
    }
}

/// The client's request that caused a proposal. Unknown fields are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProposalSource {
    /// Address of the client.
    pub address: String,
    /// Id of the client's request.
    pub request: String,
    /// From the request's `If-Match` or `If-None-Match` header.
    pub condition: Option<Condition>,
    /// The request came through the management API, and relies on the actor's role instead of their grants.
    pub uses_role: bool,
    /// Set if the content comes from another registry.
    pub ingest: Option<Ingest>,
    /// For the gates over the repository of a push or a restore.
    pub evidence: Evidence,
    pub promotion: Option<Promotion>,
    /// The command may delete deployed images.
    pub is_forced: bool,
}

/// The retag or promotion that a manifest push belongs to, for its audit record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promotion {
    /// The source image, as `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
    pub from: String,
    /// A later push completes the promotion.
    pub is_part: bool,
}

/// The extra fields of a log entry from the first release (cc11a46).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LegacyInput {
    /// The grace period of a `CollectGarbage`, in cluster time.
    pub(crate) grace_ms: u64,
    /// The annotations of a `PutManifest`, as a JSON object.
    pub(crate) annotations: Option<String>,
}

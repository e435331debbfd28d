//! The envelope around each command in the Raft log.

use domain::{RegionId, RequestId, Revision};

use super::Command;

/// A command with its request metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Deduplication id, which is the same for all retries.
    pub request: RequestId,
    /// The proposer's applied index at the first attempt. Retries keep it.
    pub as_of: Revision,
    /// The proposer's Unix time, for display only.
    pub wall_ms: u64,
    /// The requester. `apply` authorizes registry clients by this field, see [`crate::access::client_actor`].
    pub actor: String,
    /// The region that received the request, or 0 for a node that has no region yet.
    pub region: RegionId,
    pub source: ProposalSource,
    pub command: Command,
}

/// The origin of a request, for audit records and events. Unknown fields are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProposalSource {
    /// Address of the client.
    pub address: String,
    /// Id of the client's request.
    pub request: String,
}

/// The extra fields of a log entry from the first release (cc11a46).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LegacyInput {
    /// The grace period of a `CollectGarbage`, in cluster time.
    pub(crate) grace_ms: u64,
    /// The annotations of a `PutManifest`, as a JSON object.
    pub(crate) annotations: Option<String>,
}

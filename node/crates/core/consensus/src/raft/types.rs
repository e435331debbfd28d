//! openraft's type configuration, and aliases for its generic types.

use bytes::Bytes;
use domain::Revision;
use openraft::impls::BasicNode;
use state::outcome::Outcome;

/// An encoded `Proposal`. The proposer encodes it once, and each node decodes it when applying it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::Display)]
#[debug("{} bytes", _0.len())]
#[display("{self:?}")]
pub(crate) struct EntryData(pub(crate) Bytes);

/// The result of applying an entry.
#[derive(Clone, Debug)]
pub(crate) enum ApplyResponse {
    /// A blank or membership entry, or one that a corrupt state has skipped.
    Empty,
    /// The index at which the proposal was first applied, and its outcome.
    Applied(Revision, Outcome),
}

openraft::declare_raft_types!(
    pub(crate) TypeConfig:
        D = EntryData,
        R = ApplyResponse,
        NodeId = u64,
        Node = BasicNode,
        AsyncRuntime = super::runtime::Runtime,
);

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, BasicNode>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type AppendResult = openraft::raft::AppendResult<TypeConfig>;
pub(crate) type RpcError = openraft::errors::RPCError<TypeConfig>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;

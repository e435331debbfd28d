//! A test client that calls a node's peer port as another node would.

use std::time::Duration;

use bytes::Bytes;
use domain::{NodeId, Revision};
use prost::Message as _;
use proto::raft as pb;
use proto::raft::metadata_client::MetadataClient;
use state::{Outcome, wire};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};

use super::{TIMEOUT, TestNode};

/// After this time, a proposal's outcome counts as unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) enum ProposeResponse {
    /// Applied at `index`, or earlier at `revision` if this was a retry.
    Applied { index: Revision, revision: Revision, outcome: Outcome },
    /// Not appended. Holds the presumed leader.
    NotLeader(NodeId),
    /// Not appended, because too many proposals are in flight.
    Busy,
    /// The entry may have been appended.
    Unknown,
}

/// A request for a later term, from a candidate with a complete log.
pub(crate) fn vote_request(candidate: NodeId) -> pb::VoteRequest {
    let vote = pb::Vote { term: 1_000_000, node: candidate.0, committed: false };
    let last = pb::LogId { term: 999_999, node: candidate.0, index: 1_000_000 };
    pb::VoteRequest { vote: Some(vote), last: Some(last), ..pb::VoteRequest::default() }
}

#[derive(Clone)]
pub(crate) struct PeerClient {
    client: MetadataClient<Channel>,
    header: AsciiMetadataValue,
}

impl PeerClient {
    /// Creates a client for a running node. It keeps working across the node's restarts.
    pub(crate) fn for_node(node: &TestNode) -> Self {
        let identity = node.handle().identity();
        let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
        let header = format!("{}.1.{}", identity.cluster, identity.node);
        let client = MetadataClient::new(endpoint.connect_lazy()).max_encoding_message_size(64 << 20);
        PeerClient { client, header: header.parse().unwrap() }
    }

    /// Sends a pre-vote for a later term. Returns whether it was granted, or `None` if the call failed.
    pub(crate) async fn would_vote_for(&self, candidate: NodeId) -> Option<bool> {
        let request = self.with_header(vote_request(candidate));
        let reply = tokio::time::timeout(TIMEOUT, self.client.clone().pre_vote(request)).await.ok()?;
        reply.ok().map(|reply| reply.into_inner().granted)
    }

    /// The same for a real vote.
    pub(crate) async fn votes(&self, message: pb::VoteRequest) -> Option<bool> {
        let request = self.with_header(message);
        let reply = tokio::time::timeout(TIMEOUT, self.client.clone().vote(request)).await.ok()?;
        reply.ok().map(|reply| reply.into_inner().granted)
    }

    /// Sends a heartbeat of a leader that has long been deposed. Like 853f3a62, it does not state its format level.
    pub(crate) async fn stale_heartbeat(&self, leader: NodeId) -> Result<(), tonic::Status> {
        let vote = Some(pb::Vote { term: 0, node: leader.0, committed: true });
        let request = self.with_header(pb::AppendRequest { vote, ..pb::AppendRequest::default() });
        self.client.clone().heartbeat(request).await.map(drop)
    }

    fn with_header<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("longshore-cluster", self.header.clone());
        request
    }

    /// Forwards a proposal, as a follower would.
    pub(crate) async fn propose(&self, proposal: Bytes) -> ProposeResponse {
        self.propose_within(proposal, RESPONSE_TIMEOUT).await
    }

    pub(crate) async fn propose_within(&self, proposal: Bytes, timeout: Duration) -> ProposeResponse {
        use pb::propose_reply::Result as Wire;
        let mut request = tonic::Request::new(pb::ProposeRequest { proposal });
        request.metadata_mut().insert("longshore-cluster", self.header.clone());
        let mut client = self.client.clone();
        let Ok(Ok(reply)) = tokio::time::timeout(timeout, client.propose(request)).await else {
            return ProposeResponse::Unknown;
        };
        match reply.into_inner().result {
            Some(Wire::Applied(pb::Applied { index, revision, outcome })) => ProposeResponse::Applied {
                index: Revision(index),
                revision: Revision(revision),
                outcome: wire::decode_outcome(outcome).unwrap(),
            },
            Some(Wire::NotLeader(node)) => ProposeResponse::NotLeader(NodeId(node)),
            Some(Wire::Busy(_)) => ProposeResponse::Busy,
            Some(Wire::Unknown(_)) | None => ProposeResponse::Unknown,
        }
    }
}

/// Decodes the index from a log id stored in the state file.
pub(crate) fn decode_index(raw: &[u8]) -> u64 {
    pb::LogId::decode(raw).unwrap().index
}

/// Changes the index of a log id stored under `name` in the log file, and recomputes its checksum.
pub(crate) fn with_index(name: &[u8], stored: &[u8], index: u64) -> Vec<u8> {
    let pb::LogId { term, node, index: _ } = pb::LogId::decode(&stored[17..]).unwrap();
    let moved = pb::LogId { term, node, index }.encode_to_vec();
    let length = u32::try_from(name.len()).unwrap().to_be_bytes();
    let checksum = blake3::hash(&[&length, name, &moved].concat());
    [&stored[..1], &checksum.as_bytes()[..16], &moved].concat()
}

//! Converts between openraft's types and the messages of `raft.proto`, which are used on disk and on the wire.

use bytes::{Buf, Bytes};
use openraft::EntryPayload;
use openraft::impls::BasicNode;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, VoteRequest, VoteResponse};
use prost::Message;
use proto::raft as pb;

use crate::raft::types::{
    AppendResult, Entry, EntryData, LeaderId, LogId, Membership, StoredMembership, TypeConfig, Vote,
};

/// A message that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {what}: {detail}")]
pub(crate) struct Error {
    /// The kind of message.
    pub(crate) what: &'static str,
    pub(crate) detail: String,
}

fn missing(what: &'static str, field: &str) -> Error {
    Error { what, detail: format!("{field} is missing") }
}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        std::io::Error::new(std::io::ErrorKind::InvalidData, error)
    }
}

impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        tonic::Status::invalid_argument(error.to_string())
    }
}

pub(crate) fn log_id_to_wire(log_id: &LogId) -> pb::LogId {
    pb::LogId { term: log_id.leader_id.term, node: log_id.leader_id.node_id, index: log_id.index }
}

pub(crate) fn log_id_from_wire(wire: pb::LogId) -> LogId {
    let pb::LogId { term, node, index } = wire;
    LogId::new(LeaderId { term, node_id: node }, index)
}

pub(crate) fn vote_to_wire(vote: &Vote) -> pb::Vote {
    pb::Vote { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
}

pub(crate) fn vote_from_wire(wire: pb::Vote) -> Vote {
    let pb::Vote { term, node, committed } = wire;
    if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) }
}

fn require_vote(wire: Option<pb::Vote>, what: &'static str) -> Result<Vote, Error> {
    wire.map(vote_from_wire).ok_or_else(|| missing(what, "vote"))
}

pub(crate) fn membership_to_wire(membership: &Membership) -> pb::Membership {
    let sets = membership.get_joint_config().iter();
    pb::Membership {
        voters: sets.map(|set| pb::VoterSet { nodes: set.iter().copied().collect() }).collect(),
        members: membership.nodes().map(|(&node, basic)| pb::Member { node, address: basic.addr.clone() }).collect(),
    }
}

pub(crate) fn membership_from_wire(wire: pb::Membership) -> Result<Membership, Error> {
    let pb::Membership { voters, members } = wire;
    let voters = voters.into_iter().map(|pb::VoterSet { nodes }| nodes.into_iter().collect()).collect();
    let nodes: std::collections::BTreeMap<u64, BasicNode> =
        members.into_iter().map(|pb::Member { node, address }| (node, BasicNode::new(address))).collect();
    Membership::new(voters, nodes).map_err(|error| Error { what: "membership", detail: error.to_string() })
}

pub(crate) fn stored_membership_to_wire(stored: &StoredMembership) -> pb::StoredMembership {
    pb::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to_wire),
        membership: Some(membership_to_wire(stored.membership())),
    }
}

pub(crate) fn stored_membership_from_wire(wire: pb::StoredMembership) -> Result<StoredMembership, Error> {
    let pb::StoredMembership { log_id, membership } = wire;
    let membership = membership.ok_or_else(|| missing("stored membership", "membership"))?;
    Ok(StoredMembership::new(log_id.map(log_id_from_wire), membership_from_wire(membership)?))
}

pub(crate) fn entry_to_wire(entry: &Entry) -> pb::Entry {
    let payload = match &entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Normal(EntryData(bytes)) => Some(pb::entry::Payload::Proposal(bytes.clone())),
        EntryPayload::Membership(membership) => Some(pb::entry::Payload::Membership(membership_to_wire(membership))),
    };
    pb::Entry { log_id: Some(log_id_to_wire(&entry.log_id)), payload }
}

pub(crate) fn entry_from_wire(wire: pb::Entry) -> Result<Entry, Error> {
    let pb::Entry { log_id, payload } = wire;
    let log_id = log_id_from_wire(log_id.ok_or_else(|| missing("entry", "log id"))?);
    let payload = match payload {
        None => EntryPayload::Blank,
        Some(pb::entry::Payload::Proposal(bytes)) => EntryPayload::Normal(EntryData(bytes)),
        Some(pb::entry::Payload::Membership(membership)) => EntryPayload::Membership(membership_from_wire(membership)?),
    };
    Ok(Entry { log_id, payload })
}

/// Encodes an entry for the log file.
pub(crate) fn encode_entry(entry: &Entry) -> Vec<u8> {
    entry_to_wire(entry).encode_to_vec()
}

/// Decodes an entry of the log file.
pub(crate) fn decode_entry(bytes: Bytes) -> Result<Entry, Error> {
    entry_from_wire(decode(bytes, "entry")?)
}

fn decode<M: Message + Default>(bytes: impl Buf, what: &'static str) -> Result<M, Error> {
    M::decode(bytes).map_err(|error| Error { what, detail: error.to_string() })
}

pub(crate) fn encode_log_id(log_id: &LogId) -> Vec<u8> {
    log_id_to_wire(log_id).encode_to_vec()
}

pub(crate) fn decode_log_id(bytes: &[u8]) -> Result<LogId, Error> {
    decode(bytes, "log id").map(log_id_from_wire)
}

pub(crate) fn encode_vote(vote: &Vote) -> Vec<u8> {
    vote_to_wire(vote).encode_to_vec()
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Result<Vote, Error> {
    decode(bytes, "vote").map(vote_from_wire)
}

pub(crate) fn encode_stored_membership(stored: &StoredMembership) -> Vec<u8> {
    stored_membership_to_wire(stored).encode_to_vec()
}

pub(crate) fn decode_stored_membership(bytes: &[u8]) -> Result<StoredMembership, Error> {
    stored_membership_from_wire(decode(bytes, "membership")?)
}

pub(crate) fn append_to_wire(request: AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
    pb::AppendRequest {
        vote: Some(vote_to_wire(&request.vote)),
        prev: request.prev_log_id.as_ref().map(log_id_to_wire),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_wire),
        entries: request.entries.iter().map(entry_to_wire).collect(),
        leader_lacks_quorum: false,
        read_lease: None,
    }
}

pub(crate) fn append_from_wire(wire: pb::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, Error> {
    let pb::AppendRequest { vote, prev, leader_commit, entries, leader_lacks_quorum: _, read_lease: _ } = wire;
    Ok(AppendEntriesRequest {
        vote: require_vote(vote, "append request")?,
        prev_log_id: prev.map(log_id_from_wire),
        leader_commit: leader_commit.map(log_id_from_wire),
        entries: entries.into_iter().map(entry_from_wire).collect::<Result<_, _>>()?,
    })
}

pub(crate) fn stream_result_to_wire(result: AppendResult) -> pb::AppendReply {
    use pb::append_reply::Result as Wire;
    let (result, hint) = match result {
        Ok(log_id) => (Wire::Matching(pb::Matching { log_id: log_id.as_ref().map(log_id_to_wire) }), None),
        Err(AppendError::Conflict { log_id, hint }) => (Wire::Conflict(log_id_to_wire(&log_id)), hint),
        Err(AppendError::HigherVote(vote)) => (Wire::HigherVote(vote_to_wire(&vote)), None),
    };
    let conflict_hint =
        hint.map(|hint| pb::ConflictHint { log_ids: hint.log_ids.iter().map(log_id_to_wire).collect() });
    pb::AppendReply { result: Some(result), conflict_hint }
}

pub(crate) fn stream_result_from_wire(wire: pb::AppendReply) -> Result<AppendResult, Error> {
    use pb::append_reply::Result as Wire;
    let hint =
        wire.conflict_hint.map(|hint| ConflictHint::new(hint.log_ids.into_iter().map(log_id_from_wire).collect()));
    Ok(match wire.result.ok_or_else(|| missing("append reply", "result"))? {
        Wire::Matching(pb::Matching { log_id }) => Ok(log_id.map(log_id_from_wire)),
        Wire::Conflict(log_id) => Err(AppendError::Conflict { log_id: log_id_from_wire(log_id), hint }),
        Wire::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(vote))),
    })
}

pub(crate) fn heartbeat_result_to_wire(result: AppendResult) -> pb::heartbeat_reply::Result {
    use pb::heartbeat_reply::Result as Wire;
    match result {
        Ok(_) => Wire::Success(true),
        Err(AppendError::Conflict { .. }) => Wire::Conflict(true),
        Err(AppendError::HigherVote(vote)) => Wire::HigherVote(vote_to_wire(&vote)),
    }
}

/// `previous` is the log id that the heartbeat carried.
pub(crate) fn heartbeat_reply_from_wire(
    wire: pb::HeartbeatReply,
    previous: Option<LogId>,
) -> Result<AppendResult, Error> {
    use pb::heartbeat_reply::Result as Wire;
    Ok(match wire.result.ok_or_else(|| missing("heartbeat reply", "result"))? {
        Wire::Success(_) | Wire::Partial(_) => Ok(previous),
        Wire::Conflict(_) => {
            let log_id = previous.ok_or_else(|| missing("heartbeat conflict", "log id"))?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        Wire::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(vote))),
    })
}

pub(crate) fn vote_request_to_wire(request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
    pb::VoteRequest {
        vote: Some(vote_to_wire(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_wire),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        transfer_from: request.leadership_transfer_from.as_ref().map(vote_to_wire),
        voter_progress: None,
    }
}

pub(crate) fn vote_request_from_wire(wire: pb::VoteRequest) -> Result<VoteRequest<TypeConfig>, Error> {
    let pb::VoteRequest { vote, last, transfer_from, leadership_transfer: _, voter_progress: _ } = wire;
    Ok(VoteRequest {
        vote: require_vote(vote, "vote request")?,
        last_log_id: last.map(log_id_from_wire),
        leadership_transfer_from: transfer_from.map(vote_from_wire),
    })
}

pub(crate) fn vote_reply_to_wire(response: &VoteResponse<TypeConfig>) -> pb::VoteReply {
    pb::VoteReply {
        vote: Some(vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        read_lease_remaining_ms: 0,
        last: response.last_log_id.as_ref().map(log_id_to_wire),
    }
}

pub(crate) fn vote_reply_from_wire(wire: pb::VoteReply) -> Result<VoteResponse<TypeConfig>, Error> {
    let pb::VoteReply { vote, granted, last, read_lease_remaining_ms: _ } = wire;
    Ok(VoteResponse::new(require_vote(vote, "vote reply")?, last.map(log_id_from_wire), granted))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn sample_entries() -> Vec<Entry> {
        let log_id = |index| LogId::new(LeaderId { term: 3, node_id: 2 }, index);
        let membership = Membership::new(
            vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3])],
            (1..=4)
                .map(|node| (node, BasicNode::new(format!("127.0.0.1:{node}"))))
                .collect::<std::collections::BTreeMap<_, _>>(),
        )
        .expect("valid membership");
        vec![
            Entry { log_id: log_id(7), payload: EntryPayload::Blank },
            Entry { log_id: log_id(8), payload: EntryPayload::Normal(EntryData(Bytes::from_static(b"wish"))) },
            Entry { log_id: log_id(9), payload: EntryPayload::Membership(membership) },
        ]
    }

    #[test]
    fn entries_round_trip_and_keep_their_golden_bytes() {
        for entry in sample_entries() {
            let bytes = encode_entry(&entry);
            let decoded = decode_entry(bytes.into()).expect("decodes");
            assert_eq!(format!("{entry:?}"), format!("{decoded:?}"));
        }
        let golden: Vec<String> =
            sample_entries().iter().map(|entry| domain::digest::encode_hex(&encode_entry(entry))).collect();
        assert_eq!(golden[0], "0a06080310021807");
        assert_eq!(golden[1], "0a06080310021808120477697368");
        assert!(golden[2].starts_with("0a060803100218091a"), "{}", golden[2]);
    }

    /// An empty hint describes an empty log, so it must differ from no hint.
    #[test]
    fn conflict_hints_round_trip() {
        let log_id = LogId::new(LeaderId { term: 5, node_id: 2 }, 9);
        for log_ids in [None, Some(vec![]), Some(vec![log_id])] {
            let conflict = Err(AppendError::Conflict { log_id, hint: log_ids.map(ConflictHint::new) });
            let bytes = stream_result_to_wire(conflict.clone()).encode_to_vec();
            assert_eq!(stream_result_from_wire(pb::AppendReply::decode(&bytes[..]).unwrap()), Ok(conflict));
        }
    }

    #[test]
    fn transfer_vote_names_its_leader_and_sets_the_flag() {
        let from = Some(Vote::new_committed(5, 1));
        let request = VoteRequest { vote: Vote::new(6, 2), last_log_id: None, leadership_transfer_from: from };
        let wire = vote_request_to_wire(&request);
        assert!(wire.leadership_transfer);
        assert_eq!(vote_request_from_wire(wire), Ok(request));
    }

    #[test]
    fn votes_and_log_ids_round_trip() {
        let vote = Vote::new_committed(5, 2);
        assert_eq!(decode_vote(&encode_vote(&vote)), Ok(vote));
        let log_id = LogId::new(LeaderId { term: 5, node_id: 2 }, 9);
        assert_eq!(decode_log_id(&encode_log_id(&log_id)), Ok(log_id));
        assert!(decode_entry(Bytes::from_static(b"\xff\xff")).is_err());
        assert!(decode_entry(Bytes::new()).is_err());
    }
}

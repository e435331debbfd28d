//! Client functions for the peer RPCs that this crate sends outside openraft.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use domain::{ClusterId, Incarnation, NodeId, Revision};
use prost::Message as _;
use proto::raft as pb;
use tonic::Status;
use tonic::transport::Channel;

use super::join_protocol::{JoinClient, NodeStatusReply, NodeStatusRequest};
use super::lease::ClockReading;
use super::peers::{Client, Peers};
use super::responses::{RecordedHash, VoterStatus};
use crate::model::{ChannelClass, LogRequirement, Reachability, Removal, StateHash};
use crate::raft::types::LeaderId;

/// Awaits a call to `peer`. A failure or timeout is logged at debug level, because peers are often offline.
pub(crate) async fn within<T>(
    timeout: Duration,
    peer: NodeId,
    rpc: &str,
    call: impl Future<Output = Result<T, Status>>,
) -> Option<T> {
    let reply = tokio::time::timeout(timeout, call).await;
    let reply = reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
    reply.inspect_err(|status| tracing::debug!(%peer, rpc, error = status.message(), "peer call failed")).ok()
}

/// Requests a read index from the leader. The error holds the leader's reason, if it gave one.
pub(crate) async fn read_index(mut client: Client) -> Result<Revision, Option<String>> {
    use pb::read_index_reply::Result as Wire;
    match client.read_index(pb::ReadIndexRequest {}).await.map(|response| response.into_inner().result) {
        Ok(Some(Wire::Index(index))) => Ok(Revision(index)),
        Ok(Some(Wire::Unavailable(detail))) => Err(Some(detail)),
        Ok(Some(Wire::NotLeader(_)) | None) | Err(_) => Err(None),
    }
}

/// Sends a heartbeat as `leader`. True if the peer responds and has not seen a higher vote.
pub(crate) async fn accepts_leader(peers: &Peers, node: NodeId, leader: LeaderId) -> bool {
    let Some(mut client) = peers.client(node, ChannelClass::Heartbeat) else { return false };
    let vote = pb::Vote { term: leader.term, node: leader.node_id, committed: true };
    let leader_lacks_quorum = peers.leader_lacks_quorum();
    let request = pb::AppendRequest { vote: Some(vote), leader_lacks_quorum, ..pb::AppendRequest::default() };
    let sent = ClockReading::now();
    let Ok(reply) = client.heartbeat(request).await else { return false };
    let pb::HeartbeatReply { result, promise_ms, .. } = reply.into_inner();
    let accepted = !matches!(result, Some(pb::heartbeat_reply::Result::HigherVote(_)) | None);
    if accepted {
        peers.record_heartbeat_ack(leader, node, sent, promise_ms);
    }
    accepted
}

/// Asks the leader how many regions have persisted an entry. Returns `None` if the peer is not the leader.
pub(crate) async fn count_log_replicas(
    mut client: Client,
    index: Revision,
    required: LogRequirement,
) -> Result<Option<u32>, Status> {
    let LogRequirement { need, counts_witnesses } = required;
    let pb::CopiesReply { leads: is_leader, have } =
        client.copies(pb::CopiesRequest { index: index.0, need, counts_witnesses }).await?.into_inner();
    Ok(is_leader.then_some(have))
}

/// Sends cluster keys to a peer and returns the peer's keys. The peer first waits until it has applied `as_of`.
pub(crate) async fn share_keys(
    mut client: Client,
    keys: Vec<Vec<u8>>,
    as_of: Revision,
) -> Result<Vec<Vec<u8>>, Status> {
    let keys = keys.into_iter().map(Bytes::from).collect();
    let reply = client.share_keys(pb::ShareKeysRequest { keys, as_of: as_of.0 }).await?;
    Ok(reply.into_inner().keys.iter().map(|key| key.to_vec()).collect())
}

pub(crate) async fn voter_status(mut client: Client) -> Result<VoterStatus, Status> {
    let pb::PingReply { log_index, wants_to_stop, is_stopping, .. } =
        client.ping(pb::PingRequest::default()).await?.into_inner();
    Ok(VoterStatus { log_index: (log_index > 0).then_some(log_index), wants_to_stop, is_stopping })
}

/// Asks a peer whether it can accept leadership.
pub(crate) async fn is_fit_to_lead(mut client: Client) -> Result<bool, Status> {
    let pb::PingReply { stands_aside, .. } = client.ping(pb::PingRequest::default()).await?.into_inner();
    Ok(!stands_aside)
}

/// Asks a peer for its round-trip times. Returns `None` if it cannot accept leadership.
pub(crate) async fn round_trips_if_fit(mut client: Client) -> Result<Option<BTreeMap<NodeId, Duration>>, Status> {
    let reply = client.ping(pb::PingRequest::default()).await?.into_inner();
    let times = reply.round_trips_us.into_iter().map(|(node, micros)| (NodeId(node), Duration::from_micros(micros)));
    Ok((!reply.stands_aside).then(|| times.collect()))
}

/// Asks the leader to poll all nodes. Returns `None` if the peer is not the leader.
pub(crate) async fn poll_nodes(mut client: Client) -> Result<Option<Reachability>, Status> {
    let pb::RollReply { voters, heard: reachable } = client.roll(pb::RollRequest {}).await?.into_inner();
    if voters.is_empty() {
        return Ok(None);
    }
    let nodes = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).collect();
    let voters = voters.into_iter().map(|pb::VoterSet { nodes: set }| nodes(set)).collect();
    Ok(Some(Reachability { voters, reachable: nodes(reachable) }))
}

/// Exchanges the state hashes recorded at `index` with a peer.
pub(crate) async fn compare_hash(
    mut client: Client,
    me: NodeId,
    index: Revision,
    ours: StateHash,
) -> Result<RecordedHash, Status> {
    use pb::compare_reply::Result as Wire;
    let request = pb::CompareRequest { node: me.0, index: index.0, hash: Bytes::copy_from_slice(&ours) };
    let pb::CompareReply { result } = client.compare(request).await?.into_inner();
    match result {
        Some(Wire::Hash(hash)) => match hash.as_ref().try_into() {
            Ok(hash) => Ok(RecordedHash::Hash(hash)),
            Err(_) => Err(Status::internal("the peer's hash is not 32 bytes")),
        },
        Some(Wire::NotReached(_)) => Ok(RecordedHash::NotReached),
        Some(Wire::Forgotten(_)) => Ok(RecordedHash::NotRecorded),
        Some(Wire::Damaged(_)) => Ok(RecordedHash::Corrupt),
        None => Err(Status::internal("unrecognized response; the peer may run a different release")),
    }
}

/// Asks a peer to push a snapshot to this node. Returns its reason for refusing, or an empty string on success.
pub(crate) async fn request_snapshot(mut client: Client, me: NodeId) -> Result<String, Status> {
    let pb::StateReply { refused } = client.ask_state(pb::StateRequest { node: me.0 }).await?.into_inner();
    Ok(refused)
}

/// Downloads a peer's snapshot. The first chunk carries the header.
pub(crate) async fn fetch_state(mut client: Client, me: NodeId) -> Result<tonic::Streaming<pb::SnapshotChunk>, Status> {
    Ok(client.fetch_state(pb::StateRequest { node: me.0 }).await?.into_inner())
}

/// Fetches an encoded log entry and whether it is committed. Returns `None` if the peer does not have it.
pub(crate) async fn fetch_entry(mut client: Client, index: u64) -> Result<Option<(Bytes, bool)>, Status> {
    let pb::EntryReply { entry, committed } = client.fetch_entry(pb::EntryRequest { index }).await?.into_inner();
    Ok(entry.map(|entry| (entry.encode_to_vec().into(), committed)))
}

/// Asks a peer about `node`. The reply has its concatenated key ids, or none if the peer does not know the node.
pub(crate) async fn fetch_node_status(
    channel: Channel,
    cluster: ClusterId,
    incarnation: Incarnation,
    node: NodeId,
) -> Result<NodeStatusReply, Status> {
    let cluster = Bytes::copy_from_slice(cluster.as_bytes());
    let request = NodeStatusRequest { cluster, incarnation: incarnation.0, node: node.0 };
    Ok(JoinClient::new(channel).standing(request).await?.into_inner())
}

/// Asks a peer whether `node` was removed from the cluster.
pub(crate) async fn check_removal(
    channel: Channel,
    cluster: ClusterId,
    incarnation: Incarnation,
    node: NodeId,
) -> Result<Option<Removal>, Status> {
    let reply = fetch_node_status(channel, cluster, incarnation, node).await?;
    let NodeStatusReply { removed, successor, revision, told_by: reported_by, keys: _, superseded } = reply;
    if superseded {
        return Ok(Some(Removal::superseded(NodeId(reported_by))));
    }
    Ok(removed.then_some(Removal {
        successor: (successor != 0).then_some(NodeId(successor)),
        revision: Revision(revision),
        reported_by: NodeId(reported_by),
    }))
}

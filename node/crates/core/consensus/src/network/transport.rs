//! Implements openraft's network traits: appends, heartbeats, votes, snapshots and leadership transfers.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use futures_util::{Stream, StreamExt as _};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout};
use openraft::impls::BasicNode;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest};
use proto::raft as pb;
use runtime::clock;

use super::errors::{from_status, malformed, unreachable};
use super::lease::ClockReading;
use super::peers::{Client, Peers};
use super::read_lease::commit_barrier;
use super::{appends, snapshots};
use crate::model::ChannelClass;
use crate::raft::types::{AppendResult, RpcError, TypeConfig, Vote, VoteRequest, VoteResponse};
use crate::raft::wire;
use crate::state_machine::{Snapshot, SnapshotSource};

/// A voter syncs its vote before it answers, which can take much longer than an election timeout.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates openraft's peer connections.
pub(crate) struct NetworkFactory {
    pub(crate) peers: Peers,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerConnection {
        self.peer(target, node, ChannelClass::Raft)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerConnection {
        self.peer(target, node, ChannelClass::Heartbeat)
    }
}

impl NetworkFactory {
    fn peer(&self, target: u64, node: &BasicNode, class: ChannelClass) -> PeerConnection {
        let target = NodeId(target);
        self.peers.add_address(target, &node.addr);
        PeerConnection { peers: self.peers.clone(), target, class }
    }
}

/// One openraft connection to a peer.
pub(crate) struct PeerConnection {
    peers: Peers,
    target: NodeId,
    class: ChannelClass,
}

impl PeerConnection {
    fn client(&self, class: ChannelClass) -> Result<Client, RpcError> {
        self.peers.client(self.target, class).ok_or_else(|| unreachable("no address is known for the node"))
    }

    /// The connection for heartbeats and votes, which must never queue behind appends.
    fn priority_client(&self) -> Result<Client, RpcError> {
        self.client(ChannelClass::Heartbeat)
    }

    fn vote_request(&self, rpc: &VoteRequest) -> pb::VoteRequest {
        let voter_progress = self.peers.observations().progress(self.target).as_ref().map(wire::log_id_to_wire);
        pb::VoteRequest { voter_progress, ..wire::vote_request_to_wire(rpc) }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotSource;

    /// Sends a heartbeat.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult, RpcError> {
        let mut client = self.priority_client()?;
        let (leader, sent) = (rpc.vote.leader_id, ClockReading::now());
        // This is the peer's position according to openraft. It includes snapshots, which the commit barrier does not
        // see.
        let previous = rpc.prev_log_id;
        if let Some(matched) = previous.filter(|matched| matched.leader_id == leader) {
            self.peers.read_leases().record_ack(self.target, matched);
        }
        let read_lease = Some(self.peers.read_leases().offer(leader, self.target, &self.peers.leader_lease(), sent));
        let request = pb::AppendRequest {
            leader_lacks_quorum: self.peers.leader_lacks_quorum(),
            read_lease,
            ..wire::append_to_wire(rpc)
        };
        let reply = with_timeout(RPCTypes::AppendEntries, option.hard_ttl(), client.heartbeat(request)).await?;
        let (lease_ms, token) = (reply.promise_ms, reply.read_lease_token);
        let response = wire::heartbeat_reply_from_wire(reply, previous).map_err(|error| malformed(&error))?;
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.peers.record_heartbeat_ack(leader, self.target, sent, lease_ms);
            self.peers.read_leases().record_reply(leader, self.target, sent, token);
        }
        Ok(response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        if self.class == ChannelClass::Heartbeat && !is_active(Bug::BeatInLine) {
            return stream_append_sequential(self, input, option);
        }
        let leader = Arc::new(OnceLock::new());
        let sender = leader.clone();
        let leases = self.peers.read_leases().clone();
        let target = self.target;
        let input = input.inspect(move |request| {
            let leader = *sender.get_or_init(|| request.vote.leader_id);
            if let Some(last) = request.entries.last().filter(|entry| entry.log_id.leader_id == leader) {
                leases.grantor().record_sent(target, last.log_id, clock::now());
            }
        });
        Box::pin(async move {
            let client = self.client(ChannelClass::Raft)?;
            let purge = self.peers.purge_index().subscribe();
            let replies = if is_active(Bug::AckBeforeQuorum) {
                appends::open_with_early_acks(client, input, purge).await
            } else {
                appends::open(client, input, purge).await
            };
            let leases = self.peers.read_leases();
            let replies = replies.inspect_err(|_| leases.grantor().record_stream_failure(target))?;
            Ok(commit_barrier::wrap(replies, leases.clone(), target, leader))
        })
    }

    async fn vote(&mut self, rpc: VoteRequest, _option: RPCOption) -> Result<VoteResponse, RpcError> {
        let mut client = self.priority_client()?;
        let reply = with_timeout(RPCTypes::Vote, VOTE_TIMEOUT, client.vote(self.vote_request(&rpc))).await?;
        let (me, remaining) = (rpc.vote.leader_id, Duration::from_millis(reply.read_lease_remaining_ms));
        self.peers.read_leases().grantor().succession.record_report(me, rpc.last_log_id, remaining, clock::now());
        wire::vote_reply_from_wire(reply).map_err(|error| malformed(&error))
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        if !self.peers.may_campaign(rpc.vote.leader_id.term, rpc.last_log_id.map_or(0, |id| id.leader_id.term)) {
            return Err(unreachable("the previous election may still succeed"));
        }
        let mut client = self.priority_client()?;
        let reply = with_timeout(RPCTypes::Vote, option.hard_ttl(), client.pre_vote(self.vote_request(&rpc))).await?;
        wire::vote_reply_from_wire(reply).map_err(|error| malformed(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let client = self.client(ChannelClass::Bulk)?;
        let sending = snapshots::send(client, self.target, Some(vote), snapshot.meta, snapshot.snapshot);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => match sent {
                Ok(Some(vote)) => Ok(SnapshotResponse::new(vote)),
                Ok(None) => Err(unreachable("the peer's snapshot response has no vote").into()),
                Err(status) => {
                    // An offline peer fails on every retry, so log at debug level.
                    if status.code() == tonic::Code::Unavailable {
                        tracing::debug!(peer = %self.target, error = %status, "peer cannot receive a snapshot now");
                    } else {
                        tracing::info!(
                            peer = %self.target,
                            error = %status,
                            "snapshot transfer interrupted; will resume"
                        );
                    }
                    // openraft retries any other kind of error without a delay.
                    Err(unreachable(status.message()).into())
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<openraft::raft::TransferLeaderResponse<TypeConfig>, RpcError> {
        let mut client = self.priority_client()?;
        let handover = self.peers.read_leases().hand_over(req.from_leader().leader_id);
        let request = pb::TransferRequest {
            from_leader: Some(wire::vote_to_wire(req.from_leader())),
            to: *req.to_node_id(),
            read_leases: Some(handover),
            last: req.last_log_id().map(wire::log_id_to_wire),
        };
        let pb::TransferReply { refused } =
            with_timeout(RPCTypes::TransferLeader, option.hard_ttl(), client.transfer_leader(request)).await?;
        if refused.is_empty() { Ok(Ok(())) } else { Err(unreachable(&refused)) }
    }
}

/// Awaits a unary reply within a deadline.
async fn with_timeout<T>(
    action: RPCTypes,
    timeout: Duration,
    reply: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, RpcError> {
    match tokio::time::timeout(timeout, reply).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(from_status(&status)),
        Err(_) => Err(RPCError::Timeout(Timeout { action, id: 0, target: 0, timeout })),
    }
}

#[cfg(test)]
mod tests;

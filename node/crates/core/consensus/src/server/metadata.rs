//! The `Metadata` gRPC service for peers: Raft RPCs, forwarded proposals, read indexes, hash comparisons and
//! snapshots.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use boxed::boxed;
use bytes::Bytes;
use domain::{NodeId, Revision};
use futures_util::{Stream, StreamExt as _};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendError, TransferLeaderRequest};
use proto::raft as pb;
use proto::raft::metadata_server::Metadata;
use runtime::clock;
use state::Command;
use tonic::{Request, Response, Status};

use super::release_check::ReleaseCheck;
use super::{Service, snapshot};
use crate::model::{DiskFault, LogRequirement, Origin, Reachability};
use crate::network::responses::{ProposeAttempt, ReadIndexError, RecordedHash, VoterStatus};
use crate::raft::types::Vote;
use crate::raft::wire;
use crate::{divergence, gossip, key_sharing, peer_watch, step_down};

fn fatal(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("Raft has stopped on this node: {error}"))
}

impl Service {
    /// Refuses to vote while a vote lease may still be active. Hold the result until openraft has the request.
    fn check_vote_lease(&self, candidate: u64) -> Result<impl Send + '_, Status> {
        let permit = self.raft_node.vote_lease.permit_vote(NodeId(candidate));
        permit.ok_or_else(|| Status::unavailable("this node cannot vote until its vote lease expires"))
    }

    /// Refuses a candidate or leader whose release may be too old. `vote` names it.
    async fn check_release(&self, release_check: ReleaseCheck, vote: Option<pb::Vote>) -> Result<(), Status> {
        if self.raft_node.peers.releases().is_checking() {
            // That poll connects to each peer, and so finds its release.
            self.raft_node.rollback_guard.wait_for_first_poll().await;
        }
        release_check.require_supported(&self.raft_node, NodeId(vote.unwrap_or_default().node))
    }

    /// Refuses to vote if this node or the candidate was rolled back.
    async fn check_rollback(&self, request: pb::VoteRequest) -> Result<(), Status> {
        let guard = &self.raft_node.rollback_guard;
        guard.wait_for_first_poll().await;
        let candidate = NodeId(request.vote.unwrap_or_default().node);
        let last = request.last.map(wire::log_id_from_wire);
        if let Some(seen) = request.voter_progress {
            guard.check_peer(candidate, wire::log_id_from_wire(seen));
        }
        let seen = self.raft_node.peers.observations().progress(candidate);
        if last >= seen && guard.permits_vote(candidate, last) {
            Ok(())
        } else {
            Err(Status::unavailable("this node or the candidate may lack committed entries"))
        }
    }

    /// Rejects requests while the disk is full. openraft would block on the write and stop responding to all callers.
    fn ensure_free_space(&self) -> Result<(), Status> {
        if self.raft_node.log.free_space.is_full() {
            Err(Status::unavailable(DiskFault::Full.description()))
        } else {
            Ok(())
        }
    }

    /// The vote that this node has persisted.
    fn accepted_vote(&self) -> Vote {
        self.raft_node.raft.metrics().borrow_watched().vote
    }
}

type Replies = Pin<Box<dyn Stream<Item = Result<pb::AppendReply, Status>> + Send>>;

/// How long a key exchange waits for this node to reach the sender's revision.
const SHARE_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(5);

#[boxed]
impl Metadata for Service {
    type AppendStream = Replies;

    async fn append(&self, request: Request<tonic::Streaming<pb::AppendRequest>>) -> Result<Response<Replies>, Status> {
        self.ensure_free_space()?;
        self.raft_node.rollback_guard.wait_for_first_poll().await;
        if self.raft_node.outdated().is_some_and(|outdated| !outdated.can_catch_up()) {
            return Err(super::outdated());
        }
        let release_check = ReleaseCheck::of(&request);
        let follower = self.raft_node.clone();
        let (raft_node, free_space) = (self.raft_node.clone(), self.raft_node.log.free_space.clone());
        // All requests on a stream come from the same leader.
        let leader = Arc::new(AtomicU64::new(0));
        let sender = leader.clone();
        // A bad request or a full disk closes the stream. The leader then opens a new one.
        let requests = request.into_inner().map(move |message| {
            let message = message.ok().filter(|_| !free_space.is_full())?;
            let request = wire::append_from_wire(message)
                .inspect_err(
                    |error| tracing::warn!(code = "malformed_append_request", %error, "malformed append request"),
                )
                .ok()?;
            release_check.require_supported(&follower, NodeId(request.vote.leader_id.node_id)).ok()?;
            sender.store(request.vote.leader_id.node_id, Ordering::Relaxed);
            let ids = request.entries.iter().map(|entry| entry.log_id).chain(request.prev_log_id);
            follower.rollback_guard.should_follow(request.vote.leader_id, ids).then_some(request)
        });
        // An idle leader may send nothing for a minute, which must not delay shutdown.
        let stopping = self.raft_node.tasks.token().cancelled_owned();
        let requests = requests
            .take_while(|request| std::future::ready(request.is_some()))
            .filter_map(std::future::ready)
            .take_until(Box::pin(stopping));
        let replies = self.raft_node.raft.stream_append(requests).map(move |reply| {
            // Count only an accepted leader as contact. A deposed one keeps sending for a while.
            if !matches!(reply, Ok(Err(AppendError::HigherVote(_))) | Err(_)) {
                raft_node.quorum.record_leader_contact(NodeId(leader.load(Ordering::Relaxed)));
            }
            reply.map(wire::stream_result_to_wire).map_err(fatal)
        });
        Ok(Response::new(Box::pin(replies)))
    }

    async fn heartbeat(&self, request: Request<pb::AppendRequest>) -> Result<Response<pb::HeartbeatReply>, Status> {
        self.ensure_free_space()?;
        let pb::AppendRequest { leader_lacks_quorum, read_lease, .. } = *request.get_ref();
        self.check_release(ReleaseCheck::of(&request), request.get_ref().vote).await?;
        let request = wire::append_from_wire(request.into_inner())?;
        self.raft_node.rollback_guard.wait_for_first_poll().await;
        if !self.raft_node.rollback_guard.should_follow(request.vote.leader_id, request.leader_commit) {
            return Err(super::outdated());
        }
        let read_lease =
            read_lease.map(|offer| pb::ReadLease { revoke: offer.revoke || self.raft_node.is_outdated(), ..offer });
        let (vote, received_at) = (request.vote, clock::now());
        let leader = NodeId(vote.leader_id.node_id);
        let (leases, vote_lease) = (self.raft_node.peers.read_leases(), self.raft_node.timing().election_max);
        // Record it first, so that no later vote can miss it. A deposed leader gets no vote lease.
        if vote.leader_id >= self.accepted_vote().leader_id {
            leases.record_vote_lease(vote_lease);
        }
        let result = self.raft_node.raft.append_entries(request).await.map_err(fatal)?;
        let is_accepted = !matches!(result, Err(AppendError::HigherVote(_)));
        if is_accepted {
            self.raft_node.quorum.record_heartbeat(leader, leader_lacks_quorum);
            // A leader that counted this node for quorum would accept writes that cannot commit.
            if self.raft_node.disks.fault() == Some(DiskFault::Log) {
                return Err(Status::unavailable(DiskFault::Log.description()));
            }
        }
        let read_lease_token = read_lease.filter(|_| is_accepted).map_or(0, |offer| leases.renew(offer));
        let vote_lease =
            if is_accepted { self.raft_node.vote_lease.grant(received_at, vote_lease) } else { vote_lease };
        let promise_ms = u64::try_from(vote_lease.as_millis()).unwrap_or(0);
        let result = Some(wire::heartbeat_result_to_wire(result));
        Ok(Response::new(pb::HeartbeatReply { result, promise_ms, read_lease_token }))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        self.ensure_free_space()?;
        self.check_release(ReleaseCheck::of(&request), request.get_ref().vote).await?;
        self.check_rollback(*request.get_ref()).await?;
        let request = wire::vote_request_from_wire(request.into_inner())?;
        let accepted = self.accepted_vote();
        let candidate = request.vote.leader_id;
        // A transfer overrides only the lease of the leader that started it. Another one may rely on this node's.
        let is_authorized = request.leadership_transfer_from == Some(accepted);
        let _permit = if is_authorized { None } else { Some(self.check_vote_lease(candidate.node_id)?) };
        let response = self.raft_node.raft.vote(request).await.map_err(fatal)?;
        let leases = self.raft_node.peers.read_leases();
        let read_lease_remaining_ms = if response.vote_granted { leases.record_vote(candidate) } else { 0 };
        Ok(Response::new(pb::VoteReply { read_lease_remaining_ms, ..wire::vote_reply_to_wire(&response) }))
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        self.ensure_free_space()?;
        self.check_release(ReleaseCheck::of(&request), request.get_ref().vote).await?;
        self.check_rollback(*request.get_ref()).await?;
        let request = wire::vote_request_from_wire(request.into_inner())?;
        self.check_vote_lease(request.vote.leader_id.node_id)?;
        let response = self.raft_node.raft.pre_vote(request).await.map_err(fatal)?;
        Ok(Response::new(wire::vote_reply_to_wire(&response)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferRequest>,
    ) -> Result<Response<pb::TransferReply>, Status> {
        self.check_release(ReleaseCheck::of(&request), request.get_ref().from_leader).await?;
        let pb::TransferRequest { from_leader, to, last, read_leases } = request.into_inner();
        let is_unfit =
            self.raft_node.is_diverged() || self.raft_node.is_awaiting_repair() || self.raft_node.is_outdated();
        let refused = is_unfit.then_some("this node's state is diverged, corrupt or outdated");
        if let Some(refused) =
            refused.or_else(|| self.raft_node.disks.write_blocking_fault().map(DiskFault::description))
            && to == self.raft_node.identity.node.0
        {
            return Ok(Response::new(pb::TransferReply { refused: refused.to_owned() }));
        }
        let from = from_leader.map(wire::vote_from_wire).ok_or_else(|| Status::invalid_argument("vote is missing"))?;
        let handover = read_leases.ok_or_else(|| Status::invalid_argument("read leases are missing"))?;
        self.raft_node.peers.read_leases().receive_handover(from.leader_id, handover);
        let request = TransferLeaderRequest::new(from, to, last.map(wire::log_id_from_wire));
        let accepted = self.raft_node.raft.handle_transfer_leader(request).await.map_err(fatal)?;
        let refused = accepted.err().map(|error| error.to_string()).unwrap_or_default();
        Ok(Response::new(pb::TransferReply { refused }))
    }

    async fn offer_snapshot(&self, request: Request<pb::SnapshotHead>) -> Result<Response<pb::SnapshotOffset>, Status> {
        self.ensure_free_space()?;
        self.check_release(ReleaseCheck::of(&request), request.get_ref().vote).await?;
        let offset = snapshot::handle_offer(&self.raft_node, request.into_inner()).await?;
        Ok(Response::new(pb::SnapshotOffset { offset }))
    }

    type SendSnapshotStream = snapshot::Replies;

    async fn send_snapshot(
        &self,
        request: Request<tonic::Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<snapshot::Replies>, Status> {
        Ok(Response::new(snapshot::receive(&self.raft_node, request.into_inner())?))
    }

    async fn ask_state(&self, request: Request<pb::StateRequest>) -> Result<Response<pb::StateReply>, Status> {
        let pb::StateRequest { node } = request.into_inner();
        let refused = snapshot::handle_state_request(&self.raft_node, NodeId(node));
        Ok(Response::new(pb::StateReply { refused }))
    }

    type FetchStateStream = snapshot::ChunkStream;

    async fn fetch_state(&self, request: Request<pb::StateRequest>) -> Result<Response<snapshot::ChunkStream>, Status> {
        let pb::StateRequest { node } = request.into_inner();
        Ok(Response::new(snapshot::stream_state(&self.raft_node, NodeId(node))?))
    }

    async fn propose(&self, request: Request<pb::ProposeRequest>) -> Result<Response<pb::ProposeReply>, Status> {
        use pb::propose_reply::Result as Wire;
        let pb::ProposeRequest { proposal } = request.into_inner();
        // Validate first: an undecodable entry would stop every node that applies it.
        let decoded = state::wire::decode_proposal(proposal.clone())
            .map_err(|error| Status::failed_precondition(error.to_string()))?;
        if let Command::SetNodeAddress { node, peer_address } = &decoded.command
            && decoded.actor == Origin::system().actor
            && self.raft_node.quorum.status().is_leader
            && gossip::is_running_elsewhere(&self.raft_node, *node, peer_address).await
        {
            return Err(Status::failed_precondition("the node is still running at its current address"));
        }
        self.raft_node.client_writes.record(&decoded);
        let result = match self.proposer.submit(proposal, &decoded).await {
            ProposeAttempt::Applied { index, revision, outcome } => Wire::Applied(pb::Applied {
                index: index.0,
                revision: revision.0,
                outcome: state::wire::encode_outcome(&outcome),
            }),
            ProposeAttempt::NotLeader(leader) => Wire::NotLeader(leader.map_or(0, |node| node.0)),
            ProposeAttempt::Busy => Wire::Busy(true),
            ProposeAttempt::Unknown => Wire::Unknown(true),
        };
        Ok(Response::new(pb::ProposeReply { result: Some(result) }))
    }

    async fn read_index(&self, _: Request<pb::ReadIndexRequest>) -> Result<Response<pb::ReadIndexReply>, Status> {
        use pb::read_index_reply::Result as Wire;
        let result = match self.reader.leader_read_index().await {
            Ok(index) => Wire::Index(index.0),
            Err(ReadIndexError::NotLeader(leader)) => Wire::NotLeader(leader.map_or(0, |node| node.0)),
            Err(ReadIndexError::Unavailable(detail)) => Wire::Unavailable(detail),
        };
        Ok(Response::new(pb::ReadIndexReply { result: Some(result) }))
    }

    async fn copies(&self, request: Request<pb::CopiesRequest>) -> Result<Response<pb::CopiesReply>, Status> {
        let pb::CopiesRequest { index, need, counts_witnesses } = request.into_inner();
        let have = self.raft_node.log_replicas.count(Revision(index), LogRequirement { need, counts_witnesses }).await;
        Ok(Response::new(pb::CopiesReply { leads: have.is_some(), have: have.unwrap_or(0) }))
    }

    async fn share_keys(&self, request: Request<pb::ShareKeysRequest>) -> Result<Response<pb::ShareKeysReply>, Status> {
        let pb::ShareKeysRequest { keys, as_of } = request.into_inner();
        let local_keys = self.raft_node.peers.keys();
        let local_keys = local_keys.ok_or_else(|| Status::failed_precondition("this cluster does not use mTLS"))?;
        if !self.raft_node.wait_applied(Revision(as_of), SHARE_WAIT_MAX).await {
            return Err(Status::unavailable("this node has not applied the requested revision yet"));
        }
        // Sync first. Otherwise a crash could leave the new keys with a state that still trusts the removed node.
        self.raft_node.state_file.sync_off_thread().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let imported =
            key_sharing::import(&self.raft_node, local_keys, keys.iter().map(|key| key.to_vec()).collect()).await;
        imported.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(pb::ShareKeysReply {
            keys: local_keys.export_cluster_keys().into_iter().map(Into::into).collect(),
        }))
    }

    async fn ping(&self, request: Request<pb::PingRequest>) -> Result<Response<pb::PingReply>, Status> {
        ReleaseCheck::of(&request).refuse_too_old(&self.raft_node, NodeId(request.get_ref().node))?;
        let request = request.into_inner();
        if request.target != 0 {
            let reply = peer_watch::pass_on_ping(&self.raft_node, request).await;
            return reply.map(Response::new).ok_or_else(|| Status::unavailable("the target does not answer"));
        }
        let links = (request.node != 0).then(|| {
            let mut connectivity = self.raft_node.peers.connectivity();
            connectivity.update(NodeId(request.node), |peer| peer.called_at = Some(clock::now()));
            connectivity.report()
        });
        let round_trips = self.raft_node.peers.round_trips().into_iter();
        let round_trips_us =
            round_trips.filter_map(|(node, time)| Some((node.0, time.as_micros().try_into().ok()?))).collect();
        let VoterStatus { log_index, wants_to_stop, is_stopping } = self.raft_node.stop_check.status();
        Ok(Response::new(pb::PingReply {
            process: self.raft_node.process,
            address: self.raft_node.config.peer_address.clone(),
            log_index: log_index.unwrap_or(0),
            wants_to_stop,
            is_stopping,
            longest_round_trip_ms: self.raft_node.peers.longest_round_trip_ms(),
            round_trips_us,
            links,
            padding: request.padding,
            stands_aside: !step_down::is_fit_to_lead(&self.raft_node),
        }))
    }

    async fn gossip(&self, request: Request<pb::GossipRequest>) -> Result<Response<pb::GossipReply>, Status> {
        ReleaseCheck::of(&request).refuse_too_old(&self.raft_node, NodeId(request.get_ref().node))?;
        let reply = gossip::answer(&self.raft_node, request.into_inner());
        reply.map(Response::new).ok_or_else(|| Status::failed_precondition("this process is refused as a clone"))
    }

    async fn roll(&self, _: Request<pb::RollRequest>) -> Result<Response<pb::RollReply>, Status> {
        let ids = |nodes: BTreeSet<NodeId>| nodes.into_iter().map(|node| node.0).collect();
        let reply =
            self.raft_node.leader_check.poll_nodes().await.map(|Reachability { voters, reachable }| pb::RollReply {
                voters: voters.into_iter().map(|set| pb::VoterSet { nodes: ids(set) }).collect(),
                heard: ids(reachable),
            });
        Ok(Response::new(reply.unwrap_or_default()))
    }

    async fn compare(&self, request: Request<pb::CompareRequest>) -> Result<Response<pb::CompareReply>, Status> {
        use pb::compare_reply::Result as Wire;
        ReleaseCheck::of(&request).refuse_too_old(&self.raft_node, NodeId(request.get_ref().node))?;
        let pb::CompareRequest { node, index, hash } = request.into_inner();
        let hash = hash.as_ref().try_into().map_err(|_| Status::invalid_argument("hash is not 32 bytes"))?;
        let result = match divergence::handle_compare(&self.raft_node, NodeId(node), Revision(index), hash) {
            RecordedHash::Hash(hash) => Wire::Hash(Bytes::copy_from_slice(&hash)),
            RecordedHash::NotReached => Wire::NotReached(true),
            RecordedHash::NotRecorded => Wire::Forgotten(true),
            RecordedHash::Corrupt => Wire::Damaged(true),
        };
        Ok(Response::new(pb::CompareReply { result: Some(result) }))
    }

    async fn fetch_entry(&self, request: Request<pb::EntryRequest>) -> Result<Response<pb::EntryReply>, Status> {
        let pb::EntryRequest { index } = request.into_inner();
        let log = self.raft_node.log.clone();
        let local_entry = self.raft_node.log.threads.start(move || log.local_entry(index)).await.map_err(fatal)?;
        let reply = local_entry
            .map(|(entry, committed)| pb::EntryReply { entry: Some(wire::entry_to_wire(&entry)), committed });
        Ok(Response::new(reply.unwrap_or_default()))
    }
}

//! Tests of the Raft transport against a mock peer.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use boxed::boxed;
use domain::{ClusterId, Incarnation, NodeId};
use futures_util::{Stream, StreamExt};
use openraft::errors::RPCError;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use proto::raft as pb;
use proto::raft::metadata_server::{Metadata, MetadataServer};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::super::lease::ClockReading;
use super::{NetworkFactory, PeerConnection};
use crate::model::{Config, Profile, Timing};
use crate::network::appends::{APPEND_BYTES_IN_FLIGHT_MAX, APPENDS_IN_FLIGHT_MAX};
use crate::network::peers::Peers;
use crate::raft::types::{Entry, EntryData, LeaderId, LogId, TypeConfig, Vote};
use crate::tests::support::freeze_clock;

/// The number of appends that the mock peer collects before it replies.
const BATCH_SIZE: usize = 3;

/// Replies to appends only in batches, so a sender without pipelining hangs. Never replies if `responds` is false.
struct MockPeer {
    responds: bool,
}

type Replies = Pin<Box<dyn Stream<Item = Result<pb::AppendReply, Status>> + Send>>;

#[boxed]
impl Metadata for MockPeer {
    type AppendStream = Replies;

    async fn append(&self, request: Request<tonic::Streaming<pb::AppendRequest>>) -> Result<Response<Replies>, Status> {
        if !self.responds {
            let no_reply = request.into_inner().filter_map(|_| std::future::ready(None));
            return Ok(Response::new(Box::pin(no_reply)));
        }
        let replies = request.into_inner().chunks(BATCH_SIZE).flat_map(|requests| {
            let replies = requests.into_iter().map(|request| {
                let log_id = request?.prev;
                let result = Some(pb::append_reply::Result::Matching(pb::Matching { log_id }));
                Ok(pb::AppendReply { result, conflict_hint: None })
            });
            futures_util::stream::iter(replies.collect::<Vec<_>>())
        });
        Ok(Response::new(Box::pin(replies)))
    }

    async fn heartbeat(&self, _: Request<pb::AppendRequest>) -> Result<Response<pb::HeartbeatReply>, Status> {
        Ok(Response::new(pb::HeartbeatReply {
            result: Some(pb::heartbeat_reply::Result::Success(true)),
            promise_ms: 60_000,
            read_lease_token: 0,
        }))
    }

    async fn share_keys(&self, _: Request<pb::ShareKeysRequest>) -> Result<Response<pb::ShareKeysReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn gossip(&self, _: Request<pb::GossipRequest>) -> Result<Response<pb::GossipReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn vote(&self, _: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn pre_vote(&self, _: Request<pb::VoteRequest>) -> Result<Response<pb::VoteReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn transfer_leader(&self, _: Request<pb::TransferRequest>) -> Result<Response<pb::TransferReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn offer_snapshot(&self, _: Request<pb::SnapshotHead>) -> Result<Response<pb::SnapshotOffset>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    type SendSnapshotStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotReply, Status>> + Send>>;

    async fn send_snapshot(
        &self,
        _: Request<tonic::Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<Self::SendSnapshotStream>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn ask_state(&self, _: Request<pb::StateRequest>) -> Result<Response<pb::StateReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    type FetchStateStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotChunk, Status>> + Send>>;

    async fn fetch_state(&self, _: Request<pb::StateRequest>) -> Result<Response<Self::FetchStateStream>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn propose(&self, _: Request<pb::ProposeRequest>) -> Result<Response<pb::ProposeReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn read_index(&self, _: Request<pb::ReadIndexRequest>) -> Result<Response<pb::ReadIndexReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn copies(&self, _: Request<pb::CopiesRequest>) -> Result<Response<pb::CopiesReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn ping(&self, _: Request<pb::PingRequest>) -> Result<Response<pb::PingReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn roll(&self, _: Request<pb::RollRequest>) -> Result<Response<pb::RollReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn compare(&self, _: Request<pb::CompareRequest>) -> Result<Response<pb::CompareReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn fetch_entry(&self, _: Request<pb::EntryRequest>) -> Result<Response<pb::EntryReply>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }
}

/// Starts a mock peer and connects to it.
async fn connect_to_mock(responds: bool) -> (PeerConnection, runtime::Tasks) {
    let (mut factory, node, tasks) = start_mock(responds).await;
    (factory.new_client(2, &node).await, tasks)
}

async fn start_mock(responds: bool) -> (NetworkFactory, openraft::impls::BasicNode, runtime::Tasks) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = listener.local_addr().expect("bound").to_string();
    let tasks = runtime::Tasks::new();
    tasks.spawn(runtime::TaskKind::Listener, "mock-peer", async move {
        let server = tonic::transport::Server::builder().add_service(
            MetadataServer::new(MockPeer { responds })
                .max_decoding_message_size(domain::limits::PEER_MESSAGE_BYTES_MAX),
        );
        server.serve_with_incoming(TcpListenerStream::new(listener)).await.expect("serves");
    });
    let config = Config::for_tests(Profile::Lan);
    let peers = Peers::new(ClusterId([1; 16]), Incarnation(1), BTreeMap::new(), Timing::from_config(&config), None);
    peers.set_addresses(BTreeMap::from([(NodeId(2), address.clone())]));
    (NetworkFactory { peers }, openraft::impls::BasicNode::new(address), tasks)
}

/// A peer that is slow to persist entries must still acknowledge heartbeats and grant its vote lease.
#[tokio::test(start_paused = true)]
async fn heartbeats_do_not_wait_behind_appends() {
    let _frozen = freeze_clock();
    let (mut factory, node, tasks) = start_mock(false).await;
    let mut peer = factory.new_heartbeat_client(2, &node).await;
    let leader = LeaderId { term: 1, node_id: 1 };
    let previous = LogId::new(leader, 7);
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(previous),
        entries: Vec::new(),
        leader_commit: None,
    };
    let option = RPCOption::new(Duration::from_secs(20));
    let input = Box::pin(futures_util::stream::once(async { request }));
    let replies: Vec<_> = peer.stream_append(input, option).await.expect("answers").collect().await;
    assert!(matches!(&replies[..], [Ok(Ok(Some(matching)))] if *matching == previous), "{replies:?}");
    let voters = [[NodeId(1), NodeId(2), NodeId(3)].into()];
    assert!(factory.peers.leader_lease().is_valid(leader, NodeId(1), &voters, ClockReading::now()));
    tasks.cancel();
}

/// openraft retains every entry that an open stream may send, so a stalled stream would block the purge.
#[tokio::test(start_paused = true)]
async fn stream_that_blocks_purge_is_closed() {
    let frozen = freeze_clock();
    let (mut peer, tasks) = connect_to_mock(false).await;
    let purge = peer.peers.purge_index().clone();
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(LogId::new(LeaderId { term: 1, node_id: 1 }, 7)),
        entries: Vec::new(),
        leader_commit: None,
    };
    let input = futures_util::stream::iter([request]).chain(futures_util::stream::pending());
    let option = RPCOption::new(Duration::from_secs(1));
    let mut replies = peer.stream_append(Box::pin(input), option).await.expect("opens");
    drop(frozen);
    purge.send_replace(7);
    let no_reply = tokio::time::timeout(Duration::from_secs(1), replies.next()).await;
    assert!(no_reply.is_err(), "purging replicated entries should not close the stream: {no_reply:?}");
    purge.send_replace(8);
    let ended = tokio::time::timeout(Duration::from_secs(2), replies.next())
        .await
        .expect("the stream closes before the reply timeout");
    assert!(matches!(ended, Some(Err(RPCError::Unreachable(_)))), "{ended:?}");
    tasks.cancel();
}

#[tokio::test(start_paused = true)]
async fn appends_are_pipelined() {
    let _frozen = freeze_clock();
    let (mut peer, tasks) = connect_to_mock(true).await;
    let request = |index| AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index)),
        entries: Vec::new(),
        leader_commit: None,
    };
    let requests: Vec<_> = (0..BATCH_SIZE as u64).map(request).collect();
    let input = futures_util::stream::iter(requests).chain(futures_util::stream::pending());
    let option = RPCOption::new(Duration::from_secs(1));
    let replies = peer.stream_append(Box::pin(input), option).await.expect("opens");
    let responses = replies.take(BATCH_SIZE).collect::<Vec<_>>();
    let responses = tokio::time::timeout(Duration::from_secs(20), responses)
        .await
        .expect("the whole batch is sent before any reply");
    for (index, reply) in responses.into_iter().enumerate() {
        let matching = reply.expect("no transport error").expect("matching").expect("an id");
        assert_eq!(matching.index, index as u64, "replies arrive in order");
    }
    tasks.cancel();
}

/// A follower buffers unwritten entries in memory, so the leader must limit them.
#[tokio::test(start_paused = true)]
async fn unacknowledged_bytes_are_bounded() {
    const ENTRY_BYTES: usize = 1024 * 1024;
    let frozen = freeze_clock();
    let (mut peer, tasks) = connect_to_mock(false).await;
    let (counter, mut sent_count) = tokio::sync::watch::channel(0_usize);
    let body = bytes::Bytes::from(vec![7; ENTRY_BYTES]);
    let input = futures_util::stream::iter(1..).map(move |index| {
        counter.send_modify(|count| *count += 1);
        let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let payload = openraft::EntryPayload::Normal(EntryData(body.clone()));
        AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: vec![Entry { log_id, payload }],
            leader_commit: None,
        }
    });
    let option = RPCOption::new(Duration::from_secs(1));
    let mut replies = peer.stream_append(Box::pin(input), option).await.expect("opens");
    let sent =
        async { drop(sent_count.wait_for(|count| count * ENTRY_BYTES >= APPEND_BYTES_IN_FLIGHT_MAX).await.unwrap()) };
    tokio::time::timeout(Duration::from_secs(60), sent).await.expect("requests are pipelined");
    drop(frozen);
    // The stream fails with a reply timeout.
    let end = tokio::time::timeout(Duration::from_secs(60), replies.next()).await.expect("the stream times out");
    assert!(end.expect("an error item").is_err());
    let sent_count = *sent_count.borrow();
    assert!(sent_count < APPENDS_IN_FLIGHT_MAX / 2, "{sent_count} requests");
    assert!(sent_count * ENTRY_BYTES <= APPEND_BYTES_IN_FLIGHT_MAX, "{sent_count} MiB");
    tasks.cancel();
}

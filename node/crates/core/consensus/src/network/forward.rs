//! Forwards a proposal to the leader, and tracks whether it was sent.
//!
//! The transport takes the proposal from a slot once it has a connection. If the slot is still full when the call fails
//! or is cancelled, the proposal was never sent, whatever the error says. Emptying the slot then guarantees that it
//! never will be.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use domain::{NodeId, Revision, limits};
use parking_lot::Mutex;
use proto::raft as pb;
use state::wire;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

use super::peers::Peers;
use super::responses::ProposeAttempt;
use crate::model::ChannelClass;

const PROPOSE: &str = "/longshore.raft.v1.Metadata/Propose";

type Slot = Arc<Mutex<Option<pb::ProposeRequest>>>;

fn take(slot: &Slot) -> Option<pb::ProposeRequest> {
    slot.lock().take()
}

/// Sends an encoded proposal to `leader`, and waits for the outcome or until `cancel` completes.
pub(crate) async fn propose(
    peers: &Peers,
    leader: NodeId,
    proposal: Bytes,
    cancel: impl Future<Output = ()>,
) -> ProposeAttempt {
    let slot: Slot = Arc::new(Mutex::new(Some(pb::ProposeRequest { proposal })));
    tokio::select! {
        result = call(peers, leader, slot.clone()) => match result {
            Ok(reply) => return reply_to_attempt(reply),
            // The receiver rejected the request before appending anything.
            Err(status) if status.code() == Code::FailedPrecondition => return ProposeAttempt::NotLeader(None),
            Err(_) => {}
        },
        () = cancel => {}
    }
    if take(&slot).is_some() { ProposeAttempt::NotLeader(None) } else { ProposeAttempt::Unknown }
}

/// On the wire, a stream of one message is the same as a unary request.
async fn call(peers: &Peers, leader: NodeId, slot: Slot) -> Result<pb::ProposeReply, Status> {
    let channel = peers.channel_with_header(leader, ChannelClass::Raft);
    let mut client = tonic::client::Grpc::new(channel.ok_or_else(|| Status::unavailable("unknown address"))?)
        .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::PEER_MESSAGE_BYTES_MAX);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let request = Request::new(futures_util::stream::poll_fn(move |_| Poll::Ready(take(&slot))));
    let reply = client.client_streaming(request, PathAndQuery::from_static(PROPOSE), proto::Codec::default()).await?;
    Ok(reply.into_inner())
}

fn reply_to_attempt(reply: pb::ProposeReply) -> ProposeAttempt {
    use pb::propose_reply::Result as Wire;
    match reply.result {
        Some(Wire::Applied(pb::Applied { index, revision, outcome })) => match wire::decode_outcome(outcome) {
            Ok(outcome) => ProposeAttempt::Applied { index: Revision(index), revision: Revision(revision), outcome },
            Err(error) => {
                tracing::error!(code = "malformed_leader_response", %error, "leader returned a malformed outcome");
                ProposeAttempt::Unknown
            }
        },
        Some(Wire::NotLeader(node)) => ProposeAttempt::NotLeader((node != 0).then_some(NodeId(node))),
        Some(Wire::Busy(_)) => ProposeAttempt::Busy,
        Some(Wire::Unknown(_)) | None => ProposeAttempt::Unknown,
    }
}

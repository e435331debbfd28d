//! Sends snapshots to peers over a resumable stream.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use domain::NodeId;
use futures_util::{Stream, StreamExt as _};
use proto::raft as pb;
use runtime::clock;
use tonic::Status;

use super::peers::Client;
use crate::raft::types::{SnapshotMeta, Vote};
use crate::raft::wire;
use crate::state_machine::{SnapshotSource, SpoolFile, SpoolGuard, SpoolManager};

/// How long the peer may report no progress while it receives the snapshot or builds the state.
const STALL_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// How long to wait for the state hash comparison with the voters.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("snapshot: {error}"))
}

/// Sends this node's state to a peer, resuming an interrupted transfer. Returns the peer's vote, or `None` if the peer
/// requested the state for a repair.
pub(crate) async fn send(
    mut client: Client,
    target: NodeId,
    vote: Option<Vote>,
    meta: SnapshotMeta,
    spool: SnapshotSource,
) -> Result<Option<Vote>, Status> {
    let SnapshotSource::Local(spools) = spool else { return Err(internal("a received snapshot cannot be forwarded")) };
    let started = clock::now();
    // Probe the peer first. A spool written for an offline peer would block log purging.
    let probe = tokio::time::timeout(RESPONSE_TIMEOUT, client.offer_snapshot(pb::SnapshotHead::default())).await;
    match probe {
        Ok(Ok(_)) => {}
        Ok(Err(status)) if status.code() == tonic::Code::InvalidArgument => {}
        Ok(Err(status)) => return Err(status),
        Err(_) => return Err(Status::deadline_exceeded("the peer did not respond")),
    }
    let guard = acquire_spool(&spools, meta, target).await?;
    let file = guard.file.clone();
    let head = snapshot_header(vote.as_ref(), &file);
    let offer = tokio::time::timeout(RESPONSE_TIMEOUT, client.offer_snapshot(head.clone())).await;
    let offset = offer.map_err(|_| Status::deadline_exceeded("the snapshot offer timed out"))??.into_inner().offset;
    tracing::info!(peer = %target, bytes = file.bytes, offset, "snapshot transfer started");
    let chunks = chunks(spools.clone(), file.clone(), head, offset);
    let opening = tokio::time::timeout(RESPONSE_TIMEOUT, client.send_snapshot(chunks));
    let mut replies =
        opening.await.map_err(|_| Status::deadline_exceeded("the peer did not open the transfer"))??.into_inner();
    let vote = loop {
        let reply = tokio::time::timeout(STALL_TIMEOUT, replies.message()).await;
        let reply = reply.map_err(|_| Status::deadline_exceeded("the snapshot transfer stalled"))??;
        let reply = reply.ok_or_else(|| Status::unavailable("the peer closed the transfer before it completed"))?;
        let pb::SnapshotReply { vote, progress: _, done } = reply;
        if done {
            break vote;
        }
    };
    spools.finish(&file.path);
    tracing::info!(peer = %target, elapsed_ms = clock::elapsed_ms(started), "snapshot transferred and installed");
    Ok(vote.map(wire::vote_from_wire))
}

/// Returns a spool that is at least as new as `minimum`, once its state may be sent to the peer.
async fn acquire_spool(spools: &Arc<SpoolManager>, minimum: SnapshotMeta, to: NodeId) -> Result<SpoolGuard, Status> {
    let acquire = {
        let spools = spools.clone();
        move || spools.acquire(&minimum)
    };
    let guard = spools.file.threads.start(acquire).await.map_err(internal)?.map_err(internal)?;
    if !spools.file.wait_until_sendable(to, guard.file.index(), VERIFY_TIMEOUT).await {
        return Err(Status::unavailable("this node's state has not been verified with its peers"));
    }
    Ok(guard)
}

/// Streams a spool from `offset`, with the header in the first chunk. A read error ends the stream early.
fn chunks(
    spools: Arc<SpoolManager>,
    file: SpoolFile,
    head: pb::SnapshotHead,
    offset: u64,
) -> impl Stream<Item = pb::SnapshotChunk> + Send + 'static {
    futures_util::stream::unfold((Some(head), offset), move |(head, offset)| {
        let (file, spools) = (file.clone(), spools.clone());
        async move {
            let reading = spools.file.threads.start(move || file.read_chunk(offset).map(Bytes::from));
            let read = reading.await.ok()?;
            if let Err(error) = &read {
                tracing::warn!(code = "spooled_snapshot_unreadable", %error, "failed to read the snapshot file");
            }
            let data = read.ok()?;
            if data.is_empty() && head.is_none() {
                return None;
            }
            let next = offset + data.len() as u64;
            spools.traffic.sent_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
            Some((pb::SnapshotChunk { head, offset, data }, (None, next)))
        }
    })
}

/// Streams a full snapshot to a peer that cannot start because its state is unreadable.
pub(crate) async fn stream_state(
    spools: Arc<SpoolManager>,
    target: NodeId,
) -> Result<impl Stream<Item = Result<pb::SnapshotChunk, Status>> + Send + 'static, Status> {
    let guard = acquire_spool(&spools, SnapshotMeta::default(), target).await?;
    let (file, head) = (guard.file.clone(), snapshot_header(None, &guard.file));
    tracing::info!(peer = %target, bytes = head.bytes, "sending snapshot to a peer with an unreadable state");
    // Move the guard into the stream, so that the file outlives the download.
    Ok(chunks(spools, file, head, 0).map(move |chunk| {
        let _guard = &guard;
        Ok(chunk)
    }))
}

pub(crate) fn snapshot_header(vote: Option<&Vote>, file: &SpoolFile) -> pb::SnapshotHead {
    pb::SnapshotHead {
        vote: vote.map(wire::vote_to_wire),
        last: file.meta.last_log_id.as_ref().map(wire::log_id_to_wire),
        membership: Some(wire::stored_membership_to_wire(&file.meta.last_membership)),
        bytes: file.bytes,
        blake3: Bytes::copy_from_slice(&file.blake3),
    }
}

//! Sends snapshots to peers over a resumable stream.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use domain::NodeId;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _, stream};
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
/// How often a peer is told that its snapshot is still being written, which takes minutes for a large state.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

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
    probe(&mut client).await?;
    if vote.is_some() {
        spools.recipients.lock().insert(target);
    }
    let mut pending = PendingSpool::new(spools.clone(), meta, target);
    let guard = loop {
        match pending.wait().await? {
            Some(guard) => break guard,
            None => probe(&mut client).await?,
        }
    };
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

/// Checks with an empty offer that the peer can receive a snapshot.
async fn probe(client: &mut Client) -> Result<(), Status> {
    match tokio::time::timeout(RESPONSE_TIMEOUT, client.offer_snapshot(pb::SnapshotHead::default())).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) if status.code() == tonic::Code::InvalidArgument => Ok(()),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("the peer did not respond")),
    }
}

/// A spool that may still have to be written and verified.
struct PendingSpool {
    spools: Arc<SpoolManager>,
    acquiring: BoxFuture<'static, Result<SpoolGuard, Status>>,
}

impl PendingSpool {
    fn new(spools: Arc<SpoolManager>, minimum: SnapshotMeta, to: NodeId) -> Self {
        PendingSpool { acquiring: Box::pin(acquire_spool(spools.clone(), minimum, to)), spools }
    }

    /// Waits for the spool. Returns `None` after each interval in which it has grown, and must then be called again.
    async fn wait(&mut self) -> Result<Option<SpoolGuard>, Status> {
        let before = self.spools.traffic.spooled_rows.load(Ordering::Relaxed);
        loop {
            if let Ok(acquired) = tokio::time::timeout(KEEPALIVE_INTERVAL, &mut self.acquiring).await {
                return acquired.map(Some);
            }
            if self.spools.traffic.spooled_rows.load(Ordering::Relaxed) != before {
                return Ok(None);
            }
        }
    }
}

/// Returns a spool that is at least as new as `minimum`, once its state may be sent to the peer.
async fn acquire_spool(spools: Arc<SpoolManager>, minimum: SnapshotMeta, to: NodeId) -> Result<SpoolGuard, Status> {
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
    stream::unfold((Some(head), offset), move |(head, offset)| {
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

/// Streams a full snapshot to a peer that cannot start because its state is unreadable. Empty chunks precede it while
/// it is being written.
pub(crate) fn stream_state(
    spools: Arc<SpoolManager>,
    target: NodeId,
) -> impl Stream<Item = Result<pb::SnapshotChunk, Status>> + Send + 'static {
    stream_pending(PendingSpool::new(spools, SnapshotMeta::default(), target), target)
}

fn stream_pending(
    pending: PendingSpool,
    target: NodeId,
) -> impl Stream<Item = Result<pb::SnapshotChunk, Status>> + Send + 'static {
    let parts = stream::unfold(Some(pending), move |pending| async move {
        let mut pending = pending?;
        let waited = pending.wait().await;
        Some(match waited {
            Ok(None) => (stream::iter([Ok(pb::SnapshotChunk::default())]).boxed(), Some(pending)),
            Ok(Some(guard)) => (stream_spool(pending.spools, guard, target).boxed(), None),
            Err(status) => (stream::iter([Err(status)]).boxed(), None),
        })
    });
    parts.flatten()
}

fn stream_spool(
    spools: Arc<SpoolManager>,
    guard: SpoolGuard,
    target: NodeId,
) -> impl Stream<Item = Result<pb::SnapshotChunk, Status>> + Send + 'static {
    let (file, head) = (guard.file.clone(), snapshot_header(None, &guard.file));
    tracing::info!(peer = %target, bytes = head.bytes, "sending snapshot to a peer with an unreadable state");
    // Move the guard into the stream, so that the file outlives the download.
    chunks(spools, file, head, 0).map(move |chunk| {
        let _guard = &guard;
        Ok(chunk)
    })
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

#[cfg(test)]
mod tests {
    use domain::{MemberId, StoreId};
    use futures_util::FutureExt as _;
    use kv::database::Database;

    use super::*;
    use crate::state_machine::{StateFile, TABLES};

    #[tokio::test(start_paused = true)]
    async fn waiting_peer_gets_keepalives_only_while_the_spool_grows() {
        let dir = tempfile::tempdir().unwrap();
        let ids = (NodeId(1), MemberId(1), StoreId([1; 16]));
        let database = Database::in_memory(TABLES).unwrap();
        let file = StateFile::new(dir.path().join("state.redb"), 0, database, ids, Vec::new()).unwrap();
        let spools = Arc::new(SpoolManager::new(Arc::new(file), dir.path().to_owned()));
        let pending = PendingSpool { spools: spools.clone(), acquiring: std::future::pending().boxed() };
        let mut chunks = stream_pending(pending, NodeId(2)).boxed();
        let wait = 3 * KEEPALIVE_INTERVAL;
        assert!(tokio::time::timeout(wait, chunks.next()).await.is_err(), "a stalled disk sends nothing");
        spools.traffic.spooled_rows.fetch_add(1, Ordering::Relaxed);
        let keepalive = tokio::time::timeout(wait, chunks.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(keepalive, pb::SnapshotChunk::default());
    }
}

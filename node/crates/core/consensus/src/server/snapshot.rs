//! Receives snapshots over a resumable stream and installs them. Also serves snapshot requests from peers with a
//! corrupt state.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::NodeId;
use domain::injected::{Bug, is_active};
use futures_util::Stream;
use openraft::async_runtime::watch::WatchReceiver;
use proto::raft as pb;
use runtime::{TaskKind, clock, random};
use tokio::sync::{TryLockError, oneshot};
use tonic::Status;

use crate::model::ChannelClass;
use crate::network::snapshots::{self, internal};
use crate::raft::types::{SnapshotMeta, Vote};
use crate::raft::wire;
use crate::raft_node::RaftNode;
use crate::repair;
use crate::state_machine::{self, SnapshotSource, SpoolManager, TempStateFile};

const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// How often progress is reported to the sender.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

fn already_receiving(_: TryLockError) -> Status {
    Status::unavailable("another snapshot is being received")
}

struct DownloadFiles {
    part: PathBuf,
    hash_file: PathBuf,
}

impl DownloadFiles {
    /// Returns the offset at which to resume this snapshot. Discards a partial download of any other snapshot.
    /// Blocking.
    fn resume_offset(&self, dir: &Path, head: &pb::SnapshotHead) -> io::Result<u64> {
        fs::create_dir_all(dir)?;
        if fs::read(&self.hash_file).unwrap_or_default() == head.blake3.as_ref() {
            let length = fs::metadata(&self.part).map_or(0, |metadata| metadata.len());
            if length <= head.bytes {
                return Ok(length);
            }
        }
        fs::write(&self.part, b"")?;
        fs::write(&self.hash_file, &head.blake3)?;
        Ok(0)
    }
}

/// The paths of the partial download and of the hash that identifies it.
fn download_files(raft_node: &RaftNode) -> DownloadFiles {
    let dir = &raft_node.spools.dir;
    DownloadFiles { part: dir.join("incoming.part"), hash_file: dir.join("incoming.blake3") }
}

/// Returns how many bytes of the offered snapshot this node already has.
pub(crate) async fn handle_offer(raft_node: &RaftNode, head: pb::SnapshotHead) -> Result<u64, Status> {
    check_sender(raft_node, &head).await?;
    let _guard = raft_node.spools.receive_lock.try_lock().map_err(already_receiving)?;
    if head.blake3.is_empty() {
        // The sender repeats this probe while it writes the snapshot.
        raft_node.spools.traffic.progress.fetch_add(1, Ordering::Relaxed);
        return Err(Status::invalid_argument("the snapshot offer has no hash"));
    }
    if is_applied(raft_node, &head) {
        return Ok(head.bytes);
    }
    let (dir, files) = (raft_node.spools.dir.to_path_buf(), download_files(raft_node));
    let find_offset = move || files.resume_offset(&dir, &head);
    raft_node.state_file.threads.start(find_offset).await.map_err(internal)?.map_err(internal)
}

/// Refuses a snapshot that would overwrite the only copy of committed entries.
async fn check_sender(raft_node: &RaftNode, head: &pb::SnapshotHead) -> Result<(), Status> {
    let guard = &raft_node.rollback_guard;
    guard.wait_for_first_poll().await;
    let is_allowed = match head.vote.map(wire::vote_from_wire) {
        Some(vote) => guard.should_follow(vote.leader_id, head.last.map(wire::log_id_from_wire)),
        None => raft_node.outdated().is_none_or(|outdated| outdated.can_catch_up()),
    };
    if is_allowed { Ok(()) } else { Err(super::outdated()) }
}

/// True if a leader's snapshot is already applied. This happens when an install finishes after the leader timed out.
fn is_applied(raft_node: &RaftNode, head: &pb::SnapshotHead) -> bool {
    let last = head.last.as_ref().map_or(0, |last| last.index);
    head.vote.is_some() && last > 0 && last <= raft_node.applied().0
}

/// Progress reports for the sender, followed by the result.
pub(crate) type Replies = Pin<Box<dyn Stream<Item = Result<pb::SnapshotReply, Status>> + Send>>;

/// Receives the rest of an offered snapshot, builds the state file and installs it.
///
/// The work runs in its own task. If the sender disconnects, openraft never sees a half-built file, and a complete
/// snapshot is still installed.
pub(crate) fn receive(raft_node: &RaftNode, chunks: tonic::Streaming<pb::SnapshotChunk>) -> Result<Replies, Status> {
    let guard = raft_node.spools.receive_lock.clone().try_lock_owned().map_err(already_receiving)?;
    let (done, installed) = oneshot::channel();
    let owner = raft_node.clone();
    raft_node.tasks.spawn(TaskKind::Transfer, "snapshot-install", async move {
        let result = receive_and_install(&owner, chunks).await;
        drop(guard);
        // The sender may have disconnected.
        drop(done.send(result));
    });
    Ok(Box::pin(replies(raft_node.spools.clone(), installed)))
}

/// Starts sending a snapshot to a peer with a corrupt state. Returns the reason for refusing, or an empty string.
pub(crate) fn handle_state_request(raft_node: &RaftNode, node: NodeId) -> String {
    if !raft_node.state_file.is_healthy() {
        return "this node's state is corrupt or differs from a peer's".to_owned();
    }
    let Some(client) = raft_node.peers.client(node, ChannelClass::Bulk) else {
        return "the requesting node's address is unknown".to_owned();
    };
    let spools = raft_node.spools.clone();
    raft_node.tasks.spawn(TaskKind::Transfer, "snapshot-send", async move {
        let sent = snapshots::send(client, node, None, SnapshotMeta::default(), SnapshotSource::Local(spools)).await;
        if let Err(error) = sent {
            tracing::info!(peer = %node, %error, "failed to send the requested snapshot");
        }
    });
    String::new()
}

pub(crate) type ChunkStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotChunk, Status>> + Send>>;

/// Streams a snapshot to a peer that cannot start because its state is unreadable.
pub(crate) fn stream_state(raft_node: &RaftNode, node: NodeId) -> Result<ChunkStream, Status> {
    if !raft_node.state_file.is_healthy() {
        return Err(Status::unavailable("this node's state is corrupt or differs from a peer's"));
    }
    Ok(Box::pin(snapshots::stream_state(raft_node.spools.clone(), node)))
}

/// Reports progress whenever it changes, and finally the result.
fn replies(
    spools: Arc<SpoolManager>,
    installed: oneshot::Receiver<Result<Option<Vote>, Status>>,
) -> impl Stream<Item = Result<pb::SnapshotReply, Status>> + Send {
    futures_util::stream::unfold(Some((installed, 0)), move |state| {
        let spools = spools.clone();
        async move {
            let (mut installed, reported) = state?;
            loop {
                if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut installed).await {
                    let result = result.unwrap_or_else(|_| Err(Status::unavailable("this node is stopping")));
                    let vote = |vote: Option<Vote>| vote.as_ref().map(wire::vote_to_wire);
                    let last = result.map(|local| pb::SnapshotReply { vote: vote(local), progress: 0, done: true });
                    return Some((last, None));
                }
                let progress = spools.traffic.progress.load(Ordering::Relaxed);
                if progress != reported {
                    let reply = pb::SnapshotReply { vote: None, progress, done: false };
                    return Some((Ok(reply), Some((installed, progress))));
                }
            }
        }
    })
}

async fn receive_and_install(
    raft_node: &RaftNode,
    mut chunks: tonic::Streaming<pb::SnapshotChunk>,
) -> Result<Option<Vote>, Status> {
    let first = next_chunk(&mut chunks).await?.ok_or_else(|| Status::invalid_argument("the stream is empty"))?;
    let head = first.head.clone().ok_or_else(|| Status::invalid_argument("the first chunk has no snapshot header"))?;
    if is_applied(raft_node, &head) {
        return Ok(Some(raft_node.raft.metrics().borrow_watched().vote));
    }
    download(raft_node, &head, first, &mut chunks).await?;
    check_sender(raft_node, &head).await?;
    install(raft_node, head).await
}

async fn install(raft_node: &RaftNode, head: pb::SnapshotHead) -> Result<Option<Vote>, Status> {
    let started = clock::now();
    let pb::SnapshotHead { vote, last, membership, bytes, blake3 } = head;
    let membership = membership.ok_or_else(|| Status::invalid_argument("membership is missing"))?;
    let meta = SnapshotMeta {
        last_log_id: last.map(wire::log_id_from_wire),
        last_membership: wire::stored_membership_from_wire(membership)?,
    };
    let blake3: [u8; 32] = blake3.as_ref().try_into().map_err(|_| Status::invalid_argument("hash is not 32 bytes"))?;
    let files = download_files(raft_node);
    // Use a unique name, because openraft may still hold the path from an earlier attempt.
    let name = domain::digest::encode_hex(&random::bytes::<8>());
    let target = raft_node.spools.dir.join(format!("{name}.state"));
    // Dropped after openraft responds. By then the file is either installed or no longer needed.
    let _cleanup = TempStateFile(target.clone());
    let built = {
        let (part, target, spools) = (files.part.clone(), target.clone(), raft_node.spools.clone());
        let building = move || {
            let built = state_machine::build_state_file(&part, u64::MAX, blake3, &target, &spools.traffic.progress);
            // Keep the download after a disk error, so that a retry can reuse it. Invalid data must be downloaded
            // again.
            if built.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::InvalidData) {
                drop(fs::remove_file(&files.hash_file));
                drop(fs::remove_file(&files.part));
            }
            built
        };
        raft_node.state_file.threads.start(building).await.map_err(internal)?
    };
    if let Err(error) = built {
        tracing::warn!(
            code = "received_snapshot_unusable",
            %error,
            "failed to build the state from the received snapshot"
        );
        return Err(internal(error));
    }
    tracing::info!(bytes, elapsed_ms = clock::elapsed_ms(started), "snapshot received and verified");
    let Some(vote) = vote.map(wire::vote_from_wire) else {
        repair::replace(raft_node, &target).await.map_err(internal)?;
        return Ok(None);
    };
    let meta = if is_active(Bug::KeepOldVoters) {
        let last_membership = (*raft_node.raft.metrics().borrow_watched().membership_config).clone();
        SnapshotMeta { last_membership, ..meta }
    } else {
        meta
    };
    let snapshot = openraft::storage::Snapshot { meta, snapshot: SnapshotSource::Received(target) };
    let response = raft_node.raft.install_full_snapshot(vote, snapshot).await.map_err(internal)?;
    Ok(Some(response.vote))
}

/// Returns the next chunk, or `None` at the end of the stream.
async fn next_chunk(chunks: &mut tonic::Streaming<pb::SnapshotChunk>) -> Result<Option<pb::SnapshotChunk>, Status> {
    let next = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
    next.map_err(|_| Status::deadline_exceeded("timed out waiting for the next snapshot chunk"))?
}

/// Appends `first` and all remaining chunks to the partial download.
async fn download(
    raft_node: &RaftNode,
    head: &pb::SnapshotHead,
    first: pb::SnapshotChunk,
    chunks: &mut tonic::Streaming<pb::SnapshotChunk>,
) -> Result<(), Status> {
    let path = download_files(raft_node).part;
    let threads = &raft_node.state_file.threads;
    let open = move || -> io::Result<_> {
        let part = fs::File::options().append(true).open(path)?;
        let length = part.metadata()?.len();
        Ok((Arc::new(part), length))
    };
    let (part, mut length) = threads.start(open).await.map_err(internal)?.map_err(internal)?;
    let traffic = &raft_node.spools.traffic;
    traffic.resumed_bytes.fetch_add(length, Ordering::Relaxed);
    let mut chunk = Some(first);
    while let Some(pb::SnapshotChunk { head: _, offset, data }) = chunk {
        if offset != length {
            return Err(Status::aborted(format!("chunk starts at offset {offset}, expected {length}")));
        }
        let (part, bytes) = (part.clone(), data.len() as u64);
        threads.start(move || (&*part).write_all(&data)).await.map_err(internal)?.map_err(internal)?;
        length += bytes;
        traffic.received_bytes.fetch_add(bytes, Ordering::Relaxed);
        traffic.progress.fetch_add(bytes, Ordering::Relaxed);
        chunk = next_chunk(chunks).await?;
    }
    if length == head.bytes { Ok(()) } else { Err(Status::data_loss("the snapshot is truncated")) }
}

#[cfg(test)]
mod tests;

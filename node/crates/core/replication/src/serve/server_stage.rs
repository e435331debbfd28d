//! Receives the bytes of an upload that is running in another member. `eager` is the sending side.

use std::sync::Arc;
use std::time::Duration;

use domain::Digest;
use proto::blobs::stage_request::Part;
use proto::blobs::{StageReply, StageRequest};
use runtime::{TaskKind, clock};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{ServeState, unavailable};
use crate::fetch::staged_replicas::{self, SharedReplica};
use crate::model::config::EAGER_IDLE_MAX;
use crate::peers::wire;

const QUEUED_REPLIES: usize = 16;
/// How long a replica is kept after its stream has ended. This node may apply the blob's record later than the sender.
const LINGER: Duration = Duration::from_secs(5);
const LINGER_POLL: Duration = Duration::from_millis(100);

type Replies = mpsc::Sender<Result<StageReply, Status>>;

/// Starts to stage a stream, and returns its replies.
pub(super) async fn begin(
    shared: &Arc<ServeState>,
    parts: Streaming<StageRequest>,
) -> Result<ReceiverStream<Result<StageReply, Status>>, Status> {
    let slot = shared.stage_slots.clone().try_acquire_owned();
    let slot = slot.map_err(|_| Status::resource_exhausted("too many uploads are being replicated to this node"))?;
    let replica = shared.context.blobs.stage_replica().await.map_err(unavailable)?;
    let (replies, stream) = mpsc::channel(QUEUED_REPLIES);
    let mut receiver = Receiver { shared: shared.clone(), replica: Arc::new(Some(replica).into()), digest: None };
    let stopping = shared.context.tasks.token();
    shared.context.tasks.spawn(TaskKind::Transfer, "stage replica", async move {
        let work = async {
            if let Err(status) = receiver.receive(parts, &replies).await {
                drop(replies.try_send(Err(status)));
            }
            drop(replies);
            receiver.linger().await;
        };
        stopping.run_until_cancelled(work).await;
        drop(slot);
    });
    Ok(ReceiverStream::new(stream))
}

struct Receiver {
    shared: Arc<ServeState>,
    replica: SharedReplica,
    digest: Option<Digest>,
}

impl Receiver {
    async fn receive(&mut self, mut parts: Streaming<StageRequest>, replies: &Replies) -> Result<(), Status> {
        let timed_out = |_| Status::deadline_exceeded("timed out waiting for the sender");
        let done = StageReply { staged_bytes: 0, done: true };
        let mut staged_bytes = 0;
        while let Some(request) = timeout(EAGER_IDLE_MAX * 2, parts.message()).await.map_err(timed_out)?? {
            let reply = match request.part {
                Some(Part::Data(data)) => self.append(data).await?.unwrap_or(done),
                Some(Part::Digest(raw)) => {
                    let digest = wire::digest(&raw).map_err(|error| Status::invalid_argument(error.to_string()))?;
                    // A reply without new bytes acknowledges the digest.
                    if self.offer(digest) { StageReply { staged_bytes, done: false } } else { done }
                }
                None => return Err(Status::invalid_argument("unknown part")),
            };
            staged_bytes = reply.staged_bytes;
            let is_sent = timeout(EAGER_IDLE_MAX, replies.send(Ok(reply))).await.map_err(timed_out)?.is_ok();
            if reply.done || !is_sent {
                break;
            }
        }
        Ok(())
    }

    /// Returns `None` if a fetch has taken the replica over.
    async fn append(&self, data: bytes::Bytes) -> Result<Option<StageReply>, Status> {
        let mut shared = self.replica.lock().await;
        // Move the replica out of the mutex, so that a failed or cancelled write drops and deletes it.
        let Some(mut replica) = shared.take() else { return Ok(None) };
        let staged_bytes = replica.append(data).await.map_err(unavailable)?;
        *shared = Some(replica);
        Ok(Some(StageReply { staged_bytes, done: false }))
    }

    /// Offers the replica to fetches of `digest`. False if this member has the blob already.
    fn offer(&mut self, digest: Digest) -> bool {
        if self.shared.health.blob_info(&digest).is_ok_and(|(info, _)| info.is_local()) {
            return false;
        }
        self.digest = Some(digest);
        self.shared.fetcher.replicas.offer(digest, &self.replica);
        true
    }

    /// Keeps the bytes if the blob turns out to be wanted here. Otherwise the upload failed, and they are deleted.
    async fn linger(&self) {
        let Some(digest) = self.digest else { return };
        let started = clock::now();
        while started.elapsed() < LINGER && self.replica.lock().await.is_some() {
            if self.shared.health.blob_info(&digest).is_ok_and(|(info, _)| info.is_wanted()) {
                self.shared.fetcher.head_starts.insert(digest);
                return staged_replicas::keep_for_resume(&self.replica, digest).await;
            }
            tokio::time::sleep(LINGER_POLL).await;
        }
    }
}

//! Receives the bytes of an upload that is running in another member. `eager` is the sending side.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{CHECKPOINT_BYTES, SessionKey, StagedReplica};
use bytes::Bytes;
use domain::{Algorithm, Digest, NodeId};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use link::{CallKind, Priority};
use prost::Message as _;
use proto::blobs::stage_request::Part;
use proto::blobs::{ReadRequest, StageKind, StageOptions, StageReply, StageRequest};
use runtime::{TaskKind, clock};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{ServeState, unavailable};
use crate::context::OpenUpload;
use crate::fetch::pushed::refusal_reason;
use crate::fetch::staged_replicas::SharedReplica;
use crate::model::config::{EAGER_IDLE_MAX, STAGE_OPTIONS_KEY, STAGED_BYTES_KEY};
use crate::peers::{network, wire};

const QUEUED_REPLIES: usize = 16;
/// How long a replica is kept after its stream has ended. This node may apply the blob's record later than the sender.
const LINGER: Duration = Duration::from_secs(5);
const LINGER_POLL: Duration = Duration::from_millis(100);
/// The pause before a failed read from the previous region is repeated.
const REREAD_PAUSE: Duration = Duration::from_millis(250);
/// The most space that a stream leaves to local pushes. With a bucket, it holds only a window of its blob.
const SPARE_BYTES_MAX: u64 = 1024 * 1024 * 1024;
const SPARE_BYTES_MAX_WITH_BUCKET: u64 = 8 * 1024 * 1024;

type Replies = mpsc::Sender<Result<StageReply, Status>>;

/// Starts to stage a stream, and returns its replies.
pub(super) async fn begin(
    shared: &Arc<ServeState>,
    request: Request<Streaming<StageRequest>>,
) -> Result<Response<ReceiverStream<Result<StageReply, Status>>>, Status> {
    let options = request.metadata().get_bin(STAGE_OPTIONS_KEY).and_then(|value| value.to_bytes().ok());
    let options = options.and_then(|bytes| StageOptions::decode(bytes).ok());
    let options = options.ok_or_else(|| Status::invalid_argument("the stage options are missing or malformed"))?;
    let slot = take_slot(shared, options.kind())?;
    let mut receiver = Receiver::open(shared, &options).await?;
    let (replies, stream) = mpsc::channel(QUEUED_REPLIES);
    let mut response = Response::new(ReceiverStream::new(stream));
    response.metadata_mut().insert(STAGED_BYTES_KEY, receiver.staged_bytes().into());
    let stopping = shared.context.tasks.token();
    shared.context.tasks.spawn(TaskKind::Transfer, "stage replica", async move {
        let work = async {
            if let Err(status) = receiver.receive(request.into_inner(), &replies).await {
                drop(replies.try_send(Err(status)));
            }
            drop(replies);
            receiver.linger().await;
        };
        stopping.run_until_cancelled(work).await;
        drop(slot);
    });
    Ok(response)
}

/// Background streams never take a slot that an awaited stream, or a request to discard an upload, could need.
fn take_slot(shared: &ServeState, kind: StageKind) -> Result<OwnedSemaphorePermit, Status> {
    let reserved = (kind != StageKind::Relayed).then_some(&shared.awaited_slots);
    let mut pools = reserved.into_iter().chain([&shared.background_slots]);
    let slot = pools.find_map(|pool| pool.clone().try_acquire_owned().ok());
    slot.ok_or_else(|| Status::resource_exhausted("too many uploads are being replicated to this node"))
}

struct Receiver {
    shared: Arc<ServeState>,
    replica: Arc<SharedReplica>,
    session: SessionKey,
    is_stand_in: bool,
    digest: Option<Digest>,
    /// Lets the next region read the bytes.
    _relayed: Arc<OpenUpload>,
}

fn replaced() -> Status {
    Status::aborted("another stream has taken the upload over, or a local upload needs its space")
}

/// Streaming only saves time, so a stream leaves half of its size free for local pushes, and evicts nothing. If it does
/// not fit, its bytes are deleted, and a fetch tries again once the blob is recorded.
fn keep_if_fits(blobs: &blobs::Handle, staged: StagedReplica, size_min: u64) -> Result<StagedReplica, Status> {
    let needed = if blobs.is_on_disk() {
        size_min.saturating_sub(staged.length()).saturating_add(SPARE_BYTES_MAX.min(size_min / 2))
    } else {
        SPARE_BYTES_MAX_WITH_BUCKET.min(size_min / 2)
    };
    if needed <= blobs.space().headroom() {
        return Ok(staged);
    }
    staged.discard();
    Err(Status::resource_exhausted("this node keeps the rest of its disk for local pushes"))
}

impl Receiver {
    async fn open(shared: &Arc<ServeState>, options: &StageOptions) -> Result<Receiver, Status> {
        let session = options.session[..].try_into().map(SessionKey);
        let session = session.map_err(|_| Status::invalid_argument("the session key does not have 16 bytes"))?;
        let kind = options.kind();
        let fetcher = &shared.fetcher;
        if kind == StageKind::Relayed
            && let Some(reason) = refusal_reason(fetcher, true)
        {
            return Err(Status::failed_precondition(format!("this node refuses the upload because {reason}")));
        }
        let is_awaited = (kind == StageKind::Required).into();
        let replica = Arc::new(SharedReplica { is_awaited, ..SharedReplica::default() });
        let mut data = replica.data.lock().await;
        let mut previous = fetcher.replicas.replace(session, &replica).await;
        previous.take_if(|_| options.resume_max == 0).into_iter().for_each(StagedReplica::discard);
        let algorithm = Algorithm::parse(&options.algorithm).unwrap_or(Algorithm::Sha256);
        let staged = match previous.filter(|previous| previous.length() <= options.resume_max) {
            Some(previous) => previous,
            None => {
                shared.context.blobs.stage_replica(session, algorithm, options.resume_max).await.map_err(unavailable)?
            }
        };
        let size_min = options.size.unwrap_or(options.size_min);
        let mut staged = keep_if_fits(&shared.context.blobs, staged, size_min)?;
        if let Some(size) = options.size {
            staged.admit(size).await.map_err(unavailable)?;
        }
        replica.length.store(staged.length(), Ordering::Relaxed);
        let _relayed = Arc::new(OpenUpload { file: staged.reader(), repository: options.repository.clone() });
        shared.context.open_uploads.insert(session, &_relayed);
        *data = Some(staged);
        drop(data);
        Ok(Receiver { shared: shared.clone(), replica, session, is_stand_in: options.stand_in, digest: None, _relayed })
    }

    fn staged_bytes(&self) -> u64 {
        self.replica.length.load(Ordering::Relaxed)
    }

    async fn receive(&mut self, mut parts: Streaming<StageRequest>, replies: &Replies) -> Result<(), Status> {
        let timed_out = |_| Status::deadline_exceeded("timed out waiting for the sender");
        let mut source = None;
        let mut relayed = stream::pending().boxed();
        loop {
            let part = tokio::select! {
                biased;
                () = self.replica.replaced.cancelled() => return Err(replaced()),
                request = timeout(EAGER_IDLE_MAX * 2, parts.message()) => match request.map_err(timed_out)?? {
                    Some(request) => request.part,
                    None => return Ok(()),
                },
                data = relayed.next() => data.map(Part::Data),
            };
            let needs_more = match part {
                Some(Part::Data(data)) if data.is_empty() => true,
                Some(Part::Data(data)) => self.append(data).await?,
                // A reply without new bytes acknowledges the digest.
                Some(Part::Digest(raw)) => {
                    self.offer(wire::digest(&raw).map_err(|error| Status::invalid_argument(error.to_string()))?)
                }
                Some(Part::Source(next)) => {
                    self.replica.is_awaited.store(next.is_awaited, Ordering::Relaxed);
                    if source.replace(next.node) != Some(next.node) {
                        relayed = self.read_from(NodeId(next.node));
                    }
                    continue;
                }
                None => return Err(Status::invalid_argument("unknown part")),
            };
            let reply = StageReply { staged_bytes: self.staged_bytes(), done: !needs_more };
            let is_sent = timeout(EAGER_IDLE_MAX, replies.send(Ok(reply))).await.map_err(timed_out)?.is_ok();
            if reply.done || !is_sent {
                return Ok(());
            }
        }
    }

    /// Returns false if a fetch has taken the replica over.
    async fn append(&mut self, data: Bytes) -> Result<bool, Status> {
        let mut shared = self.replica.data.lock().await;
        // Move the replica out of the mutex, so that a failed or cancelled write drops it.
        let Some(replica) = shared.take() else {
            return if self.replica.replaced.is_cancelled() { Err(replaced()) } else { Ok(false) };
        };
        let mut replica = keep_if_fits(&self.shared.context.blobs, replica, self.staged_bytes() + data.len() as u64)?;
        self.replica.length.store(replica.append(data).await.map_err(unavailable)?, Ordering::Relaxed);
        *shared = Some(replica);
        Ok(true)
    }

    /// Offers the replica to fetches of `digest`. False if this member has the blob already.
    fn offer(&mut self, digest: Digest) -> bool {
        self.digest = Some(digest);
        let is_local = self.shared.health.blob_info(&digest).is_ok_and(|(info, _)| info.is_local());
        if !is_local {
            self.shared.fetcher.replicas.offer(digest, &self.replica);
            self.shared.fetcher.stand_in(self.is_stand_in.then_some(digest).as_slice());
        }
        !is_local
    }

    /// Waits for the blob's record or for another stream. After that, only what a checkpoint covers is kept.
    async fn linger(&self) {
        self.replica.is_awaited.store(false, Ordering::Relaxed);
        self.replica.has_ended.store(true, Ordering::Relaxed);
        let deadline = clock::now() + LINGER;
        let may_continue = self.digest.is_some() || self.staged_bytes() >= CHECKPOINT_BYTES;
        while may_continue && clock::now() < deadline && self.replica.data.lock().await.is_some() {
            match self.digest.and_then(|digest| Some((digest, self.shared.health.blob_info(&digest).ok()?.0))) {
                Some((_, info)) if info.is_local() => {
                    self.replica.data.lock().await.take().into_iter().for_each(StagedReplica::discard)
                }
                Some((digest, info)) if info.is_wanted() => {
                    self.shared.fetcher.head_starts.insert(digest);
                    self.replica.keep_for(digest).await;
                }
                _ => tokio::time::sleep(LINGER_POLL).await,
            }
        }
    }

    /// The rest of the upload, from the previous region of the chain. Failed reads are repeated without a deadline of
    /// their own: the origin watches the progress, and names another source or ends its call.
    fn read_from(&self, source: NodeId) -> BoxStream<'static, Bytes> {
        let (queue, pieces) = mpsc::channel(1);
        let (shared, replica) = (self.shared.clone(), self.replica.clone());
        let upload = Bytes::copy_from_slice(&self.session.0);
        let mut request = ReadRequest { upload, start: self.staged_bytes(), ..ReadRequest::default() };
        let reading = async move {
            loop {
                if read_range(&shared, &replica, source, &mut request, &queue).await.is_none() {
                    tokio::time::sleep(REREAD_PAUSE).await;
                }
            }
        };
        stream::select(ReceiverStream::new(pieces), stream::once(reading)).boxed()
    }
}

/// Reads as much as the bandwidth limit allows now, and advances `request`. `None` if the read ends early.
async fn read_range(
    shared: &ServeState,
    replica: &SharedReplica,
    source: NodeId,
    request: &mut ReadRequest,
    queue: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let is_urgent = || replica.is_awaited.load(Ordering::Relaxed) || replica.is_urgent.load(Ordering::Relaxed);
    let limiter = &shared.fetcher.rate_limiter;
    let length = if is_urgent() { u64::MAX } else { limiter.request_bytes_max() };
    // The upload may end before the range does, so its bytes are charged as they arrive.
    let start_at = limiter.reserve(0);
    while clock::now() < start_at && !is_urgent() {
        tokio::time::sleep(LINGER_POLL).await;
    }
    request.end = request.start.saturating_add(length);
    let transfer =
        network::transfer(&shared.context, source, CallKind::Download, Priority::urgent_if(is_urgent())).ok()?;
    let mut replies = network::transfer_client(&transfer).read(request.clone()).await.ok()?.into_inner();
    while request.start < request.end {
        let wire::Part::Data(data) = replies.message().await.ok()??.try_into().ok()? else { return None };
        request.start += data.len() as u64;
        if !is_urgent() {
            limiter.reserve(data.len() as u64);
        }
        transfer.set_priority(Priority::urgent_if(is_urgent()));
        queue.send(data).await.ok()?;
    }
    Some(())
}

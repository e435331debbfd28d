//! Replicates a blob while it is being uploaded, along the relay chain of all regions in its placement. The client
//! waits only for those that its durability needs.
//!
//! The request body is paused while the receivers are behind. A client's response timer does not run while it sends, so
//! the wait for a slow link is moved to where it cannot time out. This only saves time: a receiver verifies the staged
//! bytes against the blob's record, and fetches whatever is missing or wrong. `push` starts that step early.

mod chain;
mod push;
mod sender;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ByteStream, CHECKPOINT_BYTES, CommittedBlob, SessionKey, TenantId};
use boxed::boxed;
use domain::fair_share::FairSharePool;
use domain::{Algorithm, Digest, NodeId, RepositoryName};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use runtime::{TaskKind, clock};
use tokio::sync::watch;

use self::chain::Chain;
use self::push::Pusher;
pub use self::push::RunningPush;
use self::sender::{Input, Sender, Totals};
use crate::context::{Context, OpenUpload};
use crate::model::config::CHUNK_BYTES;
use crate::model::metadata::Peer;
use crate::model::time_budget::TimeBudget;

/// A pause is checked again this often, because what it waits for also depends on the time.
const PAUSE_STEP: Duration = Duration::from_millis(250);
/// Uploads that are streamed at once. Each costs a file descriptor, timers and a stream's buffers. Other members fetch
/// further uploads once they are recorded. The last slots are reserved for tenants that hold few.
const STREAMED_UPLOADS_MAX: usize = 128;

/// The upload sessions of this node that are being replicated. Cheap to clone.
#[derive(Clone)]
pub struct EagerUploads {
    context: Context,
    running: Arc<Mutex<HashMap<SessionKey, Arc<Sender>>>>,
    pub(crate) slots: Arc<Mutex<FairSharePool<TenantId>>>,
    pusher: Pusher,
    totals: Arc<Totals>,
}

/// One request that adds bytes to an upload session.
#[derive(Clone, Debug)]
pub struct UploadRequest {
    pub session: SessionKey,
    /// The repository's policy determines the receivers.
    pub repository: RepositoryName,
    /// The session's length before this request.
    pub offset: u64,
    /// Length of the request's body, if it was announced.
    pub length: Option<u64>,
    /// The digest that a closing request claims.
    pub digest: Option<Digest>,
    pub budget: TimeBudget,
}

impl EagerUploads {
    pub(crate) fn new(context: Context) -> Self {
        EagerUploads {
            pusher: Pusher::new(context.clone()),
            context,
            running: Arc::default(),
            totals: Arc::default(),
            slots: Arc::new(Mutex::new(FairSharePool::new(STREAMED_UPLOADS_MAX))),
        }
    }

    /// Begins or continues to replicate a session. Requests of one session must not overlap.
    #[boxed]
    pub async fn begin(&self, request: UploadRequest) -> EagerUpload {
        let mut throttle =
            Throttle { uploads: self.clone(), length: request.offset, request, sender: None, is_disabled: false };
        throttle.publish().await;
        EagerUpload(Arc::new(throttle.into()))
    }

    /// Asks other members to store a completed upload as soon as its record is in their logs. Never waits.
    pub fn push(&self, session: SessionKey, repository: &RepositoryName, blob: CommittedBlob) -> RunningPush {
        let sender = self.running.lock().get(&session).cloned();
        let staged_at = sender.map(|sender| sender.chain.borrow().with_length(blob.size));
        self.pusher.start(repository, blob, staged_at.unwrap_or_default())
    }

    /// Lets the chain of a recorded upload run until its last region has the bytes.
    pub fn finish(&self, session: SessionKey) {
        if let Some(sender) = self.running.lock().remove(&session) {
            let length = sender.input.borrow().length;
            sender.chain.send_modify(|chain| chain.record_size(length));
        }
    }

    /// Stops replicating a session that has moved, or whose last request failed and may be repeated with other bytes.
    pub fn end(&self, session: SessionKey) {
        if let Some(sender) = self.running.lock().remove(&session) {
            sender.stop.cancel();
        }
    }

    /// Like [`EagerUploads::end`], for a session whose `length` bytes are gone. The receivers delete theirs too.
    pub fn discard(&self, session: SessionKey, length: u64) {
        let streamed = self.running.lock().get(&session).map_or(0, |sender| sender.input.borrow().length);
        self.end(session);
        if length.max(streamed) >= CHECKPOINT_BYTES {
            let nodes = self.context.nodes();
            let others = nodes.iter().map(|peer| peer.node).filter(|node| *node != self.context.cluster.node());
            sender::discard_at(&self.context, session, others);
        }
    }

    /// Releases the tenant's slot when the sender ends.
    fn spawn(&self, sender: Arc<Sender>, resume_max: u64, tenant: TenantId) {
        self.running.lock().insert(sender.session, sender.clone());
        let uploads = self.clone();
        self.context.tasks.spawn(TaskKind::Transfer, "replicate upload", async move {
            sender.stop.run_until_cancelled(sender.clone().run(resume_max)).await;
            sender.stop.cancel();
            uploads.running.lock().retain(|_, sender| !sender.stop.is_cancelled());
            uploads.slots.lock().release(&tenant);
        });
    }
}

/// One request's handle to the replication of its upload.
pub struct EagerUpload(Arc<tokio::sync::Mutex<Throttle>>);

impl EagerUpload {
    /// Returns the same body, paused while the receivers are behind.
    pub fn throttle<E: Send + 'static>(&self, body: ByteStream<E>) -> ByteStream<E> {
        let paused = stream::unfold((body, self.0.clone(), 0), |(mut body, throttle, delivered)| async move {
            // The pause comes after a chunk is delivered: holding one would make the connection allocate another
            // buffer.
            if delivered > 0 {
                throttle.lock().await.admit(delivered).await;
            }
            let chunk = body.next().await?;
            let length = chunk.as_ref().map_or(0, |bytes| bytes.len() as u64);
            Some((chunk, (body, throttle, length)))
        });
        Box::pin(paused.fuse())
    }

    /// Waits until the receivers have every byte, for as long as the client can still wait for its response.
    #[boxed]
    pub async fn catch_up(&self) {
        let mut throttle = self.0.lock().await;
        let length = throttle.length;
        let limit = throttle.request.budget.final_wait();
        let started = clock::now();
        throttle.wait_until(limit, |chain| chain.have(length)).await;
        throttle.await_digest_acks(limit.saturating_sub(started.elapsed())).await;
    }
}

/// True for a node in another region that has several members.
fn is_in_larger_region(nodes: &[Peer], node: NodeId) -> bool {
    let peer = nodes.iter().find(|peer| peer.node == node && !peer.is_sibling);
    peer.is_some_and(|peer| nodes.iter().any(|other| other.region == peer.region && other.node != node))
}

struct Throttle {
    uploads: EagerUploads,
    request: UploadRequest,
    /// The session's length, including the bytes read from this request.
    length: u64,
    sender: Option<Arc<Sender>>,
    /// The placement has no other member.
    is_disabled: bool,
}

impl Throttle {
    async fn admit(&mut self, bytes: u64) {
        self.length += bytes;
        self.publish().await;
        let length = self.length;
        let lead_max = self.uploads.context.blobs.window_bytes() / 2;
        let is_ready = |chain: &Chain| chain.keep_up_with(length) && chain.is_within(lead_max, length, clock::now());
        self.wait_until(self.request.budget.next_pause(), is_ready).await;
    }

    /// Reports the client's progress to the sender, starting one if needed. A single-chunk blob is not worth a stream.
    async fn publish(&mut self) {
        if self.is_disabled || self.length <= CHUNK_BYTES {
            return;
        }
        let UploadRequest { offset, length, digest, .. } = self.request;
        let size_min = offset.saturating_add(length.unwrap_or(0));
        let size = digest.and(length).and(Some(size_min));
        let input = Input { length: self.length, size, size_min, digest, changed: clock::now() };
        if self.sender.as_ref().is_none_or(|sender| sender.stop.is_cancelled()) {
            let existing = self.uploads.running.lock().get(&self.request.session).cloned();
            self.sender = match existing.filter(|sender| !sender.stop.is_cancelled()) {
                Some(sender) => Some(sender),
                None => self.start(input).await,
            };
        }
        if let Some(sender) = &self.sender {
            sender.input.send_replace(input);
        }
    }

    /// Without a slot or a file, the next chunk tries again.
    async fn start(&mut self, input: Input) -> Option<Arc<Sender>> {
        let EagerUploads { context, slots, totals, .. } = &self.uploads;
        let UploadRequest { session, ref repository, offset, digest, .. } = self.request;
        let tenant = Some(context.blobs.upload_tenant(session)).filter(|tenant| slots.lock().can_acquire(tenant))?;
        // Without a digest, the session's key spreads uploads over the members of a region, the same way each time.
        let digest = digest.filter(|_| offset <= CHECKPOINT_BYTES);
        let member_order = digest.unwrap_or_else(|| Algorithm::Sha256.digest(&session.0));
        self.is_disabled =
            context.cluster.replica_targets(repository, &member_order).unwrap_or_default().groups.is_empty();
        if self.is_disabled {
            return None;
        }
        let file = context.blobs.read_upload(session).await.ok()??;
        // Another upload may have taken the last slot meanwhile.
        Some(slots.lock()).filter(|slots| slots.can_acquire(&tenant))?.acquire(&tenant);
        let now = clock::now();
        let sender = Arc::new(Sender {
            context: context.clone(),
            upload: Arc::new(OpenUpload { file, repository: repository.to_string() }),
            session,
            repository: repository.clone(),
            member_order,
            input: watch::Sender::new(input),
            chain: watch::Sender::new(Chain::new(context.cluster.node(), now)),
            totals: totals.clone(),
            stop: context.tasks.token().child_token(),
        });
        context.open_uploads.insert(session, &sender.upload);
        sender.review(now);
        self.uploads.spawn(sender.clone(), if self.sender.is_some() { self.length } else { offset }, tenant);
        Some(sender)
    }

    /// If the blob's record overtook its digest, a receiver could not tell its siblings that it has the bytes, and one
    /// of them would fetch the blob again.
    async fn await_digest_acks(&mut self, limit: Duration) {
        if self.sender.is_none() || self.request.digest.is_none() {
            return;
        }
        let length = self.length;
        let nodes = self.uploads.context.nodes();
        let limit = limit.min(Duration::from_millis(self.uploads.context.link_config().first_byte_ms_max));
        let is_ready =
            |chain: &Chain| !chain.without_digest(length).into_iter().any(|node| is_in_larger_region(&nodes, node));
        self.wait_until(limit, is_ready).await;
    }

    async fn wait_until(&mut self, limit: Duration, is_ready: impl Fn(&Chain) -> bool) {
        let Some(sender) = &self.sender else { return };
        let (started, mut chain) = (clock::now(), sender.chain.subscribe());
        while !is_ready(&chain.borrow_and_update()) && started.elapsed() < limit && !sender.stop.is_cancelled() {
            drop(tokio::time::timeout_at((clock::now() + PAUSE_STEP).min(started + limit), chain.changed()).await);
        }
    }
}

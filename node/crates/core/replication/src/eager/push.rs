//! Sends a completed upload to the members that its durability needs, while its record is being committed.
//! `fetch::pushed` is the receiving side.
//!
//! No request waits for this. If a push fails or is not attempted, the members fetch the blob from their backlogs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{CommittedBlob, ReadError, ReplicaDescriptor};
use bytes::Bytes;
use domain::{ByteRange, NodeId, RepositoryName};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use link::{CallKind, Priority};
use parking_lot::Mutex;
use proto::blobs::PushRequest;
use runtime::TaskKind;
use runtime::clock::{self, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::DropGuard;
use tonic::metadata::MetadataValue;

use crate::context::Context;
use crate::model::config::{CHUNK_BYTES, SIBLING_METADATA_KEY};
use crate::model::error::BoxError;
use crate::model::metadata::ReplicaTargets;
use crate::peers::{network, wire};

/// Limits the unanswered bytes per peer.
const PEER_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A push counts as at least this many bytes, which allows 32 at once.
const PUSH_BYTES_MIN: u64 = 256 * 1024;
/// Small enough that the receiver sees progress on a slow link.
const MESSAGE_BYTES: usize = 64 * 1024;
/// The bytes that further copies of a small blob may add up to, however slow the link is.
const SPARE_BYTES_MIN: u64 = 64 * 1024;
/// A push fails after this long without progress. That includes the time to store a large blob.
const PUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// A peer gets no pushes for this long after one has failed, was refused or was slow.
const SUSPENSION: Duration = Duration::from_secs(5);

/// The pushes of one blob. Dropping this cancels them.
#[must_use]
pub struct RunningPush(DropGuard);

impl RunningPush {
    /// Lets the pushes finish in the background. Call this once the blob is recorded.
    pub fn detach(self) {
        self.0.disarm();
    }
}

struct PeerState {
    budget: Arc<Semaphore>,
    suspended_until: Instant,
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Pusher {
    context: Context,
    peers: Arc<Mutex<HashMap<NodeId, PeerState>>>,
}

impl Pusher {
    pub(super) fn new(context: Context) -> Self {
        Pusher { context, peers: Arc::default() }
    }

    /// `staged_at` lists the nodes that received every byte during the upload.
    pub(super) fn start(
        &self,
        repository: &RepositoryName,
        blob: CommittedBlob,
        staged_at: Vec<NodeId>,
    ) -> RunningPush {
        let stop = self.context.tasks.token().child_token();
        // A blob that is already recorded is in the backlog of every member that lacks it.
        let is_new = self.context.cluster.blob_info(&blob.digest).is_ok_and(|info| info.blob.is_none());
        if let Some(bytes) = wire::push_bytes(blob.size).filter(|_| is_new) {
            let ReplicaTargets { needed, groups, stand_ins } = if blob.size > CHUNK_BYTES {
                let groups = staged_at.iter().map(|node| vec![*node]).collect();
                ReplicaTargets { needed: staged_at.len(), groups, stand_ins: Vec::new() }
            } else {
                self.targets(repository, &blob)
            };
            let admit = |group: Vec<NodeId>| group.into_iter().find_map(|node| Some((node, self.admit(node, bytes)?)));
            let admitted = groups.into_iter().filter_map(admit);
            for (node, permit) in admitted.take(needed) {
                let push = self.clone().run(node, blob, stand_ins.contains(&node), permit);
                let push = stop.clone().run_until_cancelled_owned(push).map(drop);
                self.context.tasks.spawn(TaskKind::Transfer, "push replica", push);
            }
        }
        RunningPush(stop.drop_guard())
    }

    /// The targets of a small blob that are running and not paused, in the order of the relay chain. The first passes
    /// the blob on. Further copies save round trips, so they are sent if they take at most a quarter of one.
    fn targets(&self, repository: &RepositoryName, blob: &CommittedBlob) -> ReplicaTargets {
        let mut targets = self.context.cluster.replica_targets(repository, &blob.digest).unwrap_or_default();
        let mut candidates = self.context.candidates(|peer| targets.stand_ins.contains(&peer.node));
        candidates.retain(|candidate| !candidate.is_paused && self.context.cluster.down_for(candidate.node).is_none());
        for group in &mut targets.groups {
            group.retain(|node| candidates.iter().any(|candidate| candidate.node == *node));
        }
        let group_of = |node: NodeId| targets.groups.iter().find(|group| group.first() == Some(&node));
        candidates.retain(|candidate| group_of(candidate.node).is_some());
        let chain = self.context.rank(&candidates);
        targets.groups = chain.iter().filter_map(|candidate| group_of(candidate.node)).cloned().collect();
        let first = chain.first();
        let in_flight = first.and_then(|first| Some(first.speed? * first.round_trip?.as_secs_f64()));
        let spare_bytes = SPARE_BYTES_MIN.max(in_flight.unwrap_or(0.0) as u64 / 4);
        targets.needed = targets.needed.min(1 + (spare_bytes / blob.size.max(1)) as usize);
        targets
    }

    /// Reserves part of a peer's budget.
    fn admit(&self, node: NodeId, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let mut peers = self.peers.lock();
        let new = || PeerState { budget: Arc::new(Semaphore::new(PEER_BYTES_MAX)), suspended_until: clock::now() };
        let peer = Some(peers.entry(node).or_insert_with(new)).filter(|peer| peer.suspended_until <= clock::now())?;
        peer.budget.clone().try_acquire_many_owned(u32::try_from(bytes.max(PUSH_BYTES_MIN)).ok()?).ok()
    }

    fn suspend(&self, node: NodeId) {
        self.peers.lock().entry(node).and_modify(|peer| peer.suspended_until = clock::now() + SUSPENSION);
    }

    async fn run(self, node: NodeId, blob: CommittedBlob, stand_in: bool, _permit: OwnedSemaphorePermit) {
        if let Err(error) = self.send(node, blob, stand_in).await {
            let peer = self.context.cluster.peer_name(node);
            tracing::debug!(
                peer = %peer.region, peer_member = %peer.member, digest = %blob.digest, %error,
                "push to peer failed; it will fetch the blob"
            );
            self.suspend(node);
        }
    }

    async fn send(&self, node: NodeId, blob: CommittedBlob, stand_in: bool) -> Result<(), BoxError> {
        let trace = self.context.traces.get(&blob.digest, Duration::ZERO);
        let traceparent = trace.map(|span| span.to_string()).unwrap_or_default();
        let first =
            PushRequest { digest: wire::digest_to_wire(&blob.digest), traceparent, data: Bytes::new(), stand_in };
        // The digest is sent before the store is read, so that the peer starts no fetch of its own. After a read error
        // the stream ends early, which the peer refuses.
        let rest = stream::once(read_messages(self.context.blobs.clone(), blob));
        let messages = stream::iter([first]).chain(rest.flat_map(|read| stream::iter(read.unwrap_or_default())));
        let mut request = tonic::Request::new(messages);
        if self.context.is_sibling(node) {
            request.metadata_mut().insert(SIBLING_METADATA_KEY, MetadataValue::from_static("1"));
        }
        let transfer = network::transfer(&self.context, node, CallKind::Upload, Priority::Urgent)?;
        let mut client = network::transfer_client(&transfer);
        let mut call = std::pin::pin!(transfer.unless_stalled(PUSH_TIMEOUT, client.push(request)));
        let slow_after = Duration::from_millis(self.context.link_config().first_byte_ms_max);
        let reply = loop {
            match tokio::time::timeout(slow_after, &mut call).await {
                Ok(reply) => break reply,
                Err(_) if blob.size <= CHUNK_BYTES => self.suspend(node),
                // A large blob takes long to verify, even at a healthy peer.
                Err(_) => {}
            }
        };
        reply.ok_or("the peer does not answer")??;
        Ok(())
    }
}

async fn read_messages(blobs: blobs::Handle, blob: CommittedBlob) -> Result<Vec<PushRequest>, ReadError> {
    let CommittedBlob { digest, size, root, copy } = blob;
    let replica = ReplicaDescriptor { digest, copy, size, root, section: None };
    let pieces: Vec<Bytes> = match size {
        0 => Vec::new(),
        1..=CHUNK_BYTES => blobs.read(replica, ByteRange { start: 0, end: size }).await?.try_collect().await?,
        _ => vec![blobs.chunk_hashes(replica).await?],
    };
    // Copy the bytes, so that a slow peer holds none of the store's read buffers.
    let parts = pieces.iter().flat_map(|piece| piece.chunks(MESSAGE_BYTES)).map(Bytes::copy_from_slice);
    Ok(parts.map(|data| PushRequest { data, ..PushRequest::default() }).collect())
}

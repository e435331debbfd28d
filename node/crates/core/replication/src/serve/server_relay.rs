//! Passes a blob on to the next region of its relay chain, while this node is still receiving it: the unverified bytes
//! of a running upload, or the verified chunks of a fetch.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ReplicaDescriptor, SessionKey, StagedReader};
use bytes::Bytes;
use domain::limits::BULK_MESSAGE_BYTES;
use domain::{ByteRange, Digest, NodeId, ReplicaId};
use runtime::Backoff;
use runtime::clock::{self, Instant};
use tonic::Status;

use super::server_queue::{ReadQueue, send, send_all, send_header};
use super::{RELAYED_UPLOADS_MAX, ServeState};
use crate::fetch::inflight::{FetchOutcome, Subscription};
use crate::model::config::{CHUNK_BYTES, EAGER_IDLE_MAX};
use crate::peers::wire::{Part, ReadRequest};

/// How often to check whether the local fetch has started.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Each relayed upload buffers about five messages, so their messages divide this size among them.
const SHARED_MESSAGE_BYTES: usize = 2 * 1024 * 1024;
const MESSAGE_BYTES_MIN: usize = 16 * 1024;

/// How long a read waits for a blob to arrive here. The caller then has time to try another node.
pub(super) fn wait_max(shared: &ServeState) -> Duration {
    Duration::from_millis(shared.context.link_config().first_byte_ms_max * 3 / 4)
}

/// True if this node wants the blob, or does not know it, because the caller's state may be ahead.
fn may_arrive(shared: &ServeState, digest: &Digest) -> bool {
    shared.health.blob_info(digest).is_ok_and(|(info, _)| info.blob.is_none() || info.is_wanted())
}

/// Waits for the replica of a small blob, which is not worth following in parts.
pub(super) async fn await_replica(shared: &ServeState, digest: &Digest, until: Instant) -> Option<ReplicaDescriptor> {
    loop {
        let may_arrive = clock::now() < until && may_arrive(shared, digest);
        match shared.find_replica(digest) {
            Err(_) if may_arrive => tokio::time::sleep(POLL_INTERVAL).await,
            replica => return replica.ok(),
        }
    }
}

/// Sends a range of a running upload as its file grows. The file stays readable when a fetch takes it over.
pub(super) async fn send_upload(
    shared: Arc<ServeState>,
    request: proto::blobs::ReadRequest,
    receivers: Vec<NodeId>,
    queue: ReadQueue,
) {
    let session = SessionKey(request.upload[..].try_into().unwrap_or_default());
    let mut backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
    let mut moved_at = clock::now();
    let mut upload = shared.context.open_uploads.get(session);
    // The origin's call may reach this node later than the next one.
    while upload.is_none() && moved_at.elapsed() < wait_max(&shared) {
        tokio::time::sleep(POLL_INTERVAL).await;
        upload = shared.context.open_uploads.get(session);
    }
    let Some(upload) = upload.filter(|upload| shared.context.may_receive(&receivers, &upload.repository)) else {
        send(&queue, Err(Status::not_found("this node does not have the upload"))).await;
        return;
    };
    let mut cursor = request.start;
    while cursor < request.end && !queue.is_closed() && moved_at.elapsed() < EAGER_IDLE_MAX {
        let relays = RELAYED_UPLOADS_MAX - shared.relay_slots.available_permits();
        let message_bytes = (SHARED_MESSAGE_BYTES / relays.max(1)).clamp(MESSAGE_BYTES_MIN, BULK_MESSAGE_BYTES);
        let length = (request.end - cursor).min(message_bytes as u64) as usize;
        let Ok(data) = upload.file.read(cursor, length).await else { return };
        if data.is_empty() {
            tokio::time::sleep(backoff.next_delay()).await;
            continue;
        }
        backoff.reset();
        cursor += data.len() as u64;
        if !send(&queue, Ok(Part::Data(data).into())).await {
            return;
        }
        moved_at = clock::now();
    }
}

pub(super) struct Relay {
    subscription: Subscription,
    reader: StagedReader,
    pub(super) size: u64,
}

impl Relay {
    /// Subscribes to the local fetch of a blob, waiting briefly for it to start. Returns `None` if there is no fetch or
    /// the blob is already stored.
    pub(super) async fn find(shared: &Arc<ServeState>, request: &ReadRequest) -> Option<Relay> {
        let find = async {
            loop {
                if let Some(fetch) = shared.fetcher.inflight.get(&request.digest) {
                    let subscription = fetch.subscribe_relay();
                    let state = subscription.state.borrow().clone();
                    match (state.reader, state.outcome) {
                        (Some(reader), None | Some(FetchOutcome::Complete)) => {
                            return Some(Relay { subscription, reader, size: fetch.blob.size });
                        }
                        (_, Some(FetchOutcome::Failed(_))) => return None,
                        // A complete fetch is served from its replica, as soon as that is recorded.
                        (None, None | Some(FetchOutcome::Complete)) => {}
                    }
                } else if !may_arrive(shared, &request.digest) {
                    return None;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(wait_max(shared), find).await.ok().flatten()
    }

    /// Sends the requested range as it is staged.
    pub(super) async fn send_range(mut self, shared: Arc<ServeState>, request: ReadRequest, queue: ReadQueue) {
        let hashes = if request.with_hashes { self.reader.chunk_hashes() } else { Bytes::new() };
        // The replica has no id until it is stored.
        if !send_header(&queue, self.size, ReplicaId([0; 16]), hashes).await {
            return;
        }
        let idle_timeout = Duration::from_millis(shared.context.link_config().progress_ms_max);
        let mut cursor = request.start;
        while cursor < request.end {
            let (written, ended) = {
                let state = self.subscription.state.borrow_and_update();
                (state.written, state.outcome.is_some())
            };
            if written > cursor {
                let end = ((cursor / CHUNK_BYTES + 1) * CHUNK_BYTES).min(written).min(request.end);
                let Ok(bytes) = self.reader.read(ByteRange { start: cursor, end }).await else { break };
                if !send_all(&queue, bytes, Part::Data).await {
                    return;
                }
                cursor = end;
            } else if ended || !self.subscription.wait_for_change(idle_timeout).await {
                break;
            }
        }
        if cursor < request.end {
            send(&queue, Err(Status::unavailable("the relayed fetch failed or stalled"))).await;
        }
    }
}

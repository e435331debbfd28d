//! Passes a blob on to the next region of its relay chain, while this node is still receiving it: the unverified bytes
//! of a running upload, or the verified chunks of a fetch.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ReplicaDescriptor, SessionKey};
use domain::limits::BULK_MESSAGE_BYTES;
use domain::{Digest, NodeId};
use runtime::Backoff;
use runtime::clock::{self, Instant};
use tonic::Status;

use super::follower::Follower;
use super::server_queue::{Opened, ReadQueue, send};
use super::{RELAYED_UPLOADS_MAX, ServeState};
use crate::model::config::EAGER_IDLE_MAX;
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
    let mut upload = shared.context.open_uploads.get(&session);
    // The origin's call may reach this node later than the next one.
    while upload.is_none() && moved_at.elapsed() < wait_max(&shared) {
        tokio::time::sleep(POLL_INTERVAL).await;
        upload = shared.context.open_uploads.get(&session);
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

/// Follows the local fetch of a blob, waiting briefly for it to start. `None` if there is none, or the blob is stored.
pub(super) async fn follow_fetch(shared: &ServeState, request: &ReadRequest) -> Option<Opened> {
    let find = async {
        loop {
            if let Some(fetch) = shared.fetcher.inflight.get(&request.digest) {
                let mut follower =
                    Follower { subscription: fetch.subscribe_relay(), fetch, may_wait_for_follower: true };
                // A complete fetch is served from its replica, as soon as that is recorded.
                if let Some(staged) = follower.wait_for_staging().await.ok()? {
                    return Some(follower.open(staged, request));
                }
            } else if !may_arrive(shared, &request.digest) {
                return None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(wait_max(shared), find).await.ok().flatten()
}

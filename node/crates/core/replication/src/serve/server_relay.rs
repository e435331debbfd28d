//! Relays the verified chunks of a running fetch to peers that want the same blob.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::StagedReader;
use bytes::Bytes;
use domain::{ByteRange, ReplicaId};
use tonic::Status;

use super::ServeState;
use super::server_queue::{ReadQueue, send, send_all, send_header};
use crate::fetch::inflight::{FetchOutcome, Subscription};
use crate::model::config::CHUNK_BYTES;
use crate::peers::wire::{Part, ReadRequest};

/// How often to check whether the local fetch has started.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Relay {
    subscription: Subscription,
    reader: StagedReader,
    pub(super) size: u64,
}

impl Relay {
    /// Subscribes to the local fetch of a blob, waiting briefly for it to start. Returns `None` if there is no fetch or
    /// the blob is already stored.
    pub(super) async fn find(shared: &Arc<ServeState>, request: &ReadRequest) -> Option<Relay> {
        let timeout = Duration::from_millis(shared.context.link_config().first_byte_ms_max * 3 / 4);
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
                } else {
                    let (info, _) = shared.health.blob_info(&request.digest).ok()?;
                    // Keep waiting for an unknown blob, because the peer's state may be ahead of this node's.
                    if info.blob.is_some() && !info.is_wanted() || info.local_replica.is_some() {
                        return None;
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(timeout, find).await.ok().flatten()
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

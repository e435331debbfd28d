//! Streams an upload's staging file to its receivers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blobs::handle::UploadReader;
use consensus::ChannelClass;
use domain::{Digest, NodeId, limits};
use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use proto::blobs::stage_request::Part;
use proto::blobs::{StageReply, StageRequest};
use runtime::Backoff;
use runtime::clock::{self, Instant};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::receivers::Receivers;
use crate::context::Context;
use crate::model::config::EAGER_IDLE_MAX;
use crate::model::error::BoxError;
use crate::peers::{network, wire};

/// A receiver that acknowledges nothing for this long is replaced.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
const REBALANCE_INTERVAL: Duration = Duration::from_millis(250);
/// Messages shrink to this size on slow links, so that acknowledgements stay frequent.
const MESSAGE_BYTES_MIN: usize = 16 * 1024;
/// Up to this many streams of a node send as fast as their links allow. Each then holds about 2 MiB in gRPC's buffers.
const UNLIMITED_STREAMS_MAX: usize = 8;
/// More streams share this many unacknowledged bytes, so that memory does not grow with their number.
const SHARED_WINDOW_BYTES: usize = 8 * 1024 * 1024;

/// The client's upload progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input {
    /// The file may be shorter, because uploads write in batches.
    pub(super) length: u64,
    pub(super) digest: Option<Digest>,
    pub(super) changed: Instant,
}

/// The replication of one upload session.
pub(super) struct Sender {
    pub(super) context: Context,
    pub(super) file: UploadReader,
    pub(super) input: watch::Sender<Input>,
    pub(super) receivers: watch::Sender<Receivers>,
    /// Counts this node's open streams: each holds one subscription.
    pub(super) streams: watch::Sender<()>,
}

fn window_max(streams: usize) -> u64 {
    if streams <= UNLIMITED_STREAMS_MAX {
        u64::MAX
    } else {
        (SHARED_WINDOW_BYTES / streams).max(MESSAGE_BYTES_MIN) as u64
    }
}

impl Sender {
    /// Keeps a stream open to each active receiver, until the upload has been idle for too long.
    pub(super) async fn run(self: Arc<Self>) {
        let mut open: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
        let mut streams = FuturesUnordered::new();
        while self.input.borrow().changed.elapsed() < EAGER_IDLE_MAX {
            self.receivers.send_modify(|receivers| receivers.rebalance(clock::now()));
            let active = self.receivers.borrow().active();
            open.extract_if(.., |node, _| !active.contains(node)).for_each(|(_, stream)| stream.abort());
            for node in active {
                open.entry(node).or_insert_with(|| {
                    let sender = self.clone();
                    let (stream, handle) = abortable(async move { (node, sender.stream_to(node).await) });
                    streams.push(stream);
                    handle
                });
            }
            tokio::select! {
                Some(ended) = streams.next() => if let Ok((node, Err(error))) = ended {
                    let peer = self.context.cluster.peer_name(node);
                    tracing::debug!(
                        peer = %peer.region, peer_member = %peer.member, %error,
                        "replication of a running upload failed"
                    );
                    open.remove(&node);
                    self.receivers.send_modify(|receivers| receivers.record_failure(node, clock::now()));
                },
                () = tokio::time::sleep(REBALANCE_INTERVAL) => {}
            }
        }
    }

    /// Succeeds if the node needs no more bytes.
    async fn stream_to(&self, node: NodeId) -> Result<(), BoxError> {
        // Concurrent uploads use different connections, because one connection cannot saturate a high-latency link.
        let class = ChannelClass::bulk_connection(usize::from(runtime::random::bytes::<1>()[0]));
        let mut client = network::client(&self.context, node, class)?;
        let (parts, stream) = mpsc::channel(1);
        let sent = AtomicU64::new(0);
        let acknowledging = async {
            let replies = tokio::time::timeout(ACK_TIMEOUT, client.stage(ReceiverStream::new(stream))).await??;
            self.read_replies(node, replies.into_inner(), &sent).await
        };
        tokio::select! {
            acknowledged = acknowledging => acknowledged,
            Err(error) = self.send_parts(node, &parts, &sent) => Err(error.into()),
        }
    }

    /// Returns once the stream is closed. `read_replies` reports the reason.
    async fn send_parts(&self, node: NodeId, parts: &mpsc::Sender<StageRequest>, sent: &AtomicU64) -> io::Result<()> {
        let (mut input, mut receivers) = (self.input.subscribe(), self.receivers.subscribe());
        let mut backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
        let (mut sent_digest, _counted) = (None, self.streams.subscribe());
        loop {
            let Input { length, digest, .. } = *input.borrow_and_update();
            let (acked, window) = {
                let receivers = receivers.borrow_and_update();
                (receivers.acked(node), receivers.window(node, clock::now()))
            };
            let window = window.min(window_max(self.streams.receiver_count()));
            let offset = sent.load(Ordering::Relaxed);
            let part = if let Some(digest) = digest.filter(|digest| sent_digest != Some(*digest)) {
                sent_digest = Some(digest);
                Part::Digest(wire::digest_to_wire(&digest))
            } else if offset >= length {
                drop(input.changed().await);
                continue;
            } else if offset.saturating_sub(acked) >= window {
                drop(receivers.changed().await);
                continue;
            } else {
                let size = usize::try_from(window / 16).unwrap_or(usize::MAX);
                let data = self.file.read(offset, size.clamp(MESSAGE_BYTES_MIN, limits::BULK_MESSAGE_BYTES)).await?;
                if data.is_empty() {
                    drop(tokio::time::timeout(backoff.next_delay(), input.changed()).await);
                    continue;
                }
                backoff.reset();
                sent.fetch_add(data.len() as u64, Ordering::Relaxed);
                Part::Data(data)
            };
            if parts.send(StageRequest { part: Some(part) }).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn read_replies(
        &self,
        node: NodeId,
        mut replies: Streaming<StageReply>,
        sent: &AtomicU64,
    ) -> Result<(), BoxError> {
        let (mut acked, mut waiting_since) = (0, clock::now());
        loop {
            let Ok(reply) = tokio::time::timeout(REBALANCE_INTERVAL, replies.message()).await else {
                if sent.load(Ordering::Relaxed) == acked {
                    waiting_since = clock::now();
                } else if waiting_since.elapsed() >= ACK_TIMEOUT {
                    return Err("the receiver stopped acknowledging".into());
                }
                continue;
            };
            let reply = reply?.ok_or("the receiver closed the stream")?;
            if !reply.done && reply.staged_bytes == acked {
                self.receivers.send_modify(|receivers| receivers.record_digest_ack(node));
                continue;
            }
            (acked, waiting_since) = (if reply.done { u64::MAX } else { reply.staged_bytes }, clock::now());
            self.receivers.send_modify(|receivers| receivers.record_ack(node, acked, waiting_since));
            if reply.done {
                return Ok(());
            }
        }
    }
}

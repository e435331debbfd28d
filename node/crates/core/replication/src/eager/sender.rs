//! Streams an upload's staging file to its receivers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blobs::handle::{SessionKey, UploadReader};
use bytes::Bytes;
use domain::{Digest, NodeId, RepositoryName};
use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use itertools::Itertools as _;
use link::{CallKind, Priority, Transfer, UploadWindow};
use parking_lot::Mutex;
use prost::Message as _;
use proto::blobs::stage_request::Part;
use proto::blobs::{RelayChain, StageKind, StageOptions, StageReply, StageRequest};
use runtime::clock::{self, Instant};
use runtime::{Backoff, TaskKind};
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::metadata::MetadataValue;

use super::ranking;
use super::receivers::Receivers;
use crate::context::Context;
use crate::model::config::{EAGER_IDLE_MAX, RELAYED_BYTES_MIN, STAGE_OPTIONS_KEY, STAGED_BYTES_KEY};
use crate::model::error::BoxError;
use crate::peers::{network, wire};

/// A receiver is replaced if it acknowledges nothing for this long, and no bytes move towards it.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
const REBALANCE_INTERVAL: Duration = Duration::from_millis(250);

/// The client's upload progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input {
    /// The file may be shorter, because uploads write in batches.
    pub(super) length: u64,
    /// The blob's size, if the client has announced it.
    pub(super) size: Option<u64>,
    /// The length that the client has announced for the end of its current request.
    pub(super) size_min: u64,
    pub(super) digest: Option<Digest>,
    pub(super) changed: Instant,
}

impl Input {
    pub(super) fn is_worth_relaying(&self) -> bool {
        self.size.unwrap_or(self.length) > RELAYED_BYTES_MIN
    }
}

/// What only the node with the upload session knows.
pub(super) struct Origin {
    pub(super) repository: RepositoryName,
    /// The possible receivers, the best first.
    pub(super) nodes: Vec<NodeId>,
}

/// The replication of one upload session.
pub(super) struct Sender {
    pub(super) context: Context,
    pub(super) file: UploadReader,
    pub(super) session: SessionKey,
    /// `None` at a relay.
    pub(super) origin: Option<Origin>,
    /// One node of each further region that should get the upload.
    pub(super) chain: Mutex<Vec<NodeId>>,
    pub(super) input: watch::Sender<Input>,
    pub(super) receivers: watch::Sender<Receivers>,
}

/// Tells nodes to delete their bytes of an upload. One that does not answer deletes them when they expire.
pub(super) fn discard_at(context: &Context, session: SessionKey, nodes: impl Iterator<Item = NodeId>) {
    for node in nodes {
        let options = StageOptions {
            session: session.0.to_vec().into(),
            kind: StageKind::Discard.into(),
            ..StageOptions::default()
        };
        let Ok(transfer) = network::transfer(context, node, CallKind::Upload, Priority::Background) else { continue };
        let stop = context.tasks.token();
        context.tasks.spawn(TaskKind::Transfer, "discard upload", async move {
            stop.run_until_cancelled(open(&transfer, &options, mpsc::channel(1).1)).await;
        });
    }
}

async fn open(
    transfer: &Transfer,
    options: &StageOptions,
    parts: mpsc::Receiver<StageRequest>,
) -> Result<tonic::Response<Streaming<StageReply>>, BoxError> {
    let mut request = tonic::Request::new(ReceiverStream::new(parts));
    request.metadata_mut().insert_bin(STAGE_OPTIONS_KEY, MetadataValue::from_bytes(&options.encode_to_vec()));
    Ok(tokio::time::timeout(ACK_TIMEOUT, network::transfer_client(transfer).stage(request)).await??)
}

impl Sender {
    /// Keeps a stream open to each active receiver, until the upload has been idle for too long. Beyond `resume_max`,
    /// the first receivers may have the bytes of a request that has failed.
    pub(super) async fn run(self: Arc<Self>, mut resume_max: u64) {
        let mut open: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
        let mut streams = FuturesUnordered::new();
        while self.input.borrow().changed.elapsed() < EAGER_IDLE_MAX {
            self.follow_placement();
            let candidates = ranking::candidates(&self.context);
            let Input { length, size, .. } = *self.input.borrow();
            self.receivers.send_modify(|receivers| {
                receivers.record_size(size.unwrap_or(length));
                receivers.candidates = candidates;
                receivers.set_chain(&self.chain.lock());
                receivers.rebalance(clock::now());
            });
            let active = self.receivers.borrow().active();
            open.extract_if(.., |node, _| !active.contains(node)).for_each(|(_, stream)| stream.abort());
            for node in active {
                open.entry(node).or_insert_with(|| {
                    let sender = self.clone();
                    let (stream, handle) = abortable(async move { (node, sender.stream_to(node, resume_max).await) });
                    streams.push(stream);
                    handle
                });
            }
            resume_max = u64::MAX;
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

    /// Applies changes of the placement and of pauses to a large upload.
    fn follow_placement(&self) {
        let Some(origin) = self.origin.as_ref().filter(|_| self.input.borrow().is_worth_relaying()) else { return };
        let cluster = &self.context.cluster;
        let Ok(targets) = cluster.replica_targets(&origin.repository, &Digest::Sha256([0; 32])) else { return };
        let placed = targets.groups.concat();
        let active = self.receivers.borrow().active();
        let served = active.into_iter().chain(self.chain.lock().clone()).unique();
        discard_at(&self.context, self.session, served.filter(|node| !placed.contains(node)));
        self.receivers.send_modify(|receivers| receivers.retain(&placed));
        let peers = self.context.nodes();
        let usable = origin.nodes.iter().filter(|node| placed.contains(node) && cluster.round_trip(**node).is_some());
        let usable = usable.filter_map(|node| peers.iter().find(|peer| peer.node == *node));
        let chain = usable.filter(|peer| !peer.is_sibling && !peer.is_paused).unique_by(|peer| peer.region);
        *self.chain.lock() = chain.map(|peer| peer.node).collect();
    }

    /// Succeeds if the node needs no more bytes.
    async fn stream_to(&self, node: NodeId, resume_max: u64) -> Result<(), BoxError> {
        let Input { length, size, size_min, .. } = *self.input.borrow();
        let kind = self.receivers.borrow().kind(node);
        // A relay may be behind its receiver.
        let resume_max = if self.origin.is_some() { resume_max.min(length) } else { resume_max };
        let algorithm = self.file.algorithm.name().to_owned();
        let options = StageOptions {
            session: self.session.0.to_vec().into(),
            resume_max,
            size,
            algorithm,
            kind: kind.into(),
            size_min: size_min.max(length),
        };
        let priority = Priority::urgent_if(kind != StageKind::Background);
        let transfer = network::transfer(&self.context, node, CallKind::Upload, priority)?;
        let window = Mutex::new(transfer.upload_window());
        let (parts, stream) = mpsc::channel(1);
        let sent = AtomicU64::new(0);
        let opened = Notify::new();
        if resume_max == 0 && kind == StageKind::Required {
            // The offset is known, so the first bytes need not wait for a round trip.
            opened.notify_one();
        }
        let acknowledging = async {
            let response = open(&transfer, &options, stream).await?;
            let offset = match response.metadata().get(STAGED_BYTES_KEY) {
                Some(offset) => offset.to_str()?.parse()?,
                None if kind == StageKind::Background => return Err("the node needs an upgrade to relay".into()),
                None => 0,
            };
            sent.fetch_max(offset, Ordering::Relaxed);
            self.receivers.send_modify(|receivers| receivers.record_resume(node, offset));
            opened.notify_one();
            self.read_replies(node, response.into_inner(), &transfer, &window).await
        };
        let sending = async {
            opened.notified().await;
            self.send_parts(node, &parts, &sent, &window).await
        };
        tokio::select! {
            acknowledged = acknowledging => acknowledged,
            Err(error) = sending => Err(error.into()),
        }
    }

    /// Returns once the stream is closed. `read_replies` reports the reason.
    async fn send_parts(
        &self,
        node: NodeId,
        parts: &mpsc::Sender<StageRequest>,
        sent: &AtomicU64,
        window: &Mutex<UploadWindow>,
    ) -> io::Result<()> {
        let (mut input, mut receivers) = (self.input.subscribe(), self.receivers.subscribe());
        let mut backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
        let mut sent_digest = None;
        let mut sent_chain = Vec::new();
        loop {
            let Input { length, digest, .. } = *input.borrow_and_update();
            receivers.mark_unchanged();
            let offset = sent.load(Ordering::Relaxed);
            let chain = self.receivers.borrow().relayed_by(node, &self.chain.lock(), &self.context.nodes());
            let part = if let Some(digest) = digest.filter(|digest| sent_digest != Some(*digest)) {
                sent_digest = Some(digest);
                Part::Digest(wire::digest_to_wire(&digest))
            } else if chain != sent_chain {
                // A node of an earlier release refuses a message without a part.
                Part::Data(Bytes::new())
            } else if offset >= length {
                // The chain can change while the client is idle.
                drop(tokio::time::timeout(REBALANCE_INTERVAL, input.changed()).await);
                continue;
            } else {
                let Some(size) = window.lock().message_bytes() else {
                    drop(receivers.changed().await);
                    continue;
                };
                let data = self.file.read(offset, size).await?;
                if data.is_empty() {
                    drop(tokio::time::timeout(backoff.next_delay(), input.changed()).await);
                    continue;
                }
                backoff.reset();
                sent.fetch_add(data.len() as u64, Ordering::Relaxed);
                window.lock().record_sent(data.len() as u64);
                Part::Data(data)
            };

            let relay = (chain != sent_chain).then(|| RelayChain { nodes: chain.iter().map(|node| node.0).collect() });
            sent_chain = chain;
            if parts.send(StageRequest { part: Some(part), relay }).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn read_replies(
        &self,
        node: NodeId,
        mut replies: Streaming<StageReply>,
        transfer: &Transfer,
        window: &Mutex<UploadWindow>,
    ) -> Result<(), BoxError> {
        let mut acked = self.receivers.borrow().acked(node);
        let mut waiting_since = clock::now();
        loop {
            let Ok(reply) = tokio::time::timeout(REBALANCE_INTERVAL, replies.message()).await else {
                if !window.lock().has_unacked_bytes() {
                    waiting_since = clock::now();
                } else if waiting_since.elapsed().min(transfer.stalled_for()) >= ACK_TIMEOUT {
                    return Err("the receiver stopped acknowledging".into());
                }
                continue;
            };
            let reply = reply?.ok_or("the receiver closed the stream")?;
            if !reply.done && reply.staged_bytes == acked {
                if self.input.borrow().digest.is_some() {
                    self.receivers.send_modify(|receivers| receivers.record_digest_ack(node));
                }
                continue;
            }
            window.lock().record_ack(reply.staged_bytes.saturating_sub(acked));
            acked = if reply.done { u64::MAX } else { reply.staged_bytes };
            waiting_since = clock::now();
            let lead_bytes = window.lock().lead_bytes();
            self.receivers.send_modify(|receivers| receivers.record_ack(node, acked, lead_bytes));
            if reply.done {
                return Ok(());
            }
        }
    }
}

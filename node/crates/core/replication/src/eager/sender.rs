//! The origin's calls to the receivers of an upload. Each call tells a receiver where to read, or carries the bytes.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blobs::handle::SessionKey;
use domain::{Digest, NodeId, RepositoryName};
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use link::{CallKind, Priority, Transfer, UploadWindow};
use parking_lot::Mutex;
use prost::Message as _;
use proto::blobs::stage_request::Part;
use proto::blobs::{StageKind, StageOptions, StageReply, StageRequest, StageSource};
use runtime::clock::{self, Instant};
use runtime::{Backoff, TaskKind};
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tonic::metadata::MetadataValue;

use super::chain::{Chain, Role};
use crate::context::{Context, OpenUpload};
use crate::model::config::{EAGER_IDLE_MAX, STAGE_OPTIONS_KEY, STAGED_BYTES_KEY};
use crate::model::error::BoxError;
use crate::peers::{network, wire};

/// A receiver is replaced if it acknowledges nothing for this long, and no bytes move towards it.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// `None` once a call carries no data.
type Window = Mutex<Option<UploadWindow>>;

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
    /// When the client or a receiver last made progress.
    pub(super) changed: Instant,
}

/// The replication of one upload session.
pub(super) struct Sender {
    pub(super) context: Context,
    pub(super) upload: Arc<OpenUpload>,
    pub(super) session: SessionKey,
    pub(super) repository: RepositoryName,
    /// Chooses among the members of each region.
    pub(super) member_order: Digest,
    pub(super) input: watch::Sender<Input>,
    pub(super) chain: watch::Sender<Chain>,
    pub(super) totals: Arc<Totals>,
    pub(super) stop: CancellationToken,
}

/// The bytes that each node has acknowledged of all uploads to this node.
pub(super) type Totals = Mutex<HashMap<NodeId, u64>>;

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
    /// Keeps a call open to each receiver, until they have the whole blob or nothing has moved for too long. Beyond
    /// `resume_max`, the first receivers may have the bytes of a request that has failed.
    pub(super) async fn run(self: Arc<Self>, mut resume_max: u64) {
        let mut open: Vec<(NodeId, AbortHandle)> = Vec::new();
        let mut calls = FuturesUnordered::new();
        let mut changes = self.chain.subscribe();
        while self.input.borrow().changed.elapsed() < EAGER_IDLE_MAX && !self.chain.borrow().is_finished() {
            let nodes = Vec::from_iter(self.chain.borrow().roles().map(|(node, _)| node));
            open.extract_if(.., |(node, _)| !nodes.contains(node)).for_each(|(_, call)| call.abort());
            for node in nodes {
                if open.iter().all(|(other, _)| *other != node) {
                    let sender = self.clone();
                    let (call, handle) = abortable(async move { (node, sender.call(node, resume_max).await) });
                    calls.push(call);
                    open.push((node, handle));
                }
            }
            resume_max = u64::MAX;
            tokio::select! {
                Some(ended) = calls.next() => if let Ok((node, Err(error))) = ended {
                    let peer = self.context.cluster.peer_name(node);
                    tracing::debug!(
                        peer = %peer.region, peer_member = %peer.member, %error,
                        "replication of a running upload failed"
                    );
                    open.retain(|(other, _)| *other != node);
                    self.chain.send_modify(|chain| chain.record_failure(node, clock::now()));
                },
                () = changes.wait_for(Chain::is_finished).map(drop) => return,
                () = tokio::time::sleep(REVIEW_INTERVAL) => {}
            }
            self.review(clock::now());
        }
    }

    /// Applies changes of the placement and of the nodes, and moves slow receivers.
    pub(super) fn review(&self, now: Instant) {
        let context = &self.context;
        let Ok(targets) = context.cluster.replica_targets(&self.repository, &self.member_order) else { return };
        let candidates = context.candidates(|peer| targets.stand_ins.contains(&peer.node));
        let distances = |from, to| context.cluster.reported_round_trip(from, to);
        let total_of = |node| self.totals.lock().get(&node).copied().unwrap_or(0);
        self.chain.send_modify(|chain| {
            discard_at(context, self.session, chain.set_targets(targets, &candidates, &distances, now).into_iter());
            if let Some(node) = chain.review(now, &total_of, &distances) {
                tracing::debug!(peer_member = %context.cluster.peer_name(node).member, "relay chain reordered");
                context.slow_nodes.insert(node);
            }
        });
    }

    /// Succeeds if the node needs no more bytes.
    async fn call(&self, node: NodeId, resume_max: u64) -> Result<(), BoxError> {
        let Input { length, size, size_min, .. } = *self.input.borrow();
        let role = self.chain.borrow().role(node).ok_or("the receiver has left the chain")?;
        let options = StageOptions {
            session: self.session.0.to_vec().into(),
            resume_max: resume_max.min(length),
            size,
            algorithm: self.upload.file.algorithm.name().to_owned(),
            kind: if role.is_awaited { StageKind::Required } else { StageKind::Relayed }.into(),
            size_min: size_min.max(length),
            repository: self.repository.to_string(),
            stand_in: role.is_stand_in,
        };
        let transfer = network::transfer(&self.context, node, CallKind::Upload, Priority::Urgent)?;
        let window = Mutex::new(carries_data(role).then(|| transfer.upload_window()));
        let (parts, stream) = mpsc::channel(1);
        let sent = AtomicU64::new(0);
        let opened = Notify::new();
        if resume_max == 0 || !carries_data(role) {
            // The offset is known or not needed, so the first messages need not wait for a round trip.
            opened.notify_one();
        }
        let acknowledging = async {
            let response = open(&transfer, &options, stream).await?;
            let offset = response.metadata().get(STAGED_BYTES_KEY).ok_or("the receiver named no offset")?;
            let offset = offset.to_str()?.parse()?;
            sent.fetch_max(offset, Ordering::Relaxed);
            self.chain.send_modify(|chain| chain.record_resume(node, offset));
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
        window: &Window,
    ) -> io::Result<()> {
        let (mut input, mut chain) = (self.input.subscribe(), self.chain.subscribe());
        let mut backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
        let mut sent_digest = None;
        let mut sent_role = None;
        loop {
            let Input { length, digest, .. } = *input.borrow_and_update();
            let Some(role) = chain.borrow_and_update().role(node) else { return Ok(()) };
            let offset = sent.load(Ordering::Relaxed);
            let needs_detour = window.lock().take_if(|_| !carries_data(role)).is_some() || window.lock().is_none();
            let part = if let Some(digest) = digest.filter(|digest| sent_digest != Some(*digest)) {
                sent_digest = Some(digest);
                Part::Digest(wire::digest_to_wire(&digest))
            } else if needs_detour && sent_role != Some(role) {
                sent_role = Some(role);
                let source = role.source.unwrap_or(self.context.cluster.node());
                Part::Source(StageSource { node: source.0, is_awaited: role.is_awaited })
            } else if needs_detour || offset >= length {
                // The chain can change while the client is idle.
                drop(tokio::time::timeout(REVIEW_INTERVAL, input.changed()).await);
                continue;
            } else {
                let Some(size) = window.lock().as_mut().and_then(UploadWindow::message_bytes) else {
                    drop(chain.changed().await);
                    continue;
                };
                let data = self.upload.file.read(offset, size).await?;
                if data.is_empty() {
                    drop(tokio::time::timeout(backoff.next_delay(), input.changed()).await);
                    continue;
                }
                backoff.reset();
                sent.fetch_add(data.len() as u64, Ordering::Relaxed);
                window.lock().iter_mut().for_each(|window| window.record_sent(data.len() as u64));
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
        transfer: &Transfer,
        window: &Window,
    ) -> Result<(), BoxError> {
        let mut acked = self.chain.borrow().acked(node);
        let mut waiting_since = clock::now();
        loop {
            let Ok(reply) = tokio::time::timeout(REVIEW_INTERVAL, replies.message()).await else {
                if !window.lock().as_ref().is_some_and(UploadWindow::has_unacked_bytes) {
                    waiting_since = clock::now();
                } else if waiting_since.elapsed().min(transfer.stalled_for()) >= ACK_TIMEOUT {
                    return Err("the receiver stopped acknowledging".into());
                }
                continue;
            };
            let reply = reply?.ok_or("the receiver closed the stream")?;
            if !reply.done && reply.staged_bytes == acked {
                if self.input.borrow().digest.is_some() {
                    self.chain.send_modify(|chain| chain.record_digest_ack(node));
                }
                continue;
            }
            let gain = reply.staged_bytes.saturating_sub(acked);
            *self.totals.lock().entry(node).or_default() += gain;
            let lead_bytes = window.lock().as_mut().map_or(0, |window| {
                window.record_ack(gain);
                window.lead_bytes()
            });
            acked = if reply.done { u64::MAX } else { reply.staged_bytes };
            waiting_since = clock::now();
            self.input.send_if_modified(|input| {
                input.changed = waiting_since;
                false
            });
            self.chain.send_modify(|chain| chain.record_ack(node, acked, lead_bytes));
            if reply.done {
                return Ok(());
            }
        }
    }
}

/// True if the origin sends the bytes on its call, which saves the client a round trip. Other receivers read them.
fn carries_data(role: Role) -> bool {
    role.source.is_none() && role.is_awaited
}

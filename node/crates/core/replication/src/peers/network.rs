//! The gRPC client for `blobs.proto`. Every wait for a message has a timeout.

use std::io;
use std::time::Duration;

use blobs::handle::{ByteStream, DiskSpace, SessionKey, UploadError};
use blobs::sketch::Cell;
use bytes::{Bytes, BytesMut};
use consensus::{ChannelClass, CorrelatedChannel, RequestIdInterceptor};
use domain::{ByteRange, Digest, NodeId, limits};
use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use link::{CallKind, Priority, Transfer};
use prost::Message as _;
use proto::blobs as wire;
use proto::blobs::blobs_client::BlobsClient;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Status, Streaming};

use super::wire::{MalformedMessage, Part, ReadRequest, SmallReply, digest_to_wire};
use crate::context::Context;
use crate::model::backup::{BackupBlob, is_absent};
use crate::model::findings::{CheckOptions, ConfirmOptions, ReplicaCondition};
use crate::model::metadata::FetchProgress;
use crate::model::order::Supply;

/// Timeout for a request that makes the peer scan many replicas.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a check that also reads the replicas' contents, in addition to the time for their bytes.
const DEEP_CHECK_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The slowest rate, in bytes per second, at which a store may verify contents.
pub(crate) const READ_RATE_MIN: u64 = 2 << 20;
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
const FIND_TIMEOUT: Duration = Duration::from_secs(2);
const COUNTED_DIGESTS_MAX: usize = 500;
/// Maximum size of a sketch response.
const SKETCH_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display, thiserror::Error)]
pub(crate) enum SourceError {
    /// The node did not respond or the connection failed.
    Unreachable(String),
    /// The node is healthy but at its concurrency limit.
    Busy(String),
    /// The node is healthy, but its replica is missing or corrupt, or its response was invalid.
    BadReplica(String),
}

type Result<T, E = SourceError> = std::result::Result<T, E>;

fn from_status(status: &Status) -> SourceError {
    let detail = if status.message().is_empty() { status.code().description() } else { status.message() }.to_owned();
    match status.code() {
        Code::NotFound | Code::DataLoss | Code::InvalidArgument | Code::OutOfRange => SourceError::BadReplica(detail),
        Code::ResourceExhausted => SourceError::Busy(detail),
        _ => SourceError::Unreachable(detail),
    }
}

impl From<MalformedMessage> for SourceError {
    fn from(error: MalformedMessage) -> Self {
        SourceError::BadReplica(error.to_string())
    }
}

/// Waits at most `limit` for a gRPC response or message. `operation` names it in the timeout error.
async fn within<T>(limit: Duration, operation: &str, call: impl Future<Output = Result<T, Status>>) -> Result<T> {
    let timed_out = |_| SourceError::Unreachable(format!("{operation} took longer than {} ms", limit.as_millis()));
    tokio::time::timeout(limit, call).await.map_err(timed_out)?.map_err(|status| from_status(&status))
}

fn unknown_node() -> SourceError {
    SourceError::Unreachable("node is not known".to_owned())
}

/// The channel for a call that moves blob data.
pub(crate) fn transfer(context: &Context, node: NodeId, kind: CallKind, priority: Priority) -> Result<Transfer> {
    context.links.transfer(node, kind, priority).ok_or_else(unknown_node)
}

/// The channel for reading `digests` from `node`. If the link is broken, it leads through the detour that strict
/// residency allows to see most of them.
pub(crate) async fn route(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
    kind: CallKind,
    priority: Priority,
) -> Result<Transfer> {
    let mut detours = Vec::new();
    for detour in context.cluster.detours(node) {
        let barred = context.barred_blobs(detour, digests).await.map_or(digests.len(), |barred| barred.len());
        detours.push((detour, barred));
    }
    match detours.into_iter().min_by_key(|(detour, barred)| (*barred, context.is_limited(*detour))) {
        None => transfer(context, node, kind, priority),
        Some((detour, barred)) if barred < digests.len() => {
            Ok(transfer(context, detour, kind, priority)?.towards(node))
        }
        Some(_) => {
            Err(SourceError::BadReplica("the link is broken, and strict residency allows no other route".to_owned()))
        }
    }
}

pub(crate) fn transfer_client(transfer: &Transfer) -> BlobsClient<InterceptedService<Transfer, RequestIdInterceptor>> {
    let channel = InterceptedService::new(transfer.clone(), RequestIdInterceptor);
    BlobsClient::new(channel).max_decoding_message_size(2 * limits::HASH_CHUNK_BYTES)
}

/// Like [`within`], but `limit` counts from the transfer's last progress.
async fn unless_stalled<T>(
    transfer: &Transfer,
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T> {
    let stalled = || SourceError::Unreachable(format!("no data arrived for {} ms", limit.as_millis()));
    transfer.unless_stalled(limit, call).await.ok_or_else(stalled)?.map_err(|status| from_status(&status))
}

/// A client for calls without blob data.
pub(crate) fn client(context: &Context, node: NodeId, class: ChannelClass) -> Result<BlobsClient<CorrelatedChannel>> {
    let class = if context.cluster.detours(node).is_empty() { class } else { ChannelClass::Forward };
    let channel = context.cluster.channel(node, class).ok_or_else(unknown_node)?;
    Ok(BlobsClient::new(RequestIdInterceptor::wrap(channel)).max_decoding_message_size(2 * limits::HASH_CHUNK_BYTES))
}

enum Body {
    Peer { stream: Box<Streaming<wire::ReadReply>>, transfer: Transfer, idle_timeout: Duration },
    Backup(ByteStream<io::Error>),
}

/// A running read from a peer, or from this node's backup.
pub(crate) struct RemoteRead {
    body: Body,
    /// The chunk hashes of the entire blob, if requested. Not verified yet.
    pub(crate) hashes: Bytes,
    left_over: Bytes,
}

/// Starts a read and waits for the header and chunk hashes. `size` is the blob's size according to the metadata.
pub(crate) async fn read(context: &Context, transfer: Transfer, request: ReadRequest, size: u64) -> Result<RemoteRead> {
    let first_byte_timeout = Duration::from_millis(context.link_config().first_byte_ms_max);
    let mut client = transfer_client(&transfer);
    let opening = async {
        let response = client.read(wire::ReadRequest::from(request)).await?;
        context.traces.extract(&[request.digest], &response);
        let mut stream = response.into_inner();
        Ok((stream.message().await?, stream))
    };
    let (first, stream) = unless_stalled(&transfer, first_byte_timeout, opening).await?;
    // A sibling that has no bytes to send says so, which shows a frozen one early.
    let progress_timeout = Duration::from_millis(context.link_config().progress_ms_max);
    let idle_timeout = if request.sibling.is_some() { first_byte_timeout } else { progress_timeout };
    let body = Body::Peer { stream: Box::new(stream), transfer, idle_timeout };
    let mut read = RemoteRead { body, hashes: Bytes::new(), left_over: Bytes::new() };
    let first = match first.map(Part::try_from).transpose()? {
        Some(Part::Waiting) => read.part().await?,
        first => first,
    };
    let Some(Part::Header(header)) = first else {
        return Err(SourceError::BadReplica("response does not start with a header".to_owned()));
    };
    if header.size != size {
        return Err(SourceError::BadReplica(format!("replica has {} bytes, expected {size}", header.size)));
    }
    let expected = if request.with_hashes { blobs::chunk_count(size) * 32 } else { 0 };
    if header.hashes_bytes != expected {
        let detail = format!("got {} bytes of chunk hashes, expected {expected}", header.hashes_bytes);
        return Err(SourceError::BadReplica(detail));
    }
    read.hashes = read.receive_hashes(expected).await?;
    Ok(read)
}

/// Like [`read`], from this node's backup.
pub(crate) async fn read_backup(context: &Context, request: ReadRequest) -> Result<RemoteRead> {
    let range = ByteRange { start: request.start, end: request.end };
    let opened = context.open_backup(request.digest, range, request.with_hashes).await;
    let BackupBlob { hashes, body } = opened.map_err(|error| from_backup_error(&error))?;
    Ok(RemoteRead { body: Body::Backup(body), hashes, left_over: Bytes::new() })
}

fn from_backup_error(error: &io::Error) -> SourceError {
    let detail = format!("cannot read the backup: {error}");
    if is_absent(error) { SourceError::BadReplica(detail) } else { SourceError::Unreachable(detail) }
}

impl RemoteRead {
    pub(crate) fn set_priority(&self, priority: Priority) {
        if let Body::Peer { transfer, .. } = &self.body {
            transfer.set_priority(priority);
        }
    }

    async fn part(&mut self) -> Result<Option<Part>> {
        let (stream, transfer, idle_timeout) = match &mut self.body {
            Body::Peer { stream, transfer, idle_timeout } => (stream, &*transfer, *idle_timeout),
            Body::Backup(bytes) => {
                return Ok(bytes.try_next().await.map_err(|error| from_backup_error(&error))?.map(Part::Data));
            }
        };
        loop {
            let reply = unless_stalled(transfer, idle_timeout, stream.message()).await?;
            match reply.map(Part::try_from).transpose()? {
                Some(Part::Waiting) => {}
                part => return Ok(part),
            }
        }
    }

    async fn receive_hashes(&mut self, expected: u64) -> Result<Bytes> {
        let mut hashes = BytesMut::new();
        while (hashes.len() as u64) < expected {
            match self.part().await? {
                Some(Part::Hashes(more)) if (hashes.len() + more.len()) as u64 <= expected && !more.is_empty() => {
                    hashes.extend_from_slice(&more);
                }
                _ => return Err(SourceError::BadReplica("incomplete chunk hashes".to_owned())),
            }
        }
        Ok(hashes.freeze())
    }

    /// Reads the next `length` bytes, at most one chunk. Buffers no more than that plus one message.
    pub(crate) async fn read_exact(&mut self, length: usize) -> Result<Bytes> {
        if self.left_over.len() >= length {
            return Ok(self.left_over.split_to(length));
        }
        let mut chunk = BytesMut::with_capacity(length);
        chunk.extend_from_slice(&std::mem::take(&mut self.left_over));
        while chunk.len() < length {
            let mut data = match self.part().await? {
                Some(Part::Data(data)) if !data.is_empty() => data,
                Some(_) => return Err(SourceError::BadReplica("unexpected message in blob data".to_owned())),
                None => return Err(SourceError::Unreachable("stream ended early".to_owned())),
            };
            let wanted = data.len().min(length - chunk.len());
            chunk.extend_from_slice(&data.split_to(wanted));
            self.left_over = data;
        }
        Ok(chunk.freeze())
    }
}

/// A running request for several small blobs.
pub(crate) struct RemoteBatch {
    stream: Streaming<wire::ReadManyReply>,
    transfer: Transfer,
    limit: Duration,
}

pub(crate) async fn read_many(context: &Context, transfer: Transfer, digests: &[Digest]) -> Result<RemoteBatch> {
    let first_byte_timeout = Duration::from_millis(context.link_config().first_byte_ms_max);
    let request = wire::ReadManyRequest { digests: digests.iter().map(digest_to_wire).collect() };
    let mut client = transfer_client(&transfer);
    let reply = within(first_byte_timeout, "first message", client.read_many(request)).await?;
    context.traces.extract(digests, &reply);
    Ok(RemoteBatch {
        stream: reply.into_inner(),
        transfer,
        limit: Duration::from_millis(context.link_config().progress_ms_max),
    })
}

impl RemoteBatch {
    /// Returns `None` at the end of the batch.
    pub(crate) async fn next(&mut self) -> Result<Option<SmallReply>> {
        let reply = unless_stalled(&self.transfer, self.limit, self.stream.message()).await?;
        Ok(reply.map(SmallReply::try_from).transpose()?)
    }
}

/// Requests priority for blobs on another node, and returns that member's progress.
pub(crate) async fn prioritize(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
    stand_in: bool,
) -> Result<FetchProgress> {
    let limit = Duration::from_millis(context.link_config().first_byte_ms_max);
    let request = wire::UrgeRequest { digests: digests.iter().map(digest_to_wire).collect(), stand_in };
    // On a slow link, the response would wait behind the blobs on a bulk connection.
    let mut client = client(context, node, ChannelClass::Forward)?;
    let reply = within(limit, "priority request", client.urge(request)).await?;
    super::wire::decode_progress(digests, reply.into_inner()).map_err(SourceError::from)
}

/// Asks how much of these blobs has arrived at a peer. Fails if its release lacks this call.
pub(crate) async fn progress(context: &Context, node: NodeId, digests: &[Digest]) -> Result<wire::ProgressReply> {
    let request = wire::ProgressRequest { digests: digests.iter().map(digest_to_wire).collect(), with_uploads: false };
    let mut client = client(context, node, ChannelClass::Forward)?;
    Ok(within(COUNT_TIMEOUT, "progress query", client.progress(request)).await?.into_inner())
}

/// The disk that holds a peer's replicas, or `None` if it has a bucket. Fails if its release lacks this call.
pub(crate) async fn disk_space(context: &Context, node: NodeId) -> Result<Option<DiskSpace>> {
    let mut client = client(context, node, ChannelClass::Forward)?;
    let reply = within(COUNT_TIMEOUT, "space query", client.space(wire::SpaceRequest {})).await?;
    let wire::SpaceReply { total, free, reserve } = reply.into_inner();
    Ok((total > 0).then_some(DiskSpace { total, free, reserve }))
}

/// Opaque ids of the uploads that clients are using at a node, which may be this one.
pub(crate) async fn active_uploads(context: &Context, node: NodeId) -> Result<Vec<u64>> {
    const IDLE_MAX: Duration = Duration::from_secs(15);
    if node == context.cluster.node() {
        let active = context.blobs.active_uploads(IDLE_MAX).into_iter();
        return Ok(active.map(|key| u128::from_be_bytes(key.0) as u64).collect());
    }
    let request = wire::ProgressRequest { digests: Vec::new(), with_uploads: true };
    let mut client = client(context, node, ChannelClass::Forward)?;
    Ok(within(COUNT_TIMEOUT, "upload query", client.progress(request)).await?.into_inner().uploads)
}

/// The repository of each of these sessions that is open at a node, which may be this one. Empty for the others.
pub(crate) async fn find_uploads(context: &Context, node: NodeId, sessions: &[SessionKey]) -> Result<Vec<String>> {
    if node != context.cluster.node() {
        let request = wire::FindUploadsRequest { sessions: sessions.iter().map(|key| key.0.to_vec().into()).collect() };
        let mut client = client(context, node, ChannelClass::Forward)?;
        let reply = within(FIND_TIMEOUT, "upload query", client.find_uploads(request)).await?;
        return Ok(reply.into_inner().repositories);
    }
    let mut repositories = Vec::new();
    for session in sessions {
        repositories.push(match context.blobs.upload_status(*session).await {
            Ok(status) => status.repository.to_string(),
            Err(UploadError::Unknown) => String::new(),
            Err(error) => return Err(SourceError::Busy(error.to_string())),
        });
    }
    Ok(repositories)
}

/// A sibling's answer to [`locate`].
pub(crate) struct Located {
    /// One for each digest.
    pub(crate) supplies: Vec<Supply>,
    /// The time since any of its fetches made progress.
    pub(crate) idle_ms: u64,
}

/// Asks a sibling what it has of each blob.
pub(crate) async fn locate(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
    with_cache: bool,
    limit: Duration,
) -> Result<Located> {
    let client = client(context, node, ChannelClass::Forward)?;
    let mut calls = Vec::new();
    for page in digests.chunks(limits::REPORT_DIGESTS_MAX) {
        let request = wire::LocateRequest { digests: page.iter().map(digest_to_wire).collect(), with_cache };
        let mut client = client.clone();
        calls.push(async move { client.locate(request).await });
    }
    let mut located = Located { supplies: Vec::new(), idle_ms: u64::MAX };
    for reply in within(limit, "sibling query", try_join_all(calls)).await? {
        let wire::LocateReply { supplies, idle_ms } = reply.into_inner();
        located.supplies.extend(supplies.into_iter().map(super::wire::supply_from_wire));
        located.idle_ms = located.idle_ms.min(idle_ms);
    }
    if located.supplies.len() != digests.len() {
        let detail = format!("got {} results for {} blobs", located.supplies.len(), digests.len());
        return Err(SourceError::BadReplica(detail));
    }
    Ok(located)
}

/// Asks a sibling for a presigned URL of its replica.
pub(crate) async fn presign(
    context: &Context,
    node: NodeId,
    digest: &Digest,
    limit: Duration,
) -> Result<Option<String>> {
    let mut client = client(context, node, ChannelClass::Forward)?;
    let request = wire::PresignRequest { digest: digest_to_wire(digest) };
    let url = within(limit, "URL request", client.presign(request)).await?.into_inner().url;
    Ok((!url.is_empty()).then_some(url))
}

/// Asks how many of `digests` a peer has in its pull cache.
pub(crate) async fn count_cached(context: &Context, node: NodeId, digests: &[Digest]) -> Result<u64> {
    let mut client = client(context, node, ChannelClass::Forward)?;
    let counting = async {
        let mut count = 0;
        for page in digests.chunks(COUNTED_DIGESTS_MAX) {
            let request = wire::CountCachedRequest { digests: page.iter().map(digest_to_wire).collect() };
            count += client.count_cached(request).await?.into_inner().count;
        }
        Ok(count)
    };
    within(COUNT_TIMEOUT, "cache query", counting).await
}

/// Part of the sketch of a peer's store.
pub(crate) struct RemoteCells {
    pub(crate) session: u64,
    pub(crate) from: usize,
    pub(crate) cells: Vec<Cell>,
    /// The encoded size of the request and the response.
    pub(crate) bytes: u64,
}

/// Requests cells `from..to` of a peer's sketch. A large range makes the peer scan its entire inventory.
pub(crate) async fn fetch_cells(
    context: &Context,
    node: NodeId,
    session: u64,
    from: usize,
    to: usize,
) -> Result<RemoteCells> {
    let number = |cells: usize| u32::try_from(cells).unwrap_or(u32::MAX);
    let request = wire::SketchRequest { session, from: number(from), to: number(to) };
    let request_bytes = request.encoded_len();
    let mut client = client(context, node, ChannelClass::Bulk)?.max_decoding_message_size(SKETCH_BYTES_MAX);
    let reply = within(SCAN_TIMEOUT, "sketch request", client.sketch(request)).await?.into_inner();
    let bytes = (request_bytes + reply.encoded_len()) as u64;
    let (from, cells) = super::wire::cells_from_wire(&reply)?;
    Ok(RemoteCells { session: reply.session, from, cells, bytes })
}

/// Makes a peer check its replicas of `digests`.
pub(crate) async fn check(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
    CheckOptions { deep, repair }: CheckOptions,
) -> Result<Vec<ReplicaCondition>> {
    let timeout = if deep {
        let blobs = digests.iter().filter_map(|digest| context.cluster.blob_info(digest).ok()?.blob);
        DEEP_CHECK_TIMEOUT + Duration::from_secs(blobs.map(|blob| blob.size).sum::<u64>() / READ_RATE_MIN)
    } else {
        SCAN_TIMEOUT
    };
    send_check(context, node, digests, wire::CheckRequest { deep, repair, ..Default::default() }, timeout).await
}

/// Like [`check`], but the peer refuses if its store is unhealthy.
pub(crate) async fn confirm(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
    ConfirmOptions { deep, repair, shared }: ConfirmOptions,
    timeout: Duration,
) -> Result<Vec<ReplicaCondition>> {
    let request = wire::CheckRequest { digests: Vec::new(), deep, repair, confirm: true, shared };
    send_check(context, node, digests, request, timeout).await
}

async fn send_check(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
    mut request: wire::CheckRequest,
    timeout: Duration,
) -> Result<Vec<ReplicaCondition>> {
    request.digests = digests.iter().map(digest_to_wire).collect();
    let mut client = client(context, node, ChannelClass::Bulk)?;
    let reply = within(timeout, "replica check", client.check(request)).await?;
    let findings = reply.into_inner().findings;
    if findings.len() != digests.len() {
        return Err(SourceError::BadReplica(format!("got {} results for {} replicas", findings.len(), digests.len())));
    }
    findings.into_iter().map(|raw| super::wire::condition_from_wire(raw).map_err(SourceError::from)).collect()
}

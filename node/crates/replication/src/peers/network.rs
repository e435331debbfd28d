//! The gRPC client for `blobs.proto`. Every wait for a message has a timeout.

use std::time::Duration;

use blobs::sketch::Cell;
use bytes::{Bytes, BytesMut};
use consensus::{ChannelClass, CorrelatedChannel, RequestIdInterceptor};
use domain::{Digest, NodeId, limits};
use prost::Message as _;
use proto::blobs as wire;
use proto::blobs::blobs_client::BlobsClient;
use tonic::{Code, Status, Streaming};

use super::wire::{MalformedMessage, Part, ReadRequest, SmallReply, digest_to_wire};
use crate::context::Context;
use crate::model::findings::{CheckOptions, ReplicaCondition};
use crate::model::metadata::FetchProgress;

/// Timeout for a request that makes the peer scan many replicas.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a check that also reads the replicas' contents.
const DEEP_CHECK_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Maximum size of a sketch response.
const SKETCH_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SourceError {
    /// The node did not respond or the connection failed.
    Unreachable(String),
    /// The node is healthy but at its concurrency limit.
    Busy(String),
    /// The node is healthy, but its replica is missing or corrupt, or its response was invalid.
    BadReplica(String),
}

impl SourceError {
    pub(crate) fn detail(&self) -> &str {
        match self {
            SourceError::Unreachable(detail) | SourceError::Busy(detail) | SourceError::BadReplica(detail) => detail,
        }
    }
}

fn from_status(status: &Status) -> SourceError {
    let detail = if status.message().is_empty() { status.code().description() } else { status.message() }.to_owned();
    match status.code() {
        Code::NotFound | Code::DataLoss | Code::InvalidArgument | Code::OutOfRange => SourceError::BadReplica(detail),
        Code::ResourceExhausted => SourceError::Busy(detail),
        _ => SourceError::Unreachable(detail),
    }
}

fn timeout_error(operation: &str, limit: Duration) -> SourceError {
    SourceError::Unreachable(format!("{operation} took longer than {} ms", limit.as_millis()))
}

fn malformed(error: &MalformedMessage) -> SourceError {
    SourceError::BadReplica(error.to_string())
}

pub(crate) fn client(
    context: &Context,
    node: NodeId,
    class: ChannelClass,
) -> Result<BlobsClient<CorrelatedChannel>, SourceError> {
    let unknown = || SourceError::Unreachable("node is not known".to_owned());
    let channel = context.cluster.channel(node, class).ok_or_else(unknown)?;
    Ok(BlobsClient::new(RequestIdInterceptor::wrap(channel)).max_decoding_message_size(2 * limits::HASH_CHUNK_BYTES))
}

/// A running read from a peer.
pub(crate) struct RemoteRead {
    stream: Streaming<wire::ReadReply>,
    idle_timeout: Duration,
    /// The chunk hashes of the entire blob, if requested. Not verified yet.
    pub(crate) hashes: Bytes,
    left_over: Bytes,
}

/// Starts a read and waits for the header and chunk hashes. `size` is the blob's size according to the metadata.
pub(crate) async fn read(
    context: &Context,
    (node, class): (NodeId, ChannelClass),
    request: ReadRequest,
    size: u64,
) -> Result<RemoteRead, SourceError> {
    let first_byte_timeout = Duration::from_millis(context.config.first_byte_ms_max);
    let mut client = client(context, node, class)?;
    let opening = async {
        let reply = client.read(wire::ReadRequest::from(request)).await.map_err(|status| from_status(&status))?;
        let mut stream = reply.into_inner();
        let header = match next(&mut stream).await? {
            Some(Part::Header(header)) => header,
            _ => return Err(SourceError::BadReplica("response does not start with a header".to_owned())),
        };
        Ok((stream, header))
    };
    let (stream, header) = tokio::time::timeout(first_byte_timeout, opening)
        .await
        .map_err(|_| timeout_error("first message", first_byte_timeout))??;
    if header.size != size {
        return Err(SourceError::BadReplica(format!("replica has {} bytes, expected {size}", header.size)));
    }
    let expected = if request.with_hashes { blobs::chunk_count(size) * 32 } else { 0 };
    if header.hashes_bytes != expected {
        return Err(SourceError::BadReplica(format!(
            "got {} bytes of chunk hashes, expected {expected}",
            header.hashes_bytes
        )));
    }
    let idle_timeout = Duration::from_millis(context.config.progress_ms_max);
    let mut read = RemoteRead { stream, idle_timeout, hashes: Bytes::new(), left_over: Bytes::new() };
    read.hashes = read.receive_hashes(expected).await?;
    Ok(read)
}

async fn next(stream: &mut Streaming<wire::ReadReply>) -> Result<Option<Part>, SourceError> {
    match stream.message().await {
        Ok(Some(reply)) => Part::try_from(reply).map(Some).map_err(|error| malformed(&error)),
        Ok(None) => Ok(None),
        Err(status) => Err(from_status(&status)),
    }
}

impl RemoteRead {
    async fn part(&mut self) -> Result<Option<Part>, SourceError> {
        let limit = self.idle_timeout;
        tokio::time::timeout(limit, next(&mut self.stream)).await.map_err(|_| timeout_error("next message", limit))?
    }

    async fn receive_hashes(&mut self, expected: u64) -> Result<Bytes, SourceError> {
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
    pub(crate) async fn read_exact(&mut self, length: usize) -> Result<Bytes, SourceError> {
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
    limit: Duration,
}

pub(crate) async fn read_many(context: &Context, node: NodeId, digests: &[Digest]) -> Result<RemoteBatch, SourceError> {
    let first_byte_timeout = Duration::from_millis(context.config.first_byte_ms_max);
    let request = wire::ReadManyRequest { digests: digests.iter().map(digest_to_wire).collect() };
    let mut client = client(context, node, ChannelClass::Bulk)?;
    let reply = tokio::time::timeout(first_byte_timeout, client.read_many(request))
        .await
        .map_err(|_| timeout_error("first message", first_byte_timeout))?
        .map_err(|status| from_status(&status))?;
    Ok(RemoteBatch { stream: reply.into_inner(), limit: Duration::from_millis(context.config.progress_ms_max) })
}

impl RemoteBatch {
    /// Returns `None` at the end of the batch.
    pub(crate) async fn next(&mut self) -> Result<Option<SmallReply>, SourceError> {
        let reply = tokio::time::timeout(self.limit, self.stream.message())
            .await
            .map_err(|_| timeout_error("next message", self.limit))?
            .map_err(|status| from_status(&status))?;
        reply.map(|reply| reply.try_into().map_err(|error| malformed(&error))).transpose()
    }
}

/// Requests priority for blobs on another node, and returns that region's progress.
pub(crate) async fn prioritize(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
) -> Result<FetchProgress, SourceError> {
    let limit = Duration::from_millis(context.config.first_byte_ms_max);
    let request = wire::UrgeRequest { digests: digests.iter().map(digest_to_wire).collect() };
    let mut client = client(context, node, ChannelClass::Bulk)?;
    let reply = tokio::time::timeout(limit, client.urge(request))
        .await
        .map_err(|_| timeout_error("priority request", limit))?
        .map_err(|status| from_status(&status))?;
    super::wire::decode_progress(digests, reply.into_inner()).map_err(|error| malformed(&error))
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
) -> Result<RemoteCells, SourceError> {
    let number = |cells: usize| u32::try_from(cells).unwrap_or(u32::MAX);
    let request = wire::SketchRequest { session, from: number(from), to: number(to) };
    let request_bytes = request.encoded_len();
    let mut client = client(context, node, ChannelClass::Bulk)?.max_decoding_message_size(SKETCH_BYTES_MAX);
    let reply = tokio::time::timeout(SCAN_TIMEOUT, client.sketch(request))
        .await
        .map_err(|_| timeout_error("sketch request", SCAN_TIMEOUT))?
        .map_err(|status| from_status(&status))?
        .into_inner();
    let bytes = (request_bytes + reply.encoded_len()) as u64;
    let (from, cells) = super::wire::cells_from_wire(&reply).map_err(|error| malformed(&error))?;
    Ok(RemoteCells { session: reply.session, from, cells, bytes })
}

/// Makes a peer check its replicas of `digests`.
pub(crate) async fn check(
    context: &Context,
    node: NodeId,
    digests: &[Digest],
    CheckOptions { deep, repair }: CheckOptions,
) -> Result<Vec<ReplicaCondition>, SourceError> {
    let request = wire::CheckRequest { digests: digests.iter().map(digest_to_wire).collect(), deep, repair };
    let mut client = client(context, node, ChannelClass::Bulk)?;
    let timeout = if deep { DEEP_CHECK_TIMEOUT } else { SCAN_TIMEOUT };
    let reply = tokio::time::timeout(timeout, client.check(request))
        .await
        .map_err(|_| timeout_error("replica check", timeout))?
        .map_err(|status| from_status(&status))?;
    let findings = reply.into_inner().findings;
    if findings.len() != digests.len() {
        return Err(SourceError::BadReplica(format!("got {} results for {} replicas", findings.len(), digests.len())));
    }
    findings.into_iter().map(|raw| super::wire::condition_from_wire(raw).map_err(|error| malformed(&error))).collect()
}

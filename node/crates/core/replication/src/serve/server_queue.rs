//! Sends responses to a peer with a bounded message size and a timeout.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ByteStream, ReadError, ReplicaDescriptor};
use bytes::{Bytes, BytesMut};
use domain::{ByteRange, ReplicaId, limits};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use proto::blobs as wire;
use tokio::sync::mpsc;
use tonic::Status;

use super::{ServeState, unavailable};
use crate::model::backup::{BackupBlob, is_absent};
use crate::peers::wire::{Header, Part, ReadRequest};

/// How long a peer may leave a stream unread.
const UNREAD_MAX: Duration = Duration::from_secs(5 * 60);

pub(super) type ReadQueue = mpsc::Sender<Result<wire::ReadReply, Status>>;

/// A source from which a range can be sent.
pub(super) struct Opened {
    pub(super) size: u64,
    /// Empty unless requested.
    pub(super) hashes: Bytes,
    pub(super) body: ByteStream<Status>,
}

pub(super) async fn send_opened(queue: ReadQueue, copy: ReplicaId, mut opened: Opened) {
    let mut is_open = send_header(&queue, opened.size, copy, opened.hashes).await;
    while is_open && let Some(piece) = opened.body.next().await {
        match piece {
            Ok(piece) => is_open = send_all(&queue, piece, Part::Data).await,
            Err(status) => {
                send(&queue, Err(status)).await;
                return;
            }
        }
    }
}

/// Returns `false` if the peer has disconnected or stopped reading.
pub(super) async fn send<T>(queue: &mpsc::Sender<Result<T, Status>>, item: Result<T, Status>) -> bool {
    matches!(tokio::time::timeout(UNREAD_MAX, queue.send(item)).await, Ok(Ok(())))
}

pub(super) async fn send_header(queue: &ReadQueue, size: u64, copy: ReplicaId, hashes: Bytes) -> bool {
    let header = Header { size, copy, hashes_bytes: hashes.len() as u64 };
    send(queue, Ok(Part::Header(header).into())).await && send_all(queue, hashes, Part::Hashes).await
}

/// Sends bytes in messages of bounded size.
pub(super) async fn send_all(queue: &ReadQueue, mut bytes: Bytes, part: fn(Bytes) -> Part) -> bool {
    while !bytes.is_empty() {
        let message = bytes.split_to(bytes.len().min(limits::BULK_MESSAGE_BYTES));
        if !send(queue, Ok(part(message).into())).await {
            return false;
        }
    }
    true
}

pub(super) fn check_range(request: &ReadRequest, size: u64) -> Result<(), Status> {
    if request.end > size { Err(Status::out_of_range(format!("blob has {size} bytes"))) } else { Ok(()) }
}

/// The chunk hashes, if requested, and the data, if the range is not empty.
pub(super) type OpenReplica = (Bytes, Option<ByteStream<ReadError>>);

pub(super) async fn open(
    shared: &ServeState,
    stored: ReplicaDescriptor,
    request: &ReadRequest,
) -> Result<OpenReplica, ReadError> {
    let ReadRequest { start, end, with_hashes, slice, .. } = *request;
    let hashes = if with_hashes { shared.context.blobs.chunk_hashes(stored).await? } else { Bytes::new() };
    let bytes =
        if start == end { None } else { Some(shared.context.blobs.read(stored, ByteRange { start, end }).await?) };
    let Some(slice) = slice else { return Ok((hashes, bytes)) };
    let chunk = collect(bytes).await?;
    let proof = runtime::spawn_blocking(move || blobs::prove_slice(&chunk, slice)).await;
    let proof = proof.map_err(|error| ReadError::Storage { detail: error.to_string() })?;
    Ok((hashes, Some(Box::pin(stream::iter([Ok(proof)])))))
}

/// Opens a blob that this node has yet to restore.
pub(super) async fn open_backup(shared: &ServeState, request: ReadRequest) -> Result<Opened, Status> {
    let to_status =
        |error: io::Error| if is_absent(&error) { Status::not_found(error.to_string()) } else { unavailable(error) };
    let ReadRequest { digest, start, end, with_hashes, .. } = request;
    let size = shared.health.blob_info(&digest).map_err(unavailable)?.0.blob.map_or(0, |blob| blob.size);
    let opened = shared.context.open_backup(digest, ByteRange { start, end }, with_hashes).await;
    let BackupBlob { hashes, body } = opened.map_err(to_status)?;
    Ok(Opened { size, hashes, body: body.map_err(to_status).boxed() })
}

pub(super) async fn collect(bytes: Option<ByteStream<ReadError>>) -> Result<Bytes, ReadError> {
    let Some(mut bytes) = bytes else { return Ok(Bytes::new()) };
    let mut buffer = BytesMut::new();
    while let Some(piece) = bytes.next().await {
        buffer.extend_from_slice(&piece?);
    }
    Ok(buffer.freeze())
}

pub(super) fn into_opened(shared: Arc<ServeState>, stored: ReplicaDescriptor, (hashes, bytes): OpenReplica) -> Opened {
    let body = stream::iter(bytes).flatten().map_err(move |failure| shared.fail(stored, failure)).boxed();
    Opened { size: stored.size, hashes, body }
}

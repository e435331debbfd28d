//! Sends responses to a peer with a bounded message size and a timeout.

use std::time::Duration;

use blobs::handle::ByteStream;
use bytes::Bytes;
use domain::{ReplicaId, limits};
use futures_util::StreamExt as _;
use proto::blobs as wire;
use tokio::sync::mpsc;
use tonic::Status;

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

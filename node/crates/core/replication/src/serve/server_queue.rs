//! Sends responses to a peer with a bounded message size and a timeout.

use std::time::Duration;

use bytes::Bytes;
use domain::{ReplicaId, limits};
use proto::blobs as wire;
use tokio::sync::mpsc;
use tonic::Status;

use crate::peers::wire::{Header, Part};

/// How long a peer may leave a stream unread.
const UNREAD_MAX: Duration = Duration::from_secs(5 * 60);

pub(super) type ReadQueue = mpsc::Sender<Result<wire::ReadReply, Status>>;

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

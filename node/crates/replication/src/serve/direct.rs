//! Streams verified chunks from a holder to a client without staging them on disk.
//!
//! Buffered chunks count towards the memory budget of all pulls. When the budget is exhausted, a reader keeps only a
//! small slice and refetches the chunk for the next one. Stalled clients can therefore slow others down but never block
//! them.

use std::sync::Arc;

use blobs::ChunkHashes;
use bytes::Bytes;
use consensus::ChannelClass;
use domain::{Digest, NodeId, limits};
use state::rows;
use tokio::sync::OwnedSemaphorePermit;

use super::ServeState;
use crate::model::config::CHUNK_BYTES;
use crate::model::error::FetchError;
use crate::peers::failover::Failover;
use crate::peers::network::{self, RemoteRead, SourceError};
use crate::peers::wire::ReadRequest;

/// How much a reader buffers when the memory budget is exhausted.
const SLICE_BYTES: usize = 64 * 1024;

/// Widens a range to chunk boundaries, clamped to the blob's size.
fn align_to_chunks(start: u64, end: u64, size: u64) -> (u64, u64) {
    (start / CHUNK_BYTES * CHUNK_BYTES, end.div_ceil(CHUNK_BYTES).saturating_mul(CHUNK_BYTES).min(size))
}

/// An open stream of chunks from a holder.
struct PeerStream {
    node: NodeId,
    read: RemoteRead,
    /// The offset of the next chunk.
    offset: u64,
    end: u64,
    /// This stream's share of the read-ahead budget.
    _permit: OwnedSemaphorePermit,
}

/// Returns the end of the next request: several chunks if the read-ahead budget allows, otherwise one. The budget
/// exists because a stalled client's unread chunks occupy the shared HTTP/2 window.
fn reserve_read_ahead(shared: &ServeState, start: u64, stop: u64) -> Option<(u64, OwnedSemaphorePermit)> {
    let chunks = (stop - start).div_ceil(CHUNK_BYTES).min(shared.context.link_config().direct_chunks).max(1);
    let reserve = |chunks: u64| {
        let spare = u32::try_from(chunks - 1).ok()?;
        let permit = shared.read_ahead_slots.clone().try_acquire_many_owned(spare).ok()?;
        Some((stop.min(start + chunks * CHUNK_BYTES), permit))
    };
    reserve(chunks).or_else(|| reserve(1))
}

#[derive(Default)]
pub(super) struct DirectReader {
    hashes: Option<ChunkHashes>,
    remote: Option<PeerStream>,
    /// The client has already received data.
    has_started: bool,
    /// The holders that have failed since the last chunk.
    failover: Failover,
    /// The offset and contents of the verified buffer.
    chunk: Option<(u64, Bytes)>,
}

impl DirectReader {
    /// Takes over a read from another source.
    pub(super) fn resume(has_started: bool) -> Self {
        DirectReader { has_started, ..DirectReader::default() }
    }

    pub(super) async fn next(
        &mut self,
        shared: &Arc<ServeState>,
        digest: Digest,
        blob: &rows::Blob,
        cursor: u64,
        end: u64,
    ) -> Result<Bytes, FetchError> {
        loop {
            if let Some((start, chunk)) = &self.chunk
                && (*start..*start + chunk.len() as u64).contains(&cursor)
            {
                let from = usize::try_from(cursor - start).expect("offset is within a chunk");
                let until = usize::try_from(end - start).unwrap_or(usize::MAX);
                let until = until.min(chunk.len()).min(from + limits::BULK_MESSAGE_BYTES);
                return Ok(chunk.slice(from..until));
            }
            let (start, stop) = align_to_chunks(cursor, end, blob.size);
            let node = match &self.remote {
                Some(remote) if remote.offset == start => remote.node,
                _ => match self.choose_holder(shared, digest, blob.size)? {
                    Some(node) => node,
                    None => {
                        let failed = self.failover.error(digest, |node| shared.context.cluster.peer_name(node));
                        tokio::time::sleep(self.failover.next_round(self.has_started).ok_or(failed)?).await;
                        continue;
                    }
                },
            };
            // Release the previous chunk's memory first.
            self.chunk = None;
            match self.fill_buffer(shared, digest, blob, node, (start, stop), cursor).await {
                Ok(chunk) => {
                    self.has_started = true;
                    self.failover.reset();
                    self.chunk = Some(chunk);
                }
                Err(error) => {
                    self.remote = None;
                    shared.fetcher.peers.record_failure(node, &digest, &error);
                    self.failover.record_failure(node, error);
                }
            }
        }
    }

    /// Fetches the chunk at `start`. Keeps all of it if the memory budget allows, and otherwise a slice from `cursor`.
    async fn fill_buffer(
        &mut self,
        shared: &Arc<ServeState>,
        digest: Digest,
        blob: &rows::Blob,
        node: NodeId,
        (start, stop): (u64, u64),
        cursor: u64,
    ) -> Result<(u64, Bytes), SourceError> {
        let end = stop.min(start + CHUNK_BYTES);
        if let Some(reservation) = shared.context.blobs.reserve_client_memory(end - start) {
            return Ok((start, reservation.attach(self.fetch(shared, digest, blob, node, start, stop).await?)));
        }
        let _permit = shared.overflow_slots.acquire().await;
        let chunk = self.fetch(shared, digest, blob, node, start, end).await?;
        let from = usize::try_from(cursor - start).expect("offset is within a chunk");
        // Copy, because a shared slice would keep the entire chunk in memory.
        Ok((cursor, Bytes::copy_from_slice(&chunk[from..chunk.len().min(from + SLICE_BYTES)])))
    }

    /// The best holder that has not failed since the last chunk, if any.
    fn choose_holder(&self, shared: &ServeState, digest: Digest, size: u64) -> Result<Option<NodeId>, FetchError> {
        let holders = shared.health.blob_info(&digest)?.0.holders;
        if holders.is_empty() {
            return Err(FetchError::NoHolder { digest });
        }
        Ok(self.failover.next_untried(shared.fetcher.rank_sources(&digest, size, None, &holders)))
    }

    /// Reads and verifies the chunk at `start`, from the open stream or from a new one that extends towards `stop`.
    async fn fetch(
        &mut self,
        shared: &Arc<ServeState>,
        digest: Digest,
        blob: &rows::Blob,
        node: NodeId,
        start: u64,
        stop: u64,
    ) -> Result<Bytes, SourceError> {
        let bad = |detail: &str| SourceError::BadReplica(detail.to_owned());
        let mut running = shared.fetcher.peers.track_transfer(node);
        let reusable = self.remote.as_ref().is_some_and(|remote| remote.offset == start);
        if !reusable {
            // The chunk hashes may be cached from a read of another range.
            self.hashes =
                self.hashes.take().or_else(|| shared.context.blobs.cached_chunk_hashes(blob.size, &blob.root));
            let with_hashes = self.hashes.is_none() && blob.size > CHUNK_BYTES;
            // Release the previous stream's read-ahead permits first.
            self.remote = None;
            let (end, permit) =
                reserve_read_ahead(shared, start, stop).ok_or_else(|| bad("could not reserve read-ahead capacity"))?;
            let request = ReadRequest { digest, start, end, with_hashes, relay: false };
            let source = (node, ChannelClass::Direct);
            let remote = network::read(&shared.context, source, request, blob.size).await?;
            if self.hashes.is_none() {
                let raw =
                    if with_hashes { remote.hashes.clone() } else { Bytes::copy_from_slice(blob.root.as_bytes()) };
                self.hashes = shared.context.blobs.verify_chunk_hashes(blob.size, &blob.root, raw);
            }
            self.remote = Some(PeerStream { node, read: remote, offset: start, end, _permit: permit });
        }
        let hashes = self.hashes.as_ref().ok_or_else(|| bad("chunk hashes do not match the blob's root hash"))?;
        let remote = self.remote.as_mut().ok_or_else(|| bad("no stream"))?;
        let length = usize::try_from(CHUNK_BYTES.min(stop - start)).expect("chunk size fits in usize");
        let chunk = remote.read.read_exact(length).await?;
        if !hashes.verify(start / CHUNK_BYTES, &chunk) {
            return Err(bad("peer sent corrupt data"));
        }
        remote.offset = start + length as u64;
        if remote.offset >= remote.end {
            self.remote = None;
        }
        running.record_bytes(length);
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_widen_to_chunk_boundaries() {
        assert_eq!(align_to_chunks(0, 1, 10), (0, 10));
        assert_eq!(align_to_chunks(CHUNK_BYTES + 5, CHUNK_BYTES + 6, 5 * CHUNK_BYTES), (CHUNK_BYTES, 2 * CHUNK_BYTES));
        assert_eq!(align_to_chunks(CHUNK_BYTES, 2 * CHUNK_BYTES, 2 * CHUNK_BYTES), (CHUNK_BYTES, 2 * CHUNK_BYTES));
        assert_eq!(
            align_to_chunks(2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 3, 2 * CHUNK_BYTES + 3),
            (2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 3)
        );
    }
}

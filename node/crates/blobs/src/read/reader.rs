//! Streams blobs within a memory budget, because clients and peers may stall until their connection times out.
//!
//! While the budget allows, a reader buffers whole chunks and reads ahead. Otherwise it continues in small slices, and
//! reads and verifies a whole chunk for each slice. Stalled readers therefore slow others down, but never block them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::ByteRange;
use domain::limits::HASH_CHUNK_BYTES;
use futures_util::{StreamExt, stream};
use runtime::ThreadPool;
use runtime::threads::JobHandle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::replica::{OpenReplica, Pieces, slice_chunk};
use crate::buffers::{Block, BufferPool, with_permit};
use crate::hash::chunk_range;
use crate::model::{ByteStream, ReadError, ReplicaDescriptor};
use crate::store::Store;

/// The most that a reader buffers when the budget is exhausted.
const SLICE_BYTES: u64 = 64 * 1024;
/// Concurrent chunk reads outside the budget, for readers that get slices.
const SLICE_READS_MAX: usize = 8;

/// The memory budget of all client reads, or of all peer reads.
#[derive(Debug)]
pub(crate) struct ReadBudget {
    /// One permit per byte.
    free: Arc<Semaphore>,
    bytes: usize,
    slice_permits: Arc<Semaphore>,
    /// Its block size determines the size of the streamed pieces.
    pub(crate) buffers: Arc<BufferPool>,
    /// Whether data read from a bucket is cached on local disk.
    caches_bucket_reads: bool,
}

impl ReadBudget {
    pub(crate) fn new(bytes: usize, buffers: Arc<BufferPool>, caches_bucket_reads: bool) -> Self {
        let bytes = bytes.min(Semaphore::MAX_PERMITS);
        let slice_permits = Arc::new(Semaphore::new(SLICE_READS_MAX));
        ReadBudget { free: Arc::new(Semaphore::new(bytes)), bytes, slice_permits, buffers, caches_bucket_reads }
    }

    fn try_acquire(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).ok()?;
        self.free.clone().try_acquire_many_owned(bytes).ok()
    }

    /// None if the budget is exhausted.
    pub(crate) fn try_reserve(&self, bytes: u64) -> Option<ReadReservation> {
        self.try_acquire(bytes).map(ReadReservation)
    }

    /// Returns a buffer, and how many of `wanted` bytes may be read into it.
    pub(crate) fn take_block(&self, wanted: u64) -> (Block, u64) {
        let block_bytes = self.buffers.block_bytes() as u64;
        let permit = if wanted > SLICE_BYTES { self.try_acquire(block_bytes) } else { None };
        let Some(permit) = permit else {
            let bytes = wanted.min(SLICE_BYTES);
            return (self.buffers.take_for(bytes as usize), bytes);
        };
        let mut block = self.buffers.take();
        block.permit = Some(permit);
        (block, wanted.min(block_bytes))
    }

    /// Charges an external read of one chunk to the budget. If the budget is exhausted, returns only the first slice,
    /// copied so that the chunk's memory is freed.
    pub(crate) async fn read_within_budget(
        &self,
        chunk_bytes: u64,
        read: impl Future<Output = Result<Bytes, ReadError>>,
    ) -> Result<Bytes, ReadError> {
        if let Some(reservation) = self.try_reserve(chunk_bytes) {
            return Ok(reservation.attach(read.await?));
        }
        let _permit = self.slice_permits.acquire().await.map_err(ReadError::storage)?;
        let data = read.await?;
        let length = usize::try_from(SLICE_BYTES).unwrap_or(usize::MAX).min(data.len());
        Ok(Bytes::copy_from_slice(&data[..length]))
    }

    /// Read-ahead is allowed while more than half of the budget is free.
    fn allows_read_ahead(&self) -> bool {
        self.free.available_permits() > self.bytes / 2
    }
}

/// A reservation from a read memory budget, released on drop.
#[derive(Debug)]
pub struct ReadReservation(OwnedSemaphorePermit);

impl ReadReservation {
    /// Keeps the reservation until the last slice of `bytes` is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        with_permit(bytes, self.0)
    }
}

struct Reader {
    threads: ThreadPool,
    budget: Arc<ReadBudget>,
    source: Arc<OpenReplica>,
    /// The range that remains to be read.
    wanted: Range<u64>,
    /// Verified data that has not been yielded yet.
    ready: VecDeque<Bytes>,
    /// Reads in flight, in order.
    in_flight: VecDeque<JobHandle<Pieces>>,
    /// The end offset of the reads in flight.
    read_ahead_end: u64,
}

/// See [`crate::Handle::read`].
pub(crate) async fn read(
    store: &Arc<Store>,
    budget: &Arc<ReadBudget>,
    replica: ReplicaDescriptor,
    range: ByteRange,
) -> Result<ByteStream<ReadError>, ReadError> {
    let wanted = range.start..range.end.min(replica.size);
    let chunk = chunk_range(replica.size, wanted.start / HASH_CHUNK_BYTES as u64);
    let permit = if wanted.is_empty() { None } else { budget.try_acquire(chunk.end - chunk.start) };
    if permit.is_some()
        && let Some(data) = store.chunk_cache.get(replica.copy, wanted.start / HASH_CHUNK_BYTES as u64)
        && wanted.end <= chunk.end
    {
        let part = slice_chunk(&data, &chunk, &wanted, permit);
        return Ok(stream::iter([Ok(part)]).boxed());
    }
    let (buffers, caches_bucket_reads) = (Arc::clone(&budget.buffers), budget.caches_bucket_reads);
    // Open and read in one job. For a small blob, a thread handoff costs more than the read.
    let opened = store.run(move |store| {
        let source = OpenReplica::open(store, buffers, replica, caches_bucket_reads)?;
        let first = permit.map_or(Ok(Vec::new()), |permit| source.read_chunk(&wanted, Some(permit)))?;
        Ok::<_, ReadError>((source, first))
    });
    let (source, first) = opened.await??;
    stream(store, budget, source, range, first).await
}

/// Streams a range of an open replica. `first` is the start of the range, if it has been read already.
pub(crate) async fn stream(
    store: &Store,
    budget: &Arc<ReadBudget>,
    source: OpenReplica,
    range: ByteRange,
    first: Vec<Bytes>,
) -> Result<ByteStream<ReadError>, ReadError> {
    let source = Arc::new(source);
    let wanted = range.start..range.end.min(source.size());
    if wanted.is_empty() {
        return Ok(stream::empty().boxed());
    }
    let (threads, budget, read_ahead_end) = (store.threads.clone(), Arc::clone(budget), wanted.start);
    let mut reader =
        Reader { threads, budget, source, wanted, ready: VecDeque::new(), in_flight: VecDeque::new(), read_ahead_end };
    if first.is_empty() {
        reader.load().await?;
    } else {
        reader.push_ready(first);
    }
    // `try_unfold` ends the stream after an error, so that the body cannot continue past a gap.
    let pieces = stream::try_unfold(reader, |mut reader| async move {
        if reader.ready.is_empty() && !reader.wanted.is_empty() {
            reader.load().await?;
        }
        Ok::<_, ReadError>(reader.ready.pop_front().map(|piece| (piece, reader)))
    });
    Ok(pieces.boxed())
}

impl Reader {
    /// Buffers the next chunk or slice, and starts read-ahead.
    async fn load(&mut self) -> Result<(), ReadError> {
        if self.in_flight.is_empty()
            && let Some(data) = self.source.cached_chunk(self.wanted.start)
            && let Some(permit) = self.budget.try_acquire(data.len() as u64)
        {
            let chunk = self.source.chunk_at(self.wanted.start);
            self.push_ready(vec![slice_chunk(&data, &chunk, &self.wanted, Some(permit))]);
            return Ok(());
        }
        let reading = match self.in_flight.pop_front() {
            Some(reading) => reading,
            None => self.start_next_read().await?,
        };
        let pieces = reading.await.map_err(ReadError::storage)??;
        self.push_ready(pieces);
        Ok(())
    }

    /// Buffers `pieces`, and starts read-ahead.
    fn push_ready(&mut self, pieces: Vec<Bytes>) {
        self.ready = pieces.into();
        self.wanted.start += self.ready.iter().map(|piece| piece.len() as u64).sum::<u64>();
        self.read_ahead_end = self.read_ahead_end.max(self.wanted.start);
        while self.in_flight.len() < self.source.read_concurrency
            && self.read_ahead_end < self.wanted.end
            && self.budget.allows_read_ahead()
        {
            if self.in_flight.is_empty() && self.source.cached_chunk(self.read_ahead_end).is_some() {
                // A cached chunk needs no read-ahead.
                break;
            }
            let range = self.source.request_range(&(self.read_ahead_end..self.wanted.end));
            let Some(permit) = self.budget.try_acquire(range.end - range.start) else { break };
            let (source, wanted) = (Arc::clone(&self.source), self.read_ahead_end..self.wanted.end);
            self.in_flight.push_back(self.threads.start(move || source.read_until(&wanted, range.end, Some(permit))));
            self.read_ahead_end = range.end;
        }
    }

    /// Starts reading the next chunk, or only a slice if the budget is exhausted.
    async fn start_next_read(&self) -> Result<JobHandle<Pieces>, ReadError> {
        let (source, wanted) = (Arc::clone(&self.source), self.wanted.clone());
        let chunk = source.chunk_at(wanted.start);
        if let Some(permit) = self.budget.try_acquire(chunk.end - chunk.start) {
            return Ok(self.threads.start(move || source.read_chunk(&wanted, Some(permit))));
        }
        let permit = self.budget.slice_permits.clone().acquire_owned().await.map_err(ReadError::storage)?;
        Ok(self.threads.start(move || {
            let _permit = permit;
            let slice = wanted.start..wanted.end.min(wanted.start + SLICE_BYTES);
            // Copy, so that the chunk's blocks return to the pool.
            Ok(vec![Bytes::from(source.read_chunk(&slice, None)?.concat())])
        }))
    }
}

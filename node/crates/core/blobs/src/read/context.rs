//! The memory budget, buffers and I/O queues of all client reads, or of all peer reads. Peers have their own, so that a
//! rollout does not delay replication.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;
use futures_util::FutureExt as _;
use runtime::threads::JobHandle;
use runtime::{TaskKind, Tasks, ThreadPool};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::buffers::{Block, BufferPool, with_permit};
use crate::chunk_cache::ChunkCache;
use crate::hash::{ChecksumTable, SLICE_BYTES};
use crate::model::ReadError;
use crate::store::Store;

const MIB: usize = 1024 * 1024;
/// A client's largest piece from the page cache. It stays in the CPU cache from the read until the send.
const PIECE_BYTES: usize = 256 * 1024;
/// The charge for a large piece of a shared chunk. The chunk is charged already, but a connection that cannot send the
/// piece at once fills its own buffers.
const CONNECTION_BUFFER_BYTES: usize = 64 * 1024;
/// Concurrent jobs in each queue. Those for the disk and the bucket each occupy a thread.
const DISK_JOBS_MAX: u32 = 32;
const BUCKET_REQUESTS_MAX: u32 = 64;
/// Half of the reads that a holder serves concurrently.
const PEER_REQUESTS_MAX: u32 = 32;
/// The least memory that a queue has for loads beyond the budget.
const SCRATCH_BYTES_MIN: usize = 8 * MIB;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Clients,
    Peers,
}

/// Each resource that can hang has its own queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Queue {
    Disk,
    Bucket,
    Peers,
}

/// Admits jobs in FIFO order. It also limits the scratch memory of loads that the budget does not cover.
struct JobQueue {
    slots: Arc<Semaphore>,
    slots_max: u32,
    scratch_bytes_per_slot: usize,
}

impl JobQueue {
    fn new(slots_max: u32, scratch_bytes: usize) -> Self {
        let slots = Arc::new(Semaphore::new(slots_max as usize));
        JobQueue { slots, slots_max, scratch_bytes_per_slot: scratch_bytes / slots_max as usize }
    }

    async fn enter(&self, scratch_bytes: usize) -> Result<OwnedSemaphorePermit, ReadError> {
        let slots = u32::try_from(scratch_bytes.div_ceil(self.scratch_bytes_per_slot)).unwrap_or(u32::MAX);
        Arc::clone(&self.slots).acquire_many_owned(slots.clamp(1, self.slots_max)).await.map_err(ReadError::storage)
    }
}

pub(crate) struct ReadContext {
    pub(super) audience: Audience,
    /// One permit per byte.
    pub(super) budget: Arc<Semaphore>,
    budget_bytes: usize,
    /// Buffers for reads on a thread, where a larger read saves handoffs.
    pub(super) chunk_buffers: Arc<BufferPool>,
    /// Buffers for reads from the page cache.
    pub(super) piece_buffers: Arc<BufferPool>,
    slice_buffers: Arc<BufferPool>,
    disk_queue: JobQueue,
    bucket_queue: JobQueue,
    peer_queue: JobQueue,
    pub(super) threads: ThreadPool,
    pub(super) tasks: Tasks,
    pub(super) chunk_cache: Arc<ChunkCache>,
    pub(super) checksums: Arc<ChecksumTable>,
}

impl ReadContext {
    pub(super) fn new(store: &Store, audience: Audience, budget_bytes: usize) -> Self {
        let budget_bytes = budget_bytes.min(Semaphore::MAX_PERMITS);
        let scratch_bytes = SCRATCH_BYTES_MIN.max(budget_bytes / 2);
        let chunk_buffers = BufferPool::with_idle_limit(HASH_CHUNK_BYTES, SCRATCH_BYTES_MIN.max(budget_bytes / 4));
        let piece_buffers = match audience {
            Audience::Clients => BufferPool::with_idle_limit(PIECE_BYTES, 8 * MIB),
            // A peer can use only whole chunks.
            Audience::Peers => Arc::clone(&chunk_buffers),
        };
        ReadContext {
            audience,
            budget: Arc::new(Semaphore::new(budget_bytes)),
            budget_bytes,
            chunk_buffers,
            piece_buffers,
            slice_buffers: BufferPool::with_idle_limit(SLICE_BYTES, 2 * MIB),
            disk_queue: JobQueue::new(DISK_JOBS_MAX, scratch_bytes),
            bucket_queue: JobQueue::new(BUCKET_REQUESTS_MAX, scratch_bytes),
            peer_queue: JobQueue::new(PEER_REQUESTS_MAX, scratch_bytes),
            threads: store.threads.clone(),
            tasks: store.tasks.clone(),
            chunk_cache: Arc::clone(&store.chunk_cache),
            checksums: Arc::clone(&store.checksums),
        }
    }

    /// Charges a buffer to the budget. One that fills most of a pooled block occupies all of it. None if the budget is
    /// exhausted.
    pub(super) fn try_charge(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.budget).try_acquire_many_owned(u32::try_from(bytes.next_power_of_two()).ok()?).ok()
    }

    /// Read-ahead leaves a quarter of the budget to reads that a client is waiting for.
    pub(super) fn allows_read_ahead(&self) -> bool {
        self.budget.available_permits() > self.budget_bytes / 4
    }

    /// Returns a buffer from `pool`, or one for a slice if the budget is exhausted, and how many of `wanted` bytes fit.
    pub(super) fn take_buffer(&self, pool: &Arc<BufferPool>, wanted: usize) -> (Block, usize) {
        let length = wanted.min(pool.block_bytes());
        if length > SLICE_BYTES
            && let Some(permit) = self.try_charge(length)
        {
            let mut block = pool.take_for(length);
            block.permit = Some(permit);
            return (block, length);
        }
        let length = wanted.min(SLICE_BYTES);
        (self.slice_buffers.take_for(length), length)
    }

    /// The start of `wanted`, from shared `data` that begins at the slice boundary `offset`. It ends with its first
    /// slice if the budget is exhausted.
    pub(super) fn share(&self, offset: u64, data: &Bytes, wanted: &Range<u64>) -> Bytes {
        let position = |edge: u64| usize::try_from(edge - offset).unwrap_or(usize::MAX).min(data.len());
        let part = position(wanted.start)..position(wanted.end);
        let slice_end = (part.start + 1).next_multiple_of(SLICE_BYTES);
        if part.end <= slice_end {
            return data.slice(part);
        }
        match self.try_charge(CONNECTION_BUFFER_BYTES) {
            Some(permit) => with_permit(data.slice(part), permit),
            None => data.slice(part.start..slice_end),
        }
    }

    /// Waits for a job's turn. `scratch_bytes` is the memory that the job uses beyond the budget.
    ///
    /// Only a task that no client controls may wait here. A waiter is given its slots even if it is not being polled.
    pub(super) async fn enter(&self, queue: Queue, scratch_bytes: usize) -> Result<OwnedSemaphorePermit, ReadError> {
        let queue = match queue {
            Queue::Disk => &self.disk_queue,
            Queue::Bucket => &self.bucket_queue,
            Queue::Peers => &self.peer_queue,
        };
        queue.enter(scratch_bytes).await
    }

    /// Runs blocking work when its turn comes. A waiting caller occupies no thread.
    pub(crate) async fn run<T, F>(self: &Arc<Self>, queue: Queue, work: F) -> Result<T, ReadError>
    where
        T: Send + 'static,
        F: FnOnce() -> Result<T, ReadError> + Send + 'static,
    {
        let entered = self.enter(queue, 0).now_or_never();
        let job = match entered {
            Some(permit) => self.start(permit?, work),
            None => self.start_in_turn(queue, work).await.map_err(ReadError::storage)??,
        };
        job.await.map_err(ReadError::storage)?
    }

    /// Waits in a task of its own, because a response is not polled while its socket is full. Dropping the receiver
    /// leaves the queue.
    fn start_in_turn<T: Send + 'static>(
        self: &Arc<Self>,
        queue: Queue,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<Result<JobHandle<T>, ReadError>> {
        let (mut sender, started) = oneshot::channel();
        let context = Arc::clone(self);
        drop(self.tasks.spawn(TaskKind::Transfer, "queued read", async move {
            let entered = tokio::select! {
                entered = context.enter(queue, 0) => entered,
                () = sender.closed() => return,
            };
            drop(sender.send(entered.map(|permit| context.start(permit, work))));
        }));
        started
    }

    /// The job owns the permit, because it outlives a caller that times out on a hung disk.
    fn start<T: Send + 'static>(
        &self,
        permit: OwnedSemaphorePermit,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JobHandle<T> {
        self.threads.start(move || {
            let _permit = permit;
            work()
        })
    }
}

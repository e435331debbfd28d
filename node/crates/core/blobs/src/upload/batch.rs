//! Buffers upload data in blocks from a budget that all uploads share.
//!
//! Copying into a block is cheap compared with hashing, and frees the connection's buffer early. Each upload gets a
//! fair share of the blocks. An upload holds no blocks while it waits for one, and flushes its blocks if its client is
//! idle while another upload waits.
//!
//! While blocks are scarce, uploads take turns: each gets a block, fills at least half of it, and writes it. An upload
//! waits for its turn before it reads, so its data stays in the socket and not in this process.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use runtime::clock::{self, Instant};
use tokio::sync::watch;

use crate::buffers::{BLOCK_BYTES, Block, BufferPool};
use crate::fair_semaphore::FairSemaphore;
use crate::model::TenantId;

/// Batches an upload has in memory: one filling, one hashing or writing.
const BATCHES: usize = 2;
/// Blocks in the largest batch.
const BATCH_BLOCKS_MAX: usize = 4;
/// How long an upload keeps a scarce block while it waits for more pieces. Another task reads the connection, so
/// without this wait each TLS record would become a batch.
const IDLE_GRACE: Duration = Duration::from_millis(20);

/// The block budget of all uploads.
#[derive(Debug)]
pub(crate) struct UploadBudget {
    free: FairSemaphore,
    count: usize,
    /// Uploads whose bodies are arriving.
    writers: AtomicUsize,
    /// Uploads that wait for a block.
    waiting: watch::Sender<usize>,
    buffers: Arc<BufferPool>,
}

/// Counts an upload among the active writers until dropped.
pub(crate) struct BudgetShare<'a>(&'a UploadBudget, TenantId);

impl Drop for BudgetShare<'_> {
    fn drop(&mut self) {
        self.0.writers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts an upload among the waiters until dropped.
struct WaiterGuard<'a>(&'a UploadBudget);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.send_if_modified(|waiting| {
            *waiting -= 1;
            false
        });
    }
}

impl UploadBudget {
    pub(crate) fn new(bytes: usize, buffers: Arc<BufferPool>) -> Self {
        let count = (bytes / BLOCK_BYTES).max(1);
        let (waiting, _) = watch::channel(0);
        UploadBudget { free: FairSemaphore::new(count), count, writers: AtomicUsize::new(0), waiting, buffers }
    }

    pub(crate) fn join(&self, tenant: TenantId) -> BudgetShare<'_> {
        self.writers.fetch_add(1, Ordering::Relaxed);
        BudgetShare(self, tenant)
    }

    /// The number of uploads whose bodies are arriving.
    pub(crate) fn writers(&self) -> usize {
        self.writers.load(Ordering::Relaxed)
    }

    fn is_contended(&self) -> bool {
        *self.waiting.borrow() > 0
    }

    fn try_take(&self) -> Option<Block> {
        let permit = self.free.try_acquire()?;
        let mut block = self.buffers.take();
        block.permit = Some(permit);
        Some(block)
    }

    async fn take(&self, tenant: TenantId) -> Block {
        // Only the first waiter has to wake the uploads that hold blocks.
        self.waiting.send_if_modified(|waiting| {
            *waiting += 1;
            *waiting == 1
        });
        let _waiting = WaiterGuard(self);
        let permit = self.free.acquire(tenant).await;
        let mut block = self.buffers.take();
        block.permit = permit;
        block
    }

    /// Resolves when `batch` must release its blocks, because another upload waits for one.
    pub(crate) async fn wait_for_contention(&self, batch: &Batch) {
        // This cannot fail, because `self` owns the sender.
        let _contended = self.waiting.subscribe().wait_for(|waiting| *waiting > 0).await.is_ok();
        tokio::time::sleep_until(*batch.release_at.get_or_init(|| clock::now() + IDLE_GRACE)).await;
    }
}

impl BudgetShare<'_> {
    /// The fair batch size for the current number of writers.
    fn batch_blocks(&self) -> usize {
        (self.0.count / BATCHES / self.0.writers().max(1)).clamp(1, BATCH_BLOCKS_MAX)
    }

    /// While blocks are scarce, waits for one before the next read. A connection allocates a second buffer if the
    /// upload holds a piece of its first one.
    pub(crate) async fn wait_for_turn(&self, batch: &mut Batch) {
        if batch.is_empty() && self.0.is_contended() {
            let block = self.0.take(self.1).await;
            batch.blocks.push(block);
        }
    }

    /// Moves `rest` into the batch. Returns `Push` early if the batch has reached its fair size, or if no block is
    /// free, so that the upload does not hold blocks while it waits.
    pub(crate) async fn fill(&self, batch: &mut Batch, rest: &mut Bytes) -> FillOutcome {
        loop {
            if let Some(last) = batch.blocks.last_mut() {
                last.add(rest);
            }
            let full = batch.blocks.last().is_none_or(Block::is_full);
            if full && batch.blocks.len() >= self.batch_blocks() {
                return FillOutcome::Push;
            }
            if rest.is_empty() {
                // The next piece might not fit, and its rest would then wait for a block.
                let is_turn_over = batch.bytes() >= BLOCK_BYTES as u64 / 2 && self.0.is_contended();
                return if is_turn_over { FillOutcome::Push } else { FillOutcome::Consumed };
            }
            match self.0.try_take() {
                Some(block) => batch.blocks.push(block),
                None if !batch.blocks.is_empty() => return FillOutcome::Push,
                None => batch.blocks.push(self.0.take(self.1).await),
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FillOutcome {
    Consumed,
    Push,
}

/// Bytes that are hashed and written together.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    blocks: Vec<Block>,
    /// Later pieces do not move this, so a slow client cannot keep a block.
    release_at: OnceLock<Instant>,
}

impl Batch {
    /// True if it holds no block. A block may have no bytes yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.as_ref().len() as u64).sum()
    }

    /// The bytes of a batch that has at most one block.
    pub(crate) fn into_bytes(mut self) -> Bytes {
        debug_assert!(self.blocks.len() <= 1, "the batch must have at most one block");
        self.blocks.pop().map(Block::freeze).unwrap_or_default()
    }

    pub(crate) fn take(&mut self) -> Arc<[Block]> {
        std::mem::take(self).blocks.into()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn uploads_take_turns_without_holding_data_while_blocks_are_scarce() {
        let budget = UploadBudget::new(BLOCK_BYTES, BufferPool::new(BLOCK_BYTES));
        let share = budget.join(TenantId::default());
        let piece = || Bytes::from(vec![0; BLOCK_BYTES / 2]);
        let mut batch = Batch::default();
        assert_eq!(share.fill(&mut batch, &mut Bytes::from_static(b"a")).await, FillOutcome::Consumed);
        let mut other = pin!(budget.take(TenantId::default()));
        assert!(poll!(&mut other).is_pending());
        assert_eq!(share.fill(&mut batch, &mut piece()).await, FillOutcome::Push, "half a block ends the turn");
        drop(batch.take());
        {
            let mut turn = pin!(share.wait_for_turn(&mut batch));
            assert!(poll!(&mut turn).is_pending(), "the other upload comes first");
            drop(other.await);
            turn.await;
        }
        assert_eq!(share.fill(&mut batch, &mut piece()).await, FillOutcome::Consumed, "no upload waits any more");
    }
}

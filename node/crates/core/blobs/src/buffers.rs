//! Pools of reusable buffers.
//!
//! Pooling avoids zeroing fresh pages, and the allocator fragmentation caused by passing buffers of many sizes between
//! threads.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

/// The block size for uploads.
pub(crate) const BLOCK_BYTES: usize = 128 * 1024;
/// The default limit on a pool's idle memory.
const IDLE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A pool of equally sized blocks.
#[derive(Debug)]
pub(crate) struct BufferPool {
    free: Mutex<FreeList>,
    block_bytes: usize,
    idle_blocks_max: usize,
}

#[derive(Debug, Default)]
struct FreeList {
    blocks: Vec<Box<[u8]>>,
    /// The lowest number of free blocks since the last [`BufferPool::shrink`].
    low_water_mark: usize,
}

impl BufferPool {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        BufferPool::with_idle_limit(bytes, IDLE_BYTES_MAX)
    }

    pub(crate) fn with_idle_limit(block_bytes: usize, idle_bytes_max: usize) -> Arc<Self> {
        Arc::new(BufferPool { free: Mutex::default(), block_bytes, idle_blocks_max: idle_bytes_max / block_bytes })
    }

    /// Frees the blocks that have been idle since the last call.
    pub(crate) fn shrink(&self) {
        let mut free = self.free.lock();
        let needed = free.blocks.len() - free.low_water_mark;
        free.blocks.truncate(needed);
        free.low_water_mark = needed;
    }

    pub(crate) fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    /// Takes an empty block from the pool, or allocates one.
    pub(crate) fn take(self: &Arc<Self>) -> Block {
        let mut free = self.free.lock();
        let pooled = free.blocks.pop();
        free.low_water_mark = free.low_water_mark.min(free.blocks.len());
        drop(free);
        let bytes = pooled.unwrap_or_else(|| vec![0; self.block_bytes].into_boxed_slice());
        Block { bytes, filled: 0, permit: None, pool: Some(Arc::clone(self)) }
    }

    /// Returns a block with capacity for `bytes`. Up to half the block size, it is allocated outside the pool.
    pub(crate) fn take_for(self: &Arc<Self>, bytes: usize) -> Block {
        if bytes > self.block_bytes / 2 {
            return self.take();
        }
        Block { bytes: vec![0; bytes].into_boxed_slice(), filled: 0, permit: None, pool: None }
    }
}

struct BudgetedBytes<P> {
    bytes: Bytes,
    _permit: P,
}

impl<P> AsRef<[u8]> for BudgetedBytes<P> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Holds a memory budget permit until the last slice of `bytes` is dropped.
pub(crate) fn with_permit<P: Send + 'static>(bytes: Bytes, permit: P) -> Bytes {
    Bytes::from_owner(BudgetedBytes { bytes, _permit: permit })
}

/// A buffer that returns to its pool on drop.
#[derive(Debug)]
pub(crate) struct Block {
    bytes: Box<[u8]>,
    filled: usize,
    /// The memory budget permit, held until the last slice of this block is dropped.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    pool: Option<Arc<BufferPool>>,
}

impl Block {
    pub(crate) fn is_full(&self) -> bool {
        self.filled == self.bytes.len()
    }

    /// Moves as much as fits from the front of `bytes` into the block.
    pub(crate) fn add(&mut self, bytes: &mut Bytes) {
        let length = (self.bytes.len() - self.filled).min(bytes.len());
        let taken = bytes.split_to(length);
        self.bytes[self.filled..self.filled + length].copy_from_slice(&taken);
        self.filled += length;
    }

    /// Replaces the content with `length` bytes that `read` supplies.
    pub(crate) fn fill(&mut self, length: usize, read: impl FnOnce(&mut [u8]) -> io::Result<()>) -> io::Result<()> {
        read(&mut self.bytes[..length])?;
        self.filled = length;
        Ok(())
    }

    /// Converts the block to shareable `Bytes` without copying.
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.filled]
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        let Some(pool) = self.pool.take() else { return };
        let mut free = pool.free.lock();
        if free.blocks.len() < pool.idle_blocks_max {
            free.blocks.push(std::mem::take(&mut self.bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_is_bounded_and_frees_idle_blocks() {
        let buffers = BufferPool::with_idle_limit(10, 30);
        let idle_after = |taken: usize| {
            drop((0..taken).map(|_| buffers.take()).collect::<Vec<_>>());
            buffers.shrink();
            buffers.free.lock().blocks.len()
        };
        assert_eq!([5, 3, 1, 0].map(idle_after), [3, 3, 1, 0]);
    }
}

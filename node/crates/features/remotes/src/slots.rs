//! Limits concurrent transfers of blobs by their size. Round trips limit small blobs, so many of them overlap.
//! Each large one holds megabytes of buffers and a share of the link.

use boxed::boxed;
use tokio::sync::{Semaphore, SemaphorePermit};

const BYTES_PER_SLOT: u64 = 1 << 20;

pub struct TransferSlots {
    slots: Semaphore,
    /// The slots that the largest blobs take.
    share_max: u32,
}

impl TransferSlots {
    /// Admits `small` blobs of up to 1 MiB at a time, and at least `large` blobs of any size.
    pub fn new(small: u32, large: u32) -> TransferSlots {
        TransferSlots { slots: Semaphore::new(small as usize), share_max: (small / large).max(1) }
    }

    /// Waits in the order of arrival.
    #[boxed]
    pub async fn acquire(&self, size: u64) -> SemaphorePermit<'_> {
        let share = u32::try_from(size.div_ceil(BYTES_PER_SLOT)).unwrap_or(u32::MAX).clamp(1, self.share_max);
        self.slots.acquire_many(share).await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn more_small_blobs_than_large_ones_overlap() {
        for (size, expected) in [(0, 32), (1 << 20, 32), (2 << 20, 16), (u64::MAX, 4)] {
            let slots = TransferSlots::new(32, 4);
            let running = Vec::from_iter(std::iter::from_fn(|| slots.acquire(size).now_or_never()));
            assert_eq!(running.len(), expected, "{size} bytes");
        }
    }
}

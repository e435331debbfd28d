//! Counts the allocated bytes for tests. Unlike resident memory, they do not depend on when pages are returned.

use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};

use mimalloc::MiMalloc;

/// Off in production, where all threads would contend for the counters.
static IS_COUNTING: AtomicBool = AtomicBool::new(false);
/// Signed, because a block from before [`start_counting`] can be freed afterwards.
static BYTES: AtomicIsize = AtomicIsize::new(0);
static PEAK_BYTES: AtomicIsize = AtomicIsize::new(0);

/// mimalloc, which can count the bytes that are in use.
pub struct Allocator;

#[derive(Clone, Copy, Debug)]
pub struct HeapUsage {
    pub bytes: isize,
    /// The highest value of `bytes` since the previous [`take_heap_usage`].
    pub peak_bytes: isize,
}

pub fn start_counting() {
    IS_COUNTING.store(true, Ordering::Relaxed);
}

/// Returns the usage and resets its peak. Returns `None` before [`start_counting`].
pub fn take_heap_usage() -> Option<HeapUsage> {
    IS_COUNTING.load(Ordering::Relaxed).then(|| {
        let bytes = BYTES.load(Ordering::Relaxed);
        HeapUsage { bytes, peak_bytes: PEAK_BYTES.swap(bytes, Ordering::Relaxed).max(bytes) }
    })
}

/// Records that `block` has changed its size, unless its allocation failed.
fn record(block: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
    if IS_COUNTING.load(Ordering::Relaxed) && !block.is_null() {
        let change = new_bytes.cast_signed() - old_bytes.cast_signed();
        PEAK_BYTES.fetch_max(BYTES.fetch_add(change, Ordering::Relaxed) + change, Ordering::Relaxed);
    }
    block
}

// SAFETY: each method passes its arguments to mimalloc unchanged, and returns its result.
#[expect(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record(unsafe { MiMalloc.alloc(layout) }, 0, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record(unsafe { MiMalloc.alloc_zeroed(layout) }, 0, layout.size())
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        record(unsafe { MiMalloc.realloc(block, layout, new_size) }, layout.size(), new_size)
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(record(block, layout.size(), 0), layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(unsafe_code)]
    fn peak_outlasts_its_block_until_it_is_taken() {
        let take = || take_heap_usage().map(|usage| (usage.bytes, usage.peak_bytes));
        assert_eq!(take(), None);
        start_counting();
        // SAFETY: each block is used with the layout that it has.
        unsafe {
            let block = Allocator.realloc(Allocator.alloc(Layout::new::<[u8; 100]>()), Layout::new::<[u8; 100]>(), 300);
            assert_eq!(take(), Some((300, 300)));
            Allocator.dealloc(block, Layout::new::<[u8; 300]>());
        }
        assert_eq!(take(), Some((0, 300)));
        assert_eq!(take(), Some((0, 0)));
    }
}

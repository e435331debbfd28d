//! Pauses writes to the log and state before their disk fills up.
//!
//! After a failed write, redb closes the file to readers as well. So a write that might not fit waits until there is
//! free space.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use domain::limits;

/// Lower and upper bound of the free space below which writes pause.
const PAUSE_BYTES_RANGE: (u64, u64) = (32 * 1024 * 1024, 48 * 1024 * 1024);
/// Free space at which writes resume. It is above the pause threshold to avoid flapping, and within the reserve that
/// blobs leave free.
const RESUME_BYTES: u64 = limits::RESERVE_BYTES_MIN;

/// Returns `None` if the query fails. The next write then reports the real error.
pub(crate) fn free_bytes(dir: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(dir).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Monitors the free space of the disk that holds a directory.
#[derive(Debug, Default)]
pub(crate) struct FreeSpace {
    dir: PathBuf,
    /// Writes pause below this many free bytes.
    pause_threshold: u64,
    is_full: AtomicBool,
    /// Lets a test simulate a full disk.
    #[cfg(test)]
    pub(crate) force_full: AtomicBool,
}

impl FreeSpace {
    /// Creates the monitor and runs the first check. Blocking.
    pub(crate) fn new(dir: PathBuf, state_cache_bytes: usize) -> Arc<Self> {
        let free_space = FreeSpace { dir, pause_threshold: pause_threshold(state_cache_bytes), ..FreeSpace::default() };
        free_space.check_full();
        Arc::new(free_space)
    }

    /// True if free space is below the resume threshold. Blocking.
    pub(crate) fn is_low(dir: &Path) -> bool {
        free_bytes(dir).is_some_and(|free| free < RESUME_BYTES)
    }

    /// The result of the last check.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Acquire)
    }

    /// Measures free space, and returns true if writes must pause. Blocking.
    pub(crate) fn check_full(&self) -> bool {
        let Some(free) = self.free_bytes() else { return false };
        let is_full = is_full(self.is_full(), free, self.pause_threshold);
        if self.is_full.swap(is_full, Ordering::AcqRel) != is_full {
            if is_full {
                let needed = RESUME_BYTES;
                tracing::error!(code = "metadata_disk_full", free, needed, "metadata disk is full; pausing writes");
            } else {
                tracing::info!(free, "metadata disk has free space again; resuming writes");
            }
        }
        is_full
    }

    fn free_bytes(&self) -> Option<u64> {
        #[cfg(test)]
        if self.force_full.load(Ordering::Acquire) {
            return Some(0);
        }
        free_bytes(&self.dir)
    }
}

/// Everything written between two checks must fit: up to half of the cache in dirty pages, plus one batch of entries.
/// The result is capped, because a threshold above the blob store's reserve could pause writes forever.
fn pause_threshold(state_cache_bytes: usize) -> u64 {
    let burst_bytes = (state_cache_bytes / 2).saturating_add(limits::BATCH_BYTES_MAX);
    (burst_bytes as u64).clamp(PAUSE_BYTES_RANGE.0, PAUSE_BYTES_RANGE.1)
}

fn is_full(was_full: bool, free: u64, pause_threshold: u64) -> bool {
    free < if was_full { RESUME_BYTES } else { pause_threshold }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resume_threshold_is_above_pause_threshold() {
        for cache in [0, 64 << 20, usize::MAX] {
            let pause_threshold = pause_threshold(cache);
            assert!(
                !is_full(false, pause_threshold, pause_threshold)
                    && is_full(false, pause_threshold - 1, pause_threshold)
            );
            assert!(!is_full(true, RESUME_BYTES, pause_threshold) && is_full(true, RESUME_BYTES - 1, pause_threshold));
            assert!(pause_threshold < RESUME_BYTES, "cache size {cache}");
        }
    }

    #[test]
    fn pause_threshold_covers_one_sync_and_one_batch() {
        let cache = 64 << 20;
        assert_eq!(pause_threshold(cache), (cache / 2 + limits::BATCH_BYTES_MAX) as u64);
        assert_eq!(pause_threshold(1 << 20), PAUSE_BYTES_RANGE.0);
    }
}

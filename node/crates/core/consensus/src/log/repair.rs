//! Quarantines corrupt log entries and replaces them with copies from peers.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::oneshot;

use super::writer::WriteRequest;
use super::{LogError, LogStore, checksum};

/// Only this many corrupt entries are saved for inspection.
const QUARANTINED_MAX: u64 = 16;
/// Delay before retrying an entry that no peer could supply. Readers may request it a hundred times per second.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Requests the entry at an index from each peer in turn.
pub(crate) type EntryFetcher = Box<dyn Fn(u64) -> BoxStream<'static, PeerEntry> + Send + Sync>;

/// A peer's log entry at the requested index.
#[derive(Clone, Debug)]
pub(crate) struct PeerEntry {
    /// The encoded entry.
    pub(crate) entry: Bytes,
    /// True if the peer knows the entry to be committed.
    pub(crate) is_committed: bool,
}

/// Configuration and counters for repairing corrupt entries.
pub(crate) struct LogRepair {
    quarantine_dir: Option<PathBuf>,
    fetch: EntryFetcher,
    corrupt_count: AtomicU64,
    unrepaired_index: AtomicU64,
    /// The last failed repair: its index, whether it was committed locally, and when it failed.
    last_failure: Mutex<Option<(u64, bool, Instant)>>,
}

impl LogRepair {
    pub(crate) fn new(quarantine_dir: Option<PathBuf>, fetch: EntryFetcher) -> Self {
        LogRepair {
            quarantine_dir,
            fetch,
            corrupt_count: AtomicU64::new(0),
            unrepaired_index: AtomicU64::new(0),
            last_failure: Mutex::default(),
        }
    }

    /// Number of corrupt entries found since startup.
    pub(crate) fn corrupt_count(&self) -> u64 {
        self.corrupt_count.load(Ordering::Relaxed)
    }

    /// The highest corrupt index that no peer could supply, or 0. Once it is applied, the log is purged past it.
    pub(crate) fn unrepaired_index(&self) -> u64 {
        self.unrepaired_index.load(Ordering::Relaxed)
    }

    /// Streams each peer's entry at `index`.
    pub(super) fn fetch_from_peers(&self, index: u64) -> BoxStream<'static, PeerEntry> {
        (self.fetch)(index)
    }

    fn save_corrupt_entry(&self, index: u64, corrupt: &[u8]) {
        let count = self.corrupt_count.fetch_add(1, Ordering::Relaxed);
        let Some(dir) = self.quarantine_dir.as_ref().filter(|_| count < QUARANTINED_MAX) else { return };
        let path = dir.join(format!("log-{index}"));
        let saved = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&path, corrupt));
        if let Err(error) = saved {
            tracing::warn!(
                code = "corrupt_log_entry_backup_failed",
                log_index = index,
                %error,
                "failed to quarantine the corrupt log entry"
            );
        }
    }
}

impl LogStore {
    /// Fetches a replacement for a corrupt entry, queues it for writing and returns it.
    pub(crate) async fn repair_entry(&self, index: u64, corrupt: Bytes) -> Result<Bytes, LogError> {
        let is_committed = self.committed().is_some_and(|committed| index <= committed.index);
        let last_failure = self.repair.last_failure.lock().filter(|(failed_index, ..)| *failed_index == index);
        if last_failure
            .is_some_and(|(_, was_committed, at)| was_committed == is_committed && at.elapsed() < RETRY_DELAY)
        {
            return Err(LogError::Corrupt { index });
        }
        if last_failure.is_none() {
            self.quarantine(index, &corrupt).await?;
        }
        let mut candidates = self.repair.fetch_from_peers(index);
        while let Some(candidate) = candidates.next().await {
            if can_replace(index, &corrupt, is_committed, &candidate) {
                tracing::info!(log_index = index, "replaced corrupt log entry with a peer's copy");
                // Do not wait for the write. A read before it completes fetches the entry again.
                let (entry, (done, _)) = (candidate.entry, oneshot::channel());
                let request = WriteRequest::Repair { index, corrupt, entry: entry.clone(), done };
                self.enqueue(request).await.map_err(LogError::unreadable)?;
                return Ok(entry);
            }
        }
        self.repair.unrepaired_index.fetch_max(index, Ordering::Relaxed);
        *self.repair.last_failure.lock() = Some((index, is_committed, clock::now()));
        Err(LogError::Corrupt { index })
    }

    /// Logs a corrupt entry and saves it for inspection.
    pub(super) async fn quarantine(&self, index: u64, corrupt: &Bytes) -> Result<(), LogError> {
        tracing::error!(code = "log_entry_corrupt", log_index = index, "log entry is corrupt; fetching it from peers");
        let (repair, corrupt) = (self.repair.clone(), corrupt.clone());
        self.threads.start(move || repair.save_corrupt_entry(index, &corrupt)).await.map_err(LogError::unreadable)
    }
}

/// True if the corrupt value's checksum or payload shows that `candidate` is the original entry.
pub(super) fn matches_original(index: u64, corrupt: &[u8], candidate: &PeerEntry) -> bool {
    checksum::is_original(&index.to_be_bytes(), corrupt, &candidate.entry)
}

/// True if `candidate` can safely replace the corrupt entry while Raft is running. Without a match, both must be
/// committed: only committed entries are unique per index.
fn can_replace(index: u64, corrupt: &[u8], is_committed_here: bool, candidate: &PeerEntry) -> bool {
    matches_original(index, corrupt, candidate) || is_committed_here && candidate.is_committed
}

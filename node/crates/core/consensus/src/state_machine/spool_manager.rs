//! Manages the snapshot file (spool) that is sent to peers, and counts snapshot traffic.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use domain::{NodeId, Revision};
use kv::database::Snapshot;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::view::{Freshness, View};

use super::spool::{self, SpoolFile};
use super::state_file::StateFile;
use crate::model::SnapshotStats;
use crate::raft::storage_error;
use crate::raft::types::SnapshotMeta;

/// A spool that is unused for this long is deleted, and no longer blocks log purging.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Owns at most one spool at a time, which all outgoing transfers share.
pub(crate) struct SpoolManager {
    pub(crate) file: Arc<StateFile>,
    /// The directory for outgoing and incoming snapshots.
    pub(crate) dir: PathBuf,
    current: Mutex<Option<ActiveSpool>>,
    write_lock: Mutex<()>,
    purged_index: AtomicU64,
    /// The peers that this leader has offered a snapshot, until they have caught up with the log.
    pub(crate) recipients: Mutex<BTreeSet<NodeId>>,
    /// Allows only one incoming snapshot at a time.
    pub(crate) receive_lock: Arc<tokio::sync::Mutex<()>>,
    pub(crate) traffic: TransferCounters,
}

/// Snapshot bytes transferred since startup.
#[derive(Default)]
pub(crate) struct TransferCounters {
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) resumed_bytes: AtomicU64,
    /// Increases while an incoming snapshot is being prepared, received or built into a state file.
    pub(crate) progress: AtomicU64,
    /// Increases while a spool is being written.
    pub(crate) spooled_rows: AtomicU64,
}

struct ActiveSpool {
    file: SpoolFile,
    /// When the last transfer ended.
    idle_since: Instant,
    /// Number of active transfers.
    users: usize,
}

/// Retains the spool, and the log entries after it, until dropped.
pub(crate) struct SpoolGuard {
    spools: Arc<SpoolManager>,
    pub(crate) file: SpoolFile,
}

impl Drop for SpoolGuard {
    fn drop(&mut self) {
        let mut current = self.spools.current.lock();
        if let Some(active) = current.as_mut()
            && active.file.path == self.file.path
        {
            active.users = active.users.saturating_sub(1);
            active.idle_since = clock::now();
        }
    }
}

impl SpoolManager {
    /// Uses `dir` for spools, and deletes unfinished state files that a previous run left there.
    pub(crate) fn new(file: Arc<StateFile>, dir: PathBuf) -> Self {
        remove_unfinished(&dir);
        SpoolManager {
            file,
            dir,
            current: Mutex::default(),
            write_lock: Mutex::default(),
            purged_index: AtomicU64::new(0),
            recipients: Mutex::default(),
            receive_lock: Arc::default(),
            traffic: TransferCounters::default(),
        }
    }

    /// Snapshot statistics since startup.
    pub(crate) fn stats(&self) -> SnapshotStats {
        SnapshotStats {
            installed: self.file.install_count(),
            sent_bytes: self.traffic.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.traffic.received_bytes.load(Ordering::Relaxed),
            resumed_bytes: self.traffic.resumed_bytes.load(Ordering::Relaxed),
        }
    }

    /// Returns the snapshot of an active or recently interrupted transfer, and deletes an expired one. Peers are
    /// offered this snapshot so that they can resume. The log must not be purged past it.
    pub(crate) fn active_snapshot(&self) -> Option<SnapshotMeta> {
        let mut current = self.current.lock();
        let minimum = self.purged_index.load(Ordering::Relaxed);
        let is_needed = |active: &ActiveSpool| {
            active.users > 0 || active.file.index() >= minimum && active.idle_since.elapsed() < IDLE_MAX
        };
        let active = current.as_ref()?;
        if is_needed(active) {
            return Some(active.file.meta.clone());
        }
        drop(std::fs::remove_file(&active.file.path));
        *current = None;
        None
    }

    /// The highest index that may be purged, if a transfer limits it. Returns 0 while a spool is being written, because
    /// its index is not known yet.
    pub(crate) fn purge_limit(&self) -> Option<u64> {
        if self.write_lock.is_locked() {
            return Some(0);
        }
        self.active_snapshot().map(|meta| meta.last_log_id.map_or(0, |id| id.index))
    }

    /// Records that the log is purged through `index`. An older spool is deleted once its transfers finish.
    pub(crate) fn record_purge(&self, index: u64) {
        self.purged_index.fetch_max(index, Ordering::Relaxed);
    }

    /// Deletes the spool after a completed transfer, unless another transfer uses it.
    pub(crate) fn finish(&self, path: &Path) {
        let mut current = self.current.lock();
        if current.as_ref().is_some_and(|active| active.file.path == path && active.users <= 1) {
            drop(std::fs::remove_file(path));
            *current = None;
        }
    }

    /// Returns a spool at least as new as `minimum`, writing one if necessary. openraft assumes that the peer has
    /// `minimum` after the transfer. Blocking.
    pub(crate) fn acquire(self: &Arc<Self>, minimum: &SnapshotMeta) -> io::Result<SpoolGuard> {
        let _guard = self.write_lock.lock();
        self.reuse_or_write(&self.file.read().map_err(storage_error)?, minimum)
    }

    /// Returns a spool of the applied state, and a view of exactly the same rows. Blocking.
    pub(crate) fn acquire_with_view(self: &Arc<Self>) -> io::Result<(SpoolGuard, View)> {
        let _guard = self.write_lock.lock();
        let snapshot = self.file.read().map_err(storage_error)?;
        let meta = StateFile::read_meta(&snapshot)?;
        let spool = self.reuse_or_write(&snapshot, &meta)?;
        if spool.file.meta.last_log_id != meta.last_log_id {
            return Err(io::Error::other("the state is older than its last snapshot"));
        }
        let revision = Revision(spool.file.index());
        Ok((spool, View::new(snapshot, revision, Freshness::Local)))
    }

    /// The caller holds `write_lock`.
    fn reuse_or_write(self: &Arc<Self>, snapshot: &Snapshot, minimum: &SnapshotMeta) -> io::Result<SpoolGuard> {
        if let Some(active) = self.current.lock().as_mut()
            && active.file.meta.last_log_id >= minimum.last_log_id
        {
            active.users += 1;
            return Ok(SpoolGuard { spools: self.clone(), file: active.file.clone() });
        }
        let file = spool::write(&self.file, snapshot, &self.dir, &self.traffic.spooled_rows)?;
        if file.meta.last_log_id < minimum.last_log_id {
            return Err(io::Error::other("the state is older than the requested snapshot"));
        }
        *self.current.lock() = Some(ActiveSpool { file: file.clone(), idle_since: clock::now(), users: 1 });
        Ok(SpoolGuard { spools: self.clone(), file })
    }
}

/// Deletes state files that a previous run received but never installed.
fn remove_unfinished(dir: &Path) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().contains(".state") {
            // Best effort: a leftover file only wastes space.
            drop(std::fs::remove_file(entry.path()));
        }
    }
}

//! The state file, which holds the replicated rows plus this node's identity header and markers. Applies entries,
//! notifies watchers and syncs in the background.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use domain::injected::{Bug, is_active};
use domain::{MemberId, NodeId, Revision, StoreId};
use kv::database::{CommitMode, Database, Snapshot};
use openraft::EntryPayload;
use parking_lot::{Mutex, RwLock};
use runtime::{Tasks, ThreadPool, clock};
use state::codec::Row;
use state::view::{self, Freshness, View};
use state::{Batch, ChangeSummary, Divergence, Journal, TABLE};
use tokio::sync::{Notify, watch};

use super::markers::{DIVERGED, DivergenceMarker, REMOVED};
use crate::model::{DivergenceStatus, FreeSpace, IoProgress, OwnMember, Removal, WatchTopic};
use crate::raft::types::{ApplyResponse, Entry, LogId, SnapshotMeta, StoredMembership};
use crate::raft::{storage_error, wire};

/// The replicated table and the node-local table. Snapshots include only the former.
pub(crate) const TABLES: &[&str] = &[TABLE, LOCAL_TABLE];
pub(crate) const LOCAL_TABLE: &str = "stamp";
/// A durable commit is due after this many changed bytes, which bounds memory use and replay after a crash.
const DIRTY_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Size limit of the state's thread pool. Few threads are busy, but each peer's transfer may block one while a spool is
/// written.
const THREADS_MAX: usize = 64;
const TERM_STARTS_MAX: usize = 64;

/// The state database and its change notifications.
pub(crate) struct StateFile {
    pub(super) path: PathBuf,
    pub(super) cache_bytes: usize,
    pub(super) identity_header: Vec<u8>,
    pub(super) database: RwLock<Database>,
    /// The last applied index.
    pub(crate) applied: watch::Sender<u64>,
    /// The last index that Raft has handed over. It is ahead of `applied` while applying is suspended.
    pub(crate) delivered: watch::Sender<u64>,
    /// See [`StateFile::is_suspended`].
    pub(super) suspended: AtomicBool,
    /// The index of the last change of each other topic. See [`StateFile::sender`].
    watches: [watch::Sender<u64>; 5],
    pub(crate) journal: Arc<Mutex<Journal>>,
    pub(crate) availability_journal: Arc<Mutex<Journal>>,
    pub(super) local_ids: (NodeId, MemberId, StoreId),
    /// Bytes changed since the last durable commit.
    pub(super) dirty: watch::Sender<u64>,
    /// Set when a durable commit fails. redb rejects further writes after that.
    pub(super) failed: AtomicBool,
    /// The latest state hash mismatch, detected by a tick or by a peer's comparison request.
    pub(crate) hash_mismatch: watch::Sender<Option<Divergence>>,
    pub(crate) divergence_status: watch::Sender<DivergenceStatus>,
    /// Set once this node learns that it was removed from the cluster.
    pub(crate) removal: watch::Sender<Option<Removal>>,
    pub(super) install_count: AtomicU64,
    /// True from the detection of corruption until a peer's state is installed.
    pub(crate) corrupt: watch::Sender<bool>,
    /// Notify this to request a verification of all rows.
    pub(crate) check_requested: Arc<Notify>,
    /// The highest index that a snapshot transfer wants verified with the voters. `verified_index` follows it.
    pub(crate) requested_index: watch::Sender<u64>,
    pub(crate) verified_index: watch::Sender<u64>,
    /// The active format level, or 0 before the cluster is initialized.
    format_level: watch::Sender<u32>,
    /// See [`StateFile::observe_last_tick`].
    tick_seen: Mutex<Option<(Revision, clock::Instant)>>,
    /// `None` until the state contains this node. It is in memory, so that requests need not read it.
    pub(crate) own_member: watch::Sender<Option<OwnMember>>,
    /// The thread pool for blocking state access. It is dedicated, so that applying never waits for another crate's
    /// disk.
    pub(crate) threads: ThreadPool,
    /// The first applied entry of each recent term. They reveal a fork even after the log is purged.
    term_starts: parking_lot::Mutex<BTreeSet<LogId>>,
    /// Detects a stall while applying entries.
    apply_progress: Arc<IoProgress>,
    /// Detects a stalled flush. It is separate because entries can still be applied in memory while the disk hangs.
    flush_progress: Arc<IoProgress>,
}

impl StateFile {
    /// Wraps an open state file.
    pub(crate) fn new(
        path: PathBuf,
        cache_bytes: usize,
        database: Database,
        local_ids: (NodeId, MemberId, StoreId),
        header: Vec<u8>,
    ) -> io::Result<Self> {
        let snapshot = database.read().map_err(storage_error)?;
        let applied = Self::read_meta(&snapshot)?.last_log_id.map_or(0, |id| id.index);
        let divergence_status = match snapshot.get(LOCAL_TABLE, DIVERGED).map_err(storage_error)? {
            Some(raw) => DivergenceMarker::decode(&raw).map_err(|error| storage_error(error.0))?.into(),
            None => DivergenceStatus::InSync,
        };
        let removal = snapshot.get(LOCAL_TABLE, REMOVED).map_err(storage_error)?;
        let removal = removal.map(|raw| Removal::decode(&raw)).transpose().map_err(|error| storage_error(error.0))?;
        let view = View::new(snapshot, Revision(applied), Freshness::Local);
        let format_level = watch::Sender::new(view.meta().map_err(storage_error)?.map_or(0, |meta| meta.format_level));
        let own_member = watch::Sender::new(read_own_member(&view, local_ids.0).ok().flatten());
        drop(view);
        let check_requested = Arc::default();
        Ok(StateFile {
            path,
            cache_bytes,
            identity_header: header,
            database: RwLock::new(report_corruption(database, &check_requested)),
            applied: watch::Sender::new(applied),
            delivered: watch::Sender::new(applied),
            suspended: AtomicBool::new(false),
            watches: std::array::from_fn(|_| watch::Sender::new(applied)),
            journal: Arc::default(),
            availability_journal: Arc::new(Mutex::new(Journal::with_replicas())),
            local_ids,
            dirty: watch::Sender::new(0),
            failed: AtomicBool::new(false),
            hash_mismatch: watch::Sender::new(None),
            divergence_status: watch::Sender::new(divergence_status),
            removal: watch::Sender::new(removal),
            install_count: AtomicU64::new(0),
            corrupt: watch::Sender::new(false),
            check_requested,
            requested_index: watch::Sender::new(0),
            verified_index: watch::Sender::new(0),
            format_level,
            tick_seen: Mutex::default(),
            own_member,
            threads: ThreadPool::new("raft-state", THREADS_MAX),
            term_starts: parking_lot::Mutex::default(),
            apply_progress: Arc::default(),
            flush_progress: Arc::default(),
        })
    }

    /// The current database. Installing a snapshot replaces it.
    pub(crate) fn database(&self) -> Database {
        self.database.read().clone()
    }

    /// Opens a read transaction on the applied state.
    pub(crate) fn read(&self) -> Result<Snapshot, kv::database::Error> {
        self.database.read().read()
    }

    /// Returns a view of the applied state.
    pub(crate) fn view(&self, freshness: Freshness) -> Result<View, view::Error> {
        let failed = |detail: String| view::Error { detail };
        let snapshot = self.read().map_err(|error| failed(error.to_string()))?;
        let revision = read_revision(&snapshot).map_err(|error| failed(error.to_string()))?;
        Ok(View::new(snapshot, revision, freshness).at_wall_ms(clock::wall_ms()))
    }

    /// The active format level, or 0 before the cluster is initialized.
    pub(crate) fn format_level(&self) -> u32 {
        *self.format_level.borrow()
    }

    pub(crate) fn watch_format_level(&self) -> watch::Receiver<u32> {
        self.format_level.subscribe()
    }

    pub(super) fn refresh_format_level(&self) -> io::Result<()> {
        let meta = self.view(Freshness::Local).and_then(|view| view.meta()).map_err(storage_error)?;
        self.format_level.send_replace(meta.map_or(0, |meta| meta.format_level));
        Ok(())
    }

    /// Keeps the last value if the rows are gone or unreadable.
    pub(super) fn refresh_own_member(&self) {
        let (node, ..) = self.local_ids;
        if let Ok(current @ Some(_)) = self.view(Freshness::Local).and_then(|view| read_own_member(&view, node)) {
            self.own_member.send_if_modified(|own| std::mem::replace(own, current) != *own);
        }
    }

    /// The indexes and hashes of recent ticks, oldest first. Empty if they cannot be read.
    pub(crate) fn recorded_hashes(&self) -> Vec<(Revision, [u8; 32])> {
        self.view(Freshness::Local).and_then(|view| view.recorded_hashes()).unwrap_or_else(|error| {
            tracing::warn!(code = "state_hashes_unreadable", %error, "failed to read the recorded state hashes");
            Vec::new()
        })
    }

    /// Durably takes this state out of service. Only a peer's snapshot or a rejoin clears the marker, by replacing the
    /// file. Returns false and does nothing if the state was replaced since the comparison. Blocking.
    pub(crate) fn mark_diverged(&self, marker: &DivergenceMarker) -> io::Result<bool> {
        // Hold the lock until the marker is written, so that a newly installed snapshot cannot be marked by accident.
        let database = self.database.read();
        // Mark in memory first, so that the node stops serving even if the write fails.
        if !self.set_diverged_if_current(&database, marker)? {
            return Ok(false);
        }
        self.write_marker(&database, DIVERGED, &marker.encode()).map(|()| true)
    }

    /// A failed sync is never retried. The node detects its divergence or removal again after a restart.
    fn write_marker(&self, database: &Database, key: &[u8], marker: &[u8]) -> io::Result<()> {
        let write = database.write().map_err(storage_error)?;
        write.table(LOCAL_TABLE).map_err(storage_error)?.put(key, marker).map_err(storage_error)?;
        let committed = write.commit(CommitMode::Durable).map_err(storage_error);
        committed.inspect_err(|_| self.failed.store(true, Ordering::Release))
    }

    /// Takes this state out of service until [`StateFile::clear_divergence`] or a restart. Returns false and does
    /// nothing if the state was replaced since the comparison. Blocking.
    pub(crate) fn mark_diverged_in_memory(&self, marker: &DivergenceMarker) -> io::Result<bool> {
        self.set_diverged_if_current(&self.database.read(), marker)
    }

    fn set_diverged_if_current(&self, database: &Database, marker: &DivergenceMarker) -> io::Result<bool> {
        let view = View::new(database.read().map_err(storage_error)?, marker.index, Freshness::Local);
        let is_same_state = view.recorded_hashes().map_err(storage_error)?.contains(&(marker.index, marker.ours));
        if is_same_state {
            self.divergence_status.send_replace(marker.clone().into());
        }
        Ok(is_same_state)
    }

    /// Clears the in-memory marker when corruption explains the mismatch. The node then serves until repair replaces
    /// the state.
    pub(crate) fn clear_divergence(&self) {
        self.divergence_status.send_if_modified(|divergence_status| {
            let is_diverged = matches!(divergence_status, DivergenceStatus::Diverged { .. });
            if is_diverged {
                *divergence_status = DivergenceStatus::InSync;
            }
            is_diverged
        });
    }

    /// Persists the removal marker. Blocking.
    pub(crate) fn mark_removed(&self, removal: Removal) -> io::Result<()> {
        let database = self.database.read();
        self.removal.send_replace(Some(removal));
        self.write_marker(&database, REMOVED, &removal.encode())
    }

    /// Index and hash recorded at the newest tick.
    pub(crate) fn last_tick(&self) -> Option<(Revision, [u8; 32])> {
        self.recorded_hashes().pop()
    }

    /// The revision of the newest tick, and when it was first observed. Credentials expire by the time since.
    pub(crate) fn observe_last_tick(&self) -> (Revision, clock::Instant) {
        let mut seen = self.tick_seen.lock();
        let tick = self.last_tick().unwrap_or_default().0;
        let current = seen.filter(|(revision, _)| *revision == tick).unwrap_or_else(|| (tick, clock::now()));
        *seen.insert(current)
    }

    /// The index of the last change that was published for `topic`.
    pub(crate) fn last_change(&self, topic: WatchTopic) -> u64 {
        *self.sender(topic).borrow()
    }

    fn sender(&self, topic: WatchTopic) -> &watch::Sender<u64> {
        match topic {
            WatchTopic::Applied => &self.applied,
            WatchTopic::Wanted => &self.watches[0],
            WatchTopic::Condemned => &self.watches[1],
            WatchTopic::Holders => &self.watches[2],
            WatchTopic::Cluster => &self.watches[3],
            WatchTopic::Remotes => &self.watches[4],
        }
    }

    /// A cache key for data read from `topic`. While it is unchanged, cached data is at least as new as any earlier
    /// local read. Returns `None` while a change is visible but not yet published; callers must then bypass their
    /// cache.
    pub(crate) fn cache_version(&self, topic: WatchTopic) -> Result<Option<u64>, view::Error> {
        let memoized = self.database.read().memoized();
        let visible = match memoized {
            Some(revision) => revision,
            None => self.view(Freshness::Local)?.revision().0,
        };
        // The applied index is published after all other topics.
        let is_published = *self.applied.borrow() >= visible;
        Ok(is_published.then(|| self.last_change(topic)))
    }

    /// See [`crate::Reads::watch`].
    pub(crate) fn watch(&self, topic: WatchTopic) -> watch::Receiver<u64> {
        self.sender(topic).subscribe()
    }

    /// Reads the last applied log id and the membership.
    pub(crate) fn read_meta(snapshot: &Snapshot) -> io::Result<SnapshotMeta> {
        let last = View::last_applied(snapshot).map_err(storage_error)?;
        let membership = View::membership(snapshot).map_err(storage_error)?;
        let last_membership =
            membership.map(|raw| wire::decode_stored_membership(&raw)).transpose()?.unwrap_or_default();
        let last_log_id = last.map(|raw| wire::decode_log_id(&raw)).transpose()?;
        Ok(SnapshotMeta { last_log_id, last_membership })
    }

    /// The index of the next entry to apply. The log starts at 0, with the initial membership.
    pub(crate) fn next_index(&self) -> io::Result<u64> {
        let last = Self::read_meta(&self.database().read().map_err(storage_error)?)?.last_log_id;
        Ok(last.map_or(0, |id| id.index + 1))
    }

    /// Applies entries in one transaction and notifies watchers. While applying is suspended, skips them and leaves
    /// their outcome unknown. Blocking.
    pub(crate) fn apply(&self, entries: &[Entry]) -> io::Result<Vec<ApplyResponse>> {
        let Some(last) = entries.last() else { return Ok(Vec::new()) };
        let blank = entries.iter().filter(|entry| matches!(entry.payload, EntryPayload::Blank));
        self.record_term_starts(blank.map(|entry| entry.log_id));
        let responses = self.unless_corrupt(|| self.apply_through(entries, last))?;
        // After a suspended replay, openraft hands the same entries over again.
        self.delivered.send_modify(|delivered| *delivered = last.log_id.index.max(*delivered));
        Ok(responses.unwrap_or_else(|| vec![ApplyResponse::Empty; entries.len()]))
    }

    pub(crate) fn term_starts(&self) -> BTreeSet<LogId> {
        self.term_starts.lock().clone()
    }

    pub(crate) fn record_term_starts(&self, ids: impl Iterator<Item = LogId>) {
        let mut starts = self.term_starts.lock();
        starts.extend(ids);
        while starts.len() > TERM_STARTS_MAX {
            starts.pop_first();
        }
    }

    /// True from the first change that needed a corrupt page until the state is replaced. The rows stay as they were
    /// before it. Raft keeps running, and the replacement gets the skipped entries from the log.
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended.load(Ordering::Acquire)
    }

    /// Runs a change. Returns `None` if changes are suspended, or if a corrupt page now suspends them.
    fn unless_corrupt<T>(&self, change: impl FnOnce() -> io::Result<T>) -> io::Result<Option<T>> {
        if self.is_suspended() {
            return Ok(None);
        }
        change().map(Some).or_else(|error| {
            // The lock prevents a concurrent install.
            let database = self.database.read();
            if database.corruption().is_none() {
                return Err(error);
            }
            self.suspended.store(true, Ordering::Release);
            self.check_requested.notify_one();
            Ok(None)
        })
    }

    fn apply_through(&self, entries: &[Entry], last: &Entry) -> io::Result<Vec<ApplyResponse>> {
        let io_guard = self.apply_progress.begin();
        let record = |batch: &Batch| {
            for journal in [&self.journal, &self.availability_journal] {
                journal.lock().record(Revision(last.log_id.index), batch);
            }
        };
        let (responses, bytes, touched) = apply_to(&self.tracked_database(), entries, &last.log_id, record)?;
        drop(io_guard);
        if touched.meta {
            self.refresh_format_level()?;
        }
        // A tick of zero milliseconds changes no metadata, but may precede a new credential.
        if touched.meta || touched.cluster {
            self.observe_last_tick();
        }
        if touched.cluster {
            self.refresh_own_member();
        }
        self.dirty.send_modify(|dirty| *dirty += bytes.max(1));
        self.notify(last.log_id.index, &touched);
        Ok(responses)
    }

    /// A database handle that reports each row access as progress. One entry may read thousands of rows, and a slow
    /// disk must not look stalled.
    fn tracked_database(&self) -> Database {
        let progress = self.apply_progress.clone();
        self.database().with_progress_hook(move || progress.record_progress())
    }

    fn notify(&self, index: u64, touched: &ChangeSummary) {
        let (_, member, store) = &self.local_ids;
        let topics = [
            (WatchTopic::Wanted, touched.wanted.contains(member)),
            (WatchTopic::Condemned, touched.condemned.contains(store)),
            (WatchTopic::Holders, touched.holders),
            (WatchTopic::Cluster, touched.cluster),
            (WatchTopic::Remotes, touched.remotes),
        ];
        for (topic, _) in topics.into_iter().filter(|(_, changed)| *changed) {
            self.sender(topic).send_replace(index);
        }
        if let Some(divergence) = touched.divergence {
            self.hash_mismatch.send_replace(Some(divergence));
        }
        self.applied.send_replace(index);
    }

    /// Notifies the watchers of every topic.
    pub(super) fn notify_all(&self, index: u64) {
        for watch in &self.watches {
            watch.send_replace(index);
        }
        self.applied.send_replace(index);
    }

    /// Makes the applied state durable, if it has changed. Blocking.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let before = if is_active(Bug::PurgeEarly) { 0 } else { *self.dirty.borrow() };
        if before == 0 {
            return Ok(());
        }
        self.flush(CommitMode::Durable)?;
        self.dirty.send_modify(|dirty| *dirty = dirty.saturating_sub(before));
        Ok(())
    }

    /// Writes buffered rows to the file, concurrently with further applies. Blocking.
    fn flush(&self, sync: CommitMode) -> io::Result<()> {
        // An apply may be blocked on this flush, so report progress for both.
        let trackers = [self.apply_progress.clone(), self.flush_progress.clone()];
        let record_progress = move || trackers.iter().for_each(|progress| progress.record_progress());
        let flush = self.database().with_progress_hook(record_progress).flush();
        let _io_guard = self.flush_progress.begin();
        flush.commit(sync).map_err(storage_error)
    }

    /// Replaces the state file by a received one. Blocking.
    pub(super) fn install(&self, received: &Path) -> io::Result<()> {
        self.replace(self.stage(received)?)
    }

    /// Number of snapshots installed since startup.
    pub(crate) fn install_count(&self) -> u64 {
        self.install_count.load(Ordering::Relaxed)
    }

    /// How long a pending apply or flush has made no progress. Zero when idle.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.apply_progress.stalled_for().max(self.flush_progress.stalled_for())
    }

    /// True if a durable commit failed. It is never retried: the next start replays the log from the last durable
    /// state.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Commits pending changes durably after one second or 16 MiB, until shutdown or a failed commit. In between it
    /// flushes buffered rows, to keep that work off the apply path.
    pub(crate) async fn run_commits(self: Arc<Self>, free_space: Arc<FreeSpace>, tasks: Tasks) {
        let token = tasks.token();
        let (mut dirty, mut sync_at) = (self.dirty.subscribe(), None);
        while !token.is_cancelled() {
            tokio::select! {
                changed = dirty.wait_for(|dirty| *dirty > 0) => if changed.is_err() { return },
                () = token.cancelled() => break,
            }
            let deadline = *sync_at.get_or_insert_with(|| clock::now() + Duration::from_secs(1));
            let is_over_limit = |dirty: &u64| *dirty >= DIRTY_BYTES_MAX;
            while !is_over_limit(&dirty.borrow_and_update()) && !self.database().is_flush_due() {
                tokio::select! {
                    () = tokio::time::sleep_until(deadline) => break,
                    changed = dirty.changed() => if changed.is_err() { return },
                    () = token.cancelled() => break,
                }
            }
            let written = if clock::now() >= deadline || is_over_limit(&dirty.borrow()) {
                sync_at = None;
                self.sync_unless_full(&free_space).await
            } else {
                self.write_unless_full(&free_space, |file| file.flush(CommitMode::Visible)).await
            };
            match written {
                Ok(true) => {}
                Ok(false) => tokio::select! {
                    () = tokio::time::sleep(Duration::from_secs(1)) => {}
                    () = token.cancelled() => break,
                },
                Err(error) => {
                    tracing::error!(code = "state_sync_failed", %error, "failed to sync the state to disk");
                    self.failed.store(true, Ordering::Release);
                    return;
                }
            }
        }
        if let Err(error) = self.sync_unless_full(&free_space).await {
            tracing::error!(code = "state_sync_failed", %error, "failed to sync the state to disk");
        }
    }

    /// Makes the applied state durable, or returns false if the disk is full or changes are suspended. Skipping is
    /// safe, because the log has the entries.
    pub(crate) async fn sync_unless_full(self: &Arc<Self>, free_space: &Arc<FreeSpace>) -> io::Result<bool> {
        self.write_unless_full(free_space, Self::sync).await
    }

    async fn write_unless_full(
        self: &Arc<Self>,
        free_space: &Arc<FreeSpace>,
        write: fn(&Self) -> io::Result<()>,
    ) -> io::Result<bool> {
        let (file, free_space) = (self.clone(), free_space.clone());
        let write = move || -> io::Result<bool> {
            Ok(!free_space.check_full() && file.unless_corrupt(|| write(&file))?.is_some())
        };
        self.threads.start(write).await.map_err(storage_error)?
    }

    pub(crate) async fn sync_off_thread(self: &Arc<Self>) -> io::Result<()> {
        let file = self.clone();
        self.threads.start(move || file.sync()).await.map_err(storage_error)?
    }
}

/// Goes by the node's row, because a state from before a replacement node joined may predate a merge.
fn read_own_member(view: &View, node: NodeId) -> Result<Option<OwnMember>, view::Error> {
    let Some(node) = view.node(node)? else { return Ok(None) };
    let Some(row) = view.member(node.member)? else { return Ok(None) };
    let is_plain = view.region(row.region)?.is_some_and(|region| region.is_plain());
    Ok(Some(OwnMember { name: row.name, region: row.region, region_name: row.region_name, zone: row.zone, is_plain }))
}

/// Makes any read that hits corruption request a full state check.
pub(super) fn report_corruption(database: Database, check_requested: &Arc<Notify>) -> Database {
    let check_requested = check_requested.clone();
    database.on_corruption(move || check_requested.notify_one())
}

/// Applies entries, ending at `last`, in one transaction. Returns the responses, the number of changed bytes and the
/// affected topics.
pub(super) fn apply_to(
    database: &Database,
    entries: &[Entry],
    last: &LogId,
    before_commit: impl FnOnce(&Batch),
) -> io::Result<(Vec<ApplyResponse>, u64, ChangeSummary)> {
    let mut batch = Batch::begin(database).map_err(storage_error)?;
    let mut responses = Vec::with_capacity(entries.len());
    for entry in entries {
        responses.push(apply_one(&mut batch, entry)?);
    }
    if is_active(Bug::ApplyUnordered) && entries.len() > 1 {
        drop(batch);
        batch = Batch::begin(database).map_err(storage_error)?;
        responses = entries.iter().rev().map(|entry| apply_one(&mut batch, entry)).collect::<io::Result<_>>()?;
        responses.reverse();
    }
    batch.set_last_applied(&wire::encode_log_id(last)).map_err(storage_error)?;
    before_commit(&batch);
    let bytes = batch.bytes_changed();
    Ok((responses, bytes, batch.commit(CommitMode::Visible).map_err(storage_error)?))
}

/// The last applied index in a read transaction.
fn read_revision(snapshot: &Snapshot) -> io::Result<Revision> {
    let read = |snapshot: &Snapshot| -> io::Result<u64> {
        let last = View::last_applied(snapshot).map_err(storage_error)?;
        let last = last.map(|raw| wire::decode_log_id(&raw)).transpose()?;
        Ok(last.map_or(0, |id| id.index))
    };
    snapshot.memoized(read).map(Revision)
}

/// Durably writes this node's identity header into a state file.
pub(crate) fn write_identity_header(database: &Database, header: &[u8]) -> io::Result<()> {
    let write = database.write().map_err(storage_error)?;
    write.table(LOCAL_TABLE).map_err(storage_error)?.put(b"stamp", header).map_err(storage_error)?;
    write.commit(CommitMode::Durable).map_err(storage_error)
}

fn apply_one(batch: &mut Batch, entry: &Entry) -> io::Result<ApplyResponse> {
    match &entry.payload {
        EntryPayload::Blank => Ok(ApplyResponse::Empty),
        EntryPayload::Membership(_) if entry.log_id.index > 0 && is_active(Bug::KeepOldMembers) => {
            Ok(ApplyResponse::Empty)
        }
        EntryPayload::Membership(membership) => {
            let stored = StoredMembership::new(Some(entry.log_id), membership.clone());
            batch.set_membership(&wire::encode_stored_membership(&stored)).map_err(storage_error)?;
            Ok(ApplyResponse::Empty)
        }
        EntryPayload::Normal(data) => {
            let (proposal, legacy) = state::wire::decode_entry(data.0.clone()).map_err(storage_error)?;
            let decided = state::apply::apply_entry(batch, entry.log_id.index, &proposal, legacy.as_ref())
                .map_err(storage_error)?;
            Ok(ApplyResponse::Applied(decided.revision, decided.outcome))
        }
    }
}

#[cfg(test)]
mod tests;

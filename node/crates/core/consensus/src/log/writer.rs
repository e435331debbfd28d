//! The log's single writer thread. It batches appends so that they share one fsync (group commit).

use std::collections::VecDeque;
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use domain::limits;
use kv::database::{CommitMode, Database, Error, Table};
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use runtime::threads::between_steps;
use tokio::sync::{mpsc, oneshot};

use super::conflicts::ConflictIndex;
use super::layout::{BYTES, COMMITTED, ENTRIES, LAST, METADATA, PURGED, VOTE, put_entry, put_metadata};
use crate::model::{FreeSpace, IoProgress};
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::raft::{storage_error, wire};

/// How often a full disk is checked for free space.
const FULL_DISK_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Entries removed per purge step, so that a purge never delays appends for long.
const PURGE_STEP: usize = 256;
/// After committing at least this many entries, the writer yields once to let the next batch grow.
const BUSY_ENTRIES: usize = 8;
/// Capacity of the writer's request queue.
pub(crate) const QUEUE_CAPACITY: usize = 1024;

/// A request to the writer. Requests take effect in the order they were sent.
pub(crate) enum WriteRequest {
    /// Append encoded entries.
    Append {
        entries: Vec<(LogId, Bytes)>,
        flushed: IOFlushed<TypeConfig>,
    },
    /// Remove every entry after `last`.
    Truncate {
        last: Option<LogId>,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Remove entries up to `upto`, in steps.
    Purge {
        upto: LogId,
    },
    /// Replace a corrupt entry, unless the stored value has changed since it was read.
    Repair {
        index: u64,
        corrupt: Bytes,
        entry: Bytes,
        done: oneshot::Sender<io::Result<()>>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// In-memory log state, shared by the writer and the readers.
#[derive(Default)]
pub(crate) struct SharedLog {
    state: Mutex<SharedState>,
    /// Detects a stalled writer.
    pub(crate) progress: IoProgress,
}

/// Memory overhead of a cached entry: its slot, index and reference count. Most payloads are smaller than this.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Cache budget for flushed entries. Followers rarely lag further behind.
const CACHE_BYTES_MAX: usize = limits::BATCH_BYTES_MAX / 2;

fn cached_size(entry: &Bytes) -> usize {
    entry.len() + ENTRY_OVERHEAD_BYTES
}

#[derive(Clone, Default)]
pub(crate) struct SharedState {
    pub(super) conflicts: ConflictIndex,
    /// Until a read needs `conflicts`, entries are not decoded for it.
    pub(super) has_leased_reads: bool,
    /// Last entry accepted, flushed or not.
    pub(crate) last: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    pub(crate) vote: Option<Vote>,
    /// The last committed id. It is persisted with the next append.
    pub(crate) committed: Option<LogId>,
    /// Total size of the entries in the file.
    pub(crate) bytes: u64,
    /// Cache of encoded entries: all unflushed ones, plus recently flushed ones.
    pub(crate) recent: VecDeque<(u64, Bytes)>,
    /// Memory used by `recent`.
    pub(crate) recent_bytes: usize,
    /// Highest flushed index.
    pub(crate) flushed: u64,
    /// The write error that disabled the log.
    pub(crate) write_error: Option<String>,
}

impl SharedLog {
    pub(crate) fn lock(&self) -> parking_lot::MutexGuard<'_, SharedState> {
        self.state.lock()
    }
}

impl SharedState {
    pub(crate) fn cache_entry(&mut self, index: u64, bytes: Bytes) {
        self.recent_bytes += cached_size(&bytes);
        self.recent.push_back((index, bytes));
        self.trim();
    }

    /// Evicts flushed entries until the cache fits its budget.
    fn trim(&mut self) {
        while self.recent_bytes > CACHE_BYTES_MAX
            && let Some((index, bytes)) = self.recent.front()
            && *index <= self.flushed
        {
            self.recent_bytes -= cached_size(bytes);
            self.recent.pop_front();
        }
    }

    /// Evicts entries up to and including `to`.
    pub(crate) fn evict_through(&mut self, to: u64) {
        while let Some((index, bytes)) = self.recent.front()
            && *index <= to
        {
            self.recent_bytes -= cached_size(bytes);
            self.recent.pop_front();
        }
    }

    /// Evicts `from` and all later entries.
    pub(crate) fn evict_from(&mut self, from: u64) {
        while let Some((index, bytes)) = self.recent.back()
            && *index >= from
        {
            self.recent_bytes -= cached_size(bytes);
            self.recent.pop_back();
        }
        self.flushed = self.flushed.min(from.saturating_sub(1));
    }
}

/// Processes requests until every sender is dropped.
pub(crate) async fn run(
    database: Database,
    shared: Arc<SharedLog>,
    free_space: Arc<FreeSpace>,
    mut requests: mpsc::Receiver<WriteRequest>,
) {
    let mut purging: Option<LogId> = None;
    let mut is_busy = false;
    loop {
        let mut batch = Vec::new();
        if purging.is_none() {
            let Some(request) = requests.recv().await else { return };
            batch.push(request);
        }
        if is_busy {
            // Threads waiting for a CPU are likely to add entries to this batch. If there are none, yielding costs
            // nothing.
            std::thread::yield_now();
        }
        let mut bytes = batch.iter().map(request_bytes).sum::<usize>();
        while bytes < limits::BATCH_BYTES_MAX
            && let Ok(request) = requests.try_recv()
        {
            bytes += request_bytes(&request);
            batch.push(request);
        }
        is_busy = batch.iter().map(entry_count).sum::<usize>() >= BUSY_ENTRIES;
        between_steps().await;
        let io_guard = shared.progress.begin();
        while free_space.check_full() {
            if requests.is_closed() {
                // No caller is waiting for the result.
                return;
            }
            std::thread::sleep(FULL_DISK_POLL_INTERVAL);
            io_guard.record_progress();
        }
        let outcome = write_batch(&database, &shared, &batch, &mut purging);
        drop(io_guard);
        if let Err(error) = &outcome {
            tracing::error!(
                code = "log_write_failed",
                %error,
                "failed to write the Raft log; this node no longer accepts writes"
            );
            shared.lock().write_error = Some(error.to_string());
            purging = None;
        }
        between_steps().await;
        complete_requests(&shared, batch, &outcome);
        if outcome.is_err() && requests.is_closed() {
            return;
        }
    }
}

fn entry_count(request: &WriteRequest) -> usize {
    if let WriteRequest::Append { entries, .. } = request { entries.len() } else { 0 }
}

fn request_bytes(request: &WriteRequest) -> usize {
    match request {
        WriteRequest::Append { entries, .. } => entries.iter().map(|(_, bytes)| bytes.len() + 64).sum(),
        WriteRequest::Repair { entry, .. } => entry.len() + 64,
        WriteRequest::Truncate { .. } | WriteRequest::Purge { .. } | WriteRequest::Vote { .. } => 64,
    }
}

fn complete_requests(shared: &SharedLog, batch: Vec<WriteRequest>, outcome: &Result<(), Error>) {
    let result = || outcome.clone().map_err(storage_error);
    for request in batch {
        match request {
            WriteRequest::Append { entries, flushed } => {
                if let (Ok(()), Some((last, _))) = (outcome, entries.last()) {
                    let mut state = shared.lock();
                    state.flushed = state.flushed.max(last.index);
                    state.trim();
                }
                flushed.io_completed(result());
            }
            // The caller may have dropped its receiver.
            WriteRequest::Truncate { last, done } => {
                let mut state = shared.lock();
                state.flushed = state.flushed.min(last.map_or(0, |id| id.index));
                drop(state);
                drop(done.send(result()));
            }
            WriteRequest::Vote { done, .. } | WriteRequest::Repair { done, .. } => drop(done.send(result())),
            WriteRequest::Purge { .. } => {}
        }
    }
}

fn write_batch(
    database: &Database,
    shared: &SharedLog,
    batch: &[WriteRequest],
    purging: &mut Option<LogId>,
) -> Result<(), Error> {
    if let Some(detail) = shared.lock().write_error.clone() {
        return Err(Error::Io { detail });
    }
    let write = database.write()?;
    {
        let mut entries = write.table(ENTRIES)?;
        let mut metadata = write.table(METADATA)?;
        let mut bytes = shared.lock().bytes;
        let mut last_written: Option<LogId> = None;
        for request in batch {
            match request {
                WriteRequest::Append { entries: new, .. } => {
                    let new = match new.as_slice() {
                        [_, rest @ ..] if !rest.is_empty() && is_active(Bug::LeaveHole) => rest,
                        all => all,
                    };
                    for (log_id, encoded) in new {
                        bytes += put_entry(&mut entries, log_id.index, encoded)?;
                        last_written = Some(*log_id);
                    }
                }
                WriteRequest::Truncate { last, .. } => {
                    bytes = bytes.saturating_sub(truncate(&mut entries, last.map_or(0, |id| id.index + 1))?);
                    put_last(&mut metadata, *last)?;
                    last_written = None;
                }
                WriteRequest::Repair { index, corrupt, entry, .. } => {
                    // The entry may have been purged or overwritten in the meantime.
                    if entries.get(&index.to_be_bytes())?.is_some_and(|stored| stored == *corrupt) {
                        put_entry(&mut entries, *index, entry)?;
                    }
                }
                WriteRequest::Purge { upto } => *purging = (*purging).max(Some(*upto)),
                WriteRequest::Vote { vote, .. } => put_metadata(&mut metadata, VOTE, &wire::encode_vote(vote))?,
            }
        }
        if let Some(upto) = *purging {
            let (removed, done) = purge(&mut entries, upto.index)?;
            bytes = bytes.saturating_sub(removed);
            // Record the purge point with the first step. Entries below it are never read, so a partial purge is safe.
            put_metadata(&mut metadata, PURGED, &wire::encode_log_id(&upto))?;
            if done {
                *purging = None;
            }
        }
        put_metadata(&mut metadata, BYTES, &bytes.to_be_bytes())?;
        if last_written.is_some() {
            put_last(&mut metadata, last_written)?;
        }
        // Cap the commit index at this batch. One beyond the flushed log would keep openraft from ever starting.
        let committed = shared.lock().committed;
        if let Some(committed) = commit_id_for_batch(committed, last_written) {
            put_metadata(&mut metadata, COMMITTED, &wire::encode_log_id(&committed))?;
        }
        shared.lock().bytes = bytes;
    }
    write.commit(if is_active(Bug::AnswerBeforeSync) { CommitMode::Visible } else { CommitMode::Durable })
}

fn put_last(metadata: &mut Table<'_>, last: Option<LogId>) -> Result<(), Error> {
    match last {
        Some(last) => put_metadata(metadata, LAST, &wire::encode_log_id(&last)),
        None => metadata.delete(LAST).map(drop),
    }
}

/// The commit id that is safe to persist with a batch ending at `last_written`. A later leader's commit id does not
/// cover an earlier leader's entries, which the next request may truncate.
fn commit_id_for_batch(committed: Option<LogId>, last_written: Option<LogId>) -> Option<LogId> {
    let (committed, last) = (committed?, last_written?);
    if committed.index <= last.index && committed <= last {
        Some(committed)
    } else {
        (committed.leader_id == last.leader_id).then_some(last)
    }
}

fn truncate(entries: &mut Table<'_>, from: u64) -> Result<u64, Error> {
    let from = from.to_be_bytes();
    let (_, bytes) = entries.delete_range_counted((Bound::Included(&from[..]), Bound::Unbounded), usize::MAX)?;
    Ok(bytes)
}

/// Removes up to `PURGE_STEP` entries through `upto`. Returns the bytes removed and whether the purge is complete.
fn purge(entries: &mut Table<'_>, upto: u64) -> Result<(u64, bool), Error> {
    let upto = upto.to_be_bytes();
    let bounds = (Bound::Unbounded, Bound::Included(&upto[..]));
    let (removed, bytes) = entries.delete_range_counted(bounds, PURGE_STEP)?;
    Ok((bytes, removed < PURGE_STEP))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LeaderId;

    #[test]
    fn later_leaders_commit_does_not_cover_earlier_tail() {
        let id = |term, index| Some(LogId::new(LeaderId { term, node_id: 1 }, index));
        assert_eq!(commit_id_for_batch(id(1, 5), id(1, 9)), id(1, 5));
        assert_eq!(commit_id_for_batch(id(1, 5), id(2, 9)), id(1, 5));
        assert_eq!(commit_id_for_batch(id(1, 9), id(1, 5)), id(1, 5), "never beyond the batch");
        assert_eq!(commit_id_for_batch(id(2, 50), id(1, 60)), None, "the tail of term 1 may be truncated next");
        assert_eq!(commit_id_for_batch(None, id(1, 1)), None);
        assert_eq!(commit_id_for_batch(id(1, 1), None), None);
    }

    #[test]
    fn cache_budget_includes_entry_overhead() {
        let mut state = SharedState { flushed: u64::MAX, ..SharedState::default() };
        for index in 0..100_000 {
            state.cache_entry(index, Bytes::from_static(&[0; 8]));
        }
        assert_eq!(state.recent.len(), CACHE_BYTES_MAX / (8 + ENTRY_OVERHEAD_BYTES));
        state.evict_through(u64::MAX);
        assert_eq!((state.recent.len(), state.recent_bytes), (0, 0));
    }
}

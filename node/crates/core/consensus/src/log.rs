//! Implements openraft's log storage on top of `raft.redb`.

mod checksum;
mod conflicts;
pub(crate) mod layout;
pub(crate) mod migrate;
mod reader;
mod recent_replicas;
mod repair;
mod reset;
mod tail;
mod vote_lease;
mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::NodeId;
use domain::injected::{Bug, is_active};
use futures_util::{Stream, StreamExt, TryStreamExt};
use kv::database::{Database, Snapshot};
use openraft::errors::LeaderChanged;
use openraft::storage::{IOFlushed, LeaderBoundedStreamError, LogState, RaftLogReader, RaftLogStorage};
use runtime::ThreadPool;
use state::scope::ReadScope;
use tokio::sync::{mpsc, oneshot};

use self::conflicts::{ConflictIndex, Effect};
use self::layout::{BYTES, COMMITTED, LAST, METADATA, PURGED, VOTE};
use self::writer::{SharedLog, SharedState, WriteRequest};
use crate::model::FreeSpace;
use crate::raft::types::{Entry, LeaderId, LogId, TypeConfig, Vote};
use crate::raft::{storage_error, wire};

pub(crate) use self::conflicts::LogPosition;
pub(crate) use self::reader::{LogError, for_each_entry};
pub use self::recent_replicas::{LoggedReplica, RecentReplicas};
pub(crate) use self::repair::{EntryFetcher, LogRepair, PeerEntry};
pub(crate) use self::reset::reset_after;
pub(crate) use self::vote_lease::{set_vote_lease_duration, stored_vote_lease};

/// Limit on concurrent file reads. Each lagging peer needs one, and so does the state machine.
const READS_MAX: usize = 32;

/// The Raft log. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub(crate) database: Database,
    shared: Arc<SharedLog>,
    requests: mpsc::Sender<WriteRequest>,
    pub(crate) repair: Arc<LogRepair>,
    /// The thread pool reserved for log reads.
    pub(crate) threads: ThreadPool,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) recent_replicas: RecentReplicas,
}

impl LogStore {
    /// Loads the log's metadata and starts the writer thread, which exits when the last clone is dropped.
    pub(crate) fn open(database: Database, repair: LogRepair, free_space: Arc<FreeSpace>) -> Result<Self, LogError> {
        let snapshot = database.read().map_err(LogError::unreadable)?;
        let metadata = |name| read_metadata(&snapshot, name);
        let log_id = |name| read_log_id(&snapshot, name);
        let purged = log_id(PURGED)?;
        let last = last_after_purge(log_id(LAST)?, purged);
        let vote = metadata(VOTE)?.map(|raw| wire::decode_vote(&raw)).transpose().map_err(LogError::unreadable)?;
        let bytes = metadata(BYTES)?.and_then(|raw| raw.as_ref().try_into().ok()).map_or(0, u64::from_be_bytes);
        let state = SharedState {
            last,
            purged,
            vote,
            // A commit index beyond the flushed log would keep openraft from ever starting.
            committed: log_id(COMMITTED)?.min(last),
            bytes,
            flushed: last.map_or(0, |id| id.index),
            conflicts: ConflictIndex::unknown_through(last),
            ..SharedState::default()
        };
        let shared = Arc::new(SharedLog::default());
        *shared.lock() = state;
        let (requests, receiver) = mpsc::channel(writer::QUEUE_CAPACITY);
        let writer = writer::run(database.clone(), shared.clone(), free_space.clone(), receiver);
        runtime::threads::spawn_dedicated("raft-log", writer).map_err(LogError::unreadable)?;
        let threads = ThreadPool::new("raft-log-read", READS_MAX);
        let recent_replicas = RecentReplicas::default();
        Ok(LogStore { database, shared, requests, repair: Arc::new(repair), threads, free_space, recent_replicas })
    }

    /// Aligns the log with a state fetched from a peer. A log that is shorter or conflicts at `applied` is emptied: the
    /// state covers the earlier entries, and conflicting ones were never committed.
    pub(crate) async fn align_with_state(&mut self, applied: LogId) -> io::Result<()> {
        let (last, purged) = {
            let state = self.shared.lock();
            (state.last, state.purged)
        };
        let local_entry = {
            let log = self.clone();
            self.threads.start(move || log.local_entry(applied.index)).await.map_err(io::Error::other)?
        };
        let conflicts = local_entry.is_some_and(|(entry, _)| entry.log_id != applied);
        if conflicts || last.is_none_or(|last| last.index < applied.index) {
            self.truncate_after(purged).await?;
            self.purge(applied).await?;
        }
        Ok(())
    }

    /// Total size of the entries in the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.shared.lock().bytes
    }

    /// The last purged index, if any.
    pub(crate) fn purged(&self) -> Option<u64> {
        self.shared.lock().purged.map(|id| id.index)
    }

    /// The id of the last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.shared.lock().last
    }

    /// Where the log stands for a read under a lease.
    pub(crate) fn position(&self, scope: &ReadScope) -> LogPosition {
        let mut state = self.shared.lock();
        state.has_leased_reads = true;
        let end = state.last.map_or(0, |id| id.index);
        let newest_conflict = scope.keys().map_or(end, |keys| state.conflicts.newest_conflict(keys));
        LogPosition { last: state.last, membership: state.conflicts.membership(), newest_conflict }
    }

    /// The node that the stored vote is for.
    pub(crate) fn voted_for(&self) -> Option<NodeId> {
        self.shared.lock().vote.map(|vote| NodeId(vote.leader_id.node_id))
    }

    /// The last log id known to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.shared.lock().committed
    }

    /// Raises the commit index to the applied index, because the stored commit index can lag behind it. If the log is
    /// older than the state, also raises the term. The node could otherwise lead again in a term that it has applied.
    pub(crate) fn advance_committed(&self, applied: Option<LogId>) {
        let mut state = self.shared.lock();
        state.committed = state.committed.max(applied).min(state.last);
        if let Some((leader, vote)) = applied.map(|applied| applied.leader_id).zip(state.vote)
            && vote.leader_id.term < leader.term
        {
            state.vote = Some(Vote::new(leader.term, leader.node_id));
        }
    }

    /// How long a pending write has made no progress. Zero when idle.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.shared.progress.stalled_for()
    }

    /// The write error that disabled the log, if any.
    pub(crate) fn write_error(&self) -> Option<String> {
        self.shared.lock().write_error.clone()
    }

    pub(crate) async fn enqueue(&self, request: WriteRequest) -> io::Result<()> {
        self.requests.send(request).await.map_err(|_| storage_error("the log writer has stopped"))
    }

    async fn enqueue_and_wait(
        &self,
        make: impl FnOnce(oneshot::Sender<io::Result<()>>) -> WriteRequest,
    ) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.enqueue(make(done)).await?;
        result.await.map_err(|_| storage_error("the log writer has stopped"))?
    }
}

/// Where a log ends after a purge. Log ids compare by term first, so an uncommitted tail of a higher term is greater
/// than a snapshot's id even if it is shorter. openraft does not truncate such a tail before it purges.
fn last_after_purge(last: Option<LogId>, purged: Option<LogId>) -> Option<LogId> {
    let index = |id: Option<LogId>| id.map(|id| id.index);
    if last > purged && index(last) > index(purged) { last } else { purged }
}

/// Reads a metadata value and verifies its checksum.
fn read_metadata(rows: &Snapshot, name: &'static [u8]) -> Result<Option<Bytes>, LogError> {
    let Some(stored) = rows.get(METADATA, name).map_err(LogError::unreadable)? else { return Ok(None) };
    if let Some(&version) = stored.first().filter(|version| **version > checksum::VERSION) {
        return Err(if migrate::is_legacy(rows)? {
            LogError::NotMigrated
        } else {
            LogError::UnknownVersion { version }
        });
    }
    let corrupt = || LogError::CorruptMetadata { name: String::from_utf8_lossy(name).into_owned() };
    checksum::decode(name, &stored.into()).map(Some).ok_or_else(corrupt)
}

fn read_log_id(rows: &Snapshot, name: &'static [u8]) -> Result<Option<LogId>, LogError> {
    read_metadata(rows, name)?.map(|raw| wire::decode_log_id(&raw)).transpose().map_err(LogError::unreadable)
}

/// Reads the last purged index from a log file. Blocking.
pub(crate) fn purged(file: &Database) -> Result<Option<u64>, LogError> {
    let rows = file.read().map_err(LogError::unreadable)?;
    Ok(read_log_id(&rows, PURGED)?.map(|id| id.index))
}

/// Reads the commit index from a log file, or 0 if none is stored. Blocking.
pub(crate) fn committed(file: &Database) -> Result<u64, LogError> {
    let rows = file.read().map_err(LogError::unreadable)?;
    Ok(read_log_id(&rows, COMMITTED)?.map_or(0, |id| id.index))
}

fn bounds<RB: RangeBounds<u64>>(range: &RB) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        // openraft expects purged entries to be skipped here.
        let first = self.shared.lock().purged.map_or(0, |id| id.index + 1);
        Ok(self.clone().stream_range(start.max(first), end, false).try_collect().await?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        match self.read_batch(start, end).await {
            // An abandoned replication stream can briefly read entries that are being purged, as can a stream that hits
            // an unrepairable entry. An error would stop Raft on this node, so return an empty batch.
            Err(LogError::Purged { .. } | LogError::Corrupt { .. }) => Ok(Vec::new()),
            read => Ok(read?),
        }
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = bounds(&range);
        // The state machine needs every entry in the range, so a short log is an error.
        self.clone().stream_range(start, end, true).map_err(io::Error::from)
    }

    async fn leader_bounded_stream<RB>(
        &mut self,
        leader: LeaderId,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, LeaderBoundedStreamError<TypeConfig>>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = bounds(&range);
        let shared = self.shared.clone();
        let check = move || {
            let vote = shared.lock().vote;
            match vote {
                Some(vote) if vote.is_committed() && *vote.leader_id() == leader => Ok(()),
                other => Err(LeaderBoundedStreamError::LeaderChanged(LeaderChanged::new(leader, other))),
            }
        };
        let mut failed = false;
        self.clone()
            .stream_range(start, end, false)
            .map(move |entry| {
                check()?;
                entry.map_err(|error| LeaderBoundedStreamError::IoError(error.into()))
            })
            .take_while(move |entry| {
                let should_continue = !failed;
                failed |= entry.is_err();
                std::future::ready(should_continue)
            })
            .boxed()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.shared.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        if is_active(Bug::ForgetVotes) {
            self.shared.lock().vote = Some(vote);
            return Ok(());
        }
        self.enqueue_and_wait(|done| WriteRequest::Vote { vote, done }).await?;
        self.shared.lock().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // openraft's core awaits this call, so only update memory. The next append persists the value.
        self.shared.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.shared.lock();
        Ok(state.committed.min(state.last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries = entries.into_iter().inspect(|entry| self.recent_replicas.append(entry));
        let should_decode = self.shared.lock().has_leased_reads;
        let encode = |entry: &Entry| (entry.log_id, Bytes::from(wire::encode_entry(entry)));
        let (encoded, effects): (Vec<_>, Vec<_>) =
            entries.map(|entry| (encode(&entry), Effect::of(&entry, should_decode))).unzip();
        {
            let mut state = self.shared.lock();
            for ((log_id, bytes), effect) in encoded.iter().zip(&effects) {
                state.conflicts.append(*log_id, effect);
                state.last = Some(*log_id);
                state.cache_entry(log_id.index, bytes.clone());
            }
        }
        self.enqueue(WriteRequest::Append { entries: encoded, flushed: callback }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        {
            let mut state = self.shared.lock();
            state.evict_from(last.map_or(0, |id| id.index + 1));
            state.last = last;
            state.conflicts.truncate_after(last);
        }
        self.recent_replicas.truncate_after(last.map_or(0, |id| id.index));
        self.enqueue_and_wait(|done| WriteRequest::Truncate { last, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut state = self.shared.lock();
            state.purged = state.purged.max(Some(upto));
            let last = last_after_purge(state.last, Some(upto));
            if state.last != last {
                state.last = last;
                state.conflicts = ConflictIndex::unknown_through(state.last);
            }
            state.evict_through(upto.index);
        }
        // openraft's core awaits this call, so only enqueue it. The writer purges in steps between appends.
        self.enqueue(WriteRequest::Purge { upto }).await
    }
}

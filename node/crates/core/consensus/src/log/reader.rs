//! Reads contiguous ranges of log entries, for replay, apply, replication and openraft's startup.
//!
//! A missing entry is a [`LogError`] and is never skipped, because later entries would be applied to the wrong state.

use std::io;
use std::ops::Bound;

use bytes::Bytes;
use domain::limits;
use futures_util::{Stream, StreamExt, TryStreamExt};
use kv::database::Database;

use super::layout::ENTRIES;
use super::{LogStore, checksum};
use crate::raft::types::Entry;
use crate::raft::wire;

/// A failure to read the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LogError {
    /// The entry was purged. Only a snapshot that includes it can replace it.
    #[error("log entry {index} is needed, but the log is purged through {purged}")]
    Purged { index: u64, purged: u64 },
    /// The log has a gap at this index.
    #[error("log entry {index} is missing")]
    Missing { index: u64 },
    #[error("log entry {index} is corrupt, and no peer could supply it")]
    Corrupt { index: u64 },
    /// The entry is corrupt, and neither this node nor a peer knows of a committed entry at its index.
    #[error("log entry {index} is corrupt, and no peer has a committed entry at that index yet")]
    CorruptTail { index: u64 },
    /// A metadata value such as the vote is corrupt, so the node cannot safely take part in Raft.
    #[error("log metadata `{name}` is corrupt")]
    CorruptMetadata { name: String },
    /// A newer release wrote the file.
    #[error("the log has format version {version}, which this release cannot read; install a newer release")]
    UnknownVersion { version: u8 },
    /// The file is in the legacy format.
    #[error("the log was written by an older release; start the node once to migrate it")]
    NotMigrated,
    /// An I/O or decoding error.
    #[error("{detail}")]
    Unreadable { detail: String },
}

impl LogError {
    pub(crate) fn unreadable(error: impl ToString) -> Self {
        LogError::Unreadable { detail: error.to_string() }
    }
}

/// The result of reading the file from a given index.
pub(super) enum ReadOutcome {
    /// Contiguous entries. Empty if the log ends before the index.
    Entries(Vec<Entry>),
    /// The first entry is corrupt. Holds its raw stored value.
    Corrupt(Bytes),
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Passes each entry from `start` to `visit`, in order, until it returns false. A corrupt entry is passed as `None`.
/// Blocking.
pub(crate) fn for_each_entry(
    file: &Database,
    start: u64,
    mut visit: impl FnMut(u64, Option<Entry>) -> bool,
) -> Result<(), LogError> {
    let rows = file.read().map_err(LogError::unreadable)?;
    let first = start.to_be_bytes();
    for row in rows.scan(ENTRIES, (Bound::Included(&first[..]), Bound::Unbounded)).map_err(LogError::unreadable)? {
        let (key, value) = row.map_err(LogError::unreadable)?;
        let index = key.as_slice().try_into().map(u64::from_be_bytes).map_err(LogError::unreadable)?;
        let entry = checksum::decode(&key, &Bytes::from(value)).and_then(|entry| wire::decode_entry(entry).ok());
        if !visit(index, entry) {
            break;
        }
    }
    Ok(())
}

impl LogStore {
    /// Reads a prefix of `start..end`: up to `limits::BATCH_BYTES_MAX` bytes, but at least one entry. Returns no
    /// entries if the log ends before `start`. Cache misses run on the read pool.
    pub(crate) async fn read_batch(&self, start: u64, end: u64) -> Result<Vec<Entry>, LogError> {
        if start >= end {
            return Ok(Vec::new());
        }
        if let Some(found) = self.read_cached(start, end)? {
            return Ok(found);
        }
        let store = self.clone();
        let reading = self.threads.start(move || store.read_disk(start, end));
        match reading.await.map_err(LogError::unreadable)?? {
            ReadOutcome::Entries(entries) => Ok(entries),
            ReadOutcome::Corrupt(value) => {
                let entry = self.repair_entry(start, value).await?;
                Ok(vec![wire::decode_entry(entry).map_err(LogError::unreadable)?])
            }
        }
    }

    /// Returns the local entry at `index` and whether it is committed, or `None` if it is missing or corrupt. Blocking.
    pub(crate) fn local_entry(&self, index: u64) -> Option<(Entry, bool)> {
        // Check the commit index first. In the other order, the entry could be replaced between the read and the check.
        let is_committed = self.committed().is_some_and(|committed| index <= committed.index);
        let Ok(ReadOutcome::Entries(entries)) = self.read_disk(index, index + 1) else { return None };
        Some((entries.into_iter().next()?, is_committed))
    }

    fn read_cached(&self, start: u64, end: u64) -> Result<Option<Vec<Entry>>, LogError> {
        let found: Vec<Bytes> = {
            let state = self.shared.lock();
            let Some((first, _)) = state.recent.front().filter(|(first, _)| *first <= start) else { return Ok(None) };
            let skip = usize::try_from(start - first).unwrap_or(usize::MAX);
            let mut bytes = 0;
            let within = |(index, value): &&(u64, Bytes)| {
                let fits = bytes == 0 || bytes + value.len() <= limits::BATCH_BYTES_MAX;
                bytes += value.len();
                *index < end && fits
            };
            state.recent.iter().skip(skip).take_while(within).map(|(_, value)| value.clone()).collect()
        };
        let entries: Result<_, _> = found.into_iter().map(wire::decode_entry).collect();
        entries.map(Some).map_err(LogError::unreadable)
    }

    pub(super) fn read_disk(&self, start: u64, end: u64) -> Result<ReadOutcome, LogError> {
        // Try twice: an entry can be flushed and evicted between the disk read and the cache read.
        for _ in 0..2 {
            if let Some(found) = self.scan(start, end)? {
                return Ok(found);
            }
            // Entries that are not flushed yet exist only in the cache.
            if let Some(found) = self.read_cached(start, end)? {
                return Ok(ReadOutcome::Entries(found));
            }
        }
        self.missing_entry_error(start).map_or(Ok(ReadOutcome::Entries(Vec::new())), Err)
    }

    /// Reads the file from `start` up to the first missing or corrupt entry. Returns `None` if `start` itself is
    /// missing.
    fn scan(&self, start: u64, end: u64) -> Result<Option<ReadOutcome>, LogError> {
        let snapshot = self.database.read().map_err(LogError::unreadable)?;
        let (first, last) = (start.to_be_bytes(), end.to_be_bytes());
        let bounds = (Bound::Included(&first[..]), Bound::Excluded(&last[..]));
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (next, row) in (start..).zip(snapshot.scan(ENTRIES, bounds).map_err(LogError::unreadable)?) {
            let (key, value) = row.map_err(LogError::unreadable)?;
            let is_full = bytes > 0 && bytes + value.len() > limits::BATCH_BYTES_MAX;
            if is_full || key != next.to_be_bytes() {
                break;
            }
            bytes += value.len();
            let value = Bytes::from(value);
            match checksum::decode(&key, &value) {
                Some(entry) => entries.push(wire::decode_entry(entry).map_err(LogError::unreadable)?),
                None if entries.is_empty() => return Ok(Some(ReadOutcome::Corrupt(value))),
                None => break,
            }
        }
        Ok((!entries.is_empty()).then_some(ReadOutcome::Entries(entries)))
    }

    /// Explains why `index` is absent, or returns `None` if it is past the end of the log.
    fn missing_entry_error(&self, index: u64) -> Option<LogError> {
        let state = self.shared.lock();
        match (&state.purged, &state.last) {
            (Some(purged), _) if purged.index >= index => Some(LogError::Purged { index, purged: purged.index }),
            (_, Some(last)) if last.index >= index => Some(LogError::Missing { index }),
            _ => None,
        }
    }

    /// Streams `start..end`, reading in size-limited batches. With `require_all`, a log that ends before `end` is an
    /// error.
    pub(crate) fn stream_range(
        self,
        start: u64,
        end: u64,
        require_all: bool,
    ) -> impl Stream<Item = Result<Entry, LogError>> + Send + Unpin {
        futures_util::stream::try_unfold((self, start), move |(store, position)| async move {
            let entries = store.read_batch(position, end).await?;
            let Some(last) = entries.last() else {
                return if require_all && position < end {
                    Err(LogError::Missing { index: position })
                } else {
                    Ok(None)
                };
            };
            let next = last.log_id.index + 1;
            let items = futures_util::stream::iter(entries.into_iter().map(Ok));
            Ok(Some((items, (store, next))))
        })
        .try_flatten()
        .boxed()
    }
}

#[cfg(test)]
mod tests;

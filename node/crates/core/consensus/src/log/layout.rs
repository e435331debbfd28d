//! The tables and keys of the log file.

use std::io;

use kv::database::{Database, Error, Table};

use super::checksum;
use crate::raft::storage_error;

/// Maps a big-endian u64 index to an encoded entry with a checksum.
pub(crate) const ENTRIES: &str = "entries";
/// The log's metadata, under the keys below.
pub(crate) const METADATA: &str = "facts";
pub(crate) const VOTE: &[u8] = b"vote";
pub(crate) const COMMITTED: &[u8] = b"committed";
pub(crate) const PURGED: &[u8] = b"purged";
pub(crate) const BYTES: &[u8] = b"bytes";
/// Log id of the last entry, so that the end of the log is known even if that entry is corrupt.
pub(crate) const LAST: &[u8] = b"last";
/// Duration of this node's vote leases, in milliseconds.
pub(crate) const VOTE_LEASE: &[u8] = b"promise";
/// Identifies the node that owns the log. It needs no checksum, because startup compares the entire value.
pub(crate) const IDENTITY_HEADER: &[u8] = b"stamp";

/// Every table of the file.
pub(crate) const TABLES: &[&str] = &[ENTRIES, METADATA];

/// True if the log holds a vote or has ever held an entry.
pub(crate) fn has_raft_data(log: &Database) -> io::Result<bool> {
    let rows = log.read().map_err(storage_error)?;
    for key in [VOTE, COMMITTED, PURGED] {
        if rows.get(METADATA, key).map_err(storage_error)?.is_some() {
            return Ok(true);
        }
    }
    let entry = rows.scan_all(ENTRIES).map_err(storage_error)?.next().transpose().map_err(storage_error)?;
    Ok(entry.is_some())
}

/// Writes an entry and returns its stored size.
pub(crate) fn put_entry(entries: &mut Table<'_>, index: u64, encoded: &[u8]) -> Result<u64, Error> {
    let key = index.to_be_bytes();
    let stored = checksum::encode(&key, encoded);
    entries.put(&key, &stored)?;
    Ok(stored.len() as u64)
}

/// Writes a metadata value with a checksum. Not for the identity header.
pub(crate) fn put_metadata(metadata: &mut Table<'_>, name: &[u8], value: &[u8]) -> Result<(), Error> {
    metadata.put(name, &checksum::encode(name, value))
}

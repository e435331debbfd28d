//! Converts a log file from the legacy format of release cc11a46, which has no checksums and does not record its last
//! entry.

use kv::database::{Builder, Database, Snapshot};
use openraft::EntryPayload;
use state::wire::{decode_entry, mark_legacy};

use super::layout::{BYTES, COMMITTED, ENTRIES, IDENTITY_HEADER, LAST, METADATA, PURGED, VOTE};
use super::{LogError, checksum};
use crate::raft::wire;

/// Detects the legacy format from the vote, which a node stores before it accepts any entry or snapshot.
pub(crate) fn is_legacy(rows: &Snapshot) -> Result<bool, LogError> {
    let get = |name| rows.get(METADATA, name).map_err(LogError::unreadable);
    let is_bare = |raw: Vec<u8>| wire::decode_vote(&raw).is_ok_and(|vote| wire::encode_vote(&vote) == raw);
    Ok(get(LAST)?.is_none() && get(VOTE)?.is_some_and(is_bare))
}

/// Copies the vote and all entries, committed or not, with their terms and indexes. Raft's guarantees therefore hold
/// across the migration. Blocking.
pub(crate) fn convert(old: &Database, header: &[u8], target: &mut Builder) -> Result<(), LogError> {
    let rows = old.read().map_err(LogError::unreadable)?;
    target.push(METADATA, IDENTITY_HEADER.to_vec(), header.to_vec()).map_err(LogError::unreadable)?;
    let mut put = |table, key: &[u8], value: &[u8]| {
        target.push(table, key.to_vec(), checksum::encode(key, value)).map_err(LogError::unreadable)
    };
    let (mut last, mut bytes) = (None, 0);
    for row in rows.scan_all(ENTRIES).map_err(LogError::unreadable)? {
        let (key, value) = row.map_err(LogError::unreadable)?;
        let mut entry = wire::decode_entry(value.into()).map_err(LogError::unreadable)?;
        if let EntryPayload::Normal(data) = &mut entry.payload {
            data.0 = mark_legacy(&data.0);
            decode_entry(data.0.clone()).map_err(LogError::unreadable)?;
        }
        let encoded = wire::encode_entry(&entry);
        put(ENTRIES, &key, &encoded)?;
        bytes += (checksum::HEADER_BYTES + encoded.len()) as u64;
        last = Some(entry.log_id);
    }
    for name in [VOTE, COMMITTED, PURGED] {
        if let Some(value) = rows.get(METADATA, name).map_err(LogError::unreadable)? {
            put(METADATA, name, &value)?;
        }
    }
    if let Some(last) = last {
        put(METADATA, LAST, &wire::encode_log_id(&last))?;
    }
    put(METADATA, BYTES, &bytes.to_be_bytes())
}

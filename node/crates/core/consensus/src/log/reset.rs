//! Resets the log during disaster recovery.

use std::ops::Bound;

use domain::NodeId;
use kv::database::{CommitMode, Database};

use super::layout::{BYTES, COMMITTED, ENTRIES, IDENTITY_HEADER, LAST, METADATA, PURGED, VOTE, put_metadata};
use super::{LogError, read_metadata};
use crate::raft::types::{LogId, Vote};
use crate::raft::wire;

/// Durably empties the log and assigns it to `node` under a new identity header. The log continues after `last`, and
/// the next election uses a term above all known ones. Blocking.
pub(crate) fn reset_after(file: &Database, last: LogId, node: NodeId, header: &[u8]) -> Result<(), LogError> {
    let vote = read_metadata(&file.read().map_err(LogError::unreadable)?, VOTE)?;
    let vote = vote.map(|raw| wire::decode_vote(&raw)).transpose().map_err(LogError::unreadable)?;
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(last.committed_leader_id().term);
    let write = file.write().map_err(LogError::unreadable)?;
    let change = || {
        let everything = (Bound::Unbounded, Bound::Unbounded);
        write.table(ENTRIES)?.delete_range_counted(everything, usize::MAX)?;
        let mut metadata = write.table(METADATA)?;
        for name in [PURGED, LAST, COMMITTED] {
            put_metadata(&mut metadata, name, &wire::encode_log_id(&last))?;
        }
        put_metadata(&mut metadata, BYTES, &0_u64.to_be_bytes())?;
        put_metadata(&mut metadata, VOTE, &wire::encode_vote(&Vote::new(term, node.0)))?;
        metadata.put(IDENTITY_HEADER, header)
    };
    change().map_err(LogError::unreadable)?;
    write.commit(CommitMode::Durable).map_err(LogError::unreadable)
}

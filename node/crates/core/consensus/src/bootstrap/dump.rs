//! Lists the Raft log entries of a stopped node.

use domain::{NodeId, Revision};
use openraft::EntryPayload;
use state::View;
use state::command::Proposal;
use state::wire::decode_entry;

use super::Error;
use super::compact::lock_databases;
use super::files::storage_error;
use crate::log;
use crate::model::Config;
use crate::raft::types::Entry;
use crate::raft::wire;

/// A decoded Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    pub index: Revision,
    /// True if the node knew the entry to be committed when it stopped.
    pub is_committed: bool,
    pub payload: LogPayload,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogPayload {
    /// The empty entry with which a leader starts its term.
    Blank { term: u64 },
    /// A membership change.
    Voters {
        term: u64,
        /// The new voters, sorted by id.
        nodes: Vec<NodeId>,
    },
    /// A state machine command.
    Proposal { term: u64, proposal: Box<Proposal> },
    /// A command written by a newer release.
    Unknown { term: u64 },
    /// The entry failed its checksum or cannot be decoded.
    Corrupt,
}

/// Passes the unpurged log entries of a stopped node to `visit`, starting at `from`, until it returns false. Blocking.
///
/// Fails with `Identity` if the files are missing, and with `Storage` if they are in use or the disk fails.
pub fn dump(config: &Config, from: Revision, mut visit: impl FnMut(LogRecord) -> bool) -> Result<(), Error> {
    let [(state, _), (file, _)] = lock_databases(config)?;
    let applied =
        state.read().map_err(storage_error).and_then(|rows| View::last_applied(&rows).map_err(storage_error))?;
    let applied =
        applied.map(|raw| wire::decode_log_id(&raw)).transpose().map_err(storage_error)?.map_or(0, |id| id.index);
    let committed = log::committed(&file).map_err(storage_error)?.max(applied);
    let to_record = |index, entry: Option<Entry>| LogRecord {
        index: Revision(index),
        is_committed: index <= committed,
        payload: entry.map_or(LogPayload::Corrupt, decode_payload),
    };
    log::for_each_entry(&file, from.0, |index, entry| visit(to_record(index, entry))).map_err(storage_error)
}

fn decode_payload(entry: Entry) -> LogPayload {
    let term = entry.log_id.committed_leader_id().term;
    match entry.payload {
        EntryPayload::Blank => LogPayload::Blank { term },
        EntryPayload::Membership(membership) => {
            LogPayload::Voters { term, nodes: membership.voter_ids().map(NodeId).collect() }
        }
        EntryPayload::Normal(data) => match decode_entry(data.0) {
            Ok((proposal, _)) => LogPayload::Proposal { term, proposal: Box::new(proposal) },
            // The checksum matched, so this is not corruption.
            Err(_) => LogPayload::Unknown { term },
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{EntryData, LeaderId, LogId};

    #[test]
    fn unknown_command_is_not_reported_as_corrupt() {
        let command_999 = EntryData(vec![0xba, 0x3e, 0].into());
        let log_id = LogId::new(LeaderId { term: 3, node_id: 1 }, 7);
        assert_eq!(
            decode_payload(Entry { log_id, payload: EntryPayload::Normal(command_999) }),
            LogPayload::Unknown { term: 3 }
        );
    }
}

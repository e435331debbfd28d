//! Tests of repairing the uncommitted log tail.

use std::sync::Arc;

use kv::database::{CommitMode, Database};
use openraft::EntryPayload;
use openraft::storage::RaftLogReader;

use super::*;
use crate::log::LogRepair;
use crate::log::layout::{COMMITTED, ENTRIES, LAST, METADATA, put_entry, put_metadata};
use crate::raft::types::EntryData;

fn entry(index: u64, term: u64) -> Entry {
    let payload = EntryPayload::Normal(EntryData(Bytes::from(format!("command {index} of leader {term}"))));
    Entry { log_id: LogId::new(LeaderId { term, node_id: 1 }, index), payload }
}

/// A log at startup. `local` lists the terms of its entries from index 1, of which only the first is committed. The
/// entry at `corrupt` is unrecognizable. `peers` lists the terms of the entries that the peers have committed.
struct Scenario {
    local: &'static [u64],
    corrupt: u64,
    peers: &'static [u64],
}

impl Scenario {
    /// Repairs the tail and returns the terms of the remaining entries.
    async fn repair(self) -> Result<Vec<u64>, LogError> {
        let database = Database::in_memory(&[ENTRIES, METADATA]).unwrap();
        let write = database.write().unwrap();
        {
            let (mut entries, mut metadata) = (write.table(ENTRIES).unwrap(), write.table(METADATA).unwrap());
            for (index, term) in (1..).zip(self.local) {
                let entry = entry(index, *term);
                put_entry(&mut entries, index, &wire::encode_entry(&entry)).unwrap();
                put_metadata(&mut metadata, LAST, &wire::encode_log_id(&entry.log_id)).unwrap();
            }
            put_metadata(&mut metadata, COMMITTED, &wire::encode_log_id(&entry(1, self.local[0]).log_id)).unwrap();
            entries.put(&self.corrupt.to_be_bytes(), b"\x01 not even its checksum is whole").unwrap();
        }
        write.commit(CommitMode::Visible).unwrap();
        let fetch = move |index: u64| {
            let term = self.peers.get(usize::try_from(index).unwrap() - 1);
            let peer_entry =
                |term: &u64| PeerEntry { entry: wire::encode_entry(&entry(index, *term)).into(), is_committed: true };
            futures_util::stream::iter(term.map(peer_entry)).boxed()
        };
        let log = LogStore::open(database, LogRepair::new(None, Box::new(fetch)), Arc::default()).unwrap();
        let full_read = log.clone().try_get_log_entries(1..).await;
        assert!(full_read.is_err(), "Raft's startup read should fail before the repair");
        log.repair_tail().await?;
        let remaining = log.read_without_repair(1, u64::MAX).await?;
        let super::ReadOutcome::Entries(remaining) = remaining else { panic!("the first entry should be intact") };
        Ok(remaining.iter().map(|entry| entry.log_id.leader_id.term).collect())
    }
}

#[tokio::test]
async fn committed_entry_replaces_corrupt_one_and_tail_is_preserved() {
    let scenario = Scenario { local: &[1, 1, 1, 1], corrupt: 3, peers: &[1, 1, 1] };
    assert_eq!(scenario.repair().await, Ok(vec![1, 1, 1, 1]));
    let last = Scenario { local: &[1, 1, 1], corrupt: 3, peers: &[1, 1, 2, 2] };
    assert_eq!(last.repair().await, Ok(vec![1, 1, 2]), "no later entry indicates a conflict");
}

/// A leader appended entries without replicating them, then crashed. The peers elected a new leader.
#[tokio::test]
async fn uncommitted_tail_is_truncated() {
    let scenario = Scenario { local: &[1, 1, 1, 1], corrupt: 3, peers: &[1, 1, 2, 2] };
    assert_eq!(scenario.repair().await, Ok(vec![1, 1]));
    let short = Scenario { local: &[1, 1, 1, 1, 1, 1], corrupt: 5, peers: &[1, 1, 2] };
    assert_eq!(short.repair().await, Ok(vec![1, 1]), "the peers have not reached the corrupt index");
}

/// The term 3 leader lacked the term 2 entry and appended its own. The term 4 leader then committed the term 2 entry.
#[tokio::test]
async fn entries_of_later_leader_are_left_to_raft() {
    let scenario = Scenario { local: &[1, 1, 3, 3], corrupt: 3, peers: &[1, 1, 2, 4] };
    assert_eq!(scenario.repair().await, Ok(vec![1, 1, 2, 3]));
}

/// This node may have acknowledged the entry to a leader that is now down.
#[tokio::test]
async fn entry_unknown_to_peers_is_not_dropped() {
    let scenario = Scenario { local: &[1, 1, 1, 1], corrupt: 3, peers: &[1, 1] };
    assert_eq!(scenario.repair().await, Err(LogError::CorruptTail { index: 3 }));
}

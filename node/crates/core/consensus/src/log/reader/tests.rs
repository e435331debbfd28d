//! Tests of log reads with gaps, purges and corruption.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv::database::{CommitMode, Database};
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::*;
use crate::log::layout::{self, LAST, METADATA, PURGED, put_entry, put_metadata};
use crate::log::{LogRepair, PeerEntry};
use crate::raft::types::{EntryData, LeaderId, LogId};

fn log_id(index: u64) -> LogId {
    LogId::new(LeaderId { term: 1, node_id: 1 }, index)
}

fn entry(index: u64) -> Entry {
    Entry { log_id: log_id(index), payload: EntryPayload::Normal(EntryData(Bytes::from(format!("command {index}")))) }
}

fn encoded(index: u64) -> Bytes {
    wire::encode_entry(&entry(index)).into()
}

/// Builds a log file with exactly these entries.
fn log_database(indexes: impl IntoIterator<Item = u64>, purged: Option<u64>) -> Database {
    let database = Database::in_memory(&[ENTRIES, METADATA]).unwrap();
    let write = database.write().unwrap();
    {
        let (mut entries, mut metadata) = (write.table(ENTRIES).unwrap(), write.table(METADATA).unwrap());
        for index in indexes {
            put_entry(&mut entries, index, &encoded(index)).unwrap();
            put_metadata(&mut metadata, LAST, &wire::encode_log_id(&log_id(index))).unwrap();
        }
        if let Some(purged) = purged {
            put_metadata(&mut metadata, PURGED, &wire::encode_log_id(&log_id(purged))).unwrap();
        }
    }
    write.commit(CommitMode::Visible).unwrap();
    database
}

fn without_peers() -> LogRepair {
    LogRepair::new(None, Box::new(|_| futures_util::stream::empty().boxed()))
}

/// Simulates a peer that has every entry.
fn with_peer(is_committed: bool) -> LogRepair {
    let peer_entry = move |index| PeerEntry { entry: encoded(index), is_committed };
    LogRepair::new(None, Box::new(move |index| futures_util::stream::iter([peer_entry(index)]).boxed()))
}

fn log(indexes: impl IntoIterator<Item = u64>, purged: Option<u64>) -> LogStore {
    LogStore::open(log_database(indexes, purged), without_peers(), Arc::default()).unwrap()
}

/// Flips one bit of the value stored at `index`.
fn corrupt_entry(database: &Database, index: u64, byte: usize) {
    let write = database.write().unwrap();
    {
        let mut entries = write.table(ENTRIES).unwrap();
        let mut value = entries.get(&index.to_be_bytes()).unwrap().unwrap();
        value[byte] ^= 1;
        entries.put(&index.to_be_bytes(), &value).unwrap();
    }
    write.commit(CommitMode::Visible).unwrap();
}

fn indexes(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.log_id.index).collect()
}

/// Extracts the [`LogError`] from a failed read.
fn log_error<T: std::fmt::Debug>(read: io::Result<T>) -> LogError {
    read.unwrap_err().downcast().unwrap()
}

#[tokio::test]
async fn every_reader_stops_at_gap() {
    let mut log = log((1..=5).chain(8..=9), None);
    let missing = LogError::Missing { index: 6 };
    assert_eq!(indexes(&log.read_batch(4, 10).await.unwrap()), [4, 5], "entries before the gap are readable");
    assert_eq!(log.read_batch(6, 10).await.unwrap_err(), missing);
    assert_eq!(log_error(log.limited_get_log_entries(6, 10).await), missing);
    assert_eq!(log_error(log.try_get_log_entries(1..10).await), missing);
    let applied: Vec<io::Result<Entry>> = log.entries_stream(4..10).await.collect().await;
    let [Ok(_), Ok(_), Err(_)] = &applied[..] else { panic!("{applied:?}") };
}

#[tokio::test]
async fn purged_entries_fail_apply_but_not_replication() {
    let mut log = log(4001..=4010, Some(4000));
    let purged = LogError::Purged { index: 51, purged: 4000 };
    assert_eq!(log.read_batch(51, 4011).await.unwrap_err(), purged);
    let applied: Vec<io::Result<Entry>> = log.entries_stream(51..4011).await.collect().await;
    assert_eq!(applied.into_iter().map(log_error).collect::<Vec<_>>(), [purged]);
    // openraft uses the first call to list the remaining entries. The second comes from an abandoned replication
    // stream, which must not stop Raft.
    assert_eq!(indexes(&log.try_get_log_entries(51..4003).await.unwrap()), [4001, 4002]);
    assert!(log.limited_get_log_entries(51, 4011).await.unwrap().is_empty());
}

#[tokio::test]
async fn reading_past_end_fails_only_for_apply() {
    let mut log = log(1..=5, None);
    assert_eq!(indexes(&log.try_get_log_entries(3..9).await.unwrap()), [3, 4, 5]);
    assert!(log.read_batch(6, 9).await.unwrap().is_empty());
    let applied: Vec<io::Result<Entry>> = log.entries_stream(5..7).await.collect().await;
    let [Ok(_), Err(_)] = &applied[..] else { panic!("{applied:?}") };
}

#[tokio::test]
async fn corrupt_entry_is_repaired_from_peer() {
    let database = log_database(1..=5, None);
    // Entry 3 has a corrupt payload. Entry 4 also has a corrupt checksum, so its repair requires a commit on both
    // nodes.
    corrupt_entry(&database, 3, 30);
    corrupt_entry(&database, 4, 5);
    corrupt_entry(&database, 4, 30);
    let log = LogStore::open(database.clone(), with_peer(false), Arc::default()).unwrap();
    assert_eq!(indexes(&log.read_batch(1, 6).await.unwrap()), [1, 2], "the read stops at the corrupt entry");
    assert_eq!(log.read_batch(3, 6).await.unwrap(), [entry(3)]);
    assert_eq!(
        log.read_batch(4, 6).await.unwrap_err(),
        LogError::Corrupt { index: 4 },
        "the peer's entry cannot be matched to the original"
    );
    assert_eq!((log.repair.corrupt_count(), log.repair.unrepaired_index()), (2, 4));
    let log = LogStore::open(database.clone(), with_peer(true), Arc::default()).unwrap();
    log.shared.lock().committed = Some(log_id(3));
    assert_eq!(
        log.read_batch(4, 6).await.unwrap_err(),
        LogError::Corrupt { index: 4 },
        "the uncommitted local entry may be a different one"
    );
    log.shared.lock().committed = Some(log_id(4));
    assert_eq!(log.read_batch(4, 6).await.unwrap(), [entry(4)]);
    // The writer persists repairs asynchronously.
    let deadline = runtime::clock::now() + std::time::Duration::from_secs(60);
    let log = Arc::new(LogStore::open(database, without_peers(), Arc::default()).unwrap());
    while log.read_batch(1, 6).await.map(|entries| entries.len()) != Ok(5) {
        assert!(runtime::clock::now() < deadline, "the repair was not persisted");
        tokio::task::yield_now().await;
    }
}

/// An unrepairable entry must not stop Raft. It is purged once it is applied.
#[tokio::test]
async fn unrepairable_entry_is_never_returned() {
    let database = log_database(1..=5, None);
    corrupt_entry(&database, 5, 30);
    let mut log = LogStore::open(database, without_peers(), Arc::default()).unwrap();
    let corrupt = LogError::Corrupt { index: 5 };
    assert_eq!(log.read_batch(5, 6).await.unwrap_err(), corrupt);
    assert_eq!(log_error(log.try_get_log_entries(4..6).await), corrupt);
    let applied: Vec<io::Result<Entry>> = log.entries_stream(4..6).await.collect().await;
    let [Ok(_), Err(_)] = &applied[..] else { panic!("{applied:?}") };
    assert!(log.limited_get_log_entries(5, 6).await.unwrap().is_empty());
    assert_eq!(log.repair.unrepaired_index(), 5);
}

/// Replication retries the read every few milliseconds.
#[tokio::test]
async fn failed_repair_is_not_retried_immediately() {
    let database = log_database(1..=5, None);
    corrupt_entry(&database, 5, 30);
    let fetches = Arc::new(AtomicU64::new(0));
    let count = fetches.clone();
    let fetch = move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        futures_util::stream::empty().boxed()
    };
    let log = LogStore::open(database, LogRepair::new(None, Box::new(fetch)), Arc::default()).unwrap();
    for _ in 0..10 {
        assert_eq!(log.read_batch(5, 6).await.unwrap_err(), LogError::Corrupt { index: 5 });
    }
    assert_eq!((fetches.load(Ordering::Relaxed), log.repair.corrupt_count()), (1, 1));
}

#[test]
fn log_with_corrupt_vote_does_not_open() {
    let database = log_database(1..=5, None);
    let write = database.write().unwrap();
    write.table(METADATA).unwrap().put(layout::VOTE, b"\x01 a vote for another node").unwrap();
    write.commit(CommitMode::Visible).unwrap();
    let refused = LogStore::open(database, without_peers(), Arc::default()).err();
    assert_eq!(refused, Some(LogError::CorruptMetadata { name: "vote".to_owned() }));
}

#[test]
fn newer_vote_format_is_not_reported_as_corrupt() {
    let database = log_database(1..=5, None);
    let write = database.write().unwrap();
    write.table(METADATA).unwrap().put(layout::VOTE, b"\x02 a vote in another encoding").unwrap();
    write.commit(CommitMode::Visible).unwrap();
    assert_eq!(
        LogStore::open(database, without_peers(), Arc::default()).err(),
        Some(LogError::UnknownVersion { version: 2 })
    );
}

#[tokio::test]
async fn purge_beyond_a_tail_of_a_higher_term_moves_the_end_of_the_log() {
    let snapshot = LogId::new(LeaderId { term: 0, node_id: 1 }, 10);
    let database = log_database(1..=3, None);
    let mut running = LogStore::open(database.clone(), without_peers(), Arc::default()).unwrap();
    running.purge(snapshot).await.unwrap();
    assert_eq!(running.last(), Some(snapshot));

    // The vote is written after the purge, and appends nothing.
    running.save_vote(&crate::raft::types::Vote::new(2, 1)).await.unwrap();
    let restarted = LogStore::open(database, without_peers(), Arc::default()).unwrap();
    assert_eq!((restarted.last(), restarted.purged()), (Some(snapshot), Some(10)));
}

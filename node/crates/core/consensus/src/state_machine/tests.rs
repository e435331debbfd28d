//! Tests of snapshot building.

use domain::{MemberId, NodeId, Revision, StoreId};
use kv::database::{CommitMode, Database};
use state::Batch;

use super::*;
use crate::raft::types::LeaderId;
use crate::raft::wire;

fn meta(index: u64) -> SnapshotMeta {
    let last_log_id = Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index));
    SnapshotMeta { last_log_id, last_membership: StoredMembership::default() }
}

/// Creates a state machine that has applied entries through `index`.
fn machine(dir: &std::path::Path, index: u64) -> StateMachine {
    let path = dir.join("state.redb");
    let database = Database::open(&path, 1 << 20, TABLES).unwrap();
    let mut batch = Batch::begin(&database).unwrap();
    batch.set_last_applied(&wire::encode_log_id(&meta(index).last_log_id.unwrap())).unwrap();
    batch.record_hash(Revision(index));
    batch.commit(CommitMode::Durable).unwrap();
    let own = (NodeId(1), MemberId(1), StoreId([1; 16]));
    let file = Arc::new(StateFile::new(path, 1 << 20, database, own, b"whose".to_vec()).unwrap());
    let spools = Arc::new(SpoolManager::new(file.clone(), dir.join("snapshots")));
    StateMachine::new(file, spools)
}

async fn newest(machine: &mut StateMachine) -> Option<SnapshotMeta> {
    machine.get_current_snapshot().await.unwrap().map(|snapshot| snapshot.meta)
}

/// openraft builds snapshots in a separate task, so a peer's snapshot can be installed before a build finishes.
#[tokio::test]
async fn late_build_does_not_replace_newer_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = machine(dir.path(), 5);
    assert_eq!(newest(&mut machine).await, None);
    let mut builder = machine.get_snapshot_builder().await;
    machine.record_snapshot(&meta(9));
    builder.build_snapshot().await.unwrap();
    assert_eq!(newest(&mut machine).await, Some(meta(9)));
}

/// The receiver would reject the snapshot and request it again forever.
#[tokio::test]
async fn spooling_corrupt_state_fails_and_requests_check() {
    let dir = tempfile::tempdir().unwrap();
    let machine = machine(dir.path(), 5);
    let spooled = || machine.spools.acquire(&meta(5)).map(|hold| hold.file.path.clone());
    assert!(spooled().unwrap().exists());
    machine.spools.record_purge(6);
    assert_eq!(machine.spools.active_snapshot(), None, "the old spool should be discarded");
    let write = machine.file.database().write().unwrap();
    write.table(state::TABLE).unwrap().put(b"\x14a row that no entry made", b"\x01").unwrap();
    write.commit(CommitMode::Visible).unwrap();
    let refused = spooled().unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::InvalidData, "{refused}");
    let check_requested = machine.file.check_requested.notified();
    tokio::time::timeout(std::time::Duration::ZERO, check_requested).await.expect("a state check is requested");
    assert_eq!(std::fs::read_dir(dir.path().join("snapshots")).unwrap().count(), 0, "no file is left");
}

/// A backup writes a new spool while a peer may still be receiving the previous one.
#[tokio::test]
async fn spool_in_use_stays_readable_after_a_newer_one_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let machine = machine(dir.path(), 5);
    let older = machine.spools.acquire(&meta(5)).unwrap();
    let database = machine.file.database();
    let mut batch = Batch::begin(&database).unwrap();
    batch.set_last_applied(&wire::encode_log_id(&meta(6).last_log_id.unwrap())).unwrap();
    batch.commit(CommitMode::Durable).unwrap();
    machine.spools.acquire(&meta(6)).unwrap();
    assert_eq!(blake3::hash(&older.file.read_chunk(0).unwrap()), older.file.blake3);
}

/// A scheduled backup lists its blobs from the view.
#[tokio::test]
async fn spool_and_its_view_have_the_same_rows() {
    let dir = tempfile::tempdir().unwrap();
    let machine = machine(dir.path(), 5);
    let _older = machine.spools.acquire(&meta(5)).unwrap();
    let database = machine.file.database();
    let mut batch = Batch::begin(&database).unwrap();
    batch.set_last_applied(&wire::encode_log_id(&meta(6).last_log_id.unwrap())).unwrap();
    batch.commit(CommitMode::Durable).unwrap();
    let (spool, view) = machine.spools.acquire_with_view().unwrap();
    assert_eq!((spool.file.index(), view.revision().0), (6, 6));
}

/// A snapshot changes rows without any batch, so an index that follows the journal must be built again.
#[tokio::test]
async fn installing_a_snapshot_invalidates_the_journal() {
    let [dir, peer] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    drop(machine(peer.path(), 9));
    let file = machine(dir.path(), 5).file.clone();
    file.journal.lock().subscribe();
    assert_eq!(file.journal.lock().take(Revision(5)), Some(Vec::new()));
    file.replace(file.stage(&peer.path().join("state.redb")).unwrap()).unwrap();
    assert_eq!(file.journal.lock().take(Revision(9)), None);
}

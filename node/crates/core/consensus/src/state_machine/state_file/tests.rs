//! Tests of divergence markers, snapshot installation and stall detection.

use std::path::Path;

use domain::{Durability, MemberId, NodeId, StoreId};
use openraft::impls::BasicNode;
use state::command::{Command, NewNode, Proposal, ProposalSource};

use super::*;
use crate::raft::types::{LeaderId, LogId, Membership};

fn open(path: &Path) -> StateFile {
    let database = Database::open(path, 1 << 20, TABLES).unwrap();
    let own = (NodeId(2), MemberId(2), StoreId([1; 16]));
    StateFile::new(path.to_path_buf(), 1 << 20, database, own, b"whose".to_vec()).unwrap()
}

/// Creates a state with a hash recorded at `index`, as after a tick.
fn state_with_tick(dir: &Path, name: &str, index: u64) -> StateFile {
    let file = open(&dir.join(name));
    let mut batch = Batch::begin(&file.database()).unwrap();
    let id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
    batch.set_last_applied(&wire::encode_log_id(&id)).unwrap();
    batch.record_hash(Revision(index));
    batch.commit(CommitMode::Durable).unwrap();
    file
}

fn marker(file: &StateFile, index: u64) -> DivergenceMarker {
    let ours = file.last_tick().unwrap().1;
    DivergenceMarker { index: Revision(index), ours, theirs: [7; 32], majority: vec![NodeId(2), NodeId(3)] }
}

fn status(file: &StateFile) -> DivergenceStatus {
    file.divergence_status.borrow().clone()
}

fn diverged(index: u64) -> DivergenceStatus {
    DivergenceStatus::Diverged { index: Revision(index), majority: [NodeId(2), NodeId(3)].into() }
}

#[test]
fn divergence_marker_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = state_with_tick(dir.path(), "state.redb", 5);
    assert_eq!(status(&file), DivergenceStatus::InSync);
    assert!(file.mark_diverged(&marker(&file, 5)).unwrap());
    assert_eq!(status(&file), diverged(5));
    drop(file);
    assert_eq!(status(&open(&dir.path().join("state.redb"))), diverged(5));
}

#[test]
fn marker_applies_only_to_compared_state() {
    let dir = tempfile::tempdir().unwrap();
    let file = state_with_tick(dir.path(), "state.redb", 5);
    assert!(!file.mark_diverged(&marker(&file, 4)).unwrap(), "nothing is recorded at 4");
    let other = DivergenceMarker { ours: [1; 32], ..marker(&file, 5) };
    assert!(!file.mark_diverged(&other).unwrap(), "another hash is recorded at 5");
    assert_eq!(status(&file), DivergenceStatus::InSync);
}

#[test]
fn snapshot_install_clears_divergence_marker() {
    let dir = tempfile::tempdir().unwrap();
    drop(state_with_tick(dir.path(), "received.state", 9));
    let file = state_with_tick(dir.path(), "state.redb", 5);
    assert!(file.mark_diverged(&marker(&file, 5)).unwrap());
    file.install(&dir.path().join("received.state")).unwrap();
    assert_eq!(status(&file), DivergenceStatus::InSync);
    assert_eq!(file.last_tick().map(|(index, _)| index), Some(Revision(9)));
    drop(file);
    assert_eq!(status(&open(&dir.path().join("state.redb"))), DivergenceStatus::InSync);
}

#[test]
fn stale_corruption_report_is_ignored_after_install() {
    let dir = tempfile::tempdir().unwrap();
    drop(state_with_tick(dir.path(), "received.state", 9));
    let file = state_with_tick(dir.path(), "state.redb", 5);
    let before = file.install_count();
    assert!(file.mark_corrupt(before) && *file.corrupt.borrow());
    file.install(&dir.path().join("received.state")).unwrap();
    assert!(!file.mark_corrupt(before) && !*file.corrupt.borrow());
}

/// The old file is already unlinked, so entries applied to it would be lost at the next start.
#[test]
fn partial_install_is_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let received = state_with_tick(dir.path(), "received.state", 9);
    let mut batch = Batch::begin(&received.database()).unwrap();
    batch.set_last_applied(b"no log id").unwrap();
    batch.commit(CommitMode::Durable).unwrap();
    drop(received);
    let file = state_with_tick(dir.path(), "state.redb", 5);
    file.install(&dir.path().join("received.state")).unwrap_err();
    assert!(file.has_failed());
}

#[test]
fn in_memory_marker_is_not_persisted() {
    let dir = tempfile::tempdir().unwrap();
    let file = state_with_tick(dir.path(), "state.redb", 5);
    assert!(!file.mark_diverged_in_memory(&marker(&file, 4)).unwrap(), "the marker describes a different state");
    assert!(file.mark_diverged_in_memory(&marker(&file, 5)).unwrap());
    assert_eq!(status(&file), diverged(5));
    file.clear_divergence();
    assert_eq!(status(&file), DivergenceStatus::InSync);
    file.mark_diverged_in_memory(&marker(&file, 5)).unwrap();
    drop(file);
    assert_eq!(
        status(&open(&dir.path().join("state.redb"))),
        DivergenceStatus::InSync,
        "the in-memory marker does not survive a restart"
    );
}

#[test]
fn row_reads_count_as_apply_progress() {
    let dir = tempfile::tempdir().unwrap();
    let file = state_with_tick(dir.path(), "state.redb", 5);
    let io_guard = file.apply_progress.begin();
    let mut batch = Batch::begin(&file.tracked_database()).unwrap();
    while file.stalled_for() < Duration::from_millis(5) {
        std::thread::yield_now();
    }
    let since = runtime::clock::now();
    // This reads the existing row.
    batch.set_membership(b"new").unwrap();
    assert!(file.stalled_for() <= since.elapsed());
    drop(io_guard);
}

#[test]
fn applying_entries_does_not_hide_stalled_flush() {
    let dir = tempfile::tempdir().unwrap();
    let file = state_with_tick(dir.path(), "state.redb", 5);
    let (_flush, _hanging) = (file.database().flush(), file.flush_progress.begin());
    while file.stalled_for() < Duration::from_millis(5) {
        std::thread::yield_now();
    }
    let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, 6);
    file.apply(&[Entry { log_id, payload: EntryPayload::Blank }]).unwrap();
    assert_eq!(file.next_index().unwrap(), 7);
    assert!(file.stalled_for() >= Duration::from_millis(5));
}

/// Writes node 1's rows, and a membership in which `leader` added it as a learner at `index`.
fn add_learner(file: &StateFile, leader: u64, index: u64) {
    let node = NewNode {
        region: domain::RegionName::parse("paris").unwrap(),
        member: domain::MemberName::parse("paris").unwrap(),
        zone: None,
        storage: domain::StorageKind::Disk,
        location: domain::Coordinates::default(),
        public_url: String::new(),
        peer_address: "127.0.0.1:7001".to_owned(),
        certificate: Vec::new(),
    };
    let command = Command::Genesis {
        cluster: domain::ClusterId([1; 16]),
        mac_key: [1; 32],
        node,
        durability: Durability::Local,
        format_level: state::FORMAT_LEVEL,
        login: false,
    };
    let proposal = Proposal {
        request: runtime::random::request_id(),
        as_of: Revision(0),
        wall_ms: 0,
        actor: "test".to_owned(),
        member: MemberId(1),
        source: ProposalSource::default(),
        command,
    };
    let id = LogId::new(LeaderId { term: 1, node_id: leader }, index);
    let nodes = [1, 2, 3].map(|id| (id, BasicNode::new("127.0.0.1:7001")));
    let membership = Membership::new(vec![[2, 3].into()], std::collections::BTreeMap::from(nodes)).unwrap();
    let mut batch = Batch::begin(&file.database()).unwrap();
    state::apply::apply(&mut batch, 1, &proposal).unwrap();
    batch.set_membership(&wire::encode_stored_membership(&StoredMembership::new(Some(id), membership))).unwrap();
    batch.commit(CommitMode::Durable).unwrap();
}

/// Leadership may move before the new node gets a snapshot. The operator did not choose the new leader's state.
#[tokio::test]
async fn without_majority_only_admitting_leader_sends_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let file = state_with_tick(dir.path(), "state.redb", 5);
    let no_majority =
        DivergenceStatus::NoMajority { index: Revision(5), detected_at: Revision(5), since: runtime::clock::now() };
    file.divergence_status.send_replace(no_majority);
    for (leader, index, expected) in [(2, 7, true), (3, 7, false), (2, 5, false)] {
        add_learner(&file, leader, index);
        assert_eq!(
            file.wait_until_sendable(NodeId(1), 9, Duration::ZERO).await,
            expected,
            "written by {leader} at {index}"
        );
    }
}

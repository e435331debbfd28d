//! Tests that a node starts and converges when a crash has left its log and state out of step.

use std::path::{Path, PathBuf};

use kv::database::{CommitMode, Database};

use super::{put, read_tag, wait_for_same_state, write};
use crate::tests::support::network::{decode_index, with_index};
use crate::tests::support::{TestNode, cluster, leader, until};

const LOG_TABLES: &[&str] = &["entries", "facts"];

fn file(node: &TestNode, name: &str) -> PathBuf {
    node.config.data.join(name)
}

async fn write_tags(node: &TestNode, numbers: std::ops::Range<u64>) {
    for number in numbers {
        write(node, put(number, &format!("t{number}"), 200)).await;
    }
}

/// Saves a copy of a follower's file, makes twenty more writes and stops the follower. Returns its position.
async fn save_stale_copy(nodes: &mut [TestNode], name: &str) -> usize {
    write_tags(&nodes[0], 0..10).await;
    let victim = (leader(nodes).await + 1) % nodes.len();
    let other = (victim + 1) % nodes.len();
    nodes[victim].stop().await;
    std::fs::copy(file(&nodes[victim], name), file(&nodes[victim], "copy")).unwrap();
    nodes[victim].start().await;
    write_tags(&nodes[other], 10..30).await;
    let target = nodes[other].handle().quorum().applied;
    until("the node catches up", async || nodes[victim].handle().quorum().applied >= target).await;
    nodes[victim].stop().await;
    // Apply the entire log first. Otherwise restoring the copy would lose acknowledged entries, which a real crash does
    // not.
    while !has_applied_its_log(&nodes[victim]) {
        nodes[victim].start().await;
        let target = nodes[other].handle().quorum().committed;
        until("the node applies its log", async || nodes[victim].handle().quorum().applied >= target).await;
        nodes[victim].stop().await;
    }
    victim
}

/// True if a stopped node's state includes every entry of its log.
fn has_applied_its_log(node: &TestNode) -> bool {
    let log = Database::open(&file(node, "raft.redb"), 1 << 20, LOG_TABLES).unwrap().read().unwrap();
    let (last, _) = log.scan_all("entries").unwrap().next_back().expect("entries are there").unwrap();
    let state = Database::open(&file(node, "state.redb"), 1 << 20, &["rows"]).unwrap().read().unwrap();
    let applied = state.get("rows", &[0x03]).unwrap().expect("something is applied");
    decode_index(&applied) >= u64::from_be_bytes(last.try_into().unwrap())
}

/// Moves the committed index of a stopped node's log beyond the log's end.
fn commit_beyond_the_log(path: &Path, beyond: u64) {
    let log = Database::open(path, 1 << 20, LOG_TABLES).unwrap();
    let (last, committed) = {
        let rows = log.read().unwrap();
        let (last, _) = rows.scan_all("entries").unwrap().next_back().expect("entries are there").unwrap();
        let committed = rows.get("facts", b"committed").unwrap().expect("a committed index");
        (u64::from_be_bytes(last.try_into().unwrap()), committed)
    };
    let write = log.write().unwrap();
    write.table("facts").unwrap().put(b"committed", &with_index(b"committed", &committed, last + beyond)).unwrap();
    write.commit(CommitMode::Durable).unwrap();
    println!("committed index {}, log up to {last}", last + beyond);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_recovers_from_commit_index_beyond_log() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    write_tags(&nodes[0], 0..10).await;
    let victim = (leader(&nodes).await + 1) % 3;
    nodes[victim].stop().await;
    // The peers commit entries that this node never flushed or acknowledged.
    write_tags(&nodes[(victim + 1) % 3], 10..30).await;
    commit_beyond_the_log(&file(&nodes[victim], "raft.redb"), 12);
    nodes[victim].start().await;
    wait_for_same_state(&nodes).await;
    assert!(read_tag(&nodes[victim], "t29").await.is_some());
    write(&nodes[victim], put(99, "after", 10)).await;
    nodes[victim].stop().await;
    nodes[victim].start().await;
    wait_for_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_starts_with_commit_index_beyond_log() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 1).await;
    write_tags(&nodes[0], 0..10).await;
    nodes[0].stop().await;
    commit_beyond_the_log(&file(&nodes[0], "raft.redb"), 12);
    nodes[0].start().await;
    write_tags(&nodes[0], 10..20).await;
    nodes[0].stop().await;
    nodes[0].start().await;
    for tag in ["t0", "t9", "t10", "t19"] {
        assert!(read_tag(&nodes[0], tag).await.is_some(), "{tag}");
    }
    wait_for_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_recovers_from_state_ahead_of_log() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let victim = save_stale_copy(&mut nodes, "raft.redb").await;
    std::fs::rename(file(&nodes[victim], "copy"), file(&nodes[victim], "raft.redb")).unwrap();
    let other = (victim + 1) % 3;
    write_tags(&nodes[other], 30..35).await;
    nodes[victim].start().await;
    wait_for_same_state(&nodes).await;
    assert!(read_tag(&nodes[victim], "t34").await.is_some());
    write(&nodes[victim], put(99, "after", 10)).await;
    wait_for_same_state(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_starts_with_state_ahead_of_log() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 1).await;
    save_stale_copy(&mut nodes, "raft.redb").await;
    std::fs::rename(file(&nodes[0], "copy"), file(&nodes[0], "raft.redb")).unwrap();
    nodes[0].start().await;
    for tag in ["t0", "t9", "t10", "t29"] {
        assert!(read_tag(&nodes[0], tag).await.is_some(), "{tag}");
    }
    write_tags(&nodes[0], 30..33).await;
    // The log and state are consistent again, so another restart must work.
    nodes[0].stop().await;
    nodes[0].start().await;
    assert!(read_tag(&nodes[0], "t32").await.is_some());
    wait_for_same_state(&nodes).await;
}

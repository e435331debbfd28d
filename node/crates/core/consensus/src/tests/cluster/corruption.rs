//! Tests that a corrupt state is repaired, and that a corrupt or diverged state never spreads to peers.

use std::os::unix::fs::FileExt;
use std::path::Path;

use domain::{RepositoryName, Tag};
use state::Command;
use state::view::Freshness;

use super::{
    compare_hashes, corrupt_row, inject_divergence, is_in_sync, make_leader, put, read_tag, refused_write, tag_key,
    wait_for_same_state, write,
};
use crate::bootstrap::record_panic;
use crate::tests::support::{TestNode, cluster, cluster_with, leader, origin, until};
use crate::{DivergenceStatus, ProposeError, ReadConsistency};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_state_is_detected_and_replaced() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    for number in 0..10 {
        write(&nodes[0], put(number, &format!("t{number}"), 1000)).await;
    }
    wait_for_same_state(&nodes).await;
    let corrupt = leader(&nodes).await;
    nodes[corrupt].stop().await;
    corrupt_row(&nodes[corrupt], &tag_key("t3"), |length| length - 1, 4);
    nodes[corrupt].start().await;
    compare_hashes(&nodes).await;
    assert!(nodes.iter().all(is_in_sync), "the corrupt row has not been accessed yet");

    // Writes continue during the repair.
    let handle = nodes[corrupt].handle().clone();
    handle.request_state_check();
    until("the corruption is detected", async || handle.is_state_corrupt() || handle.snapshot_stats().installed > 0)
        .await;
    for number in 10..30 {
        write(&nodes[(corrupt + 1) % 3], put(number, &format!("t{number}"), 1000)).await;
    }
    until("the state is replaced", async || !handle.is_state_corrupt() && handle.snapshot_stats().installed > 0).await;
    assert!(nodes[corrupt].config.data.join("damaged/state.redb").exists(), "the corrupt file should be quarantined");
    wait_for_same_state(&nodes).await;
    compare_hashes(&nodes).await;
    assert!(nodes.iter().all(is_in_sync));
    assert!(read_tag(&nodes[corrupt], "t29").await.is_some());
    drop(handle);
    nodes[corrupt].stop().await;
    nodes[corrupt].start().await;
    wait_for_same_state(&nodes).await;
}

/// Sets an invalid redb page type on every page in which a manifest body of at least `min_bytes` begins. The timing of
/// flushes decides which rows share a leaf, so a body may continue in the next page.
fn corrupt_manifest_pages(path: &Path, min_bytes: usize) {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let bytes = std::fs::read(path).unwrap();
    let bodies = bytes.split(|byte| *byte != b'x').filter(|run| run.len() >= min_bytes);
    let pages: Vec<usize> = bodies.map(|body| (body.as_ptr().addr() - bytes.as_ptr().addr()) / 4096).collect();
    assert!(!pages.is_empty(), "no page holds a manifest body");
    for at in pages {
        // The first byte of a page is its type.
        file.write_at(&[0x7f], at as u64 * 4096).unwrap();
    }
}

/// The page changes on disk while the node runs. The reader must get an error, and a repair must start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_with_unreadable_page_is_replaced() {
    const LONGEST: usize = 3500;
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    for number in 0..10 {
        let (tag, bytes) = if number == 5 { ("longest", LONGEST) } else { ("latest", 3000) };
        write(&nodes[0], put(number, tag, bytes)).await;
    }
    wait_for_same_state(&nodes).await;
    let corrupt = (leader(&nodes).await + 1) % 3;
    nodes[corrupt].stop().await;
    // Disable the cache, so that reads hit the disk.
    nodes[corrupt].config.state_cache_bytes = 0;
    nodes[corrupt].start().await;
    wait_for_same_state(&nodes).await;
    // A manifest in the middle has its own page. The first and last may share pages with rows that `apply` needs.
    corrupt_manifest_pages(&nodes[corrupt].config.data.join("state.redb"), LONGEST);
    let handle = nodes[corrupt].handle().clone();
    let view = handle.view(ReadConsistency::Local, None).await.unwrap();
    let name = RepositoryName::parse("team/api").unwrap();
    let tag = view.tag(&name, &Tag::parse("longest").unwrap()).unwrap().expect("its row is in another page");
    let refused = view.manifest_body(&name, &tag.digest).expect_err("its page cannot be read").to_string();
    assert!(refused.contains("database file is corrupt"), "{refused}");
    drop(view);
    until("the state is replaced", async || !handle.is_state_corrupt() && handle.snapshot_stats().installed > 0).await;
    write(&nodes[corrupt], put(10, "latest", 3000)).await;
    wait_for_same_state(&nodes).await;
}

/// Pushes ten manifests, and corrupts the page of one on a node that it restarts. Returns the command that deletes that
/// manifest, which needs the page.
async fn restart_with_corrupt_manifest(nodes: &mut [TestNode], corrupt: usize) -> Command {
    const LONGEST: usize = 3500;
    for number in 0..10 {
        let (tag, bytes) = if number == 5 { ("longest", LONGEST) } else { ("latest", 3000) };
        write(&nodes[0], put(number, tag, bytes)).await;
    }
    let digest = read_tag(&nodes[0], "longest").await.unwrap();
    wait_for_same_state(nodes).await;
    nodes[corrupt].stop().await;
    corrupt_manifest_pages(&nodes[corrupt].config.data.join("state.redb"), LONGEST);
    nodes[corrupt].start().await;
    assert!(read_tag(&nodes[corrupt], "latest").await.is_some());
    assert!(!nodes[corrupt].config.data.join("damaged").exists(), "the start does not read that page");
    Command::DeleteManifest { repository: RepositoryName::parse("team/api").unwrap(), digest }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_that_needs_a_corrupt_page_is_applied_by_the_repair() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let corrupt = (leader(&nodes).await + 1) % 3;
    let delete = restart_with_corrupt_manifest(&mut nodes, corrupt).await;
    let healthy = &nodes[(corrupt + 1) % 3];
    write(healthy, delete).await;
    for number in 10..20 {
        write(healthy, put(number, &format!("t{number}"), 1000)).await;
    }
    let handle = nodes[corrupt].handle();
    until("the state is replaced", async || !handle.is_state_corrupt() && handle.snapshot_stats().installed > 0).await;
    assert_eq!(read_tag(&nodes[corrupt], "longest").await, None);
    write(&nodes[corrupt], put(20, "after", 1000)).await;
    wait_for_same_state(&nodes).await;
}

/// Proposes a command that needs a corrupt page, and waits until the node has stopped applying.
async fn suspend_applying(node: &TestNode, command: Command) {
    let state_file = &node.handle().raft_node().state_file;
    tokio::select! {
        applied = write(node, command) => panic!("the command was applied at {}", applied.revision),
        () = until("applying is suspended", async || state_file.is_suspended()) => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_node_that_cannot_apply_refuses_writes_and_serves_intact_rows() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 1).await;
    let delete = restart_with_corrupt_manifest(&mut nodes, 0).await;
    let handle = nodes[0].handle();
    suspend_applying(&nodes[0], delete).await;
    until("the node has noticed", async || !handle.quorum().has_quorum).await;
    let refused = refused_write(&nodes[0], origin()).await;
    assert!(
        matches!(&refused, ProposeError::Unavailable { detail } if detail.contains("restore a backup")),
        "{refused}"
    );
    let view = handle.view(ReadConsistency::Pull, None).await.unwrap();
    assert_eq!(view.freshness(), Freshness::Stale);
    let name = RepositoryName::parse("team/api").unwrap();
    assert!(view.tag(&name, &Tag::parse("latest").unwrap()).unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_refuses_to_skip_entries_that_need_a_corrupt_page() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 1).await;
    let delete = restart_with_corrupt_manifest(&mut nodes, 0).await;
    suspend_applying(&nodes[0], delete).await;
    nodes[0].stop().await;
    let refused = crate::bootstrap::recover(&nodes[0].config, &mut |_, _| Ok(())).unwrap_err().to_string();
    assert!(refused.contains("its log cannot be applied"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_reads_a_small_part_of_the_state() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 1).await;
    for number in 0..40 {
        write(&nodes[0], put(number, "latest", 100_000)).await;
    }
    nodes[0].stop().await;
    nodes[0].start().await;
    assert!(read_tag(&nodes[0], "latest").await.is_some());
    let read = nodes[0].handle().raft_node().state_file.database().bytes_verified();
    assert!((1..1_000_000).contains(&read), "{read} of 4 million bytes were read");
}

/// Without linearizable reads, the node cannot answer "not found" from corrupt data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_state_serves_only_stale_reads_until_repaired() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    write(&nodes[0], put(1, "served", 10)).await;
    wait_for_same_state(&nodes).await;
    for node in &mut nodes {
        node.stop().await;
    }
    corrupt_row(&nodes[0], &tag_key("served"), |length| length - 1, 4);
    nodes[0].start().await;
    let handle = nodes[0].handle().clone();
    handle.request_state_check();
    until("the corruption is detected", async || handle.is_state_corrupt()).await;
    for consistency in [ReadConsistency::Pull, ReadConsistency::Local] {
        let view = handle.view(consistency, None).await.unwrap();
        assert_eq!(view.freshness(), Freshness::Stale);
        let name = RepositoryName::parse("team/api").unwrap();
        assert!(view.tag(&name, &Tag::parse("served").unwrap()).unwrap().is_some());
    }
    let refused = handle
        .view(ReadConsistency::Linearizable, None)
        .await
        .err()
        .expect("linearizable reads are refused")
        .to_string();
    assert!(refused.contains("state is corrupt"), "{refused}");
    for node in &mut nodes[1..] {
        node.start().await;
    }
    until("the state is replaced", async || !handle.is_state_corrupt()).await;
    wait_for_same_state(&nodes).await;
}

/// With two regions no hash has a majority. With three, the peers do. The corrupt node is repaired in both cases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn hash_mismatch_from_corruption_triggers_repair() {
    for regions in [2, 3] {
        let root = tempfile::tempdir().unwrap();
        let mut nodes = cluster(root.path(), regions).await;
        write(&nodes[0], put(1, "moves", 10)).await;
        wait_for_same_state(&nodes).await;
        nodes[1].stop().await;
        corrupt_row(&nodes[1], &tag_key("moves"), |length| length - 1, 4);
        nodes[1].start().await;
        // Overwriting the corrupt row subtracts the wrong value from the state hash.
        write(&nodes[0], put(2, "moves", 10)).await;
        compare_hashes(&nodes).await;
        let handle = nodes[1].handle().clone();
        until("its state is replaced", async || handle.snapshot_stats().installed > 0 && !handle.is_state_corrupt())
            .await;
        write(&nodes[1], put(3, "moves", 10)).await;
        wait_for_same_state(&nodes).await;
        compare_hashes(&nodes).await;
        assert!(nodes.iter().all(is_in_sync));
    }
}

/// A joining region that received the diverged state could help it to a majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn diverged_leader_sends_no_snapshot() {
    let root = tempfile::tempdir().unwrap();
    let short = |config: &mut crate::Config| (config.log_entries_kept, config.snapshot_every) = (5, 5);
    let mut nodes = cluster_with(root.path(), 3, short).await;
    for number in 0..40 {
        write(&nodes[0], put(number, "moves", 1000)).await;
    }
    until("the log is purged", async || nodes.iter().all(|node| node.handle().log_purged().0 > 20)).await;
    let diverged = 1;
    inject_divergence(&mut nodes, &[diverged], "moves").await;
    make_leader(&nodes, diverged).await;
    let (mut joining, listener) = TestNode::uninitialized(root.path(), "r4").await;
    joining.join(listener, nodes[0].address, None).await;
    until("the new region installs a snapshot", async || joining.handle().snapshot_stats().installed > 0).await;
    until("the leader detects its divergence", async || {
        matches!(nodes[diverged].handle().divergence_status(), DivergenceStatus::Diverged { .. })
    })
    .await;
    let majority = [nodes.remove(0), nodes.pop().unwrap(), joining];
    wait_for_same_state(&majority).await;
    assert!(majority.iter().all(is_in_sync));
}

/// Corrupts first the entire file, then everything after the header, including redb's root pages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn unreadable_state_is_replaced_before_raft_starts() {
    let root = tempfile::tempdir().unwrap();
    let short = |config: &mut crate::Config| (config.log_entries_kept, config.snapshot_every) = (5, 5);
    let mut nodes = cluster_with(root.path(), 3, short).await;
    for number in 0..10 {
        write(&nodes[0], put(number, &format!("t{number}"), 1000)).await;
    }
    wait_for_same_state(&nodes).await;
    // In the first round, the node also misses entries that its peers purge.
    for (round, garbage_from, missed) in [(0, 0, 40), (1, 64, 0)] {
        let corrupt = (leader(&nodes).await + 1) % 3;
        nodes[corrupt].stop().await;
        let path = nodes[corrupt].config.data.join("state.redb");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[garbage_from..].fill(0xa5);
        std::fs::write(&path, bytes).unwrap();
        for number in 0..missed {
            write(&nodes[(corrupt + 1) % 3], put(100 + number, &format!("m{number}"), 1000)).await;
        }
        nodes[corrupt].start().await;
        assert!(
            nodes[corrupt].config.data.join("damaged/state.redb").exists(),
            "the corrupt file should be quarantined"
        );
        write(&nodes[corrupt], put(200 + round, &format!("after{round}"), 1000)).await;
        wait_for_same_state(&nodes).await;
        compare_hashes(&nodes).await;
        assert!(nodes.iter().all(is_in_sync));
        assert!(read_tag(&nodes[corrupt], "t9").await.is_some());
        nodes[corrupt].stop().await;
        nodes[corrupt].start().await;
        wait_for_same_state(&nodes).await;
    }
}

/// A redb panic during a write can abort the process on every start. The crash marker breaks that loop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crash_marker_triggers_file_check_at_start() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    for number in 0..10 {
        write(&nodes[0], put(number, "latest", 3000)).await;
    }
    wait_for_same_state(&nodes).await;
    let corrupt = (leader(&nodes).await + 1) % 3;
    let data = nodes[corrupt].config.data.clone();
    let marker_dir = data.clone();
    std::thread::Builder::new()
        .name("raft-log".to_owned())
        .spawn(move || record_panic(&marker_dir))
        .unwrap()
        .join()
        .unwrap();
    assert!(data.join("suspected").exists());
    nodes[corrupt].stop().await;
    nodes[corrupt].start().await;
    assert!(!data.join("suspected").exists() && !data.join("damaged").exists(), "both files should pass the check");

    nodes[corrupt].stop().await;
    std::fs::write(data.join("suspected"), b"").unwrap();
    corrupt_manifest_pages(&data.join("state.redb"), 64);
    nodes[corrupt].start().await;
    assert!(data.join("damaged/state.redb").exists(), "the corrupt state should be replaced");
    wait_for_same_state(&nodes).await;

    // The log may have been reset to the fetched state, so write new entries to corrupt.
    for number in 10..20 {
        write(&nodes[corrupt], put(number, "latest", 3000)).await;
    }
    wait_for_same_state(&nodes).await;
    nodes[corrupt].stop().await;
    std::fs::write(data.join("suspected"), b"").unwrap();
    corrupt_manifest_pages(&data.join("raft.redb"), 64);
    let config = nodes[corrupt].config.clone();
    let refused = crate::Handle::open(config, Some(nodes[corrupt].store().into()), runtime::Tasks::new()).await;
    let refused = refused.map(drop).expect_err("a corrupt log prevents startup").to_string();
    assert!(refused.contains("raft.redb is corrupt") && refused.contains("join --replace"), "{refused}");
}

//! Tests of cleanup after a snapshot is not installed.

use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use lz4_flex::frame::FrameEncoder;
use proto::raft as pb;

use super::*;
use crate::network::snapshots::snapshot_header;

/// Lists the complete and partial state files in the snapshot directory.
fn state_files(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).expect("a folder");
    let names = entries.map(|entry| entry.expect("readable").file_name().to_string_lossy().into_owned());
    names.filter(|name| name.contains(".state")).collect()
}

/// Covers a build that fails, and a snapshot that Raft rejects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uninstalled_snapshots_leave_no_files() {
    let dir = tempfile::tempdir().expect("folder");
    let (handle, tasks) = crate::tests::single_node::start_single_node(dir.path(), |_| {}).await;
    let raft_node = handle.raft_node().clone();
    let spools = raft_node.spools.clone();
    let snapshots = spools.dir.to_path_buf();
    let meta = runtime::spawn_blocking(move || {
        let guard = spools.acquire(&SnapshotMeta::default()).expect("spooled");
        guard.file.clone()
    });
    let complete = meta.await.expect("runs");
    let files = download_files(&raft_node);
    // Raft rejects a snapshot from a term 0 leader and returns its newer vote.
    let old = snapshot_header(Some(&Vote::new_committed(0, 1)), &complete);

    let mut truncated = FrameEncoder::new(Vec::new());
    truncated.write_all(b"LSSNAP\x00\x01").expect("into memory");
    let truncated = truncated.finish().expect("into memory");
    let blake3 = blake3::hash(&truncated);
    std::fs::write(&files.part, &truncated).expect("writes");
    let head = pb::SnapshotHead {
        bytes: truncated.len() as u64,
        blake3: Bytes::copy_from_slice(blake3.as_bytes()),
        ..old.clone()
    };
    install(&raft_node, head).await.expect_err("the snapshot is truncated");
    assert_eq!(state_files(&snapshots), Vec::<String>::new());

    std::fs::copy(&complete.path, &files.part).expect("copies");
    let vote = install(&raft_node, old).await.expect("Raft responds");
    assert!(vote > Some(Vote::new_committed(0, 1)), "{vote:?}");
    assert_eq!(state_files(&snapshots), Vec::<String>::new());
    assert!(!files.part.exists(), "the download should be deleted");
    handle.shutdown().await;
    tasks.cancel();
}

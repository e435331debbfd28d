//! Saves the progress seen of each node, and why this node's state is outdated.
//!
//! `progress.recent` follows every change without a sync, so that pushes cause none. `progress` is synced, and bounds
//! what a power loss can take.

use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use prost::Message;
use proto::raft as pb;
use runtime::clock;

use crate::raft::wire::{log_id_from_wire, log_id_to_wire};
use crate::raft_node::RaftNode;

const SYNCED: &str = "progress";
const RECENT: &str = "progress.recent";
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const SYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Part of the checksum, so that the files are void after a recovery, restore or rejoin.
fn owner(raft_node: &RaftNode) -> String {
    format!("{}.{}.{}", raft_node.identity.cluster, raft_node.incarnation, raft_node.identity.node)
}

fn checksum(owner: &str, body: &[u8]) -> [u8; 32] {
    blake3::Hasher::new().update(owner.as_bytes()).update(body).finalize().into()
}

fn read(path: &Path, owner: &str) -> Option<pb::ProgressFile> {
    let bytes = std::fs::read(path).ok()?;
    let (stored, mut rest) = bytes.split_first_chunk::<32>()?;
    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    pb::ProgressFile::decode(rest.get(..length).filter(|body| checksum(owner, body) == *stored)?).ok()
}

fn write(data: &Path, owner: &str, file: &pb::ProgressFile, should_sync: bool) -> io::Result<()> {
    let bytes = [&checksum(owner, &file.encode_to_vec())[..], &file.encode_length_delimited_to_vec()].concat();
    if should_sync {
        return atomic_file::write(&data.join(SYNCED), bytes);
    }
    // Without truncation, a killed process never leaves an empty file.
    let opened = std::fs::File::options().write(true).create(true).truncate(false).mode(0o600).open(data.join(RECENT));
    io::Write::write_all(&mut opened?, &bytes)
}

/// Call this before the node can vote. Blocking.
pub(crate) fn load(raft_node: &RaftNode) {
    for name in [SYNCED, RECENT] {
        let Some(file) = read(&raft_node.config.data.join(name), &owner(raft_node)) else { continue };
        raft_node.peers.observations().merge_progress(&file.progress);
        raft_node.state_file.record_term_starts(file.term_starts.into_iter().map(log_id_from_wire));
        if name == SYNCED {
            raft_node.rollback_guard.restore(file.causes.unwrap_or_default());
        }
    }
}

/// Saves changes until shutdown. `saved_causes` are those that [`load`] found.
pub(crate) async fn run(raft_node: RaftNode, saved_causes: pb::OutdatedCauses) {
    let mut synced = pb::ProgressFile { causes: Some(saved_causes), ..pb::ProgressFile::default() };
    let mut written = synced.clone();
    let mut synced_at = clock::now();
    loop {
        tokio::time::sleep(WRITE_INTERVAL).await;
        let progress = raft_node.peers.observations().all_progress();
        let term_starts = raft_node.state_file.term_starts().iter().map(log_id_to_wire).collect();
        let causes = raft_node.rollback_guard.causes();
        let file = pb::ProgressFile { progress, term_starts, causes: Some(causes) };
        let should_sync = file.causes != synced.causes || file != synced && synced_at.elapsed() >= SYNC_INTERVAL;
        if should_sync || file != written {
            let data = raft_node.config.data.clone();
            let owner = owner(&raft_node);
            let content = file.clone();
            let writing = raft_node.state_file.threads.start(move || write(&data, &owner, &content, should_sync));
            if let Err(error) = writing.await.map_err(io::Error::other).flatten() {
                // The log and the state report a failed disk.
                tracing::debug!(%error, "failed to save the progress of the nodes");
                continue;
            }
        }
        if should_sync {
            synced = file.clone();
            synced_at = clock::now();
        }
        written = file;
        if causes.forked_at > 0
            && let Err(error) = apply_log_tail(&raft_node).await
        {
            tracing::debug!(%error, "failed to apply the end of the log");
        }
    }
}

/// The last entries of a forked node may be acknowledged pushes, which the operator must be able to copy. Once the fork
/// is saved, Raft never applies another entry here.
async fn apply_log_tail(raft_node: &RaftNode) -> io::Result<()> {
    let next = raft_node.applied().0 + 1;
    let Some(last) = raft_node.log.last().filter(|last| last.index >= next) else { return Ok(()) };
    let entries = raft_node.log.read_batch(next, last.index + 1).await?;
    let file = raft_node.state_file.clone();
    raft_node.state_file.threads.start(move || file.apply(&entries).map(drop)).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_reads_the_last_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(RECENT);
        for count in [5, 1] {
            let term_starts = vec![pb::LogId { term: 1, node: 2, index: 3 }; count];
            let file = pb::ProgressFile { term_starts, ..pb::ProgressFile::default() };
            write(directory.path(), "a", &file, false).unwrap();
            assert_eq!(read(&path, "a"), Some(file));
            assert_eq!(read(&path, "b"), None);
        }
        assert_eq!(std::fs::read(path).unwrap()[32..41], [8, 18, 6, 8, 1, 16, 2, 24, 3]);
    }
}

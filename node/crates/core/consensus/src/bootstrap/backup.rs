//! Streams the state as a single backup file, from which `restore` can rebuild a cluster.

use std::io;

use boxed::boxed;
use bytes::Bytes;
use domain::Revision;
use state::view::View;

use crate::raft_node::RaftNode;
use crate::state_machine::SpoolGuard;

/// A backup in progress. Until it is dropped, its snapshot file and the log entries after it are retained.
pub struct Backup {
    spool: SpoolGuard,
    offset: u64,
    threads: runtime::ThreadPool,
}

impl Backup {
    /// Takes a snapshot of this node's applied state. The view has the same rows.
    pub(crate) async fn begin(raft_node: &RaftNode) -> io::Result<(Backup, View)> {
        let spools = raft_node.spools.clone();
        let threads = raft_node.state_file.threads.clone();
        let (spool, view) = threads.start(move || spools.acquire_with_view()).await.map_err(io::Error::other)??;
        Ok((Backup { spool, offset: 0, threads }, view))
    }

    /// The last revision included in the backup.
    pub fn revision(&self) -> Revision {
        Revision(self.spool.file.index())
    }

    /// Total size, including the trailing hash.
    pub fn bytes(&self) -> u64 {
        self.spool.file.bytes + super::BACKUP_TRAILER_BYTES
    }

    /// Returns the next chunk, or `None` at the end.
    #[boxed]
    pub async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let (offset, snapshot_bytes) = (self.offset, self.spool.file.bytes);
        if offset > snapshot_bytes {
            return Ok(None);
        }
        if offset == snapshot_bytes {
            self.offset = self.bytes();
            return Ok(Some(Bytes::copy_from_slice(&self.spool.file.blake3)));
        }
        let file = self.spool.file.clone();
        let chunk = self.threads.start(move || file.read_chunk(offset)).await.map_err(io::Error::other)??;
        self.offset += chunk.len() as u64;
        Ok(Some(chunk.into()))
    }
}

//! Tracks suspect replicas: corrupt replicas that stay in service because no other store is known to hold the blob.
//!
//! Each has an empty marker file in `suspect/`, which survives restarts. A marker does not say which chunks are intact;
//! every read verifies that. A replica is marked in memory first, because the disk may be slow or full.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;

use domain::{Digest, ReplicaId};
use parking_lot::Mutex;

use super::files::{if_exists, make_directory, sync_directory};
use super::layout::{Layout, parse_suspect};

/// More suspects than this mean a failed disk. Further ones are kept, but not listed.
const MARKED_MAX: usize = 10_000;

#[derive(Debug, PartialEq)]
enum MarkerState {
    /// The marker file is being written. The replica is pinned meanwhile, so it is not listed: a caller could not
    /// discard it.
    Writing,
    /// Writing the marker file failed.
    MemoryOnly,
    Durable,
}

type MarkerMap = BTreeMap<(Digest, ReplicaId), MarkerState>;

#[derive(Debug)]
pub(crate) struct Suspects {
    layout: Layout,
    marked: Mutex<MarkerMap>,
}

impl Suspects {
    /// Loads the marker files. Blocks.
    pub(crate) fn open(layout: &Layout) -> io::Result<Self> {
        let mut marked = MarkerMap::new();
        // The directory is created with the first marker.
        for entry in if_exists(fs::read_dir(layout.suspect()))?.into_iter().flatten().take(MARKED_MAX) {
            marked.extend(entry?.file_name().to_str().and_then(parse_suspect).map(|key| (key, MarkerState::Durable)));
        }
        Ok(Suspects { layout: layout.clone(), marked: Mutex::new(marked) })
    }

    /// The suspects in key order, except those whose marker is still being written.
    pub(crate) fn list(&self) -> Vec<(Digest, ReplicaId)> {
        self.marked.lock().iter().filter(|(_, mark)| **mark != MarkerState::Writing).map(|(copy, _)| *copy).collect()
    }

    pub(crate) fn contains(&self, digest: Digest, copy: ReplicaId) -> bool {
        self.marked.lock().contains_key(&(digest, copy))
    }

    /// True if the replica is marked, or if the list is full and might have missed it.
    pub(crate) fn may_contain(&self, digest: Digest, copy: ReplicaId) -> bool {
        let marked = self.marked.lock();
        marked.contains_key(&(digest, copy)) || marked.len() >= MARKED_MAX
    }

    /// Marks a replica in memory only.
    pub(crate) fn mark(&self, digest: Digest, copy: ReplicaId) {
        let mut marked = self.marked.lock();
        if marked.len() < MARKED_MAX {
            marked.entry((digest, copy)).or_insert(MarkerState::Writing);
        }
    }

    /// Writes the marker file of a marked replica. Blocks.
    pub(crate) fn persist(&self, digest: Digest, copy: ReplicaId) -> io::Result<()> {
        if matches!(self.marked.lock().get(&(digest, copy)), None | Some(MarkerState::Durable)) {
            return Ok(());
        }
        make_directory(&self.layout.suspect())?;
        sync_directory(self.layout.root())?;
        File::create(self.layout.suspect_marker(&digest, copy))?;
        sync_directory(&self.layout.suspect())?;
        self.marked.lock().insert((digest, copy), MarkerState::Durable);
        Ok(())
    }

    pub(crate) fn record_persist_failure(&self, digest: Digest, copy: ReplicaId) {
        if let Some(mark @ MarkerState::Writing) = self.marked.lock().get_mut(&(digest, copy)) {
            *mark = MarkerState::MemoryOnly;
        }
    }

    /// Durably unmarks a replica that is intact again or deleted. Blocks.
    pub(crate) fn clear(&self, digest: Digest, copy: ReplicaId) -> io::Result<()> {
        if !self.contains(digest, copy) {
            return Ok(());
        }
        if_exists(fs::remove_file(self.layout.suspect_marker(&digest, copy)))?;
        if_exists(sync_directory(&self.layout.suspect()))?;
        self.marked.lock().remove(&(digest, copy));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_list_treats_every_replica_as_suspect() {
        let directory = tempfile::tempdir().unwrap();
        let suspects = Suspects::open(&Layout::new(directory.path())).unwrap();
        let (digest, copy) = (Digest::Sha256([1; 32]), |number: usize| ReplicaId((number as u128).to_be_bytes()));
        for number in 0..MARKED_MAX {
            assert!(!suspects.may_contain(digest, copy(number)));
            suspects.mark(digest, copy(number));
            assert!(suspects.may_contain(digest, copy(number)), "a mark applies before it is persisted");
        }
        suspects.mark(digest, copy(MARKED_MAX));
        assert!(suspects.may_contain(digest, copy(MARKED_MAX)));
        assert_eq!(suspects.marked.lock().len(), MARKED_MAX);
        suspects.clear(digest, copy(0)).expect("clearing succeeds without a marker file");
    }
}

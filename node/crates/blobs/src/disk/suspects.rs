//! Suspect copies: damaged, and kept where they are, because no other store is known to hold their blob.
//!
//! Each has an empty file below `suspect/`, so that it is still known after a restart. A mark says nothing about which
//! bytes are good: that is found at every read, group by group.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use domain::{CopyId, Digest};

use super::files::{if_there, make_directory, sync_directory};
use super::layout::{Layout, parse_marked};

/// Most copies that are marked. More than that is a lost disk: the rest is kept all the same, and not listed.
const MARKED_MAX: usize = 10_000;

/// The copies marked as suspect.
#[derive(Debug)]
pub(crate) struct Suspects {
    layout: Layout,
    marked: Mutex<BTreeSet<(Digest, CopyId)>>,
}

impl Suspects {
    /// Reads the marks of a store. Blocks.
    pub(crate) fn open(layout: &Layout) -> io::Result<Self> {
        let mut marked = BTreeSet::new();
        // Made with the first mark.
        if let Some(entries) = if_there(fs::read_dir(layout.suspect()))? {
            for entry in entries.take(MARKED_MAX) {
                marked.extend(entry?.file_name().to_str().and_then(parse_marked));
            }
        }
        Ok(Suspects { layout: layout.clone(), marked: Mutex::new(marked) })
    }

    fn marked(&self) -> MutexGuard<'_, BTreeSet<(Digest, CopyId)>> {
        self.marked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All that are marked, in key order.
    pub(crate) fn all(&self) -> Vec<(Digest, CopyId)> {
        self.marked().iter().copied().collect()
    }

    pub(crate) fn has(&self, digest: Digest, copy: CopyId) -> bool {
        self.marked().contains(&(digest, copy))
    }

    /// Marks a copy, durably. Blocks.
    pub(crate) fn mark(&self, digest: Digest, copy: CopyId) -> io::Result<()> {
        let known = {
            let marked = self.marked();
            marked.contains(&(digest, copy)) || marked.len() >= MARKED_MAX
        };
        if known {
            return Ok(());
        }
        make_directory(&self.layout.suspect())?;
        sync_directory(self.layout.root())?;
        File::create(self.layout.marked(&digest, copy))?;
        sync_directory(&self.layout.suspect())?;
        self.marked().insert((digest, copy));
        Ok(())
    }

    /// Takes a mark away, durably: the copy is whole, or gone. Blocks.
    pub(crate) fn clear(&self, digest: Digest, copy: CopyId) -> io::Result<()> {
        if !self.has(digest, copy) {
            return Ok(());
        }
        if_there(fs::remove_file(self.layout.marked(&digest, copy)))?;
        sync_directory(&self.layout.suspect())?;
        self.marked().remove(&(digest, copy));
        Ok(())
    }
}

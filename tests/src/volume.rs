//! Snapshots and clones of a node's volumes, as a hypervisor or a storage driver makes them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::skip::{Requirement, skip};

use crate::power::run;
use crate::region::Region;

/// The default of `storage.blobs`, inside `storage.data`.
const BLOBS: &str = "blobs";

/// A part of a node's files. A bucket belongs to none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volume {
    /// The identity, keys, Raft log and state.
    Data,
    Blobs,
    Both,
}

impl Volume {
    /// The entries of a data directory that are on this volume.
    fn entries(self, data: &Path) -> Vec<PathBuf> {
        let paths = fs::read_dir(data).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| self == Volume::Both || path.ends_with(BLOBS) == (self == Volume::Blobs)).collect()
    }
}

/// A copy of both volumes at one instant. It is deleted with the cluster's directory.
#[derive(Clone, Debug)]
pub struct Snapshot(PathBuf);

impl Region {
    /// The blob volume, unless the test sets `storage.blobs`.
    pub fn blobs(&self) -> PathBuf {
        self.data().join(BLOBS)
    }

    /// A running node is frozen meanwhile, so the snapshot holds what a crash would leave.
    pub fn snapshot(&self) -> Snapshot {
        let directory = tempfile::Builder::new().prefix("snapshot-").tempdir_in(&self.directory);
        let directory = directory.expect("the test directory is writable").keep();
        self.process.iter().for_each(|process| process.pause());
        copy(&Volume::Both.entries(&self.data()), &directory);
        self.process.iter().for_each(|process| process.resume());
        Snapshot(directory)
    }

    /// Replaces a volume of this stopped node. With another node's snapshot, it becomes a clone at its own addresses.
    pub fn revert(&self, snapshot: &Snapshot, volume: Volume) {
        assert!(!self.is_running(), "{} must be stopped first", self.name);
        for path in volume.entries(&self.data()) {
            let result = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            result.expect("a stopped node's files can be removed");
        }
        fs::create_dir_all(self.data()).expect("the test directory is writable");
        copy(&volume.entries(&snapshot.0), &self.data());
    }

    /// Leaves an empty mount point in place of the blob volume. Open files stay usable, as after `umount --lazy`.
    pub fn detach_blobs(&self) {
        fs::rename(self.blobs(), self.directory.join("detached")).expect("the blob volume is attached");
        fs::create_dir_all(self.blobs()).expect("the test directory is writable");
    }

    /// Undoes [`Region::detach_blobs`]. Like a mount, it hides what was written to the mount point.
    pub fn attach_blobs(&self) {
        fs::remove_dir_all(self.blobs()).expect("the mount point can be removed");
        fs::rename(self.directory.join("detached"), self.blobs()).expect("the blob volume is detached");
    }
}

/// Makes a directory read-only with a bind mount, until it is dropped. Open files stay writable.
#[derive(Debug)]
pub struct ReadOnlyMount(PathBuf);

impl ReadOnlyMount {
    /// Reports the test as skipped if this machine allows no mounts.
    pub fn create_or_skip(directory: &Path) -> Option<ReadOnlyMount> {
        let result = run(Command::new("mount").args(["-o", "bind,ro"]).args([directory, directory]));
        result.inspect_err(|reason| skip(Requirement::Mounts, reason)).ok()?;
        Some(ReadOnlyMount(directory.to_path_buf()))
    }
}

impl Drop for ReadOnlyMount {
    fn drop(&mut self) {
        run(Command::new("umount").arg("--lazy").arg(&self.0)).ok();
    }
}

fn copy(paths: &[PathBuf], directory: &Path) {
    run(Command::new("cp").arg("--archive").args(paths).arg(directory)).expect("the files can be copied");
}

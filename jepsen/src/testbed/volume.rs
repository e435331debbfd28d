//! A loop-mounted disk of one node, so that power loss, a full disk or a stall affects nothing else.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, major, minor};
use tests::power::Disk;

use super::cleanup::{CleanupGuard, CleanupLog, Resource};
use crate::tool;

/// Large enough for a long run, and for mkfs to choose 4 KiB blocks. The images are sparse.
const MEBIBYTES: u64 = 4096;

/// A mounted image.
#[derive(Debug)]
pub(crate) struct Volume {
    disk: Disk,
    path: PathBuf,
    cleanup_log: CleanupLog,
    _cleanup: CleanupGuard,
}

impl Volume {
    /// Creates an image in `folder` and mounts it at `folder/name`.
    pub(crate) fn create(cleanup_log: &CleanupLog, folder: &Path, name: &str) -> Result<Volume, String> {
        let path = folder.join(name);
        let cleanup = cleanup_log.register(Resource::Mount(path.clone()))?;
        let disk = Disk::mount(&folder.join(format!("{name}.image")), &path, MEBIBYTES)?;
        Ok(Volume { disk, path, cleanup_log: cleanup_log.clone(), _cleanup: cleanup })
    }

    /// The node's data directory on this volume. The node creates it.
    pub(crate) fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    /// The device number as `major:minor`, for cgroup limits.
    pub(crate) fn device(&self) -> Result<String, String> {
        let device = self.path.metadata().map_err(|error| error.to_string())?.dev();
        Ok(format!("{}:{}", major(device), minor(device)))
    }

    /// Deletes the node's data. The node must be stopped.
    pub(crate) fn wipe(&self) -> Result<(), String> {
        let data = self.data();
        if data.exists() { fs::remove_dir_all(&data).map_err(|error| error.to_string()) } else { Ok(()) }
    }

    /// Drops all unsynced writes and makes further I/O fail.
    pub(crate) fn cut_power(&self) -> Result<(), String> {
        self.disk.cut_power()
    }

    /// Remounts the volume after a power loss. The node must be stopped.
    pub(crate) fn power_on(&self) -> Result<(), String> {
        self.unmount()?;
        self.mount()
    }

    /// Leaves an empty mount point. The node must be stopped.
    pub(crate) fn unmount(&self) -> Result<(), String> {
        tool::retry(|| self.disk.unmount())
    }

    pub(crate) fn mount(&self) -> Result<(), String> {
        self.disk.power_on()
    }

    /// Uses up all free space until the result is dropped.
    pub(crate) fn fill(&self) -> Result<Ballast, String> {
        let path = self.path.join("ballast");
        let file = File::create(&path).map_err(|error| error.to_string())?;
        let ballast = Ballast(path);
        let (mut offset, mut len) = (0, MEBIBYTES * 1024 * 1024);
        while len >= 4096 {
            if fallocate(&file, FallocateFlags::empty(), offset, len).is_ok() {
                offset += len;
            } else {
                len /= 2;
            }
        }
        Ok(ballast)
    }

    /// Blocks all writes until the guard is dropped.
    pub(crate) fn freeze(&self) -> Result<CleanupGuard, String> {
        let cleanup = self.cleanup_log.register(Resource::Frozen(self.path.clone()))?;
        tool::run("fsfreeze", ["-f".as_ref(), self.path.as_os_str()])?;
        Ok(cleanup)
    }
}

/// A file that occupies all free space of a disk.
#[derive(Debug)]
pub(crate) struct Ballast(PathBuf);

impl Drop for Ballast {
    fn drop(&mut self) {
        // If this fails, the disk stays full and the run reports the resulting failures.
        fs::remove_file(&self.0).ok();
    }
}

//! The worker's private directory. It is removed on exit, or after a crash by the next worker.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::Failure;

const PREFIX: &str = "longshore-scan-";
const LOCK_FILE: &str = "lock";

pub(super) struct Scratch {
    directory: TempDir,
    _lock: File,
}

impl Scratch {
    pub(super) fn create() -> Result<Scratch, Failure> {
        let parent = std::env::temp_dir();
        let hint = "set TMPDIR to a writable directory with space for images";
        Scratch::create_in(&parent).map_err(|error| Failure::io("create a directory in", &parent, &error, hint))
    }

    fn create_in(parent: &Path) -> io::Result<Scratch> {
        let parent = parent.canonicalize()?;
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            let lock = entry.path().join(LOCK_FILE);
            let is_scratch = entry.file_name().to_string_lossy().starts_with(PREFIX) && lock.is_file();
            if is_scratch && File::open(lock).is_ok_and(|lock| lock.try_lock().is_ok()) {
                // Another worker may be removing it too.
                let _ignored = fs::remove_dir_all(entry.path());
            }
        }
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        // The file gets its name once it is locked, so that no other worker takes the directory for abandoned.
        let unnamed = directory.path().join("new-lock");
        let lock = File::create(&unnamed)?;
        lock.lock()?;
        fs::rename(unnamed, directory.path().join(LOCK_FILE))?;
        let scratch = Scratch { directory, _lock: lock };
        fs::create_dir(scratch.databases())?;
        Ok(scratch)
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn databases(&self) -> PathBuf {
        self.path().join("databases")
    }

    /// An empty directory. Trivy would obey a `.trivyignore` or `trivy.yaml` in its working directory.
    pub(super) fn job(&self) -> io::Result<TempDir> {
        TempDir::with_prefix_in("job-", self.path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_worker_removes_only_abandoned_directories() {
        let parent = TempDir::new().unwrap();
        let abandoned = parent.path().join(format!("{PREFIX}crashed"));
        let unrelated = parent.path().join("other");
        for directory in [&abandoned, &unrelated] {
            fs::create_dir(directory).unwrap();
            fs::write(directory.join(LOCK_FILE), "").unwrap();
        }
        let running = Scratch::create_in(parent.path()).unwrap();
        let _next = Scratch::create_in(parent.path()).unwrap();
        assert!(running.databases().exists() && unrelated.exists() && !abandoned.exists());
    }
}

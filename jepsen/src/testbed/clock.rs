//! Skews a node's wall clock with libfaketime. The host's clock is never changed.

use std::fs;
use std::path::{Path, PathBuf};

/// The file from which libfaketime reads a node's clock offset.
#[derive(Debug)]
pub(super) struct FakeClock(Option<PathBuf>);

impl FakeClock {
    /// A clock that cannot be skewed.
    pub(super) fn none() -> FakeClock {
        FakeClock(None)
    }

    /// A clock that can be skewed, if libfaketime is installed.
    pub(super) fn new(folder: &Path) -> FakeClock {
        FakeClock(library().map(|_| folder.join("clock")))
    }

    /// The shell exports that make a node use this clock.
    pub(super) fn exports(&self) -> Result<String, String> {
        let (Some(file), Some(library)) = (&self.0, library()) else { return Ok(String::new()) };
        self.set(0)?;
        Ok(format!(
            "export LD_PRELOAD={} FAKETIME_TIMESTAMP_FILE={} FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1\n",
            library.display(),
            file.display()
        ))
    }

    /// Sets the offset in seconds. It applies from the node's next clock reading.
    pub(super) fn set(&self, ahead_s: i64) -> Result<(), String> {
        let file = self.0.as_ref().ok_or("libfaketime is not installed")?;
        fs::write(file, format!("{ahead_s:+}\n")).map_err(|error| format!("{}: {error}", file.display()))
    }
}

/// Finds libfaketime in the usual distribution paths.
fn library() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").ok()?.flatten().map(|entry| entry.path());
    folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists())
}

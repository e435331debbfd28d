//! Helpers for durable file operations. All I/O here blocks.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::Path;
use std::time::Duration;

use domain::injected::{Bug, is_active};
use runtime::threads::{expect_long_step, report_responsive};

/// The lowest write throughput that is expected of a working disk.
const BYTES_PER_SECOND_MIN: u64 = 8 * 1024 * 1024;

/// Succeeds if the directory already exists.
pub(crate) fn make_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        other => other,
    }
}

/// Creates or overwrites a file, and syncs it.
pub(crate) fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    report_sync(file.sync_all())
}

/// Creates a new file and syncs it. Removes the file if the write fails.
pub(crate) fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = File::create_new(path)?;
    let written = file.write_all_at(bytes, 0).and_then(|()| sync_written(&file, bytes.len() as u64));
    if written.is_err() {
        if_exists(fs::remove_file(path))?;
    }
    written
}

/// Syncs a file's data. `bytes` estimates the dirty data, and extends the stall deadline so that a slow disk is not
/// reported as hung.
pub(crate) fn sync_written(file: &File, bytes: u64) -> io::Result<()> {
    expect_long_step(Duration::from_secs(bytes / BYTES_PER_SECOND_MIN));
    report_sync(if is_active(Bug::LeaveBytesUnsynced) { Ok(()) } else { file.sync_data() })
}

/// Tells the stall detector that the disk completed a sync. Other pending syncs are then queued, not hung.
fn report_sync(result: io::Result<()>) -> io::Result<()> {
    report_responsive();
    result
}

#[cfg(test)]
thread_local! {
    /// Directories synced by this thread.
    pub(crate) static DIRECTORY_SYNCS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Makes a directory's entries durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    #[cfg(test)]
    DIRECTORY_SYNCS.set(DIRECTORY_SYNCS.get() + 1);
    report_sync(if is_active(Bug::LeaveNamesUnsynced) { Ok(()) } else { File::open(path)?.sync_all() })
}

/// Maps `NotFound` to `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The bytes that deleting a file frees. A staging file may have holes.
pub(crate) fn allocated_bytes(metadata: &fs::Metadata) -> u64 {
    metadata.len().min(metadata.blocks() * 512)
}

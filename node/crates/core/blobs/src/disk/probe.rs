//! Probes a volume in the background, so that an idle node notices when it is unmounted, read-only or hung.
//!
//! Reads and writes are probed separately, because a read-only or frozen file system still serves pulls.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use boxed::boxed;
use parking_lot::Mutex;
use runtime::ThreadPool;

use super::errors::is_transient;
use super::source::Source as _;

const INTERVAL: Duration = Duration::from_secs(1);
/// Intervals are counted instead of time, so that a suspended process does not blame its disk.
const STALL_INTERVALS: u32 = 10;
/// While probes succeed, one write in this many is synced.
const PROBES_PER_SYNC: u64 = 10;
const MARKER_BYTES_MAX: u64 = 4096;

/// The message completes a sentence that starts with the volume's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VolumeFault {
    #[error("is not mounted, or was replaced by another volume")]
    Missing,
    #[error("cannot be read: {0}")]
    Unreadable(String),
    #[error("is stalled")]
    ReadsStalled,
    #[error("cannot be written: {0}")]
    Unwritable(String),
    #[error("is stalled for writes")]
    WritesStalled,
    #[error("is full: it has no blocks or inodes left")]
    Full,
}

impl VolumeFault {
    pub fn blocks_reads(&self) -> bool {
        matches!(self, VolumeFault::Missing | VolumeFault::Unreadable(_) | VolumeFault::ReadsStalled)
    }

    /// False if an upload may still succeed, by waiting or by reclaiming space.
    pub fn refuses_uploads(&self) -> bool {
        !matches!(self, VolumeFault::WritesStalled | VolumeFault::Full)
    }
}

/// The latest results for one volume.
#[derive(Debug, Default)]
pub struct VolumeProbe {
    reads: Mutex<Option<VolumeFault>>,
    writes: Mutex<Option<VolumeFault>>,
}

impl VolumeProbe {
    pub fn fault(&self) -> Option<VolumeFault> {
        self.reads.lock().clone().or_else(|| self.writes.lock().clone())
    }

    /// Checks that the file `marker` contains `id`, and that a file can be written in `scratch`. Never returns.
    #[boxed]
    pub async fn run(&self, marker: PathBuf, id: String, scratch: PathBuf) {
        let read = move |path: &Path, _| check_read(path, &id);
        tokio::join!(
            repeat(&self.reads, &marker, VolumeFault::ReadsStalled, read),
            repeat(&self.writes, &scratch, VolumeFault::WritesStalled, check_write),
        );
    }
}

/// Runs one check at a time, so that a hung volume holds only one thread. A single failure is not reported.
async fn repeat(
    latest: &Mutex<Option<VolumeFault>>,
    path: &Path,
    stall: VolumeFault,
    check: impl Fn(&Path, bool) -> Option<VolumeFault> + Clone + Send + 'static,
) {
    let thread = ThreadPool::new("volume probe", 1);
    let mut has_failed = false;
    for round in 1..u64::MAX {
        tokio::time::sleep(INTERVAL).await;
        let check = check.clone();
        let checked = path.to_owned();
        let mut job = thread.start(move || check(&checked, has_failed || round.is_multiple_of(PROBES_PER_SYNC)));
        let mut intervals = 0;
        let fault = loop {
            match tokio::time::timeout(INTERVAL, &mut job).await {
                Ok(result) => break result.ok().flatten(),
                Err(_) => intervals += 1,
            }
            if intervals == STALL_INTERVALS {
                publish(latest, path, Some(stall.clone()));
            }
        };
        publish(latest, path, fault.clone().filter(|_| has_failed));
        has_failed = fault.is_some();
    }
}

fn publish(latest: &Mutex<Option<VolumeFault>>, path: &Path, fault: Option<VolumeFault>) {
    if std::mem::replace(&mut *latest.lock(), fault.clone()) == fault {
        return;
    }
    let path = path.display();
    match fault {
        Some(reason) => tracing::warn!(code = "volume_probe_failed", %path, %reason, "volume probe failed"),
        None => tracing::info!(%path, "volume recovered"),
    }
}

/// Blocks.
fn check_read(marker: &Path, id: &str) -> Option<VolumeFault> {
    let mut bytes = Vec::new();
    let read = File::open(marker).and_then(|file| {
        file.drop_cache(&(0..MARKER_BYTES_MAX));
        file.take(MARKER_BYTES_MAX).read_to_end(&mut bytes)
    });
    match read {
        Ok(_) => (!String::from_utf8_lossy(&bytes).contains(id)).then_some(VolumeFault::Missing),
        Err(error) if error.kind() == ErrorKind::NotFound => Some(VolumeFault::Missing),
        Err(error) => (!is_transient(&error)).then(|| VolumeFault::Unreadable(error.to_string())),
    }
}

/// Blocks.
fn check_write(directory: &Path, should_sync: bool) -> Option<VolumeFault> {
    let written = platform::file::create_unnamed(directory, "probe").and_then(|mut file| {
        file.write_all(b"probe")?;
        if should_sync { file.sync_data() } else { Ok(()) }
    });
    let error = written.err()?;
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(VolumeFault::Full),
        _ => (!is_transient(&error)).then(|| VolumeFault::Unwritable(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn empty_mount_point_and_other_volume_count_as_missing() {
        let directory = tempfile::tempdir().unwrap();
        let marker = directory.path().join("STORE");
        assert_eq!(check_read(&marker, "1234"), Some(VolumeFault::Missing));
        fs::write(&marker, "id 1234").unwrap();
        assert_eq!(check_read(&marker, "1234"), None);
        assert_eq!(check_read(&marker, "5678"), Some(VolumeFault::Missing));
    }

    #[test]
    fn write_probe_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(check_write(directory.path(), true), None);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}

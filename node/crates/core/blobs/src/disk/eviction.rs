//! Evicts the oldest files of a directory. All I/O here blocks.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use runtime::threads::report_responsive;

use super::files::if_exists;

/// Sorts by timestamp, oldest first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EvictionCandidate {
    /// Seconds and nanoseconds, by the file system's clock.
    pub(super) timestamp: (i64, i64),
    pub(super) bytes: u64,
    pub(super) path: PathBuf,
}

/// A file's disk usage, which is less than its length if it is sparse.
fn allocated_bytes(metadata: &fs::Metadata) -> u64 {
    metadata.len().min(metadata.blocks().saturating_mul(512))
}

/// Lists a directory, ordered by the chosen timestamp. A missing directory is empty.
pub(super) fn oldest_first(
    directory: &Path,
    timestamp: fn(&fs::Metadata) -> (i64, i64),
) -> io::Result<Vec<EvictionCandidate>> {
    let mut files = Vec::new();
    let Some(entries) = if_exists(fs::read_dir(directory))? else { return Ok(files) };
    for entry in entries {
        let entry = entry?;
        let Some(metadata) = if_exists(entry.metadata())? else { continue };
        let (timestamp, bytes) = (timestamp(&metadata), allocated_bytes(&metadata));
        files.push(EvictionCandidate { timestamp, bytes, path: entry.path() });
    }
    files.sort_unstable();
    // Files from the future would otherwise displace every new one.
    let now_ms = runtime::clock::wall_ms();
    files.sort_by_key(|file| !runtime::clock::is_future(file.timestamp.0.unsigned_abs().saturating_mul(1000), now_ms));
    Ok(files)
}

/// The most that may remain after eviction.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvictionLimits {
    pub(super) files: usize,
    pub(super) bytes: u64,
}

/// How many of the oldest files to evict in order to meet the limits and free at least `needed` bytes.
fn eviction_count(oldest_first: &[EvictionCandidate], limits: EvictionLimits, needed: u64) -> usize {
    let mut remaining: u64 = oldest_first.iter().map(|file| file.bytes).sum();
    let mut freed = 0;
    for (number, EvictionCandidate { bytes, .. }) in oldest_first.iter().enumerate() {
        if oldest_first.len() - number <= limits.files && remaining <= limits.bytes && freed >= needed {
            return number;
        }
        remaining -= bytes;
        freed += bytes;
    }
    oldest_first.len()
}

/// Deletes the oldest files and removes them from `files`. Returns the bytes freed.
pub(super) fn evict_oldest(files: &mut Vec<EvictionCandidate>, limits: EvictionLimits, needed: u64) -> io::Result<u64> {
    let count = eviction_count(files, limits, needed);
    let mut freed = 0;
    for file in files.drain(..count) {
        if_exists(fs::remove_file(&file.path))?;
        report_responsive();
        freed += file.bytes;
    }
    Ok(freed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_files_are_evicted_by_count_size_and_needed_space() {
        let eviction_count = |sizes: &[u64], files, bytes, needed| {
            let candidate = |bytes: &u64| EvictionCandidate { timestamp: (0, 0), bytes: *bytes, path: PathBuf::new() };
            super::eviction_count(
                &sizes.iter().map(candidate).collect::<Vec<_>>(),
                EvictionLimits { files, bytes },
                needed,
            )
        };
        assert_eq!(eviction_count(&[], 2, 10, 0), 0);
        assert_eq!(eviction_count(&[1, 1], 2, 10, 0), 0);
        assert_eq!(eviction_count(&[1, 1, 1], 2, 10, 0), 1);
        assert_eq!(eviction_count(&[5, 5, 5], 9, 10, 0), 1);
        assert_eq!(eviction_count(&[11], 9, 10, 0), 1, "a file above the limit is evicted");
        assert_eq!(eviction_count(&[3, 3, 3], 9, 10, 4), 2);
        assert_eq!(eviction_count(&[3, 3, 3], 9, 10, u64::MAX), 3);
    }
}

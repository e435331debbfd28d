//! The pull cache: a local LRU cache of blobs that clients pulled from other members or from this member's bucket.
//!
//! A cache file holds the blob, followed by its chunk hashes if it has several chunks. It is not a replica: it does not
//! count for durability and is never synced. Readers verify every chunk.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use domain::Digest;
use parking_lot::Mutex;

use super::eviction::{EvictionCandidate, EvictionLimits, evict_oldest, oldest_first};
use super::files::{if_exists, make_directory};
use super::layout::{Layout, parse_cached};
use super::space::Reclaimable;
use crate::model::CachedBlob;

const FILES_MAX: usize = 50_000;

/// Cache usage at the last scan, plus additions since.
#[derive(Debug, Default)]
struct CacheUsage {
    files: usize,
    bytes: u64,
}

#[derive(Debug)]
pub(crate) struct PullCache {
    layout: Layout,
    bytes_max: AtomicU64,
    /// None until the directory has been scanned.
    usage: Mutex<Option<CacheUsage>>,
    /// Held during an eviction scan.
    eviction_lock: Mutex<()>,
}

impl PullCache {
    pub(crate) fn new(layout: &Layout, bytes_max: u64) -> Self {
        let (layout, bytes_max) = (layout.clone(), AtomicU64::new(bytes_max));
        PullCache { layout, bytes_max, usage: Mutex::default(), eviction_lock: Mutex::default() }
    }

    fn limits(&self) -> EvictionLimits {
        EvictionLimits { files: FILES_MAX, bytes: self.bytes_max.load(Ordering::Relaxed) }
    }

    /// Returns true if the limit shrank, in which case the caller should run [`PullCache::trim`].
    pub(crate) fn set_bytes_max(&self, bytes_max: u64) -> bool {
        self.bytes_max.swap(bytes_max, Ordering::Relaxed) > bytes_max
    }

    /// Limits one file to a quarter of the cache, so that it cannot evict most others.
    pub(crate) fn can_hold(&self, bytes: u64) -> bool {
        bytes <= self.limits().bytes / 4
    }

    /// Moves a file from the same file system into the cache. Blocks.
    pub(crate) fn insert(&self, digest: &Digest, file: &Path) -> io::Result<()> {
        let bytes = fs::metadata(file)?.len();
        make_directory(&self.layout.cache_directory())?;
        fs::rename(file, self.layout.cached_blob(digest))?;
        self.add_usage(CacheUsage { files: 1, bytes })
    }

    fn add_usage(&self, added: CacheUsage) -> io::Result<()> {
        let is_over = match &mut *self.usage.lock() {
            Some(usage) => {
                usage.files += added.files;
                usage.bytes += added.bytes;
                usage.files > FILES_MAX || usage.bytes > self.limits().bytes
            }
            None => true,
        };
        // If another thread is already evicting, leave it to that thread.
        if is_over && let Some(_guard) = self.eviction_lock.try_lock() { self.trim() } else { Ok(()) }
    }

    /// Opens or creates the sparse cache file for a blob in the bucket, and marks it as recently used. Blocks.
    pub(crate) fn open_sparse(&self, digest: &Digest, length: u64) -> io::Result<File> {
        let path = self.layout.cached_object(digest);
        let file = match if_exists(File::options().read(true).write(true).open(&path))? {
            Some(file) => file,
            None => {
                make_directory(&self.layout.cache_directory())?;
                let file = File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
                self.add_usage(CacheUsage { files: 1, bytes: 0 })?;
                file
            }
        };
        if file.metadata()?.len() != length {
            file.set_len(length)?;
        }
        touch(&file);
        Ok(file)
    }

    /// Accounts for bytes written to a sparse cache file. Blocks.
    pub(crate) fn record_growth(&self, bytes: u64) -> io::Result<()> {
        self.add_usage(CacheUsage { files: 0, bytes })
    }

    /// Opens a cached blob, and marks it as recently used. Blocks.
    pub(crate) fn open(&self, digest: &Digest) -> io::Result<Option<File>> {
        let Some(file) = if_exists(File::open(self.layout.cached_blob(digest)))? else { return Ok(None) };
        touch(&file);
        Ok(Some(file))
    }

    /// Moves a blob out of the cache. Returns false if it is not cached. Blocks.
    pub(crate) fn move_out(&self, digest: &Digest, to: &Path) -> io::Result<bool> {
        Ok(if_exists(fs::rename(self.layout.cached_blob(digest), to))?.is_some())
    }

    /// Succeeds if the blob is not cached. Blocks.
    pub(crate) fn remove(&self, digest: &Digest) -> io::Result<()> {
        if_exists(fs::remove_file(self.layout.cached_object(digest)))?;
        if_exists(fs::remove_file(self.layout.cached_blob(digest))).map(drop)
    }

    /// Lists the cached blobs. Blocks.
    pub(crate) fn list(&self) -> io::Result<Vec<CachedBlob>> {
        let Some(entries) = if_exists(fs::read_dir(self.layout.cache_directory()))? else { return Ok(Vec::new()) };
        let names = entries.map(|entry| Ok(entry?.file_name()));
        let names = names.collect::<io::Result<Vec<_>>>()?;
        Ok(names.iter().filter_map(|name| parse_cached(name.to_str()?)).collect())
    }

    /// Recounts usage, and evicts the least recently used files if it exceeds the limits. Blocks.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let mut files = self.files()?;
        let EvictionLimits { files: files_max, bytes } = self.limits();
        if files.len() > files_max || files.iter().map(|file| file.bytes).sum::<u64>() > bytes {
            // Evict down to 90%, so that not every insert triggers a scan.
            let target = EvictionLimits { files: files_max - files_max / 10, bytes: bytes - bytes / 10 };
            evict_oldest(&mut files, target, 0)?;
        }
        let bytes = files.iter().map(|file| file.bytes).sum();
        *self.usage.lock() = Some(CacheUsage { files: files.len(), bytes });
        Ok(())
    }

    fn files(&self) -> io::Result<Vec<EvictionCandidate>> {
        oldest_first(&self.layout.cache_directory(), |metadata| (metadata.mtime(), metadata.mtime_nsec()))
    }
}

fn touch(file: &File) {
    // A failure only affects the eviction order.
    let _best_effort = file.set_modified(UNIX_EPOCH + Duration::from_millis(runtime::clock::wall_ms()));
}

impl Reclaimable for PullCache {
    fn name(&self) -> &'static str {
        "cache"
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.files()?.iter().map(|file| file.bytes).sum())
    }

    fn reclaim(&self, bytes: u64) -> io::Result<u64> {
        let mut files = self.files()?;
        // Free at least 10%, because a disk that stays at its reserve rejects pushes.
        let tenth = files.iter().map(|file| file.bytes).sum::<u64>() / 10;
        let freed = evict_oldest(&mut files, self.limits(), bytes.max(tenth));
        *self.usage.lock() = None;
        freed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(number: u8) -> Digest {
        Digest::Sha256([number; 32])
    }

    #[test]
    fn least_recently_used_blob_is_evicted_at_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let cache = PullCache::new(&Layout::new(directory.path()), 100);
        assert!(cache.can_hold(25) && !cache.can_hold(26));
        assert_eq!(cache.list().unwrap(), []);
        let staged = directory.path().join("staged");
        let insert = |number: u8| {
            fs::write(&staged, [number; 20]).unwrap();
            cache.insert(&digest(number), &staged).unwrap();
            let modified = UNIX_EPOCH + Duration::from_secs(number.into());
            File::open(cache.layout.cached_blob(&digest(number))).unwrap().set_modified(modified).unwrap();
        };
        (1..=5).for_each(insert);
        assert_eq!(cache.list().unwrap().len(), 5);
        // Reading a blob makes it the last to be evicted.
        assert_eq!(cache.open(&digest(1)).unwrap().unwrap().metadata().unwrap().len(), 20);
        insert(6);
        assert!(cache.bytes().unwrap() <= 100);
        assert!(cache.open(&digest(2)).unwrap().is_none());
        assert!(cache.open(&digest(1)).unwrap().is_some());
        assert_eq!(cache.reclaim(1).unwrap(), 20);
        assert!(cache.open(&digest(3)).unwrap().is_none());
        assert!(cache.move_out(&digest(1), &staged).unwrap());
        assert!(!cache.move_out(&digest(1), &staged).unwrap());
        assert!(!cache.set_bytes_max(200) && cache.set_bytes_max(0));
        cache.trim().unwrap();
        assert_eq!(cache.list().unwrap(), []);
    }
}

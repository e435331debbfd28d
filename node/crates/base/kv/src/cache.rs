//! A wrapper of sled, for node-local data that can be rebuilt.
//!
//! sled 0.34 does not survive power failures: its `flush` is not an fsync, and a corrupt tree may open as empty. So no
//! durability guarantee may depend on this cache. A marker file records a clean shutdown. If the marker is missing, or
//! sled fails or panics while opening, the data is discarded and the caller must rebuild it.
//!
//! Layout: `<directory>/CLEAN` (the marker, removed on open) and `<directory>/tree/` (sled's files).

use std::fs;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use crate::panics::catch_panic;

/// sled stores larger values in separate files, which it never syncs.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The default memory limit.
pub const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Closing waits up to 5 seconds for sled's threads. After a timeout, the next open discards the data.
const RELEASE_POLLS_MAX: usize = 5000;
const RELEASE_POLL: Duration = Duration::from_millis(1);
const MARKER: &str = "CLEAN";
const TREE: &str = "tree";
const MARKER_TEXT: &[u8] = b"longshore cache 1\n";

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

#[derive(Clone, Debug)]
pub struct Config {
    /// Created if missing. The cache may delete its contents.
    pub directory: PathBuf,
    /// The memory limit for cached pages.
    pub cache_bytes: u64,
}

/// Whether the previous process's data survived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// The cache was closed cleanly.
    Preserved,
    /// The cache is empty and must be rebuilt.
    Empty,
}

/// A cache failure. The caller should continue without the cache.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory cannot be created, read or cleared.
    #[error("cache directory `{path}` cannot be used: {source}")]
    Directory { path: PathBuf, source: std::io::Error },
    /// sled failed.
    #[error("cache failed: {detail}")]
    Failed { detail: String },
    /// A value above [`VALUE_BYTES_MAX`].
    #[error("cached value has {given} bytes, at most {VALUE_BYTES_MAX} are allowed")]
    TooLarge { given: usize },
    #[error("cache is closed")]
    Closed,
}

/// An ordered map of bytes to bytes. All methods block; call them off the async threads.
#[derive(derive_more::Debug)]
pub struct Cache {
    directory: PathBuf,
    #[debug(skip)]
    db: Mutex<Option<sled::Db>>,
}

impl Cache {
    /// Opens the cache, and discards its data after an unclean shutdown. Fails only if even an empty cache cannot be
    /// created.
    pub fn open(config: &Config) -> Result<(Self, Contents), Error> {
        let directory = &config.directory;
        let tree = directory.join(TREE);
        let directory_error = |source| Error::Directory { path: directory.clone(), source };
        fs::create_dir_all(directory).map_err(directory_error)?;
        let cache = |db| Cache { directory: directory.clone(), db: Mutex::new(Some(db)) };
        let clean = take_marker(directory).map_err(directory_error)?;
        if clean
            && tree.is_dir()
            && let Ok(db) = open_tree(&tree, config.cache_bytes)
        {
            return Ok((cache(db), Contents::Preserved));
        }
        tracing::info!(directory = %directory.display(), clean, "discarding the cache; it will be rebuilt");
        remove_all(&tree).map_err(directory_error)?;
        let db = open_tree(&tree, config.cache_bytes)?;
        Ok((cache(db), Contents::Empty))
    }

    /// Runs `work` on the tree. An error or a panic in sled closes the cache permanently.
    fn with_db<T>(&self, work: impl FnOnce(&sled::Db) -> sled::Result<T>) -> Result<T, Error> {
        let db = self.db.lock().clone().ok_or(Error::Closed)?;
        // After a failure no marker is written, so the next start discards the tree.
        call_sled(|| work(&db)).inspect_err(|_| *self.db.lock() = None)
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.with_db(|db| Ok(db.get(key)?.map(|value| value.to_vec())))
    }

    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(Error::TooLarge { given: value.len() });
        }
        self.with_db(|db| db.insert(key, value).map(|_| ()))
    }

    /// Succeeds if the key does not exist.
    pub fn delete(&self, key: &[u8]) -> Result<(), Error> {
        self.with_db(|db| db.remove(key).map(|_| ()))
    }

    /// At most `limit` rows between the bounds, in key order.
    pub fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, limit: usize) -> Result<Vec<Row>, Error> {
        self.with_db(|db| {
            let rows = db.range::<&[u8], _>((from, to)).take(limit);
            rows.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
        })
    }

    /// Syncs the data and writes the marker, so that the next open keeps the rows. Later calls fail with
    /// [`Error::Closed`].
    pub fn close(&self) -> Result<(), Error> {
        let db = self.db.lock().take().ok_or(Error::Closed)?;
        let flushed = catch_panic(|| db.flush());
        if catch_panic(|| drop(db)).is_err() || !matches!(flushed, Ok(Ok(_))) {
            return Err(Error::Failed { detail: "the tree could not be flushed".to_owned() });
        }
        let directory_error = |source| Error::Directory { path: self.directory.clone(), source };
        let tree = self.directory.join(TREE);
        wait_until_released(&tree.join("db")).map_err(directory_error)?;
        sync_files(&tree).map_err(directory_error)?;
        let marker = self.directory.join(MARKER);
        fs::write(&marker, MARKER_TEXT)
            .and_then(|()| fs::File::open(&marker)?.sync_all())
            .and_then(|()| fs::File::open(&self.directory)?.sync_all())
            .map_err(directory_error)
    }
}

/// Waits until sled's background threads unlock the file. Until then they may write to it, and it cannot be reopened.
fn wait_until_released(file: &Path) -> std::io::Result<()> {
    let file = fs::File::open(file)?;
    for _ in 0..RELEASE_POLLS_MAX {
        match file.try_lock() {
            Ok(()) => return file.unlock(),
            Err(fs::TryLockError::WouldBlock) => std::thread::sleep(RELEASE_POLL),
            Err(fs::TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(std::io::ErrorKind::TimedOut.into())
}

/// Removes the marker durably, and returns whether it was valid.
fn take_marker(directory: &Path) -> std::io::Result<bool> {
    let marker = directory.join(MARKER);
    let text = match fs::read(&marker) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    fs::remove_file(&marker)?;
    fs::File::open(directory)?.sync_all()?;
    Ok(text == MARKER_TEXT)
}

fn remove_all(path: &Path) -> std::io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn open_tree(path: &Path, cache_bytes: u64) -> Result<sled::Db, Error> {
    call_sled(|| sled::Config::new().path(path).cache_capacity(cache_bytes).open())
}

fn call_sled<T>(work: impl FnOnce() -> sled::Result<T>) -> Result<T, Error> {
    let result = catch_panic(work).map_err(|detail| Error::Failed { detail })?;
    result.map_err(|error| Error::Failed { detail: error.to_string() })
}

/// sled's flush does not sync, and the marker must only be written once the data is durable.
fn sync_files(directory: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_files(&entry.path())?;
        } else {
            fs::File::open(entry.path())?.sync_all()?;
        }
    }
    fs::File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(directory: &Path) -> (Cache, Contents) {
        Cache::open(&Config { directory: directory.into(), cache_bytes: CACHE_BYTES }).unwrap()
    }

    #[test]
    fn rows_survive_only_a_clean_close() {
        let directory = tempfile::tempdir().unwrap();
        let (cache, contents) = open(directory.path());
        assert_eq!(contents, Contents::Empty);
        for key in 0..100u8 {
            cache.put(&[key], &[key, 1]).unwrap();
        }
        cache.delete(&[3]).unwrap();
        assert_eq!(cache.get(&[4]).unwrap(), Some(vec![4, 1]));
        assert_eq!(cache.get(&[3]).unwrap(), None);
        let rows = cache.range(Bound::Excluded(&[2]), Bound::Unbounded, 2).unwrap();
        assert_eq!(rows, vec![(vec![4], vec![4, 1]), (vec![5], vec![5, 1])]);
        cache.close().unwrap();
        assert!(matches!(cache.get(&[4]), Err(Error::Closed)));

        let (cache, contents) = open(directory.path());
        assert_eq!(contents, Contents::Preserved);
        assert_eq!(cache.range(Bound::Unbounded, Bound::Unbounded, 1000).unwrap().len(), 99);
        drop(cache);

        // Dropped without close: no marker, so the next open must not trust the rows.
        let (cache, contents) = open(directory.path());
        assert_eq!(contents, Contents::Empty);
        assert_eq!(cache.range(Bound::Unbounded, Bound::Unbounded, 1000).unwrap(), vec![]);
    }

    #[test]
    fn close_waits_for_file_lock_release() {
        let directory = tempfile::tempdir().unwrap();
        let (cache, _) = open(directory.path());
        cache.put(b"key", b"value").unwrap();
        let held = cache.db.lock().clone().unwrap();
        let late = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            drop(held);
        });
        cache.close().unwrap();
        let (cache, contents) = open(directory.path());
        assert_eq!(contents, Contents::Preserved);
        assert_eq!(cache.get(b"key").unwrap().as_deref(), Some(b"value".as_slice()));
        late.join().unwrap();
    }

    #[test]
    fn garbage_is_discarded_even_with_a_marker() {
        let directory = tempfile::tempdir().unwrap();
        let (cache, _) = open(directory.path());
        cache.put(b"key", &[7; 1000]).unwrap();
        cache.close().unwrap();
        for name in ["db", "conf"] {
            fs::write(directory.path().join(TREE).join(name), [0xA5; 10_000]).unwrap();
        }
        let (cache, contents) = open(directory.path());
        assert_eq!(contents, Contents::Empty);
        assert_eq!(cache.get(b"key").unwrap(), None);
        cache.put(b"key", b"again").unwrap();
        drop(cache);

        // Replace the tree directory with a file, and write an invalid marker.
        fs::remove_dir_all(directory.path().join(TREE)).unwrap();
        fs::write(directory.path().join(TREE), b"file").unwrap();
        fs::write(directory.path().join(MARKER), b"other").unwrap();
        let (cache, contents) = open(directory.path());
        assert_eq!(contents, Contents::Empty);
        cache.close().unwrap();
    }

    #[test]
    fn large_values_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let (cache, _) = open(directory.path());
        assert!(matches!(cache.put(b"k", &vec![0; VALUE_BYTES_MAX + 1]), Err(Error::TooLarge { .. })));
        cache.put(b"k", &vec![0; VALUE_BYTES_MAX]).unwrap();
    }
}

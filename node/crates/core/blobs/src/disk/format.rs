//! Formats, identifies and wipes a store's directory.
//!
//! The `STORE` file is written last, so its presence means that all directories except the prefix directories are
//! durable. A `FORMATTING` marker exists while a format runs. It distinguishes an interrupted format, which is resumed,
//! from a directory of unrelated files, which is refused.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use domain::{ClusterId, StoreId, StoreIdentity};
use runtime::clock;

use super::files::{if_exists, make_directory, sync_directory, write_synced};
use super::identity::{StoreMarker, encode_identity, read_identity};
use super::layout::{ALGORITHMS, Layout};

const FORMATTING: &str = "FORMATTING";
/// The name that the source's `STORE` file gets at cutover.
pub(crate) const RETIRED_STORE_FILE: &str = "STORE.moved";
/// The free space below which prefix directories are not precreated. They take 16 MiB.
const PRECREATE_FREE_BYTES_MIN: u64 = 1 << 30;
const PRECREATE_SPARE_INODES_MIN: u64 = 1 << 15;

/// Why a root could not be formatted.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(
        "`{root}` is blob store {store} of another cluster, {cluster}: mount the right disk, or set storage.blobs to \
         an empty directory"
    )]
    OtherCluster { root: PathBuf, store: StoreId, cluster: ClusterId },
    /// The root holds files but no readable `STORE` file.
    #[error(
        "`{root}` is not empty and has no readable STORE file: check that the right disk is mounted there, or set \
         storage.blobs to an empty directory"
    )]
    NotEmpty { root: PathBuf },
    #[error("`{root}` is in use by a running node")]
    InUse { root: PathBuf },
    /// The directory and the bucket belong to different stores.
    #[error(
        "`{root}` belongs to blob store {found}, but the bucket belongs to store {expected}: choose another directory"
    )]
    OtherStore { root: PathBuf, found: StoreId, expected: StoreId },
    /// The bucket is unreachable, lacks a required capability, or has another owner.
    #[error("cannot use `{url}` as this region's blob store: {reason}")]
    Bucket { url: String, reason: String },
    /// The disk failed.
    #[error("`{root}` cannot be formatted: {source}")]
    Storage { root: PathBuf, source: io::Error },
}

/// Formats `root` as a blob store of `cluster`, and returns the store id. Blocks.
///
/// Idempotent for the same cluster. With `replace`, deletes any existing store's blobs, staged uploads and quarantine,
/// and generates a new id.
pub fn format(root: &Path, cluster: ClusterId, replace: bool) -> Result<StoreId, FormatError> {
    let storage_error = |source| FormatError::Storage { root: root.into(), source };
    let layout = Layout::new(root);
    make_root(root).map_err(storage_error)?;
    if !replace {
        match read_identity(&layout).map_err(storage_error)? {
            Some(found) if found.cluster == cluster => {
                remove_format_marker(root).map_err(storage_error)?;
                return Ok(found.store);
            }
            Some(StoreMarker { store, cluster, .. }) => {
                return Err(FormatError::OtherCluster { root: root.into(), store, cluster });
            }
            None if !can_format(root).map_err(storage_error)? => {
                return Err(FormatError::NotEmpty { root: root.into() });
            }
            None => {}
        }
    }
    let identity = StoreMarker::for_disk(runtime::random::store_id(), cluster);
    create_layout(&layout, identity).map_err(storage_error)?;
    Ok(identity.store)
}

/// Precreates the prefix directories, so that the first pushes do not each pay for a directory sync. Blocks.
///
/// Stops after `time_limit`, and does nothing on a nearly full disk. A missing directory is created with its first
/// blob, so a failure is only logged.
pub fn make_prefixes(root: &Path, time_limit: Duration) {
    let has_space = |disk: rustix::fs::StatVfs| {
        disk.f_bavail.saturating_mul(disk.f_frsize) >= PRECREATE_FREE_BYTES_MIN
            && super::space::spare_inodes(disk.f_files, disk.f_favail) >= PRECREATE_SPARE_INODES_MIN
    };
    if time_limit.is_zero() || !rustix::fs::statvfs(root).is_ok_and(has_space) {
        return;
    }
    let started = clock::now();
    if let Err(error) = Layout::new(root).make_prefixes(|| clock::now().duration_since(started) < time_limit) {
        tracing::warn!(
            code = "blob_directory_creation_failed",
            root = %root.display(),
            %error,
            "failed to precreate blob directories; they will be created on demand"
        );
    }
}

/// Formats `root` as the local directory of a store in a bucket. Idempotent. Blocks.
pub(crate) fn format_as(root: &Path, identity: StoreMarker) -> Result<StoreIdentity, FormatError> {
    let storage_error = |source| FormatError::Storage { root: root.into(), source };
    let layout = Layout::new(root);
    make_root(root).map_err(storage_error)?;
    match read_identity(&layout).map_err(storage_error)? {
        Some(found) if found == identity => remove_format_marker(root).map_err(storage_error)?,
        Some(StoreMarker { store: found, .. }) => {
            let (root, expected) = (root.to_path_buf(), identity.store);
            return Err(FormatError::OtherStore { root, found, expected });
        }
        None if !can_format(root).map_err(storage_error)? => {
            return Err(FormatError::NotEmpty { root: root.into() });
        }
        None => create_layout(&layout, identity).map_err(storage_error)?,
    }
    Ok(identity.to_store_identity())
}

/// The store at `root` and its cluster, or `None` if there is no readable `STORE` file.
pub fn identify(root: &Path) -> Result<Option<(StoreIdentity, ClusterId)>, FormatError> {
    let found = read_identity(&Layout::new(root));
    let found = found.map_err(|source| FormatError::Storage { root: root.into(), source })?;
    Ok(found.map(|found| (found.to_store_identity(), found.cluster)))
}

/// Rewrites the lost `STORE` file of a disk store. Does nothing to any other directory. Blocks.
pub fn relabel(root: &Path, store: StoreId, cluster: ClusterId) -> io::Result<()> {
    let layout = Layout::new(root);
    let is_discarded = [FORMATTING, RETIRED_STORE_FILE].iter().any(|name| root.join(name).exists());
    if is_discarded || !layout.data().join("sha256").is_dir() || read_identity(&layout)?.is_some() {
        return Ok(());
    }
    write_store_file(&layout, StoreMarker::for_disk(store, cluster))
}

/// Deletes the store at `root`, including blobs, staged uploads and quarantine, so that the next `init` or `join`
/// formats it. Keeps unrelated files. Blocks.
pub fn wipe(root: &Path) -> Result<(), FormatError> {
    let storage_error = |source| FormatError::Storage { root: root.into(), source };
    let layout = Layout::new(root);
    // A running node holds this lock as long as its store is open.
    let lock = File::open(layout.store_file());
    if let Ok(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
        return Err(FormatError::InUse { root: root.into() });
    }
    let clear = || {
        write_synced(&root.join(FORMATTING), b"")?;
        sync_directory(root)?;
        if_exists(fs::remove_file(layout.store_file()))?;
        for tree in [layout.data(), layout.staging(), layout.quarantine(), layout.suspect(), layout.cache_directory()] {
            if_exists(fs::remove_dir_all(&tree))?;
        }
        sync_directory(root)
    };
    clear().map_err(storage_error)
}

/// Creates the root and any missing ancestors, durably.
pub(crate) fn make_root(root: &Path) -> io::Result<()> {
    if root.is_dir() {
        return Ok(());
    }
    let parent = root.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.map_or(Ok(()), make_root)?;
    make_directory(root)?;
    sync_directory(parent.unwrap_or(Path::new(".")))
}

/// Whether the root is empty, apart from `lost+found` or an interrupted format.
pub fn can_format(root: &Path) -> io::Result<bool> {
    if root.join(FORMATTING).exists() {
        return Ok(true);
    }
    for entry in fs::read_dir(root)? {
        if entry?.file_name() != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

fn create_layout(layout: &Layout, identity: StoreMarker) -> io::Result<()> {
    let root = layout.root();
    write_synced(&root.join(FORMATTING), b"")?;
    sync_directory(root)?;
    // The root is not a valid store until `STORE` is written below. After a crash, the next format starts over.
    if_exists(fs::remove_file(layout.store_file()))?;
    if_exists(fs::remove_file(layout.watermark()))?;
    if_exists(fs::remove_dir_all(layout.suspect()))?;
    if_exists(fs::remove_dir_all(layout.cache_directory()))?;
    for tree in [layout.data(), layout.staging(), layout.quarantine()] {
        if_exists(fs::remove_dir_all(&tree))?;
        make_directory(&tree)?;
    }
    for algorithm in ALGORITHMS {
        let directory = layout.data().join(algorithm.name());
        make_directory(&directory)?;
        sync_directory(&directory)?;
    }
    for directory in [layout.data(), layout.staging(), layout.quarantine()] {
        sync_directory(&directory)?;
    }
    sync_directory(root)?;
    write_store_file(layout, identity)?;
    fs::remove_file(root.join(FORMATTING))?;
    sync_directory(root)
}

/// Writes the `STORE` file atomically and durably. Blocks.
pub(crate) fn write_store_file(layout: &Layout, identity: StoreMarker) -> io::Result<()> {
    let temporary = layout.root().join("STORE.new");
    write_synced(&temporary, encode_identity(identity).as_bytes())?;
    fs::rename(&temporary, layout.store_file())?;
    sync_directory(layout.root())
}

/// Removes the marker of a format that was interrupted after writing `STORE`. If `STORE` were later lost, a stale
/// marker would allow a directory full of blobs to be formatted. Blocks.
pub(crate) fn remove_format_marker(root: &Path) -> io::Result<()> {
    match fs::remove_file(root.join(FORMATTING)) {
        Ok(()) => sync_directory(root),
        other => if_exists(other).map(|_| ()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ClusterId = ClusterId([1; 16]);
    const TWO: ClusterId = ClusterId([2; 16]);

    #[test]
    fn wiped_store_can_be_formatted_for_another_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("blobs");
        let first = format(&root, ONE, false).unwrap();
        assert_eq!(identify(&root).unwrap(), Some((first.into(), ONE)));
        std::fs::create_dir(root.join("data").join("sha256").join("000")).unwrap();
        std::fs::write(root.join("data").join("sha256").join("000").join("left"), b"bytes").unwrap();
        let held = File::open(root.join("STORE")).unwrap();
        held.try_lock().unwrap();
        assert!(matches!(wipe(&root), Err(FormatError::InUse { .. })));
        drop(held);
        wipe(&root).unwrap();
        assert_eq!(identify(&root).unwrap(), None);
        let second = format(&root, TWO, false).unwrap();
        assert_ne!(second, first);
        assert!(!root.join("data").join("sha256").join("000").join("left").exists());
    }

    #[test]
    fn formatting_again_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("a/b");
        let store = format(&root, ONE, false).unwrap();
        let layout = Layout::new(&root);
        fs::write(layout.staging().join("x"), b"kept").unwrap();
        assert_eq!(format(&root, ONE, false).unwrap(), store);
        assert!(layout.staging().join("x").exists());
        assert!(layout.data().join("sha256").is_dir() && layout.data().join("sha512").is_dir());
        assert!(matches!(format(&root, TWO, false), Err(FormatError::OtherCluster { store: s, .. }) if s == store));
        let other = format(&root, TWO, true).unwrap();
        assert_ne!(other, store);
        assert!(!layout.staging().join("x").exists());
        assert_eq!(read_identity(&layout).unwrap(), Some(StoreMarker::for_disk(other, TWO)));
    }

    #[test]
    fn foreign_files_are_never_formatted_silently() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("photo.jpg"), b"mine").unwrap();
        let error = format(directory.path(), ONE, false).unwrap_err();
        assert!(matches!(error, FormatError::NotEmpty { .. }), "{error}");
        assert!(error.to_string().contains("an empty directory"), "{error}");
        format(directory.path(), ONE, true).unwrap();
        assert!(directory.path().join("photo.jpg").exists(), "unrelated files are kept");

        // A store whose `STORE` file is missing or corrupt is refused too.
        fs::write(directory.path().join("STORE"), b"longshore store 1\nid 00").unwrap();
        assert!(matches!(format(directory.path(), ONE, false), Err(FormatError::NotEmpty { .. })));
        fs::remove_file(directory.path().join("STORE")).unwrap();
        assert!(matches!(format(directory.path(), ONE, false), Err(FormatError::NotEmpty { .. })));
    }

    #[test]
    fn interrupted_format_is_resumed() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FORMATTING), b"").unwrap();
        fs::create_dir_all(directory.path().join("data/sha256/00a")).unwrap();
        let store = format(directory.path(), ONE, false).unwrap();
        assert!(!directory.path().join(FORMATTING).exists());
        assert_eq!(format(directory.path(), ONE, false).unwrap(), store);

        // Interrupt the last step. The store is valid, and losing `STORE` must not make it look empty.
        fs::write(directory.path().join(FORMATTING), b"").unwrap();
        assert_eq!(format(directory.path(), ONE, false).unwrap(), store);
        fs::remove_file(directory.path().join("STORE")).unwrap();
        assert!(matches!(format(directory.path(), ONE, false), Err(FormatError::NotEmpty { .. })));
    }
}

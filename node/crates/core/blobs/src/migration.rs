//! Migrates a store between disks and buckets. The store id and all copy ids stay the same, so other members notice
//! nothing.
//!
//! Replicas are copied, hashed and read back while the node runs. A final pass with the node stopped applies the
//! remaining changes. A `MOVING` file or object with the store id marks the target. At cutover, the source is retired
//! before the target's `STORE` file is written, so the two are never valid at the same time. An interrupted cutover can
//! be resumed.

mod copier;

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use domain::{Digest, MemberId};
use itertools::Itertools as _;
use parking_lot::Mutex;

use crate::bucket::{Bucket, BucketConfig};
use crate::disk::format::{RETIRED_STORE_FILE, can_format, make_root, write_store_file};
use crate::disk::{
    ALGORITHMS, Backend, DiskMonitor, Layout, LocalBackend, Reserve, StoreMarker, if_exists, make_directory,
    parse_identity, read_identity, sync_directory, write_synced,
};
use copier::{Copier, clear_recopy_markers};

/// Marks a directory as a migration target.
const MOVING: &str = "MOVING";

#[derive(Clone, Debug)]
pub struct StorageLocation {
    /// The store's local directory.
    pub root: PathBuf,
    /// None if replicas are stored in `root`.
    pub bucket: Option<BucketConfig>,
    /// The space to keep free on the disk of `root`.
    pub reserve: Reserve,
}

/// Whether to switch the store to the target after copying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cutover {
    /// Only copy. The node may be running.
    No,
    /// Switch only if every blob could be read.
    IfComplete,
    /// Switch even if unreadable blobs are left behind.
    Force,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationProgress {
    /// Digest prefixes processed. Blobs are spread evenly over them.
    pub prefixes: usize,
    pub prefixes_total: usize,
    /// Blobs copied by this run.
    pub blobs: u64,
    /// Bytes copied by this run.
    pub bytes: u64,
    /// Blobs that the target already had.
    pub skipped: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationReport {
    pub progress: MigrationProgress,
    /// Corrupt blobs, which were copied as they are.
    pub corrupt: Vec<Digest>,
    /// Blobs that could not be read from the source, and were not copied.
    pub unreadable: Vec<Digest>,
    /// The cutover is done.
    pub is_finished: bool,
}

fn refuse<T>(message: impl Into<String>) -> io::Result<T> {
    Err(io::Error::other(message.into()))
}

/// Copies a member's replicas to another location, and reports progress after each prefix. Skips replicas that the
/// target already has, so a failed run can be resumed. The cutover requires the node to be stopped.
///
/// Blocks; must not be called from an async runtime.
pub fn move_store(
    from: &StorageLocation,
    to: &StorageLocation,
    member: MemberId,
    cutover: Cutover,
    on_progress: &(dyn Fn(MigrationProgress) + Sync),
) -> io::Result<MigrationReport> {
    let root = if is_same_directory(&from.root, &to.root)? { &from.root } else { &to.root };
    let to = &StorageLocation { root: root.clone(), ..to.clone() };
    let (old, identity) = MigrationSource::open(from)?;
    let is_final_pass = cutover != Cutover::No;
    let lock_for_cutover = |root: &Path| if is_final_pass { lock(root) } else { Ok(None) };
    let _store_locks =
        (lock_for_cutover(&from.root)?, if to.root == from.root { None } else { lock_for_cutover(&to.root)? });
    let new = StoreMarker { member: to.bucket.as_ref().map(|_| member), ..identity };
    let bucket = to.bucket.as_ref().map(Bucket::connect).transpose()?;
    let report = match old.backend {
        Some(source) => {
            let target = prepare_target(from, to, identity, bucket.as_ref(), old.bucket.as_ref())?;
            let staging = Layout::new(&to.root).staging();
            // Concurrent runs would overwrite each other's temporary files.
            let _target_lock =
                lock_exclusive(&File::open(&staging)?, "another move to this target is already running")?;
            if is_final_pass && let Some(watermark) = source.read_watermark()? {
                target.write_watermark(watermark)?;
            }
            let source_layout = (from.bucket.is_none() && to.bucket.is_some()).then(|| Layout::new(&from.root));
            let disk = DiskMonitor::new(to.root.clone(), to.reserve);
            let (bucket, report) = (bucket.clone(), Mutex::default());
            Copier { source, target, bucket, source_layout, staging, disk, is_final_pass, report }.run(on_progress)?
        }
        None if !is_cutover_interrupted(from, to, identity, bucket.as_ref())? => {
            return refuse("the blobs have already been moved: start the node with the new configuration");
        }
        None if !is_final_pass => {
            return refuse("the source store is already retired: run this again with --finish to complete the move");
        }
        None => MigrationReport::default(),
    };
    if !is_final_pass || (cutover == Cutover::IfComplete && !report.unreadable.is_empty()) {
        return Ok(report);
    }
    if let Some(bucket) = &old.bucket {
        bucket.retire()?;
    }
    if to.root != from.root {
        if_exists(fs::rename(Layout::new(&from.root).store_file(), from.root.join(RETIRED_STORE_FILE)))?;
        sync_directory(&from.root)?;
    }
    let layout = Layout::new(&to.root);
    // The saved capabilities describe the old server. The node probes the new one at startup.
    if_exists(fs::remove_file(layout.capabilities()))?;
    sync_directory(&to.root)?;
    // Only after the source is retired, because the same directory would otherwise match both buckets.
    if let Some(bucket) = &bucket {
        bucket.write_store_marker(new)?;
    }
    write_store_file(&layout, new)?;
    bucket.map_or(Ok(()), |bucket| bucket.remove_migration_marker())?;
    if_exists(fs::remove_file(to.root.join(MOVING)))?;
    clear_recopy_markers(&layout.staging())?;
    Ok(MigrationReport { is_finished: true, ..report })
}

/// Whether the cutover was interrupted after retiring the source. A missing `STORE` file in the target does not show
/// that: the store may have moved on again.
fn is_cutover_interrupted(
    from: &StorageLocation,
    to: &StorageLocation,
    identity: StoreMarker,
    bucket: Option<&Bucket>,
) -> io::Result<bool> {
    match bucket {
        _ if to.root != from.root => Ok(to.root.join(MOVING).exists()),
        Some(bucket) => bucket.is_migration_target(identity),
        None => Ok(identity.member.is_some()),
    }
}

/// Whether two paths refer to the same directory.
fn is_same_directory(one: &Path, two: &Path) -> io::Result<bool> {
    let stat = |path: &Path| if_exists(fs::metadata(path));
    let (one, two) = (stat(one)?, stat(two)?);
    Ok(one.zip(two).is_some_and(|(one, two)| (one.dev(), one.ino()) == (two.dev(), two.ino())))
}

/// Locks the store at `root`, if any, so that no node can open it.
fn lock(root: &Path) -> io::Result<Option<File>> {
    let Some(file) = if_exists(File::open(Layout::new(root).store_file()))? else { return Ok(None) };
    lock_exclusive(&file, "the node is running: stop it first, then run this again to copy the remaining blobs")?;
    Ok(Some(file))
}

fn lock_exclusive(file: &File, busy_message: &str) -> io::Result<File> {
    match file.try_lock() {
        Ok(()) => file.try_clone(),
        Err(TryLockError::WouldBlock) => refuse(busy_message),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

struct MigrationSource {
    /// None if the source is already retired.
    backend: Option<Arc<dyn Backend>>,
    bucket: Option<Bucket>,
}

impl MigrationSource {
    fn open(from: &StorageLocation) -> io::Result<(MigrationSource, StoreMarker)> {
        let (layout, path) = (Layout::new(&from.root), from.root.display());
        let current = read_identity(&layout)?;
        let file = if current.is_some() { layout.store_file() } else { from.root.join(RETIRED_STORE_FILE) };
        let retired = if current.is_some() { None } else { if_exists(fs::read_to_string(&file))? };
        let Some(identity) = current.or(retired.as_deref().and_then(parse_identity)) else {
            return refuse(format!("`{path}` has no readable STORE file: check that the right disk is mounted"));
        };
        let (owner, current_user) = (fs::metadata(file)?.uid(), rustix::process::geteuid().as_raw());
        if owner != current_user {
            return refuse(format!("the store is owned by user id {owner}: run this as that user"));
        }
        if identity.bucket.is_some() {
            return refuse(
                "only the member that first used a bucket can move out of it: decommission this region, and join again",
            );
        }
        let Some(config) = &from.bucket else {
            if identity.member.is_some() {
                return refuse("the store's blobs are in a bucket, but the configuration does not set storage.bucket");
            }
            let backend = if current.is_some() { Some(Arc::new(LocalBackend::new(&layout)?) as _) } else { None };
            return Ok((MigrationSource { backend, bucket: None }, identity));
        };
        let bucket = Bucket::connect(config)?;
        if bucket.is_retired()? {
            return Ok((MigrationSource { backend: None, bucket: Some(bucket) }, identity));
        }
        let own = bucket.clone().with_expected_identity(identity);
        let others = own.occupied_sections()?.into_iter().flat_map(|section| section.directories).join(" and ");
        if !others.is_empty() {
            return refuse(format!(
                "cannot move this store, because another member shares its bucket, or has left its part there: once \
                 `cluster-cli status` reports bucket_part_unused, delete {others} from the bucket"
            ));
        }
        let backend: Arc<dyn Backend> = Arc::new(own);
        Ok((MigrationSource { backend: Some(backend), bucket: Some(bucket) }, identity))
    }
}

/// Marks the target if it is not marked yet, and returns its backend.
fn prepare_target(
    from: &StorageLocation,
    to: &StorageLocation,
    identity: StoreMarker,
    bucket: Option<&Bucket>,
    old: Option<&Bucket>,
) -> io::Result<Arc<dyn Backend>> {
    let layout = Layout::new(&to.root);
    if to.root != from.root {
        prepare_directory(&layout, identity)?;
    } else if bucket.is_none() && old.is_none() {
        return refuse(format!("the blobs are already in `{}`", to.root.display()));
    }
    let Some((bucket, config)) = bucket.zip(to.bucket.as_ref()) else {
        return Ok(Arc::new(LocalBackend::new(&layout)?));
    };
    bucket.begin_migration(config, identity)?;
    if let Some(old) = old
        && old.contains_target(bucket)?
    {
        bucket.remove_migration_marker()?;
        return refuse("the target prefix is inside the source prefix: choose another prefix");
    }
    Ok(Arc::new(bucket.clone()))
}

/// Marks a directory as the target and creates its layout. Idempotent.
fn prepare_directory(layout: &Layout, identity: StoreMarker) -> io::Result<()> {
    let (root, id) = (layout.root(), identity.store.to_string());
    let unusable = |message: String| refuse(format!("`{}` {message}: choose another directory", root.display()));
    if let Some(found) = read_identity(layout)? {
        return unusable(format!("is blob store {}", found.store));
    }
    match if_exists(fs::read_to_string(root.join(MOVING)))? {
        Some(found) if found == id => {}
        Some(found) => return unusable(format!("is the target of a move from blob store {found}")),
        None => {
            make_root(root)?;
            if !can_format(root)? {
                return unusable("is not empty".to_owned());
            }
            // Write the marker atomically.
            let temporary = root.join("FORMATTING");
            write_synced(&temporary, id.as_bytes())?;
            fs::rename(&temporary, root.join(MOVING))?;
        }
    }
    let trees = [layout.data(), layout.staging(), layout.quarantine()].into_iter();
    for tree in trees.chain(ALGORITHMS.map(|algorithm| layout.data().join(algorithm.name()))) {
        make_directory(&tree)?;
        sync_directory(&tree)?;
    }
    sync_directory(root)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use domain::{Algorithm, ClusterId, ReplicaId};

    use super::*;
    use crate::disk::format::format;
    use crate::disk::{PREFIXES, ReplicaEntry};
    use crate::hash::{ChunkHasher, chunk_count};
    use crate::model::CommittedBlob;

    const SIZES: [usize; 4] = [0, 10, 1024 * 1024, 2_100_000];

    fn put(store: &LocalBackend, size: usize, seed: u8) -> ReplicaEntry {
        let bytes: Vec<u8> = (0..size).map(|offset| (offset / 5) as u8 ^ seed).collect();
        let (mut sha256, mut hasher) = (Algorithm::Sha256.hasher(), ChunkHasher::default());
        sha256.update(&bytes);
        hasher.update(&bytes);
        let (root, hashes) = hasher.finish();
        let (digest, copy) = (Algorithm::Sha256.finish(sha256), ReplicaId([seed; 16]));
        if chunk_count(size as u64) > 1 {
            store.add_chunk_hashes(&digest, copy, hashes.as_bytes()).unwrap();
        }
        store.put(&CommittedBlob { digest, size: size as u64, root, copy }, bytes.into()).unwrap();
        (digest, copy, size as u64)
    }

    fn list_all(store: &LocalBackend) -> BTreeSet<ReplicaEntry> {
        (0..PREFIXES).flat_map(|prefix| store.list(Algorithm::Sha256, prefix, None).unwrap()).collect()
    }

    #[test]
    fn store_migrates_to_another_directory() {
        let folder = tempfile::tempdir().unwrap();
        let location =
            |name: &str| StorageLocation { root: folder.path().join(name), bucket: None, reserve: Reserve::Bytes(0) };
        let (from, to, member) = (location("old"), location("new"), MemberId(1));
        let store = format(&from.root, ClusterId([7; 16]), false).unwrap();
        let old = LocalBackend::new(&Layout::new(&from.root)).unwrap();
        let mut expected: BTreeSet<ReplicaEntry> = (1..).zip(SIZES).map(|(seed, size)| put(&old, size, seed)).collect();
        let (digest, copy, _) = put(&old, 5_000, 9);
        let corrupt = Layout::new(&from.root).blob(&digest, copy);
        fs::write(&corrupt, vec![3; 5_000]).unwrap();
        let relocate = |to: &StorageLocation, finish| move_store(&from, to, member, finish, &|_| {});

        let report = relocate(&to, Cutover::No).unwrap();
        let MigrationProgress { prefixes, prefixes_total, blobs, skipped, .. } = report.progress;
        assert_eq!((blobs, skipped, prefixes), (5, 0, prefixes_total));
        assert_eq!((report.corrupt, report.unreadable), (vec![digest], vec![]));
        expected.insert((digest, copy, 5_000));
        assert_eq!(
            read_identity(&Layout::new(&to.root)).unwrap(),
            None,
            "the target is not a store before the cutover"
        );
        // The source loses a file between the passes, so the target has the only copy.
        let deleted = *expected.iter().find(|found| found.0 != digest).unwrap();
        old.delete(&deleted.0, deleted.1).unwrap();
        expected.insert(put(&old, 77, 10));
        let running = lock(&from.root).unwrap();
        assert!(relocate(&to, Cutover::IfComplete).unwrap_err().to_string().contains("stop it first"));
        drop(running);
        let report = relocate(&to, Cutover::IfComplete).unwrap();
        assert_eq!((report.progress.blobs, report.corrupt), (2, vec![digest]), "the corrupt blob is reported again");
        let new = LocalBackend::new(&Layout::new(&to.root)).unwrap();
        assert_eq!(list_all(&new), expected);
        assert_eq!(read_identity(&Layout::new(&to.root)).unwrap().map(|found| found.store), Some(store));
        for (digest, copy, size) in expected {
            let values = new.read_chunk_hashes(&digest, copy, 1_000);
            assert_eq!(values.is_ok_and(|values| values.len() == 96), size == 2_100_000, "{size}");
        }
        let late = put(&new, 78, 11);
        assert!(relocate(&to, Cutover::IfComplete).unwrap_err().to_string().contains("already"));
        // Resuming an interrupted cutover keeps the blobs that were added since.
        fs::write(to.root.join(MOVING), store.to_string()).unwrap();
        assert_eq!(
            relocate(&to, Cutover::IfComplete).unwrap(),
            MigrationReport { is_finished: true, ..MigrationReport::default() }
        );
        assert!(list_all(&new).contains(&late) && relocate(&to, Cutover::No).is_err());
    }

    #[test]
    fn corrupt_blob_is_recopied_and_unreadable_blob_blocks_cutover() {
        let folder = tempfile::tempdir().unwrap();
        let location =
            |name: &str| StorageLocation { root: folder.path().join(name), bucket: None, reserve: Reserve::Bytes(0) };
        let (from, to) = (location("old"), location("new"));
        format(&from.root, ClusterId([7; 16]), false).unwrap();
        let layout = Layout::new(&from.root);
        let old = LocalBackend::new(&layout).unwrap();
        let (digest, copy, size) = put(&old, 2_100_000, 1);
        let intact = fs::read(layout.blob(&digest, copy)).unwrap();
        let relocate = |finish| move_store(&from, &to, MemberId(1), finish, &|_| {});
        fs::write(layout.blob(&digest, copy), vec![3; size as usize]).unwrap();
        assert_eq!(relocate(Cutover::No).unwrap().corrupt, [digest]);
        fs::write(layout.blob(&digest, copy), &intact).unwrap();
        assert_eq!(relocate(Cutover::No).unwrap().corrupt, []);
        assert!(fs::read(Layout::new(&to.root).blob(&digest, copy)).unwrap() == intact);
        assert_eq!(relocate(Cutover::No).unwrap().progress.skipped, 1, "an intact replica is not copied again");

        // A dangling symlink is listed but cannot be opened.
        let (digest, copy, _) = put(&old, 10, 2);
        fs::remove_file(layout.blob(&digest, copy)).unwrap();
        std::os::unix::fs::symlink("nowhere", layout.blob(&digest, copy)).unwrap();
        let report = relocate(Cutover::IfComplete).unwrap();
        assert_eq!((report.unreadable, report.is_finished), (vec![digest], false));
        assert!(read_identity(&layout).unwrap().is_some(), "the source is still the store");
        assert!(relocate(Cutover::Force).unwrap().is_finished);
    }

    #[test]
    fn occupied_target_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let location =
            |name: &str| StorageLocation { root: folder.path().join(name), bucket: None, reserve: Reserve::Bytes(0) };
        let from = location("old");
        for name in ["old", "other"] {
            format(&folder.path().join(name), ClusterId([7; 16]), false).unwrap();
        }
        fs::create_dir(folder.path().join("files")).unwrap();
        fs::write(folder.path().join("files/photo.jpg"), b"mine").unwrap();
        for (name, reason) in
            [("old", "already"), ("other/../old/", "already"), ("other", "is blob store"), ("files", "not empty")]
        {
            let refused =
                move_store(&from, &location(name), MemberId(1), Cutover::No, &|_| {}).unwrap_err().to_string();
            assert!(refused.contains(reason), "{name}: {refused}");
        }
    }
}

//! Copies replicas from the source to the target of a migration, in parallel.
//!
//! A replica that the target already lists is skipped, unless a `doubt-` marker in the staging directory flags it for
//! recopying. The marker means that the replica failed verification, or was sent to a bucket and not yet read back.
//!
//! Nothing is deleted from the target. The source may have lost a file since it was copied, and only the node can tell
//! whether it is garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use domain::{Algorithm, Blake3Root, Digest, ReplicaId};
use parking_lot::Mutex;

use super::{MigrationProgress, MigrationReport};
use crate::bucket::Bucket;
use crate::disk::{
    ALGORITHMS, Backend, DiskMonitor, Layout, MIGRATION_PREFIX, PREFIXES, ReplicaEntry, Source, WriteError, if_exists,
    is_unreadable, sync_directory, sync_written,
};
use crate::hash::{ChunkHasher, HASH_BYTES, Mismatches, chunk_count, chunk_range};
use crate::model::{CommittedBlob, ReadError, ReplicaDescriptor};

/// Concurrent copies. The work is bound by I/O, not CPU.
const WORKERS: usize = 8;
/// Attempts to read a chunk after a transient error.
const READ_ATTEMPTS: u32 = 5;
/// Doubles after each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const RECOPY_MARKER_PREFIX: &str = "doubt-";

/// Removes all recopy markers after the cutover.
pub(super) fn clear_recopy_markers(staging: &Path) -> io::Result<()> {
    for entry in fs::read_dir(staging)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(RECOPY_MARKER_PREFIX) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[derive(derive_more::From)]
enum CopyError {
    /// The replica was deleted after it was listed.
    Deleted,
    /// A medium error, or a truncated replica.
    Unreadable,
    #[from]
    Failed(io::Error),
}

/// Reads a chunk, retrying errors that may be transient.
fn read_chunk(source: &dyn Source, range: &Range<u64>) -> Result<Bytes, CopyError> {
    let (mut attempt, mut backoff) = (1, INITIAL_BACKOFF);
    loop {
        match source.read_range(range) {
            Ok(bytes) => return Ok(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(CopyError::Deleted),
            Err(error) if is_unreadable(&error) && attempt == 1 => {}
            Err(error) if is_unreadable(&error) || error.kind() == ErrorKind::UnexpectedEof => {
                return Err(CopyError::Unreadable);
            }
            Err(error) if attempt == READ_ATTEMPTS => return Err(CopyError::Failed(error)),
            Err(_) => std::thread::sleep(backoff),
        }
        (attempt, backoff) = (attempt + 1, backoff * 2);
    }
}

pub(super) struct Copier {
    pub(super) source: Arc<dyn Backend>,
    pub(super) target: Arc<dyn Backend>,
    /// The target, if it is a bucket.
    pub(super) bucket: Option<Bucket>,
    /// Set when migrating from a disk to a bucket, so that source files can be staged by hard link.
    pub(super) source_layout: Option<Layout>,
    pub(super) staging: PathBuf,
    pub(super) disk: DiskMonitor,
    /// The node is stopped, so a replica that disappears is a fault.
    pub(super) is_final_pass: bool,
    /// Updated by all workers.
    pub(super) report: Mutex<MigrationReport>,
}

impl Copier {
    pub(super) fn run(self, on_progress: &(dyn Fn(MigrationProgress) + Sync)) -> io::Result<MigrationReport> {
        let mut prefixes: Vec<(Algorithm, u16, bool)> = Vec::new();
        for algorithm in ALGORITHMS {
            let all = || (0..PREFIXES).collect::<BTreeSet<u16>>();
            let in_source = self.source.prefixes(algorithm)?.unwrap_or_else(all);
            let in_target = self.target.prefixes(algorithm)?.unwrap_or_else(all);
            prefixes.extend(in_source.iter().map(|prefix| (algorithm, *prefix, in_target.contains(prefix))));
        }
        self.report.lock().progress.prefixes_total = prefixes.len();
        let (next, failed) = (AtomicUsize::new(0), OnceLock::new());
        std::thread::scope(|scope| {
            for _ in 0..WORKERS {
                scope.spawn(|| {
                    while failed.get().is_none()
                        && let Some(&(algorithm, prefix, in_target)) =
                            prefixes.get(next.fetch_add(1, Ordering::Relaxed))
                    {
                        if let Err(error) = self.copy_prefix(algorithm, prefix, in_target) {
                            failed.get_or_init(|| error);
                        }
                        self.report.lock().progress.prefixes += 1;
                        let progress = self.report.lock().progress;
                        on_progress(progress);
                    }
                });
            }
        });
        failed.into_inner().map_or(Ok(self.report.into_inner()), Err)
    }

    fn recopy_marker(&self, copy: ReplicaId) -> PathBuf {
        self.staging.join(format!("{RECOPY_MARKER_PREFIX}{copy}"))
    }

    fn copy_prefix(&self, algorithm: Algorithm, prefix: u16, target_has_prefix: bool) -> io::Result<()> {
        let in_source = self.source.list(algorithm, prefix, None)?;
        // Listing also deletes chunk hashes whose replica never arrived. They are written again.
        let in_target =
            if target_has_prefix { self.target.list(algorithm, prefix, Some(&|_, _| false))? } else { Vec::new() };
        let in_target: BTreeMap<_, _> =
            in_target.into_iter().map(|(digest, copy, size)| ((digest, copy), size)).collect();
        for &(digest, copy, size) in &in_source {
            let is_in_target = in_target.contains_key(&(digest, copy));
            let is_whole = in_target.get(&(digest, copy)).is_some_and(|copied| *copied >= size);
            if is_whole && !self.recopy_marker(copy).try_exists()? {
                self.report.lock().progress.skipped += 1;
                continue;
            }
            let staged = self.staging.join(format!("{MIGRATION_PREFIX}{copy}"));
            match self.copy_replica((digest, copy, size), &staged, is_in_target) {
                Ok(()) => {
                    self.report.lock().progress.blobs += 1;
                    self.report.lock().progress.bytes += size;
                }
                Err(failure) => {
                    if_exists(fs::remove_file(&staged))?;
                    match failure {
                        CopyError::Deleted if !self.is_final_pass => {}
                        CopyError::Deleted | CopyError::Unreadable => self.report.lock().unreadable.push(digest),
                        CopyError::Failed(error) => return Err(error),
                    }
                }
            }
        }
        Ok(())
    }

    fn copy_replica(&self, entry: ReplicaEntry, staged: &Path, is_in_target: bool) -> Result<(), CopyError> {
        let (digest, copy, size) = entry;
        let replica = ReplicaDescriptor { digest, copy, size, root: Blake3Root([0; 32]), section: None };
        let source = match self.source.open(&replica) {
            Ok((source, _)) => source,
            Err(ReadError::Missing) => return Err(CopyError::Deleted),
            Err(ReadError::Unreadable { .. }) => return Err(CopyError::Unreadable),
            Err(error) => return Err(CopyError::Failed(io::Error::other(error))),
        };
        if_exists(fs::remove_file(staged))?;
        let link = |source_layout: &Layout| fs::hard_link(source_layout.blob(&digest, copy), staged).is_ok();
        let file = if self.source_layout.as_ref().is_some_and(link) {
            None
        } else {
            self.disk.admit(size).map_err(|refused| match refused {
                WriteError::TooLarge => io::ErrorKind::FileTooLarge.into(),
                WriteError::Full { .. } => {
                    io::Error::other(format!("not enough free space on the disk of `{}`", self.staging.display()))
                }
                WriteError::Failed(error) => error,
            })?;
            Some(File::create_new(staged)?)
        };
        let mut hashed = hash_and_copy(source.as_ref(), digest, size, file.as_ref())?;
        let mut mismatches = Mismatches::default();
        while !hashed.is_intact && !mismatches.confirms_corruption(hashed.hasher.finish().0.0) {
            source.drop_cache(&(0..size));
            hashed = hash_and_copy(source.as_ref(), digest, size, file.as_ref())?;
        }
        if let Some(file) = &file {
            sync_written(file, size)?;
        }
        let (root, hashes) = hashed.hasher.finish();
        file.map_or(Ok(()), |file| read_back(&file, size, root))?;
        let values = if hashed.is_intact {
            Some(hashes.as_bytes().clone())
        } else {
            self.report.lock().corrupt.push(digest);
            // Keep the original hashes, so that the intact chunks stay readable.
            self.source.read_chunk_hashes(&digest, copy, chunk_count(size).saturating_mul(HASH_BYTES as u64)).ok()
        };
        if chunk_count(size) > 1
            && let Some(values) = values
        {
            if is_in_target {
                self.target.replace_chunk_hashes(&digest, copy, &values)?;
            } else {
                self.target.add_chunk_hashes(&digest, copy, &values)?;
            }
        }
        Ok(self.commit(staged, &CommittedBlob { digest, size, root, copy }, hashed.is_intact)?)
    }

    /// Commits a replica, with a recopy marker in place while the target may hold wrong data. The bucket backend
    /// verifies its own writes.
    fn commit(&self, staged: &Path, committed: &CommittedBlob, is_intact: bool) -> io::Result<()> {
        let recopy_marker = self.recopy_marker(committed.copy);
        if let Some(bucket) = &self.bucket
            && recopy_marker.try_exists()?
        {
            bucket.abort_incomplete_uploads(committed.copy)?;
        }
        if self.bucket.is_some() || !is_intact {
            File::create(&recopy_marker)?;
            sync_directory(&self.staging)?;
        }
        self.target.commit_staged(staged, committed)?;
        if is_intact {
            if_exists(fs::remove_file(recopy_marker))?;
        }
        Ok(())
    }
}

/// Verifies a written file, bypassing the page cache.
fn read_back(file: &File, size: u64, root: Blake3Root) -> io::Result<()> {
    file.drop_cache(&(0..size));
    let mut hasher = ChunkHasher::default();
    for range in (0..chunk_count(size)).map(|index| chunk_range(size, index)) {
        hasher.update(&file.read_range(&range)?);
    }
    if hasher.finish().0 == root {
        Ok(())
    } else {
        Err(io::Error::other("the data read back from the disk differs from what was written"))
    }
}

struct HashResult {
    is_intact: bool,
    hasher: ChunkHasher,
}

/// Hashes a replica, and also writes it to `file` if given.
fn hash_and_copy(source: &dyn Source, digest: Digest, size: u64, file: Option<&File>) -> Result<HashResult, CopyError> {
    let (mut digest_context, mut hasher) = (digest.algorithm().hasher(), ChunkHasher::default());
    for range in (0..chunk_count(size)).map(|index| chunk_range(size, index)).filter(|range| !range.is_empty()) {
        let bytes = read_chunk(source, &range)?;
        digest_context.update(&bytes);
        hasher.update(&bytes);
        if let Some(file) = file {
            file.write_all_at(&bytes, range.start)?;
        }
    }
    Ok(HashResult { is_intact: digest.algorithm().finish(digest_context) == digest, hasher })
}

//! Copies on their way from one place to another, several at once.
//!
//! A copy that is listed at the new place is not taken over again, unless a note beside what is staged doubts it: it was read with other
//! bytes than it must have, or went to a bucket and was not read back yet.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use domain::{Algorithm, Blake3Root, CopyId, Digest};

use super::{Moved, Progress, other};
use crate::bucket::Bucket;
use crate::disk::{
    ALGORITHMS, Backend, Disk, Found, Layout, MOVE_PREFIX, PREFIXES, Refused, Source, if_there, is_unreadable,
    sync_directory, sync_written,
};
use crate::hash::{GroupHasher, VALUE_BYTES, context, finish, group_count, group_range};
use crate::model::{PlacedBlob, ReadError, Stored};

/// Copies that are taken over at once: each waits for a disk, or for a bucket, more than it computes.
const AT_ONCE: usize = 8;
/// How often a group is asked for that did not come for a reason that may pass.
const TRIES: u32 = 5;
/// Pause before the second time; it doubles.
const PAUSE: Duration = Duration::from_millis(500);
/// What the name of a note begins with.
const DOUBT: &str = "doubt-";

/// Removes the notes of a move that is over.
pub(super) fn clear_doubts(staging: &Path) -> io::Result<()> {
    for entry in fs::read_dir(staging)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(DOUBT) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Counts that all workers add to.
#[derive(Default)]
pub(super) struct Counts {
    prefixes: AtomicUsize,
    prefixes_all: AtomicUsize,
    blobs: AtomicU64,
    bytes: AtomicU64,
    before: AtomicU64,
    damaged: Mutex<Vec<Digest>>,
    unreadable: Mutex<Vec<Digest>>,
}

impl Counts {
    fn now(&self) -> Progress {
        Progress {
            prefixes: self.prefixes.load(Ordering::Relaxed),
            prefixes_all: self.prefixes_all.load(Ordering::Relaxed),
            blobs: self.blobs.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            before: self.before.load(Ordering::Relaxed),
        }
    }
}

fn taken<T: Default>(list: &Mutex<T>) -> T {
    std::mem::take(&mut list.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Why a copy cannot be read.
enum Bad {
    /// It was deleted meanwhile.
    Gone,
    /// The medium does not give it, or not all of it.
    Unreadable,
    Failed(io::Error),
}

impl From<io::Error> for Bad {
    fn from(error: io::Error) -> Self {
        Bad::Failed(error)
    }
}

/// Bytes of a group, asked for again where that may help.
fn group(source: &dyn Source, range: &Range<u64>) -> Result<Bytes, Bad> {
    let read = || match source.fetch(range)? {
        Some(bytes) => Ok(bytes),
        None => {
            let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
            source.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
        }
    };
    let (mut tried, mut pause) = (1, PAUSE);
    loop {
        match read() {
            Ok(bytes) => return Ok(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(Bad::Gone),
            Err(error) if is_unreadable(&error) && tried == 1 => {}
            Err(error) if is_unreadable(&error) || error.kind() == ErrorKind::UnexpectedEof => {
                return Err(Bad::Unreadable);
            }
            Err(error) if tried == TRIES => return Err(Bad::Failed(error)),
            Err(_) => std::thread::sleep(pause),
        }
        (tried, pause) = (tried + 1, pause * 2);
    }
}

pub(super) struct Mover {
    pub(super) old: Arc<dyn Backend>,
    pub(super) new: Arc<dyn Backend>,
    /// The new place, where that is one.
    pub(super) bucket: Option<Bucket>,
    /// Files of the old place that need not be copied on their way to a bucket.
    pub(super) files: Option<Layout>,
    pub(super) staging: PathBuf,
    pub(super) disk: Disk,
    /// What is gone at the old place goes at the new one.
    pub(super) finish: bool,
    pub(super) counts: Counts,
}

impl Mover {
    pub(super) fn run(&self, tell: &(dyn Fn(Progress) + Sync)) -> io::Result<Moved> {
        let mut prefixes: Vec<(Algorithm, u16, bool)> = Vec::new();
        for algorithm in ALGORITHMS {
            let all = || (0..PREFIXES).collect::<BTreeSet<u16>>();
            let here = self.old.prefixes(algorithm)?.unwrap_or_else(all);
            let there = self.new.prefixes(algorithm)?.unwrap_or_else(all);
            let more = there.difference(&here).filter(|_| self.finish);
            let look = here.iter().chain(more).map(|prefix| (algorithm, *prefix, there.contains(prefix)));
            prefixes.extend(look);
        }
        self.counts.prefixes_all.store(prefixes.len(), Ordering::Relaxed);
        let (next, failed, is_over) = (AtomicUsize::new(0), Mutex::new(None), AtomicBool::new(false));
        std::thread::scope(|scope| {
            for _ in 0..AT_ONCE {
                scope.spawn(|| {
                    while !is_over.load(Ordering::Relaxed)
                        && let Some((algorithm, prefix, has_more)) = prefixes.get(next.fetch_add(1, Ordering::Relaxed))
                    {
                        if let Err(error) = self.prefix(*algorithm, *prefix, *has_more) {
                            is_over.store(true, Ordering::Relaxed);
                            failed.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
                        }
                        self.counts.prefixes.fetch_add(1, Ordering::Relaxed);
                        tell(self.counts.now());
                    }
                });
            }
        });
        let (damaged, unreadable) = (taken(&self.counts.damaged), taken(&self.counts.unreadable));
        let moved = Moved { progress: self.counts.now(), damaged, unreadable, is_finished: false };
        taken(&failed).map_or(Ok(moved), Err)
    }

    fn doubt(&self, copy: CopyId) -> PathBuf {
        self.staging.join(format!("{DOUBT}{copy}"))
    }

    /// `has_more`: there may be copies at the new place.
    fn prefix(&self, algorithm: Algorithm, prefix: u16, has_more: bool) -> io::Result<()> {
        let here = self.old.list(algorithm, prefix, None)?;
        // Values whose copy did not come go: they are made anew.
        let there = if has_more { self.new.list(algorithm, prefix, Some(&|_, _| false))? } else { Vec::new() };
        let there: BTreeSet<(Digest, CopyId)> = there.into_iter().map(|(digest, copy, _)| (digest, copy)).collect();
        for found in &here {
            let is_there = there.contains(&(found.0, found.1));
            if is_there && !self.doubt(found.1).try_exists()? {
                self.counts.before.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let staged = self.staging.join(format!("{MOVE_PREFIX}{}", found.1));
            match self.take_over(*found, &staged, is_there) {
                Ok(()) => {
                    self.counts.blobs.fetch_add(1, Ordering::Relaxed);
                    self.counts.bytes.fetch_add(found.2, Ordering::Relaxed);
                }
                Err(bad) => {
                    if_there(fs::remove_file(&staged))?;
                    match bad {
                        Bad::Gone if !self.finish => {}
                        Bad::Gone | Bad::Unreadable => {
                            self.counts.unreadable.lock().unwrap_or_else(PoisonError::into_inner).push(found.0);
                        }
                        Bad::Failed(error) => return Err(error),
                    }
                }
            }
        }
        if self.finish {
            let here: BTreeSet<(Digest, CopyId)> = here.into_iter().map(|(digest, copy, _)| (digest, copy)).collect();
            for (digest, copy) in there.difference(&here) {
                self.new.delete(digest, *copy).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    fn take_over(&self, (digest, copy, size): Found, staged: &Path, is_there: bool) -> Result<(), Bad> {
        let stored = Stored { digest, copy, size, root: Blake3Root([0; 32]), beside: None };
        let source = match self.old.open(&stored) {
            Ok((source, _)) => source,
            Err(ReadError::Missing) => return Err(Bad::Gone),
            Err(ReadError::Unreadable { .. }) => return Err(Bad::Unreadable),
            Err(error) => return Err(Bad::Failed(io::Error::other(error))),
        };
        if_there(fs::remove_file(staged))?;
        let link = |files: &Layout| fs::hard_link(files.blob(&digest, copy), staged).is_ok();
        let file = if self.files.as_ref().is_some_and(link) {
            None
        } else {
            self.disk.admit(size).map_err(|refused| match refused {
                Refused::Full { .. } => other(format!("the disk of `{}` has no room", self.staging.display())),
                Refused::Failed(error) => error,
            })?;
            Some(File::create_new(staged)?)
        };
        let mut hashed = read_whole(source.as_ref(), digest, size, file.as_ref())?;
        if !hashed.is_right {
            // Memory, or the way, may have been wrong.
            source.forget(&(0..size));
            hashed = read_whole(source.as_ref(), digest, size, file.as_ref())?;
        }
        if let Some(file) = &file {
            sync_written(file, size)?;
        }
        let (root, groups) = hashed.groups.finish();
        file.map_or(Ok(()), |file| read_back(&file, size, root))?;
        let values = if hashed.is_right {
            Some(groups.values().clone())
        } else {
            self.counts.damaged.lock().unwrap_or_else(PoisonError::into_inner).push(digest);
            // What is right of it can be read by the values of before.
            self.old.values(&digest, copy, group_count(size).saturating_mul(VALUE_BYTES as u64)).ok()
        };
        if group_count(size) > 1
            && let Some(values) = values
        {
            if is_there {
                self.new.replace_values(&digest, copy, &values)?;
            } else {
                self.new.add_values(&digest, copy, &values)?;
            }
        }
        Ok(self.take_in(staged, &PlacedBlob { digest, size, root, copy }, hashed.is_right)?)
    }

    /// Doubts a copy for as long as the new place may have other bytes than it must. A bucket reads back what it is sent.
    fn take_in(&self, staged: &Path, placed: &PlacedBlob, is_right: bool) -> io::Result<()> {
        let doubt = self.doubt(placed.copy);
        if let Some(bucket) = &self.bucket
            && doubt.try_exists()?
        {
            bucket.end_begun(placed.copy)?;
        }
        if self.bucket.is_some() || !is_right {
            File::create(&doubt)?;
            sync_directory(&self.staging)?;
        }
        self.new.take_in(staged, placed)?;
        if is_right {
            if_there(fs::remove_file(doubt))?;
        }
        Ok(())
    }
}

/// Fails unless the disk has what was written to a file.
fn read_back(file: &File, size: u64, root: Blake3Root) -> io::Result<()> {
    file.forget(&(0..size));
    let (mut groups, mut bytes) = (GroupHasher::new(), Vec::new());
    for range in (0..group_count(size)).map(|index| group_range(size, index)) {
        bytes.resize(usize::try_from(range.end - range.start).map_err(io::Error::other)?, 0);
        Source::read_exact_at(file, &mut bytes, range.start)?;
        groups.update(&bytes);
    }
    if groups.finish().0 == root { Ok(()) } else { Err(other("a disk gives other bytes than it was given".to_owned())) }
}

/// What a copy came to.
struct Hashed {
    is_right: bool,
    groups: GroupHasher,
}

/// Hashes a copy, and writes it to a file if there is one.
fn read_whole(source: &dyn Source, digest: Digest, size: u64, file: Option<&File>) -> Result<Hashed, Bad> {
    let (mut whole, mut groups) = (context(digest.algorithm()), GroupHasher::new());
    let mut file = file;
    if let Some(file) = &mut file {
        io::Seek::rewind(file)?;
    }
    for range in (0..group_count(size)).map(|index| group_range(size, index)).filter(|range| !range.is_empty()) {
        let bytes = group(source, &range)?;
        whole.update(&bytes);
        groups.update(&bytes);
        if let Some(file) = &mut file {
            file.write_all(&bytes)?;
        }
    }
    Ok(Hashed { is_right: finish(digest.algorithm(), whole) == digest, groups })
}

//! Deletes expired backups, and the blobs that no backup at the destination needs.
//!
//! A list whose backup is gone is an orphan. After a grace period, the blobs that only orphans name are deleted, and
//! then the orphans, so an interrupted run is continued by the next. If a backup or a list cannot be read, no blob is
//! deleted.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::Arc;

use backup_format::layout::{self, Checksum, LISTS, LOCKS, ListName, PARTIAL_SUFFIX, UPLOADS};
use backup_format::name::Series;
use blobs::chunk_count;
use domain::Digest;
use futures_util::{StreamExt as _, stream};
use itertools::Itertools as _;
use parking_lot::Mutex;

use crate::catalog::{Catalog, StoredBackup, is_named_like_backup};
use crate::check::BLOBS_IN_FLIGHT;
use crate::destination::{Destination, reason};
use crate::locks::PruneLock;
use crate::reader::Condition;
use crate::storage::{Object, if_exists};

/// Another node's upload or lock is abandoned at this age. Its node has probably left.
const ABANDONED_AGE_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Clone)]
pub(crate) struct Pruner {
    destination: Destination,
    writer: Series,
    grace_ms: u64,
    /// The checksums of the files that had to be read in full, and `None` for foreign ones.
    identified: Arc<Mutex<HashMap<Object, Option<Checksum>>>>,
}

/// What may be deleted, as far as the lists that have been read say.
#[derive(Default)]
struct Garbage {
    orphans: HashSet<ListName>,
    /// With their sizes.
    blobs: BTreeMap<Digest, u64>,
    /// The lists whose blobs have been moved out of `blobs`.
    subtracted: HashSet<ListName>,
}

fn unreadable(file: &str, error: &io::Error) -> io::Error {
    io::Error::other(format!("{file} may need them, and cannot be read: {}", reason(error)))
}

impl Pruner {
    pub(crate) fn new(destination: Destination, writer: Series, grace_ms: u64) -> Pruner {
        Pruner { destination, writer, grace_ms, identified: Arc::default() }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Pruner) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let pruner = self.clone();
        self.destination.run(move |_| work(&pruner)).await
    }

    /// Deletes what the writer's interrupted attempts have left. Call it only while the writer is idle.
    pub(crate) async fn discard_leftovers(&self) -> io::Result<()> {
        self.run(Pruner::discard_leftovers_now).await
    }

    fn discard_leftovers_now(&self) -> io::Result<()> {
        let storage = &self.destination.storage;
        let catalog = self.destination.catalog()?;
        for name in catalog.unfinished().filter(|name| name.series == self.writer) {
            storage.remove(&name.to_string())?;
            storage.remove(&format!("{name}{PARTIAL_SUFFIX}"))?;
        }
        let own = layout::temporary_prefix(&self.writer);
        let now_ms = catalog.clock_ms(&self.writer);
        let is_abandoned = |object: &Object| {
            object.name.starts_with(&own) || now_ms.saturating_sub(object.modified_ms) > ABANDONED_AGE_MS
        };
        // Newest first, because a destination that refuses deletions keeps the markers of finished uploads.
        let uploads = storage.list(UPLOADS)?.objects.into_iter().filter(is_abandoned);
        for upload in uploads.sorted_by_key(|object| std::cmp::Reverse(object.modified_ms)) {
            storage.discard_upload(&format!("{UPLOADS}/{}", upload.name))?;
        }
        let mut locks = storage.list(LOCKS)?.objects.into_iter().filter(is_abandoned).sorted_by_key(|it| it.name.len());
        locks.try_for_each(|lock| storage.remove(&format!("{LOCKS}/{}", lock.name)))
    }

    /// Keeps pinned backups. Continues after an error, so that one locked file does not keep all later ones.
    pub(crate) async fn expire(&self, catalog: &Catalog, expired: Vec<StoredBackup>) -> io::Result<()> {
        let now_ms = catalog.clock_ms(&self.writer);
        let mut result = Ok(());
        for backup in expired {
            if !backup.list.as_ref().is_some_and(|list| catalog.lists[list].is_pinned(now_ms)) {
                let removed = self.destination.run(move |destination| destination.storage.remove(&backup.file)).await;
                result = result.and(removed);
            }
        }
        result
    }

    /// Returns the number of blobs that it has deleted.
    pub(crate) async fn prune(&self) -> io::Result<u64> {
        let mut garbage = self.run(Pruner::find_garbage).await?;
        let mut deleted = 0;
        while !garbage.blobs.is_empty() {
            let lock = Arc::new(self.run(|pruner| pruner.destination.lock_for_pruning(&pruner.writer)).await?);
            let result = self.delete_under_lock(garbage, Arc::clone(&lock)).await;
            let unlocked = self.destination.run(move |destination| destination.unlock(&lock)).await;
            let (rest, count) = result?;
            unlocked?;
            garbage = rest;
            deleted += count;
        }
        self.run(move |pruner| pruner.remove_orphans(garbage)).await?;
        Ok(deleted)
    }

    fn find_garbage(&self) -> io::Result<Garbage> {
        let (catalog, mut orphans) = self.survey()?;
        self.apply_grace(&catalog, &mut orphans)?;
        let mut garbage = Garbage { orphans, ..Garbage::default() };
        for orphan in &garbage.orphans {
            let read = self.destination.visit_list(orphan, &mut |blob| {
                garbage.blobs.insert(blob.digest, blob.size);
            });
            // Nothing needs a damaged orphan. The blobs that only it names stay.
            read.map(drop).or_else(|error| Condition::from_error(error).map(drop))?;
        }
        if !garbage.orphans.is_empty() {
            self.narrow(&mut garbage)?;
        }
        Ok(garbage)
    }

    /// Starts the grace period of new orphans, and takes out those whose period has not ended.
    fn apply_grace(&self, catalog: &Catalog, orphans: &mut HashSet<ListName>) -> io::Result<()> {
        let now_ms = catalog.clock_ms(&self.writer);
        for (list, state) in catalog.lists.iter().filter(|(_, state)| state.written_ms.is_some()) {
            if !orphans.contains(list) {
                // The backup has been put back, so its next deletion starts a new period.
                self.remove_marks(state.grace_marks.iter().map(|(mark, _)| mark))?;
            } else if state.grace_marks.is_empty() && self.grace_ms > 0 {
                self.destination.storage.mark(&list.grace_mark(self.grace_ms))?;
                orphans.remove(list);
            } else if state.is_in_grace(now_ms) {
                orphans.remove(list);
            }
        }
        Ok(())
    }

    fn remove_marks<'a>(&self, mut marks: impl Iterator<Item = &'a Object>) -> io::Result<()> {
        marks.try_for_each(|mark| self.destination.storage.remove(&format!("{LISTS}/{}", mark.name)))
    }

    /// Takes out whatever is needed by now. A list must be an orphan in every survey, because one can miss a file
    /// that is being renamed.
    fn narrow(&self, garbage: &mut Garbage) -> io::Result<()> {
        let (catalog, orphans) = self.survey()?;
        garbage.orphans.retain(|list| orphans.contains(list));
        let needed = catalog.lists.iter().filter(|(list, _)| !garbage.orphans.contains(*list));
        for (list, state) in needed.sorted_by_key(|(_, state)| std::cmp::Reverse(state.written_ms)) {
            if garbage.blobs.is_empty() || !garbage.subtracted.insert(list.clone()) {
                continue;
            }
            let read = self.destination.visit_list(list, &mut |blob| {
                garbage.blobs.remove(&blob.digest);
            });
            match read {
                // Another node has pruned it since the survey.
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound
                        && state.written_ms.is_some()
                        && self.destination.storage.size_of(&list.backup.to_string())?.is_none() => {}
                read => drop(read?),
            }
        }
        Ok(())
    }

    /// Finds the orphans. Fails if a backup cannot be identified.
    fn survey(&self) -> io::Result<(Catalog, HashSet<ListName>)> {
        let catalog = self.destination.catalog()?;
        let scheduled = catalog.scheduled();
        let mut orphans: HashSet<ListName> = catalog.lists.keys().cloned().collect();
        for list in scheduled.iter().filter_map(|backup| backup.list.as_ref()) {
            orphans.remove(list);
        }
        if orphans.is_empty() {
            return Ok((catalog, orphans));
        }
        let mut files = self.destination.other_files(&catalog)?;
        for backup in &scheduled {
            if !self.matches_its_list(backup)? {
                files.extend(catalog.object(&backup.file).cloned());
            }
        }
        self.identified.lock().retain(|object, _| files.contains(object));
        for file in &files {
            let checksum = self.identify(file)?;
            orphans.retain(|list| Some(list.checksum) != checksum);
        }
        // The pins are read last, so that none can belong to a reader that has still seen its backup.
        let latest = self.destination.catalog()?;
        let now_ms = latest.clock_ms(&self.writer);
        orphans.retain(|list| !latest.lists.get(list).is_some_and(|state| state.is_pinned(now_ms)));
        Ok((catalog, orphans))
    }

    /// Also true for a backup that has expired since the listing, whose list still counts this time.
    fn matches_its_list(&self, backup: &StoredBackup) -> io::Result<bool> {
        let Some(list) = &backup.list else { return Ok(false) };
        let found = if_exists(self.destination.read_checksum(&backup.file, backup.bytes));
        let found = found.map_err(|error| unreadable(&backup.file, &error))?;
        Ok(found.is_none_or(|(checksum, _)| checksum == list.checksum))
    }

    /// `None` for a file that is no backup.
    fn identify(&self, file: &Object) -> io::Result<Option<Checksum>> {
        if let Some(checksum) = self.identified.lock().get(file) {
            return Ok(*checksum);
        }
        let Object { name, bytes, .. } = file;
        let read = || {
            if is_named_like_backup(name) || self.destination.starts_like_backup(name, *bytes)? {
                return self.destination.read_snapshot(name, *bytes, &mut io::sink()).map(Some);
            }
            Ok(None)
        };
        let checksum = read().map_err(|error| unreadable(name, &error))?;
        self.identified.lock().insert(file.clone(), checksum);
        Ok(checksum)
    }

    /// Returns what is left when the lock's time is up, and the number of blobs deleted.
    async fn delete_under_lock(&self, mut garbage: Garbage, lock: Arc<PruneLock>) -> io::Result<(Garbage, u64)> {
        let narrow = self.run(move |pruner| {
            pruner.narrow(&mut garbage)?;
            pruner.destination.forget_repairs();
            // If a backup is put back, it must not pass for complete.
            garbage.orphans.iter().try_for_each(|list| pruner.destination.storage.remove(&list.complete_mark()))?;
            Ok(garbage)
        });
        let mut garbage = narrow.await?;
        let blobs = Vec::from_iter(garbage.blobs.iter().map(|(digest, size)| (*digest, *size)));
        let delete = |(digest, size): (Digest, u64)| {
            let lock = Arc::clone(&lock);
            self.run(move |pruner| Ok(pruner.delete_blob(&digest, size, &lock)?.then_some(digest)))
        };
        let mut deletions = stream::iter(blobs).map(delete).buffer_unordered(BLOBS_IN_FLIGHT);
        let mut deleted = 0;
        let mut result = Ok(());
        // No deletion may still be running when the lock is released.
        while let Some(deletion) = deletions.next().await {
            match deletion {
                Ok(digest) => deleted += u64::from(digest.and_then(|digest| garbage.blobs.remove(&digest)).is_some()),
                Err(error) => {
                    lock.stop();
                    result = result.and(Err(error));
                }
            }
        }
        result?;
        if deleted == 0 && !garbage.blobs.is_empty() {
            return Err(io::Error::other("reading the lists of the backups takes too long"));
        }
        Ok((garbage, deleted))
    }

    /// False if the lock's time was up before all its objects were deleted.
    fn delete_blob(&self, digest: &Digest, size: u64, lock: &PruneLock) -> io::Result<bool> {
        let newest = self.destination.newest_copy(digest)?;
        // The newest copy goes last, because it tells which others exist.
        for number in 0..=newest {
            let copy = layout::blob_copy(digest, number);
            let hashes = (chunk_count(size) > 1).then(|| layout::chunk_hashes(&copy));
            for name in std::iter::once(copy).chain(hashes) {
                if !lock.may_delete() {
                    return Ok(false);
                }
                self.destination.storage.remove(&name)?;
            }
        }
        self.destination.remove_note(digest, newest.saturating_add(1));
        Ok(true)
    }

    fn remove_orphans(&self, garbage: Garbage) -> io::Result<()> {
        if garbage.orphans.is_empty() {
            return Ok(());
        }
        let storage = &self.destination.storage;
        let mut lists = self.destination.catalog()?.lists;
        for orphan in &garbage.orphans {
            storage.remove(&orphan.complete_mark())?;
            storage.remove(&orphan.to_string())?;
            let state = lists.remove(orphan).unwrap_or_default();
            self.remove_marks(state.pins.iter().chain(state.grace_marks.iter().map(|(mark, _)| mark)))?;
        }
        Ok(())
    }
}

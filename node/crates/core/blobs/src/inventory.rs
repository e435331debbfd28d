//! The inventory of the replicas in a store.
//!
//! The directories are the source of truth, and a cache avoids walking them. The cache is used only after this process
//! has reconciled it with every directory, and is disabled if it fails. It is always updated after the disk.
//!
//! Writers never wait for a listing. Rows that change during one are recorded, and reconciliation skips them, so it
//! cannot resurrect a deleted replica.

mod rows;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use domain::{Algorithm, Digest, ReplicaId};
use kv::cache::{Cache, Config, Contents};
use parking_lot::Mutex;

use crate::disk::{ALGORITHMS, Backend, IsPinned, PREFIXES, ReplicaEntry, prefix_number};
use crate::sketch::{Sketch, element};

/// Enough to decode about 1,400 differences. Each change touches about 14 cells.
const SKETCH_CELLS: usize = 2_048;
/// Rows added to the sketch before the lock is released.
const PAGE: usize = 500;
/// A step of a reconciliation ends once it has listed this many files, or added this many rows to the sketch.
const STEP_ITEMS: usize = 1_000;

/// The progress of one comparison of the cache with storage.
pub(crate) struct Reconciliation {
    /// The directories that remain, in batches that are listed together.
    batches: VecDeque<(Algorithm, Vec<u16>)>,
    /// False if it began before the cache was open. It may then have passed directories without recording them.
    has_cache: bool,
    pub(crate) corrected: u64,
    pub(crate) is_finished: bool,
}

/// The lock on this state is held for cache operations, but never for directory listings.
#[derive(Debug, Default)]
struct State {
    cache: Option<Cache>,
    /// Rows that changed since the current listing started.
    changed: Option<BTreeSet<Vec<u8>>>,
    /// None until the cache is reconciled, and whenever the sketch must be rebuilt.
    builder: Option<SketchBuilder>,
}

/// A sketch of the cached digests. It is built page by page, and changes behind the cursor are applied as they happen.
#[derive(Debug)]
struct SketchBuilder {
    sketch: Sketch,
    /// The cursor: the last digest that was added.
    last: Option<Digest>,
    is_complete: bool,
}

impl SketchBuilder {
    /// Whether the cursor has passed this digest.
    fn covers(&self, digest: &Digest) -> bool {
        self.is_complete || self.last.is_some_and(|last| *digest <= last)
    }
}

pub(crate) struct Inventory {
    backend: Arc<dyn Backend>,
    state: Mutex<State>,
    /// Serializes the listings of concurrent reconciliations.
    reconcile_lock: Mutex<()>,
    /// Every directory has been reconciled since startup, and every later change was recorded.
    ready: AtomicBool,
}

impl Inventory {
    pub(crate) fn new(backend: Arc<dyn Backend>) -> Self {
        Inventory { backend, state: Mutex::default(), reconcile_lock: Mutex::default(), ready: AtomicBool::new(false) }
    }

    /// Opens the cache, or logs why it cannot be used. Blocks.
    pub(crate) fn open(&self, config: &Config) {
        match Cache::open(config) {
            Ok((cache, contents)) => {
                tracing::debug!(preserved = contents == Contents::Preserved, "inventory cache opened");
                self.state.lock().cache = Some(cache);
            }
            Err(error) => {
                tracing::warn!(
                    code = "inventory_cache_unusable",
                    %error,
                    "cannot open the inventory cache; falling back to directory listings"
                );
            }
        }
    }

    /// Flushes the cache for the next start. Blocks.
    pub(crate) fn close(&self) {
        self.ready.store(false, Ordering::Release);
        let cache = self.state.lock().cache.take();
        if let Some(cache) = cache
            && let Err(error) = cache.close()
        {
            tracing::warn!(
                code = "inventory_cache_close_failed",
                %error,
                "failed to close the inventory cache; it will be rebuilt at the next start"
            );
        }
    }

    /// Whether queries use the cache.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    /// Records a committed replica. A cache error disables the cache instead of failing the call. Blocks.
    pub(crate) fn insert(&self, digest: Digest, copy: ReplicaId, size: u64) {
        self.update(digest, copy, Some(size));
    }

    /// Records a deleted replica. Blocks.
    pub(crate) fn remove(&self, digest: Digest, copy: ReplicaId) {
        self.update(digest, copy, None);
    }

    /// `size` is None for a deletion.
    fn update(&self, digest: Digest, copy: ReplicaId, size: Option<u64>) {
        let key = rows::key(&digest, copy);
        let mut state = self.state.lock();
        let State { cache, builder, .. } = &mut *state;
        let updated = cache.as_ref().map(|cache| {
            let mut builder = builder.as_mut().filter(|builder| builder.covers(&digest));
            let before = if builder.is_some() { rows::contains_digest(cache, &digest)? } else { false };
            size.map_or_else(|| cache.delete(&key), |size| cache.put(&key, &rows::value(size)))?;
            if let Some(builder) = &mut builder {
                let after = size.is_some() || rows::contains_digest(cache, &digest)?;
                if before != after {
                    builder.sketch.update(element(&digest), after);
                }
            }
            Ok(())
        });
        if let Some(changed) = &mut state.changed {
            changed.insert(key);
        }
        if let Some(Err(error)) = updated {
            self.disable(&mut state, &error);
        }
    }

    /// After one error, the cache stays disabled until a restart.
    fn disable(&self, state: &mut State, error: &kv::cache::Error) {
        self.ready.store(false, Ordering::Release);
        (state.cache, state.builder) = (None, None);
        tracing::warn!(
            code = "inventory_cache_failed",
            %error,
            "inventory cache failed; falling back to directory listings"
        );
    }

    /// Finds the directories to reconcile. Blocks.
    pub(crate) fn start_reconciliation(&self) -> io::Result<Reconciliation> {
        let has_cache = self.state.lock().cache.is_some();
        let mut batches = VecDeque::new();
        for algorithm in ALGORITHMS {
            let listed = self.backend.prefixes(algorithm)?;
            // A prefix that was created after this listing has rows in the cache.
            let prefixes: Vec<u16> = match listed.zip(self.cached_prefixes(algorithm)) {
                Some((listed, cached)) => listed.union(&cached).copied().collect(),
                None => (0..PREFIXES).collect(),
            };
            batches.extend(prefixes.chunks(self.backend.list_concurrency()).map(|batch| (algorithm, batch.to_vec())));
        }
        Ok(Reconciliation { batches, has_cache, corrected: 0, is_finished: false })
    }

    /// Does one step of a reconciliation. Blocks. Checks `stop` after each directory, or each batch of bucket prefixes.
    pub(crate) fn reconcile(
        &self,
        progress: &mut Reconciliation,
        stop: &dyn Fn() -> bool,
        pinned: IsPinned<'_>,
    ) -> io::Result<()> {
        let mut listed = 0;
        while let Some((algorithm, batch)) = progress.batches.front() {
            if listed >= STEP_ITEMS || stop() {
                return Ok(());
            }
            let (files, corrected) = self.reconcile_directories(*algorithm, batch, pinned)?;
            listed += files;
            progress.corrected += corrected;
            progress.batches.pop_front();
        }
        if !progress.has_cache {
            progress.is_finished = true;
            return Ok(());
        }
        if self.state.lock().cache.is_some() {
            self.ready.store(true, Ordering::Release);
        }
        progress.is_finished = (0..STEP_ITEMS / PAGE).any(|_| self.extend_sketch());
        Ok(())
    }

    /// The prefixes under which the cache has rows. None if the cache is unavailable.
    fn cached_prefixes(&self, algorithm: Algorithm) -> Option<BTreeSet<u16>> {
        let mut prefixes = BTreeSet::new();
        let mut first = 0;
        while first < PREFIXES {
            let next = rows::next_prefix(self.state.lock().cache.as_ref()?, algorithm, first).ok()?;
            let Some(prefix) = next else { break };
            prefixes.insert(prefix);
            first = prefix + 1;
        }
        Some(prefixes)
    }

    /// Adds one page to the sketch. Returns true if there is nothing more to add. Blocks.
    fn extend_sketch(&self) -> bool {
        let mut state = self.state.lock();
        let State { cache: Some(cache), builder, .. } = &mut *state else { return true };
        let empty = || SketchBuilder { sketch: Sketch::new(SKETCH_CELLS), last: None, is_complete: false };
        let progress = builder.get_or_insert_with(empty);
        if progress.is_complete {
            return true;
        }
        let after = progress.last.map(|last| (last, ReplicaId([0xff; 16])));
        match rows::page(cache, after, PAGE) {
            Ok(page) => {
                for (digest, ..) in &page {
                    if progress.last != Some(*digest) {
                        progress.sketch.update(element(digest), true);
                    }
                    progress.last = Some(*digest);
                }
                progress.is_complete = page.len() < PAGE;
                progress.is_complete
            }
            Err(error) => {
                self.disable(&mut state, &error);
                true
            }
        }
    }

    /// The current sketch, or None while it is being built.
    pub(crate) fn sketch(&self) -> Option<Sketch> {
        let state = self.state.lock();
        state.builder.as_ref().filter(|builder| builder.is_complete).map(|builder| builder.sketch.clone())
    }

    /// Returns the number of files, and the number of corrections.
    fn reconcile_directories(
        &self,
        algorithm: Algorithm,
        prefixes: &[u16],
        pinned: IsPinned<'_>,
    ) -> io::Result<(usize, u64)> {
        let _guard = self.reconcile_lock.lock();
        self.state.lock().changed = Some(BTreeSet::new());
        let found = self.backend.list_each(algorithm, prefixes, pinned);
        let mut state = self.state.lock();
        let changed = state.changed.take().unwrap_or_default();
        let found = found?;
        let files: usize = found.iter().map(Vec::len).sum();
        let Some(cache) = state.cache.as_ref() else { return Ok((files, 0)) };
        let correct =
            |(prefix, found): (&u16, Vec<ReplicaEntry>)| rows::reconcile(cache, algorithm, *prefix, &found, &changed);
        match prefixes.iter().zip(found).map(correct).sum::<Result<u64, _>>() {
            Ok(corrected) => {
                if corrected > 0 {
                    // The sketch does not include the corrections, so rebuild it.
                    state.builder = None;
                }
                Ok((files, corrected))
            }
            Err(error) => {
                self.disable(&mut state, &error);
                Ok((files, 0))
            }
        }
    }

    /// Returns the given replicas that the cache lacks or lists with another size. Blocks.
    pub(crate) fn filter_missing(&self, mut replicas: Vec<ReplicaEntry>) -> Vec<ReplicaEntry> {
        if self.is_ready()
            && let Some(cache) = &self.state.lock().cache
        {
            replicas.retain(|(digest, copy, size)| !rows::contains_replica(cache, digest, *copy, *size));
        }
        replicas
    }

    /// At most `limit` replicas after `last`, in key order. Blocks.
    pub(crate) fn page(&self, last: Option<(Digest, ReplicaId)>, limit: usize) -> io::Result<Vec<ReplicaEntry>> {
        if self.is_ready() {
            let mut state = self.state.lock();
            if let Some(cache) = state.cache.as_ref() {
                match rows::page(cache, last, limit) {
                    Ok(page) => return Ok(page),
                    Err(error) => self.disable(&mut state, &error),
                }
            }
        }
        walk(&*self.backend, last, limit)
    }
}

/// Lists a page directly from storage, while the cache is unavailable. Blocks.
fn walk(backend: &dyn Backend, last: Option<(Digest, ReplicaId)>, limit: usize) -> io::Result<Vec<ReplicaEntry>> {
    let mut page = Vec::new();
    for algorithm in ALGORITHMS {
        let first = match last {
            Some((digest, _)) if digest.algorithm() > algorithm => continue,
            Some((digest, _)) if digest.algorithm() == algorithm => prefix_number(&digest),
            _ => 0,
        };
        let non_empty = backend.prefixes(algorithm)?;
        let has_any = |prefix: &u16| non_empty.as_ref().is_none_or(|non_empty| non_empty.contains(prefix));
        for prefix in (first..PREFIXES).filter(has_any) {
            let found = backend.list(algorithm, prefix, None)?;
            page.extend(found.into_iter().filter(|(digest, copy, _)| Some((*digest, *copy)) > last));
            if page.len() >= limit {
                page.truncate(limit);
                return Ok(page);
            }
        }
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;
    use crate::disk::format::format;
    use crate::disk::{Layout, LocalBackend};

    fn digest(last: u8) -> Digest {
        let mut raw = [0; 32];
        raw[31] = last;
        Digest::Sha256(raw)
    }

    /// Reconciles a store that is small enough for one step. Returns the number of corrections.
    fn reconcile(inventory: &Inventory, pinned: IsPinned<'_>) -> u64 {
        let mut progress = inventory.start_reconciliation().unwrap();
        inventory.reconcile(&mut progress, &|| false, pinned).unwrap();
        assert!(progress.is_finished);
        progress.corrected
    }

    #[test]
    fn large_store_is_reconciled_in_bounded_steps() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("blobs");
        format(&root, domain::ClusterId([7; 16]), false).unwrap();
        let layout = Layout::new(&root);
        // Five directories of 250 files.
        for prefix in 0..5 {
            layout.make_prefix(&Digest::Sha256([prefix; 32])).unwrap();
            for number in 0..250 {
                let mut raw = [prefix; 32];
                raw[2] = number;
                fs::write(layout.blob(&Digest::Sha256(raw), ReplicaId([1; 16])), b"").unwrap();
            }
        }
        let inventory = Inventory::new(Arc::new(LocalBackend::new(&layout).unwrap()));
        inventory.open(&Config { directory: directory.path().join("index"), cache_bytes: 1 << 20 });
        let mut progress = inventory.start_reconciliation().unwrap();
        let mut step = || {
            inventory.reconcile(&mut progress, &|| false, &|_, _| false).unwrap();
            (progress.corrected, inventory.is_ready(), progress.is_finished)
        };
        assert_eq!([step(), step(), step()], [(1_000, false, false), (1_250, true, false), (1_250, true, true)]);
        assert!(inventory.sketch().is_some());
        inventory.close();
    }

    #[test]
    fn reconciliation_that_began_without_the_cache_does_not_enable_it() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("blobs");
        format(&root, domain::ClusterId([7; 16]), false).unwrap();
        let layout = Layout::new(&root);
        layout.make_prefix(&digest(1)).unwrap();
        fs::write(layout.blob(&digest(1), ReplicaId([1; 16])), b"1234").unwrap();
        let inventory = Inventory::new(Arc::new(LocalBackend::new(&layout).unwrap()));
        let mut early = inventory.start_reconciliation().unwrap();
        let has_listed = std::cell::Cell::new(false);
        inventory.reconcile(&mut early, &|| has_listed.replace(true), &|_, _| false).unwrap();

        inventory.open(&Config { directory: directory.path().join("index"), cache_bytes: 1 << 20 });
        inventory.reconcile(&mut early, &|| false, &|_, _| false).unwrap();
        assert!(early.is_finished && !inventory.is_ready());
        assert_eq!(inventory.page(None, 10).unwrap().len(), 1);
        inventory.close();
    }

    #[test]
    fn writes_proceed_during_directory_listing() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("blobs");
        format(&root, domain::ClusterId([7; 16]), false).unwrap();
        let layout = Layout::new(&root);
        let copy = ReplicaId([1; 16]);
        let (kept, removed, added, orphan) = (digest(1), digest(2), digest(3), digest(4));
        layout.make_prefix(&kept).unwrap();
        for blob in [kept, removed] {
            fs::write(layout.blob(&blob, copy), b"1234").unwrap();
        }
        // Orphaned chunk hashes make the listing call the pin check after it has read the directory.
        fs::write(layout.chunk_hashes(&orphan, copy), b"").unwrap();
        let inventory = Arc::new(Inventory::new(Arc::new(LocalBackend::new(&layout).unwrap())));
        inventory.open(&Config { directory: directory.path().join("index"), cache_bytes: 1 << 20 });
        let during = |_: Digest, _: ReplicaId| {
            let (inventory, layout) = (Arc::clone(&inventory), layout.clone());
            let (done, finished) = mpsc::channel();
            std::thread::spawn(move || {
                fs::write(layout.blob(&added, copy), b"12").unwrap();
                inventory.insert(added, copy, 2);
                fs::remove_file(layout.blob(&removed, copy)).unwrap();
                inventory.remove(removed, copy);
                done.send(()).unwrap();
            });
            finished.recv_timeout(Duration::from_secs(10)).expect("writers do not wait for a listing");
            false
        };
        reconcile(&inventory, &during);
        assert!(inventory.is_ready());
        let mut expected = Sketch::new(SKETCH_CELLS);
        [kept, added].iter().for_each(|digest| expected.update(element(digest), true));
        assert_eq!(inventory.sketch(), Some(expected.clone()));
        let twin = ReplicaId([2; 16]);
        inventory.insert(kept, twin, 4);
        inventory.remove(kept, copy);
        assert_eq!(inventory.sketch(), Some(expected.clone()), "the digest still has a replica");
        inventory.remove(kept, twin);
        expected.update(element(&kept), false);
        assert_eq!(inventory.sketch(), Some(expected));
        inventory.insert(kept, copy, 4);
        assert_eq!(inventory.page(None, 10).unwrap(), [(kept, copy, 4), (added, copy, 2)]);
        assert_eq!(reconcile(&inventory, &|_, _| false), 0, "the first reconciliation left nothing to correct");
        inventory.close();
    }
}

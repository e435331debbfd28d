//! Caches successful manifest and blob lookups, and the images that pass the pull gate, because a rollout repeats the
//! same few.
//!
//! The cache belongs to one commit of the state, so it gives the same answer as the view's rows and needs no
//! invalidation.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use domain::{Digest, Reference, ReplicaId, RepositoryName, StoreId};
use parking_lot::Mutex;
use state::rows;
use state::view::{Error, View};

/// For each kind of lookup. Further results are not cached until the next commit.
const ENTRIES_MAX: usize = 1024;

/// What a response needs from a manifest's row.
#[derive(Clone)]
pub(crate) struct ManifestHead {
    pub(crate) digest: Digest,
    pub(crate) media_type: String,
    pub(crate) size: u64,
    /// A pull gate covers the repository, or the manifest is blocked.
    pub(crate) is_gated: bool,
}

/// A blob's row, and its replica in the local store.
type ReusableBlob = (rows::Blob, Option<ReplicaId>);
type Entries<K, V> = Mutex<HashMap<K, V>>;

#[derive(Default)]
struct LookupCache {
    manifests: Entries<(RepositoryName, Reference), ManifestHead>,
    has_pull_gate: Entries<RepositoryName, bool>,
    blobs: Entries<(RepositoryName, Digest, StoreId), ReusableBlob>,
    has_blocks: Entries<(), bool>,
    may_block_blob: Entries<(RepositoryName, Digest), bool>,
    passed: Mutex<HashSet<(RepositoryName, Digest)>>,
}

/// True if a pull gate covers the repository. Finding out takes two reads for each prefix of its name.
pub(crate) fn has_pull_gate(view: &View, repository: &RepositoryName) -> Result<bool, Error> {
    let entries = view.commit_cache::<LookupCache>().map(|cache| &cache.has_pull_gate);
    let read = || Ok(Some(view.gates_of(repository)?.iter().any(|(_, row)| row.gate.pulls)));
    Ok(get_or_read(entries, repository.clone(), read)? == Some(true))
}

/// See [`View::may_block_blob`].
pub(crate) fn may_block_blob(view: &View, repository: &RepositoryName, digest: Digest) -> Result<bool, Error> {
    let cache = view.commit_cache::<LookupCache>();
    if get_or_read(cache.map(|cache| &cache.has_blocks), (), || view.has_blocks().map(Some))? != Some(true) {
        return Ok(false);
    }
    let read = || view.may_block_blob(repository, &digest).map(Some);
    Ok(get_or_read(cache.map(|cache| &cache.may_block_blob), (repository.clone(), digest), read)? == Some(true))
}

pub(crate) fn has_passed(view: &View, repository: &RepositoryName, digest: Digest) -> bool {
    let key = (repository.clone(), digest);
    view.commit_cache::<LookupCache>().is_some_and(|cache| cache.passed.lock().contains(&key))
}

/// Records that no pull gate has a cause against the image in `view`.
pub fn mark_passed(view: &View, repository: &RepositoryName, digest: Digest) {
    let Some(cache) = view.commit_cache::<LookupCache>() else { return };
    let mut passed = cache.passed.lock();
    if passed.len() < ENTRIES_MAX {
        passed.insert((repository.clone(), digest));
    }
}

/// `read` must depend on nothing but `view` and `key`.
pub(crate) fn manifest(
    view: &View,
    key: (RepositoryName, Reference),
    read: impl FnOnce() -> Result<Option<ManifestHead>, Error>,
) -> Result<Option<ManifestHead>, Error> {
    get_or_read(view.commit_cache::<LookupCache>().map(|cache| &cache.manifests), key, read)
}

/// `read` must depend on nothing but `view` and `key`.
pub(crate) fn blob(
    view: &View,
    key: (RepositoryName, Digest, StoreId),
    read: impl FnOnce() -> Result<Option<ReusableBlob>, Error>,
) -> Result<Option<ReusableBlob>, Error> {
    get_or_read(view.commit_cache::<LookupCache>().map(|cache| &cache.blobs), key, read)
}

fn get_or_read<K: Eq + Hash, V: Clone>(
    entries: Option<&Entries<K, V>>,
    key: K,
    read: impl FnOnce() -> Result<Option<V>, Error>,
) -> Result<Option<V>, Error> {
    let Some(entries) = entries else { return read() };
    let cached = entries.lock().get(&key).cloned();
    if cached.is_some() {
        return Ok(cached);
    }
    let Some(value) = read()? else { return Ok(None) };
    let mut entries = entries.lock();
    if entries.len() < ENTRIES_MAX {
        entries.insert(key, value.clone());
    }
    Ok(Some(value))
}

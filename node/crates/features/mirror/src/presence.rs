//! Remembers what the running work has found at the target, so that it asks for each manifest and blob once.
//!
//! Others can change the target, so the worker clears this whenever it begins new work.

use std::collections::{HashMap, HashSet};

use domain::{Digest, RepositoryName};
use parking_lot::Mutex;

/// About 10 MB.
const ENTRIES_MAX: usize = 100_000;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Object {
    Manifest(Digest),
    Blob(Digest),
}

#[derive(Default)]
struct Entries {
    /// By their names at the target.
    repositories: HashMap<RepositoryName, HashSet<Object>>,
    insertions: usize,
}

#[derive(Default)]
pub(crate) struct Presence(Mutex<Entries>);

impl Presence {
    pub(crate) fn contains(&self, repository: &RepositoryName, object: Object) -> bool {
        self.0.lock().repositories.get(repository).is_some_and(|objects| objects.contains(&object))
    }

    pub(crate) fn record(&self, repository: &RepositoryName, object: Object, is_present: bool) {
        let mut entries = self.0.lock();
        if entries.insertions >= ENTRIES_MAX {
            *entries = Entries::default();
        }
        let objects = entries.repositories.entry(repository.clone()).or_default();
        if is_present {
            objects.insert(object);
        } else {
            objects.remove(&object);
        }
        entries.insertions += 1;
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = Entries::default();
    }
}

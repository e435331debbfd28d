//! Records which repositories, manifests, blob entries and tags have changed, so that a node-local index can follow the
//! state.
//!
//! The writer records a batch before it commits it. The reader takes a view first and the keys second, so it gets every
//! key whose change the view contains.

use domain::{Digest, Revision};

use super::batch::Batch;
use super::space::Space;

/// Repositories come first, so a reader meets a repository before its content.
pub(crate) const CONTENT_SPACES: [Space; 4] = [Space::Repositories, Space::Manifests, Space::BlobEntries, Space::Tags];

/// A reader that falls further behind must start again.
const KEYS_MAX: usize = 100_000;

/// The key of a changed row. `View::content` reads it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentKey(pub(crate) Vec<u8>);

impl ContentKey {
    /// The blob, if this is the key of a replica. `View::content` cannot read such a key.
    pub fn replicated_blob(&self) -> Option<Digest> {
        let rest = self.0.strip_prefix(&[Space::Holders as u8])?;
        Digest::split_key(rest).ok().map(|(digest, _)| digest)
    }
}

/// The changes that the single reader has not taken yet.
#[derive(Debug, Default)]
pub struct Journal {
    has_reader: bool,
    has_replicas: bool,
    changes: Vec<(Revision, ContentKey)>,
}

impl Journal {
    /// A journal that also records added and removed replicas.
    pub fn with_replicas() -> Journal {
        Journal { has_replicas: true, ..Journal::default() }
    }

    /// Records a batch that ends at `revision`. Without a reader, only the latest batch is kept, because a new reader's
    /// first view may precede its commit.
    pub fn record(&mut self, revision: Revision, batch: &Batch) {
        if !self.has_reader || self.changes.len() > KEYS_MAX {
            *self = Journal { has_replicas: self.has_replicas, ..Journal::default() };
        }
        let spaces = CONTENT_SPACES.iter().chain(self.has_replicas.then_some(&Space::Holders));
        let is_content = |key: &&Vec<u8>| spaces.clone().any(|space| key.first() == Some(&(*space as u8)));
        self.changes.extend(batch.changed_keys().filter(is_content).map(|key| (revision, ContentKey(key.clone()))));
    }

    /// Call this before taking the view that the index is built from.
    pub fn subscribe(&mut self) {
        self.has_reader = true;
    }

    /// Call this when the index is dropped or the state is replaced.
    pub fn unsubscribe(&mut self) {
        self.has_reader = false;
    }

    /// Removes and returns the keys that changed up to `revision`. Returns `None` if some may have been missed.
    pub fn take(&mut self, revision: Revision) -> Option<Vec<ContentKey>> {
        let visible = self.changes.partition_point(|(changed, _)| *changed <= revision);
        self.has_reader.then(|| self.changes.drain(..visible).map(|(_, key)| key).collect())
    }
}

#[cfg(test)]
mod tests {
    use kv::database::Database;

    use super::*;
    use crate::table::TABLE;
    use crate::table::cluster::Marker;
    use crate::table::space::root;

    fn record(journal: &mut Journal, revision: u64, space: Space) {
        let database = Database::in_memory(&[TABLE]).unwrap();
        let mut batch = Batch::begin(&database).unwrap();
        batch.put(root(space), &Marker).unwrap();
        journal.record(Revision(revision), &batch);
    }

    #[test]
    fn new_reader_gets_the_batch_that_its_first_view_missed() {
        let mut journal = Journal::default();
        record(&mut journal, 1, Space::BlobEntries);
        record(&mut journal, 2, Space::Tags);
        journal.subscribe();
        record(&mut journal, 3, Space::Blobs);
        assert_eq!(journal.take(Revision(1)), Some(vec![]));
        assert_eq!(journal.take(Revision(3)), Some(vec![ContentKey(root(Space::Tags))]));
    }

    #[test]
    fn overflow_is_reported_to_the_reader() {
        let changes = vec![(Revision(1), ContentKey(vec![])); KEYS_MAX + 1];
        let mut journal = Journal { has_reader: true, has_replicas: false, changes };
        record(&mut journal, 2, Space::Tags);
        assert_eq!((journal.take(Revision(2)), journal.changes.len()), (None, 1));
    }
}

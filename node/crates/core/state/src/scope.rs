//! Decides which log entries a read must wait for.
//!
//! A node with a read lease may answer while its log holds entries that it has not applied, provided that none of them
//! can change the answer. A [`WriteScope`] lists what a command may change, and a [`ReadScope`] lists what an answer
//! depends on. Both are sets of hashed keys, so a collision only causes a needless wait. Keys are never stored or sent.

mod read;
mod write;

use std::hash::{DefaultHasher, Hash, Hasher as _};

use domain::{Digest, RepositoryName};

pub use self::read::{ReadScope, ReadTarget};
pub use self::write::WriteScope;

/// A kind of change. Additions and removals have separate keys, because only a removal can change "found" and only an
/// addition can change "not found".
#[derive(Clone, Copy, Hash)]
enum Key<'a> {
    /// Any repository is created or deleted.
    Catalog,
    /// Cluster time advances.
    Time,
    /// The repository is created by its first blob.
    FirstBlob(&'a RepositoryName),
    /// The repository's tags, manifests, referrers, description or verdicts change, or it is deleted.
    Manifests(&'a RepositoryName),
    /// Blob entries change that the command does not name.
    AnyBlobEntry(&'a RepositoryName),
    /// An entry is created, gains a reference or restarts its grace period.
    BlobEntryAdded(&'a RepositoryName, &'a Digest),
    BlobEntryRemoved(&'a RepositoryName, &'a Digest),
    ReplicaAdded(&'a Digest),
    /// A replica is lost that may be the last. Placement never releases the last one.
    ReplicaLost(&'a Digest),
}

impl Key<'_> {
    fn to_hash(self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

fn hash_keys<'a>(keys: impl IntoIterator<Item = Key<'a>>) -> Vec<u64> {
    keys.into_iter().map(Key::to_hash).collect()
}

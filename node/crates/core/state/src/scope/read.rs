//! What the answer of each read depends on.
//!
//! That varies with the state. For example, a new layer changes a tag lookup only if it creates the repository, which
//! turns `NAME_UNKNOWN` into `MANIFEST_UNKNOWN`. A reader therefore starts with [`ReadTarget::initial_scope`], and
//! takes a new view for as long as [`ReadTarget::widen`] adds to the scope.

use domain::{Digest, RepositoryName, StoreId};

use super::{Key, hash_keys};
use crate::view::{Error, View};

/// The changes that a view must include. Every scope includes policies, permissions and cluster membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadScope(Option<Vec<u64>>);

impl ReadScope {
    /// Conflicts with every command.
    pub fn everything() -> Self {
        ReadScope(None)
    }

    /// Covers a repository's existence, tags, manifests and referrers in any state.
    pub fn manifests(repository: &RepositoryName) -> Self {
        ReadScope::new([Key::Manifests(repository), Key::FirstBlob(repository)])
    }

    fn new<'a>(keys: impl IntoIterator<Item = Key<'a>>) -> Self {
        ReadScope(Some(hash_keys(keys)))
    }

    /// `None` means everything.
    pub fn keys(&self) -> Option<&[u64]> {
        self.0.as_deref()
    }
}

/// What a read looks at. Other rows of its view may be out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadTarget<'a> {
    Everything,
    /// Accounts, permissions, policies, and which nodes and stores exist.
    Settings,
    /// The names of all repositories.
    Catalog,
    /// A repository's existence, tags, manifests, referrers and description, and the verdicts on its pulls. It does not
    /// wait for the tick that ends an override or a grace period.
    Manifests(&'a RepositoryName),
    /// Whether a repository has a blob. If so, also its size and root, how long the entry has been unreferenced, and
    /// whether any replica exists.
    Blob(&'a RepositoryName, &'a Digest),
    /// Whether a repository has a blob. If so, also its size and root, and where to fetch it unless this store has it.
    BlobData(&'a RepositoryName, &'a Digest, StoreId),
}

impl<'a> ReadTarget<'a> {
    /// The part of the scope that is needed in every state.
    pub fn initial_scope(self) -> ReadScope {
        match self {
            ReadTarget::Everything => ReadScope::everything(),
            ReadTarget::Settings => ReadScope::new([]),
            ReadTarget::Catalog => ReadScope::new([Key::Catalog]),
            ReadTarget::Manifests(repository) => ReadScope::new([Key::Manifests(repository)]),
            ReadTarget::Blob(repository, digest) | ReadTarget::BlobData(repository, digest, _) => ReadScope::new([
                Key::AnyBlobEntry(repository),
                Key::BlobEntryRemoved(repository, digest),
                Key::ReplicaLost(digest),
            ]),
        }
    }

    /// Adds what the answer in `view` also depends on. Returns true if the scope grew: at most three times.
    pub fn widen(self, scope: &mut ReadScope, view: &View) -> Result<bool, Error> {
        let Some(keys) = &mut scope.0 else { return Ok(false) };
        let mut missing = hash_keys(self.additional_keys(view)?);
        missing.retain(|key| !keys.contains(key));
        keys.extend(&missing);
        Ok(!missing.is_empty())
    }

    fn additional_keys(self, view: &View) -> Result<Vec<Key<'a>>, Error> {
        let mut keys = Vec::new();
        match self {
            ReadTarget::Everything | ReadTarget::Settings | ReadTarget::Catalog => {}
            ReadTarget::Manifests(repository) => {
                if view.repository(repository)?.is_none() {
                    keys.push(Key::FirstBlob(repository));
                }
            }
            ReadTarget::Blob(repository, digest) => {
                let Some(entry) = view.blob_entry(repository, digest)?.filter(|entry| entry.present) else {
                    return Ok(vec![Key::BlobEntryAdded(repository, digest)]);
                };
                if entry.unreferenced_since_ms.is_some() {
                    keys.extend([Key::Time, Key::BlobEntryAdded(repository, digest)]);
                }
                if !view.has_holders(digest)? {
                    keys.push(Key::ReplicaAdded(digest));
                }
            }
            ReadTarget::BlobData(repository, digest, store) => {
                if !view.contains_blob(repository, digest)? {
                    keys.push(Key::BlobEntryAdded(repository, digest));
                } else if view.replica_in(digest, store)?.is_none() {
                    keys.push(Key::ReplicaAdded(digest));
                }
            }
        }
        Ok(keys)
    }
}

//! Finds the repositories and the manifests that use a digest.

use domain::{Digest, RepositoryName};

use super::{Error, View};
use crate::table::blocks::is_index;
use crate::table::content::ChildKind;
use crate::table::digest_index;
use crate::table::read::ReadState as _;
use crate::table::space::{self, Space};

impl View {
    /// The repositories in which a live manifest has this digest or references it, sorted by name.
    pub fn repositories_with(&self, digest: &Digest) -> Result<Vec<RepositoryName>, Error> {
        Ok(digest_index::repositories_with(&self.rows, digest)?)
    }

    /// The live manifests that have this config or layer, sorted. A common layer has many, so use `spawn_blocking`.
    pub fn manifests_with(&self, blob: &Digest) -> Result<Vec<(RepositoryName, Digest)>, Error> {
        let mut found = Vec::new();
        for repository in self.repositories_with(blob)? {
            found.extend(self.users_of(&repository, blob)?.into_iter().map(|digest| (repository.clone(), digest)));
        }
        Ok(found)
    }

    /// Like [`View::manifests_with`], in one repository.
    pub(super) fn users_of(&self, repository: &RepositoryName, blob: &Digest) -> Result<Vec<Digest>, Error> {
        let mut users = Vec::new();
        let parents = space::parents_prefix(repository, blob);
        for (parent, kind) in self.rows.list::<Digest, ChildKind>(&parents, None, usize::MAX)? {
            let is_entry =
                kind.manifest || kind.missing && self.manifest(repository, &parent)?.is_some_and(|row| is_index(&row));
            users.extend((!is_entry).then_some(parent));
        }
        Ok(users)
    }

    /// True while the content from before an upgrade is being indexed.
    pub fn is_indexing_digests(&self) -> Result<bool, Error> {
        Ok(self.rows.has_rows(Space::DigestIndexCursor)?)
    }
}

/// The index lists nothing but used digests, and all of them once it is complete.
#[cfg(any(test, feature = "simulated"))]
#[allow(clippy::unwrap_used, reason = "the checker panics on the first violated invariant")]
pub(super) fn check_invariants(rows: &kv::database::Snapshot) {
    use std::collections::BTreeSet;

    let keys = |space| rows.keys::<(RepositoryName, Digest)>(&space::root(space), None, usize::MAX).unwrap();
    let used = [keys(Space::Manifests), keys(Space::Children)].concat();
    let used = BTreeSet::from_iter(used.into_iter().map(|(repository, digest)| (digest, repository)));
    let indexed = rows.keys::<(Digest, RepositoryName)>(&space::root(Space::DigestIndex), None, usize::MAX).unwrap();
    let indexed = BTreeSet::from_iter(indexed);
    assert!(indexed.is_subset(&used), "the index lists a digest that is not used");
    assert!(indexed == used || !digest_index::is_complete(rows).unwrap(), "the index lacks a digest");
}

//! The index from a digest to the repositories that use it (format level 21 and later). Within a repository,
//! `Space::Children` leads from a blob to its manifests.

use domain::{Digest, RepositoryName};

use super::Error;
use super::read::ReadState;
use super::space::{self, KeyBuilder, Space};
use crate::codec::impl_row;
use crate::level::SAFE_DEFAULTS_LEVEL;

/// The last key of `Space::Manifests` or `Space::Children` that has been indexed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CursorRow(pub(crate) Vec<u8>);

impl_row!(CursorRow(_));

pub(crate) fn index_key(digest: &Digest, repository: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::DigestIndex).digest(digest).repository(repository).build()
}

/// True if a live manifest of the repository has this digest, or references it.
pub(crate) fn is_used(state: &impl ReadState, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    Ok(state.contains_key(&space::manifest(repository, digest))?
        || state.contains_prefix(&space::parents_prefix(repository, digest))?)
}

pub(crate) fn is_complete(state: &impl ReadState) -> Result<bool, Error> {
    Ok(state.is_level_active(SAFE_DEFAULTS_LEVEL)? && !state.has_rows(Space::DigestIndexCursor)?)
}

/// The repositories for which [`is_used`] is true, sorted. Until the index is complete, this asks each repository.
pub(crate) fn repositories_with(state: &impl ReadState, digest: &Digest) -> Result<Vec<RepositoryName>, Error> {
    if is_complete(state)? {
        return state.keys(&KeyBuilder::new(Space::DigestIndex).digest(digest).build(), None, usize::MAX);
    }
    let mut found = Vec::new();
    for repository in state.keys(&space::root(Space::Repositories), None, usize::MAX)? {
        if is_used(state, &repository, digest)? {
            found.push(repository);
        }
    }
    Ok(found)
}

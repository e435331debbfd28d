//! Maintains the index from a digest to its repositories, and fills it after an upgrade (format level 21 and later).

use std::ops::Bound;

use domain::{Digest, RepositoryName};

use super::ApplyContext;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::digest_index::{CursorRow, index_key, is_used};
use crate::table::read::{Direction, ReadState as _, parse_key};
use crate::table::space::{self, Space};

// The keys of both spaces begin with a repository and a digest, and one range holds them.
const _: () = assert!(Space::Manifests as u8 + 1 == Space::Children as u8);
const _: () = assert!(Space::Children as u8 + 1 == Space::BlobEntries as u8);

impl ApplyContext<'_> {
    /// Call this after adding a manifest with this digest, or a reference to it.
    pub(super) fn index_digest(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let key = index_key(digest, repository);
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL || self.state.contains_key(&key)? {
            return Ok(());
        }
        self.state.put(key, &Marker)
    }

    /// Call this after removing one.
    pub(super) fn unindex_digest(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL || is_used(self.state, repository, digest)? {
            return Ok(());
        }
        self.state.delete(index_key(digest, repository))
    }

    pub(super) fn start_digest_index(&mut self) -> Result<(), Error> {
        self.index_page_after(&space::root(Space::Manifests))
    }

    pub(super) fn advance_digest_index(&mut self) -> Result<(), Error> {
        let cursor = self.state.row(&space::root(Space::DigestIndexCursor))?;
        cursor.map_or(Ok(()), |CursorRow(last)| self.index_page_after(&last))
    }

    fn index_page_after(&mut self, last: &[u8]) -> Result<(), Error> {
        let end = space::root(Space::BlobEntries);
        let limit = self.rules.command_rows_max;
        let page = self.state.entries(Bound::Excluded(last), Bound::Excluded(&end), Direction::Ascending, limit)?;
        for (key, _) in &page {
            let (repository, digest): (RepositoryName, Digest) = parse_key(key, 1)?;
            self.index_digest(&repository, &digest)?;
        }
        let cursor = page.get(limit - 1).map(|(key, _)| CursorRow(key.clone()));
        self.state.set(space::root(Space::DigestIndexCursor), cursor.as_ref())
    }
}

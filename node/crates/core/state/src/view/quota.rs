//! Explains what fills a byte quota, and reads the deleted blobs that it limits.

use std::ops::Bound;

use domain::{Digest, RepositoryName};
use kv::database::prefix_end;

use super::{Error, View};
use crate::access::covers;
use crate::apply::deleted_blobs;
use crate::outcome::QuotaCause;
use crate::table::TABLE;
use crate::table::read::{Direction, ReadState, parse_key};
use crate::table::space::{self, Space};
use crate::table::team::TeamTrash;

/// Bounds the work for one refusal.
const IDLE_ENTRIES_READ_MAX: usize = 2_000;

impl View {
    /// The size of the deleted blobs under a prefix that are still stored.
    pub fn deleted_bytes(&self, prefix: &str) -> Result<u64, Error> {
        Ok(TeamTrash::DeletedBytes.bytes_under(&self.rows, prefix)?)
    }

    /// The deleted blobs that may be collected before their grace period ends, oldest first. Collecting the first ones
    /// can spare the rest.
    pub fn surplus_blobs(&self, limit: usize) -> Result<Vec<Digest>, Error> {
        let mut surplus = Vec::new();
        if !deleted_blobs::exceed_any(&self.rows, &self.rows.all(Space::Quotas)?)? && !self.zones()?.has_strict() {
            return Ok(surplus);
        }
        let root = space::root(Space::IdleBlobs);
        for entry in self.rows.scan_prefix(TABLE, &root)? {
            let (_, digest): (u64, Digest) = parse_key(&entry?.0, root.len())?;
            if deleted_blobs::is_surplus(&self.rows, &digest)? {
                surplus.push(digest);
            }
            if surplus.len() >= limit {
                break;
            }
        }
        Ok(surplus)
    }

    /// Why `requested` bytes do not fit in the quota of a prefix. Gives the most common cause if a read fails.
    pub fn quota_cause(&self, prefix: &str, used: u64, requested: u64, allowed: u64) -> QuotaCause {
        let trash = self.team_trash_bytes(prefix).unwrap_or(0);
        let unreferenced = self.unreferenced_bytes(prefix).unwrap_or(0);
        if requested > allowed {
            QuotaCause::TooLarge
        } else if trash > 0 && used.saturating_sub(trash).saturating_add(requested) <= allowed {
            QuotaCause::Trash
        } else if unreferenced > used / 2 {
            QuotaCause::UnreferencedLayers
        } else {
            QuotaCause::Images
        }
    }

    /// The size of the most recent blobs under a prefix that count for its quota, and belong to no image.
    fn unreferenced_bytes(&self, prefix: &str) -> Result<u64, Error> {
        let root = space::root(Space::IdleBlobEntries);
        let end = prefix_end(&root);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        for (key, _) in self.rows.entries(Bound::Included(&root), end, Direction::Descending, IDLE_ENTRIES_READ_MAX)? {
            let (_, repository, digest): (u64, RepositoryName, Digest) = parse_key(&key, root.len())?;
            if covers(prefix, repository.as_str()) && self.contains_blob(&repository, &digest)? {
                bytes += self.blob(&digest)?.map_or(0, |blob| blob.size);
            }
        }
        Ok(bytes)
    }
}

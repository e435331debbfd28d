//! Which blobs a backup stores.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RegionId, RepositoryName};

use super::{Error, View};
use crate::rows::{Blob, BlobEntry};
use crate::table::TABLE;
use crate::table::read::{ReadState as _, decode, parse_key};
use crate::table::space::{self, Space};

const REPOSITORIES_EXAMINED_MAX: usize = 1_000;

/// The entries of a blob that a backup does not count.
#[derive(Default)]
struct Excluded<'a> {
    entries: u64,
    strict_prefixes: BTreeSet<&'a str>,
}

impl View {
    /// True if a repository that is no cache has a manifest. Many empty repositories count too.
    pub fn has_images_outside_caches(&self) -> Result<bool, Error> {
        let mut last: Option<String> = None;
        for _ in 0..REPOSITORIES_EXAMINED_MAX {
            let Some(name) = self.repositories(last.as_deref(), 1)?.pop() else { return Ok(false) };
            last = Some(match self.rows.active_cache_of(name.as_str())? {
                // This sorts after every name under the prefix.
                Some((prefix, _)) if prefix != name.as_str() => format!("{prefix}/~"),
                None if self.repository(&name)?.is_some_and(|row| row.manifests > 0) => return Ok(true),
                _ => name.to_string(),
            });
        }
        Ok(true)
    }

    /// Visits the blobs that a backup in `region` stores: those with an entry of any kind, unless all their entries are
    /// in caches, or in strict zones that exclude the region. Returns the prefixes of the zones whose blobs it has left
    /// out. This is slow, so use `spawn_blocking`.
    pub fn visit_blobs_to_back_up(
        &self,
        region: RegionId,
        visit: &mut dyn FnMut(Digest, Blob),
    ) -> Result<BTreeSet<String>, Error> {
        let zones = self.zones()?;
        let mut excluded: BTreeMap<Digest, Excluded<'_>> = BTreeMap::new();
        let mut caches: BTreeMap<RepositoryName, bool> = BTreeMap::new();
        for kind in [Space::BlobEntries, Space::TrashBlobEntries, Space::ScanBlobEntries] {
            for entry in self.rows.scan_prefix(TABLE, &space::root(kind))? {
                let (key, value) = entry?;
                let (repository, digest): (RepositoryName, Digest) = parse_key(&key, 1)?;
                let zone = zones.of(repository.as_str());
                let is_cache = match caches.get(&repository) {
                    Some(is_cache) => *is_cache,
                    None => self.rows.active_cache_of(repository.as_str())?.is_some(),
                };
                caches.insert(repository, is_cache);
                if (is_cache || !zone.permits(region))
                    && (kind != Space::BlobEntries || decode::<BlobEntry>(&key, &value)?.present)
                {
                    let blob = excluded.entry(digest).or_default();
                    blob.entries += 1;
                    blob.strict_prefixes.extend((!is_cache).then_some(zone.prefix.as_str()));
                }
            }
        }
        let mut left_out = BTreeSet::new();
        self.scan_blobs(|digest, blob| {
            let Excluded { entries, strict_prefixes } = excluded.remove(&digest).unwrap_or_default();
            if blob.references > entries {
                visit(digest, blob);
            } else {
                left_out.extend(strict_prefixes);
            }
        })?;
        Ok(left_out.into_iter().map(str::to_owned).collect())
    }
}

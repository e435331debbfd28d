//! Data residency: which regions may have a repository's blobs, and where the jobs that move them run.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use domain::{Digest, RegionId, RepositoryName};
use kv::database::prefix_end;

use super::{Error, View};
use crate::access::covers;
use crate::rows::{BlobEntry, Placement};
use crate::table::derived;
use crate::table::placement::BlobPlacementRow;
use crate::table::read::{Direction, ReadState, decode, parse_key};
use crate::table::space::{self, KeyBuilder, Space};
use crate::table::zones::{Zone, Zones};

/// Stands for a region that joins later. No placement lists it.
const FUTURE_REGION: RegionId = RegionId(u32::MAX);
/// The size of an empty compressed layer. Unrelated images share it, and the empty config.
const EMPTY_BLOB_BYTES_MAX: u64 = 32;
/// Pending deletions that are examined for each store.
const CONDEMNED_MAX: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub struct ReplicasOutside {
    /// The blobs that each region has yet to delete.
    pub pending: BTreeMap<RegionId, BTreeSet<Digest>>,
    /// The blobs that stay outside, because another repository places them there.
    pub shared: BTreeSet<Digest>,
    pub entries_read: usize,
}

/// The regions that may run an import, mirror or export of `zones`, best first. None means that the job waits.
///
/// These are the `available` regions inside the most strict zones, and among those inside the most placements. The
/// operator's `chosen` region comes first, even if it is down, unless strict residency lets another region do more.
pub fn job_regions(zones: &[&Zone], available: &[RegionId], chosen: Option<RegionId>) -> Vec<RegionId> {
    let permitted = |region| zones.iter().filter(|zone| zone.permits(region)).count();
    let placed = |region| zones.iter().filter(|zone| zone.placement.includes(region)).count();
    let score = |region| (permitted(region), placed(region));
    let does_more = |other, region| {
        permitted(other) > permitted(region) && zones.iter().all(|zone| zone.permits(other) || !zone.permits(region))
    };
    let chosen = chosen.filter(|region| zones.is_empty() || permitted(*region) > 0);
    let chosen = chosen.filter(|region| !available.iter().any(|other| does_more(*other, *region)));
    let inside = available.iter().copied().filter(|region| zones.is_empty() || placed(*region) > 0);
    let best = inside.clone().map(score).max();
    chosen.into_iter().chain(inside.filter(|region| Some(score(*region)) == best && Some(*region) != chosen)).collect()
}

impl View {
    /// Only the first call on a database reads rows.
    pub fn zones(&self) -> Result<Zones, Error> {
        Ok(Zones::clone(&*derived::read::<Zones>(&self.rows)?))
    }

    /// The `digests` that `region` must not have: every repository that contains one, also from its trash, is in a
    /// strict zone that excludes the region. A blob without entries is judged by its last placement.
    ///
    /// Only a blob that is placed like such a zone costs more than point reads: two seeks per repository of the zone.
    pub fn barred_blobs(&self, zones: &Zones, region: RegionId, digests: &[Digest]) -> Result<BTreeSet<Digest>, Error> {
        let moving = self.placement_move()?.map(|row| row.prefix);
        // For each blob, the entries that have not been found in an excluding zone.
        let mut other_entries = BTreeMap::new();
        for zone in zones.excluding(region) {
            let is_moving = moving.as_ref().is_some_and(|prefix| covers(prefix, &zone.prefix));
            let mut candidates = BTreeSet::new();
            for digest in digests {
                if (is_moving || self.is_placed_like(zone, region, digest)?)
                    && let Some(blob) = self.blob(digest)?
                {
                    other_entries.entry(*digest).or_insert(blob.references);
                    candidates.insert(*digest);
                }
            }
            if !candidates.is_empty() {
                self.visit_blob_entries(zones, zone, Some(&candidates), &mut |_, digest| {
                    other_entries
                        .entry(digest)
                        .and_modify(|blob_entries| *blob_entries = blob_entries.saturating_sub(1));
                    Ok(())
                })?;
            }
        }
        Ok(other_entries.into_iter().filter(|(_, blob_entries)| *blob_entries == 0).map(|(digest, _)| digest).collect())
    }

    /// True if an entry in `repository` would take the blob to no region that it is barred from.
    pub fn may_add_blob(&self, zones: &Zones, repository: &RepositoryName, digest: Digest) -> Result<bool, Error> {
        for region in self.resident_regions(repository.as_str())?.unwrap_or_else(|| [FUTURE_REGION].into()) {
            if !self.barred_blobs(zones, region, &[digest])?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Finds the replicas of strict zones in other regions. Reads all entries of those zones.
    pub fn replicas_outside(&self, zones: &Zones) -> Result<ReplicasOutside, Error> {
        let mut stores = Vec::new();
        for store in self.stores()? {
            stores.push((store.id, self.rows.region_of(store.member)?));
        }
        let mut found = ReplicasOutside::default();
        for zone in zones.strict() {
            let is_moving = self.placement_move()?.is_some_and(|row| covers(&row.prefix, &zone.prefix));
            self.visit_blob_entries(zones, zone, None, &mut |_, digest| {
                found.entries_read += 1;
                for (store, region) in stores.iter().filter(|(_, region)| !zone.permits(*region)) {
                    if self.replica_in(&digest, *store)?.is_none() {
                        continue;
                    }
                    if is_moving || !self.is_target_region(*region, &digest)? {
                        found.pending.entry(*region).or_default().insert(digest);
                    } else if self.blob(&digest)?.is_some_and(|blob| blob.size > EMPTY_BLOB_BYTES_MAX) {
                        found.shared.insert(digest);
                    }
                }
                Ok(())
            })?;
        }
        for (store, region) in stores {
            let condemned: Vec<_> = self.condemned(store, CONDEMNED_MAX)?.iter().map(|row| row.digest).collect();
            for digest in self.barred_blobs(zones, region, &condemned)? {
                found.pending.entry(region).or_default().insert(digest);
            }
        }
        Ok(found)
    }

    /// True if the blob's entries list all regions of the zone, and not `outside`.
    fn is_placed_like(&self, zone: &Zone, outside: RegionId, digest: &Digest) -> Result<bool, Error> {
        let Placement::Regions(listed) = &zone.placement else { return Ok(false) };
        let row: Option<BlobPlacementRow> = self.rows.row(&space::blob_placement(digest))?;
        let has_all = row.is_some_and(|row| listed.iter().all(|region| row.regions.contains_key(region)));
        Ok(has_all && !self.is_target_region(outside, digest)?)
    }

    /// Calls `visit` for each entry of any kind in a zone. With `only`, it seeks past the entries of other blobs.
    pub(super) fn visit_blob_entries(
        &self,
        zones: &Zones,
        zone: &Zone,
        only: Option<&BTreeSet<Digest>>,
        visit: &mut dyn FnMut(&RepositoryName, Digest) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for space in [Space::BlobEntries, Space::TrashBlobEntries, Space::ScanBlobEntries] {
            let mut cursor = KeyBuilder::new(space).raw(zone.prefix.as_bytes()).build();
            let end = prefix_end(&cursor);
            let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            while let Some((key, value)) =
                self.rows.entries(Bound::Included(&cursor), upper, Direction::Ascending, 1)?.pop()
            {
                let (repository, digest): (RepositoryName, Digest) = parse_key(&key, 1)?;
                let is_in_zone = zones.of(repository.as_str()).prefix == zone.prefix;
                let next = only.map_or(Some(&digest), |only| only.range(digest..).next()).filter(|_| is_in_zone);
                let in_repository = KeyBuilder::new(space).repository(&repository);
                cursor = match next {
                    None => in_repository.raw(&[u8::MAX]).build(),
                    Some(next) if *next != digest => in_repository.digest(next).build(),
                    Some(_) => {
                        if space != Space::BlobEntries || decode::<BlobEntry>(&key, &value)?.present {
                            visit(&repository, digest)?;
                        }
                        in_repository.digest(&digest).raw(&[0]).build()
                    }
                };
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(regions: &[u32], is_strict: bool) -> Zone {
        let placement = Placement::Regions(regions.iter().copied().map(RegionId).collect());
        Zone { placement, is_strict, ..Zone::default() }
    }

    fn regions(zones: &[&Zone], available: &[u32], chosen: Option<u32>) -> Vec<u32> {
        let available: Vec<_> = available.iter().copied().map(RegionId).collect();
        job_regions(zones, &available, chosen.map(RegionId)).iter().map(|region| region.0).collect()
    }

    #[test]
    fn job_fails_over_only_within_its_placement() {
        let placed = zone(&[1, 2], false);
        assert_eq!(regions(&[&placed], &[1, 2, 3], None), [1, 2]);
        assert_eq!(regions(&[&placed], &[2, 3], None), [2]);
        assert!(regions(&[&placed], &[3], None).is_empty());
        assert_eq!(regions(&[], &[2, 3], None), [2, 3]);
    }

    #[test]
    fn job_of_several_zones_runs_where_they_overlap_and_strict_ones_decide() {
        let placed = zone(&[2, 3], false);
        assert_eq!(regions(&[&Zone::default(), &zone(&[1, 2], false), &placed], &[1, 2, 3], None), [2]);
        assert_eq!(regions(&[&zone(&[1], true), &placed, &placed], &[1, 2, 3], None), [1]);
        assert_eq!(regions(&[&Zone::default(), &zone(&[1], true)], &[2, 3], None), [2, 3]);
    }

    #[test]
    fn chosen_region_yields_only_to_strict_residency() {
        let strict = zone(&[1], true);
        assert_eq!(regions(&[&zone(&[1], false)], &[1, 3], Some(3)), [3, 1]);
        assert_eq!(regions(&[&Zone::default(), &strict], &[1, 3], Some(3)), [1]);
        assert!(regions(&[&strict], &[3], Some(3)).is_empty());
        assert_eq!(regions(&[&strict, &strict, &zone(&[3], true)], &[1, 3], Some(3)), [3, 1]);
    }
}

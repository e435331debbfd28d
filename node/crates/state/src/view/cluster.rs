//! Reads regions, nodes, stores, policies and placements.

use domain::{Digest, NodeId, RegionId, RegionName, RepositoryName, StoreId};

use super::{Error, View};
use crate::apply;
use crate::rows;
use crate::table::cluster::{NodeRow, RegionCounters, RegionRow, StoreRow};
use crate::table::placement::BlobPlacementRow;
use crate::table::read::ReadState;
use crate::table::space;

impl View {
    /// Returns all regions, sorted by id.
    pub fn regions(&self) -> Result<Vec<rows::Region>, Error> {
        let regions = self.rows.regions()?;
        regions.into_iter().map(|(id, row)| self.load_region(id, row)).collect()
    }
    pub fn region(&self, id: RegionId) -> Result<Option<rows::Region>, Error> {
        let Some(row) = self.rows.region(id)? else { return Ok(None) };
        self.load_region(id, row).map(Some)
    }
    /// Combines a region row with its counters, decommission and witness flag.
    fn load_region(&self, id: RegionId, row: RegionRow) -> Result<rows::Region, Error> {
        let RegionRow { name, location, public_url, state, cordoned } = row;
        let RegionCounters { wanted, cursor, remaining, total } = self.rows.region_counters(id)?;
        Ok(rows::Region {
            id,
            name,
            location,
            public_url,
            state,
            cordoned,
            backfill_cursor: cursor,
            backfill_blobs: remaining.blobs,
            backfill_bytes: remaining.bytes,
            backfill_blobs_total: total.blobs,
            backfill_bytes_total: total.bytes,
            wanted_blobs: wanted.blobs,
            wanted_bytes: wanted.bytes,
            decommission: self.rows.decommission(id)?,
            witness: self.rows.is_witness(id)?,
        })
    }
    /// True if an operator has paused the region's background replication.
    pub fn is_paused(&self, region: RegionId) -> Result<bool, Error> {
        Ok(self.rows.is_paused(region)?)
    }
    /// Returns the settings for read leases, Raft timing and leader placement, or their defaults.
    pub fn consensus_settings(&self) -> Result<rows::ConsensusSettings, Error> {
        Ok(self.rows.row(&space::root(space::Space::Consensus))?.unwrap_or_default())
    }
    pub fn region_by_name(&self, name: &RegionName) -> Result<Option<rows::Region>, Error> {
        Ok(self.regions()?.into_iter().find(|region| region.name == *name))
    }
    /// Returns all nodes, including removed ones, sorted by id.
    pub fn nodes(&self) -> Result<Vec<rows::Node>, Error> {
        Ok(self.rows.nodes()?.into_iter().map(|(id, row)| node(id, row)).collect())
    }
    pub fn node(&self, id: NodeId) -> Result<Option<rows::Node>, Error> {
        Ok(self.rows.node(id)?.map(|row| node(id, row)))
    }
    /// Returns all stores, including lost ones.
    pub fn stores(&self) -> Result<Vec<rows::Store>, Error> {
        Ok(self.rows.stores()?.into_iter().map(|(id, row)| store(id, row)).collect())
    }
    pub fn store(&self, id: StoreId) -> Result<Option<rows::Store>, Error> {
        Ok(self.rows.store(id)?.map(|row| store(id, row)))
    }
    /// Returns a repository's effective policy and the prefix that it is set on.
    pub fn policy(&self, repository: &RepositoryName) -> Result<(String, rows::Policy), Error> {
        Ok(self.rows.effective_policy(repository.as_str())?)
    }
    /// Returns a repository's effective placement and the prefix that it is set on.
    pub fn placement(&self, repository: &RepositoryName) -> Result<(String, rows::Placement), Error> {
        Ok(self.rows.effective_placement(repository.as_str())?)
    }
    /// Returns all placements, sorted by prefix.
    pub fn placements(&self) -> Result<Vec<(String, rows::Placement)>, Error> {
        Ok(self.rows.placements()?)
    }
    /// Returns the placement change in progress.
    pub fn placement_move(&self) -> Result<Option<rows::PlacementMove>, Error> {
        Ok(self.rows.placement_move()?)
    }
    /// True if the region should store a replica of the blob.
    pub fn is_target(&self, region: RegionId, digest: &Digest) -> Result<bool, Error> {
        Ok(self.rows.target_regions(digest)?.includes(region))
    }
    /// Returns the regions that would store the blob under other placements.
    /// Each item of `links` is a link or trash link to the blob, with its new placement.
    pub fn targets_with_placements<'a>(
        &self,
        digest: &Digest,
        links: impl IntoIterator<Item = (&'a RepositoryName, &'a rows::Placement)>,
    ) -> Result<Vec<RegionId>, Error> {
        let mut link_counts: BlobPlacementRow = self.rows.row(&space::blob_placement(digest))?.unwrap_or_default();
        for (repository, placement) in links {
            link_counts.subtract(&self.rows.placement_of_link(repository, digest)?);
            link_counts.add(placement);
        }
        let everywhere = self.rows.blob(digest)?.is_some_and(|blob| blob.references > link_counts.links);
        let is_target =
            |region: &&rows::Region| !region.witness && (everywhere || link_counts.regions.contains_key(&region.id));
        Ok(self.regions()?.iter().filter(is_target).map(|region| region.id).collect())
    }
    /// Returns the blob that another region must fetch before the decommission can continue, or `None` if a step would
    /// make progress. `unreachable` lists the regions that are currently unreachable.
    pub fn decommission_blocker(&self, region: RegionId, unreachable: &[RegionId]) -> Result<Option<Digest>, Error> {
        Ok(apply::decommission_blocker(&self.rows, region, unreachable)?)
    }
    /// True if a closed store cannot be forgotten until other regions in its bucket have taken over its replicas.
    pub fn is_takeover_pending(&self, store: StoreId) -> Result<bool, Error> {
        Ok(apply::is_takeover_pending(&self.rows, store)?)
    }
    /// True if the store is at the root of its bucket or is not shared.
    pub fn is_root_store(&self, store: StoreId) -> Result<bool, Error> {
        Ok(self.rows.buckets()?.root_store(store) == store)
    }
    /// Maps each region to its store or shared bucket.
    pub fn failure_domains(&self) -> Result<rows::FailureDomains, Error> {
        Ok(self.rows.failure_domains()?)
    }
    /// Returns all policies, sorted by prefix.
    pub fn policies(&self) -> Result<Vec<(String, rows::Policy)>, Error> {
        Ok(self.rows.policies()?)
    }
}

fn node(id: NodeId, row: NodeRow) -> rows::Node {
    let NodeRow { region, peer_address, certificate, format_level_max, removed, join_attempt } = row;
    rows::Node { id, region, peer_address, certificate, format_level_max, removed, join_attempt }
}

fn store(id: StoreId, row: StoreRow) -> rows::Store {
    let StoreRow { region, node, boot, open } = row;
    rows::Store { id, region, node, boot, open }
}

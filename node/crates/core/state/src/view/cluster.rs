//! Reads members, nodes, stores, policies and placements.

use domain::{Digest, MemberId, MemberName, NodeId, RegionId, RepositoryName, StoreId};

use super::{Error, View};
use crate::table::cluster::{MemberCounters, MemberRow, NodeRow, StoreRow};
use crate::table::placement::BlobPlacementRow;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::space;
use crate::{apply, rows};

impl View {
    /// Returns all members, sorted by id.
    pub fn members(&self) -> Result<Vec<rows::Member>, Error> {
        let members = self.rows.members()?;
        members.into_iter().map(|(id, row)| self.load_member(id, row)).collect()
    }
    pub fn member(&self, id: MemberId) -> Result<Option<rows::Member>, Error> {
        let Some(row) = self.rows.member(id)? else { return Ok(None) };
        self.load_member(id, row).map(Some)
    }
    /// Combines a member row with its counters, decommission and witness flag.
    pub(super) fn load_member(&self, id: MemberId, row: MemberRow) -> Result<rows::Member, Error> {
        let region = row.region(id);
        let region_name = row.region_name();
        let zone = row.zone();
        let MemberRow { name, location, public_url, state, cordoned, grouping: _ } = row;
        let MemberCounters { wanted, cursor, remaining, total } = self.rows.member_counters(id)?;
        Ok(rows::Member {
            id,
            name,
            region,
            region_name,
            zone,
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
    /// True if an operator has paused the member's background replication.
    pub fn is_paused(&self, member: MemberId) -> Result<bool, Error> {
        Ok(self.rows.is_paused(member)?)
    }
    /// Returns the settings for read leases, Raft timing and leader placement, or their defaults.
    pub fn consensus_settings(&self) -> Result<rows::ConsensusSettings, Error> {
        Ok(self.rows.row(&space::root(space::Space::Consensus))?.unwrap_or_default())
    }
    pub fn member_by_name(&self, name: &MemberName) -> Result<Option<rows::Member>, Error> {
        Ok(self.members()?.into_iter().find(|member| member.name == *name))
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
    /// True if the member should store a replica of the blob.
    pub fn is_target(&self, member: MemberId, digest: &Digest) -> Result<bool, Error> {
        self.is_target_region(self.rows.region_of(member)?, digest)
    }
    /// True if the region's members should store the blob.
    pub fn is_target_region(&self, region: RegionId, digest: &Digest) -> Result<bool, Error> {
        let is_listed = self.rows.listed_regions(digest)?.is_none_or(|listed| listed.contains(&region));
        // A witness is always the first and only member of its region.
        Ok(is_listed && !self.rows.is_witness(rows::first_member_of(region))?)
    }
    /// Returns the regions that would store the blob under other placements.
    /// Each item of `blob_entries` is a live or trash entry of the blob, with its new placement.
    pub fn targets_with_placements<'a>(
        &self,
        digest: &Digest,
        blob_entries: impl IntoIterator<Item = (&'a RepositoryName, &'a rows::Placement)>,
    ) -> Result<Vec<RegionId>, Error> {
        let mut entry_counts: BlobPlacementRow = self.rows.row(&space::blob_placement(digest))?.unwrap_or_default();
        for (repository, placement) in blob_entries {
            entry_counts.subtract(&self.rows.placement_of_entry(repository, digest)?);
            entry_counts.add(placement);
        }
        let everywhere = self.rows.blob(digest)?.is_some_and(|blob| blob.references > entry_counts.blob_entries);
        let mut targets = Vec::new();
        for (member, row) in self.rows.members()? {
            let region = row.region(member);
            let is_listed = everywhere || entry_counts.regions.contains_key(&region);
            if is_listed && !targets.contains(&region) && !self.rows.is_witness(member)? {
                targets.push(region);
            }
        }
        Ok(targets)
    }
    /// Returns the blob that another member must fetch before the decommission can continue, or `None` if a step would
    /// make progress. `unreachable` lists the members that are currently unreachable.
    pub fn decommission_blocker(&self, member: MemberId, unreachable: &[MemberId]) -> Result<Option<Digest>, Error> {
        Ok(apply::decommission_blocker(&self.rows, member, unreachable)?)
    }
    /// True if a closed store cannot be forgotten until other members in its bucket have taken over its replicas.
    pub fn is_takeover_pending(&self, store: StoreId) -> Result<bool, Error> {
        Ok(apply::is_takeover_pending(&self.rows, store)?)
    }
    /// The store at the root of this store's bucket prefix. A store on a disk is its own root.
    pub fn root_store(&self, store: StoreId) -> Result<StoreId, Error> {
        Ok(self.rows.buckets()?.root_store(store))
    }
    /// True if the store is at the root of its bucket or is not shared.
    pub fn is_root_store(&self, store: StoreId) -> Result<bool, Error> {
        Ok(self.root_store(store)? == store)
    }
    /// Returns the members as the durability rule sees them.
    pub fn failure_domains(&self) -> Result<rows::FailureDomains, Error> {
        Ok(self.rows.failure_domains()?)
    }
    /// Returns all policies, sorted by prefix.
    pub fn policies(&self) -> Result<Vec<(String, rows::Policy)>, Error> {
        Ok(self.rows.policies()?)
    }
}

fn node(id: NodeId, row: NodeRow) -> rows::Node {
    let NodeRow { member, peer_address, certificate, format_level_max, removed, join_attempt } = row;
    rows::Node { id, member, peer_address, certificate, format_level_max, removed, join_attempt }
}

fn store(id: StoreId, row: StoreRow) -> rows::Store {
    let StoreRow { member, node, boot, open } = row;
    rows::Store { id, member, node, boot, open }
}

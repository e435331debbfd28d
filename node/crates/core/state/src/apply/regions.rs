//! What holds for a region as a whole: its size, its flags and their events, and the merging of two regions.

use domain::event::Kind;
use domain::{MemberId, RegionId, RegionName};

use super::durability::check_policies_satisfiable;
use super::{ApplyContext, ApplyError, ApplyResult, require};
use crate::command::{ConsensusChange, MemberFlag};
use crate::outcome::{GroupingRefusal, InvalidCommand, Outcome};
use crate::rows::{ConsensusSettings, EventData, LeaderPlacement, MemberState, Placement, PlacementMove};
use crate::table::Error;
use crate::table::cluster::{Grouping, MemberRow};
use crate::table::dns::NetworkRow;
use crate::table::events::webhooks;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    /// Returns the region's members, of which there is at least one.
    pub(super) fn require_region(&self, region: RegionId) -> Result<Vec<(MemberId, MemberRow)>, ApplyError> {
        let members = self.state.members_of(region)?;
        if members.is_empty() { Err(InvalidCommand::UnknownRegion(region).into()) } else { Ok(members) }
    }

    /// Returns the region's members that have not been removed, of which there is at least one.
    pub(super) fn require_remaining_members(&self, region: RegionId) -> Result<Vec<MemberId>, ApplyError> {
        let members = self.require_region(region)?;
        let remaining = members.iter().filter(|(_, row)| row.state != MemberState::Leaving);
        let remaining: Vec<MemberId> = remaining.map(|(id, _)| *id).collect();
        if remaining.is_empty() { Err(InvalidCommand::Leaving(members[0].0).into()) } else { Ok(remaining) }
    }

    /// Refuses a region that has been removed, or whose last member is being decommissioned.
    pub(super) fn require_staying_region(&self, region: RegionId) -> Result<(), ApplyError> {
        match self.require_remaining_members(region)?[..] {
            [last] if self.state.decommission(last)?.is_some() => Err(InvalidCommand::Leaving(last).into()),
            _ => Ok(()),
        }
    }

    pub(super) fn check_region_size(&self, members: usize, region: &RegionName) -> Result<(), ApplyError> {
        if members <= self.rules.members_per_region_max {
            return Ok(());
        }
        let allowed = u32::try_from(self.rules.members_per_region_max).unwrap_or(u32::MAX);
        Err(GroupingRefusal::TooManyMembers { region: region.to_string(), allowed }.into())
    }

    pub(super) fn set_region_flag(&mut self, region: RegionId, flag: MemberFlag, is_set: bool) -> ApplyResult {
        for member in self.require_remaining_members(region)? {
            match flag {
                MemberFlag::Cordoned => self.set_cordoned(member, is_set)?,
                MemberFlag::Paused => self.set_paused(member, is_set)?,
                MemberFlag::LeaseExcluded => {
                    self.change_consensus(ConsensusChange::SetLeaseExcluded { member, excluded: is_set })?
                }
            };
        }
        Ok(Outcome::Done)
    }

    /// Removed members are ignored, unless the region has no others.
    pub(super) fn is_region_cordoned(&self, region: RegionId) -> Result<bool, Error> {
        let members = self.state.members_of(region)?;
        let has_left = members.iter().all(|(_, row)| row.state == MemberState::Leaving);
        Ok(members.iter().all(|(_, row)| row.cordoned || (!has_left && row.state == MemberState::Leaving)))
    }

    /// Emits an event if the region's cordon differs from `before`.
    pub(super) fn report_cordon(&mut self, region: RegionId, name: &RegionName, before: bool) -> Result<(), Error> {
        if self.is_region_cordoned(region)? != before {
            self.events
                .push(EventData::for_name(if before { Kind::RegionUncordoned } else { Kind::RegionCordoned }, name));
        }
        Ok(())
    }

    pub(super) fn merge_region(&mut self, source: RegionId, target: RegionId) -> ApplyResult {
        let members = self.require_region(source)?;
        let source_name = members[0].1.region_name();
        let target_name = self.require_region(target)?[0].1.region_name();
        require(source != target, GroupingRefusal::SameRegion { region: source_name.to_string() })?;
        let moving = self.require_mergeable_members(source, &source_name)?;
        let staying = self.require_mergeable_members(target, &target_name)?;
        self.check_region_size(moving.len() + staying.len(), &target_name)?;
        let buckets = self.state.buckets()?;
        for (store, row) in self.state.stores()? {
            if row.open && moving.contains(&row.member) {
                self.check_storage(&staying, buckets.storage_of(store), &target_name)?;
            }
        }
        self.check_unnamed(source, &source_name)?;
        let merged = self.state.failure_domains()?.merged(source, target);
        check_policies_satisfiable(self.state, None, None, Some(&merged))?;
        // Validation is complete. The command cannot be refused after this point.
        let was_cordoned = self.is_region_cordoned(target)?;
        let gains_blobs = self.state.placements()?.iter().any(|(_, placement)| lists(placement, target));
        for (member, row) in members {
            let grouping = Grouping { region: target, region_name: target_name.clone(), zone: row.zone() };
            let is_replicating = Self::is_replicating(row.state);
            self.state.put(space::member(member), &row.grouped(member, grouping))?;
            if gains_blobs && is_replicating {
                self.restart_backfill(member, false)?;
            }
        }
        self.events.push(EventData::for_name(Kind::RegionLeft, source_name));
        self.report_cordon(target, &target_name, was_cordoned)?;
        Ok(Outcome::Done)
    }

    fn require_mergeable_members(&self, region: RegionId, name: &RegionName) -> Result<Vec<MemberId>, ApplyError> {
        let members = self.require_remaining_members(region)?;
        for member in &members {
            require(self.state.decommission(*member)?.is_none(), InvalidCommand::Leaving(*member))?;
            if self.state.is_witness(*member)? {
                return Err(GroupingRefusal::MergesWitness { region: name.to_string() }.into());
            }
        }
        Ok(members)
    }

    /// Refuses a region that a setting names. The proposer checks `--via`, because `apply` cannot read it.
    fn check_unnamed(&self, id: RegionId, name: &RegionName) -> Result<(), ApplyError> {
        let region = name.to_string();
        if let Some((prefix, _)) = self.state.placements()?.into_iter().find(|(_, placement)| lists(placement, id)) {
            return Err(GroupingRefusal::NamedByPlacement { region, prefix }.into());
        }
        // Entries that have not moved yet still have their former placement.
        if let Some(PlacementMove { prefix, .. }) = self.state.placement_move()? {
            return Err(InvalidCommand::MoveInProgress { prefix }.into());
        }
        let networks: Vec<(domain::Network, NetworkRow)> = self.state.all(Space::DnsNetworks)?;
        if let Some((network, _)) = networks.iter().find(|(_, row)| row.0 == id) {
            return Err(GroupingRefusal::NamedByDns { region, network: network.to_string() }.into());
        }
        let hooks = webhooks(self.state)?;
        if let Some((webhook, _)) = hooks.into_iter().find(|(_, row)| row.subscription.region == Some(id)) {
            return Err(GroupingRefusal::NamedByWebhook { region, webhook }.into());
        }
        let settings: ConsensusSettings = self.state.row(&space::root(Space::Consensus))?.unwrap_or_default();
        require(settings.leader != LeaderPlacement::Pinned(id), GroupingRefusal::NamedByLeader { region })?;
        Ok(())
    }
}

fn lists(placement: &Placement, region: RegionId) -> bool {
    matches!(placement, Placement::Regions(regions) if regions.contains(&region))
}

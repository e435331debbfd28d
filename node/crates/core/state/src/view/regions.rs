//! Reads regions, and what follows from the grouping of their members.

use domain::{MemberId, RegionId, RegionName};

use super::{Error, View};
use crate::apply;
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::{Member, Region, first_member_of};
use crate::table::read::ReadState;

impl View {
    /// Returns all regions, sorted by id.
    pub fn regions(&self) -> Result<Vec<Region>, Error> {
        Ok(Region::group(self.members()?))
    }

    pub fn region(&self, id: RegionId) -> Result<Option<Region>, Error> {
        let members = self.rows.members_of(id)?.into_iter().map(|(id, row)| self.load_member(id, row));
        Ok(Region::group(members.collect::<Result<Vec<_>, _>>()?).pop())
    }

    pub fn region_by_name(&self, name: &RegionName) -> Result<Option<Region>, Error> {
        Ok(self.regions()?.into_iter().find(|region| region.name == *name))
    }

    /// Reads one row. An unknown member counts as a region of its own.
    pub fn region_of(&self, member: MemberId) -> Result<RegionId, Error> {
        Ok(self.rows.region_of(member)?)
    }

    /// The region that an id from tag history or pull statistics stands for today. This follows a merge as long as the
    /// first member of the merged region exists.
    pub fn successor_of(&self, region: RegionId) -> Result<RegionId, Error> {
        self.region_of(first_member_of(region))
    }

    /// Returns the other members of the member's region that have not been removed, sorted by id.
    pub fn siblings(&self, member: MemberId) -> Result<Vec<Member>, Error> {
        self.rows.siblings(member)?.into_iter().map(|(id, row)| self.load_member(id, row)).collect()
    }

    /// Returns `None` if the member has no open store.
    pub(crate) fn storage_of(&self, member: MemberId) -> Result<Option<domain::StorageKind>, Error> {
        let buckets = self.rows.buckets()?;
        let open = self.stores()?.into_iter().find(|store| store.member == member && store.open);
        Ok(open.map(|store| buckets.storage_of(store.id)))
    }

    /// The refusal that the region's last member would get if its members were decommissioned one by one. This does
    /// not look for last replicas.
    pub fn region_removal_refusal(&self, region: RegionId) -> Result<Option<Refusal>, Error> {
        Ok(apply::region_removal_refusal(&self.rows, region)?)
    }

    /// The refusal's message with the name of its member. `None` if the member is unknown or stands for its region.
    pub fn describe_sibling_refusal(&self, refusal: &Refusal) -> Option<String> {
        let Refusal::Invalid(invalid) = refusal else { return None };
        // The witness setting belongs to the whole region.
        let id = invalid.member().filter(|_| !matches!(invalid, InvalidCommand::WitnessConflict(_)))?;
        let region = self.region(self.region_of(id).ok()?).ok()?.filter(|region| !region.is_plain())?;
        let member = region.members.iter().find(|member| member.id == id)?;
        Some(invalid.describe("member", &member.name))
    }
}

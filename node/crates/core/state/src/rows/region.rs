//! A region, which is derived from the rows of its members.

use domain::{Coordinates, RegionId, RegionName};

use super::{Member, MemberState};

/// A region exists as long as the row of one of its members does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    pub id: RegionId,
    pub name: RegionName,
    /// Sorted by id, and never empty. Includes removed members until their rows are deleted.
    pub members: Vec<Member>,
}

impl Region {
    /// Groups members that are sorted by id. The regions are sorted by id too.
    pub fn group(members: impl IntoIterator<Item = Member>) -> Vec<Region> {
        let mut regions: Vec<Region> = Vec::new();
        for member in members {
            match regions.binary_search_by_key(&member.region, |region| region.id) {
                Ok(index) => regions[index].members.push(member),
                Err(index) => {
                    let region = Region { id: member.region, name: member.region_name.clone(), members: vec![member] };
                    regions.insert(index, region);
                }
            }
        }
        regions
    }

    /// The members that have not been removed. If there are none, all members, which then describe the region.
    pub fn current_members(&self) -> impl Iterator<Item = &Member> {
        let has_left = self.state() == MemberState::Leaving;
        self.members.iter().filter(move |member| has_left || member.state != MemberState::Leaving)
    }

    /// True if the only member has the region's name. Messages about such a region mention no member.
    pub fn is_plain(&self) -> bool {
        matches!(&self.members[..], [only] if only.name.as_str() == self.name.as_str())
    }

    /// The state of the most advanced member: a region is ready if any member is, and leaving only if all are.
    pub fn state(&self) -> MemberState {
        let is_reached = |state: &MemberState| self.members.iter().any(|member| member.state == *state);
        let states = [MemberState::Ready, MemberState::Backfilling, MemberState::Joining];
        states.into_iter().find(is_reached).unwrap_or(MemberState::Leaving)
    }

    /// False if the region has been removed, or its last member is being decommissioned.
    pub fn is_staying(&self) -> bool {
        self.members.iter().any(Member::is_staying)
    }

    pub fn is_cordoned(&self) -> bool {
        self.current_members().all(|member| member.cordoned)
    }

    pub fn is_witness(&self) -> bool {
        self.members.iter().any(|member| member.witness)
    }

    pub fn counts_for_durability(&self) -> bool {
        self.members.iter().any(Member::counts_for_durability)
    }

    /// The location of the oldest member that has one.
    pub fn location(&self) -> Coordinates {
        let mut locations = self.current_members().map(|member| member.location);
        locations.find(|location| *location != Coordinates::default()).unwrap_or_default()
    }

    /// The registry URL of the oldest member.
    pub fn public_url(&self) -> &str {
        self.current_members().next().map_or("", |member| member.public_url.as_str())
    }
}

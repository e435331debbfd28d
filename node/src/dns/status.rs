//! The regions and their members as DNS sees them, and the addresses that follow for each region.

use std::collections::BTreeSet;
use std::net::IpAddr;

use domain::{Coordinates, MemberId, MemberName, RegionId, RegionName};
use itertools::Itertools as _;
use state::rows::{self, DnsMember, MemberState};
use state::view::{Error, View};

use super::eligibility::{Exclusion, select_advertised};

#[derive(Clone, Debug)]
pub(crate) struct MemberStatus {
    pub(crate) id: MemberId,
    pub(crate) name: MemberName,
    pub(crate) public_url: String,
    pub(crate) addresses: DnsMember,
    pub(crate) exclusion: Option<Exclusion>,
    /// Decides between unhealthy members if there is no healthy one.
    pub(crate) serves_pulls: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct RegionStatus {
    pub(crate) id: RegionId,
    pub(crate) name: RegionName,
    pub(crate) location: Option<Coordinates>,
    /// Never empty.
    pub(crate) members: Vec<MemberStatus>,
}

/// Reads the regions with the exclusions that follow from the replicated state. Health checks add the others.
pub(super) fn read_regions(view: &View) -> Result<Vec<RegionStatus>, Error> {
    let read_member = |row: &rows::Member| -> Result<MemberStatus, Error> {
        let addresses = view.dns_member(row.id)?;
        Ok(MemberStatus {
            id: row.id,
            name: row.name.clone(),
            public_url: row.public_url.clone(),
            exclusion: exclusion_of(row, &addresses),
            addresses,
            serves_pulls: true,
        })
    };
    let mut regions = Vec::new();
    for row in view.regions()? {
        let members = row.current_members().map(read_member).collect::<Result<_, _>>()?;
        let location = Some(row.location()).filter(|location| *location != Coordinates::default());
        regions.push(RegionStatus { id: row.id, name: row.name, location, members });
    }
    Ok(regions)
}

fn exclusion_of(row: &rows::Member, addresses: &DnsMember) -> Option<Exclusion> {
    if row.witness || addresses.registry.is_empty() {
        Some(Exclusion::NoAddress)
    } else if row.decommission.is_some() {
        Some(Exclusion::Leaving)
    } else if row.state != MemberState::Ready {
        Some(Exclusion::NotReady)
    } else {
        row.cordoned.then_some(Exclusion::Cordoned)
    }
}

/// The members to which answers for the registry's name may send clients.
pub(super) fn advertised_members(regions: &[RegionStatus]) -> BTreeSet<MemberId> {
    select_best(regions.iter().flat_map(|region| &region.members).collect())
}

fn select_best(members: Vec<&MemberStatus>) -> BTreeSet<MemberId> {
    let candidates: Vec<_> = members.iter().map(|member| (member.exclusion, member.serves_pulls)).collect();
    let selected = members.into_iter().zip(select_advertised(&candidates));
    selected.filter(|(_, is_selected)| *is_selected).map(|(member, _)| member.id).collect()
}

impl RegionStatus {
    /// See [`rows::Region::is_plain`].
    pub(super) fn is_plain(&self) -> bool {
        matches!(&self.members[..], [only] if only.name.as_str() == self.name.as_str())
    }

    /// `None` if any member is not excluded, and otherwise the first member's reason.
    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        let first = self.members.first()?.exclusion;
        first.filter(|_| self.members.iter().all(|member| member.exclusion.is_some()))
    }

    /// The addresses of the healthiest members. A region's own name must always resolve, so if all members are
    /// excluded on purpose, it has the addresses of all.
    pub(crate) fn registry_addresses(&self) -> Vec<IpAddr> {
        let best = select_best(self.members.iter().collect());
        let selected = self.members.iter().filter(|member| best.is_empty() || best.contains(&member.id));
        selected.flat_map(|member| &member.addresses.registry).copied().unique().collect()
    }

    pub(crate) fn name_servers(&self) -> Vec<IpAddr> {
        self.members.iter().flat_map(|member| &member.addresses.servers).copied().unique().collect()
    }

    /// `advertised` is the result of [`advertised_members`].
    pub(super) fn to_zone_region(&self, advertised: &BTreeSet<MemberId>) -> dns::Region {
        dns::Region {
            location: self.location,
            addresses: self.registry_addresses(),
            name_servers: self.name_servers(),
            is_eligible: self.members.iter().any(|member| advertised.contains(&member.id)),
            ..dns::Region::new(self.id, self.name.clone())
        }
    }
}

/// True if DNS can send the clients of `local` elsewhere: to another region, or to a sibling that is not behind the
/// same load balancer.
pub(super) fn has_alternative(regions: &[RegionStatus], local: MemberId) -> bool {
    regions.iter().any(|region| {
        let own = region.members.iter().find(|member| member.id == local);
        let mut addresses = region.members.iter().flat_map(|member| &member.addresses.registry);
        addresses.any(|address| own.is_none_or(|own| !own.addresses.registry.contains(address)))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::dns::eligibility::Cause;

    /// The registry of member N is at 192.0.2.N, and its name server at 198.51.100.N.
    pub(in crate::dns) fn region(id: u32, members: &[u8]) -> RegionStatus {
        let member = |number: &u8| MemberStatus {
            id: MemberId((*number).into()),
            name: MemberName::parse(&format!("member-{number}")).unwrap(),
            public_url: String::new(),
            addresses: DnsMember {
                registry: vec![IpAddr::from([192, 0, 2, *number])],
                servers: vec![IpAddr::from([198, 51, 100, *number])],
            },
            exclusion: None,
            serves_pulls: true,
        };
        let name = RegionName::parse(&format!("region-{id}")).unwrap();
        RegionStatus { id: RegionId(id), name, location: None, members: members.iter().map(member).collect() }
    }

    fn addresses(members: &[u8]) -> Vec<IpAddr> {
        members.iter().map(|number| IpAddr::from([192, 0, 2, *number])).collect()
    }

    #[test]
    fn region_has_the_addresses_of_its_healthy_members_and_all_name_servers() {
        let mut regions = [region(1, &[1, 2, 3, 4]), region(5, &[5])];
        regions[0].members[0].exclusion = Some(Exclusion::Unhealthy(Cause::Draining));
        regions[0].members[2].exclusion = Some(Exclusion::Cordoned);
        let served = regions[0].to_zone_region(&advertised_members(&regions));
        assert!(served.is_eligible && regions[0].exclusion().is_none());
        assert_eq!(served.addresses, addresses(&[2, 4]));
        assert_eq!(served.name_servers.len(), 4);
    }

    #[test]
    fn own_name_of_an_excluded_region_leads_to_its_best_members() {
        let mut regions = [region(1, &[1, 2]), region(5, &[5])];
        regions[0].members[0].exclusion = Some(Exclusion::Unhealthy(Cause::Unreachable));
        regions[0].members[0].serves_pulls = false;
        regions[0].members[1].exclusion = Some(Exclusion::Unhealthy(Cause::NoPushes));
        let served = regions[0].to_zone_region(&advertised_members(&regions));
        assert!(!served.is_eligible);
        assert_eq!(served.addresses, addresses(&[2]));
        assert_eq!(regions[0].exclusion(), Some(Exclusion::Unhealthy(Cause::Unreachable)));

        regions[0].members.iter_mut().for_each(|member| member.exclusion = Some(Exclusion::Cordoned));
        assert_eq!(regions[0].registry_addresses(), addresses(&[1, 2]));
    }

    #[test]
    fn sibling_is_an_alternative_unless_it_has_the_same_address() {
        let local = MemberId(1);
        assert!(!has_alternative(&[region(1, &[1])], local));
        assert!(has_alternative(&[region(1, &[1]), region(2, &[2])], local));
        let mut regions = [region(1, &[1, 2])];
        assert!(has_alternative(&regions, local));
        regions[0].members[1].addresses.registry = addresses(&[1]);
        assert!(!has_alternative(&regions, local));
    }
}

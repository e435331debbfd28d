//! Formats the commands that an operator pastes to join a node to its cluster again.

use domain::{AvailabilityZone, MemberName, RegionName};

/// The options of `cluster-cli join` that select a member.
pub(crate) fn member_options(region: &RegionName, member: &MemberName, zone: Option<&AvailabilityZone>) -> String {
    let mut options = format!("--region {region}");
    if *member != region.default_member() {
        options += &format!(" --member {member}");
    }
    options.extend(zone.map(|zone| format!(" --zone {zone}")));
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejoin_keeps_the_member_name_and_zone() {
        let region = RegionName::parse("paris").unwrap();
        assert_eq!(member_options(&region, &region.default_member(), None), "--region paris");
        let member = MemberName::parse("paris-2").unwrap();
        let zone = AvailabilityZone::parse("b").unwrap();
        assert_eq!(member_options(&region, &member, Some(&zone)), "--region paris --member paris-2 --zone b");
    }
}

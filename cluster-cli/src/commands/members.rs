//! The options that name a member, and tables with a row for each member.
//!
//! A request has either `region` or a message that names the member and its region, never both.

use std::fmt;

use clap::Args;
use domain::{AvailabilityZone, MemberName, RegionName};
use proto::admin::{MemberRef, NewMember};

use crate::Failure;
use crate::cluster::{Cluster, MemberEntry, Region};
use crate::output::{Cell, table};
use crate::value_parsers::{availability_zone, member_name, region_name};

// A whole region, or one of its members.
#[derive(Args, Clone, Debug, PartialEq)]
pub(crate) struct Scope {
    /// Region name
    #[arg(value_name = "REGION", value_parser = region_name)]
    pub(crate) region: RegionName,
    /// Apply the command only to this member of the region. Default: all its members
    #[arg(long, value_name = "NAME", value_parser = member_name)]
    pub(crate) member: Option<MemberName>,
}

impl Scope {
    /// The fields `region` and `member` of a request.
    pub(crate) fn to_wire(&self) -> (String, Option<MemberRef>) {
        let region = self.region.to_string();
        match &self.member {
            Some(name) => (String::new(), Some(MemberRef { region, name: name.to_string() })),
            None => (region, None),
        }
    }

    /// The name of the member, or else of the region.
    pub(crate) fn name(&self) -> &str {
        self.member.as_ref().map_or(self.region.as_str(), MemberName::as_str)
    }

    pub(crate) fn kind(&self) -> &'static str {
        if self.member.is_some() { "member" } else { "region" }
    }

    pub(crate) fn contains(&self, entry: MemberEntry<'_>) -> bool {
        let is_selected = self.member.as_ref().is_none_or(|name| name.as_str() == entry.name);
        is_selected && entry.region.name == self.region.as_str()
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A member can have the name of its region.
        if self.member.is_some() && self.name() == self.region.as_str() {
            out.write_str("member ")?;
        }
        out.write_str(self.name())
    }
}

// The member that a new node becomes.
#[derive(Args, Clone, Debug)]
pub(crate) struct NewMemberArgs {
    /// Name of the node's region
    #[arg(long, value_name = "NAME", value_parser = region_name)]
    pub(crate) region: RegionName,
    /// Name of the member, unique in the cluster. A region has up to five members. Default: the region's name
    #[arg(long, value_name = "NAME", value_parser = member_name)]
    pub(crate) member: Option<MemberName>,
    /// Availability zone. Members of a region in the same zone count as one copy, and get at most one vote
    #[arg(long, value_name = "NAME", value_parser = availability_zone)]
    pub(crate) zone: Option<AvailabilityZone>,
}

impl NewMemberArgs {
    pub(crate) fn name(&self) -> &str {
        self.member.as_ref().map_or(self.region.as_str(), MemberName::as_str)
    }

    /// The fields `region` and `new_member` of a request.
    pub(crate) fn to_wire(&self) -> (String, Option<NewMember>) {
        let region = self.region.to_string();
        if self.name() == region && self.zone.is_none() {
            return (region, None);
        }
        let zone = self.zone.as_ref().map(ToString::to_string).unwrap_or_default();
        (String::new(), Some(NewMember { region, name: self.name().to_owned(), zone }))
    }

    pub(crate) fn find<'a>(&self, cluster: &'a Cluster) -> Option<MemberEntry<'a>> {
        cluster.region(self.region.as_str())?.member(self.name())
    }
}

pub(crate) fn find_region<'a>(cluster: &'a Cluster, name: &str) -> Result<&'a Region, Failure> {
    cluster.region(name).ok_or_else(|| unknown_region_error(name))
}

pub(crate) fn unknown_region_error(region: &str) -> Failure {
    Failure::usage(format!("region {region} not found"), "run `cluster-cli regions` to list the regions")
}

pub(crate) fn find_member<'a>(region: &'a Region, name: &str) -> Result<MemberEntry<'a>, Failure> {
    region.member(name).ok_or_else(|| {
        let known: Vec<&str> = region.members().map(|entry| entry.name).collect();
        let hint = format!("pass --member with one of: {}", known.join(", "));
        Failure::usage(format!("region {} has no member {name}", region.name), hint)
    })
}

/// Renders the rows of `cells` for each member, after a REGION column. A cluster with named members also gets a MEMBER
/// column.
pub(crate) fn render_member_table<'a, Rows: IntoIterator<Item = Vec<Cell>>>(
    cluster: &'a Cluster,
    heading: &[&str],
    cells: impl Fn(MemberEntry<'a>) -> Rows,
    colour: bool,
) -> String {
    let columns = if cluster.has_named_members() { 2 } else { 1 };
    let mut rows = Vec::new();
    for entry in cluster.members() {
        let names = [Cell::from(&entry.region.name), Cell::from(entry.name)];
        rows.extend(cells(entry).into_iter().map(|row| [&names[..columns], row.as_slice()].concat()));
    }
    table::render(&[&["REGION", "MEMBER"][..columns], heading].concat(), rows, colour)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn scope(region: &str, member: Option<&str>) -> Scope {
        Scope { region: region_name(region).unwrap(), member: member.map(|name| member_name(name).unwrap()) }
    }

    pub(crate) fn new_member(region: &str, member: Option<&str>) -> NewMemberArgs {
        let Scope { region, member } = scope(region, member);
        NewMemberArgs { region, member, zone: None }
    }

    #[test]
    fn request_names_either_a_region_or_a_member() {
        assert_eq!(scope("paris", None).to_wire(), ("paris".to_owned(), None));
        for name in ["paris", "paris-2"] {
            let member = MemberRef { region: "paris".to_owned(), name: name.to_owned() };
            assert_eq!(scope("paris", Some(name)).to_wire(), (String::new(), Some(member)));
        }
    }

    #[test]
    fn join_names_a_member_only_if_it_has_its_own_name_or_a_zone() {
        assert_eq!(new_member("paris", Some("paris")).to_wire(), ("paris".to_owned(), None));
        assert_eq!(new_member("paris", Some("paris-2")).to_wire().0, "");
        let in_zone = NewMemberArgs { zone: availability_zone("a").ok(), ..new_member("paris", None) };
        let expected = NewMember { region: "paris".to_owned(), name: "paris".to_owned(), zone: "a".to_owned() };
        assert_eq!(in_zone.to_wire(), (String::new(), Some(expected)));
    }
}

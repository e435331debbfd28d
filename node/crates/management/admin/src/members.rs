//! Resolves the region or member that a request names, and relates regions to their members' nodes and buckets.

use domain::{MemberName, NodeId, RegionName};
use itertools::Itertools as _;
use state::View;
use state::command::{Command, MemberFlag};
use state::rows::{FailureDomains, Member, Node, Region};

use crate::error::{REGIONS_HINT, VERSION_HINT};
use crate::types::MemberRef;
use crate::{Error, ErrorKind};

/// The names in a request. Without a member, it applies to the whole region.
#[derive(Debug)]
pub(crate) struct Selector {
    pub(crate) region: RegionName,
    pub(crate) member: Option<MemberName>,
}

/// The rows that a [`Selector`] names.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) region: Region,
    pub(crate) member: Option<Member>,
}

impl Selector {
    pub(crate) fn parse(region: &str, member: Option<&MemberRef>) -> Result<Selector, Error> {
        if member.is_some() && !region.is_empty() {
            return Err(Error::invalid("the request sets both `region` and `member`", VERSION_HINT));
        }
        if member.is_some_and(|member| member.region.is_empty() || member.name.is_empty()) {
            return Err(Error::invalid("a member needs both its region and its name", REGIONS_HINT));
        }
        let region = RegionName::parse(member.map_or(region, |member| member.region.as_str()));
        let member = member.map(|member| MemberName::parse(&member.name)).transpose();
        Ok(Selector {
            region: region.map_err(|error| Error::invalid(error, REGIONS_HINT))?,
            member: member.map_err(|error| Error::invalid(error, REGIONS_HINT))?,
        })
    }

    pub(crate) fn resolve(&self, view: &View) -> Result<Selection, Error> {
        let Some(region) = view.region_by_name(&self.region)? else {
            let mut error = Error { kind: ErrorKind::UnknownTarget, ..Error::unknown_region(self.region.as_str()) };
            if let Some(Member { name, region_name, .. }) = view.member_by_name(&self.region.default_member())? {
                let arguments = format!("{region_name} --member {name}");
                error.remedy =
                    format!("{name} is a member of {region_name}; a command for it takes `{arguments}`").into();
            }
            return Err(error);
        };
        let Some(name) = &self.member else { return Ok(Selection { region, member: None }) };
        let member = region.current_members().find(|member| member.name == *name).cloned();
        if member.is_none() {
            let hint = format!("choose one of {}", region.current_members().map(|member| &member.name).join(", "));
            let message = format!("region {} has no member `{name}`", region.name);
            return Err(Error::new(ErrorKind::UnknownTarget, message, hint));
        }
        Ok(Selection { region, member })
    }
}

impl Selection {
    /// The named member, or else the region's current members. Never empty.
    pub(crate) fn members(&self) -> Vec<&Member> {
        self.member.as_ref().map_or_else(|| self.region.current_members().collect(), |member| vec![member])
    }

    pub(crate) fn name(&self) -> &str {
        self.member.as_ref().map_or(self.region.name.as_str(), |member| member.name.as_str())
    }

    pub(crate) fn set_flag(&self, flag: MemberFlag, is_set: bool) -> Command {
        match &self.member {
            Some(member) => flag.for_member(member.id, is_set),
            None => flag.for_region(&self.region, is_set),
        }
    }
}

/// The region's nodes that have not been removed.
pub(crate) fn nodes_of<'a>(nodes: &'a [Node], region: &'a Region) -> impl Iterator<Item = &'a Node> {
    nodes.iter().filter(move |node| !node.removed && region.members.iter().any(|member| member.id == node.member))
}

/// The nodes that have not been removed, each with its member.
pub(crate) fn nodes_with_members(view: &View) -> Result<Vec<(NodeId, Member)>, Error> {
    let mut nodes = Vec::new();
    for node in view.nodes()?.into_iter().filter(|node| !node.removed) {
        nodes.extend(view.member(node.member)?.map(|member| (node.id, member)));
    }
    Ok(nodes)
}

pub(crate) fn shares_bucket(domains: &FailureDomains, region: &Region, other: &Region) -> bool {
    let shares = |member: &Member| other.members.iter().any(|other| domains.shares_bucket(member.id, other.id));
    region.members.iter().any(shares)
}

#[cfg(test)]
mod tests;

//! Chooses the member whose node a restore becomes. Performs no I/O.

use domain::{MemberName, NodeId, RegionName};
use itertools::Itertools as _;
use state::rows::{Member, Node, Region};

/// Returns the member and its node, or says what the backup offers instead.
pub(super) fn select_member(
    regions: &[Region],
    nodes: &[Node],
    region: &RegionName,
    member: Option<&MemberName>,
) -> Result<(Member, NodeId), String> {
    let with_nodes = |region: &Region| -> Vec<(Member, NodeId)> {
        let node_of =
            |row: &Member| nodes.iter().find(|node| node.member == row.id && !node.removed).map(|node| node.id);
        region.members.iter().filter_map(|row| Some((row.clone(), node_of(row)?))).collect()
    };
    let choices = regions.iter().find(|row| row.name == *region).map(with_nodes).unwrap_or_default();
    if choices.is_empty() {
        let names = regions.iter().filter(|row| !with_nodes(row).is_empty()).map(|row| &row.name).join(", ");
        return Err(format!("the backup has no region {region} with a node; choose one of: {names}"));
    }
    let default = if let [(only, _)] = &choices[..] { only.name.clone() } else { region.default_member() };
    let wanted = member.unwrap_or(&default);
    choices.iter().find(|(row, _)| row.name == *wanted).cloned().ok_or_else(|| {
        let names = choices.iter().map(|(row, _)| &row.name).join(", ");
        match member {
            Some(member) => {
                format!("the backup has no member {member} with a node in {region}; choose one of: {names}")
            }
            None => format!("region {region} has several members; add --member with one of: {names}"),
        }
    })
}

/// Explains that the mounted blob store belongs to `owner`, and not to the `selected` member.
pub(super) fn foreign_store_error(selected: &Member, owner: Option<&Member>) -> String {
    let name = owner.map_or("another region", |row| row.name.as_str());
    let needs_option = |row: &&Member| row.region == selected.region || row.name != row.region_name.default_member();
    let remedy = match owner.filter(needs_option) {
        Some(row) => format!("restore with --region {} --member {name}", row.region_name),
        None => format!("restore as {name}"),
    };
    format!("this blob store belongs to {name}; {remedy}, or mount the disk of {}", selected.name)
}

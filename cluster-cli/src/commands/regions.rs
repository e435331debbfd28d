//! `regions`: lists the cluster's regions and their members.

use itertools::Itertools as _;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Member, MemberEntry, Region};
use crate::commands::account;
use crate::commands::status::regions::Row;
use crate::output::units::DASH;
use crate::output::{Cell, table};
use crate::{CommonArgs, Failure};

pub(crate) async fn regions(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    if endpoints.lacks_role().await? {
        let status = endpoints.get("/status").await?;
        return output
            .print_each(account::items(&status["regions"]), |colour| account::render_regions(&status, colour));
    }
    let cluster = endpoints.cluster().await?;
    output.print_each(cluster.regions.iter().map(region_json), |colour| regions_table(&cluster, colour))
}

fn region_json(region: &Region) -> Value {
    json!({
        "id": region.id,
        "name": region.name,
        "state": region.state,
        "cordoned": region.cordoned,
        "up": region.node().is_some(),
        "registry_url": region.registry_url,
        "nodes": region.nodes.iter().map(|member| member.node).collect_vec(),
        "members": region.members().map(|entry| entry.name).collect_vec(),
    })
}

fn regions_table(cluster: &Cluster, colour: bool) -> String {
    let mut rows: Vec<Vec<Cell>> = Vec::new();
    for region in &cluster.regions {
        let state = Row::of_region(region).state_cell();
        if region.has_named_members() {
            rows.push(vec![Cell::from(&region.name), state, Cell::default(), region.describe_nodes().into()]);
            rows.extend(region.members().map(member_row));
        } else {
            let nodes = region.nodes.iter().map(describe_node).join(", ");
            rows.push(vec![Cell::from(&region.name), state, Cell::from(&region.registry_url), nodes.into()]);
        }
    }
    table::render(&["REGION", "STATE", "REGISTRY", "NODES"], rows, colour)
}

fn member_row(entry: MemberEntry<'_>) -> Vec<Cell> {
    vec![
        format!("  {}", entry.name).into(),
        Row::of_member(entry).state_cell(),
        entry.member.map_or(DASH, |member| &member.registry_url).into(),
        entry.member.map_or(DASH.to_owned(), describe_node).into(),
    ]
}

fn describe_node(member: &Member) -> String {
    let zone = member.zone.as_ref().map(|zone| format!(" in zone {zone}")).unwrap_or_default();
    format!("{} at {}{zone}", member.node, member.peer_address)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::{cluster, cluster_with_siblings};

    #[test]
    fn regions_are_listed_with_url_and_node() {
        let mut cluster = cluster();
        cluster.regions.truncate(2);
        cluster.regions[1].cordoned = true;
        let expected = "
  REGION    STATE            REGISTRY               NODES
  paris     ready            http://127.0.0.1:5001  1 at 127.0.0.1:7001
  virginia  ready, cordoned  http://127.0.0.1:5002  2 at 127.0.0.1:7002
";
        assert_eq!(String::from("\n") + &regions_table(&cluster, false), expected);
    }

    #[test]
    fn members_are_listed_below_their_region() {
        let mut cluster = cluster_with_siblings();
        cluster.regions.truncate(1);
        cluster.regions[0].nodes.truncate(1);
        cluster.regions[0].nodes[0].zone = Some("a".to_owned());
        cluster.regions[0].members_without_node.push("paris-2".to_owned());
        let expected = "
  REGION     STATE  REGISTRY               NODES
  paris      ready                         1/2 nodes
    paris-1  ready  http://127.0.0.1:5001  1 at 127.0.0.1:7001 in zone a
    paris-2  down   –                      –
";
        assert_eq!(String::from("\n") + &regions_table(&cluster, false), expected);
    }
}

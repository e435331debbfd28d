//! `regions`: lists the cluster's regions.

use itertools::Itertools as _;
use serde::Serialize;

use crate::cluster::{Cluster, Region, RegionState};
use crate::commands::status::page::state_cell;
use crate::failure::Failure;
use crate::options::CommonArgs;
use crate::output::{self, out, print_json, table};

#[derive(Serialize)]
struct RegionOutput<'a> {
    id: u32,
    name: &'a str,
    state: RegionState,
    cordoned: bool,
    up: bool,
    registry_url: &'a str,
    nodes: Vec<u64>,
}

pub(crate) async fn regions(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let cluster = endpoints.cluster().await?;
    if output.json {
        let line = |region: &'_ Region| -> Result<(), Failure> {
            print_json(&RegionOutput {
                id: region.id,
                name: &region.name,
                state: region.state,
                cordoned: region.cordoned,
                up: region.node().is_some(),
                registry_url: &region.registry_url,
                nodes: region.nodes.iter().map(|member| member.node).collect(),
            })
        };
        return cluster.regions.iter().try_for_each(line);
    }
    out!("{}", regions_table(&cluster, output::should_use_colour()));
    Ok(())
}

fn regions_table(cluster: &Cluster, colour: bool) -> String {
    let row = |region: &Region| {
        let nodes = region.nodes.iter().map(|member| format!("{} at {}", member.node, member.peer_address)).join(", ");
        vec![region.name.clone().into(), state_cell(region), region.registry_url.clone().into(), nodes.into()]
    };
    table::render(&["REGION", "STATE", "REGISTRY", "NODES"], cluster.regions.iter().map(row), colour)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::cluster;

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
}

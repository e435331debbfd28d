//! `leader`: shows and sets where Raft leadership is placed.

use clap::Subcommand;
use domain::RegionName;
use proto::admin::set_consensus_request::Change;
use serde_json::json;

use super::rpc;
use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::options::CommonArgs;
use crate::value_parsers::region_name;

#[derive(Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Show the leader and the placement setting
    Show(CommonArgs),
    /// Let leadership follow the region that makes most writes. This is the default
    Auto(CommonArgs),
    /// Leave leadership where it is. Failover still works
    Off(CommonArgs),
    /// Keep leadership in one region whenever that region is able to lead
    Pin {
        /// Region name
        #[arg(value_name = "REGION", value_parser = region_name)]
        region: RegionName,
        #[command(flatten)]
        common: CommonArgs,
    },
}

pub(crate) async fn run(command: LeaderCommand) -> Result<(), Failure> {
    match command {
        LeaderCommand::Show(CommonArgs { endpoints, output }) => {
            let cluster = endpoints.cluster().await?;
            let region = cluster.leader_region().map(|region| &region.name);
            let value = json!({ "leader": cluster.leader, "region": region, "placement": cluster.leader_placement });
            output.print(&value, |_| render(&cluster))
        }
        LeaderCommand::Auto(common) => {
            rpc::change(common, Change::AutoLeader(true), "leadership follows writes", |_| None).await
        }
        LeaderCommand::Off(common) => {
            rpc::change(common, Change::AutoLeader(false), "leader placement is off", |_| None).await
        }
        LeaderCommand::Pin { region, common } => {
            let done = format!("leadership is pinned to {region}");
            rpc::change(common, Change::PinLeader(region.to_string()), &done, pin_note).await
        }
    }
}

fn render(cluster: &Cluster) -> String {
    let leader = cluster.leader_region().zip(cluster.leader);
    let leader = leader.map_or("none reachable".to_owned(), |(region, node)| format!("{} (node {node})", region.name));
    let placement = match cluster.leader_placement.as_ref().map(|setting| (setting.mode.as_str(), &setting.region)) {
        None => rpc::NEEDS_UPGRADE.to_owned(),
        Some((_, Some(region))) => format!("pinned to {region}"),
        Some(("auto", _)) => "auto, follows the region that makes most writes".to_owned(),
        Some((mode, _)) => mode.to_owned(),
    };
    let note = pin_note(cluster).map(|note| format!("{note}\n")).unwrap_or_default();
    format!("leader: {leader}\nplacement: {placement}\n{note}")
}

/// Explains why the pinned region does not lead.
fn pin_note(cluster: &Cluster) -> Option<String> {
    let name = cluster.leader_placement.as_ref()?.region.as_ref()?;
    let region = cluster.region(name)?;
    let obstacle = match region.node() {
        Some(node) if node.is_leader => return None,
        None => "is unreachable",
        Some(_) if region.cordoned => "is cordoned",
        Some(_) if !region.has_voter() => "has no vote",
        Some(_) => {
            return Some(format!("{name} does not lead yet; `cluster-cli transfer-leader {name}` skips the wait"));
        }
    };
    Some(format!("{name} cannot lead while it {obstacle}"))
}

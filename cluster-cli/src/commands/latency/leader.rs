//! `leader`: shows and sets where Raft leadership is placed.

use clap::Subcommand;
use domain::RegionName;
use health::cluster::describe_member;
use proto::admin::set_consensus_request::Change;
use serde_json::json;

use super::rpc;
use crate::cluster::{Cluster, Member};
use crate::value_parsers::region_name;
use crate::{CommonArgs, Failure};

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
            let member = leading_member(&cluster).map(|member| &member.name);
            let placement = &cluster.leader_placement;
            let value = json!({ "leader": cluster.leader, "region": region, "member": member, "placement": placement });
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

fn leading_member(cluster: &Cluster) -> Option<&Member> {
    cluster.member_of(cluster.leader?)
}

fn render(cluster: &Cluster) -> String {
    let leader = match cluster.leader_region().zip(leading_member(cluster)) {
        Some((region, member)) => format!("{} (node {})", describe_member(&region.name, &member.name), member.node),
        None => "none reachable".to_owned(),
    };
    let placement = match cluster.leader_placement.as_ref().map(|setting| (setting.mode.as_str(), &setting.region)) {
        None => "unknown".to_owned(),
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
    if region.members().filter_map(|entry| entry.node()).any(|node| node.is_leader) {
        return None;
    }
    let can_lead = |member: &Member| member.votes && member.is_reachable() && !member.cordoned;
    let obstacle = if region.node().is_none() {
        "is unreachable"
    } else if region.cordoned {
        "is cordoned"
    } else if !region.has_voter() {
        "has no vote"
    } else if !region.nodes.iter().any(can_lead) {
        "has no voter that is up and uncordoned"
    } else {
        return Some(format!("{name} does not lead yet; `cluster-cli transfer-leader {name}` skips the wait"));
    };
    Some(format!("{name} cannot lead while it {obstacle}"))
}

#[cfg(test)]
mod tests {
    use health::cluster::LeaderPlacement;

    use super::*;
    use crate::cluster::tests::{cluster_with_siblings, stop};

    #[test]
    fn pin_is_met_by_any_member_and_needs_a_voter() {
        let mut cluster = cluster_with_siblings();
        cluster.leader_placement = Some(LeaderPlacement { mode: "pinned".into(), region: Some("paris".into()) });
        cluster.regions[0].nodes.reverse();
        assert_eq!(pin_note(&cluster), None);
        stop(&mut cluster.regions[0].nodes[2]);
        assert!(pin_note(&cluster).unwrap().contains("no voter that is up"));
    }
}

//! `timing`: shows and sets the round trip from which nodes derive their Raft timeouts.

use clap::Subcommand;
use health::cluster::Timeouts;
use itertools::Itertools as _;
use proto::admin::set_consensus_request::Change;
use serde_json::json;

use super::rpc;
use crate::cluster::{Cluster, MemberEntry, Node};
use crate::commands::members::render_member_table;
use crate::output::Cell;
use crate::output::units::{self, DASH};
use crate::value_parsers::duration_ms;
use crate::{CommonArgs, Failure};

#[derive(Debug, Subcommand)]
pub(crate) enum TimingCommand {
    /// Show the cluster-wide setting, and the timeouts in effect on each node
    Show(CommonArgs),
    /// Derive timeouts from measured round trips. This is the default for new clusters
    Auto(CommonArgs),
    /// Derive timeouts from a round trip that you choose
    #[command(after_help = "Examples:\n  cluster-cli timing fixed 250ms")]
    Fixed {
        /// The longest round trip between regions, at most 1s
        #[arg(value_name = "ROUND_TRIP", value_parser = round_trip_ms)]
        round_trip_ms: u32,
        #[command(flatten)]
        common: CommonArgs,
    },
}

fn round_trip_ms(text: &str) -> Result<u32, String> {
    let ms = duration_ms(text).ok().and_then(|ms| u32::try_from(ms).ok());
    ms.ok_or_else(|| "expected a round trip from 1ms to 1s, such as 250ms".to_owned())
}

pub(crate) async fn run(command: TimingCommand) -> Result<(), Failure> {
    match command {
        TimingCommand::Show(CommonArgs { endpoints, output }) => {
            let cluster = endpoints.cluster().await?;
            output.print(&to_json(&cluster), |colour| render(&cluster, colour))
        }
        TimingCommand::Auto(common) => {
            rpc::change(common, Change::AutoTiming(true), "timeouts follow measured round trips", preset_note).await
        }
        TimingCommand::Fixed { round_trip_ms, common } => {
            let done = format!("timeouts are fixed for a round trip of {round_trip_ms} ms");
            let note = |cluster: &Cluster| preset_note(cluster).or_else(|| too_short_note(cluster, round_trip_ms));
            rpc::change(common, Change::FixedRoundTripMs(round_trip_ms), &done, note).await
        }
    }
}

fn to_json(cluster: &Cluster) -> serde_json::Value {
    let regions = cluster.regions.iter().map(|region| {
        let (profile, timeouts) = region.node().map(|node| (&node.profile, node.timeouts)).unzip();
        let nodes = region.members().map(member_to_json).collect_vec();
        json!({ "name": region.name, "profile": profile, "timeouts": timeouts, "nodes": nodes })
    });
    let (mode, round_trip_ms) = cluster.timing.as_ref().map(|timing| (&timing.mode, timing.round_trip_ms)).unzip();
    json!({ "mode": mode, "round_trip_ms": round_trip_ms, "regions": regions.collect_vec() })
}

fn member_to_json(entry: MemberEntry<'_>) -> serde_json::Value {
    let (profile, timeouts) = entry.node().map(|node| (&node.profile, node.timeouts)).unzip();
    json!({ "member": entry.name, "profile": profile, "timeouts": timeouts })
}

fn preset_note(cluster: &Cluster) -> Option<String> {
    let names = cluster.reachable_nodes().filter(|node| node.profile != "auto").map(|node| &node.member).join(", ");
    (!names.is_empty())
        .then(|| format!("the setting is ignored in {names}; set raft.profile = \"auto\" there and restart"))
}

fn too_short_note(cluster: &Cluster, round_trip_ms: u32) -> Option<String> {
    let longest_us = cluster.reachable_nodes().filter_map(longest_round_trip_us).max()?;
    let longest = units::round_trip(longest_us);
    (longest_us / 1000 > u64::from(round_trip_ms))
        .then(|| format!("the longest measured round trip is {longest}; a lower setting can interrupt read leases"))
}

fn longest_round_trip_us(node: &Node) -> Option<u64> {
    node.links.iter().filter_map(|link| link.round_trip_us).max()
}

fn render(cluster: &Cluster, colour: bool) -> String {
    let setting = cluster.timing.as_ref().map(|timing| (timing.mode.as_str(), timing.round_trip_ms));
    let headline = match setting {
        None => "unknown".to_owned(),
        Some((_, None)) => "not set; run `cluster-cli timing auto` to follow measured round trips".to_owned(),
        Some((mode, Some(0))) => format!("{mode}, for round trips up to 125 ms"),
        Some((mode, Some(ms))) => format!("{mode}, for round trips up to {ms} ms"),
    };
    let note = setting
        .and_then(|(_, round_trip_ms)| round_trip_ms)
        .and_then(|_| preset_note(cluster))
        .map(|note| format!("  {note}\n"));
    format!("timing: {headline}\n{}{}", render_table(cluster, colour), note.unwrap_or_default())
}

pub(crate) fn render_table(cluster: &Cluster, colour: bool) -> String {
    let row = |entry: MemberEntry<'_>| {
        let timeouts = entry.node().and_then(|node| node.timeouts);
        let cell =
            |field: fn(Timeouts) -> u64| Cell::number(timeouts.map(field).map_or(DASH.to_owned(), units::milliseconds));
        [vec![
            entry.node().map_or(DASH, |node| &node.profile).into(),
            Cell::number(entry.node().and_then(longest_round_trip_us).map_or(DASH.to_owned(), units::round_trip)),
            cell(|timeouts| timeouts.heartbeat_ms),
            cell(|timeouts| timeouts.election_timeout_ms),
            cell(|timeouts| timeouts.read_lease_ms),
            cell(|timeouts| timeouts.read_wait_ms),
            cell(|timeouts| timeouts.failover_wait_ms),
        ]]
    };
    let heading = ["PROFILE", "FARTHEST PEER", "HEARTBEAT", "ELECTION", "READ LEASE", "READ WAIT", "FAILOVER WAIT"];
    render_member_table(cluster, &heading, row, colour)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn note_names_only_regions_with_a_preset() {
        let mut cluster = cluster();
        cluster.regions[0].nodes[0].status.as_mut().unwrap().profile = "auto".to_owned();
        assert!(preset_note(&cluster).unwrap().contains("ignored in virginia, tokyo;"));
    }

    #[test]
    fn setting_below_the_measured_round_trip_gets_a_note() {
        assert!(too_short_note(&cluster(), 50).unwrap().contains("80.4 ms"));
        assert_eq!(too_short_note(&cluster(), 80), None);
    }
}

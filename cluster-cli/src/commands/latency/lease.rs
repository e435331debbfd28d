//! `lease`: lists read leases, and excludes regions from them.

use clap::{Args, Subcommand};
use domain::RegionName;
use health::leases::{LeaseState, ReadLease};
use itertools::Itertools as _;
use proto::admin::set_consensus_request::Change;
use serde::Serialize;

use super::rpc;
use crate::cluster::{Cluster, Region};
use crate::failure::Failure;
use crate::options::CommonArgs;
use crate::output::table::{self, Cell, Style};
use crate::output::units::{self, DASH};
use crate::value_parsers::region_name;

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Show which regions hold a read lease, why others do not, and whom writes wait for
    List(CommonArgs),
    /// Stop a far or slow region from delaying writes. Its reads then take a round trip to the leader
    Exclude(LeaseRegion),
    /// Let an excluded region hold a read lease again
    Include(LeaseRegion),
}

#[derive(Args, Debug)]
pub(crate) struct LeaseRegion {
    /// Region name
    #[arg(value_name = "REGION", value_parser = region_name)]
    region: RegionName,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct LeaseOutput<'a> {
    region: &'a str,
    #[serde(flatten)]
    lease: &'a ReadLease,
}

pub(crate) async fn run(command: LeaseCommand) -> Result<(), Failure> {
    match command {
        LeaseCommand::List(CommonArgs { endpoints, output }) => {
            let cluster = endpoints.cluster().await?;
            let leases =
                cluster.regions.iter().map(|region| LeaseOutput { region: &region.name, lease: &region.read_lease });
            output.print_each(&leases.collect_vec(), |colour| render_table(&cluster, colour))
        }
        LeaseCommand::Exclude(LeaseRegion { region, common }) => {
            let note = |cluster: &Cluster| exclusion_note(cluster, region.as_str());
            let done = format!("{region} is excluded from read leases");
            rpc::change(common, Change::ExcludeRegion(region.to_string()), &done, note).await
        }
        LeaseCommand::Include(LeaseRegion { region, common }) => {
            let note = |cluster: &Cluster| {
                let lease = &cluster.region(region.as_str())?.read_lease;
                let is_lasting = matches!(lease.state, LeaseState::Disabled | LeaseState::Ineligible);
                Some(format!("{region} still gets no lease: {}", lease.reason.as_ref().filter(|_| is_lasting)?))
            };
            let done = format!("{region} may hold a read lease");
            rpc::change(common, Change::IncludeRegion(region.to_string()), &done, note).await
        }
    }
}

fn exclusion_note(cluster: &Cluster, name: &str) -> Option<String> {
    if cluster.leader_region().is_some_and(|leader| leader.name == name) {
        return Some(format!("this has no effect while {name} leads; see `cluster-cli transfer-leader --help`"));
    }
    let voters = cluster.regions.iter().filter(|region| region.has_voter()).count();
    let is_needed = voters == 2 && cluster.region(name)?.has_voter();
    is_needed.then(|| format!("writes still wait for {name}, because a majority of two voters needs both"))
}

fn render_table(cluster: &Cluster, colour: bool) -> String {
    let row = |Region { name, read_lease: lease, .. }: &Region| {
        let wait = match lease.write_wait_ms {
            Some(ms) => format!("yes, {} so far", units::milliseconds(ms)),
            None if lease.required_for_writes => "yes".to_owned(),
            None if cluster.leader_region().is_none_or(|leader| leader.name == *name) => DASH.to_owned(),
            None => "no".to_owned(),
        };
        let note = lease.reason.as_deref().or(lease.excluded.then_some("excluded when it does not lead"));
        vec![
            name.into(),
            Cell::styled(lease.state.as_str(), if lease.held { Style::Good } else { Style::Warn }),
            Cell::number(lease.round_trip_us.map_or(DASH.to_owned(), units::round_trip)),
            wait.into(),
            note.unwrap_or(DASH).into(),
        ]
    };
    table::render(&["REGION", "LEASE", "TO LEADER", "WRITES WAIT", "REASON"], cluster.regions.iter().map(row), colour)
}

/// The lines that `status` prints about leases. A single region needs none.
pub(crate) fn summary_lines(cluster: &Cluster) -> Vec<String> {
    if cluster.regions.len() < 2 {
        return Vec::new();
    }
    if cluster.timing.is_none() {
        let is_upgrading = cluster.regions.iter().filter_map(Region::node).any(|node| node.timeouts.is_some());
        return Vec::from_iter(is_upgrading.then(|| format!("read leases: {}", rpc::NEEDS_UPGRADE)));
    }
    let leases = || cluster.regions.iter().map(|region| (&region.name, &region.read_lease));
    let holders = leases()
        .filter(|(_, lease)| lease.held)
        .map(|(name, lease)| match lease.state {
            LeaseState::Leader => format!("{name} (leader)"),
            _ => name.clone(),
        })
        .join(", ");
    let required = leases().filter(|(_, lease)| lease.required_for_writes).map(|(name, _)| name).join(", ");
    let mut first = format!("read leases: {}", if holders.is_empty() { "none" } else { &holders });
    if !required.is_empty() {
        first += &format!(" · every write waits for {required}");
    }
    let mut lines = vec![first];
    for reason in leases().filter_map(|(_, lease)| lease.reason.as_ref()).unique() {
        let mut names = leases().filter(|(_, lease)| lease.reason.as_ref() == Some(reason)).map(|(name, _)| name);
        lines.push(format!("no read lease in {}: {reason}", names.join(", ")));
    }
    for (name, lease) in leases() {
        let waited = lease.notable_wait_ms().map(units::milliseconds);
        lines.extend(waited.map(|waited| format!("a write has been waiting {waited} for {name}")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use health::cluster::TimingSetting;

    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn summary_names_holders_reasons_and_delays() {
        let mut cluster = cluster();
        cluster.timing = Some(TimingSetting { mode: "auto".to_owned(), round_trip_ms: Some(0) });
        let held = |state| ReadLease { held: true, state, ..ReadLease::default() };
        cluster.regions[0].read_lease = held(LeaseState::Leader);
        cluster.regions[1].read_lease =
            ReadLease { required_for_writes: true, write_wait_ms: Some(600), ..held(LeaseState::Held) };
        cluster.regions[2].read_lease.reason = Some("an operator excluded it".to_owned());
        let expected = [
            "read leases: paris (leader), virginia · every write waits for virginia",
            "no read lease in tokyo: an operator excluded it",
            "a write has been waiting 600 ms for virginia",
        ];
        assert_eq!(summary_lines(&cluster), expected);
    }

    #[test]
    fn exclusion_that_cannot_speed_up_writes_gets_a_note() {
        let mut cluster = cluster();
        assert_eq!(exclusion_note(&cluster, "virginia"), None);
        assert!(exclusion_note(&cluster, "paris").unwrap().contains("while paris leads"));
        cluster.regions.pop();
        assert!(exclusion_note(&cluster, "virginia").unwrap().contains("needs both"));
    }
}

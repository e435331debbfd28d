//! `lease`: lists read leases, and excludes regions or members from them.

use clap::{Args, Subcommand};
use health::leases::{LeaseState, ReadLease};
use itertools::Itertools as _;
use proto::admin::set_consensus_request::Change;

use super::rpc;
use crate::cluster::{Cluster, Member, MemberEntry, Region};
use crate::commands::members::{Scope, render_member_table};
use crate::output::units::{self, DASH};
use crate::output::{Cell, Json, Style};
use crate::{CommonArgs, Failure};

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Show which members hold a read lease, why others do not, and whom writes wait for
    List(CommonArgs),
    /// Stop a far or slow region or member from delaying writes. Its reads then take a round trip to the leader
    Exclude(LeaseArgs),
    /// Let an excluded region or member hold a read lease again
    Include(LeaseArgs),
}

#[derive(Args, Debug)]
pub(crate) struct LeaseArgs {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    common: CommonArgs,
}

/// The lease of a region, and those of its members.
fn region_json(region: &Region) -> Json {
    let member_json = |member: &Member| {
        Json::default().with("node", member.node).with("member", &member.name).flatten(&member.read_lease)
    };
    let nodes = region.nodes.iter().map(member_json).collect_vec();
    Json::default().with("region", &region.name).flatten(&region.read_lease).with("nodes", nodes)
}

pub(crate) async fn run(command: LeaseCommand) -> Result<(), Failure> {
    match command {
        LeaseCommand::List(CommonArgs { endpoints, output }) => {
            let cluster = endpoints.cluster().await?;
            output.print_each(cluster.regions.iter().map(region_json), |colour| render_table(&cluster, colour))
        }
        LeaseCommand::Exclude(LeaseArgs { scope, common }) => {
            let (region, member) = scope.to_wire();
            let change = member.map_or(Change::ExcludeRegion(region), Change::ExcludeMember);
            let done = format!("{scope} is excluded from read leases");
            rpc::change(common, change, &done, |cluster| exclusion_note(cluster, &scope)).await
        }
        LeaseCommand::Include(LeaseArgs { scope, common }) => {
            let (region, member) = scope.to_wire();
            let change = member.map_or(Change::IncludeRegion(region), Change::IncludeMember);
            let done = format!("{scope} may hold a read lease");
            rpc::change(common, change, &done, |cluster| inclusion_note(cluster, &scope)).await
        }
    }
}

/// `None` for a member that has no node, unless it stands for its region.
fn lease_of(entry: MemberEntry<'_>) -> Option<&ReadLease> {
    if entry.region.has_named_members() { Some(&entry.member?.read_lease) } else { Some(&entry.region.read_lease) }
}

fn is_leader(cluster: &Cluster, entry: MemberEntry<'_>) -> bool {
    entry.member.is_some_and(|member| cluster.leader == Some(member.node))
}

fn exclusion_note(cluster: &Cluster, scope: &Scope) -> Option<String> {
    let mut excluded = cluster.members().filter(|entry| scope.contains(*entry));
    if let Some(MemberEntry { region, name, .. }) = excluded.find(|entry| is_leader(cluster, *entry)) {
        let subject = if region.has_named_members() { format!("on {name} while it") } else { format!("while {name}") };
        return Some(format!("this has no effect {subject} leads; see `cluster-cli transfer-leader --help`"));
    }
    let voters = cluster.members().filter(|entry| entry.member.is_some_and(|member| member.votes)).collect_vec();
    let others = voters.iter().filter(|entry| !scope.contains(**entry)).count();
    let cause = if voters.len() == 2 { "a majority of two voters needs both" } else { "a majority needs its votes" };
    let is_needed = others < voters.len() && others <= voters.len() / 2;
    is_needed.then(|| format!("writes still wait for {scope}, because {cause}"))
}

fn inclusion_note(cluster: &Cluster, scope: &Scope) -> Option<String> {
    cluster.members().filter(|entry| scope.contains(*entry)).find_map(|entry| {
        let lease = lease_of(entry)?;
        let is_lasting = matches!(lease.state, LeaseState::Disabled | LeaseState::Ineligible);
        Some(format!("{} still gets no lease: {}", entry.name, lease.reason.as_ref().filter(|_| is_lasting)?))
    })
}

fn render_table(cluster: &Cluster, colour: bool) -> String {
    let row = |entry: MemberEntry<'_>| {
        let lease = lease_of(entry)?;
        let wait = match lease.write_wait_ms {
            Some(ms) => format!("yes, {} so far", units::milliseconds(ms)),
            None if lease.required_for_writes => "yes".to_owned(),
            None if cluster.leader_region().is_none() || is_leader(cluster, entry) => DASH.to_owned(),
            None => "no".to_owned(),
        };
        let note = lease.reason.as_deref().or(lease.excluded.then_some("excluded when it does not lead"));
        Some(vec![
            Cell::styled(lease.state.to_string(), if lease.held { Style::Good } else { Style::Warn }),
            Cell::number(lease.round_trip_us.map_or(DASH.to_owned(), units::round_trip)),
            wait.into(),
            note.unwrap_or(DASH).into(),
        ])
    };
    render_member_table(cluster, &["LEASE", "TO LEADER", "WRITES WAIT", "REASON"], row, colour)
}

/// The lines that `status` prints about leases. A single member needs none.
pub(crate) fn summary_lines(cluster: &Cluster) -> Vec<String> {
    if cluster.members().count() < 2 || cluster.timing.is_none() {
        return Vec::new();
    }
    let leases = || cluster.members().filter_map(|entry| Some((entry.name, lease_of(entry)?)));
    let holders = leases()
        .filter(|(_, lease)| lease.held)
        .map(|(name, lease)| match lease.state {
            LeaseState::Leader => format!("{name} (leader)"),
            _ => name.to_owned(),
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
    use crate::cluster::tests::{cluster, cluster_with_siblings};
    use crate::commands::members::tests::scope;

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
        assert_eq!(exclusion_note(&cluster, &scope("virginia", None)), None);
        assert!(exclusion_note(&cluster, &scope("paris", None)).unwrap().contains("while paris leads"));
        cluster.regions.pop();
        assert!(exclusion_note(&cluster, &scope("virginia", None)).unwrap().contains("needs both"));
    }

    #[test]
    fn exclusion_of_a_member_is_not_confused_with_its_leading_sibling() {
        let cluster = cluster_with_siblings();
        assert_eq!(exclusion_note(&cluster, &scope("paris", Some("paris-2"))), None);
        assert!(exclusion_note(&cluster, &scope("paris", None)).unwrap().contains("on paris-1 while it leads"));
    }

    #[test]
    fn table_has_a_row_for_each_member() {
        let mut cluster = cluster_with_siblings();
        cluster.regions.truncate(1);
        cluster.regions[0].nodes[1].read_lease.state = LeaseState::Excluded;
        let expected = "
  REGION  MEMBER   LEASE     TO LEADER  WRITES WAIT  REASON
  paris   paris-1  pending           –  –            –
  paris   paris-2  excluded          –  no           –
  paris   paris-3  pending           –  no           –
";
        assert_eq!(String::from("\n") + &render_table(&cluster, false), expected);
    }
}

//! `doctor`: checks a running cluster, or a node that is about to join one. The nodes run the checks themselves.

mod report;

use std::time::Duration;

use clap::Args;
use domain::{AvailabilityZone, MemberName, RegionName, Token};
use futures_util::future::join_all;
use proto::admin::{CheckJoinRequest, CheckResult, DiagnoseRequest, Finding};

use self::report::{Outcome, Report, Row};
use super::init::local_node;
use super::members::NewMemberArgs;
use super::token::JoinToken;
use crate::client::call_uninitialized_node;
use crate::client::fan_out::{Inventory, Target};
use crate::output::errln;
use crate::value_parsers::{availability_zone, host_port, member_name, region_name};
use crate::{Client, CommonArgs, Exit, Failure};

/// Longer than a node waits for its store, or for a member to which it forwards the request.
const DEADLINE: Duration = Duration::from_secs(22);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli doctor                                       check every node, also without a quorum
  cluster-cli doctor --join 10.1.0.4:7000 --token lsj1-…   check a new node (run on its machine)

The checks change nothing and do not spend the token.
Exit codes: 0 no check failed, 1 a check failed, 3 no node could be asked,
4 --join was given for a node that is already in a cluster.")]
pub(crate) struct Doctor {
    /// Check whether an uninitialized node can join the cluster of the node at this peer address
    #[arg(long, value_name = "ADDRESS", value_parser = host_port)]
    join: Option<String>,
    /// Check only the node at this peer address. With --join, the default is that of `cluster-cli join`
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    node: Option<String>,
    /// Name of the new node's region
    #[arg(long, value_name = "NAME", value_parser = region_name, requires = "join")]
    region: Option<RegionName>,
    /// Name of the new member. Default: the region's name
    #[arg(long, value_name = "NAME", value_parser = member_name, requires = "region")]
    member: Option<MemberName>,
    /// Availability zone of the new member
    #[arg(long, value_name = "NAME", value_parser = availability_zone, requires = "region")]
    zone: Option<AvailabilityZone>,
    /// Id of the node that the new one will replace
    #[arg(long, value_name = "NODE", requires = "join")]
    replace: Option<u64>,
    #[command(flatten)]
    token: JoinToken,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(options: Doctor) -> Result<(), Failure> {
    let Doctor { join, node, region, member, zone, replace, token, common: CommonArgs { endpoints, output } } = options;
    let rows = match (join, node) {
        (Some(address), node) => {
            let new_member = region.map(|region| NewMemberArgs { region, member, zone });
            let request = join_request(&address, new_member.as_ref(), replace, token.read()?.as_ref());
            check_join(&local_node(node, Some(&address)).await, request).await?
        }
        (None, Some(node)) => check_node(&Target::at(&node).await?).await,
        (None, None) => join_all(Inventory::discover(&endpoints).await?.targets.iter().map(check_node)).await.concat(),
    };
    let report = Report::new(rows);
    output.print(&report, |colour| report.render(colour))?;
    report.verdict()
}

async fn check_node(target: &Target) -> Vec<Row> {
    let findings = match target.call(DEADLINE, DiagnoseRequest { node: target.node }, Client::diagnose).await {
        Ok(response) => response.findings,
        Err(Failure { message, hint, .. }) => {
            let result = CheckResult::Failed.into();
            vec![Finding { check: "node".to_owned(), result, message, hint, ..Finding::default() }]
        }
    };
    findings.into_iter().map(|finding| Row::new(&target.region, &target.member, finding)).collect()
}

pub(super) fn join_request(
    address: &str,
    new_member: Option<&NewMemberArgs>,
    replace: Option<u64>,
    token: Option<&Token>,
) -> CheckJoinRequest {
    CheckJoinRequest {
        member: address.to_owned(),
        region: new_member.map(|new| new.region.to_string()).unwrap_or_default(),
        member_name: new_member.and_then(|new| new.member.as_ref()).map(ToString::to_string).unwrap_or_default(),
        zone: new_member.and_then(|new| new.zone.as_ref()).map(ToString::to_string).unwrap_or_default(),
        replace: replace.unwrap_or(0),
        token: token.map(Token::reveal).unwrap_or_default(),
    }
}

async fn check_join(node: &str, request: CheckJoinRequest) -> Result<Vec<Row>, Failure> {
    let region = if request.region.is_empty() { "new node".to_owned() } else { request.region.clone() };
    let member = request.member_name.clone();
    let response = call_uninitialized_node(node, request, Client::check_join).await?;
    Ok(response.findings.into_iter().map(|finding| Row::new(&region, &member, finding)).collect())
}

/// Fails if the join could not complete, and prints other problems as warnings.
pub(super) async fn before_join(node: &str, request: CheckJoinRequest) -> Result<(), Failure> {
    let rows = match check_join(node, request).await {
        Ok(rows) => rows,
        Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
        // The node is a member already, is unsupported or rejects the arguments. The join handles each case.
        Err(_) => return Ok(()),
    };
    let problems = rows.iter().filter(|row| matches!(row.result, Outcome::Warning | Outcome::Failed));
    let (blockers, warnings): (Vec<&Row>, Vec<&Row>) = problems.partition(|row| row.blocks_join);
    for row in warnings {
        errln!("warning: {}\n         next: {}", row.describe(), row.advice());
    }
    let Some((first, others)) = blockers.split_first() else {
        let has_failure = rows.iter().any(|row| matches!(row.result, Outcome::Failed));
        let note = if has_failure { "; no failed check blocks the join" } else { "" };
        errln!("doctor: {}{note}", Report::new(rows).summary());
        return Ok(());
    };
    let mut details: Vec<_> = others.iter().map(|row| format!("also {}; {}", row.describe(), row.advice())).collect();
    details.push("nothing was changed, and no token was spent; --skip-checks joins without these checks".to_owned());
    // These are the exit codes with which the join itself fails.
    let exit = if matches!(first.check.as_str(), "store" | "certificate") { Exit::Failed } else { Exit::Unavailable };
    Err(Failure::new(exit, format!("cannot join: {}", first.describe()), first.advice()).with_details(details))
}

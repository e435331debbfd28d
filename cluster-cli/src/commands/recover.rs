//! `recover`: after a permanent loss of quorum, finds the surviving node with the most recent Raft log and prints the
//! recovery steps. With `--confirm`, it ends a recovery or restore.

mod confirm;

use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use health::cluster::describe_member;
use serde::Serialize;

use crate::client::connect::is_untrusted;
use crate::client::{endpoint_failure, request_node_status};
use crate::cluster::Node;
use crate::output::{Cell, table, units};
use crate::{CommonArgs, Failure};

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli recover --endpoint 10.1.0.4:7000,10.2.0.4:7000
  cluster-cli recover --confirm --dry-run

List every surviving node in --endpoint. This form changes nothing. It finds the most up-to-date node and prints the
commands to run on each machine. If a majority of the voters is reachable, no recovery is needed (exit code 4).

After a restore, recovery or rejoin, nodes keep the blob files that they found, so that you can still restore another
backup. Run --confirm once every member has rejoined and the images are the right ones.")]
pub(crate) struct Recover {
    /// Confirm a restore, recovery or rejoin, so that nodes delete the files that the metadata does not need
    #[arg(long)]
    confirm: bool,
    /// Show what --confirm would delete without changing anything
    #[arg(long, requires = "confirm")]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// The surviving nodes, sorted with the most recent log first.
#[derive(Debug, Serialize)]
struct SurvivorReport {
    survivors: Vec<Node>,
    /// One error message per endpoint that is unreachable or not a cluster member.
    silent: Vec<String>,
}

pub(crate) async fn recover(Recover { confirm, dry_run, common }: Recover) -> Result<(), Failure> {
    let CommonArgs { endpoints, output } = common;
    if confirm {
        return confirm::run(&endpoints, output, dry_run).await;
    }
    let responses = join_all(endpoints.list.iter().map(|endpoint| request_node_status(endpoint, STATUS_TIMEOUT))).await;
    let mut report = SurvivorReport { survivors: Vec::new(), silent: Vec::new() };
    for (endpoint, response) in endpoints.list.iter().zip(responses) {
        match response {
            // Do not skip a node that requires login: it may be healthy and have the most recent log.
            Err(status) if is_untrusted(&status) => return Err(endpoint_failure(endpoint, &status)),
            Ok(node)
                if report.survivors.iter().any(|seen| (&seen.cluster, seen.node) == (&node.cluster, node.node)) => {}
            Ok(node) if node.node > 0 => report.survivors.push(node),
            Ok(node) => report.silent.push(format!("{} is not a member of any cluster", node.peer_address)),
            Err(status) => report.silent.push(endpoint_failure(endpoint, &status).message),
        }
    }
    report.survivors.sort_by_key(|node| std::cmp::Reverse((node.last_log_term, node.last_log_index)));
    check_recoverable(&report)?;
    output.print(&report, |colour| render_plan(&report, colour))
}

fn check_recoverable(report: &SurvivorReport) -> Result<(), Failure> {
    let Some(first) = report.survivors.first() else {
        let hint = "pass the peer addresses of all surviving nodes with --endpoint; if none survived, \
                    restore a backup: `longshore-node restore --help`";
        return Err(Failure::unavailable("no region is reachable", hint).with_details(report.silent.clone()));
    };
    if let Some(node) = report.survivors.iter().find(|node| node.quorum_heard) {
        let message = format!("{} has quorum: there is nothing to recover", node.member);
        let kind = if node.member == node.region { "region" } else { "member" };
        let hint = format!("to replace an individual lost {kind}, see `cluster-cli join --help`");
        return Err(Failure::refused(message, hint));
    }
    if let Some(other) = report.survivors.iter().find(|node| node.cluster != first.cluster) {
        let message = format!("{} and {} belong to different clusters", first.member, other.member);
        return Err(Failure::usage(message, "pass only endpoints of the same cluster"));
    }
    Ok(())
}

fn render_plan(report: &SurvivorReport, colour: bool) -> String {
    let row = |node: &Node| {
        vec![
            describe_member(&node.region, &node.member).into(),
            Cell::number(node.node.to_string()),
            Cell::number(node.last_log_term.to_string()),
            Cell::number(units::thousands(node.last_log_index)),
            node.peer_address.clone().into(),
        ]
    };
    let mut page =
        table::render(&["REGION", "NODE", "TERM", "LAST INDEX", "PEER"], report.survivors.iter().map(row), colour);
    for error in &report.silent {
        page.push_str(&format!("  {error}\n"));
    }
    let Some(first) = report.survivors.first() else { return page };
    page.push_str(&reconnection_advice(&report.survivors));
    let has_named_members = report.survivors.iter().any(|node| node.member != node.region);
    let kind = if has_named_members { "member" } else { "region" };
    page.push_str(&format!(
        "\n{0} has the most recent log. If the unreachable {kind}s are permanently lost:\n\
         1. stop all surviving nodes\n\
         2. on the machine of {0}: longshore-node recover --yes --config FILE, then start its node\n\
         3. on each other machine: longshore-node reset --yes --config FILE, then start its node\n\
         4. rejoin each other {kind}; step 2 prints these commands with the names and addresses filled in:\n{2}\
         5. cluster-cli verify --endpoint {1}\n\
         6. cluster-cli recover --confirm --endpoint {1}\n\
         Writes and blobs that existed only in the lost {kind}s cannot be recovered.\n",
        first.member,
        first.peer_address,
        rejoin_commands(first, has_named_members)
    ));
    page
}

/// Nodes that have only lost each other's addresses need no recovery, which would discard the other logs.
fn reconnection_advice(survivors: &[Node]) -> String {
    if survivors.len() < 2 {
        return "\nIf the other nodes run at new addresses, do not recover: pass those with --endpoint too.\n"
            .to_owned();
    }
    let entries = Vec::from_iter(survivors.iter().map(|node| format!("{} = {:?}", node.node, node.peer_address)));
    format!(
        "\nIf these nodes are a majority, do not recover: reconnect them. If their addresses have changed, set \
         peer.via\nby adding this line to the [peer] section of each, and restart them:\n  via = {{ {} }}\n",
        entries.join(", ")
    )
}

fn rejoin_commands(survivor: &Node, has_named_members: bool) -> String {
    let address = &survivor.peer_address;
    let member = if has_named_members { " --member NAME" } else { "" };
    let join = format!("   cluster-cli join {address} --node HOST:PORT --region NAME{member}");
    if survivor.insecure {
        return format!("{join} --insecure\n");
    }
    format!("   cluster-cli token create --join --region NAME --endpoint {address}\n{join} --token TOKEN\n")
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::cluster::tests::node;
    use crate::failure::Exit;

    #[test]
    fn recommends_survivor_only_without_quorum() {
        let mut report = SurvivorReport { survivors: vec![node(1, "paris"), node(2, "oslo")], silent: Vec::new() };
        assert_eq!(check_recoverable(&report).unwrap_err().exit, Exit::Refused);
        for node in &mut report.survivors {
            node.quorum_heard = false;
        }
        assert_eq!(check_recoverable(&report), Ok(()));
        let page = render_plan(&report, false);
        assert!(
            page.contains("\nparis has the most recent log.") && page.contains("on the machine of paris:"),
            "{page}"
        );
        report.survivors.clear();
        assert_eq!(check_recoverable(&report).unwrap_err().exit, Exit::Unavailable);
    }

    #[test]
    fn plan_names_the_surviving_member() {
        let survivors = vec![Node { member: "paris-2".to_owned(), ..node(1, "paris") }];
        let page = render_plan(&SurvivorReport { survivors, silent: Vec::new() }, false);
        assert!(page.contains("on the machine of paris-2:") && page.contains("--member NAME --token"), "{page}");
    }
}

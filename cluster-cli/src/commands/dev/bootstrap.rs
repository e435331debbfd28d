//! Bootstraps the dev cluster. The first node initializes it and the others join. A node whose data was wiped replaces
//! its region's previous node.

use std::time::Duration;

use domain::Durability;

use super::process::RegionProcess;
use crate::client::{Endpoints, node_status};
use crate::cluster::{Cluster, Node, Phase};
use crate::commands::init::init_node;
use crate::commands::join::{JoinOptions, join_node};
use crate::commands::token::issue_token;
use crate::failure::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// All nodes must answer in the same round, also on a busy machine.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a node to replay a large Raft log.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The next bootstrap action. Nodes are identified by their index in the region list.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Some node is unreachable, starting or draining.
    Wait,
    /// No node is a member yet, so this node initializes the cluster.
    Init(usize),
    /// Node `new` joins the cluster through node `member`.
    Join { new: usize, member: usize },
    /// All nodes are members.
    Done,
}

/// Chooses the next step. A phase of `None` means that the node has not responded yet.
fn next_step(phases: &[Option<Phase>]) -> Step {
    let settled = |phase: &Option<Phase>| matches!(phase, Some(Phase::Unjoined | Phase::Member));
    if !phases.iter().all(settled) {
        return Step::Wait;
    }
    let first = |wanted: Phase| phases.iter().position(|phase| *phase == Some(wanted));
    match (first(Phase::Unjoined), first(Phase::Member)) {
        (Some(new), Some(member)) => Step::Join { new, member },
        (Some(new), None) => Step::Init(new),
        (None, _) => Step::Done,
    }
}

/// Runs bootstrap steps until every node is a member. Passes progress messages to `report`.
pub(crate) async fn form_cluster(
    regions: &mut [RegionProcess],
    durability: Durability,
    mut report: impl FnMut(&str),
) -> Result<(), Failure> {
    let started = tokio::time::Instant::now();
    loop {
        check_running(regions)?;
        let phases = fetch_phases(regions).await;
        match next_step(&phases) {
            Step::Done => return Ok(()),
            Step::Wait if started.elapsed() > STARTUP_TIMEOUT => return Err(startup_timeout_error(regions, &phases)),
            Step::Wait => tokio::time::sleep(POLL_INTERVAL).await,
            Step::Init(new) => {
                let region = &regions[new].plan;
                report(&format!("{} is initializing a new cluster", region.name));
                init_node(&region.peer_address(), region.name, None, durability, OPERATOR, false).await?;
            }
            Step::Join { new, member } => match join(regions, new, member, &mut report).await {
                // Joining is idempotent, so the next iteration can retry.
                Err(failure) if failure.exit == Exit::Unavailable => tokio::time::sleep(POLL_INTERVAL).await,
                result => result?,
            },
        }
    }
}

/// Name of the operator that owns a dev cluster.
const OPERATOR: &str = "dev";
const JOIN_TOKEN_TTL: Duration = Duration::from_secs(600);

async fn join(
    regions: &[RegionProcess],
    new: usize,
    member: usize,
    mut report: impl FnMut(&str),
) -> Result<(), Failure> {
    let region = &regions[new].plan;
    let member = regions[member].plan.peer_address();
    let endpoints = Endpoints::new(vec![member.clone()]).quiet();
    let replace = node_to_replace(&endpoints.cluster().await?, region.name);
    match replace {
        Some(node) => report(&format!("{} lost its data and is rejoining to replace node {node}", region.name)),
        None => report(&format!("{} is joining", region.name)),
    }
    let token = if region.is_insecure {
        None
    } else {
        Some(issue_token(&endpoints, None, region.name, JOIN_TOKEN_TTL).await?.0)
    };
    let request =
        JoinOptions { region: region.name, coordinates: None, replace, witness: false, token: token.as_ref() };
    join_node(&region.peer_address(), &member, request).await.map(drop)
}

/// The id of the region's newest registered node, which a wiped node must replace.
fn node_to_replace(cluster: &Cluster, region: &str) -> Option<u64> {
    cluster.region(region)?.nodes.iter().map(|member| member.node).max()
}

async fn fetch_phases(regions: &[RegionProcess]) -> Vec<Option<Phase>> {
    let fetch_status = |region: &RegionProcess| {
        let peer = region.plan.peer_address();
        async move { node_status(&peer, STATUS_TIMEOUT).await.ok() }
    };
    let statuses: Vec<Option<Node>> = futures_util::future::join_all(regions.iter().map(fetch_status)).await;
    statuses.into_iter().map(|node| node.map(|node| node.phase)).collect()
}

pub(crate) fn check_running(regions: &mut [RegionProcess]) -> Result<(), Failure> {
    for region in regions {
        if let Some(reason) = region.poll_exit() {
            let message = format!("the node in {} went down during cluster startup ({reason})", region.plan.name);
            let hint = format!("see the full log in {}", region.plan.log_file().display());
            return Err(Failure::failed(message, hint).with_details(region.log_tail(12)));
        }
    }
    Ok(())
}

fn startup_timeout_error(regions: &[RegionProcess], phases: &[Option<Phase>]) -> Failure {
    let waiting = regions.iter().zip(phases).filter(|(_, phase)| !matches!(phase, Some(Phase::Member)));
    let lines = waiting.map(|(region, _)| format!("{}   log: {}", region.plan.name, region.plan.log_file().display()));
    let message = format!("some nodes did not start within {} s", STARTUP_TIMEOUT.as_secs());
    Failure::unavailable(message, "check the logs, then run the command again to resume").with_details(lines.collect())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn bootstrap_waits_for_all_nodes_to_respond() {
        use Phase::{Draining, Member, Starting, Unjoined};
        let cases = [
            (vec![Some(Unjoined), None, Some(Unjoined)], Step::Wait),
            (vec![Some(Unjoined), Some(Starting)], Step::Wait),
            (vec![Some(Unjoined), Some(Draining)], Step::Wait),
            (vec![Some(Unjoined), Some(Unjoined)], Step::Init(0)),
            (vec![Some(Member), Some(Unjoined), Some(Unjoined)], Step::Join { new: 1, member: 0 }),
            (vec![Some(Unjoined), Some(Member), Some(Member)], Step::Join { new: 0, member: 1 }),
            (vec![Some(Member), Some(Member)], Step::Done),
        ];
        for (phases, step) in cases {
            assert_eq!(next_step(&phases), step, "{phases:?}");
        }
    }

    #[test]
    fn wiped_region_replaces_its_newest_node() {
        let cluster = crate::cluster::tests::cluster();
        assert_eq!(node_to_replace(&cluster, "tokyo"), Some(3));
        assert_eq!(node_to_replace(&cluster, "sydney"), None);
    }
}

//! Bootstraps the dev cluster. The first node initializes it and the others join. A node whose data was wiped replaces
//! its member's previous node.

use std::time::Duration;

use domain::Durability;
use proto::admin::JoinRequest;

use super::plan::MemberPlan;
use super::process::MemberProcess;
use crate::client::node_status;
use crate::cluster::{Cluster, Phase};
use crate::commands::init::init_node;
use crate::commands::join::{join_node, join_request};
use crate::commands::token::issue_token;
use crate::{Endpoints, Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// All nodes must answer in the same round, also on a busy machine.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for a node to replay a large Raft log.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The next bootstrap action. Nodes are identified by their index in the list of members.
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
    members: &mut [MemberProcess],
    durability: Durability,
    mut report: impl FnMut(&str),
) -> Result<(), Failure> {
    let mut started = tokio::time::Instant::now();
    loop {
        check_running(members)?;
        let phases = fetch_phases(members).await;
        match next_step(&phases) {
            Step::Done => {
                await_format_level(members).await;
                return Ok(());
            }
            Step::Wait if started.elapsed() > STARTUP_TIMEOUT => return Err(startup_timeout_error(members, &phases)),
            Step::Wait => tokio::time::sleep(POLL_INTERVAL).await,
            Step::Init(new) => {
                let plan = &members[new].plan;
                report(&format!("{} is initializing a new cluster", plan.name));
                init_node(&plan.peer_address(), &plan.new_member()?, None, durability, OPERATOR, false).await?;
            }
            Step::Join { new, member } => match join(&members[new].plan, &members[member].plan, &mut report).await {
                // Joining is idempotent, so the next iteration can retry.
                Err(failure) if failure.exit == Exit::Unavailable => tokio::time::sleep(POLL_INTERVAL).await,
                Err(failure) => return Err(failure),
                // The timeout applies to each node, because there can be dozens.
                Ok(()) => started = tokio::time::Instant::now(),
            },
        }
    }
}

/// Name of the operator that owns a dev cluster.
const OPERATOR: &str = "dev";
const JOIN_TOKEN_TTL: Duration = Duration::from_secs(600);

async fn join(plan: &MemberPlan, member: &MemberPlan, mut report: impl FnMut(&str)) -> Result<(), Failure> {
    let address = member.peer_address();
    let endpoints = Endpoints::new(vec![address.clone()]).quiet();
    let cluster = endpoints.cluster().await?;
    // Old data may not know member names yet.
    if plan.name != plan.region && is_format_level_rising(&cluster) {
        return Err(Failure::unavailable("the cluster has not raised its format level yet", "retry"));
    }
    let replace = node_to_replace(&cluster, &plan.name);
    match replace {
        Some(node) => report(&format!("{} lost its data and is rejoining to replace node {node}", plan.name)),
        None => report(&format!("{} is joining", plan.name)),
    }
    let token = if plan.is_insecure {
        None
    } else {
        Some(issue_token(&endpoints, None, plan.region, JOIN_TOKEN_TTL, None).await?.0)
    };
    let request = join_request(&address, &plan.new_member()?, token.as_ref());
    join_node(&plan.peer_address(), JoinRequest { replace: replace.unwrap_or(0), ..request }).await.map(drop)
}

/// Waits until a cluster with old data accepts writes. After the timeout, the next write reports the cause.
async fn await_format_level(members: &[MemberProcess]) {
    let endpoints = Endpoints::new(members.iter().map(|member| member.plan.peer_address()).collect()).quiet();
    let deadline = tokio::time::Instant::now() + STARTUP_TIMEOUT;
    while tokio::time::Instant::now() < deadline
        && endpoints.cluster().await.is_ok_and(|cluster| is_format_level_rising(&cluster))
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Old data opens at its old level, which the leader raises once every node has started.
fn is_format_level_rising(cluster: &Cluster) -> bool {
    cluster.reachable_nodes().all(|node| node.format_level_max.is_some_and(|max| max > cluster.format_level))
}

/// The id of the member's registered node, which a wiped node must replace.
fn node_to_replace(cluster: &Cluster, member: &str) -> Option<u64> {
    Some(cluster.members().find(|entry| entry.name == member)?.member?.node)
}

async fn fetch_phases(members: &[MemberProcess]) -> Vec<Option<Phase>> {
    let fetch_phase =
        async |member: &MemberProcess| Some(node_status(&member.plan.peer_address(), STATUS_TIMEOUT).await.ok()?.phase);
    futures_util::future::join_all(members.iter().map(fetch_phase)).await
}

pub(crate) fn check_running(members: &mut [MemberProcess]) -> Result<(), Failure> {
    for member in members {
        if let Some(reason) = member.poll_exit() {
            let message = format!("the node in {} went down during cluster startup ({reason})", member.plan.name);
            let hint = format!("see the full log in {}", member.plan.log_file().display());
            return Err(Failure::failed(message, hint).with_details(member.log_tail(12)));
        }
    }
    Ok(())
}

fn startup_timeout_error(members: &[MemberProcess], phases: &[Option<Phase>]) -> Failure {
    let waiting = members.iter().zip(phases).filter(|(_, phase)| !matches!(phase, Some(Phase::Member)));
    let lines = waiting.map(|(member, _)| format!("{}   log: {}", member.plan.name, member.plan.log_file().display()));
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
    fn wiped_member_replaces_its_own_node() {
        let cluster = crate::cluster::tests::cluster_with_siblings();
        assert_eq!(node_to_replace(&cluster, "paris-2"), Some(4));
        assert_eq!(node_to_replace(&cluster, "paris-4"), None);
        assert_eq!(node_to_replace(&cluster, "tokyo"), Some(3));
        assert_eq!(node_to_replace(&cluster, "sydney"), None);
    }
}

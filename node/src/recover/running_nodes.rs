//! Keeps `recover`, `restore` and `reset` from harming a cluster that is still running.
//!
//! A running node shows itself at its peer address, or in the bucket that it uses.

use std::collections::{BTreeMap, BTreeSet};

use consensus::SealKeys;
use consensus::bootstrap::{self, LocalNode};
use domain::{ClusterId, NodeId};
use itertools::Itertools as _;
use proto::admin::HelloResponse;

use crate::config::Config;
use crate::output::{CommandResult, fail, note};
use crate::peer_probe::find_members;
use crate::server::consensus_config;

const RESTORE_ADVICE: &str = "To practise a restore, add --drill. To replace that cluster, first stop all its nodes";
const RECOVER_HINT: &str = "nothing was changed. If a majority of the voters still exists, start this node again or \
     replace it. Otherwise stop all nodes, and recover only one";

/// Fails if the cluster of a backup is running, or if its bucket cannot show that it is unused.
pub(super) fn check_restore(
    config: &Config,
    cluster: ClusterId,
    addresses: BTreeMap<NodeId, String>,
) -> Result<(), String> {
    let sign = match describe_members(&probe(config, cluster, addresses)?) {
        None => describe_bucket_user(config, cluster)?,
        found => found,
    };
    sign.map_or(Ok(()), |sign| Err(format!("the cluster of this backup is still running: {sign}\n{RESTORE_ADVICE}")))
}

/// Fails if another node of this node's cluster is running. An unreachable bucket does not stop a recovery.
pub(super) fn check_recovery(config: &Config) -> CommandResult {
    let Some((local, members)) = probe_peers(config)? else { return Ok(()) };
    let sign = describe_members(&members).or_else(|| {
        describe_bucket_user(config, local.cluster).inspect_err(|reason| note(&format!("warning: {reason}"))).ok()?
    });
    sign.map_or(Ok(()), |sign| Err(fail(format!("the cluster is still running: {sign}"), RECOVER_HINT)))
}

/// Fails if running nodes need this node's vote. Without it, they could neither take writes nor admit its replacement.
pub(super) fn check_reset(config: &Config) -> CommandResult {
    let Some((local, members)) = probe_peers(config)? else { return Ok(()) };
    let peers = members.iter().map(|(_, peer)| peer).filter(|peer| peer.incarnation == local.incarnation.0);
    let missing = missing_voters(local.node, &Vec::from_iter(peers));
    if missing.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the running nodes have no majority without this one, so it could not join them again (voters that do not \
         answer: {})",
        missing.iter().join(", ")
    );
    let hint = "nothing was changed. Start the missing voters first. If they cannot run again, find a survivor with \
                `cluster-cli recover`, and recover it before you reset this node";
    Err(fail(message, hint))
}

/// The voters that do not run, if `node` is one of them and `peers` are no majority.
fn missing_voters(node: NodeId, peers: &[&HelloResponse]) -> BTreeSet<u64> {
    let running: BTreeSet<u64> = peers.iter().map(|peer| peer.node).collect();
    let needs_node = |peer: &&HelloResponse| {
        let votes = peer.voters.iter().filter(|voter| running.contains(voter)).count();
        peer.voters.contains(&node.0) && votes * 2 <= peer.voters.len()
    };
    if !peers.iter().all(needs_node) {
        return BTreeSet::new();
    }
    peers.iter().flat_map(|peer| &peer.voters).copied().filter(|voter| !running.contains(voter)).collect()
}

type Members = Vec<(String, HelloResponse)>;

/// `None` if this node has no readable identity or is not stopped, which the command itself deals with.
fn probe_peers(config: &Config) -> CommandResult<Option<(LocalNode, Members)>> {
    let Ok(Some(local)) = bootstrap::read_local_node(&config.storage.data) else { return Ok(None) };
    let Ok(addresses) = bootstrap::read_peer_addresses(&consensus_config(config, SealKeys::default())) else {
        return Ok(None);
    };
    let members = probe(config, local.cluster, addresses).map_err(|reason| fail(reason, "check the process limits"))?;
    Ok(Some((local, members)))
}

/// Also tries the addresses in the configuration, because nodes may have moved since `addresses` were recorded.
fn probe(config: &Config, cluster: ClusterId, mut addresses: BTreeMap<NodeId, String>) -> Result<Members, String> {
    if tls::drill::is_active() {
        return Ok(Vec::new());
    }
    addresses.extend(config.peer.via.0.clone());
    let configured = config.bootstrap_peers().into_iter().map(str::to_owned).chain([config.peer_address()]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot look for running nodes: {error}"))?;
    let members = runtime.block_on(find_members(cluster, addresses.into_values().chain(configured).collect()));
    // A name lookup may still hang.
    runtime.shutdown_background();
    Ok(members)
}

fn describe_members(members: &Members) -> Option<String> {
    let addresses = members.iter().map(|(address, _)| address).join(", ");
    (!members.is_empty()).then(|| format!("it answers at {addresses}"))
}

fn describe_bucket_user(config: &Config, cluster: ClusterId) -> Result<Option<String>, String> {
    let Some(bucket) = config.bucket() else { return Ok(None) };
    let url = &bucket.url;
    let user = blobs::find_bucket_user(&bucket, cluster);
    let user = user.map_err(|error| format!("cannot check whether a running node uses {url}: {error}"))?;
    Ok(user.map(|node| format!("its node {node} is using {url}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_is_refused_only_while_running_nodes_need_the_vote() {
        let missing = |voters: &[u64], running: &[u64]| {
            let answer = |node: &u64| HelloResponse { node: *node, voters: voters.to_vec(), ..Default::default() };
            let peers = Vec::from_iter(running.iter().map(answer));
            Vec::from_iter(missing_voters(NodeId(1), &Vec::from_iter(&peers)))
        };
        assert_eq!(missing(&[1, 2], &[2]), [1]);
        assert_eq!(missing(&[1, 2, 3], &[2, 2]), [1, 3], "a node with two addresses has one vote");
        assert_eq!(missing(&[1, 2, 3], &[2, 4]), [1, 3], "a learner has no vote");
        assert!(missing(&[1, 2, 3], &[2, 3]).is_empty());
        assert!(missing(&[2, 3, 4], &[2]).is_empty(), "the node is no voter");
        assert!(missing(&[1, 2, 3], &[]).is_empty(), "no node is running");
    }
}

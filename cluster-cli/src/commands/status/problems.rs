//! Finds the problems and warnings in a cluster status.

use crate::cluster::{Cluster, Member, Node, Region, RegionState};
use crate::output::units;

/// Under-replicated blobs are reported once any region lags by this much.
const UNDER_REPLICATED_LAG_MS_MIN: u64 = 2000;

/// Warns about blobs that exist in only one region while replication is lagging.
fn under_replication_warnings(cluster: &Cluster) -> Vec<String> {
    let is_lagging = cluster.regions.iter().any(|region| region.lag_ms >= UNDER_REPLICATED_LAG_MS_MIN);
    let sole_holders = cluster.regions.iter().filter(|region| is_lagging && region.alone_blobs > 0);
    let format_warning = |region: &Region| {
        let (blobs, bytes) = (units::count(region.alone_blobs, "blob", "blobs"), units::bytes(region.alone_bytes));
        format!("{}: {blobs} ({bytes}) not yet replicated, and would be lost with this region", region.name)
    };
    sole_holders.map(format_warning).collect()
}

/// All warnings printed below the tables.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<String> {
    let mut warnings = region_problems(cluster);
    warnings.extend(under_replication_warnings(cluster));
    for node in cluster.regions.iter().filter_map(Region::node) {
        if let Some(duration) = node.quorum_lost_ms.map(units::duration_ms) {
            let permissions = format!("using the permissions of revision {}", units::thousands(node.applied));
            warnings.push(format!("{}: no quorum contact for at least {duration}; {permissions}", node.region));
        }
        warnings.extend(node.remarks.iter().map(|warning| format!("{}: {warning}", node.region)));
    }
    warnings.extend(shared_bucket_warnings(cluster));
    warnings.extend(mixed_profiles_warning(cluster));
    if cluster.has_insecure_node() {
        warnings.push("peers and operators are not authenticated (peer.insecure = true)".to_owned());
    }
    if cluster.regions.len() == 2 {
        warnings.push("two regions: losing either one stops writes".to_owned());
    }
    warnings
}

/// Names each region's `raft.profile` if they are not all the same.
fn mixed_profiles_warning(cluster: &Cluster) -> Option<String> {
    let nodes: Vec<_> = cluster.regions.iter().filter_map(Region::node).collect();
    let each: Vec<String> = nodes.iter().map(|node| format!("{} {}", node.region, node.profile)).collect();
    let differ = nodes.iter().any(|node| node.profile != nodes[0].profile);
    differ.then(|| {
        format!(
            "raft.profile differs ({}): this is safe, but causes needless elections; set the same profile everywhere",
            each.join(", ")
        )
    })
}

/// One warning for each set of regions that share a bucket.
fn shared_bucket_warnings(cluster: &Cluster) -> impl Iterator<Item = String> {
    let names: Vec<&String> = cluster.regions.iter().map(|region| &region.name).collect();
    cluster.regions.iter().enumerate().filter_map(move |(position, region)| {
        let is_first = !region.beside.is_empty() && !names[..position].iter().any(|name| region.beside.contains(name));
        let all = || std::iter::once(&region.name).chain(&region.beside).cloned().collect::<Vec<String>>().join(", ");
        is_first.then(|| format!("{}: these regions share a bucket and count as one replica", all()))
    })
}

/// One message for each problem that makes `status --check` fail.
pub(crate) fn health_problems(cluster: &Cluster) -> Vec<String> {
    let writes = (!cluster.writes_ok).then(|| format!("no writes: {}", no_writes_reason(cluster)));
    writes.into_iter().chain(region_problems(cluster)).collect()
}

pub(crate) fn no_writes_reason(cluster: &Cluster) -> &str {
    cluster.no_writes.as_deref().unwrap_or("a majority of the regions is unreachable")
}

/// Reports missing, non-voting, unreachable and degraded nodes, lost blobs, and state divergence.
fn region_problems(cluster: &Cluster) -> Vec<String> {
    let mut problems = Vec::new();
    for region in &cluster.regions {
        if region.nodes.is_empty() {
            problems.push(format!("{}: the region has no node", region.name));
        } else if region.state == RegionState::Ready && !region.has_voter() {
            let message = "the node is not a voter yet and does not count towards quorum";
            problems.push(format!("{}: {message}", region.name));
        }
        for member in &region.nodes {
            let Member { node, peer_address, votes: _, status, unreachable } = member;
            if let Some(reason) = unreachable {
                problems.push(format!("{}: node {node} at {peer_address}: {reason}", region.name));
            }
            for degradation in status.iter().flat_map(|node| &node.impaired) {
                problems.push(format!("{}: {degradation}", region.name));
            }
        }
    }
    problems.extend(lost_blobs_warning(cluster));
    problems.extend(divergence_warning(cluster));
    problems
}

/// Reports blobs with no remaining replica. Each region counts those in its own backlog, so the highest count is the
/// most complete.
fn lost_blobs_warning(cluster: &Cluster) -> Option<String> {
    let region =
        cluster.regions.iter().max_by_key(|region| region.lost_blobs).filter(|region| region.lost_blobs > 0)?;
    let (count, bytes) = (units::count(region.lost_blobs, "blob", "blobs"), units::bytes(region.lost_bytes));
    let (are, them) = if region.lost_blobs == 1 { ("is", "it") } else { ("are", "them") };
    let first = region.lost.first().map_or(String::new(), |first| format!(", starting with {first}"));
    Some(format!("{count} ({bytes}) {are} lost (no active region has a replica): push {them} again{first}"))
}

/// Reports two nodes with different state hashes at the same log index, which must never happen.
fn divergence_warning(cluster: &Cluster) -> Option<String> {
    let nodes: Vec<&Node> = cluster.regions.iter().filter_map(Region::node).collect();
    for (position, one) in nodes.iter().enumerate() {
        for other in &nodes[position + 1..] {
            if one.state_hash_index == other.state_hash_index && one.state_hash != other.state_hash {
                let index = one.state_hash_index;
                return Some(format!(
                    "the metadata of {} and {} has diverged at revision {index}",
                    one.region, other.region
                ));
            }
        }
    }
    None
}

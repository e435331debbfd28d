//! Finds the problems and warnings in a cluster status.

use itertools::Itertools as _;
use serde::Serialize;

use crate::cluster::{Cluster, Member, NodeProblem, Region, RegionState};
use crate::units;

/// Under-replicated blobs are reported once any region lags by this much.
const UNDER_REPLICATED_LAG_MS_MIN: u64 = 2000;

macro_rules! codes {
    ($($variant:ident = $code:literal: $meaning:literal,)*) => {
        #[derive(Clone, Copy)]
        enum Code { $($variant,)* }

        /// The stable codes of what this module finds, with their meanings. They appear in the CLI reference.
        pub const CODES: &[(&str, &str)] = &[$(($code, $meaning),)*];
    };
}

codes! {
    WritesUnavailable = "writes_unavailable":
        "Problem: writes are unavailable, and the node sent no code for the cause",
    RegionWithoutNode = "region_without_node": "Problem: a region has no node",
    RegionWithoutVoter = "region_without_voter": "Problem: a ready region has no Raft voter",
    NodeUnreachable = "node_unreachable": "Problem: a node did not respond",
    BlobsLost = "blobs_lost": "Problem: images need blobs that have no replica in any active region",
    StateHashMismatch = "state_hash_mismatch": "Problem: two nodes have different metadata at the same revision",
    UnderReplicated = "under_replicated": "Warning: replication lags, and some blobs exist in only one region",
    QuorumContactLost = "quorum_contact_lost":
        "Warning: a node has no contact with a quorum, so its permissions may be out of date",
    SharedBucket = "shared_bucket": "Warning: several regions share a bucket and count as one replica",
    MixedRaftProfiles = "mixed_raft_profiles": "Warning: `raft.profile` differs between regions",
    InsecurePeers = "insecure_peers": "Warning: a node runs without mTLS",
    TwoRegions = "two_regions": "Warning: the cluster has two regions, so losing either stops writes",
    CheckingImages = "checking_images": "Warning: the search for images that cannot be pulled has not finished",
    Unclassified = "unclassified": "A problem or warning from an older node, which sends no codes",
}

pub const BLOBS_LOST: &str = CODES[Code::BlobsLost as usize].0;
pub const PUSHES_BLOCKED: &str = "pushes_blocked";
pub const NO_QUORUM_CAUSE: &str = "a majority of the regions is unreachable";
/// One node reports these for the whole cluster. Their messages name any region that they concern.
const CLUSTER_WIDE: [&str; 2] = ["residency_pending", "policy_weaker"];

#[derive(Debug, Serialize)]
pub struct Problem {
    pub code: String,
    pub region: Option<String>,
    pub message: String,
}

impl Problem {
    fn new(code: Code, message: impl Into<String>) -> Self {
        let code = CODES[code as usize].0.to_owned();
        Problem { code, region: None, message: message.into() }
    }

    fn in_region(code: Code, region: &str, message: impl Into<String>) -> Self {
        Problem { region: Some(region.to_owned()), ..Problem::new(code, message) }
    }

    /// Prefers the code that a node sent, if any.
    fn with_code(self, code: Option<&String>) -> Self {
        Problem { code: code.cloned().unwrap_or(self.code), ..self }
    }

    pub fn into_line(self) -> String {
        self.region.map(|region| region + ": ").unwrap_or_default() + &self.message
    }
}

/// Pairs the messages of a node with their codes.
fn reported(region: &str, messages: &[String], coded: &[NodeProblem]) -> impl Iterator<Item = Problem> {
    messages.iter().enumerate().map(move |(index, message)| {
        let problem = Problem::new(Code::Unclassified, message).with_code(coded.get(index).map(|found| &found.code));
        Problem { region: (!CLUSTER_WIDE.contains(&problem.code.as_str())).then(|| region.to_owned()), ..problem }
    })
}

/// Warns about blobs that exist in only one region while replication is lagging.
fn under_replication_warnings(cluster: &Cluster) -> Vec<Problem> {
    let is_lagging = cluster.regions.iter().any(|region| region.lag_ms >= UNDER_REPLICATED_LAG_MS_MIN);
    let sole_holders = cluster.regions.iter().filter(|region| is_lagging && region.alone_blobs > 0);
    let format_warning = |region: &Region| {
        let (blobs, bytes) = (units::count(region.alone_blobs, "blob"), units::bytes(region.alone_bytes));
        let message = format!("{blobs} ({bytes}) not yet replicated, and would be lost with this region");
        Problem::in_region(Code::UnderReplicated, &region.name, message)
    };
    sole_holders.map(format_warning).collect()
}

/// The lines printed below the tables. The headline already says whether writes are available.
pub fn footer_lines(cluster: &Cluster) -> Vec<String> {
    region_problems(cluster).into_iter().chain(warnings(cluster)).map(Problem::into_line).collect()
}

/// Findings that do not make `status --check` fail.
pub fn warnings(cluster: &Cluster) -> Vec<Problem> {
    let mut warnings = under_replication_warnings(cluster);
    for node in cluster.regions.iter().filter_map(Region::node) {
        if let Some(duration) = node.quorum_lost_ms.map(units::duration_ms) {
            let permissions = format!("using the permissions of revision {}", units::thousands(node.applied));
            let message = format!("no quorum contact for at least {duration}; {permissions}");
            warnings.push(Problem::in_region(Code::QuorumContactLost, &node.region, message));
        }
        warnings.extend(reported(&node.region, &node.remarks, &node.warnings));
    }
    warnings.extend(shared_bucket_warnings(cluster).map(|message| Problem::new(Code::SharedBucket, message)));
    warnings.extend(mixed_profiles_warning(cluster).map(|message| Problem::new(Code::MixedRaftProfiles, message)));
    if cluster.has_insecure_node() {
        warnings.push(Problem::new(
            Code::InsecurePeers,
            "peers and operators are not authenticated (peer.insecure = true)",
        ));
    }
    if cluster.is_checking_images() {
        warnings.push(Problem::new(Code::CheckingImages, "still checking which images can be pulled"));
    }
    if cluster.regions.len() == 2 {
        warnings.push(Problem::new(Code::TwoRegions, "two regions: losing either one stops writes"));
    }
    warnings
}

/// Names each region's `raft.profile` if they are not all the same.
fn mixed_profiles_warning(cluster: &Cluster) -> Option<String> {
    let nodes: Vec<_> = cluster.regions.iter().filter_map(Region::node).collect();
    let each = nodes.iter().map(|node| format!("{} {}", node.region, node.profile)).join(", ");
    let differ = !nodes.iter().map(|node| &node.profile).all_equal();
    let advice = "this is safe, but causes needless elections; set the same profile everywhere";
    differ.then(|| format!("raft.profile differs ({each}): {advice}"))
}

/// One warning for each set of regions that share a bucket.
fn shared_bucket_warnings(cluster: &Cluster) -> impl Iterator<Item = String> {
    let names: Vec<&String> = cluster.regions.iter().map(|region| &region.name).collect();
    cluster.regions.iter().enumerate().filter_map(move |(position, region)| {
        let is_first = !region.beside.is_empty() && !names[..position].iter().any(|name| region.beside.contains(name));
        let all = || std::iter::once(&region.name).chain(&region.beside).join(", ");
        is_first.then(|| format!("{}: these regions share a bucket and count as one replica", all()))
    })
}

/// The problems that make `status --check` fail.
pub fn health_problems(cluster: &Cluster) -> Vec<Problem> {
    let writes = (!cluster.writes_ok).then(|| {
        Problem::new(Code::WritesUnavailable, format!("no writes: {}", no_writes_reason(cluster)))
            .with_code(cluster.no_writes_code.as_ref())
    });
    writes.into_iter().chain(region_problems(cluster)).collect()
}

pub fn no_writes_reason(cluster: &Cluster) -> &str {
    cluster.no_writes.as_deref().unwrap_or(NO_QUORUM_CAUSE)
}

/// Reports missing, non-voting, unreachable and degraded nodes, lost blobs, and state divergence.
fn region_problems(cluster: &Cluster) -> Vec<Problem> {
    let mut problems = Vec::new();
    for region in &cluster.regions {
        if region.nodes.is_empty() {
            problems.push(Problem::in_region(Code::RegionWithoutNode, &region.name, "the region has no node"));
        } else if region.state == RegionState::Ready && !region.has_voter() {
            let message = "the node is not a voter yet and does not count towards quorum";
            problems.push(Problem::in_region(Code::RegionWithoutVoter, &region.name, message));
        }
        for member in &region.nodes {
            let Member { node, peer_address, votes: _, status, unreachable } = member;
            if let Some(reason) = unreachable {
                let message = format!("node {node} at {peer_address}: {reason}");
                problems.push(Problem::in_region(Code::NodeUnreachable, &region.name, message));
            }
            problems.extend(status.iter().flat_map(|node| reported(&region.name, &node.impaired, &node.problems)));
        }
    }
    problems.extend(availability_problems(cluster));
    problems.extend(divergence_warning(cluster).map(|message| Problem::new(Code::StateHashMismatch, message)));
    problems
}

/// The images that cannot be pulled, and the prefixes that cannot take pushes.
pub fn availability_problems(cluster: &Cluster) -> Vec<Problem> {
    let Some(status) = &cluster.availability else {
        return Vec::from_iter(lost_blobs_warning(cluster).map(|message| Problem::new(Code::BlobsLost, message)));
    };
    // Without writes no prefix takes pushes, and no policy can be changed.
    let relevant = status.problems.iter().filter(|problem| cluster.writes_ok || problem.code != PUSHES_BLOCKED);
    relevant.map(|found| Problem { code: found.code.clone(), region: None, message: found.message.clone() }).collect()
}

/// An older node counts lost blobs only by each region's backlog, so the highest count is the most complete.
fn lost_blobs_warning(cluster: &Cluster) -> Option<String> {
    let region =
        cluster.regions.iter().max_by_key(|region| region.lost_blobs).filter(|region| region.lost_blobs > 0)?;
    let (count, bytes) = (units::count(region.lost_blobs, "blob"), units::bytes(region.lost_bytes));
    let (are, them) = if region.lost_blobs == 1 { ("is", "it") } else { ("are", "them") };
    let first = region.lost.first().map_or(String::new(), |first| format!(", starting with {first}"));
    Some(format!("{count} ({bytes}) {are} lost (no active region has a replica): push {them} again{first}"))
}

/// Reports two nodes with different state hashes at the same log index, which must never happen.
fn divergence_warning(cluster: &Cluster) -> Option<String> {
    let nodes = cluster.regions.iter().filter_map(Region::node);
    let (one, other) = nodes
        .clone()
        .cartesian_product(nodes)
        .find(|(one, other)| one.state_hash_index == other.state_hash_index && one.state_hash != other.state_hash)?;
    let index = one.state_hash_index;
    Some(format!("the metadata of {} and {} has diverged at revision {index}", one.region, other.region))
}

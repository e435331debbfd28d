//! Finds the problems and warnings in a cluster status.

use itertools::Itertools as _;
use serde::Serialize;

use crate::cluster::{Cluster, Member, MemberEntry, Node, NodeProblem, Region, RegionState};
use crate::codes::ProblemCode as Code;
use crate::fault_tolerance::FaultTolerance;
use crate::links::broken_links;
use crate::name::{self, NameCheck, Outcome};
use crate::{backups, units};

/// Under-replicated blobs are reported once any region lags by this much.
const UNDER_REPLICATED_LAG_MS_MIN: u64 = 2000;
/// Half of the offset at which nodes begin to reject each other's tokens.
const CLOCK_SKEW_MS_MIN: u64 = 30_000;
/// Other nodes may not have reconnected to a node that started more recently.
const RECONNECT_MS_MAX: u64 = 10_000;

pub const PUSHES_BLOCKED: &str = Code::PushesBlocked.definition().name;
pub const NO_QUORUM_CAUSE: &str = "a majority of the regions is unreachable";
const NOT_A_VOTER: &str = "the node is not a voter yet and does not count towards quorum";
/// One node reports these for the whole cluster. Their messages name any region that they concern.
const CLUSTER_WIDE: [Code; 2] = [Code::ResidencyPending, Code::PolicyWeaker];

#[derive(Debug, Serialize)]
pub struct Problem {
    pub code: String,
    pub region: Option<String>,
    /// `None` unless the problem is about one member of a region that [has named members](Region::has_named_members).
    pub member: Option<String>,
    pub message: String,
}

impl Problem {
    fn new(code: Code, message: impl Into<String>) -> Self {
        let code = code.definition().name.to_owned();
        Problem { code, region: None, member: None, message: message.into() }
    }

    fn in_region(code: Code, region: &str, message: impl Into<String>) -> Self {
        Problem { region: Some(region.to_owned()), ..Problem::new(code, message) }
    }

    fn in_member(code: Code, entry: MemberEntry<'_>, message: impl Into<String>) -> Self {
        Problem::new(code, message).at(entry)
    }

    /// A problem as a node reported it, for the whole cluster.
    fn reported(NodeProblem { code, message }: &NodeProblem) -> Self {
        Problem { code: code.clone(), region: None, member: None, message: message.clone() }
    }

    fn at(self, entry: MemberEntry<'_>) -> Self {
        let member = entry.region.has_named_members().then(|| entry.name.to_owned());
        Problem { region: Some(entry.region.name.clone()), member, ..self }
    }

    pub fn into_line(self) -> String {
        self.member.or(self.region).map(|name| name + ": ").unwrap_or_default() + &self.message
    }
}

fn reported_by(entry: MemberEntry<'_>, found: &[NodeProblem]) -> Vec<Problem> {
    let locate = |problem: Problem| {
        if CLUSTER_WIDE.contains(&Code::from_name(&problem.code)) { problem } else { problem.at(entry) }
    };
    found.iter().map(Problem::reported).map(locate).collect()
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
    warnings.extend(name_problems(cluster, Outcome::Warning));
    for entry in cluster.members() {
        let Some(node) = entry.node() else { continue };
        if let Some(duration) = node.quorum_lost_ms.map(units::duration_ms) {
            let permissions = format!("using the permissions of revision {}", units::thousands(node.applied));
            let message = format!("no quorum contact for at least {duration}; {permissions}");
            warnings.push(Problem::in_member(Code::QuorumContactLost, entry, message));
        }
        warnings.extend(reported_by(entry, &node.warnings));
    }
    warnings.extend(shared_bucket_warnings(cluster).map(|message| Problem::new(Code::SharedBucket, message)));
    warnings.extend(mixed_profiles_warning(cluster).map(|message| Problem::new(Code::MixedRaftProfiles, message)));
    if cluster.has_insecure_node() {
        let message = "peers and operators are not authenticated (peer.insecure = true)";
        warnings.push(Problem::new(Code::InsecurePeers, message));
    }
    if cluster.is_checking_images() {
        warnings.push(Problem::new(Code::CheckingImages, "still checking which images can be pulled"));
    }
    let have_all_answered = cluster.members().filter_map(|entry| entry.member).all(Member::is_reachable);
    let backups = backups::warnings(cluster.reachable_nodes(), have_all_answered);
    warnings.extend(backups.into_iter().map(|(code, message)| Problem::new(code, message)));
    warnings.extend((cluster.regions.len() == 2).then(|| two_regions_warning(cluster)));
    warnings
}

/// With siblings, one of two regions can have a majority of the votes. Writes then survive the loss of the other.
fn two_regions_warning(cluster: &Cluster) -> Problem {
    match FaultTolerance::of(cluster).critical_regions.as_slice() {
        [region] if cluster.has_named_members() => {
            let message = "losing this one of the two regions stops writes, and with the default durability, losing \
                either stops pushes; add a third region or a witness";
            Problem::in_region(Code::TwoRegions, region, message)
        }
        _ => Problem::new(Code::TwoRegions, "two regions: losing either one stops writes"),
    }
}

/// Names each node's `raft.profile` if they are not all the same.
fn mixed_profiles_warning(cluster: &Cluster) -> Option<String> {
    let nodes: Vec<_> = cluster.reachable_nodes().collect();
    let each = nodes.iter().map(|node| format!("{} {}", node.member, node.profile)).join(", ");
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
        let problem = Problem::new(Code::WritesUnavailable, format!("no writes: {}", no_writes_reason(cluster)));
        Problem { code: cluster.no_writes_code.clone().unwrap_or(problem.code), ..problem }
    });
    writes.into_iter().chain(region_problems(cluster)).collect()
}

pub fn no_writes_reason(cluster: &Cluster) -> &str {
    cluster.no_writes.as_deref().unwrap_or(no_quorum_cause(cluster))
}

/// Why a cluster has no quorum, in words that every account may read.
pub fn no_quorum_cause(cluster: &Cluster) -> &'static str {
    if !broken_links(cluster).is_empty() && cluster.reachable_nodes().any(|node| node.quorum_heard) {
        return "the link to the leader is broken";
    }
    if cluster.has_named_members() { "a majority of the voting nodes is unreachable" } else { NO_QUORUM_CAUSE }
}

/// Reports missing, non-voting, unreachable and degraded nodes, lost blobs, and state divergence.
fn region_problems(cluster: &Cluster) -> Vec<Problem> {
    let mut problems = Vec::new();
    for region in &cluster.regions {
        if region.nodes.is_empty() {
            problems.push(Problem::in_region(Code::RegionWithoutNode, &region.name, "the region has no node"));
        } else if region.state == RegionState::Ready && !region.has_voter() {
            let none_votes = "no member is a voter yet, so the region does not count towards quorum";
            let message = if region.has_named_members() { none_votes } else { NOT_A_VOTER };
            problems.push(Problem::in_region(Code::RegionWithoutVoter, &region.name, message));
        }
        problems.extend(region.members().flat_map(|entry| member_problems(cluster, entry)));
        problems.extend(sibling_link_problems(region));
    }
    problems.extend(broken_links(cluster).iter().map(|link| Problem::new(Code::LinkBroken, link.to_string())));
    problems.extend(name_problems(cluster, Outcome::Failed));
    problems.extend(cordon_problem(cluster));
    problems.extend(clock_problems(cluster));
    problems.extend(availability_problems(cluster));
    problems.extend(divergence_warning(cluster).map(|message| Problem::new(Code::StateHashMismatch, message)));
    problems
}

fn name_problems(cluster: &Cluster, outcome: Outcome) -> Vec<Problem> {
    let problem = |NameCheck { check, member, message, next_step, .. }| {
        let code = match check.as_str() {
            name::DELEGATION if outcome == Outcome::Warning => Code::DelegationIncomplete,
            name::DELEGATION => Code::DelegationBroken,
            name::NAME_SERVER => Code::NameServerUnreachable,
            name::REGISTRY_PORT => Code::RegistryUnreachable,
            name::ADDRESS => Code::PrivateAddress,
            // A node reports its own certificate.
            _ => return None,
        };
        let message = format!("{message}; {next_step}");
        Some(match cluster.members().find(|entry| Some(entry.name) == member.as_deref()) {
            Some(entry) => Problem::in_member(code, entry, message),
            None => Problem::new(code, message),
        })
    };
    name::checks(cluster).into_iter().filter(|check| check.result == outcome).filter_map(problem).collect()
}

/// True while a joining node has not answered yet, and no other node finds that overdue.
pub(crate) fn is_starting(cluster: &Cluster, member: &Member) -> bool {
    member.state == RegionState::Joining
        && cluster.reachable_nodes().all(|node| !node.unreachable_nodes.contains(&member.node))
}

/// Behind a load balancer, siblings forward most upload requests to each other.
fn sibling_link_problems(region: &Region) -> Vec<Problem> {
    let up = region.members().filter_map(|entry| Some((entry, entry.node()?)));
    let healthy = up.filter(|(_, node)| node.impaired.is_empty() && node.uptime_ms >= RECONNECT_MS_MAX).collect_vec();
    let mut problems = Vec::new();
    for ((entry, from), (_, to)) in healthy.iter().cartesian_product(&healthy) {
        if from.unreachable_nodes.contains(&to.node) {
            let message =
                format!("cannot connect to {} at {}, so uploads that use both fail", to.member, to.peer_address);
            problems.push(Problem::in_member(Code::SiblingUnreachable, *entry, message));
        }
    }
    problems
}

/// A cordon is maintenance as long as clients have another member to go to.
fn cordon_problem(cluster: &Cluster) -> Option<Problem> {
    let could_serve = |member: &Member| member.is_reachable() && member.state == RegionState::Ready;
    let candidates = cluster.members().filter(|entry| entry.member.is_some_and(could_serve)).collect_vec();
    let region = &candidates.first()?.region.name;
    candidates.iter().filter_map(|entry| entry.member).all(|member| member.cordoned).then(|| {
        let cause = "no node is ready for clients, because all that could serve are cordoned";
        Problem::new(Code::NoReadyNode, format!("{cause}; run `cluster-cli uncordon {region}`"))
    })
}

/// Compares each clock with the median, so that the result does not depend on which node answers.
fn clock_problems(cluster: &Cluster) -> Vec<Problem> {
    const EFFECT: &str = "so nodes may reject each other's tokens";
    let nodes = cluster.reachable_nodes().sorted_by_key(|node| node.clock_offset_ms).collect_vec();
    let [earliest, .., latest] = nodes[..] else { return Vec::new() };
    let median_ms = nodes[nodes.len() / 2].clock_offset_ms;
    let is_wrong = |node: &Node| node.clock_offset_ms.abs_diff(median_ms) >= CLOCK_SKEW_MS_MIN;
    // Rounds up to whole seconds, because the response's delay makes each remote clock seem late.
    let distance = |node: &Node, from_ms| {
        units::duration_ms(node.clock_offset_ms.abs_diff(from_ms).div_ceil(1000).saturating_mul(1000))
    };
    if nodes.iter().filter(|node| is_wrong(node)).count() * 2 >= nodes.len() {
        let lag = distance(earliest, latest.clock_offset_ms);
        let cause = format!("the clock of {} is {lag} behind that of {}", earliest.member, latest.member);
        let message = format!("{cause}, {EFFECT}; check NTP on both machines");
        return vec![Problem::new(Code::ClockSkew, message)];
    }
    let describe = |entry: MemberEntry<'_>| {
        let node = entry.node().filter(|node| is_wrong(node))?;
        let direction = if node.clock_offset_ms < median_ms { "behind" } else { "ahead of" };
        let message =
            format!("its clock is {} {direction} the others, {EFFECT}; check NTP there", distance(node, median_ms));
        Some(Problem::in_member(Code::ClockSkew, entry, message))
    };
    cluster.members().filter_map(describe).collect()
}

fn member_problems(cluster: &Cluster, entry: MemberEntry<'_>) -> Vec<Problem> {
    let Some(Member { node, peer_address, awaits_vote, state, status, unreachable, .. }) = entry.member else {
        let problem = Problem::in_member(Code::MemberWithoutNode, entry, "the member has no node");
        return Vec::from_iter(entry.region.has_named_members().then_some(problem));
    };
    let mut problems = Vec::new();
    if unreachable.is_some() && entry.member.is_some_and(|member| is_starting(cluster, member)) {
        problems.push(Problem::in_member(Code::RegionJoining, entry, format!("joining: node {node} is starting")));
    } else if let Some(reason) = unreachable {
        let message = format!("node {node} at {peer_address}: {reason}");
        problems.push(Problem::in_member(Code::NodeUnreachable, entry, message));
    } else if *awaits_vote && *state == RegionState::Ready && entry.region.has_voter() {
        problems.push(Problem::in_member(Code::MemberWithoutVote, entry, NOT_A_VOTER));
    }
    problems.extend(status.iter().flat_map(|node| reported_by(entry, &node.problems)));
    problems
}

/// The images that cannot be pulled, and the prefixes that cannot take pushes.
pub fn availability_problems(cluster: &Cluster) -> Vec<Problem> {
    let all = cluster.availability.iter().flat_map(|status| &status.problems);
    // Without writes no prefix takes pushes, and no policy can be changed.
    all.filter(|problem| cluster.writes_ok || problem.code != PUSHES_BLOCKED).map(Problem::reported).collect()
}

/// Reports two nodes with different state hashes at the same log index, which must never happen.
fn divergence_warning(cluster: &Cluster) -> Option<String> {
    let nodes = cluster.reachable_nodes();
    let mut pairs = nodes.clone().cartesian_product(nodes);
    let (one, other) = pairs
        .find(|(one, other)| one.state_hash_index == other.state_hash_index && one.state_hash != other.state_hash)?;
    let index = one.state_hash_index;
    Some(format!("the metadata of {} and {} has diverged at revision {index}", one.member, other.member))
}

#[cfg(test)]
mod tests {
    use proto::admin::ClusterStatusResponse;

    use super::*;
    use crate::fixtures::{node_of, received, response, stop};

    fn lines(change: impl FnOnce(&mut ClusterStatusResponse)) -> Vec<String> {
        let mut response = response("paris: paris-1* paris-2* paris-3* paris-4");
        change(&mut response);
        footer_lines(&received(response))
    }

    #[test]
    fn learner_is_no_problem_unless_it_awaits_a_vote() {
        assert_eq!(lines(|_| {}), [""; 0]);
        let found = lines(|response| node_of(response, "paris-4").awaits_vote = true);
        assert_eq!(found, [format!("paris-4: {NOT_A_VOTER}")]);
    }

    #[test]
    fn member_that_is_down_or_has_no_node_is_a_problem() {
        let found = lines(|response| {
            stop(response, "paris-4");
            response.members.remove(1);
        });
        assert_eq!(found, ["paris-4: node 4 at paris-4:7000: connection refused", "paris-2: the member has no node"]);
    }

    #[test]
    fn joining_node_is_unreachable_only_once_a_peer_finds_it_overdue() {
        let mut response = response("paris: paris*; sydney: sydney");
        stop(&mut response, "sydney");
        response.regions[1].members[0].state = proto::admin::RegionState::Joining.into();
        let is_unreachable = |response: &ClusterStatusResponse| {
            let cluster = received(response.clone());
            let has_code = health_problems(&cluster).iter().any(|problem| problem.code == "node_unreachable");
            [has_code, crate::verdict::assess(&cluster).1.contains("unreachable")]
        };
        assert_eq!(is_unreachable(&response), [false; 2]);
        node_of(&mut response, "paris").status.as_mut().unwrap().unreachable_nodes = vec![2];
        assert_eq!(is_unreachable(&response), [true; 2]);
    }

    #[test]
    fn reports_of_every_sibling_are_examined() {
        let found = lines(|response| {
            let status = node_of(response, "paris-3").status.as_mut().unwrap();
            status.state_hash = vec![1].into();
            status.warnings.push(NodeProblem { code: "any".into(), message: "the certificate expires soon".into() });
        });
        let divergence = "the metadata of paris-1 and paris-3 has diverged at revision 0";
        assert_eq!(found, [divergence, "paris-3: the certificate expires soon"]);
    }

    fn clock_lines(offsets_s: [i64; 4]) -> Vec<String> {
        lines(|response| {
            for (member, offset_s) in response.members.iter_mut().zip(offsets_s) {
                member.status.as_mut().unwrap().clock_offset_ms = offset_s * 1000;
            }
        })
    }

    #[test]
    fn wrong_clock_is_named_whichever_node_answers() {
        assert_eq!(clock_lines([0, 5, -5, 20]), [""; 0]);
        let found = clock_lines([0, -1200, 0, 0]);
        assert!(matches!(&found[..], [line] if line.starts_with("paris-2: its clock") && line.contains("behind")));
        assert_eq!(clock_lines([1200, 0, 1200, 1200]), found);
    }

    #[test]
    fn clocks_without_a_majority_blame_no_single_node() {
        assert!(matches!(&clock_lines([0, 0, 90, 90])[..], [line] if line.ends_with("both machines")));
    }

    #[test]
    fn broken_link_between_siblings_is_a_problem() {
        let found = lines(|response| {
            response.members.iter_mut().for_each(|member| member.status.as_mut().unwrap().uptime_ms = 60_000);
            node_of(response, "paris-2").status.as_mut().unwrap().unreachable_nodes = vec![3];
        });
        assert!(matches!(&found[..], [line] if line.starts_with("paris-2: cannot connect to paris-3")));
    }

    #[test]
    fn two_regions_warning_names_the_region_with_the_majority() {
        let found = warnings(&received(response("paris: paris*; tokyo: tokyo-1* tokyo-2*")));
        assert_eq!((found[0].code.as_str(), found[0].region.as_deref()), ("two_regions", Some("tokyo")));
        assert_eq!(warnings(&received(response("paris: paris*; tokyo: tokyo*")))[0].region, None);
    }
}

//! Decides which member runs a webhook or a mirror that belongs to a region.
//!
//! A region's only member claims its work itself. Between siblings the leader decides, and makes the claim for the node
//! that it chose. Siblings that cannot reach each other would otherwise keep taking the claim from each other.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::{ChannelClass, PeerChannels};
use domain::{MemberId, NodeId};
use proto::admin::{AdminClient, NodeStatusRequest, NodeStatusResponse, Phase};
use runtime::clock::{self, Instant};
use state::rows::{Node, Region};
use state::view::ownership::worker_in;
use tokio::task::JoinSet;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// An owner loses its work after this many failed checks in a row. Unlike a time limit, a count is not used up by a
/// pause of the leader itself.
const FAILURES_MAX: u32 = 3;
/// An older result is from an earlier leadership, or from before the region had work.
const RESULT_AGE_MAX: Duration = Duration::from_secs(5);

/// `None` if the region has siblings.
pub fn sole_member(region: &Region) -> Option<MemberId> {
    let mut members = region.current_members();
    let first = members.next()?;
    members.next().is_none().then_some(first.id)
}

/// Whether the `node` of `member` runs work that is bound to `region`, and whose claim names `owner`.
pub fn is_worker(region: &Region, owner: Option<NodeId>, member: MemberId, node: NodeId) -> bool {
    sole_member(region).map_or(owner == Some(node), |sole| sole == member)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckResult {
    Passed,
    Failed,
    Draining,
}

impl CheckResult {
    /// Without a quorum a node cannot commit its progress, so it does no work.
    fn of(node: NodeId, status: Option<&NodeStatusResponse>) -> CheckResult {
        // Another process may have taken over the address.
        match status.filter(|status| status.node == node.0) {
            Some(status) if status.phase() == Phase::Draining => CheckResult::Draining,
            Some(status) if status.quorum_heard => CheckResult::Passed,
            _ => CheckResult::Failed,
        }
    }

    /// The number of failures in a row, including this result.
    fn count(self, failures: u32) -> u32 {
        match self {
            CheckResult::Passed => 0,
            CheckResult::Failed => failures.saturating_add(1),
            CheckResult::Draining => FAILURES_MAX,
        }
    }
}

struct Checks {
    started: Instant,
    is_running: bool,
    /// Failures in a row. `None` until a check has ended.
    failures: Option<u32>,
}

/// The leader's knowledge of the nodes among which it assigns work. It checks a node only while it is asked about the
/// node's region.
pub struct Assigner {
    local_node: NodeId,
    peers: PeerChannels,
    checks: BTreeMap<NodeId, Checks>,
    requests: JoinSet<(NodeId, CheckResult)>,
}

impl Assigner {
    pub fn new(local_node: NodeId, peers: PeerChannels) -> Assigner {
        Assigner { local_node, peers, checks: BTreeMap::new(), requests: JoinSet::new() }
    }

    /// The node that should run work of `region`, or `None` if the work has to wait. Never blocks: call it several
    /// times per second, on a leader that has a quorum.
    pub fn choose(&mut self, region: &Region, nodes: &[Node], owner: Option<NodeId>) -> Option<NodeId> {
        if sole_member(region).is_some() {
            return worker_in(region, nodes, owner, |_| true);
        }
        self.collect_results();
        for node in nodes.iter().filter(|node| !node.removed) {
            if node.id != self.local_node && region.members.iter().any(|member| member.id == node.member) {
                self.check_if_due(node.id);
            }
        }
        let failures = |node: NodeId| if node == self.local_node { Some(0) } else { self.checks.get(&node)?.failures };
        choose_sibling(region, nodes, owner, failures)
    }

    fn collect_results(&mut self) {
        while let Some(ended) = self.requests.try_join_next() {
            let (node, result) = ended.expect("node check panicked");
            if let Some(checks) = self.checks.get_mut(&node) {
                checks.is_running = false;
                checks.failures = Some(result.count(checks.failures.unwrap_or(0)));
            }
        }
        self.checks.retain(|_, checks| checks.is_running || checks.started.elapsed() < RESULT_AGE_MAX);
    }

    fn check_if_due(&mut self, node: NodeId) {
        let previous = self.checks.get(&node);
        if previous.is_some_and(|checks| checks.is_running || checks.started.elapsed() < CHECK_INTERVAL) {
            return;
        }
        let failures = previous.and_then(|checks| checks.failures);
        self.checks.insert(node, Checks { started: clock::now(), is_running: true, failures });
        let peers = self.peers.clone();
        self.requests.spawn(async move { (node, CheckResult::of(node, request_status(&peers, node).await.as_ref())) });
    }
}

async fn request_status(peers: &PeerChannels, node: NodeId) -> Option<NodeStatusResponse> {
    let client = AdminClient::new(peers.channel(node, ChannelClass::Forward)?);
    let response = tokio::time::timeout(CHECK_TIMEOUT, client.node_status(NodeStatusRequest {})).await;
    response.ok()?.ok()
}

/// `failures` counts a node's failed checks in a row, and is `None` before its first result. The owner keeps the work
/// until it has failed and a sibling is known to be reachable.
fn choose_sibling(
    region: &Region,
    nodes: &[Node],
    owner: Option<NodeId>,
    failures: impl Fn(NodeId) -> Option<u32>,
) -> Option<NodeId> {
    let may_be_reachable = |node: NodeId| {
        let limit = if Some(node) == owner { FAILURES_MAX } else { 1 };
        failures(node).is_none_or(|count| count < limit)
    };
    let best = worker_in(region, nodes, owner, may_be_reachable).filter(|node| failures(*node).is_some());
    best.or_else(|| worker_in(region, nodes, owner, |node| Some(node) == owner))
}

#[cfg(test)]
pub(crate) mod tests {
    use domain::{JoinAttemptId, MemberName, RegionId, RegionName};
    use state::rows::{Member, MemberState};

    use super::*;

    const UP: Option<u32> = Some(0);
    const DOWN: Option<u32> = Some(FAILURES_MAX);

    pub(crate) fn region(name: &str, members: &[u32]) -> Region {
        let id = RegionId(members[0]);
        let name = RegionName::parse(name).unwrap();
        let member = |number: &u32| Member {
            id: MemberId(*number),
            name: MemberName::parse(&format!("{name}-{number}")).unwrap(),
            region: id,
            region_name: name.clone(),
            zone: None,
            location: Default::default(),
            public_url: format!("https://{name}-{number}.example.com"),
            state: MemberState::Ready,
            cordoned: false,
            backfill_cursor: None,
            backfill_blobs: 0,
            backfill_bytes: 0,
            backfill_blobs_total: 0,
            backfill_bytes_total: 0,
            wanted_blobs: 0,
            wanted_bytes: 0,
            decommission: None,
            witness: false,
        };
        Region { id, members: members.iter().map(member).collect(), name }
    }

    /// The choice among nodes 1 to 3. Node 4 is in another region.
    fn choice(owner: Option<u64>, failures: [Option<u32>; 3]) -> Option<u64> {
        let nodes = [1_u32, 2, 3, 4].map(|number| Node {
            id: NodeId(number.into()),
            member: MemberId(number),
            peer_address: String::new(),
            certificate: Vec::new(),
            format_level_max: 0,
            join_attempt: JoinAttemptId([0; 16]),
            removed: false,
        });
        let failures = |node: NodeId| failures[node.0 as usize - 1];
        choose_sibling(&region("paris", &[1, 2, 3]), &nodes, owner.map(NodeId), failures).map(|node| node.0)
    }

    #[test]
    fn new_work_goes_to_the_first_member_that_is_known_to_be_reachable() {
        assert_eq!(choice(None, [UP, UP, UP]), Some(1));
        assert_eq!(choice(None, [Some(1), UP, UP]), Some(2));
        assert_eq!(choice(None, [None, UP, UP]), None, "the first member has not answered yet");
        assert_eq!(choice(Some(4), [DOWN, DOWN, DOWN]), None, "an owner in another region does not keep the work");
    }

    #[test]
    fn owner_keeps_its_work_until_it_has_failed_and_a_sibling_is_reachable() {
        assert_eq!(choice(Some(2), [UP, UP, UP]), Some(2), "the first member does not take it back");
        assert_eq!(choice(Some(2), [UP, None, UP]), Some(2), "nor does a new leader move it");
        assert_eq!(choice(Some(2), [UP, Some(FAILURES_MAX - 1), UP]), Some(2));
        assert_eq!(choice(Some(2), [DOWN, DOWN, DOWN]), Some(2));
        assert_eq!(choice(Some(2), [DOWN, DOWN, UP]), Some(3));
    }

    #[test]
    fn node_fails_without_a_quorum_and_hands_over_when_it_drains() {
        let count = |status: &NodeStatusResponse| CheckResult::of(NodeId(2), Some(status)).count(1);
        let running = NodeStatusResponse { node: 2, quorum_heard: true, ..NodeStatusResponse::default() };
        assert_eq!(count(&running), 0);
        assert_eq!(count(&NodeStatusResponse { quorum_heard: false, ..running.clone() }), 2);
        assert_eq!(count(&NodeStatusResponse { node: 7, ..running.clone() }), 2);
        assert_eq!(count(&NodeStatusResponse { phase: Phase::Draining.into(), ..running }), FAILURES_MAX);
    }

    #[test]
    fn sibling_runs_only_what_was_assigned_to_it_but_a_sole_member_runs_everything() {
        let workers = |region: &Region, owner: Option<NodeId>| {
            [1_u32, 2].map(|number| is_worker(region, owner, MemberId(number), NodeId(number.into())))
        };
        let mut paris = region("paris", &[1, 2]);
        assert_eq!(workers(&paris, None), [false, false]);
        assert_eq!(workers(&paris, Some(NodeId(2))), [false, true]);
        paris.members[1].state = MemberState::Leaving;
        assert_eq!(workers(&paris, Some(NodeId(2))), [true, false]);
    }
}

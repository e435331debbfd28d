//! What a client gets for a push. A quorum is not enough: the push also needs its replicas, and a working node.

use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Cluster, Node, Region, RegionState};

/// Whether pushes work in the regions that are up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Pushes {
    /// Every region that is up takes pushes, to every repository that is meant to take them.
    pub pushes_ok: bool,
    /// Which pushes fail, and why. The text may change.
    pub no_pushes: Option<String>,
    /// No region takes a push under the default policy.
    #[serde(skip)]
    pub is_total: bool,
    #[serde(skip)]
    pub failing_regions: Vec<String>,
}

impl Pushes {
    pub fn of(cluster: &Cluster) -> Pushes {
        let serving = cluster.regions.iter().filter(|region| region.state == RegionState::Ready && !region.witness);
        let up = serving.clone().filter(|region| region.node().is_some()).collect_vec();
        let failing = up.iter().filter_map(|region| Some((&region.name, region_fault(region)?))).collect_vec();
        let prefixes = cluster.availability.as_ref().map_or(&[][..], |availability| &availability.prefixes);
        let is_total =
            !cluster.writes_ok || prefixes.contains(&String::new()) || !up.is_empty() && failing.len() == up.len();
        let down = serving.filter(|region| region.node().is_none()).map(|region| format!("{} is down", region.name));
        let faults = failing.iter().map(|(name, fault)| format!("{name} {fault}"));
        let failing_regions = failing.iter().map(|(name, _)| (*name).clone()).collect_vec();
        let no_pushes = if !cluster.writes_ok {
            Some("pushes fail: writes are unavailable".to_owned())
        } else if is_total {
            let causes = down.chain(faults).join(", ");
            let causes = if causes.is_empty() { "the default policy cannot be met" } else { &causes };
            Some(format!("pushes fail: {causes}"))
        } else if !failing.is_empty() {
            Some(format!("pushes fail in {}", failing_regions.join(", ")))
        } else {
            (!prefixes.is_empty()).then(|| "pushes fail for some repositories".to_owned())
        };
        Pushes { pushes_ok: no_pushes.is_none(), no_pushes, is_total, failing_regions }
    }
}

/// Why none of the region's running members takes pushes.
pub(crate) fn region_fault(region: &Region) -> Option<&'static str> {
    region.nodes.iter().filter_map(|member| member.status.as_ref()).map(node_fault).min()?
}

fn node_fault(node: &Node) -> Option<&'static str> {
    node.problems.iter().find_map(|problem| describe_blocker(&problem.code))
}

/// Completes a sentence about a node that has this problem. `None` if the node still takes pushes.
pub fn describe_blocker(code: &str) -> Option<&'static str> {
    Some(match code {
        "storage_full" => "is full",
        "no_quorum" | "leader_unreachable" => "is cut off",
        "log_stalled" => "has a stalled log",
        "catching_up" => "is catching up",
        "upgrade_incomplete" => "is waiting for the upgrade of other nodes",
        "certificate_invalid" => "has no valid certificate",
        "no_state_majority" | "state_corrupt" | "state_diverged" | "state_outdated" => "has faulty metadata",
        "raft_stopped" | "disk_fault" | "disk_unreadable" | "disk_unwritable" | "bucket_unreadable"
        | "bucket_unwritable" => "has failing storage",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proto::admin::{AvailabilityStatus, Problem};

    use super::*;
    use crate::fixtures::{node_of, received, response, stop};

    fn headline(layout: &str, member: &str, code: &str) -> Option<String> {
        let mut response = response(layout);
        let problem = Problem { code: code.to_owned(), message: String::new() };
        node_of(&mut response, member).status.as_mut().unwrap().problems.push(problem);
        Pushes::of(&received(response)).no_pushes
    }

    #[test]
    fn region_without_a_working_member_fails_pushes() {
        assert_eq!(headline("p: p*", "p", "storage_full").unwrap(), "pushes fail: p is full");
        assert_eq!(headline("p: p*; o: o*; t: t*", "t", "log_stalled").unwrap(), "pushes fail in t");
    }

    #[test]
    fn failed_sibling_backfill_and_failed_backup_fail_no_push() {
        assert_eq!(headline("p: p1* p2* p3*", "p1", "storage_full"), None);
        assert_eq!(headline("p: p*; o: o", "o", "region_backfilling"), None);
        assert_eq!(headline("p: p*", "p", "backup_failing"), None);
    }

    #[test]
    fn region_that_is_down_fails_pushes_only_if_the_durability_needs_it() {
        let mut response = response("paris: p1* p2* p3; tokyo: tokyo*");
        stop(&mut response, "tokyo");
        assert!(Pushes::of(&received(response.clone())).pushes_ok);
        response.availability = Some(AvailabilityStatus { prefixes: vec![String::new()], ..Default::default() });
        assert_eq!(Pushes::of(&received(response)).no_pushes.unwrap(), "pushes fail: tokyo is down");
    }
}

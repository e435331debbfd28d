//! Says in one sentence whether all is well. The sentence names only regions, so every account may read it.

use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Cluster, Region, RegionState};
use crate::problems::{PUSHES_BLOCKED, Problem, health_problems};

/// More regions than this are counted instead of named.
const NAMES_MAX: usize = 3;

/// `ok` if `cluster-cli status --check` would succeed, and `unknown` until every node and image has been checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Ok,
    Degraded,
    ReadOnly,
    Unknown,
}

pub fn assess(cluster: &Cluster) -> (Verdict, String) {
    let problems = health_problems(cluster);
    let unreachable = clause(cluster, "unreachable", |region| region.node().is_none());
    if !cluster.writes_ok {
        let cause = unreachable.map(|clause| format!(": {clause}")).unwrap_or_default();
        return (Verdict::ReadOnly, format!("Pushes are unavailable here{cause}."));
    }
    if problems.is_empty() && cluster.is_checking_images() {
        return (Verdict::Unknown, "Checking which images can be pulled.".to_owned());
    }
    if problems.is_empty() {
        return (Verdict::Ok, describe_healthy(cluster));
    }
    let has_fault = |region: Option<&String>| {
        problems.iter().any(|problem: &Problem| problem.region.as_ref() == region && !is_join_progress(&problem.code))
    };
    let is_joining = |region: &Region| problems.iter().any(|problem| problem.region.as_ref() == Some(&region.name));
    let cluster_wide = problems.iter().filter(|problem| problem.region.is_none());
    let effects = cluster_wide.map(|problem| match problem.code.as_str() {
        PUSHES_BLOCKED => "some repositories cannot take pushes".to_owned(),
        "images_unavailable" => "some images cannot be pulled".to_owned(),
        _ => "some of its data needs repair".to_owned(),
    });
    let clauses = [
        unreachable,
        clause(cluster, "degraded", |region| region.node().is_some() && has_fault(Some(&region.name))),
        clause(cluster, "still joining", |region| is_joining(region) && !has_fault(Some(&region.name))),
    ];
    let clauses = clauses.into_iter().flatten().chain(effects.unique()).collect_vec();
    (Verdict::Degraded, format!("The cluster has quorum, but {}.", enumerate(&clauses)))
}

/// True for the problems that every new region has for a while.
pub fn is_join_progress(code: &str) -> bool {
    matches!(code, "region_joining" | "region_backfilling" | "region_without_voter" | "store_not_registered")
}

fn describe_healthy(cluster: &Cluster) -> String {
    let all = match cluster.regions.len() {
        1 => "The only region is".to_owned(),
        2 => "Both regions are".to_owned(),
        count => format!("All {count} regions are"),
    };
    let exceptions = [
        clause(cluster, "cordoned", |region| region.cordoned),
        clause(cluster, "paused", |region| region.paused),
        clause(cluster, "leaving", |region| region.state == RegionState::Leaving),
    ];
    match enumerate(exceptions.iter().flatten()).as_str() {
        "" => format!("{all} healthy."),
        exceptions => format!("{all} up; {exceptions}."),
    }
}

/// For example "paris and tokyo are paused". `None` if no region matches.
fn clause(cluster: &Cluster, state: &str, is_match: impl Fn(&Region) -> bool) -> Option<String> {
    let names = cluster.regions.iter().filter(|region| is_match(region)).map(|region| &region.name).collect_vec();
    match names.len() {
        0 => None,
        1 => Some(format!("{} is {state}", names[0])),
        2..=NAMES_MAX => Some(format!("{} are {state}", enumerate(names))),
        count => Some(format!("{count} regions are {state}")),
    }
}

/// Formats "a, b and c".
pub fn enumerate<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    match items.into_iter().collect_vec().as_slice() {
        [] => String::new(),
        [only] => (*only).clone(),
        [others @ .., last] => format!("{} and {last}", others.iter().join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::{ClusterStatusResponse, MemberStatus, NodeStatusResponse, Problem, RegionStatus};

    use super::*;
    use crate::wire::cluster_from_wire;

    /// Three regions, of which tokyo reports these problems.
    fn cluster(codes: &[&str]) -> Cluster {
        let mut response = ClusterStatusResponse { writes_ok: true, ..Default::default() };
        for (id, name) in (1..).zip(["paris", "virginia", "tokyo"]) {
            let mut status = NodeStatusResponse::default();
            for code in codes.iter().filter(|_| name == "tokyo") {
                status.impaired.push(String::new());
                status.problems.push(Problem { code: (*code).to_owned(), message: String::new() });
            }
            response.regions.push(RegionStatus { id, name: name.to_owned(), ..Default::default() });
            response.members.push(MemberStatus { region: id, status: Some(status), ..Default::default() });
        }
        cluster_from_wire(response)
    }

    #[test]
    fn maintenance_is_named_but_is_no_problem() {
        let mut cluster = cluster(&[]);
        assert_eq!(assess(&cluster), (Verdict::Ok, "All 3 regions are healthy.".into()));
        (cluster.regions[0].cordoned, cluster.regions[2].paused) = (true, true);
        let expected = "All 3 regions are up; paris is cordoned and tokyo is paused.";
        assert_eq!(assess(&cluster), (Verdict::Ok, expected.into()));
    }

    #[test]
    fn backfill_does_not_hide_a_fault() {
        assert!(assess(&cluster(&["region_backfilling"])).1.ends_with("but tokyo is still joining."));
        assert!(assess(&cluster(&["region_backfilling", "storage_full"])).1.ends_with("but tokyo is degraded."));
    }

    #[test]
    fn lost_blobs_degrade_a_cluster_whose_regions_are_all_up() {
        let mut cluster = cluster(&[]);
        cluster.regions[0].lost_blobs = 1;
        let expected = "The cluster has quorum, but some of its data needs repair.";
        assert_eq!(assess(&cluster), (Verdict::Degraded, expected.into()));
    }
}

//! Says in one sentence whether all is well. It names only regions and members, so every account may read it.

use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::RegionState::{Leaving, Ready};
use crate::cluster::{Cluster, Member, MemberEntry, Node, Region};
use crate::links::broken_links;
use crate::problems::{PUSHES_BLOCKED, Problem, health_problems, is_starting};
use crate::pushes::{Pushes, describe_blocker};
use crate::rotation::is_in_rotation;
use crate::units::series;

/// More regions or members than this are counted instead of named.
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
    let is_down =
        |entry: MemberEntry<'_>| entry.node().is_none() && !entry.member.is_some_and(|it| is_starting(cluster, it));
    let is_region_down = |region: &Region| region.members().all(is_down);
    let unreachable = clauses(cluster, "unreachable", is_region_down, is_down);
    if !cluster.writes_ok {
        let cause = if unreachable.is_empty() { String::new() } else { format!(": {}", enumerate(&unreachable)) };
        return (Verdict::ReadOnly, format!("Pushes are unavailable here{cause}."));
    }
    if let Pushes { is_total: true, no_pushes: Some(reason), .. } = Pushes::of(cluster) {
        return (Verdict::Degraded, format!("The cluster has quorum, but {reason}."));
    }
    if problems.is_empty() && cluster.is_checking_images() {
        return (Verdict::Unknown, "Checking which images can be pulled.".to_owned());
    }
    if problems.is_empty() {
        return (Verdict::Ok, describe_healthy(cluster));
    }
    let in_condition = |state, wanted| {
        let is_match = |region: &Region, member: Option<&str>| condition(&problems, region, member) == Some(wanted);
        let is_region = |region: &Region| !is_region_down(region) && is_match(region, None);
        clauses(cluster, state, is_region, |entry| !is_down(entry) && is_match(entry.region, Some(entry.name)))
    };
    let cluster_wide = problems.iter().filter(|problem| problem.region.is_none());
    let effects = cluster_wide.map(|problem| match problem.code.as_str() {
        PUSHES_BLOCKED => "some repositories cannot take pushes".to_owned(),
        "link_broken" if broken_links(cluster).len() > 1 => "several links are broken".to_owned(),
        "link_broken" => problem.message.clone(),
        "no_ready_node" => "no node is ready for clients".to_owned(),
        "delegation_broken" => "its name is not delegated correctly".to_owned(),
        "clock_skew" => "the clocks of its nodes differ".to_owned(),
        "images_unavailable" => "some images cannot be pulled".to_owned(),
        _ => "some of its data needs repair".to_owned(),
    });
    let degraded = in_condition("degraded", Condition::Degraded);
    let joining = in_condition("still joining", Condition::Joining);
    let all = [unreachable, degraded, joining, effects.unique().collect()].concat();
    let failing = Pushes::of(cluster).failing_regions;
    let pushes = if failing.is_empty() { String::new() } else { format!(" Pushes fail in {}.", enumerate(&failing)) };
    (Verdict::Degraded, format!("The cluster has quorum, but {}.{pushes}", enumerate(&all)))
}

/// Says in which regions pushes and current pulls work, for a cluster that has a quorum.
pub fn describe_service(cluster: &Cluster) -> String {
    let pushes = Pushes::of(cluster);
    let regions = cluster.regions.iter().filter(|region| region.state == Ready && !region.witness).collect_vec();
    let names = |works: &dyn Fn(&Region) -> bool| {
        let names = regions.iter().filter(|region| works(region)).map(|region| &region.name).collect_vec();
        match names.len() {
            0 => "no region".to_owned(),
            count @ 2.. if count == cluster.regions.iter().filter(|region| !region.witness).count() => {
                "every region".to_owned()
            }
            _ => enumerate(names),
        }
    };
    let pushing =
        names(&|region| !pushes.is_total && region.node().is_some() && !pushes.failing_regions.contains(&region.name));
    let pulling = names(&|region| region.members().filter_map(|entry| entry.node()).any(serves_current_pulls));
    let has_exceptions = cluster.availability.as_ref().is_some_and(|availability| {
        availability.unavailable_images > 0 || availability.blocked_prefixes > 0 && !pushes.is_total
    });
    let exceptions = if has_exceptions { ", with exceptions" } else { "" };
    if pushing == pulling {
        format!("Pushes and pulls work in {pushing}{exceptions}.")
    } else {
        format!("Pushes work in {pushing}, and pulls work in {pulling}{exceptions}.")
    }
}

/// A node without working storage still serves pulls, from the other nodes.
fn serves_current_pulls(node: &Node) -> bool {
    let is_storage = |code: &str| code.starts_with("bucket_") || code.starts_with("disk_un") || code == "storage_full";
    node.problems.iter().all(|problem| describe_blocker(&problem.code).is_none() || is_storage(&problem.code))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Joining,
    Degraded,
}

/// The worst condition among the problems of a member, or without `member` among those of the region itself.
fn condition(problems: &[Problem], region: &Region, member: Option<&str>) -> Option<Condition> {
    let in_region = problems.iter().filter(|problem| problem.region.as_ref() == Some(&region.name));
    let own = in_region.filter(|problem| problem.member.as_deref() == member);
    own.map(|problem| if is_join_progress(&problem.code) { Condition::Joining } else { Condition::Degraded }).max()
}

/// True for the problems that every new member has for a while.
pub fn is_join_progress(code: &str) -> bool {
    let is_without_vote = matches!(code, "region_without_voter" | "member_without_vote");
    is_without_vote || matches!(code, "region_joining" | "region_backfilling" | "store_not_registered")
}

fn describe_healthy(cluster: &Cluster) -> String {
    let all = match cluster.regions.len() {
        1 => "The only region is".to_owned(),
        2 => "Both regions are".to_owned(),
        count => format!("All {count} regions are"),
    };
    let exception = |state, is_region: fn(&Region) -> bool, is_member: fn(&Member) -> bool| {
        clauses(cluster, state, is_region, |entry| entry.member.is_some_and(is_member))
    };
    let is_unrouted =
        |region: &Region| is_in_rotation(cluster, region) == Some(false) && !region.cordoned && region.state != Leaving;
    let exceptions = [
        clauses(cluster, "out of DNS rotation", is_unrouted, |_| false),
        exception("cordoned", |region| region.cordoned, |member| member.cordoned),
        exception("paused", |region| region.paused, |member| member.paused),
        exception("leaving", |region| region.state == Leaving, |member| member.state == Leaving),
    ];
    match enumerate(exceptions.iter().flatten()).as_str() {
        "" => format!("{all} healthy."),
        exceptions => format!("{all} up; {exceptions}."),
    }
}

/// For example "paris and tokyo are paused" and "member oslo-2 is paused". A matching region covers its members.
fn clauses(
    cluster: &Cluster,
    state: &str,
    is_region: impl Fn(&Region) -> bool,
    is_member: impl Fn(MemberEntry<'_>) -> bool,
) -> Vec<String> {
    let regions = cluster.regions.iter().filter(|region| is_region(region)).map(|region| &region.name).collect_vec();
    let named = cluster.members().filter(|entry| entry.region.has_named_members() && !is_region(entry.region));
    let members = named.filter(|entry| is_member(*entry)).map(|entry| entry.name.to_owned()).collect_vec();
    let regions = match regions.len() {
        0 => None,
        1 => Some(format!("{} is {state}", regions[0])),
        2..=NAMES_MAX => Some(format!("{} are {state}", enumerate(regions))),
        count => Some(format!("{count} regions are {state}")),
    };
    let members = match members.len() {
        0 => None,
        1 => Some(format!("member {} is {state}", members[0])),
        2..=NAMES_MAX => Some(format!("members {} are {state}", enumerate(&members))),
        count => Some(format!("{count} members are {state}")),
    };
    regions.into_iter().chain(members).collect()
}

/// Formats "a, b and c".
pub fn enumerate<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    series(&items.into_iter().collect_vec(), "and")
}

#[cfg(test)]
mod tests {
    use proto::admin::{AvailabilityStatus, Problem};

    use super::*;
    use crate::codes::ProblemCode;
    use crate::fixtures::{node_of, received, response, stop};

    /// Three regions, of which tokyo reports these problems.
    fn cluster(codes: &[&str]) -> Cluster {
        let mut response = response("paris: paris*; virginia: virginia*; tokyo: tokyo*");
        let problems = codes.iter().map(|code| Problem { code: (*code).to_owned(), message: String::new() });
        node_of(&mut response, "tokyo").status.as_mut().unwrap().problems = problems.collect();
        received(response)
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
    fn service_names_the_regions_where_pushes_and_pulls_work() {
        let service = |codes: &[&str]| describe_service(&cluster(codes));
        assert_eq!(service(&[]), "Pushes and pulls work in every region.");
        assert_eq!(service(&["leader_unreachable"]), "Pushes and pulls work in paris and virginia.");
        assert_eq!(service(&["storage_full"]), "Pushes work in paris and virginia, and pulls work in every region.");

        let mut response = response("paris: paris*; virginia: virginia*; oslo: oslo*");
        response.regions[2].witness = true;
        stop(&mut response, "virginia");
        assert_eq!(describe_service(&received(response.clone())), "Pushes and pulls work in paris.");
        response.availability = Some(AvailabilityStatus { prefixes: vec![String::new()], ..Default::default() });
        assert_eq!(describe_service(&received(response)), "Pushes work in no region, and pulls work in paris.");
    }

    #[test]
    fn backfill_does_not_hide_a_fault() {
        assert!(assess(&cluster(&["region_backfilling"])).1.ends_with("but tokyo is still joining."));
        let expected = "The cluster has quorum, but tokyo is degraded. Pushes fail in tokyo.";
        assert_eq!(assess(&cluster(&["region_backfilling", "storage_full"])).1, expected);
    }

    #[test]
    fn lost_blobs_degrade_a_cluster_whose_regions_are_all_up() {
        let mut cluster = cluster(&[]);
        let problems = vec![ProblemCode::BlobsLost.with("1 blob is lost")];
        cluster.availability = Some(AvailabilityStatus { problems, ..Default::default() });
        let expected = "The cluster has quorum, but some of its data needs repair.";
        assert_eq!(assess(&cluster), (Verdict::Degraded, expected.into()));
    }

    #[test]
    fn member_that_is_down_is_told_apart_from_a_region() {
        let mut response = response("paris: paris-1* paris-2*; tokyo: tokyo-1* tokyo-2*; oslo: oslo*");
        stop(&mut response, "paris-1");
        let expected = "The cluster has quorum, but member paris-1 is unreachable.";
        assert_eq!(assess(&received(response.clone())), (Verdict::Degraded, expected.into()));
        stop(&mut response, "paris-2");
        assert_eq!(assess(&received(response)).1, "The cluster has quorum, but paris is unreachable.");
    }

    #[test]
    fn state_of_one_member_is_not_that_of_its_region() {
        let mut response = response("paris: paris-1* paris-2* paris-3*");
        response.regions[0].members[1].cordoned = true;
        assert_eq!(assess(&received(response.clone())).1, "The only region is up; member paris-2 is cordoned.");
        node_of(&mut response, "paris-3").status.as_mut().unwrap().problems.push(Problem::default());
        assert_eq!(assess(&received(response)).1, "The cluster has quorum, but member paris-3 is degraded.");
    }
}

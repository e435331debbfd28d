//! The cluster's health. Fields have the names and values of `cluster-cli status --json`.

mod model;
mod reachability;

use boxed::boxed;
use domain::{Coordinates, RegionId, Role};
use health::fault_tolerance::FaultTolerance;
use health::pushes::Pushes;
use health::verdict::{Verdict, describe_service, is_join_progress};
use health::{cluster, problems, remedies};
use runtime::clock;
use state::Resource;

pub use self::model::{ClusterFigures, Location, MemberSummary, Problem, Region, RegionFigures, RegionLink, Status};
use crate::monitor::{Outage, Overview};
use crate::{Context, Error, NoInput};

/// What every page of the console may show to any visitor.
pub struct Summary {
    pub verdict: Verdict,
    pub sentence: String,
    /// Whether pulls work, in one sentence.
    pub pulls: &'static str,
    /// There is a quorum, but no region takes pushes.
    pub are_pushes_blocked: bool,
    pub unreachable: Vec<(String, Outage)>,
}

pub fn summary(context: &Context) -> Result<Summary, Error> {
    let overview = context.backend().monitor.overview(context.services(), context.view())?;
    let regions = overview.cluster.regions.iter();
    let outage = |region| reachability::region_outage(&overview.checks, region);
    let unreachable = regions.filter_map(|region| Some((region.name.clone(), outage(region)?))).collect();
    let pulls = describe_pulls(context, &overview.cluster);
    let are_pushes_blocked = overview.verdict == Verdict::Degraded && Pushes::of(&overview.cluster).is_total;
    let sentence = overview.summary.clone();
    Ok(Summary { verdict: overview.verdict, sentence, pulls, are_pushes_blocked, unreachable })
}

/// Without a quorum, a node serves pulls from its own state, unless it is set to refuse a stale manifest HEAD.
fn describe_pulls(context: &Context, cluster: &cluster::Cluster) -> &'static str {
    if !cluster.writes_ok && !context.services().registry.manifests().serves_stale_head() {
        "Most pulls fail here."
    } else if cluster.availability.as_ref().is_some_and(|availability| availability.unavailable_images > 0) {
        "Pulls work here, but some images are unavailable."
    } else {
        "Pulls work here."
    }
}

/// Cluster-wide figures would tell one tenant about the pushes of another.
pub(crate) fn may_see_figures(context: &Context) -> bool {
    context.has_role(Role::View) || context.viewer().is_registry_open()
}

#[boxed]
pub async fn get(context: &Context, _: NoInput) -> Result<Status, Error> {
    if !may_see_figures(context) {
        context.require_account()?;
    }
    let overview = context.backend().monitor.overview(context.services(), context.view())?;
    let cluster = &overview.cluster;
    let mut problems = problems::health_problems(cluster);
    problems.retain(|problem| is_confirmed(&overview, problem));
    let regions = cluster.regions.iter().map(|region| describe_region(context, &overview, region, &problems));
    let regions = regions.collect::<Result<_, _>>()?;
    let explain = |found: Vec<_>| found.into_iter().filter_map(|problem| explain(context, cluster, problem)).collect();
    Ok(Status {
        verdict: overview.verdict,
        summary: overview.summary.clone(),
        pulls: describe_pulls(context, cluster),
        service: describe_service(cluster),
        writes_ok: cluster.writes_ok,
        pushes: Pushes::of(cluster),
        broken_links: health::links::broken_links(cluster),
        figures: may_see_figures(context).then(|| ClusterFigures {
            cluster: cluster.cluster.clone(),
            revision: cluster.revision,
            answered_by: cluster.answered_by,
            no_writes: cluster.no_writes.clone(),
            leader: cluster.leader,
            format_level: cluster.format_level,
            timing: cluster.timing.clone(),
            leader_placement: cluster.leader_placement.clone(),
            fault_tolerance: FaultTolerance::of(cluster),
        }),
        no_quorum_cause: no_quorum_cause(context, cluster),
        is_cut_off: is_cut_off(context),
        regions,
        availability: cluster.availability.as_ref().filter(|_| context.has_role(Role::View)).cloned(),
        name_checks: context.has_role(Role::View).then(|| health::name::checks(cluster)),
        problems: explain(problems),
        warnings: explain(problems::warnings(cluster)),
    })
}

fn is_cut_off(context: &Context) -> bool {
    let services = context.services();
    !services.metadata.quorum().has_quorum && services.checks.search.borrow().is_some_and(|search| search.has_found)
}

fn no_quorum_cause(context: &Context, cluster: &cluster::Cluster) -> &'static str {
    if is_cut_off(context) && health::links::broken_links(cluster).is_empty() {
        "this node is cut off from a majority that has a quorum"
    } else {
        problems::no_quorum_cause(cluster)
    }
}

/// A node that has not been checked yet is not known to be unreachable.
fn is_confirmed(overview: &Overview, problem: &problems::Problem) -> bool {
    match (problem.code.as_str(), problem.region.as_ref().and_then(|name| overview.cluster.region(name))) {
        ("node_unreachable", Some(region)) => {
            let entry = region.member(problem.member.as_ref().unwrap_or(&region.name));
            entry.is_some_and(|entry| reachability::of_member(&overview.checks, entry).is_some())
        }
        ("no_quorum", None) => overview.verdict != Verdict::Unknown,
        _ => true,
    }
}

/// Messages can name addresses, digests, prefixes and webhooks, so callers without a role get only fixed texts.
fn explain(context: &Context, cluster: &cluster::Cluster, problem: problems::Problem) -> Option<Problem> {
    let (title, next_step) = remedies::remedy_for(&problem);
    let problems::Problem { code, region, member, message } = problem;
    let is_region_up = region.as_ref().and_then(|name| cluster.region(name)?.node()).is_some();
    let (message, next_step) = match code.as_str() {
        // The usual advice ends with a recovery, which would split a cluster that still works.
        "no_quorum" if context.has_role(Role::View) && is_cut_off(context) => {
            (message.as_str(), "Use another region, and check this node's peer port with `cluster-cli doctor`.")
        }
        _ if context.has_role(Role::View) => (message.as_str(), next_step.as_str()),
        "node_unreachable" if is_region_up => ("its node does not respond", "Tell an operator if this lasts."),
        "node_unreachable" => ("its node does not respond", "Use another region, and tell an operator if this lasts."),
        "no_quorum" => (no_quorum_cause(context, cluster), "Retry pushes later, or try another region."),
        "link_broken" => (message.as_str(), "Tell an operator if this lasts."),
        "stand_in" if may_see_figures(context) => (message.as_str(), next_step.as_str()),
        _ if may_see_figures(context) => ("`cluster-cli status` shows the details", next_step.as_str()),
        _ => return None,
    };
    Some(Problem { code, region, member, title, message: message.to_owned(), next_step: next_step.to_owned() })
}

fn describe_region(
    context: &Context,
    overview: &Overview,
    region: &cluster::Region,
    problems: &[problems::Problem],
) -> Result<Region, Error> {
    let id = RegionId(region.id);
    let outage = reachability::region_outage(&overview.checks, region);
    let checked_at = region.nodes.iter().filter_map(|member| Some(overview.checks.get(&member.node)?.at)).min();
    let mut own_problems = problems.iter().filter(|problem| problem.region.as_ref() == Some(&region.name));
    Ok(Region {
        name: region.name.clone(),
        state: region.state,
        cordoned: region.cordoned,
        in_rotation: health::rotation::is_in_rotation(&overview.cluster, region),
        paused: region.paused,
        witness: region.witness,
        is_leader: region.nodes.iter().any(|member| overview.cluster.leader == Some(member.node)),
        degraded: own_problems.any(|problem| !is_join_progress(&problem.code)),
        reachable: reachability::of_region(&overview.checks, region),
        unreachable_since_ms: outage.map(|outage| outage.since_ms),
        outage_start_unknown: outage.is_some_and(|outage| !outage.is_start_known),
        checked_ago_ms: checked_at.map(clock::elapsed_ms),
        registry_url: region.registry_url.clone(),
        location: context.view().region(id)?.and_then(|row| locate(&region.name, row.location())),
        etag: context.etag(&Resource::Region(id))?,
        members: region.members().map(|entry| describe_member(overview, entry, problems)).collect(),
        figures: may_see_figures(context).then(|| RegionFigures::of(&overview.cluster, region)),
        nodes: context.has_role(Role::View).then(|| region.nodes.clone()),
        members_without_node: context.has_role(Role::View).then(|| region.members_without_node.clone()),
    })
}

fn describe_member(
    overview: &Overview,
    entry: cluster::MemberEntry<'_>,
    problems: &[problems::Problem],
) -> MemberSummary {
    let outage = reachability::member_outage(&overview.checks, entry);
    let is_own = |problem: &&problems::Problem| match &problem.member {
        Some(name) => name == entry.name,
        None => !entry.region.has_named_members() && problem.region.as_ref() == Some(&entry.region.name),
    };
    MemberSummary {
        name: entry.name.to_owned(),
        state: entry.member.map(|member| member.state),
        cordoned: entry.member.is_some_and(|member| member.cordoned),
        paused: entry.member.is_some_and(|member| member.paused),
        is_leader: entry.member.is_some_and(|member| overview.cluster.leader == Some(member.node)),
        degraded: problems.iter().filter(is_own).any(|problem| !is_join_progress(&problem.code)),
        reachable: reachability::of_member(&overview.checks, entry),
        unreachable_since_ms: outage.map(|outage| outage.since_ms),
        outage_start_unknown: outage.is_some_and(|outage| !outage.is_start_known),
    }
}

fn locate(name: &str, stored: Coordinates) -> Option<Location> {
    let guessed = stored == Coordinates::default();
    let degrees = (f64::from(stored.latitude_micros) / 1e6, f64::from(stored.longitude_micros) / 1e6);
    let (latitude, longitude) = if guessed { health::places::locate(name)? } else { degrees };
    Some(Location { latitude, longitude, guessed })
}

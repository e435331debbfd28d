//! The cluster's health. Fields have the names and values of `cluster-cli status --json`.

mod model;

use admin::overview::{Outage, Overview};
use domain::{Coordinates, RegionId, Role};
use health::verdict::{Verdict, is_join_progress};
use health::{cluster, problems, remedies};
use runtime::clock;
use state::Resource;

pub use self::model::{ClusterFigures, Location, Problem, Region, RegionFigures, RegionLink, Status};
use crate::context::Context;
use crate::error::Error;
use crate::route::{Access, NoInput, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::get("/status", "getStatus", "Show the health of the cluster", get).needs(Access::Account)]
}

/// What every page of the console may show to any visitor.
pub struct Summary {
    pub verdict: Verdict,
    pub sentence: String,
    pub unreachable: Vec<(String, Outage)>,
}

pub fn summary(context: &Context) -> Result<Summary, Error> {
    let overview = context.backend().monitor.overview(context.services(), context.view())?;
    let regions = overview.cluster.regions.iter();
    let unreachable = regions.filter_map(|region| Some((region.name.clone(), outage(&overview, region)?))).collect();
    Ok(Summary { verdict: overview.verdict, sentence: overview.summary.clone(), unreachable })
}

/// Cluster-wide figures would tell one tenant about the pushes of another.
pub(crate) fn may_see_figures(context: &Context) -> bool {
    context.has_role(Role::View) || context.viewer().is_registry_open()
}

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
    let explain = |found: Vec<_>| found.into_iter().filter_map(|problem| explain(context, problem)).collect();
    Ok(Status {
        verdict: overview.verdict,
        summary: overview.summary.clone(),
        writes_ok: cluster.writes_ok,
        figures: may_see_figures(context).then(|| ClusterFigures {
            cluster: cluster.cluster.clone(),
            revision: cluster.revision,
            answered_by: cluster.answered_by,
            no_writes: cluster.no_writes.clone(),
            leader: cluster.leader,
            format_level: cluster.format_level,
            timing: cluster.timing.clone(),
            leader_placement: cluster.leader_placement.clone(),
        }),
        regions,
        availability: cluster.availability.as_ref().filter(|_| context.has_role(Role::View)).cloned(),
        problems: explain(problems),
        warnings: explain(problems::warnings(cluster)),
    })
}

/// A node that has not been checked yet is not known to be unreachable.
fn is_confirmed(overview: &Overview, problem: &problems::Problem) -> bool {
    match (problem.code.as_str(), problem.region.as_ref().and_then(|name| overview.cluster.region(name))) {
        ("node_unreachable", Some(region)) => is_checked(overview, region),
        ("no_quorum", None) => overview.verdict != Verdict::Unknown,
        _ => true,
    }
}

fn is_checked(overview: &Overview, region: &cluster::Region) -> bool {
    region.nodes.iter().all(|member| overview.checks.contains_key(&member.node))
}

fn outage(overview: &Overview, region: &cluster::Region) -> Option<Outage> {
    let outages = region.nodes.iter().filter_map(|member| overview.checks.get(&member.node)?.outage);
    outages.max_by_key(|outage| outage.since_ms).filter(|_| region.node().is_none())
}

/// Messages can name addresses, digests, prefixes and webhooks, so callers without a role get only fixed texts.
fn explain(context: &Context, problems::Problem { code, region, message }: problems::Problem) -> Option<Problem> {
    let (title, next_step) = remedies::remedy(&code);
    let (message, next_step) = match code.as_str() {
        _ if context.has_role(Role::View) => (message.as_str(), next_step),
        "node_unreachable" => ("its node does not respond", "Use another region, and tell an operator if this lasts."),
        "no_quorum" => (problems::NO_QUORUM_CAUSE, "Retry pushes later, or try another region."),
        _ if may_see_figures(context) => ("`cluster-cli status` shows the details", next_step),
        _ => return None,
    };
    Some(Problem { code, region, title, message: message.to_owned(), next_step })
}

fn describe_region(
    context: &Context,
    overview: &Overview,
    region: &cluster::Region,
    problems: &[problems::Problem],
) -> Result<Region, Error> {
    let (id, outage) = (RegionId(region.id), outage(overview, region));
    let checked_at = region.nodes.iter().filter_map(|member| Some(overview.checks.get(&member.node)?.at)).min();
    let mut own_problems = problems.iter().filter(|problem| problem.region.as_ref() == Some(&region.name));
    Ok(Region {
        name: region.name.clone(),
        state: region.state,
        cordoned: region.cordoned,
        paused: region.paused,
        witness: region.witness,
        is_leader: region.nodes.iter().any(|member| overview.cluster.leader == Some(member.node)),
        degraded: own_problems.any(|problem| !is_join_progress(&problem.code)),
        reachable: is_checked(overview, region).then(|| region.node().is_some()),
        unreachable_since_ms: outage.map(|outage| outage.since_ms),
        outage_start_unknown: outage.is_some_and(|outage| !outage.is_start_known),
        checked_ago_ms: checked_at.map(clock::elapsed_ms),
        registry_url: region.registry_url.clone(),
        location: context.view().region(id)?.and_then(|row| locate(&region.name, row.location)),
        etag: context.etag(&Resource::Region(id))?,
        figures: may_see_figures(context).then(|| RegionFigures::of(&overview.cluster, region)),
        nodes: context.has_role(Role::View).then(|| region.nodes.clone()),
    })
}

fn locate(name: &str, stored: Coordinates) -> Option<Location> {
    let guessed = stored == Coordinates::default();
    let degrees = (f64::from(stored.latitude_micros) / 1e6, f64::from(stored.longitude_micros) / 1e6);
    let (latitude, longitude) = if guessed { health::places::locate(name)? } else { degrees };
    Some(Location { latitude, longitude, guessed })
}

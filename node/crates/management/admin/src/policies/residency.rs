//! Data residency for operators: where a transfer should run, and what is still outside a strict zone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use boxed::boxed;
use domain::{NodeId, RegionId};
use futures_util::future::join_all;
use registry::residency::RegionReport;
use state::rows::Placement;
use state::view::{Error as StateError, View, Zone, Zones};

use crate::error::Remedy;
use crate::members::{nodes_of, shares_bucket};
use crate::parse::check_prefix;
use crate::peers::fetch_status;
use crate::types::{LocateRequest, LocateResponse, Problem};
use crate::{Error, ProblemCode, Services};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A region counts as down after this many polls in a row have failed.
const FAILURES_MAX: u32 = 2;

/// The zones under `prefix` that have repositories, or else the zone of the prefix.
fn occupied_zones<'a>(view: &View, zones: &'a Zones, prefix: &str) -> Result<Vec<&'a Zone>, StateError> {
    let mut occupied = Vec::new();
    for zone in zones.under(prefix) {
        let start = if zone.prefix.len() > prefix.len() { &zone.prefix } else { prefix };
        let mut next = view.next_repository_under(start, None)?;
        while let Some(nested) = next.take_if(|name| zones.of(name.as_str()) != zone) {
            next = view.next_repository_under(start, Some(nested.as_str()))?;
        }
        occupied.extend(next.map(|_| zone));
    }
    Ok(if occupied.is_empty() { vec![zones.of(prefix)] } else { occupied })
}

/// The nodes that should transfer the blobs under a prefix.
#[boxed]
pub async fn locate(services: &Services, request: LocateRequest) -> Result<LocateResponse, Error> {
    check_prefix(&request.prefix)?;
    let view = services.metadata.local_view()?;
    let own = services.metadata.region();
    let residency = services.registry.residency().clone();
    let find = move || {
        let zones = view.zones()?;
        let zones = occupied_zones(&view, &zones, &request.prefix)?;
        if zones.iter().all(|zone| zone.placement == Placement::Everywhere) {
            return Ok(LocateResponse::default());
        }
        let regions = residency.job_regions(&zones, None)?;
        let mut nodes = view.nodes()?;
        let domains = view.failure_domains()?;
        let is_suitable = |region: RegionId| region != own && regions.contains(&region);
        nodes.retain(|node| !node.removed && domains.region_of(node.member).is_some_and(is_suitable));
        let endpoints = nodes.into_iter().map(|node| node.peer_address).collect();
        Ok(LocateResponse { is_outside: !regions.contains(&own), endpoints })
    };
    runtime::spawn_blocking(find).await?
}

/// Refuses an export that would take blobs out of a strict zone. An incomplete export may skip those of nested zones.
pub(crate) async fn check_export(
    services: &Services,
    prefix: &str,
    allow_incomplete: bool,
    allow_incomplete_syntax: &'static str,
) -> Result<(), Error> {
    let view = services.metadata.local_view()?;
    let own = services.metadata.region();
    let residency = services.registry.residency().clone();
    let prefix = prefix.to_owned();
    let check = move || {
        let zones = view.zones()?;
        let (permitted, excluding): (Vec<_>, Vec<_>) =
            occupied_zones(&view, &zones, &prefix)?.into_iter().partition(|zone| zone.permits(own));
        let Some(zone) = excluding.first().filter(|_| !allow_incomplete || permitted.is_empty()) else { return Ok(()) };
        let Some(outside) = residency.outside(&zone.prefix)? else { return Ok(()) };
        let mut hint = format!("export that prefix there: {}", outside.advice);
        let domains = view.failure_domains()?;
        let is_inside = |member| domains.region_of(member).is_some_and(|region| zone.permits(region));
        if let Some(node) = view.nodes()?.iter().find(|node| !node.removed && is_inside(node.member)) {
            hint.push_str(&format!(", or `cluster-cli export` with --endpoint {}", node.peer_address));
        }
        if !permitted.is_empty() {
            hint.push_str(&format!("; {allow_incomplete_syntax} exports the rest here"));
        }
        Err(Error::precondition(outside.reason, Remedy::command(hint)))
    };
    runtime::spawn_blocking(check).await?
}

/// This node's temporary copies and, on the leader, all replicas and buckets outside a strict zone.
pub fn warnings(services: &Services) -> Result<Vec<Problem>, StateError> {
    let zones = services.metadata.zones()?;
    if !zones.has_strict() {
        return Ok(Vec::new());
    }
    let report = services.replication.residency_report();
    let is_leader = services.metadata.quorum().is_leader;
    let is_excluded = zones.excluding(services.metadata.region()).next().is_some();
    let own = &services.metadata.identity().member_name;
    let mut texts = Vec::new();
    if (is_leader || is_excluded) && report.zones.as_ref() != Some(&zones) || is_leader && report.replicas.is_none() {
        texts.push(format!("{own} is still searching for layers outside their placement"));
    } else if report.temporary > 0 {
        texts.push(format!(
            "temporary copies remain in {own} (blobs: {}); they go once their transfers have ended and \
             a region confirms a replica",
            report.temporary
        ));
    }
    let replicas = report.replicas.unwrap_or_default();
    if let Some(first) = replicas.shared.first() {
        texts.push(format!(
            "layers stay outside their placement because other repositories also have them (blobs: {}); find those \
             with `cluster-cli search {first}`",
            replicas.shared.len()
        ));
    }
    let view = services.metadata.local_view()?;
    let regions = if is_leader { view.regions()? } else { Vec::new() };
    let domains = view.failure_domains()?;
    for region in &regions {
        let name = &region.name;
        if let Some(count) = replicas.pending.get(&region.id).map(BTreeSet::len) {
            texts.push(format!(
                "{name} still stores layers outside their placement (blobs: {count}); it deletes them once it and \
                 the placement's regions are up and in sync"
            ));
        }
        let is_inside = |other: RegionId| zones.excluding(region.id).any(|zone| zone.permits(other));
        if let Some(other) = regions.iter().find(|row| shares_bucket(&domains, region, row) && is_inside(row.id)) {
            texts.push(format!(
                "{name} is outside a placement but shares the bucket of {}; place both regions or neither, or \
                 give each a bucket",
                other.name
            ));
        }
    }
    Ok(texts.iter().map(|text| ProblemCode::ResidencyPending.with(format!("strict residency: {text}"))).collect())
}

/// Tracks which regions run and their current URLs, while a redirect or a job depends on that. Never returns.
#[boxed]
pub async fn watch_regions(services: &Services, own_url: &(dyn Fn() -> String + Sync)) {
    let mut reports: BTreeMap<RegionId, RegionReport> = BTreeMap::new();
    let mut failures: BTreeMap<RegionId, u32> = BTreeMap::new();
    loop {
        let watched = watched_regions(services).unwrap_or_default();
        reports.retain(|region, _| watched.contains_key(region));
        let polls = watched.into_iter().map(|(region, nodes)| async move {
            let answers = join_all(nodes.into_iter().map(|node| fetch_status(services, node))).await;
            // The healthiest member stands for the region.
            (region, answers.into_iter().flatten().min_by_key(|status| (!status.store_open, status.problems.len())))
        });
        for (region, status) in join_all(polls).await {
            let failures = failures.entry(region).or_default();
            let is_serving = status.as_ref().is_some_and(|status| status.store_open);
            *failures = if is_serving { 0 } else { failures.saturating_add(1) };
            let report = reports.entry(region).or_default();
            report.is_down = *failures >= FAILURES_MAX;
            report.public_url = status.map(|status| status.registry_url).or(report.public_url.take());
        }
        reports.insert(services.metadata.region(), RegionReport { is_down: false, public_url: Some(own_url()) });
        services.registry.residency().set_reports(reports.clone());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The other regions, each with its nodes.
fn watched_regions(services: &Services) -> Result<BTreeMap<RegionId, Vec<NodeId>>, StateError> {
    let zones = services.metadata.zones()?;
    if zones.under("").iter().all(|zone| zone.placement == Placement::Everywhere) {
        return Ok(BTreeMap::new());
    }
    let view = services.metadata.local_view()?;
    if !zones.has_strict() && view.mirrors()?.is_empty() && view.imports()?.is_empty() {
        return Ok(BTreeMap::new());
    }
    let nodes = view.nodes()?;
    let mut regions = BTreeMap::new();
    for region in view.regions()? {
        regions.insert(region.id, nodes_of(&nodes, &region).map(|node| node.id).collect());
    }
    regions.remove(&services.metadata.region());
    Ok(regions)
}

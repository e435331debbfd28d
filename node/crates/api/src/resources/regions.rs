//! Regions: their state, what their loss would cost, and cordon and pause.

use admin::operation::Operation;
use admin::overview::at_risk::Loss;
use admin::types::{CordonRequest, PauseRequest};
use domain::{NodeId, RegionId, RegionName};
use health::cluster::RegionState;
use runtime::clock;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;

use super::status::{self, Region};
use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::Page;
use crate::route::{Access, NoInput, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/regions", "listRegions", "List the regions", list).needs(Access::Account),
        Route::get("/regions/{region}", "getRegion", "Show a region", get).needs(Access::Account),
        Route::get("/regions/{region}/at-risk", "getAtRisk", "Show what would be lost with a region", at_risk)
            .needs(Operation::ClusterStatus),
        Route::put("/regions/{region}/cordon", "setCordon", "Cordon or uncordon a region", set_cordoned)
            .needs(Operation::Cordon),
        Route::put("/regions/{region}/pause", "setPause", "Pause or resume replication to a region", set_paused)
            .needs(Operation::Pause),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
pub struct ListRegions {
    pub limit: Option<u32>,
    /// The `next` of the previous page.
    pub after: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
pub struct GetRegion {
    pub region: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct SetCordoned {
    pub region: String,
    /// Whether load balancers and DNS route new clients to other regions.
    pub cordoned: bool,
}

#[derive(Deserialize, JsonSchema)]
pub struct SetPaused {
    pub region: String,
    /// Whether the region fetches only the blobs that a client is waiting for.
    pub paused: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct AtRisk {
    /// Whether the other reachable regions are a majority of the voters.
    pub writes_would_continue: bool,
    /// The latest background scan. Null until the first one ends; ask again.
    pub scan: Option<LossScan>,
}

#[derive(Serialize, JsonSchema)]
pub struct LossScan {
    /// The revision at which the scan began.
    pub revision: u64,
    pub age_ms: u64,
    #[serde(flatten)]
    pub loss: Loss,
}

pub fn unknown_region(name: &str) -> Error {
    let hint = "check the name in the list of regions";
    match RegionName::parse(name) {
        Ok(name) => Error::not_found(format!("there is no region `{name}`"), hint),
        Err(error) => Error::invalid(error, hint),
    }
}

fn resolve(context: &Context, name: &str) -> Result<RegionId, Error> {
    let row = context.view().regions()?.into_iter().find(|row| row.name.as_str() == name);
    row.map(|row| row.id).ok_or_else(|| unknown_region(name))
}

pub async fn list(context: &Context, input: ListRegions) -> Result<Page<Region>, Error> {
    let mut regions = status::get(context, NoInput {}).await?.regions;
    regions.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(Page::of(regions, input.after.as_deref(), input.limit, |region| region.name.clone()))
}

pub async fn get(context: &Context, input: GetRegion) -> Result<Region, Error> {
    let regions = status::get(context, NoInput {}).await?.regions;
    regions.into_iter().find(|region| region.name == input.region).ok_or_else(|| unknown_region(&input.region))
}

pub async fn at_risk(context: &Context, input: GetRegion) -> Result<AtRisk, Error> {
    if !status::may_see_figures(context) {
        context.authorize(Operation::ClusterStatus)?;
    }
    let (id, monitor) = (resolve(context, &input.region)?, &context.backend().monitor);
    let scan = monitor.at_risk().await.and_then(|report| {
        let loss = report.losses.get(&id)?.clone();
        Some(LossScan { revision: report.revision.0, age_ms: clock::elapsed_ms(report.at), loss })
    });
    Ok(AtRisk { writes_would_continue: has_quorum_without(context, id)?, scan })
}

fn has_quorum_without(context: &Context, id: RegionId) -> Result<bool, Error> {
    let overview = context.backend().monitor.overview(context.services(), context.view())?;
    let others = overview.cluster.regions.iter().filter(|region| region.id != id.0).flat_map(|region| &region.nodes);
    let reachable = others.filter(|member| member.is_reachable()).map(|member| NodeId(member.node)).collect();
    Ok(context.services().metadata.is_majority(&reachable))
}

async fn begin(context: &Context, operation: Operation, name: &str) -> Result<(Write, RegionId), Error> {
    context.authorize(operation)?;
    let id = resolve(context, name)?;
    Ok((context.begin(Some(Resource::Region(id))).await?, id))
}

pub async fn set_cordoned(context: &Context, SetCordoned { region, cordoned }: SetCordoned) -> Result<Change, Error> {
    let (write, id) = begin(context, Operation::Cordon, &region).await?;
    let verb = if cordoned { "Cordon" } else { "Uncordon" };
    let command = CliCommand::new(&verb.to_lowercase()).arg(&region);
    if write.view().region(id)?.is_some_and(|row| row.cordoned == cordoned) {
        return Ok(write.kept(&region, command));
    }
    let (details, warnings) = if cordoned {
        cordon_effects(&write, id, &region).await?
    } else {
        (vec!["Load balancers and DNS route clients to it again.".to_owned()], Vec::new())
    };
    let summary = format!("{verb} {region}");
    let done = admin::regions::cordon(write.services(), write.origin(), CordonRequest { region, cordoned }).await?;
    Ok(write.changed(done.revision, summary, command)?.with_details(details).with_warnings(warnings))
}

/// The details and the warnings.
async fn cordon_effects(context: &Context, id: RegionId, name: &str) -> Result<(Vec<String>, Vec<String>), Error> {
    let status = status::get(context, NoInput {}).await?;
    let is_serving =
        |other: &Region| other.state == RegionState::Ready && other.reachable == Some(true) && !other.cordoned;
    let has_substitute = status.regions.iter().any(|other| other.name != name && is_serving(other));
    let is_leader = status.region(name).is_some_and(|region| region.is_leader);
    let details = [
        Some("Load balancers and DNS route new clients to other regions."),
        Some("It still serves the requests that reach it, replicates, and counts towards durability."),
        (is_leader && has_substitute).then_some("It hands leadership to another region."),
    ];
    let warnings = [
        (!has_substitute).then_some("No other region is ready for clients. Start or uncordon another region."),
        (!has_quorum_without(context, id)?).then_some("Pushes need this region's vote. Keep its node running."),
    ];
    let lines = |lines: &[Option<&str>]| lines.iter().flatten().map(ToString::to_string).collect();
    Ok((lines(&details), lines(&warnings)))
}

pub async fn set_paused(context: &Context, SetPaused { region, paused }: SetPaused) -> Result<Change, Error> {
    let (write, id) = begin(context, Operation::Pause, &region).await?;
    let (verb, detail) = if paused {
        ("Pause", "It fetches only the blobs that a client is waiting for. Its backlog grows until you resume.")
    } else {
        ("Resume", "It fetches its backlog and all new blobs.")
    };
    let command = CliCommand::new(&verb.to_lowercase()).arg(&region);
    if write.view().is_paused(id)? == paused {
        return Ok(write.kept(&region, command));
    }
    let summary = format!("{verb} replication to {region}");
    let done = admin::regions::pause(write.services(), write.origin(), PauseRequest { region, paused }).await?;
    Ok(write.changed(done.revision, summary, command)?.with_details(vec![detail.to_owned()]))
}

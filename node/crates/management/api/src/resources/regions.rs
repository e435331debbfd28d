//! Regions: their state, what their loss would cost, and the cordon and pause of a region or a member.

mod target;

use admin::operation::Operation;
use admin::overview::at_risk::Loss;
use admin::types::{CordonRequest, PauseRequest};
use boxed::boxed;
use domain::{MemberName, RegionName};
use health::fault_tolerance::has_quorum_without;
use itertools::Itertools as _;
use runtime::clock;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{Resource, rows};

use self::target::Target;
use super::status::{self, Region};
use crate::change::{Change, Write};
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
        Route::put(
            "/regions/{region}/members/{member}/cordon",
            "setMemberCordon",
            "Cordon or uncordon one member of a region",
            set_member_cordoned,
        )
        .needs(Operation::Cordon),
        Route::put(
            "/regions/{region}/members/{member}/pause",
            "setMemberPause",
            "Pause or resume replication to one member of a region",
            set_member_paused,
        )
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

#[derive(Deserialize, JsonSchema)]
pub struct SetMemberCordoned {
    pub region: String,
    pub member: String,
    /// Whether load balancers and DNS route new clients to other members.
    pub cordoned: bool,
}

#[derive(Deserialize, JsonSchema)]
pub struct SetMemberPaused {
    pub region: String,
    pub member: String,
    /// Whether the member fetches only the blobs that a client is waiting for.
    pub paused: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct AtRisk {
    /// Whether the reachable voters of the other regions are a majority.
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

pub fn unknown_member<'a>(region: &str, name: &str, members: impl IntoIterator<Item = &'a str>) -> Error {
    let hint = format!("name one of its members: {}", members.into_iter().join(", "));
    match MemberName::parse(name) {
        Ok(name) => Error::not_found(format!("region {region} has no member `{name}`"), &hint),
        Err(error) => Error::invalid(error, &hint),
    }
}

fn resolve(context: &Context, name: &str) -> Result<rows::Region, Error> {
    context.view().regions()?.into_iter().find(|row| row.name.as_str() == name).ok_or_else(|| unknown_region(name))
}

/// The members of `region` that `target` names.
fn select(region: &rows::Region, target: &Target) -> Result<Vec<rows::Member>, Error> {
    let Some(name) = &target.member else { return Ok(region.current_members().cloned().collect()) };
    let found = region.current_members().find(|member| member.name.as_str() == name);
    let names = region.current_members().map(|member| member.name.as_str());
    found.map(|member| vec![member.clone()]).ok_or_else(|| unknown_member(&target.region, name, names))
}

#[boxed]
pub async fn list(context: &Context, input: ListRegions) -> Result<Page<Region>, Error> {
    let mut regions = status::get(context, NoInput {}).await?.regions;
    regions.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(Page::of(regions, input.after.as_deref(), input.limit, |region| region.name.clone()))
}

#[boxed]
pub async fn get(context: &Context, input: GetRegion) -> Result<Region, Error> {
    let regions = status::get(context, NoInput {}).await?.regions;
    regions.into_iter().find(|region| region.name == input.region).ok_or_else(|| unknown_region(&input.region))
}

#[boxed]
pub async fn at_risk(context: &Context, input: GetRegion) -> Result<AtRisk, Error> {
    if !status::may_see_figures(context) {
        context.authorize(Operation::ClusterStatus)?;
    }
    let id = resolve(context, &input.region)?.id;
    let monitor = &context.backend().monitor;
    let scan = monitor.at_risk().await.and_then(|report| {
        let loss = report.losses.get(&id)?.clone();
        Some(LossScan { revision: report.revision.0, age_ms: clock::elapsed_ms(report.at), loss })
    });
    let overview = monitor.overview(context.services(), context.view())?;
    Ok(AtRisk { writes_would_continue: has_quorum_without(&overview.cluster, |region, _| region.id == id.0), scan })
}

/// Also returns the members that the change applies to. A member has the ETag of its region.
async fn begin(context: &Context, operation: Operation, target: &Target) -> Result<(Write, Vec<rows::Member>), Error> {
    context.authorize(operation)?;
    let id = resolve(context, &target.region)?.id;
    let write = context.begin(Some(Resource::Region(id))).await?;
    let members = select(&resolve(&write, &target.region)?, target)?;
    Ok((write, members))
}

#[boxed]
pub async fn set_cordoned(context: &Context, SetCordoned { region, cordoned }: SetCordoned) -> Result<Change, Error> {
    cordon(context, Target { region, member: None }, cordoned).await
}

#[boxed]
pub async fn set_member_cordoned(context: &Context, input: SetMemberCordoned) -> Result<Change, Error> {
    cordon(context, Target { region: input.region, member: Some(input.member) }, input.cordoned).await
}

async fn cordon(context: &Context, target: Target, cordoned: bool) -> Result<Change, Error> {
    let (write, members) = begin(context, Operation::Cordon, &target).await?;
    let verb = if cordoned { "Cordon" } else { "Uncordon" };
    let command = target.command(verb);
    if members.iter().all(|member| member.cordoned == cordoned) {
        return Ok(write.kept(&target.subject(), command));
    }
    let (details, warnings) = if cordoned {
        target.cordon_effects(&write.backend().monitor.overview(write.services(), write.view())?.cluster)
    } else {
        (vec!["Load balancers and DNS route clients to it again.".to_owned()], Vec::new())
    };
    let summary = format!("{verb} {}", target.subject());
    let (region, member) = target.into_wire();
    let request = CordonRequest { region, cordoned, member };
    let done = admin::regions::cordon(write.services(), write.origin(), request).await?;
    Ok(write.changed(done.revision, summary, command)?.with_details(details).with_warnings(warnings))
}

#[boxed]
pub async fn set_paused(context: &Context, SetPaused { region, paused }: SetPaused) -> Result<Change, Error> {
    pause(context, Target { region, member: None }, paused).await
}

#[boxed]
pub async fn set_member_paused(context: &Context, input: SetMemberPaused) -> Result<Change, Error> {
    pause(context, Target { region: input.region, member: Some(input.member) }, input.paused).await
}

async fn pause(context: &Context, target: Target, paused: bool) -> Result<Change, Error> {
    let (write, members) = begin(context, Operation::Pause, &target).await?;
    let (verb, detail) = if paused {
        ("Pause", "It fetches only the blobs that a client is waiting for. Its backlog grows until you resume.")
    } else {
        ("Resume", "It fetches its backlog and all new blobs.")
    };
    let command = target.command(verb);
    let flags = members.iter().map(|member| write.view().is_paused(member.id)).collect::<Result<Vec<_>, _>>()?;
    if !flags.contains(&!paused) {
        return Ok(write.kept(&target.subject(), command));
    }
    let summary = format!("{verb} replication to {}", target.subject());
    let (region, member) = target.into_wire();
    let request = PauseRequest { region, paused, member };
    let done = admin::regions::pause(write.services(), write.origin(), request).await?;
    Ok(write.changed(done.revision, summary, command)?.with_details(vec![detail.to_owned()]))
}

//! Regions: their state, what their loss would cost, and the cordon and pause of a region or a member.

use boxed::boxed;
use domain::{MemberName, RegionName};
use health::fault_tolerance::has_quorum_without;
use itertools::Itertools as _;
use runtime::clock;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::rows;

use super::status::{self, Region};
use crate::monitor::at_risk::Loss;
use crate::types::{CordonRequest, MemberRef, PauseRequest};
use crate::{Change, Context, Error, NoInput, Operation, Page};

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
        Ok(name) => Error::not_found(format!("region {region} has no member `{name}`"), hint),
        Err(error) => Error::invalid(error, hint),
    }
}

fn resolve(context: &Context, name: &str) -> Result<rows::Region, Error> {
    context.view().regions()?.into_iter().find(|row| row.name.as_str() == name).ok_or_else(|| unknown_region(name))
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
    let scan = monitor.scanner.report().await.and_then(|report| {
        let loss = report.losses.get(&id)?.clone();
        Some(LossScan { revision: report.revision.0, age_ms: clock::elapsed_ms(report.at), loss })
    });
    let overview = monitor.overview(context.services(), context.view())?;
    Ok(AtRisk { writes_would_continue: has_quorum_without(&overview.cluster, |region, _| region.id == id.0), scan })
}

#[boxed]
pub async fn set_cordoned(context: &Context, SetCordoned { region, cordoned }: SetCordoned) -> Result<Change, Error> {
    context.run(&CordonRequest { region, member: None, cordoned }).await
}

#[boxed]
pub async fn set_member_cordoned(context: &Context, input: SetMemberCordoned) -> Result<Change, Error> {
    let member = Some(MemberRef { region: input.region, name: input.member });
    context.run(&CordonRequest { region: String::new(), member, cordoned: input.cordoned }).await
}

#[boxed]
pub async fn set_paused(context: &Context, SetPaused { region, paused }: SetPaused) -> Result<Change, Error> {
    context.run(&PauseRequest { region, member: None, paused }).await
}

#[boxed]
pub async fn set_member_paused(context: &Context, input: SetMemberPaused) -> Result<Change, Error> {
    let member = Some(MemberRef { region: input.region, name: input.member });
    context.run(&PauseRequest { region: String::new(), member, paused: input.paused }).await
}

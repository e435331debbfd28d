//! Overrides of gates. Callers without a role see one only in the verdict on its image.

use admin::gates::overrides;
use admin::operation::Operation;
use admin::types::{GateOverride, SetGateOverrideRequest, SetGateOverrideResponse};
use boxed::boxed;
use domain::units::exact_duration;
use schemars::JsonSchema;
use serde::Deserialize;
use state::{Resource, rows};

use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;

const REASON_BYTES_MAX: usize = rows::GateOverride::REASON_BYTES_MAX;
const TTL_MS_MAX: u64 = rows::GateOverride::TTL_MS_MAX;

pub(super) fn routes() -> Vec<Route> {
    let path = "/gate-overrides/{repository}/{digest}";
    vec![
        Route::get("/gate-overrides", "listGateOverrides", "List overrides", list).needs(Operation::ListGateOverrides),
        Route::put(path, "putGateOverride", "Let one image pass every gate", put).needs(Operation::SetGateOverride),
        Route::delete(path, "deleteGateOverride", "Revoke an override", delete).needs(Operation::SetGateOverride),
    ]
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct OverrideName {
    pub repository: String,
    pub digest: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutOverride {
    pub repository: String,
    pub digest: String,
    /// Everyone who may see the image can read it.
    #[schemars(length(min = 1, max = REASON_BYTES_MAX))]
    pub reason: String,
    /// Each request starts the lifetime again.
    #[schemars(range(min = 1, max = TTL_MS_MAX))]
    pub ttl_ms: u64,
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<GateOverride>, Error> {
    context.authorize(Operation::ListGateOverrides)?;
    context.blocking(move |context| Ok(input.page(overrides::under(context.view(), "")?, overrides::cursor))).await
}

async fn begin(context: &Context, repository: &str, digest: &str) -> Result<Write, Error> {
    context.authorize(Operation::SetGateOverride)?;
    let (repository, digest) = overrides::parse_image(repository, digest)?;
    context.begin(Some(Resource::GateOverride(repository, digest))).await
}

async fn store(write: &Write, request: SetGateOverrideRequest) -> Result<SetGateOverrideResponse, Error> {
    overrides::set(write.services(), write.origin(), request).await.map_err(|error| write.refused(error))
}

#[boxed]
pub async fn put(context: &Context, input: PutOverride) -> Result<Change, Error> {
    let PutOverride { repository, digest, reason, ttl_ms } = input;
    let write = begin(context, &repository, &digest).await?;
    let image = format!("{repository}@{digest}");
    let ttl = exact_duration(ttl_ms);
    let command = CliCommand::new("gate override").arg(&image).option("--ttl", &ttl).option("--reason", &reason);
    let details = vec![format!("ttl: {ttl}"), format!("reason: {reason}")];
    let request = SetGateOverrideRequest { repository, digest, reason, ttl_ms, remove: false };
    let SetGateOverrideResponse { revision, warnings } = store(&write, request).await?;
    let change = write.stored(revision, &format!("the override for {image}"), command)?;
    Ok(change.with_details(details).with_warnings(warnings))
}

#[boxed]
pub async fn delete(context: &Context, OverrideName { repository, digest }: OverrideName) -> Result<Change, Error> {
    let write = begin(context, &repository, &digest).await?;
    let image = format!("{repository}@{digest}");
    let request = SetGateOverrideRequest { repository, digest, remove: true, ..SetGateOverrideRequest::default() };
    let revision = store(&write, request).await?.revision;
    write.changed(revision, format!("Revoke the override for {image}"), CliCommand::new("gate revoke").arg(&image))
}

//! The scan queue and its workers, and retries of scans.

use admin::operation::Operation;
use admin::types::{RetryScansRequest, RetryScansResponse, ScanStatusResponse};
use boxed::boxed;
use health::images::image_name;
use health::units::count;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::change::Change;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::route::{NoInput, Route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/scan/status", "getScanStatus", "Show the scan queue and the workers", get)
            .needs(Operation::ScanStatus),
        Route::post("/scan/retry", "retryScans", "Scan images again", retry).needs(Operation::RetryScans),
    ]
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct RetryScans {
    pub repository: String,
    /// This image is scanned again, whatever its status. Without it, the failed and incomplete scans in the repository
    /// and under it are repeated.
    pub reference: Option<String>,
    /// Without a reference: repeats every scan, whatever its status.
    #[serde(default)]
    pub all: bool,
}

#[boxed]
pub async fn get(context: &Context, _: NoInput) -> Result<ScanStatusResponse, Error> {
    context.authorize(Operation::ScanStatus)?;
    Ok(admin::scan::status::show(context.services()).await?)
}

#[boxed]
pub async fn retry(context: &Context, RetryScans { repository, reference, all }: RetryScans) -> Result<Change, Error> {
    context.authorize(Operation::RetryScans)?;
    let write = context.begin(None).await?;
    let target = reference.as_ref().map_or_else(|| repository.clone(), |reference| image_name(&repository, reference));
    let command = CliCommand::new("scan retry").arg(&target).flag_if(all, "all");
    let request = RetryScansRequest { repository, reference: reference.unwrap_or_default(), all };
    let result = admin::scan::status::retry(write.services(), write.origin(), request).await;
    let RetryScansResponse { revision, queued } = result.map_err(|error| write.refused(error))?;
    if queued == 0 {
        return Ok(write.unchanged(format!("No image in {target} needs another scan"), command));
    }
    write.changed(revision, format!("Scan {} in {target} again", count(queued, "image")), command)
}

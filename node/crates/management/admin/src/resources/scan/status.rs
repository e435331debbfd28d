//! The scan queue and its workers, and retries of scans.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::types::{RetryScansRequest, ScanStatusResponse};
use crate::{Change, Context, Error, NoInput, Operation};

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
    crate::supply_chain::scan::status::show(context.services()).await
}

#[boxed]
pub async fn retry(context: &Context, RetryScans { repository, reference, all }: RetryScans) -> Result<Change, Error> {
    Ok(context.run(&RetryScansRequest { repository, reference: reference.unwrap_or_default(), all }).await?.map(drop))
}

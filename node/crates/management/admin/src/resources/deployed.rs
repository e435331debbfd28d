//! The reporters of deployed images, and their lists.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::images::deployments;
use crate::runner::Access;
use crate::syntax::REMOTE;
use crate::types::{
    ListDeploymentsRequest, ListDeploymentsResponse, ListReportersRequest, ListReportersResponse,
    RemoveReporterRequest, ReportDeploymentsRequest, ReportDeploymentsResponse,
};
use crate::{Change, Context, Error, ErrorKind};

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct Report {
    /// The reporter, such as the name of a cluster. Without the role `operate`, it becomes `ACCOUNT/NAME`.
    #[schemars(pattern(REMOTE.pattern))]
    pub name: String,
    /// Everything that it runs, as digests or names of the form `[HOST/]REPOSITORY[:TAG][@DIGEST]`.
    #[schemars(length(min = 1))]
    pub images: Vec<String>,
}

#[boxed]
pub async fn reporters(context: &Context, request: ListReportersRequest) -> Result<ListReportersResponse, Error> {
    Access::AccountOrOpen.check(context)?;
    context.blocking(move |context| deployments::reporters(context, request)).await
}

#[boxed]
pub async fn images(context: &Context, request: ListDeploymentsRequest) -> Result<ListDeploymentsResponse, Error> {
    Access::AccountOrOpen.check(context)?;
    context.blocking(move |context| deployments::list(context, request)).await
}

#[boxed]
pub async fn report(
    context: &Context,
    Report { name, images }: Report,
) -> Result<Change<ReportDeploymentsResponse>, Error> {
    let change = context.run(&ReportDeploymentsRequest { name, images, ..Default::default() }).await?;
    require_finished(change.result.remaining).and(Ok(change))
}

#[boxed]
pub async fn remove(context: &Context, request: RemoveReporterRequest) -> Result<Change, Error> {
    let change = context.run(&request).await?;
    require_finished(change.result.remaining).and(Ok(change.map(drop)))
}

/// A long list takes several requests.
fn require_finished(remaining_batches: u64) -> Result<(), Error> {
    if remaining_batches == 0 {
        return Ok(());
    }
    let message = "only a part of the change is made, because the list is long or the cluster is slow";
    Err(Error::new(ErrorKind::OutcomeUnknown, message, "repeat the request to continue"))
}

//! The routes of scan workers. They need the permission `scan`, which no role gives.

use auth::Viewer;
use boxed::boxed;
use bytes::Bytes;
use consensus::Origin;
use http::Method;
use scans::protocol::{Claim, ClaimRequest, DatabaseCheck, Extension};
use schemars::JsonSchema;
use serde::Serialize;

use crate::resources::download::Download;
use crate::resources::gates::overrides::ImageDigest;
use crate::runner::Write;
use crate::supply_chain::scan::worker::Worker;
use crate::supply_chain::scan::{database, documents, jobs, results};
use crate::{Context, Error, ErrorKind};

const RESULTS_PATH: &str = "/api/v1/scan/jobs/results";
/// The largest body of a submission.
pub const SUBMISSION_BYTES_MAX: usize = scans::document::COMPRESSED_BYTES_MAX;

/// The request has taken effect.
#[derive(Serialize, JsonSchema)]
pub struct Accepted {}

/// True for the one request whose body may exceed the API's limit.
pub fn is_submission(method: &Method, path: &str) -> bool {
    method == Method::POST && path == RESULTS_PATH
}

/// True if the node should read the body of this caller's submission.
pub fn may_submit(viewer: &Viewer) -> bool {
    viewer.name().is_some_and(|name| !viewer.access().scan_prefixes(name).is_empty())
}

fn worker(context: &Context) -> Result<Worker, Error> {
    let viewer = context.viewer();
    let origin = Origin { is_dry_run: context.is_dry_run(), ..viewer.origin(context.address.clone()) };
    let worker = Worker::new(viewer.access(), context.require_account()?, origin);
    worker.ok_or_else(|| context.denied("this needs the permission `scan`", "ask an operator to grant it on a prefix"))
}

/// Waits for the leader first, because another node may have handed out the job.
async fn current_worker(context: &Context) -> Result<Worker, Error> {
    worker(context)?;
    let write = Write::new(None, context.caught_up().await?)?;
    worker(&write)
}

#[boxed]
pub async fn claim(context: &Context, request: ClaimRequest) -> Result<Claim, Error> {
    let worker = worker(context)?;
    jobs::claim(context.services(), &worker, request).await
}

#[boxed]
pub async fn extend(context: &Context, extension: Extension) -> Result<Accepted, Error> {
    let worker = current_worker(context).await?;
    jobs::extend(context.services(), &worker, extension).await?;
    Ok(Accepted {})
}

#[boxed]
pub async fn submit(context: &Context, body: Bytes) -> Result<Accepted, Error> {
    let worker = current_worker(context).await?;
    let submitted = results::submit(context.services(), &worker, body).await;
    submitted.map(|()| Accepted {}).map_err(|error| match error.kind {
        ErrorKind::OutOfRange => Error { kind: ErrorKind::TooLarge, ..error },
        _ => error,
    })
}

#[boxed]
pub async fn download(context: &Context, ImageDigest { repository, digest }: ImageDigest) -> Result<Download, Error> {
    let worker = worker(context)?;
    context.try_catch_up().await;
    let (size, chunks) = documents::download(context.services(), &worker, &repository, &digest).await?;
    Ok(Download { name: "document.gz".to_owned(), size: Some(size), body: chunks })
}

#[boxed]
pub async fn check(context: &Context, report: DatabaseCheck) -> Result<Accepted, Error> {
    let worker = current_worker(context).await?;
    database::check(context.services(), &worker, report).await?;
    Ok(Accepted {})
}

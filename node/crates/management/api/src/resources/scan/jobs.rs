//! The routes of scan workers. They need the permission `scan`, which no role gives.

use admin::error::ErrorKind;
use admin::scan::worker::Worker;
use auth::Viewer;
use axum::body::Body;
use bytes::Bytes;
use consensus::Origin;
use http::Method;
use scans::protocol::{Claim, ClaimRequest, DatabaseCheck, Extension};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::error::{Code, Error};
use crate::route::{Access, BASE_PATH, Download, Route};

const RESULTS_PATH: &str = "/scan/jobs/results";
/// The largest body of a submission.
pub const SUBMISSION_BYTES_MAX: usize = scans::document::COMPRESSED_BYTES_MAX;

pub(super) fn routes() -> Vec<Route> {
    let submit_summary = "Submit the results of scan jobs as gzip-compressed JSON of up to 16 MiB. Needs `scan`";
    let document_summary = "Download a package set, an SBOM, findings or an advisory database. Needs `scan`";
    let check_summary = "Accept or reject a new advisory database. Needs `scan`";
    let routes = [
        Route::post("/scan/jobs/claim", "claimScanJobs", "Claim scan jobs. Needs `scan`", claim),
        Route::post("/scan/jobs/extend", "extendScanJob", "Extend the lease of a scan job. Needs `scan`", extend),
        Route::upload(RESULTS_PATH, "submitScanResults", submit_summary, submit),
        Route::file("/scan/documents", "getScanDocument", document_summary, "application/gzip", download),
        Route::post("/scan/database/check", "checkScanDatabase", check_summary, check),
    ];
    routes.map(|route| route.needs(Access::Account)).into()
}

/// The request has taken effect.
#[derive(Serialize, JsonSchema)]
struct Accepted {}

#[derive(Deserialize, JsonSchema)]
struct DocumentName {
    repository: String,
    digest: String,
}

/// True for the one request whose body may exceed the API's limit.
pub fn is_submission(method: &Method, path: &str) -> bool {
    method == Method::POST && path.strip_prefix(BASE_PATH) == Some(RESULTS_PATH)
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
    let write = context.begin(None).await?;
    worker(&write)
}

async fn claim(context: &Context, request: ClaimRequest) -> Result<Claim, Error> {
    let worker = worker(context)?;
    Ok(admin::scan::jobs::claim(context.services(), &worker, request).await?)
}

async fn extend(context: &Context, extension: Extension) -> Result<Accepted, Error> {
    let worker = current_worker(context).await?;
    admin::scan::jobs::extend(context.services(), &worker, extension).await?;
    Ok(Accepted {})
}

async fn submit(context: &Context, body: Bytes) -> Result<Accepted, Error> {
    let worker = current_worker(context).await?;
    match Box::pin(admin::scan::results::submit(context.services(), &worker, body)).await {
        Ok(()) => Ok(Accepted {}),
        Err(error) if error.kind == ErrorKind::OutOfRange => Err(Error { code: Code::TooLarge, ..Error::from(error) }),
        Err(error) => Err(error.into()),
    }
}

async fn download(context: &Context, DocumentName { repository, digest }: DocumentName) -> Result<Download, Error> {
    let worker = worker(context)?;
    context.try_catch_up().await;
    let (size, chunks) = admin::scan::documents::download(context.services(), &worker, &repository, &digest).await?;
    Ok(Download { name: "document.gz".to_owned(), size: Some(size), body: Body::from_stream(chunks) })
}

async fn check(context: &Context, report: DatabaseCheck) -> Result<Accepted, Error> {
    let worker = current_worker(context).await?;
    admin::scan::database::check(context.services(), &worker, report).await?;
    Ok(Accepted {})
}

//! Runs inventory queries, and holds the reads that several of them share.

use std::sync::Arc;

use boxed::boxed;
use domain::RepositoryName;
use proto::admin::{PullTotals, QuotaUsage};
use state::View;
use state::rows::{Pulls, QuotaRow};
use tokio_util::sync::CancellationToken;

use crate::local::inventory_index::bundles::Bundles;
use crate::local::inventory_index::cache::{IndexGuard, Need, Select};
use crate::local::inventory_index::index::Selection;
use crate::parse::parse_repository;
use crate::policies::retention::quota_resources;
use crate::{Context, Error, Services, Visibility};

pub(super) async fn run<T: Send + 'static>(
    context: &Context,
    query: impl FnOnce(&View, IndexGuard, &Visibility) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    run_on(context, None, query).await
}

/// Like [`run`], for a query that reads only the repositories of `select`. It need not wait for the whole index.
pub(super) async fn run_on<T: Send + 'static>(
    context: &Context,
    select: Option<Select>,
    query: impl FnOnce(&View, IndexGuard, &Visibility) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    run_for(context, sizes_of(context, select), query).await
}

/// Only the whole index can tell which entries of a blob are hidden.
fn sizes_of(context: &Context, select: Option<Select>) -> Need {
    select.filter(|_| context.visibility().is_all()).map_or(Need::Everything, Need::Sizes)
}

/// For a query that shows the sizes of a repository's images with their shared blobs.
pub(super) fn sizes_in(context: &Context, repository: &str) -> Need {
    sizes_of(context, select_repository(repository))
}

/// For a query that lists a repository. Nothing is read for a hidden one.
pub(super) fn names_in(context: &Context, repository: &str) -> Need {
    let visible = parse_repository(repository).ok().filter(|name| context.visibility().includes(name));
    visible.map_or_else(|| Need::Sizes(Box::new(|_: &View| Ok(Selection::default()))), Need::Names)
}

async fn run_for<T: Send + 'static>(
    context: &Context,
    need: Need,
    query: impl FnOnce(&View, IndexGuard, &Visibility) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let services = context.services();
    let visibility = context.visibility();
    // A client that may pull nothing must not be able to make the node build or keep the index.
    if visibility.prefixes_within("").is_empty() {
        return query(&services.metadata.local_view()?, IndexGuard::Partial(Box::default()), visibility);
    }
    let visibility = visibility.clone();
    services.inventory.read(&services.metadata, need, move |view, index| query(view, index, &visibility)).await
}

/// Runs a query that describes images of one repository. If it meets new bundles, reads them and runs it again.
pub(super) async fn run_with_bundles<T: Send + 'static>(
    context: &Context,
    repository: &str,
    need: fn(&Context, &str) -> Need,
    query: impl Fn(&View, IndexGuard, &Visibility, &Bundles) -> Result<T, Error> + Send + Sync + 'static,
) -> Result<T, Error> {
    let services = context.services();
    let bundles = Arc::new(Bundles::new(&services.inventory.predicates));
    let query = Arc::new(query);
    let attempt = || {
        let query = Arc::clone(&query);
        let bundles = Arc::clone(&bundles);
        run_for(context, need(context, repository), move |view, index, visibility| {
            query(view, index, visibility, &bundles)
        })
    };
    let first = attempt().await?;
    if bundles.read(&services.blobs, &services.replication).await == 0 { Ok(first) } else { attempt().await }
}

/// Selects one repository, or none if the name is invalid.
pub(super) fn select_repository(name: &str) -> Option<Select> {
    let loaded = Vec::from_iter(parse_repository(name).ok());
    Some(Box::new(move |_: &View| Ok(Selection { listed: Vec::new(), loaded })))
}

/// Keeps the index current between queries, and drops it when they stop.
#[boxed]
pub async fn maintain(services: Arc<Services>, shutdown: CancellationToken) {
    shutdown.run_until_cancelled(services.inventory.maintain(&services.metadata)).await;
}

/// Parses a repository name. A hidden repository gives the same error as a missing one.
pub(super) fn require_repository(view: &View, visibility: &Visibility, name: &str) -> Result<RepositoryName, Error> {
    let name = parse_repository(name)?;
    if visibility.includes(&name) && view.repository(&name)?.is_some() {
        return Ok(name);
    }
    Err(unknown_repository(&name))
}

pub(super) fn unknown_repository(name: &RepositoryName) -> Error {
    let message = format!("there is no repository `{name}`");
    let hint = "check the full name, and that you may pull from it; a deleted repository may be in the trash";
    Error::not_found(message, hint)
}

pub(super) fn pull_totals(pulls: Pulls) -> PullTotals {
    PullTotals { pulls: pulls.count, checks: pulls.checks, last_used_at_ms: pulls.last_used_ms() }
}

/// The limits of a quota. Its usage includes everything under the prefix, so all of that must be visible.
pub(super) fn quota_usage(visibility: &Visibility, prefix: &str, row: &QuotaRow) -> Vec<QuotaUsage> {
    let usage = |(resource, limit, used): (&str, Option<u64>, u64)| {
        let (prefix, resource) = (prefix.to_owned(), resource.to_owned());
        Some(QuotaUsage { prefix, resource, used, limit: limit?, counting: row.cursor.is_some() })
    };
    if visibility.covers(prefix) { quota_resources(row).into_iter().filter_map(usage).collect() } else { Vec::new() }
}

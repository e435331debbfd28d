//! The upstreams of the pull-through cache.

use admin::operation::Operation;
use admin::types::{
    AddUpstreamRequest, RemoteConnection, RemoveUpstreamRequest, UpstreamSettings, UpstreamStatus, WarmUpstreamRequest,
    WarmUpstreamResponse,
};
use boxed::boxed;
use domain::units::{exact_duration, exact_size};
use health::images::image_name;
use schemars::JsonSchema;
use serde::Deserialize;
use state::rows::RemoteKind::Upstream;

use super::common::{IS_OWNER, Put, Subject, Versioned, non_empty, transfer, url};
use crate::change::Change;
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::Route;
use crate::settings::Settings;
use crate::syntax::{REFERENCE, REPOSITORY};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/upstreams", "listUpstreams", "List upstreams", list).needs(Operation::ShowUpstreams),
        Route::get("/upstreams/{upstream}", "getUpstream", "Show an upstream", get).needs(Operation::ShowUpstreams),
        Route::put("/upstreams/{upstream}", "putUpstream", "Create or replace an upstream", put)
            .needs(Operation::AddUpstream),
        Route::delete("/upstreams/{upstream}", "deleteUpstream", "Stop caching a registry", delete)
            .needs(Operation::RemoveUpstream),
        Route::post("/upstreams/{upstream}/warm", "warmUpstream", "Download an image into the cache", warm)
            .needs(Operation::WarmUpstream),
    ]
}

#[derive(Deserialize, JsonSchema)]
pub struct UpstreamName {
    pub upstream: String,
}

#[derive(Deserialize, JsonSchema)]
pub struct PutUpstream {
    pub upstream: String,
    /// Absent keeps the stored connection. A new upstream then gets the well-known address of its name.
    pub connection: Option<RemoteConnection>,
    /// Replaces all settings.
    #[serde(default)]
    pub settings: UpstreamSettings,
}

#[derive(Deserialize, JsonSchema)]
pub struct DeleteUpstream {
    pub upstream: String,
    /// Keep the cached images as ordinary repositories. By default they are deleted.
    #[serde(default)]
    pub keep_images: bool,
}

#[derive(Deserialize, JsonSchema)]
pub struct Warm {
    pub upstream: String,
    /// The name at the upstream, without the local prefix.
    pub repository: String,
    pub reference: String,
    /// Such as linux/arm64. Empty downloads all platforms.
    #[serde(default)]
    pub platforms: Vec<String>,
}

/// Includes the activity that the other nodes last reported.
async fn statuses(context: &Context, name: Option<&str>) -> Result<Vec<UpstreamStatus>, Error> {
    context.services().cache.refresh_usage().await;
    let mut upstreams = context.services().cache.statuses(context.view(), name)?;
    for peer in context.backend().monitor.peers(context.view())? {
        admin::remotes::report::add_peer(&mut upstreams, &peer);
    }
    Ok(upstreams)
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Versioned<UpstreamStatus>>, Error> {
    context.authorize(Operation::ShowUpstreams)?;
    let page = input.page(statuses(context, None).await?, |status| status.name.clone());
    page.try_map(|status| Subject(Upstream, &status.name.clone()).found(context, Some(status)))
}

#[boxed]
pub async fn get(context: &Context, input: UpstreamName) -> Result<Versioned<UpstreamStatus>, Error> {
    let subject = Subject(Upstream, &input.upstream);
    subject.authorize(context, Operation::ShowUpstreams)?;
    subject.found(context, statuses(context, Some(&input.upstream)).await?.pop())
}

/// A default counts as not set, because the status fills the defaults in.
fn options(settings: &UpstreamSettings) -> Settings {
    let period = |ms: Option<u64>, default: &str| ms.map(exact_duration).filter(|text| text != default);
    Settings::default()
        .with("prefix", non_empty(&settings.prefix))
        .with("via", non_empty(&settings.via))
        .with("allow", &settings.allow)
        .with("deny", &settings.deny)
        .with("ttl", period(settings.ttl_ms, "5min"))
        .with("negative-ttl", period(settings.negative_ttl_ms, "30s"))
        .with("timeout", period(settings.timeout_ms, "2s"))
        .with("gone", non_empty(&settings.gone).filter(|gone| *gone != "keep"))
        .with("size", settings.size_bytes.map(exact_size))
        .with("unused", period(settings.unused_ms, "30d"))
        .with("reserve", settings.reserve)
        .with_flag("unverified-ranges", settings.unverified_ranges)
}

#[boxed]
pub async fn put(context: &Context, input: PutUpstream) -> Result<Change, Error> {
    let PutUpstream { upstream: name, connection, mut settings } = input;
    let subject = Subject(Upstream, &name);
    let write = subject.begin(context, Operation::AddUpstream).await?;
    let before = statuses(&write, Some(&name)).await?.pop().and_then(|status| status.settings);
    if let Some(before) = before.as_ref().filter(|_| settings.prefix.is_empty()) {
        settings.prefix.clone_from(&before.prefix);
    }
    let connection = subject.new_connection(&write, connection);
    let command = subject.command("add").options("--url", url(&connection));
    let put = Put::new(command, &connection, &options(&settings), before.as_ref().map(options));
    if put.is_redundant {
        return Ok(write.kept(&subject.phrase(), put.command));
    }
    let request =
        AddUpstreamRequest { name: name.clone(), connection, settings: Some(settings), replace: put.replaces };
    let result = admin::remotes::add_upstream(write.services(), write.pinned_origin(), IS_OWNER, request).await;
    subject.stored(&write, result, put)
}

#[boxed]
pub async fn delete(
    context: &Context,
    DeleteUpstream { upstream, keep_images }: DeleteUpstream,
) -> Result<Change, Error> {
    let subject = Subject(Upstream, &upstream);
    let write = subject.begin(context, Operation::RemoveUpstream).await?;
    let before = subject.found(&write, statuses(&write, Some(&upstream)).await?.pop())?.status;
    let effect = if keep_images { "kept" } else { "deleted" };
    let details = vec![format!("{effect}: {}", health::remotes::upstream_summary(&before))];
    let request = RemoveUpstreamRequest { name: upstream.clone(), keep_images };
    let result = admin::remotes::remove_upstream(write.services(), write.origin(), request).await;
    let command = subject.command("remove").flag_if(keep_images, "--keep-images");
    Ok(subject.changed(&write, result, "Remove", command)?.with_details(details))
}

/// A dry run does not contact the upstream.
#[boxed]
pub async fn warm(context: &Context, input: Warm) -> Result<Change<WarmUpstreamResponse>, Error> {
    let Warm { upstream, repository, reference, platforms } = input;
    let subject = Subject(Upstream, &upstream);
    let write = subject.begin(context, Operation::WarmUpstream).await?;
    REPOSITORY.check(&repository).and(REFERENCE.check(&reference))?;
    let settings = subject.found(&write, statuses(&write, Some(&upstream)).await?.pop())?.status.settings;
    let repository = format!("{}/{repository}", settings.unwrap_or_default().prefix);
    let image = image_name(&repository, &reference);
    let command = CliCommand::new("upstream warm").arg(&image).options("--platform", &platforms);
    let change = Change { changed: true, ..write.unchanged(format!("Cache {image}"), command.clone()) };
    if write.is_dry_run() {
        return Ok(change.with_result(WarmUpstreamResponse::default()));
    }
    let request = WarmUpstreamRequest { repository, reference, platforms };
    let download = admin::remotes::warm(write.services(), write.origin(), request);
    Ok(change.with_result(transfer(&write, &command, download).await?))
}

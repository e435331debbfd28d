//! `upstream`: manages the registries that the pull-through cache downloads from.

use clap::{Args, Subcommand};
use domain::text::escape;
use domain::units::parse_duration_ms;
use domain::{RegionName, RepositoryName};
use health::remotes::{hit_ratio, upstream_settings, upstream_summary, url};
use policy::RiskKind;
use proto::admin::{
    AddUpstreamRequest, PreviewChangeRequest, RemoteConnection, RemoveUpstreamRequest, ShowUpstreamsRequest,
    UpstreamSettings, UpstreamStatus, WarmUpstreamRequest,
};

use super::image::{Image, image};
use super::policies::preview::Review;
use super::remote::connection::Connection;
use super::remote::{CONNECT, Named, not_found, or_empty, render_facts, state_cell, time};
use crate::client::{BLOB_READ, CallOptions, dry_run, omitted};
use crate::output::units::{self, count, thousands};
use crate::output::{Cell, table, warn};
use crate::value_parsers::{bytes, duration_ms, region_name, repository};
use crate::{Client, CommonArgs, Failure, Progress, READ, WRITE};

#[derive(Debug, Subcommand)]
pub(crate) enum UpstreamCommand {
    /// Cache another registry under a prefix
    Create(Box<UpstreamAdd>),
    /// List upstreams with their cache sizes and hit ratios
    #[command(after_help = "Examples:\n  cluster-cli upstream list --json")]
    List(CommonArgs),
    /// Show an upstream's settings, traffic, rate limit and last error
    #[command(after_help = "Examples:\n  cluster-cli upstream status docker.io")]
    Status {
        /// Upstream name. Default: all upstreams
        name: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Stop caching a registry, and delete its cached images
    #[command(after_help = "Examples:\n  cluster-cli upstream remove docker.io")]
    Remove {
        #[command(flatten)]
        upstream: Named,
        /// Keep the cached images as ordinary repositories
        #[arg(long)]
        keep_images: bool,
        #[command(flatten)]
        review: Review,
    },
    /// Download an image into the cache before a client asks for it
    #[command(after_help = "\
Examples:
  cluster-cli upstream warm docker.io/library/nginx:1.27 --platform linux/amd64 --platform linux/arm64")]
    Warm {
        /// Image under the upstream's prefix, as REPOSITORY[:TAG] or REPOSITORY@DIGEST
        #[arg(value_parser = image_or_latest)]
        image: Image,
        /// Only download this platform, such as linux/arm64 (repeatable). Default: all platforms
        #[arg(long = "platform", value_name = "OS/ARCH", value_delimiter = ',')]
        platforms: Vec<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli upstream create docker.io --prefix docker.io --size 500GB
  cluster-cli upstream create docker.io --replace --include 'library/*' --username ci --password-file token.txt
  cluster-cli upstream create docker.io --replace --ttl 1h --clear size
  cluster-cli upstream create harbor --url https://harbor.example.com --prefix harbor --allow-network 10.8.0.0/16")]
pub(crate) struct UpstreamAdd {
    /// Upstream name. Use the registry's host name, such as docker.io, so that containerd finds it
    name: String,
    /// URL of the registry. Default: the well-known address of NAME
    #[arg(long)]
    url: Option<String>,
    /// Local prefix of the cached repositories. Default: NAME
    #[arg(long, value_parser = repository)]
    prefix: Option<RepositoryName>,
    /// Download only through this region. Default: the region that is asked first
    #[arg(long, value_name = "REGION", value_parser = region_name)]
    via: Option<RegionName>,
    /// Only cache the upstream's repositories that match this glob (repeatable). Required with a login
    #[arg(long = "include", value_name = "GLOB")]
    allow: Vec<String>,
    /// Never cache the upstream's repositories that match this glob (repeatable)
    #[arg(long = "exclude", value_name = "GLOB")]
    deny: Vec<String>,
    /// Serve a tag for this long before checking it again. 0 checks on every pull. Default: 5m
    #[arg(long, value_name = "DURATION", value_parser = duration_or_zero)]
    ttl: Option<u64>,
    /// Remember for this long that the upstream lacks an image. Default: 30s
    #[arg(long, value_name = "DURATION", value_parser = duration_or_zero)]
    negative_ttl: Option<u64>,
    /// Serve the cached copy if checking a tag takes longer than this. Default: 2s
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    timeout: Option<u64>,
    /// Whether to keep a cached tag that the upstream has deleted, or to follow the deletion
    #[arg(long, value_name = "ACTION", default_value = "keep", value_parser = ["keep", "follow"], ignore_case = true)]
    gone: String,
    /// Evict the least recently pulled images above this size, such as 500GB
    #[arg(long, value_parser = bytes)]
    size: Option<u64>,
    /// Evict images that were not pulled for this long. 0 keeps them. Default: 30d
    #[arg(long, value_name = "DURATION", value_parser = duration_or_zero)]
    unused: Option<u64>,
    /// Proxy range requests for uncached blobs without waiting for their digest to be verified
    #[arg(long)]
    unverified_ranges: bool,
    /// Stop background downloads when the upstream's rate limit has fewer requests left
    #[arg(long, value_name = "N")]
    reserve: Option<u64>,
    /// Change an existing upstream. Omitted settings are kept, but a new --url drops the connection options
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    review: Review,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    connection: Connection,
}

fn duration_or_zero(text: &str) -> Result<u64, domain::units::Error> {
    if text == "0" { Ok(0) } else { parse_duration_ms(text) }
}

fn image_or_latest(text: &str) -> Result<Image, String> {
    if text.contains([':', '@']) { image(text) } else { image(&format!("{text}:latest")) }
}

pub(crate) async fn run(command: UpstreamCommand) -> Result<(), Failure> {
    match command {
        UpstreamCommand::Create(options) => add(*options).await,
        UpstreamCommand::List(common) => show(String::new(), common, render_list).await,
        UpstreamCommand::Status { name, common } => show(or_empty(name), common, render_each).await,
        UpstreamCommand::Warm { image, platforms, common } => warm(image, platforms, common).await,
        UpstreamCommand::Remove { upstream, keep_images, review } => {
            let Named { name, common } = &upstream;
            let request = RemoveUpstreamRequest { name: name.clone(), keep_images };
            let preview = PreviewChangeRequest { remove_upstream: Some(request.clone()), ..Default::default() };
            if !review.approve(common, preview).await? {
                return Ok(());
            }
            let change = common.endpoints.call(WRITE, &request, Client::remove_upstream).await?;
            let effect = if keep_images { "kept" } else { "deleted" };
            upstream.print_change(&change, &format!("upstream {name} is removed; its images are {effect}"))
        }
    }
}

async fn add(options: UpstreamAdd) -> Result<(), Failure> {
    let UpstreamAdd { name, common, replace, review, .. } = options;
    let settings = UpstreamSettings {
        prefix: or_empty(options.prefix),
        via: or_empty(options.via),
        allow: options.allow,
        deny: options.deny,
        ttl_ms: options.ttl,
        negative_ttl_ms: options.negative_ttl,
        timeout_ms: options.timeout,
        gone: options.gone.to_ascii_lowercase(),
        size_bytes: options.size,
        unused_ms: options.unused,
        unverified_ranges: options.unverified_ranges,
        reserve: options.reserve,
    };
    let prefix = if settings.prefix.is_empty() { &name.replace(':', "-") } else { &settings.prefix };
    let text = if replace {
        format!("upstream {name} is configured")
    } else {
        format!("upstream {name} is added; pull its images under {prefix}/")
    };
    let connection = options.connection.resolve(options.url)?;
    let request = AddUpstreamRequest { name, connection, settings: Some(settings), replace, keep: omitted::settings() };
    if review.dry_run {
        // The preview below covers only the cached images. The registry is not contacted.
        let connection = request.connection.clone().map(|given| RemoteConnection { skip_check: true, ..given });
        let unchecked = AddUpstreamRequest { connection, ..request.clone() };
        let risks = common.endpoints.risks(&[unchecked], Client::add_upstream).await?;
        let exposures = [RiskKind::WidensUpstream, RiskKind::OpensAccess].map(|kind| kind.of("").kind);
        warn(risks.iter().filter(|risk| exposures.contains(&risk.kind)).map(|risk| &risk.text));
    }
    let add_upstream = Some(AddUpstreamRequest { connection: None, ..request.clone() });
    if !review.approve(&common, PreviewChangeRequest { add_upstream, ..Default::default() }).await? {
        return Ok(());
    }
    let change = common.endpoints.call(CONNECT, &request, Client::add_upstream).await?;
    Named { name: request.name, common }.print_change(&change, &text)
}

async fn warm(image: Image, platforms: Vec<String>, common: CommonArgs) -> Result<(), Failure> {
    let request =
        WarmUpstreamRequest { repository: image.repository.to_string(), reference: image.reference, platforms };
    let endpoints = common.endpoints.inside_placement(&request.repository).await;
    let progress = Progress::stderr();
    progress.show(&format!("downloading {}", request.repository));
    let warmed = endpoints
        .call(CallOptions { is_write: dry_run::is_requested(), ..BLOB_READ }, &request, Client::warm_upstream)
        .await?;
    drop(progress);
    let totals = [count(warmed.manifests, "manifest"), count(warmed.blobs, "blob"), units::bytes(warmed.bytes)];
    let contents = [&totals, warmed.platforms.as_slice()].concat().join(", ");
    let mut text = format!("{}@{} is cached: {}\n", warmed.repository, warmed.digest, escape(&contents));
    if warmed.absent_foreign_layers > 0 {
        let layers = count(warmed.absent_foreign_layers, "foreign layer");
        text += &format!("not cached: {layers} that the upstream lacks too; clients use the URLs in the manifest\n");
    }
    common.output.print(&warmed, |_| text)
}

async fn show(name: String, common: CommonArgs, render: fn(&[UpstreamStatus], bool) -> String) -> Result<(), Failure> {
    let request = ShowUpstreamsRequest { name };
    let response = common.endpoints.call(READ, &request, Client::show_upstreams).await?;
    if response.upstreams.is_empty() && !request.name.is_empty() {
        return Err(not_found("upstream", &request.name));
    }
    common.output.print_each(&response.upstreams, |colour| match response.upstreams.as_slice() {
        [] => "no upstreams are configured; add one with `cluster-cli upstream create docker.io`\n".to_owned(),
        upstreams => render(upstreams, colour),
    })?;
    if response.unreachable.is_empty() || response.upstreams.is_empty() {
        return Ok(());
    }
    let message = format!("the figures leave out {}, which did not respond", response.unreachable.join(", "));
    Err(Failure::unavailable(message, "retry when `cluster-cli status` shows that all regions are up"))
}

fn render_list(upstreams: &[UpstreamStatus], colour: bool) -> String {
    let row = |upstream: &UpstreamStatus| {
        vec![
            Cell::from(&upstream.name),
            url(&upstream.remote).into(),
            or_empty(upstream.settings.as_ref().map(|settings| &settings.prefix)).into(),
            state_cell(&upstream.state),
            Cell::number(thousands(upstream.repositories)),
            Cell::number(units::bytes(upstream.cached_bytes)),
            Cell::number(hit_ratio(upstream)),
        ]
    };
    table::render(
        &["NAME", "URL", "PREFIX", "STATE", "REPOSITORIES", "CACHED", "HITS"],
        upstreams.iter().map(row),
        colour,
    )
}

fn render_each(upstreams: &[UpstreamStatus], colour: bool) -> String {
    let render = |upstream: &UpstreamStatus| {
        let activity = upstream.activity.clone().unwrap_or_default();
        let [hits, misses, stale, requests, errors] =
            [activity.hits, activity.misses, activity.stale, activity.requests, activity.errors].map(thousands);
        let mut facts = upstream_settings(upstream);
        facts.extend([
            ("Cached", upstream_summary(upstream)),
            ("Client requests", format!("{hits} hit, {misses} missed, {stale} served stale")),
            ("Upstream requests", format!("{requests} sent, {errors} failed")),
            ("Served but not kept", or_empty((activity.not_stored > 0).then(|| thousands(activity.not_stored)))),
            ("Downloaded", units::bytes(activity.downloaded_bytes)),
            ("Rate limit", or_empty(activity.rate_limit_remaining.map(|left| count(left, "pull") + " left"))),
            (
                "Login",
                or_empty(activity.login_rejected.then_some("rejected; set it again with --replace --username NAME")),
            ),
            ("Last success", time(activity.last_success_ms)),
            ("Last failure", time(activity.last_error_ms)),
            ("Last error", activity.last_error),
        ]);
        render_facts(&format!("upstream {}", upstream.name), &upstream.state, facts, colour)
    };
    upstreams.iter().map(render).collect::<Vec<_>>().join("\n")
}

//! Reads what is inside an image: its config blob, its chart and its SBOMs.
//!
//! These reads count as no pull, download nothing from an upstream, and leave no copy outside a placement. The caller
//! must have checked the permission to pull.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::{ByteRange, Digest, RepositoryName};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use proto::admin::{ImageChart, ImageContents, ImageManifest, ShowImageResponse};
use state::rows::Blob;
use tokio::sync::Semaphore;

use super::document::IMAGE_CONFIGS;
use crate::local::contents::cache::{Absence, Content, Kind, Outcome};
use crate::local::contents::{config, source};
use crate::parse::parse_repository;
use crate::{Context, Error, Services};

/// How long the first view of a page waits for a blob. A working disk or bucket needs less.
pub const PAGE_WAIT: Duration = Duration::from_millis(250);
/// The same for a client that gets no live updates.
pub const REQUEST_WAIT: Duration = Duration::from_secs(2);
/// For a slot and the bytes.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const CONFIG_BYTES_MAX: u64 = 4 << 20;
const CHART_BYTES_MAX: u64 = 16 << 20;
/// The second is that of Helm before 3.7.
const CHART_LAYERS: [&str; 2] = ["application/vnd.cncf.helm.chart.content.v1.tar+gzip", "application/tar+gzip"];
const UNREACHABLE: &str = "no region that stores it can serve it right now";

/// The blob that describes an image or a chart.
fn described_by(manifest: &ImageManifest) -> Option<(Kind, Digest)> {
    let (kind, blob) = match manifest.config.as_ref().filter(|config| IMAGE_CONFIGS.contains(&&*config.media_type)) {
        Some(config) => (Kind::Config, config),
        None => (Kind::Chart, manifest.layers.iter().find(|layer| CHART_LAYERS.contains(&&*layer.media_type))?),
    };
    Some((kind, Digest::parse(&blob.digest).ok()?))
}

/// Makes `manifest` the one whose contents are shown, unless it has none. They stay `denied` until [`add_contents`].
pub(super) fn select(contents: &mut ImageContents, manifest: &ImageManifest) -> bool {
    let has_contents = described_by(manifest).is_some();
    if has_contents {
        contents.manifest.clone_from(&manifest.digest);
        contents.state = "denied".to_owned();
        contents.reason = "reading it needs permission to pull, which a role alone does not give".to_owned();
    }
    has_contents
}

/// Adds the config or the chart. If the blob is not read within `wait`, the state says so, and the read continues.
#[boxed]
pub async fn add_contents(services: &Services, shown: &mut ShowImageResponse, wait: Duration) -> Result<(), Error> {
    let repository = parse_repository(&shown.repository)?;
    let Some(contents) = &mut shown.contents else { return Ok(()) };
    let Some(manifest) = shown.manifests.iter_mut().find(|child| child.digest == contents.manifest) else {
        return Ok(());
    };
    let Some((kind, digest)) = described_by(manifest) else { return Ok(()) };
    let image = Digest::parse(&manifest.digest).map_err(Error::internal)?;
    let block = services.metadata.local_view()?.block_of(&repository, &image)?;
    // Security control: block-contents
    if let Some(block) = block {
        contents.state = "unavailable".to_owned();
        contents.reason = format!("the image is blocked: {}", block.reason);
        return Ok(());
    }
    let (state, reason) = match read(services, &repository, kind, digest, wait).await? {
        Ok(content) => {
            fill(contents, manifest, &content);
            ("ready", String::new())
        }
        Err(Absence::Loading(reason)) => ("loading", reason),
        Err(Absence::Unavailable(reason)) => ("unavailable", reason),
        Err(Absence::Unreadable(reason)) => ("unreadable", reason),
    };
    contents.state = state.to_owned();
    contents.reason = reason;
    let has_own_platform = |digest: &String| *digest == manifest.digest && !manifest.platform.is_empty();
    if let Some(image) = shown.image.as_mut().filter(|image| has_own_platform(&image.digest)) {
        image.platforms = vec![manifest.platform.clone()];
    }
    Ok(())
}

fn fill(contents: &mut ImageContents, manifest: &mut ImageManifest, content: &Content) {
    match content {
        Content::Chart(chart) => contents.chart = Some(chart.clone()),
        Content::Config(parsed) => {
            let build = contents.build.get_or_insert_default();
            source::extend(build, &parsed.labels);
            if build.created.is_empty() {
                build.created.clone_from(&parsed.created);
            }
            if manifest.platform.is_empty() {
                manifest.platform.clone_from(&parsed.platform);
            }
            config::attribute_commands(&parsed.history, &mut manifest.layers);
            contents.config = Some((**parsed).clone());
        }
    }
}

/// The platform in a config blob, which needs no permission to pull.
pub(super) async fn platform(services: &Services, repository: &str, config: Digest) -> Result<Option<String>, Error> {
    let repository = parse_repository(repository)?;
    let content = read(services, &repository, Kind::Config, config, PAGE_WAIT).await?.ok();
    Ok(match content.as_deref() {
        Some(Content::Config(parsed)) if !parsed.platform.is_empty() => Some(parsed.platform.clone()),
        _ => None,
    })
}

/// The row of a blob that this region may read through `repository`, or else the reason.
fn locate(services: &Services, repository: &RepositoryName, digest: &Digest) -> Result<Result<Blob, String>, Error> {
    // Security control: contents-residency
    let outside = services.registry.residency().outside(repository.as_str())?;
    if let Some(outside) = outside {
        return Ok(Err(outside.to_string()));
    }
    let view = services.metadata.local_view()?;
    // Security control: contents-repository-link
    let contains_blob = view.blob_entry(repository, digest)?.is_some_and(|entry| entry.present);
    let missing = "the repository does not have the blob; a cache fetches it with the first pull";
    Ok(view.blob(digest)?.filter(|_| contains_blob).ok_or_else(|| missing.to_owned()))
}

async fn read(
    services: &Services,
    repository: &RepositoryName,
    kind: Kind,
    digest: Digest,
    wait: Duration,
) -> Result<Outcome, Error> {
    let blob = match locate(services, repository, &digest)? {
        Ok(blob) => blob,
        Err(reason) => return Ok(Err(Absence::Unavailable(reason))),
    };
    let bytes_max = if kind == Kind::Config { CONFIG_BYTES_MAX } else { CHART_BYTES_MAX };
    if blob.size > bytes_max {
        let reason = format!("the blob is larger than {} MiB; pull the image to read it", bytes_max >> 20);
        return Ok(Err(Absence::Unreadable(reason)));
    }
    let is_local = services.replication.readable_replica(digest).is_some();
    // A read would replicate the blob out of turn, even into a region that an operator has paused.
    if !is_local && services.metadata.local_view()?.is_wanted(services.metadata.identity().member, &digest)? {
        return Ok(Err(Absence::Loading("it has not been replicated to this region yet".to_owned())));
    }
    let reading = load(services.replication.clone(), services.contents.slots(is_local), kind, digest, blob);
    Ok(services.contents.get((kind, digest), wait, Box::pin(reading)).await)
}

async fn load(
    replication: replication::Handle,
    slots: Arc<Semaphore>,
    kind: Kind,
    digest: Digest,
    blob: Blob,
) -> Outcome {
    let download = async move {
        let slot = slots.acquire_owned().await.ok()?;
        Some((read_whole(&replication, digest, blob).await?, slot))
    };
    let Ok(Some((body, slot))) = tokio::time::timeout(READ_TIMEOUT, download).await else {
        return Err(Absence::Unavailable(UNREACHABLE.to_owned()));
    };
    let parsing = runtime::spawn_blocking(move || {
        let _slot = slot;
        parse(kind, &body)
    });
    let content = parsing.await.unwrap_or(Err("the node could not parse the blob"));
    content.map(Arc::new).map_err(|reason| Absence::Unreadable(reason.to_owned()))
}

fn parse(kind: Kind, body: &[u8]) -> Result<Content, &'static str> {
    match kind {
        Kind::Config => Ok(Content::Config(Box::new(config::parse(body).ok_or("the blob is not a JSON object")?))),
        Kind::Chart => {
            let files = archive::chart::read(body).ok_or("the layer is not a tar file with gzip compression")?;
            Ok(Content::Chart(ImageChart {
                readme: files.readme.unwrap_or_default(),
                values: files.values.unwrap_or_default(),
                truncated: files.is_truncated,
            }))
        }
    }
}

/// The bytes of a blob, if it has at most `bytes_max` and can be read within [`REQUEST_WAIT`].
#[boxed]
pub(crate) async fn read_small_blob(
    services: &Services,
    repository: &RepositoryName,
    digest: Digest,
    bytes_max: u64,
) -> Result<Option<Vec<u8>>, Error> {
    let Some(blob) = locate(services, repository, &digest)?.ok().filter(|blob| blob.size <= bytes_max) else {
        return Ok(None);
    };
    Ok(tokio::time::timeout(REQUEST_WAIT, read_whole(&services.replication, digest, blob)).await.ok().flatten())
}

async fn read_whole(replication: &replication::Handle, digest: Digest, blob: Blob) -> Option<Vec<u8>> {
    let range = ByteRange { start: 0, end: blob.size };
    let chunks = replication.read_for_job(digest, blob, range).await.ok()?;
    chunks.map_ok(|chunk| chunk.to_vec()).try_concat().await.ok()
}

/// The size and the verified bytes of a blob. A dry run reads nothing.
#[boxed]
pub async fn download_blob(
    context: &Context,
    repository: &RepositoryName,
    digest: Digest,
) -> Result<(u64, BoxStream<'static, Result<Bytes, Error>>), Error> {
    let refused = |reason: String| Error::precondition(format!("the file cannot be downloaded here: {reason}"), "");
    let blob = locate(context.services(), repository, &digest)?.map_err(refused)?;
    if let Some(denial) = context.services().registry.manifests().blocks().check_blob(repository, digest).await? {
        return Err(Error::blocked(&denial));
    }
    let size = blob.size;
    let range = ByteRange { start: 0, end: if context.is_dry_run() { 0 } else { size } };
    // The cause would name nodes and their addresses.
    let failure = || Error::unavailable(format!("the file cannot be downloaded: {UNREACHABLE}"), "retry later");
    let chunks =
        Box::pin(context.services().replication.read_for_job(digest, blob, range)).await.map_err(|_| failure())?;
    Ok((size, chunks.map_err(move |_| failure()).boxed()))
}

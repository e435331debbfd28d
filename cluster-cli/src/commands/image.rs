//! `image list` and `image show` describe images. `image status` shows how much of one each region stores.

mod render;

use clap::{Args, Subcommand};
use domain::{Reference, RepositoryName};
use health::images::ImageState;
use proto::admin::{
    ImageInRegion as WireInRegion, ImageStatusRequest, ImageStatusResponse, ListImagesRequest, ShowImageRequest,
};
use serde::Serialize;

use super::delete;
use super::listing::{ListOptions, QUERY, state_cell, warn_if_stale};
use crate::client::{Client, Endpoints, READ};
use crate::failure::Failure;
use crate::options::{CommonArgs, Output};
use crate::output::table::{self, Cell, Style};
use crate::output::units;
use crate::value_parsers::repository;

/// An image reference: `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Image {
    pub(crate) repository: RepositoryName,
    /// Tag or digest.
    pub(crate) reference: String,
}

impl std::fmt::Display for Image {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.reference.contains(':') { '@' } else { ':' };
        write!(out, "{}{separator}{}", self.repository, self.reference)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// List all manifests of a repository, with or without tags, newest first
    List(ImageList),
    /// Show an image's tags, platforms, layers, signatures, pulls and regions
    Show(ImageShow),
    /// Show how much of an image each region stores
    Status(ImageStatus),
    /// Delete an image with its tags, platforms and referrers
    Delete(delete::ImageArgs),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli image list team/api --limit 20")]
pub(crate) struct ImageList {
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    repository: RepositoryName,
    #[command(flatten)]
    list: ListOptions,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli image show team/api:v1.4
  cluster-cli image show team/api:v1.4 --json")]
pub(crate) struct ImageShow {
    /// Image reference, by tag or digest
    #[arg(value_name = "REPOSITORY:TAG", value_parser = image)]
    image: Image,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli image status team/api:v1.4
  cluster-cli image status team/api@sha256:… --json")]
pub(crate) struct ImageStatus {
    /// Image reference, by tag or digest
    #[arg(value_name = "REPOSITORY:TAG", value_parser = image)]
    image: Image,
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(flatten)]
    output: Output,
}

/// Parses `team/api:v1` or `team/api@sha256:…`.
pub(crate) fn image(text: &str) -> Result<Image, String> {
    let parts = text.split_once('@').or_else(|| text.rsplit_once(':'));
    let (name, reference) = parts.ok_or_else(|| "expected REPOSITORY:TAG, such as team/api:v1.4".to_owned())?;
    let reference = Reference::parse(reference).map_err(|error| error.to_string())?.to_string();
    Ok(Image { repository: repository(name)?, reference })
}

pub(crate) async fn run(command: ImageCommand) -> Result<(), Failure> {
    match command {
        ImageCommand::Delete(options) => delete::image(options).await,
        ImageCommand::List(ImageList { repository, list }) => {
            let request = |after, limit| ListImagesRequest { repository: repository.to_string(), after, limit };
            list.print(request, Client::list_images, render::list).await
        }
        ImageCommand::Show(options) => show(options).await,
        ImageCommand::Status(options) => status(options).await,
    }
}

async fn show(ImageShow { image, common }: ImageShow) -> Result<(), Failure> {
    let request = ShowImageRequest { repository: image.repository.to_string(), reference: image.reference.clone() };
    let response = common.endpoints.call(QUERY, &request, Client::show_image).await?;
    warn_if_stale(&common.endpoints).await;
    common.output.print(&response, |colour| render::show(&image.to_string(), &response, colour))
}

async fn status(ImageStatus { image, endpoints, output }: ImageStatus) -> Result<(), Failure> {
    let replication = image_replication(&endpoints, &image).await?;
    output.print(&replication, |colour| render_status(&image.to_string(), &replication, colour))
}

fn render_status(name: &str, image: &ImageReplication, colour: bool) -> String {
    let blobs = units::count(image.blobs, "blob");
    let mut page = format!("{name} · {:.19}… · {blobs} · {}\n\n", image.digest, units::bytes(image.bytes));
    let state = image.state();
    let row = |region: &ImageInRegion| {
        let status = match region.complete_ms {
            _ if state.is_broken() => state_cell(state),
            _ if region.offline => Cell::styled("offline", Style::Warn),
            Some(_) => state_cell(state),
            None if region.excluded => "excluded".into(),
            None if !region.keeps => "on demand".into(),
            None => Cell::styled(units::percent(region.held_bytes, image.bytes), Style::Warn),
        };
        // Cluster time advances in steps of seconds, so a recent completion has an age of zero.
        let age = region.complete_ms.map_or(units::DASH.to_owned(), |ms| match ms {
            0 => "just now".to_owned(),
            ms => units::duration_ms(ms),
        });
        let blobs = format!("{}/{}", units::thousands(region.held_blobs), units::thousands(image.blobs));
        vec![region.region.clone().into(), status, Cell::number(blobs), Cell::number(age)]
    };
    page.push_str(&table::render(&["REGION", "STATUS", "BLOBS", "AGE"], image.regions.iter().map(row), colour));
    for region in &image.regions {
        if let Some(cached @ 1..) = region.cached_blobs {
            page.push_str(&format!("  {} has a cached copy of {}\n", region.region, units::count(cached, "blob")));
        }
    }
    if let Some(reason) = state.reason() {
        let advice = if state.is_broken() { "; `cluster-cli status` shows the repair" } else { "" };
        page.push_str(&format!("  {reason}{advice}\n"));
    }
    if image.lost_blobs > 0 {
        let lost = units::count(image.lost_blobs, "blob");
        page.push_str(
            &Style::Bad.paint(&format!("  no active region has a replica of {lost}; push the image again"), colour),
        );
        page.push('\n');
    }
    page
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct ImageReplication {
    pub(crate) revision: u64,
    pub(crate) digest: String,
    /// Number of distinct blobs that the image references.
    pub(crate) blobs: u64,
    pub(crate) bytes: u64,
    pub(crate) regions: Vec<ImageInRegion>,
    /// Number of blobs with no replica in any region.
    pub(crate) lost_blobs: u64,
    /// Number of regions that the durability policy requires.
    pub(crate) copies_needed: u32,
    /// A cache or an import has fetched only some platforms or layers. The other fields cover those.
    pub(crate) partial: bool,
    /// Whether the image can be pulled. Empty from an older node.
    pub(crate) availability: String,
}

impl ImageReplication {
    pub(crate) fn state(&self) -> ImageState {
        match self.availability.as_str() {
            "" if self.lost_blobs > 0 => ImageState::Unavailable,
            "" if self.partial => ImageState::PartlyCached,
            code => ImageState::from_code(code),
        }
    }
}

/// How much of an image one region stores.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct ImageInRegion {
    pub(crate) region: String,
    /// Whether the region is in the image's placement.
    pub(crate) keeps: bool,
    pub(crate) held_blobs: u64,
    pub(crate) held_bytes: u64,
    /// Time since the image became complete in this region. `None` while it is incomplete.
    pub(crate) complete_ms: Option<u64>,
    /// Blobs in the pull cache of a region outside the placement, if it answered.
    pub(crate) cached_blobs: Option<u64>,
    /// Strict residency keeps the image's blobs out of this region.
    pub(crate) excluded: bool,
    /// The region serves no blob now.
    pub(crate) offline: bool,
}

pub(crate) async fn image_replication(endpoints: &Endpoints, image: &Image) -> Result<ImageReplication, Failure> {
    let Image { repository, reference } = image;
    let request = ImageStatusRequest { repository: repository.to_string(), reference: reference.clone() };
    let ImageStatusResponse {
        revision,
        digest,
        blobs,
        bytes,
        regions,
        lost_blobs,
        copies_needed,
        partial,
        availability,
    } = endpoints.call(READ, &request, Client::image_status).await?;
    let region = |wire| {
        let WireInRegion { region, keeps, held_blobs, held_bytes, complete_ms, cached_blobs, excluded, offline } = wire;
        ImageInRegion { region, keeps, held_blobs, held_bytes, complete_ms, cached_blobs, excluded, offline }
    };
    let regions = regions.into_iter().map(region).collect();
    Ok(ImageReplication { revision, digest, blobs, bytes, regions, lost_blobs, copies_needed, partial, availability })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn shows_replication_status_per_region() {
        let region = |name: &str, keeps, held: u64, complete_ms| ImageInRegion {
            region: name.to_owned(),
            keeps,
            held_blobs: held,
            held_bytes: held * 1_000_000,
            complete_ms,
            cached_blobs: None,
            excluded: false,
            offline: false,
        };
        let image = ImageReplication {
            revision: 9,
            digest: "sha256:3f0011223344556677".to_owned(),
            blobs: 4,
            bytes: 4_000_000,
            regions: vec![
                region("paris", true, 4, Some(0)),
                region("tokyo", true, 1, None),
                region("oslo", false, 0, None),
            ],
            lost_blobs: 0,
            copies_needed: 2,
            partial: false,
            availability: "available".to_owned(),
        };
        let expected = "\
team/api:v1 · sha256:3f0011223344… · 4 blobs · 4.00 MB

  REGION  STATUS     BLOBS       AGE
  paris   complete     4/4  just now
  tokyo   25 %         1/4         –
  oslo    on demand    0/4         –
";
        assert_eq!(render_status("team/api:v1", &image, false), expected);
    }
}

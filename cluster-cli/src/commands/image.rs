//! `image list` and `image show` describe images. `image status` shows how much of one each region stores.

mod contents;
mod derived;
mod render;

use clap::Subcommand;
use domain::RepositoryName;
use health::images::{ImageState, image_name, transfer_estimate};
use proto::admin::{
    ImageInRegion, ImageStatusRequest, ImageStatusResponse, ListImagesRequest, ShowImageRequest, ShowScanRequest,
};

pub(super) use self::contents::section;
use super::delete;
use super::listing::{ListOptions, QUERY, state_cell, unless_blocked, warn_if_stale};
use crate::output::{Cell, Style, table, units};
use crate::value_parsers::{image_target, repository};
use crate::{Client, CommonArgs, Endpoints, Failure, READ};

/// An image reference: `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
#[derive(Clone, Debug, PartialEq, derive_more::Display)]
#[display("{}", image_name(repository.as_str(), reference))]
pub(crate) struct Image {
    pub(crate) repository: RepositoryName,
    /// Tag or digest.
    pub(crate) reference: String,
}

impl Image {
    /// Asks for one page of the image's findings.
    pub(crate) fn scan_request(&self, after: String, limit: u32) -> ShowScanRequest {
        ShowScanRequest { repository: self.repository.to_string(), reference: self.reference.clone(), after, limit }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// List all manifests of a repository, newest first, or the images that were built on an image
    #[command(after_help = "\
Examples:
  cluster-cli image list team/api --limit 20
  cluster-cli image list --based-on hub/library/base:3")]
    List {
        /// Repository name
        #[arg(value_name = "REPOSITORY", value_parser = repository, required_unless_present = "based_on")]
        repository: Option<RepositoryName>,
        /// List the images of all repositories whose layers begin with those of this image, and where they run
        #[arg(long, value_name = "IMAGE", value_parser = image, conflicts_with = "repository")]
        based_on: Option<Image>,
        #[command(flatten)]
        list: ListOptions,
    },
    /// Show an image's tags, platforms, layers, configuration, signatures, pulls and regions
    #[command(after_help = "\
Examples:
  cluster-cli image show team/api:v1.4
  cluster-cli image show team/api:v1.4 --json

The configuration, and a Helm chart's README and values, need the role operate.")]
    Show {
        /// REPOSITORY:TAG or REPOSITORY@DIGEST
        #[arg(value_name = "IMAGE", value_parser = image)]
        image: Image,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show how much of an image each region stores
    #[command(after_help = "\
Examples:
  cluster-cli image status team/api:v1.4
  cluster-cli image status team/api@sha256:… --json")]
    Status {
        /// REPOSITORY:TAG or REPOSITORY@DIGEST
        #[arg(value_name = "IMAGE", value_parser = image)]
        image: Image,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete an image with its tags, platforms and referrers
    Delete(delete::ImageArgs),
}

/// Parses `team/api:v1` or `team/api@sha256:…`.
pub(crate) fn image(text: &str) -> Result<Image, String> {
    image_target(text).map(|(repository, reference)| Image { repository, reference })
}

pub(crate) async fn run(command: ImageCommand) -> Result<(), Failure> {
    match command {
        ImageCommand::Delete(options) => delete::image(options).await,
        ImageCommand::List { based_on: Some(base), list, .. } => {
            derived::list(base.repository.as_str(), &base.reference, list).await
        }
        ImageCommand::List { repository, list, .. } => {
            let repository = repository.map(|name| name.to_string()).unwrap_or_default();
            let request = |after, limit| ListImagesRequest { repository: repository.clone(), after, limit };
            list.print(request, Client::list_images, render::list).await
        }
        ImageCommand::Show { image, common } => show(image, common).await,
        ImageCommand::Status { image, common } => status(image, common).await,
    }
}

async fn show(image: Image, common: CommonArgs) -> Result<(), Failure> {
    let request = ShowImageRequest { repository: image.repository.to_string(), reference: image.reference.clone() };
    let response = common.endpoints.call(QUERY, &request, Client::show_image).await?;
    warn_if_stale(&common.endpoints).await;
    common.output.print(&response, |colour| render::show(&image.to_string(), &response, colour))
}

async fn status(image: Image, CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let replication = image_replication(&endpoints, &image).await?;
    output.print(&replication, |colour| render_status(&image.to_string(), &replication, colour))
}

fn render_status(name: &str, image: &ImageStatusResponse, colour: bool) -> String {
    let blobs = units::count(image.blobs, "blob");
    let mut page = format!("{name} · {:.19}… · {blobs} · {}\n\n", image.digest, units::bytes(image.bytes));
    page += &render::block_notice(&image.blocked, image.partly_blocked, colour);
    let state = ImageState::from_code(&image.availability);
    let row = |region: &ImageInRegion| {
        let status = match region.complete_ms {
            _ if state.is_broken() => state_cell(state),
            _ if region.offline => Cell::styled("offline", Style::Warn),
            Some(_) => unless_blocked(state_cell(state), &image.blocked, image.partly_blocked),
            None if region.excluded => "excluded".into(),
            None if !region.keeps => "on demand".into(),
            None => Cell::styled(units::percent(arrived_bytes(region), image.bytes), Style::Warn),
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
        if region.transfer.is_some() {
            page.push_str(&format!("  {}\n", progress_line(image, region)));
        }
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

pub(super) fn arrived_bytes(region: &ImageInRegion) -> u64 {
    region.transfer.map_or(region.held_bytes, |transfer| transfer.arrived_bytes)
}

/// Such as `tokyo has 1.20 GB of 6.00 GB, 25.0 MB/s, 3 min left`.
pub(super) fn progress_line(image: &ImageStatusResponse, region: &ImageInRegion) -> String {
    let arrived = units::bytes(arrived_bytes(region));
    let outlook = if region.offline { ", and is offline".to_owned() } else { transfer_estimate(region.transfer) };
    let total = units::bytes(image.bytes);
    let name = &region.region;
    match image.bytes.saturating_sub(arrived_bytes(region)) {
        0 => format!("{name} has received {total} but has not confirmed it yet{outlook}"),
        // Rounding hides a small rest, such as the config.
        rest if arrived == total => format!("{name} still needs {} of {total}{outlook}", units::bytes(rest)),
        _ => format!("{name} has {arrived} of {total}{outlook}"),
    }
}

pub(crate) async fn image_replication(endpoints: &Endpoints, image: &Image) -> Result<ImageStatusResponse, Failure> {
    let Image { repository, reference } = image;
    let request = ImageStatusRequest { repository: repository.to_string(), reference: reference.clone() };
    endpoints.call(READ, &request, Client::image_status).await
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
            transfer: None,
        };
        let image = ImageStatusResponse {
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
            ..Default::default()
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

    #[test]
    fn progress_of_an_incomplete_image_never_reads_as_complete() {
        let image = ImageStatusResponse { bytes: 502_300, ..Default::default() };
        for (held_bytes, expected) in [
            (400_000, "tokyo has 400 kB of 502 kB"),
            (502_100, "tokyo still needs 200 B of 502 kB"),
            (502_300, "tokyo has received 502 kB but has not confirmed it yet"),
        ] {
            let region = ImageInRegion { region: "tokyo".to_owned(), held_bytes, ..Default::default() };
            assert_eq!(progress_line(&image, &region), expected);
        }
    }
}

//! `scan find`: the images with an advisory or a package, and where they were used.

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use domain::RegionName;
use health::images::describe_deployments;
use itertools::Itertools as _;
use proto::admin::{FindImagesRequest, FindImagesResponse, FoundImage, FoundPackage};

use super::report::{render_warnings, severity_cell};
use crate::commands::listing::{self, ListOptions};
use crate::output::units::{self, DASH};
use crate::output::{Cell, table};
use crate::value_parsers::{duration_ms, region_name};
use crate::{Client, Failure};

const HELP: &str = "\
Examples:
  cluster-cli scan find CVE-2099-0001 --deployed
  cluster-cli scan find CVE-2099-0001 --used 7d
  cluster-cli scan find CVE-2099-0001 --used 7d --region tokyo --prefix team
  cluster-cli scan find --package openssl
  cluster-cli scan find --package log4j-core@2.14.1

An image is used when a client reads any part of it, or an index that contains it.";

#[derive(Args, Clone, Debug)]
#[command(after_help = HELP, group = ArgGroup::new("subject").required(true))]
pub(crate) struct ScanFind {
    /// Advisory id, such as CVE-2099-0001
    #[arg(group = "subject", value_parser = NonEmptyStringValueParser::new())]
    advisory: Option<String>,
    /// Package name, NAME@VERSION or package URL to search for instead. It need not be vulnerable
    #[arg(long, value_name = "NAME", group = "subject", value_parser = NonEmptyStringValueParser::new())]
    package: Option<String>,
    /// Only search the repositories under this prefix
    #[arg(long, value_parser = listing::prefix)]
    prefix: Option<String>,
    /// Only show images that were used within this time, such as 7d
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    used: Option<u64>,
    /// Only show images that were used in this region
    #[arg(long, value_parser = region_name)]
    region: Option<RegionName>,
    /// Only show images that a cluster reports as deployed
    #[arg(long)]
    deployed: bool,
    #[command(flatten)]
    list: ListOptions,
}

pub(super) async fn run(options: ScanFind) -> Result<(), Failure> {
    let request = |after, limit| FindImagesRequest {
        advisory: options.advisory.clone().unwrap_or_default(),
        package: options.package.clone().unwrap_or_default(),
        prefix: options.prefix.clone().unwrap_or_default(),
        used: options.used.map(|ms| format!("{ms}ms")).unwrap_or_default(),
        region: options.region.as_ref().map(ToString::to_string).unwrap_or_default(),
        deployed: options.deployed,
        after,
        limit,
    };
    options.list.print(request, Client::find_images, render).await
}

fn render(response: &FindImagesResponse, colour: bool) -> String {
    let heading = ["IMAGE", "TAGS", "PACKAGE", "VERSION", "FIXED IN", "SEVERITY", "LAST USED (UTC)", "DEPLOYED AT"];
    let rows = response.items.iter().flat_map(|image| image.packages.iter().map(move |package| row(image, package)));
    let found = match response.total {
        0 => "No searched image matches.\n".to_owned(),
        total => format!("{}\nFound {}.\n", table::render(&heading, rows, colour), units::count(total, "image")),
    };
    format!("{found}{}\n{}", response.summary, render_warnings(&response.warnings, colour))
}

pub(crate) fn last_uses(image: &FoundImage) -> String {
    image.used.iter().map(|last| format!("{} {}", last.region, listing::time(last.last_used_at_ms))).join(", ")
}

fn row(image: &FoundImage, found: &FoundPackage) -> Vec<Cell> {
    vec![
        format!("{}@{}", image.repository, image.digest).into(),
        listing::names(&image.tags, image.has_more_tags).into(),
        Cell::from(&found.package),
        Cell::or_dash(&found.version),
        Cell::or_dash(&found.fixed_version),
        if found.severity.is_empty() { DASH.into() } else { severity_cell(&found.severity, found.excepted) },
        Cell::or_dash(&last_uses(image)),
        Cell::or_dash(&describe_deployments(&image.deployed)),
    ]
}

//! `scan find`: the images with an advisory or a package, and where they were used.

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use domain::RegionName;
use health::images::describe_deployments;
use proto::admin::{FindImagesRequest, FindImagesResponse, FoundImage, FoundPackage, ScanCoverage};

use super::report::severity_cell;
use crate::commands::listing::{self, ListOptions};
use crate::output::Cell;
use crate::output::units::{self, DASH};
use crate::value_parsers::{duration_ms, region_name};
use crate::{Client, Exit, Failure};

const HELP: &str = "\
Examples:
  cluster-cli scan find CVE-2099-0001 --deployed
  cluster-cli scan find CVE-2099-0001 --used 7d
  cluster-cli scan find CVE-2099-0001 --used 7d --region tokyo --prefix team
  cluster-cli scan find --package openssl
  cluster-cli scan find --package log4j-core@2.14.1

An image is used when a client reads any part of it, or an index that contains it.

Exit codes: 0 every image was searched, 1 an affected image may be missing, 3 the same until indexing or a rescan ends.";

#[derive(Args, Clone, Debug)]
#[command(after_help = HELP, group = ArgGroup::new("subject").required(true))]
pub(crate) struct ScanFind {
    /// Advisory id, such as CVE-2099-0001, or an alias such as its GHSA id
    #[arg(group = "subject", value_parser = NonEmptyStringValueParser::new())]
    advisory: Option<String>,
    /// Package name, NAME@VERSION or package URL to search for instead. It need not be vulnerable
    #[arg(long, value_name = "NAME", group = "subject", value_parser = NonEmptyStringValueParser::new())]
    package: Option<String>,
    /// Only search the repositories under this prefix
    #[arg(long, value_parser = listing::prefix)]
    prefix: Option<String>,
    /// Only show images that are deployed, or were used within this time, such as 7d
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
    let prefix = options.prefix.as_deref().unwrap_or_default();
    options.list.print_and_check(request, Client::find_images, render, |found| check_complete(found, prefix)).await
}

fn check_complete(response: &FindImagesResponse, prefix: &str) -> Result<(), Failure> {
    let ScanCoverage { searched, unscanned, unavailable, indexing, outdated } = response.coverage.unwrap_or_default();
    // A node of an earlier release reports the gaps, but not `partial`.
    if response.partial || !response.warnings.is_empty() || unscanned > 0 {
        let exit = if indexing + outdated > 0 { Exit::Unavailable } else { Exit::Failed };
        let failure = Failure::new(exit, "the search is incomplete, so an affected image may be missing", "");
        return Err(failure.with_details(response.warnings.clone()));
    }
    if searched + unavailable == 0 && !prefix.is_empty() {
        let hint = "specify a repository name or a prefix of complete path segments";
        return Err(Failure::usage(format!("there is no image under {prefix} to search"), hint));
    }
    Ok(())
}

fn render(response: &FindImagesResponse, colour: bool) -> String {
    let heading = ["IMAGE", "TAGS", "PACKAGE", "VERSION", "FIXED IN", "SEVERITY", "LAST USED (UTC)", "DEPLOYED AT"];
    let more = FoundPackage { package: "(and more)".to_owned(), ..FoundPackage::default() };
    let rows = response.items.iter().flat_map(|image| {
        let packages = image.packages.iter().chain(image.has_more_packages.then_some(&more));
        packages.map(move |package| (row(image, package), listing::block_note(&image.blocked, false)))
    });
    let found = match response.total {
        0 if response.partial => String::new(),
        0 => "No searched image matches.\n".to_owned(),
        total => {
            let table = listing::table_with_notes("No further image matches.", &heading, rows, colour);
            format!("{table}\nFound {}.\n", units::count(total, "image"))
        }
    };
    format!("{found}{}\n", response.summary)
}

fn row(image: &FoundImage, found: &FoundPackage) -> Vec<Cell> {
    vec![
        format!("{}@{}", image.repository, image.digest).into(),
        listing::names(&image.tags, image.has_more_tags).into(),
        Cell::from(&found.package),
        Cell::or_dash(&found.version),
        Cell::or_dash(&found.fixed_version),
        if found.severity.is_empty() { DASH.into() } else { severity_cell(&found.severity, found.excepted) },
        Cell::or_dash(&listing::last_uses(image)),
        Cell::or_dash(&describe_deployments(&image.deployed)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_succeeds_only_if_it_saw_every_image() {
        let exit = |coverage, partial, prefix| {
            let response = FindImagesResponse { coverage: Some(coverage), partial, ..FindImagesResponse::default() };
            check_complete(&response, prefix).err().map(|failure| failure.exit)
        };
        let searched = ScanCoverage { searched: 2, ..ScanCoverage::default() };
        assert_eq!(exit(searched, false, "team"), None);
        assert_eq!(exit(searched, true, "team"), Some(Exit::Failed));
        assert_eq!(exit(ScanCoverage { unscanned: 1, ..searched }, false, ""), Some(Exit::Failed));
        assert_eq!(exit(ScanCoverage { indexing: 1, ..searched }, true, ""), Some(Exit::Unavailable));
        assert_eq!(exit(ScanCoverage::default(), false, "taem"), Some(Exit::Usage));
    }
}

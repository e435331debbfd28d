//! Reports which blobs each region stores, has to fetch and has to drop.

use proto::admin::{Places, RegionSurvey as WireRegionPlacement, SurveyPolicyRequest, SurveyPolicyResponse};
use serde::Serialize;

use crate::client::{Client, Endpoints, READ};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::table::{self, Cell};
use crate::output::units;

/// Maximum number of under-replicated images listed in a report.
const EXAMPLES_MAX: usize = 20;

/// Shows how many blobs each region stores, has to fetch and has to drop.
pub(crate) fn render_scan(title: &str, scan: &PlacementReport, colour: bool) -> String {
    let all = format!("{} · {}", units::count(scan.blobs, "blob", "blobs"), units::bytes(scan.bytes));
    let amount = |blobs: u64, bytes: u64| match blobs {
        0 => units::DASH.to_owned(),
        blobs => format!("{} · {}", units::thousands(blobs), units::bytes(bytes)),
    };
    let row = |region: &RegionPlacement| {
        vec![
            region.region.clone().into(),
            if region.keeps { "replicated" } else { "on demand" }.into(),
            Cell::number(amount(region.held_blobs, region.held_bytes)),
            Cell::number(amount(region.copy_blobs, region.copy_bytes)),
            Cell::number(amount(region.drop_blobs, region.drop_bytes)),
        ]
    };
    let rows: Vec<_> = scan.regions.iter().map(row).collect();
    let heading = ["REGION", "MODE", "STORED", "TO FETCH", "TO DROP"];
    let mut page = format!("{title}\n{all}\n\n{}", table::render(&heading, &rows, colour));
    if scan.below_blobs > 0 {
        let blobs = units::count(scan.below_blobs, "blob", "blobs");
        let bytes = units::bytes(scan.below_bytes);
        page.push_str(&format!("  {blobs} ({bytes}) would be under-replicated until replication catches up\n"));
        for image in &scan.below {
            page.push_str(&format!("    {image}\n"));
        }
    }
    page
}

/// Current and desired blob placement for a set of repositories.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct PlacementReport {
    pub(crate) revision: u64,
    pub(crate) repositories: u64,
    pub(crate) blobs: u64,
    pub(crate) bytes: u64,
    pub(crate) regions: Vec<RegionPlacement>,
    /// Number of blobs with fewer replicas than the durability policy requires.
    pub(crate) below_blobs: u64,
    pub(crate) below_bytes: u64,
    /// Examples of under-replicated images.
    pub(crate) below: Vec<String>,
}

/// The blobs that one region stores, has to fetch (`copy_*`) and has to delete (`drop_*`).
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct RegionPlacement {
    pub(crate) region: String,
    pub(crate) keeps: bool,
    pub(crate) held_blobs: u64,
    pub(crate) held_bytes: u64,
    pub(crate) copy_blobs: u64,
    pub(crate) copy_bytes: u64,
    pub(crate) drop_blobs: u64,
    pub(crate) drop_bytes: u64,
}

impl PlacementReport {
    fn add_page(&mut self, page: SurveyPolicyResponse) {
        let SurveyPolicyResponse {
            revision,
            repositories,
            blobs,
            bytes,
            regions,
            below_blobs,
            below_bytes,
            below,
            next: _,
        } = page;
        self.revision = revision;
        self.repositories += repositories;
        self.blobs += blobs;
        self.bytes += bytes;
        self.below_blobs += below_blobs;
        self.below_bytes += below_bytes;
        self.below.extend(below);
        self.below.truncate(EXAMPLES_MAX);
        for counts in regions {
            match self.regions.iter_mut().find(|region| region.region == counts.region) {
                Some(region) => region.add_page(&counts),
                None => {
                    let mut region = RegionPlacement { region: counts.region.clone(), ..RegionPlacement::default() };
                    region.add_page(&counts);
                    self.regions.push(region);
                }
            }
        }
    }
}

impl RegionPlacement {
    fn add_page(&mut self, page: &WireRegionPlacement) {
        self.keeps |= page.keeps;
        self.held_blobs += page.held_blobs;
        self.held_bytes += page.held_bytes;
        self.copy_blobs += page.copy_blobs;
        self.copy_bytes += page.copy_bytes;
        self.drop_blobs += page.drop_blobs;
        self.drop_bytes += page.drop_bytes;
    }
}

/// Selects the repositories and the policy for a placement report.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PlacementQuery {
    pub(crate) prefix: String,
    /// Also include repositories under the prefix.
    pub(crate) recursive: bool,
    /// Placement to simulate. `None` uses the current placement.
    pub(crate) placement: Option<Vec<String>>,
    /// Durability to simulate. `None` uses the current durability.
    pub(crate) durability: Option<String>,
}

/// Counts the affected blobs per region.
pub(crate) async fn placement_report(
    endpoints: &Endpoints,
    query: &PlacementQuery,
) -> Result<PlacementReport, Failure> {
    let PlacementQuery { prefix, recursive, placement, durability } = query.clone();
    let placement = placement.map(|regions| Places { regions });
    let mut request =
        SurveyPolicyRequest { prefix, below: recursive, placement, durability, ..SurveyPolicyRequest::default() };
    let mut report = PlacementReport::default();
    let progress = Progress::stderr();
    loop {
        let page = endpoints.call(READ, &request, Client::survey_policy).await?;
        request.after = page.next.clone();
        report.add_page(page);
        if request.after.is_empty() {
            return Ok(report);
        }
        progress.show(&format!("scanned {}", units::count(report.blobs, "blob", "blobs")));
    }
}

//! Reports which blobs each region stores, has to fetch and has to drop.

use proto::admin::{RegionSurvey, SurveyPolicyRequest, SurveyPolicyResponse};

use crate::output::{Cell, Json, table, units};
use crate::{Client, Endpoints, Failure, Progress, READ};

/// Maximum number of under-replicated images listed in a report.
const EXAMPLES_MAX: usize = 20;

/// Shows how many blobs each region stores, has to fetch and has to drop.
pub(crate) fn render_scan(title: &str, scan: &SurveyPolicyResponse, colour: bool) -> String {
    let all = format!("{} · {}", units::count(scan.blobs, "blob"), units::bytes(scan.bytes));
    let amount = |blobs: u64, bytes: u64| match blobs {
        0 => units::DASH.to_owned(),
        blobs => format!("{} · {}", units::thousands(blobs), units::bytes(bytes)),
    };
    let row = |region: &RegionSurvey| {
        vec![
            region.region.clone().into(),
            if region.keeps { "replicated" } else { "not placed" }.into(),
            Cell::number(amount(region.held_blobs, region.held_bytes)),
            Cell::number(amount(region.copy_blobs, region.copy_bytes)),
            Cell::number(amount(region.drop_blobs, region.drop_bytes)),
        ]
    };
    let heading = ["REGION", "MODE", "STORED", "TO FETCH", "TO DROP"];
    let mut page = format!("{title}\n{all}\n\n{}", table::render(&heading, scan.regions.iter().map(row), colour));
    if scan.below_blobs > 0 {
        let blobs = units::count(scan.below_blobs, "blob");
        let bytes = units::bytes(scan.below_bytes);
        page.push_str(&format!("  {blobs} ({bytes}) would be under-replicated until replication catches up\n"));
        for image in &scan.below {
            page.push_str(&format!("    {image}\n"));
        }
    }
    page
}

pub(crate) fn scan_json(scan: &SurveyPolicyResponse) -> Json {
    Json::of(scan).omit(&["next"])
}

fn add_page(report: &mut SurveyPolicyResponse, page: SurveyPolicyResponse) {
    report.revision = page.revision;
    report.repositories += page.repositories;
    report.blobs += page.blobs;
    report.bytes += page.bytes;
    report.below_blobs += page.below_blobs;
    report.below_bytes += page.below_bytes;
    report.below.extend(page.below);
    report.below.truncate(EXAMPLES_MAX);
    for counts in page.regions {
        match report.regions.iter_mut().find(|region| region.region == counts.region) {
            Some(region) => add_counts(region, &counts),
            None => report.regions.push(counts),
        }
    }
}

fn add_counts(total: &mut RegionSurvey, page: &RegionSurvey) {
    total.keeps |= page.keeps;
    total.held_blobs += page.held_blobs;
    total.held_bytes += page.held_bytes;
    total.copy_blobs += page.copy_blobs;
    total.copy_bytes += page.copy_bytes;
    total.drop_blobs += page.drop_blobs;
    total.drop_bytes += page.drop_bytes;
}

/// Counts the affected blobs per region. A placement or durability in the request is simulated.
pub(crate) async fn placement_report(
    endpoints: &Endpoints,
    mut request: SurveyPolicyRequest,
) -> Result<SurveyPolicyResponse, Failure> {
    let mut report = SurveyPolicyResponse::default();
    let progress = Progress::stderr();
    loop {
        let page = endpoints.call(READ, &request, Client::survey_policy).await?;
        request.after = page.next.clone();
        add_page(&mut report, page);
        if request.after.is_empty() {
            return Ok(report);
        }
        progress.show(&format!("scanned {}", units::count(report.blobs, "blob")));
    }
}

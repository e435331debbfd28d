//! The scan of an image: its status, findings and generated SBOMs.

use admin::images::inventory::PAGE_WAIT;
use admin::types::{ScanFinding, ScanPlatform, SeverityCounts, ShowScanRequest, ShowScanResponse};
use domain::Severity;
use maud::{Html, html};

use super::contents::{download_url, shortened};
use crate::repositories::findings;
use crate::repositories::parts::{self, PAGE_SIZE};
use crate::{PageRequest, Tone, ui};

const TITLE: &str = "Vulnerabilities";
const PLATFORMS_MAX: usize = 50;
/// The parameter with the cursor of the findings.
const CURSOR: &str = "findings";

/// Empty for a signature or an attestation. A failure stays inside the card.
pub(super) async fn card(request: &PageRequest, repository: &str, digest: &str, may_pull: bool) -> Html {
    let query = ShowScanRequest {
        repository: repository.to_owned(),
        reference: digest.to_owned(),
        after: request.get(CURSOR).to_owned(),
        limit: PAGE_SIZE,
    };
    let scan = match api::resources::scan::report::show(&request.api, query, PAGE_WAIT).await {
        Ok(scan) if scan.platforms.is_empty() => return html! {},
        Ok(scan) => scan,
        Err(error) => {
            let notice = ui::notice(Tone::WARNING, "The scan cannot be shown", &ui::sentence(&error.message), "");
            return ui::card(TITLE, notice);
        }
    };
    let own = scan.platforms.iter().find(|platform| platform.digest == scan.digest);
    let rows = html! { @for finding in &scan.items { (finding_row(finding)) } };
    let body = html! {
        (facts(&scan))
        (findings::warnings(&scan.warnings))
        @if own.is_none() { (platforms(&scan, may_pull)) }
        @if !scan.items.is_empty() { (ui::table("Findings", &["Severity", "Advisory", "Package", "Fixed in"], rows)) }
        (ui::pager(request, CURSOR, scan.next.as_deref()))
    };
    let download = html! { @if let Some(platform) = own { (sbom_button(repository, platform, may_pull)) } };
    ui::card_with(TITLE, "", download, body)
}

fn facts(scan: &ShowScanResponse) -> Html {
    let SeverityCounts { critical, high, medium, low, unknown } = scan.counts.unwrap_or_default();
    let counts = [unknown, low, medium, high, critical];
    let worst = Severity::ALL.into_iter().rfind(|severity| counts[*severity as usize] > 0);
    let result = html! {
        (findings::status_badge(&scan.status, scan.clean, worst, &scan.summary))
        @if !scan.reason.is_empty() { span.sub { (shortened(&ui::sentence(&scan.reason))) } }
    };
    let mut facts = vec![("Result", result)];
    if let Some(platform) = scan.platforms.iter().find(|platform| !platform.scanner.is_empty()) {
        facts.push(("Scanner", ui::text(&platform.scanner)));
        facts.push(("Advisory database", findings::database_age(scan.database)));
    }
    ui::facts(facts)
}

fn sbom_button(repository: &str, platform: &ScanPlatform, may_pull: bool) -> Html {
    html! {
        @if may_pull && platform.has_sbom {
            a.button href=(download_url(repository, &platform.digest, "scan/sbom")) {
                "Generated SBOM" span.sr-only { " " (ui::short_digest(&platform.digest)) }
            }
        }
    }
}

fn platforms(scan: &ShowScanResponse, may_pull: bool) -> Html {
    let rows = html! {
        @for platform in scan.platforms.iter().take(PLATFORMS_MAX) {
            tr {
                td { (ui::text(&platform.platform)) " " (parts::digest_link(&scan.repository, &platform.digest)) }
                td {
                    (platform.status.replace('_', " "))
                    @if !platform.reason.is_empty() { span.sub { (shortened(&platform.reason)) } }
                }
                td { (sbom_button(&scan.repository, platform, may_pull)) }
            }
        }
    };
    let table = ui::table("Scanned platforms", &["Platform", "Status", ""], rows);
    ui::disclosure(&ui::plural(scan.platforms.len() as u64, "platform", "platforms"), table)
}

fn finding_row(finding: &ScanFinding) -> Html {
    html! {
        tr {
            td { (findings::severity_badge(&finding.severity, finding.exception.is_some())) }
            td {
                span.strong { (findings::advisory_link(&finding.advisory, &finding.url)) }
                @if !finding.title.is_empty() { span.sub { (shortened(&finding.title)) } }
                @if let Some(exception) = &finding.exception {
                    span.sub {
                        "Excepted by " (ui::text(&exception.author)) " until " (parts::date(exception.expires_at_ms))
                        ": " (shortened(&exception.reason))
                    }
                }
            }
            td {
                (shortened(&finding.package)) " " (findings::version(&finding.version))
                @if !finding.platforms.is_empty() { span.sub { (shortened(&finding.platforms.join(", "))) } }
            }
            td { (findings::version(&finding.fixed_version)) }
        }
    }
}

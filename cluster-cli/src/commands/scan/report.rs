//! `scan show`: an image's scan status and findings, or its SBOM.

use clap::Args;
use domain::text::{escape, escape_json};
use proto::admin::{ReadScanSbomRequest, ScanDatabaseAge, ScanFinding, ShowScanResponse};

use crate::commands::image::{Image, image};
use crate::commands::listing::{self, ListOptions, QUERY};
use crate::output::units;
use crate::output::{Cell, Style, table, write_raw};
use crate::{Client, Endpoints, Failure};

const HELP: &str = "\
Examples:
  cluster-cli scan show team/api:v1
  cluster-cli scan show team/api:v1 --sbom >api.cdx.json

An index shows the findings of all its runnable platforms. Each platform has its own SBOM, so name its digest.";

#[derive(Args, Clone, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ScanShow {
    /// REPOSITORY:TAG or REPOSITORY@DIGEST
    #[arg(value_name = "IMAGE", value_parser = image)]
    image: Image,
    /// Print the SBOM that the scanner generated, as CycloneDX JSON. Needs the role operate
    #[arg(long, conflicts_with = "limit")]
    sbom: bool,
    #[command(flatten)]
    list: ListOptions,
}

pub(super) async fn run(ScanShow { image, sbom, list }: ScanShow) -> Result<(), Failure> {
    if sbom {
        return print_sbom(&list.common.endpoints, &image).await;
    }
    let request = |after, limit| image.scan_request(after, limit);
    let name = image.to_string();
    let render = |scan: &ShowScanResponse, colour| render(&name, scan, colour);
    list.print_and_check(request, Client::show_scan, render, |scan| check_complete(&name, scan)).await
}

/// An image without a complete scan has an empty list of findings too.
fn check_complete(name: &str, scan: &ShowScanResponse) -> Result<(), Failure> {
    match scan.status.as_str() {
        "scanned" if !scan.partial => Ok(()),
        "scanned" => {
            Err(Failure::unavailable(format!("some findings of {name} cannot be read"), "retry, or ask another region"))
        }
        "pending" => Err(Failure::unavailable(
            format!("{name} waits for its scan, so findings may be missing"),
            format!("run `cluster-cli wait --for scanned={name}`"),
        )),
        status => Err(Failure::failed(
            format!("{name} is not fully scanned ({status}), so findings may be missing"),
            "see the reason above, and `cluster-cli scan status`",
        )),
    }
}

async fn print_sbom(endpoints: &Endpoints, image: &Image) -> Result<(), Failure> {
    let mut request =
        ReadScanSbomRequest { repository: image.repository.to_string(), reference: image.reference.clone(), offset: 0 };
    let first = endpoints.call(QUERY, &request, Client::read_scan_sbom).await?;
    let mut compressed = first.data.to_vec();
    while (compressed.len() as u64) < first.size {
        request.offset = compressed.len() as u64;
        let part = endpoints.call(QUERY, &request, Client::read_scan_sbom).await?;
        if part.document != first.document || part.data.is_empty() {
            return Err(Failure::unavailable(
                "the image or its SBOM changed during the download",
                "repeat the command",
            ));
        }
        compressed.extend_from_slice(&part.data);
    }
    let json = scans::decompress(&compressed);
    let json = json.map_err(|error| Failure::failed(format!("cannot read the SBOM: {error}"), ""))?;
    write_raw(&format!("{}\n", escape_json(String::from_utf8_lossy(&json).trim_end())));
    Ok(())
}

pub(super) fn severity_cell(severity: &str, is_excepted: bool) -> Cell {
    match severity {
        _ if is_excepted => Cell::styled(format!("{severity} (excepted)"), Style::Dim),
        "critical" | "high" => Cell::styled(severity, Style::Bad),
        "medium" => Cell::styled(severity, Style::Warn),
        _ => severity.into(),
    }
}

fn render_warnings(warnings: &[String], colour: bool) -> String {
    warnings.iter().map(|warning| Style::Warn.paint(&format!("warning: {}", escape(warning)), colour) + "\n").collect()
}

fn describe_database(database: Option<ScanDatabaseAge>) -> String {
    let Some(ScanDatabaseAge { built_at_ms, age_ms, stale }) = database else { return "none".to_owned() };
    let note = if stale { " (stale)" } else { "" };
    format!("built {} UTC, {} old{note}", listing::time(built_at_ms), units::duration_ms(age_ms))
}

fn render(name: &str, scan: &ShowScanResponse, colour: bool) -> String {
    let is_index = scan.platforms.iter().any(|platform| platform.digest != scan.digest);
    let facts = listing::facts(&[
        ("Digest", scan.digest.clone()),
        ("Status", scan.status.clone()),
        ("Reason", scan.reason.clone()),
        ("Result", scan.summary.clone()),
        ("Scanner", scan.platforms.first().map(|platform| platform.scanner.clone()).unwrap_or_default()),
        ("Database", describe_database(scan.database)),
    ]);
    let mut sections = vec![format!("{name}\n"), facts];
    if is_index {
        let rows = scan
            .platforms
            .iter()
            .map(|child| Vec::from([&child.platform, &child.digest, &child.status, &child.reason].map(Cell::from)));
        sections.push(table::render(&["PLATFORM", "DIGEST", "STATUS", "REASON"], rows, colour));
    }
    if !scan.items.is_empty() {
        let heading = ["SEVERITY", "ADVISORY", "PACKAGE", "VERSION", "FIXED IN", "NOTE"];
        sections.push(table::render(&heading, scan.items.iter().map(finding_row), colour));
    }
    if !scan.warnings.is_empty() {
        sections.push(render_warnings(&scan.warnings, colour));
    }
    sections.join("\n")
}

fn finding_row(finding: &ScanFinding) -> Vec<Cell> {
    let mut notes = Vec::new();
    if !finding.platforms.is_empty() {
        notes.push(finding.platforms.join(", "));
    }
    if let Some(exception) = &finding.exception {
        let until = listing::time(exception.expires_at_ms);
        notes.push(format!("excepted by {} until {until} UTC: {:.80}", exception.author, exception.reason));
    } else if !finding.title.is_empty() {
        notes.push(format!("{:.80}", finding.title));
    }
    vec![
        severity_cell(&finding.severity, finding.exception.is_some()),
        Cell::from(&finding.advisory),
        Cell::from(&finding.package),
        Cell::from(&finding.version),
        Cell::or_dash(&finding.fixed_version),
        notes.join(" · ").into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_scan_succeeds() {
        let exits = [("scanned", false), ("scanned", true), ("pending", true), ("not_scanned", true)].map(
            |(status, partial)| {
                let scan = ShowScanResponse { status: status.to_owned(), partial, ..ShowScanResponse::default() };
                check_complete("app:v1", &scan).map_or_else(|failure| failure.exit as u8, |()| 0)
            },
        );
        assert_eq!(exits, [0, 3, 3, 1]);
    }

    #[test]
    fn scanner_text_cannot_control_the_terminal_or_add_a_line() {
        let hostile = "a\u{1b}[31m\nResult".to_owned();
        let finding = ScanFinding { package: hostile.clone(), title: hostile.clone(), ..ScanFinding::default() };
        let scan = ShowScanResponse {
            reason: hostile.clone(),
            warnings: vec![hostile],
            items: vec![finding],
            ..ShowScanResponse::default()
        };
        let text = render("team/api:v1", &scan, false);
        assert_eq!(text.matches(r"a\u{1b}[31m\nResult").count(), 4, "{text}");
    }
}

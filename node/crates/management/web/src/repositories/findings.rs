//! How scan results look on every page. Their texts come from the scanner and from the image, so they stay text.

use admin::supply_chain::scan::report::Overview;
use admin::types::ScanDatabaseAge;
use domain::Severity;
use maud::{Html, html};

use super::markdown;
use crate::{Tone, ui};

fn tone(severity: Severity) -> Tone {
    match severity {
        Severity::Critical | Severity::High => Tone::BAD,
        Severity::Medium => Tone::WARNING,
        Severity::Low | Severity::Unknown => Tone::NEUTRAL,
    }
}

fn capitalized(text: &str) -> String {
    ui::sentence(text).trim_end_matches('.').to_owned()
}

pub(crate) fn severity_badge(severity: &str, is_excepted: bool) -> Html {
    match Severity::parse(severity) {
        Ok(_) if is_excepted => ui::badge(Tone::PAUSED, &format!("{}, excepted", capitalized(severity))),
        Ok(parsed) => ui::badge(tone(parsed), &capitalized(severity)),
        Err(_) => ui::none(),
    }
}

/// Only a clean image is green.
pub(super) fn status_badge(status: &str, is_clean: bool, worst: Option<Severity>, label: &str) -> Html {
    let tone = match (status, worst) {
        _ if is_clean => Tone::GOOD,
        ("scanned", Some(severity)) => tone(severity),
        (_, Some(Severity::Critical | Severity::High)) => Tone::BAD,
        ("pending", _) => Tone::BUSY,
        ("not_scanned" | "unsupported", None) => Tone::NEUTRAL,
        _ => Tone::WARNING,
    };
    ui::badge(tone, &capitalized(label))
}

/// The cell of an image in a list.
pub(super) fn overview_cell(overview: &Overview) -> Html {
    html! {
        @if overview.status == "unsupported" { (ui::none()) } @else {
            (status_badge(&overview.status, overview.is_clean, overview.worst, &overview.summary))
        }
        @if !overview.signers.is_empty() { span.sub { "Signed by " (ui::text(&overview.signers.join(", "))) } }
    }
}

pub(super) fn advisory_link(advisory: &str, url: &str) -> Html {
    let is_web = url.starts_with("https://") || url.starts_with("http://");
    if is_web { markdown::external_link(url, ui::text(advisory)) } else { ui::text(advisory) }
}

pub(crate) fn version(version: &str) -> Html {
    if version.is_empty() { ui::none() } else { ui::code(version) }
}

pub(super) fn database_age(database: Option<ScanDatabaseAge>) -> Html {
    html! {
        @if let Some(database) = database {
            "Built " (ui::ago(database.built_at_ms))
            @if database.stale { " " (ui::badge(Tone::WARNING, "Stale")) }
        } @else {
            span.muted { "None" }
        }
    }
}

pub(crate) fn warnings(warnings: &[String]) -> Html {
    html! { @for warning in warnings { (ui::notice(Tone::WARNING, &ui::sentence(warning), "", "")) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advisory_links_only_to_the_web() {
        assert!(
            advisory_link("CVE-1", "https://example.com/1")
                .into_string()
                .starts_with("<a href=\"https://example.com/1\"")
        );
        for url in ["javascript:alert(1)", "mailto:a@example.com", "//example.com", "https://a\u{202e}b", ""] {
            assert_eq!(advisory_link("<b>", url).into_string(), "<bdi>&lt;b&gt;</bdi>");
        }
    }
}

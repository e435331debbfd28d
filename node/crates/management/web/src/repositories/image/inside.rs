//! What an image says about itself: its source, configuration and labels, or the files of a chart.

use admin::types::{ImageBuild, ImageChart, ImageConfig, ImageContents, ShowImageResponse};
use maud::{Html, html};

use super::contents::{entries, one_line, shortened};
use crate::repositories::markdown;
use crate::{PageRequest, Tone, ui};

const LABELS_MAX: usize = 200;

/// The rows of the Details card.
pub(super) fn build_facts(build: &ImageBuild) -> Vec<(&'static str, Html)> {
    // The address has no credentials, unlike the source.
    let source = if build.source_url.is_empty() { &build.source } else { &build.source_url };
    let commit = html! { code { (shortened(&build.commit)) } };
    let facts = [
        ("Source", source, markdown::external_link(&build.source_url, shortened(source))),
        ("Commit", &build.commit, markdown::external_link(&build.commit_url, commit)),
        ("Built", &build.created, shortened(&readable_time(&build.created))),
    ];
    facts.into_iter().filter(|(_, value, _)| !value.is_empty()).map(|(label, _, markup)| (label, markup)).collect()
}

/// Writes a UTC time of RFC 3339 like the console's other times. Anything else stays as it is.
fn readable_time(time: &str) -> String {
    let parts = time.strip_suffix('Z').and_then(|time| time.split('.').next()?.split_once('T'));
    parts.map_or_else(|| time.to_owned(), |(date, clock)| format!("{date} {clock} UTC"))
}

pub(super) async fn cards(request: &PageRequest, shown: &ShowImageResponse) -> Result<Html, api::Error> {
    let Some(contents) = &shown.contents else { return Ok(html! {}) };
    if let Some(chart) = contents.chart.clone() {
        return request.api.blocking(move |_| Ok(chart_cards(&chart))).await;
    }
    Ok(match &contents.config {
        Some(config) => ui::card_with("Configuration", &platform_note(shown, contents), html! {}, settings(config)),
        None => absence(contents),
    })
}

/// Empty unless the page is that of an index.
fn platform_note(shown: &ShowImageResponse, contents: &ImageContents) -> String {
    let is_own = shown.image.as_ref().is_some_and(|image| image.digest == contents.manifest);
    match shown.manifests.iter().find(|child| child.digest == contents.manifest && !is_own) {
        Some(child) if child.platform.is_empty() => format!("Of the manifest {}.", ui::short_digest(&child.digest)),
        Some(child) => format!("Of the platform {}.", child.platform),
        None => String::new(),
    }
}

fn absence(contents: &ImageContents) -> Html {
    let (tone, title, next_step) = match contents.state.as_str() {
        "loading" => (Tone::BUSY, "Loading the contents", "They appear here when they arrive, or after a reload."),
        "unavailable" => (Tone::NEUTRAL, "The contents are not available here", ""),
        "unreadable" => (Tone::WARNING, "The contents cannot be shown", ""),
        "denied" => {
            (Tone::NEUTRAL, "The contents are hidden", "Ask an admin of the namespace or an operator for `pull`.")
        }
        _ => return html! {},
    };
    ui::notice(tone, title, &ui::sentence(&contents.reason), next_step)
}

fn settings(config: &ImageConfig) -> Html {
    let words = |words: &[String]| if words.is_empty() { ui::none() } else { ui::code(&ui::shell(words)) };
    let or_default = |value: &str, default: &str| {
        html! { @if value.is_empty() { span.muted { (default) } } @else { (ui::code(value)) } }
    };
    let ports = html! {
        div.row { @for port in &config.ports { (ui::chip(port)) } @if config.ports.is_empty() { (ui::none()) } }
    };
    let environment = html! {
        ul.lines { @for variable in &config.environment { li { (ui::code(variable)) } } }
    };
    let history = html! {
        ol.lines {
            @for step in &config.history {
                li { (ui::code(&one_line(&step.command))) @if step.empty_layer { " " span.muted { "no layer" } } }
            }
        }
    };
    html! {
        (ui::facts([
            ("Entrypoint", words(&config.entrypoint)),
            ("Command", words(&config.command)),
            ("User", or_default(&config.user, "Not set (root)")),
            ("Working directory", or_default(&config.working_directory, "Not set")),
            ("Ports", ports),
            ("Environment", if config.environment.is_empty() { ui::none() } else { environment }),
        ]))
        @if !config.history.is_empty() { (ui::disclosure("Build history", history)) }
        @if config.truncated { p.sub { "Long lists and values are shortened. Pull the image to see all of them." } }
    }
}

pub(super) fn labels(contents: &ImageContents) -> Html {
    let labels = contents.config.iter().flat_map(|config| &config.labels);
    entries("Labels", &Vec::from_iter(labels), LABELS_MAX)
}

fn chart_cards(chart: &ImageChart) -> Html {
    let missing = |name: &str| html! { p.muted { "No " (name) " was found in this chart." } };
    let values = html! {
        pre.file role="group" aria-label="values.yaml" tabindex="0" { (markdown::plain_lines(&chart.values)) }
    };
    let readme = if chart.readme.is_empty() { missing("README") } else { markdown::render(&chart.readme) };
    html! {
        @if chart.truncated {
            @let next_step = "`helm show readme` and `helm show values` print the files in full.";
            (ui::notice(Tone::NEUTRAL, "Only part of this chart is shown", "", next_step))
        }
        (ui::card("README", html! { div.file role="group" aria-label="README" tabindex="0" { (readme) } }))
        (ui::card("Values", if chart.values.is_empty() { missing("values.yaml") } else { values }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_utc_time_is_rewritten() {
        let times = ["2026-03-01T10:00:00.123456Z", "2026-03-01T10:00:00+02:00", "last week"];
        assert_eq!(times.map(readable_time), ["2026-03-01 10:00:00 UTC", times[1], times[2]]);
    }
}

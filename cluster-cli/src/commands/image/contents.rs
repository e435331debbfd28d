//! The part of `image show` that says what is inside an image.

use domain::text::{escape, shell_word};
use itertools::Itertools as _;
use proto::admin::ShowImageResponse;

use crate::commands::listing;

const COMMAND_CHARS_MAX: usize = 60;

/// The start of a layer's command, for a table.
pub(super) fn abbreviated(command: &str) -> String {
    let line = command.split_whitespace().join(" ");
    if line.chars().count() > COMMAND_CHARS_MAX { format!("{line:.COMMAND_CHARS_MAX$}…") } else { line }
}

/// A heading and indented lines, or nothing if there are no lines.
pub(crate) fn section(heading: &str, lines: impl Iterator<Item: AsRef<str>>) -> String {
    let mut text = String::new();
    for line in lines {
        text += format!("    {}", escape(&line.as_ref().replace('\t', "    "))).trim_end();
        text.push('\n');
    }
    if text.is_empty() { text } else { format!("\n  {heading}\n{text}") }
}

pub(super) fn facts(response: &ShowImageResponse) -> String {
    let Some(contents) = &response.contents else { return String::new() };
    let build = contents.build.clone().unwrap_or_default();
    let config = contents.config.clone().unwrap_or_default();
    let words = |words: &[String]| words.iter().map(|word| shell_word(word)).join(" ");
    let is_own = response.image.as_ref().is_some_and(|image| image.digest == contents.manifest);
    let state = match contents.state.as_str() {
        "ready" if !is_own => format!("of {} {}", config.platform, contents.manifest),
        "denied" => "hidden: an account needs `pull` for them, and an operator's key the role `operate`".to_owned(),
        "loading" => format!("loading: {}; repeat the command", contents.reason),
        "unavailable" | "unreadable" => format!("not shown: {}", contents.reason),
        _ => String::new(),
    };
    listing::facts(&[
        ("Source", if build.source_url.is_empty() { build.source } else { build.source_url }),
        ("Commit", if build.commit_url.is_empty() { build.commit } else { build.commit_url }),
        // Tools that are written in Go store its zero time when the time is unknown.
        ("Built", if build.created.starts_with("0001-01-01") { String::new() } else { build.created }),
        ("Contents", state),
        ("Entrypoint", words(&config.entrypoint)),
        ("Command", words(&config.command)),
        ("User", config.user),
        ("Directory", config.working_directory),
        ("Ports", config.ports.join(", ")),
    ])
}

/// The lists and files, which come last because they are long.
pub(super) fn sections(response: &ShowImageResponse) -> String {
    let contents = response.contents.clone().unwrap_or_default();
    let config = contents.config.unwrap_or_default();
    let chart = contents.chart.unwrap_or_default();
    let note =
        if config.truncated || chart.truncated { "\nPull the image to see the rest of its contents.\n" } else { "" };
    [
        section("LABELS", config.labels.iter().map(|(name, value)| format!("{name}={value}"))),
        section("ENVIRONMENT", config.environment.iter()),
        section("HISTORY", config.history.iter().map(|step| step.command.split_whitespace().join(" "))),
        section("README", chart.readme.lines()),
        section("VALUES", chart.values.lines()),
        note.to_owned(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_cannot_control_the_terminal_or_add_a_heading() {
        assert_eq!(section("LABELS", ["a\u{1b}[2J\n  VALUES"].iter()), "\n  LABELS\n    a\\u{1b}[2J\\n  VALUES\n");
        assert_eq!(section("LABELS", "".lines()), "");
    }
}

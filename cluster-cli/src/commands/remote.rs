//! What `upstream`, `import` and `mirror` share: connection options, waiting, and output.

pub(super) mod connection;
pub(super) mod follow;

use std::time::Duration;

use clap::Args;
use domain::text::escape;
use health::remotes::{Facts, image};
use itertools::Itertools as _;
use proto::admin::{ChangeRemoteResponse, RemoteProblem};
use serde_json::json;

use crate::client::CallOptions;
use crate::output::{Cell, Style, units, warn};
use crate::{CommonArgs, Failure};

/// Longer than other writes, because the node first logs in to the other registry.
pub(super) const CONNECT: CallOptions = CallOptions { deadline: Duration::from_secs(120), is_write: true };
/// For a call that lists a registry, and is safe to repeat.
pub(super) const TRANSFER: CallOptions = CallOptions { deadline: Duration::from_secs(3600), is_write: false };

#[derive(Args, Clone, Debug)]
pub(crate) struct Named {
    /// Name, as `list` shows it
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

impl Named {
    /// Prints the result of `resume --dry-run`.
    pub(super) fn print_preview(&self, preview: &ChangeRemoteResponse) -> Result<(), Failure> {
        let lines = preview.warnings.iter().map(|line| escape(line)).join("\n");
        let value = json!({ "name": self.name, "warnings": preview.warnings });
        self.common.output.print(&value, |_| format!("{lines}\ndry run: nothing was changed\n"))
    }

    pub(super) fn print_change(&self, change: &ChangeRemoteResponse, text: &str) -> Result<(), Failure> {
        warn(&change.warnings);
        let value = json!({ "name": self.name, "revision": change.revision, "warnings": change.warnings });
        self.common.output.print(&value, |_| format!("{}\n", escape(text)))
    }
}

pub(super) fn or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// `kind` is upstream, import or mirror.
pub(super) fn not_found(kind: &str, name: &str) -> Failure {
    Failure::failed(format!("there is no {kind} `{name}`"), format!("see `cluster-cli {kind} list`"))
}

pub(super) fn state_cell(state: &str) -> Cell {
    let style = match state {
        "ok" | "active" | "copied" | "following" | "finished" => Style::Good,
        "failing" => Style::Bad,
        "paused" | "rate-limited" => Style::Warn,
        _ => Style::Plain,
    };
    Cell::styled(state, style)
}

/// Empty for 0, which means never.
pub(super) fn time(at_ms: u64) -> String {
    or_empty((at_ms > 0).then(|| units::timestamp(at_ms) + " UTC"))
}

/// A headline with the state, and then one line for each fact that has a value.
pub(super) fn render_facts(title: &str, state: &str, mut facts: Facts, colour: bool) -> String {
    facts.retain(|(_, value)| !value.is_empty());
    let width = facts.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    let lines = facts.iter().map(|(label, value)| format!("  {label:width$}  {}\n", escape(value))).join("");
    let state = state_cell(state);
    format!("{}: {}\n{lines}", escape(title), state.style.paint(&state.text, colour))
}

/// One line for each problem. `total` includes those that the node did not list.
pub(super) fn render_problems(problems: &[RemoteProblem], total: u64) -> String {
    let lines = problems.iter().map(|problem| format!("{}: {}: {}", problem.kind, image(problem), problem.reason));
    let omitted = total.saturating_sub(problems.len() as u64);
    let more = (omitted > 0).then(|| format!("and {} more", units::thousands(omitted)));
    lines.chain(more).map(|line| format!("{}\n", escape(&line))).join("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_another_registry_stays_on_its_line() {
        let text = || "a\nnext: b\u{1b}[32m".to_owned();
        let problem = RemoteProblem { repository: text(), reference: text(), kind: text(), reason: text() };
        let page = render_facts(&text(), &text(), vec![("Error", text())], false) + &render_problems(&[problem], 1);
        assert!(page.lines().count() == 3 && !page.contains('\u{1b}'), "{page}");
    }
}

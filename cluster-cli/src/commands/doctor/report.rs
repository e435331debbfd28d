//! The output of `doctor`. The JSON field names must stay stable.

use domain::text::escape;
use itertools::Itertools as _;
use proto::admin::{CheckResult, Finding};
use serde::Serialize;

use crate::client::wire::non_empty;
use crate::failure::Failure;
use crate::output::table::{Cell, Style, render};
use crate::output::units;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Ok,
    Skipped,
    Warning,
    Failed,
}

#[derive(Clone, Serialize)]
pub(super) struct Row {
    pub(super) check: String,
    pub(super) result: Outcome,
    region: String,
    peer: Option<String>,
    message: String,
    next: Option<String>,
    pub(super) blocks_join: bool,
}

impl Row {
    /// `responder` names the node that sent the finding. One that names another region is about the path from there.
    pub(super) fn new(responder: &str, finding: Finding) -> Row {
        let result = match finding.result() {
            CheckResult::Ok => Outcome::Ok,
            CheckResult::Skipped => Outcome::Skipped,
            CheckResult::Warning => Outcome::Warning,
            CheckResult::Failed => Outcome::Failed,
        };
        let Finding { check, region, peer, message, hint, blocks_join, .. } = finding;
        let (region, peer) =
            if region.is_empty() { (responder.to_owned(), peer) } else { (region, responder.to_owned()) };
        Row { check, result, region, peer: non_empty(peer), message, next: non_empty(hint), blocks_join }
    }

    fn subject(&self) -> String {
        std::iter::once(&self.region).chain(&self.peer).join(" -> ")
    }

    pub(super) fn describe(&self) -> String {
        escape(&format!("{} ({}): {}", self.check, self.subject(), self.message)).into_owned()
    }

    pub(super) fn advice(&self) -> String {
        escape(self.next.as_deref().unwrap_or("retry")).into_owned()
    }
}

#[derive(Serialize)]
pub(super) struct Report {
    ok: bool,
    checks: Vec<Row>,
}

impl Report {
    pub(super) fn new(checks: Vec<Row>) -> Report {
        Report { ok: checks.iter().all(|row| row.result != Outcome::Failed), checks }
    }

    fn with(&self, result: Outcome) -> impl Iterator<Item = &Row> {
        self.checks.iter().filter(move |row| row.result == result)
    }

    pub(super) fn summary(&self) -> String {
        let [passed, failed, warnings, skipped] =
            [Outcome::Ok, Outcome::Failed, Outcome::Warning, Outcome::Skipped].map(|result| self.with(result).count());
        format!("{passed} passed, {failed} failed, {}, {skipped} skipped", units::count(warnings as u64, "warning"))
    }

    /// Lists every check, then repeats the problems with their next steps.
    pub(super) fn render(&self, colour: bool) -> String {
        let label = |row: &Row| match row.result {
            Outcome::Ok => Cell::styled("ok", Style::Good),
            Outcome::Skipped => Cell::styled("skipped", Style::Dim),
            Outcome::Warning => Cell::styled("warning", Style::Warn),
            Outcome::Failed => Cell::styled("FAILED", Style::Bad),
        };
        let cells = |row: &Row| vec![label(row), row.subject().into(), (&row.check).into(), (&row.message).into()];
        let mut text = render(&["RESULT", "WHERE", "CHECK", "DETAIL"], self.checks.iter().map(cells), colour);
        for row in self.with(Outcome::Warning).chain(self.with(Outcome::Failed)) {
            let Cell { text: word, style, .. } = label(row);
            text += &format!("\n{} {}\n  next: {}\n", style.paint(&word, colour), row.describe(), row.advice());
        }
        format!("{text}\n{}\n", self.summary())
    }

    pub(super) fn verdict(&self) -> Result<(), Failure> {
        if self.ok {
            return Ok(());
        }
        let names = self.with(Outcome::Failed).map(|row| &row.check).unique().join(", ");
        Err(Failure::failed(format!("failed checks: {names}"), "follow the next step of each, then run doctor again"))
    }
}

//! The output of `doctor`. The JSON field names must stay stable.

use domain::text::escape;
use health::cluster::member_name;
pub(super) use health::name::Outcome;
use itertools::Itertools as _;
use proto::admin::Finding;
use serde::Serialize;

use crate::Failure;
use crate::client::wire::non_empty;
use crate::output::table::{Cell, Style, render};
use crate::output::units;

#[derive(Clone, Serialize)]
pub(super) struct Row {
    pub(super) check: String,
    pub(super) result: Outcome,
    region: String,
    member: String,
    peer: Option<String>,
    peer_member: Option<String>,
    message: String,
    next: Option<String>,
    pub(super) blocks_join: bool,
}

impl Row {
    /// `region` and `member` name the node that sent the finding. One that names a region itself is about the path from
    /// there.
    pub(super) fn new(region: &str, member: &str, finding: Finding) -> Row {
        let result = finding.result().into();
        let names = |region: &str, member: &str| (region.to_owned(), member_name(region, member).to_owned());
        let responder = names(region, member);
        let ((region, member), (peer, peer_member)) = match finding.region.as_str() {
            "" => (responder, names(&finding.peer, &finding.peer_member)),
            origin => (names(origin, &finding.member), responder),
        };
        let Finding { check, message, hint, blocks_join, .. } = finding;
        Row {
            check,
            result,
            region,
            member,
            peer: non_empty(peer),
            peer_member: non_empty(peer_member),
            message,
            next: non_empty(hint),
            blocks_join,
        }
    }

    fn subject(&self) -> String {
        std::iter::once(&self.member).chain(&self.peer_member).join(" -> ")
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
        let tips = self.with(Outcome::Ok).filter(|row| row.next.is_some()).into_group_map_by(|row| row.advice());
        for (advice, rows) in tips.into_iter().sorted_by(|a, b| a.0.cmp(&b.0)) {
            let links = rows.iter().map(|row| row.subject()).join(", ");
            text += &format!("\ncould be faster: {}\n  next: {advice}\n", escape(&links));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_between_siblings_names_both_members() {
        let subject = |finding| Row::new("paris", "paris-1", finding).subject();
        let outbound = Finding { peer: "paris".into(), peer_member: "paris-2".into(), ..Finding::default() };
        assert_eq!(subject(outbound), "paris-1 -> paris-2");
        assert_eq!(subject(Finding { region: "tokyo".into(), ..Finding::default() }), "tokyo -> paris-1");
        assert_eq!(subject(Finding::default()), "paris-1");
    }
}

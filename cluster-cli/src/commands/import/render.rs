//! Text output of `import`.

use domain::text::escape;
use health::remotes::{
    import_problem_count, import_settings, import_summary, untagged_visibility, url, verification_summary,
};
use itertools::Itertools as _;
use proto::admin::{
    ImportStatus, ImportVerification, PlanImportResponse, PlannedRepository, PlannedRestore, RemoteProblem, RestoredTag,
};

use crate::commands::remote::follow::Job;
use crate::commands::remote::{or_empty, render_facts, render_problems, state_cell, time};
use crate::output::units::{bytes, count, thousands};
use crate::output::{Cell, table};

impl Job for ImportStatus {
    fn state(&self) -> &str {
        &self.state
    }

    fn is_busy(&self) -> bool {
        self.busy
    }

    fn progress(&self) -> (String, u64, u64) {
        let progress = self.progress.unwrap_or_default();
        (import_summary(self), progress.images_done, progress.images_total)
    }

    fn render(&self, colour: bool) -> String {
        let progress = self.progress.unwrap_or_default();
        let verified =
            |result: &ImportVerification| format!("{}, {}", time(result.at_ms), verification_summary(result));
        let has_fallback = self.cutover && self.state != "finished";
        let pruned = [(progress.tags_pruned, "tag"), (progress.manifests_pruned, "manifest")].into_iter();
        let mut facts = import_settings(self);
        facts.extend([
            ("Cut over", or_empty(has_fallback.then_some("pushes are accepted; reads fall back to the source"))),
            ("Progress", import_summary(self)),
            ("Repositories", [progress.repositories_done, progress.repositories_total].map(thousands).join("/")),
            (
                "Copied in this pass",
                [count(progress.images_copied, "image"), count(progress.blobs_copied, "blob")].join(", "),
            ),
            ("Pruned", pruned.filter(|(number, _)| *number > 0).map(|(number, noun)| count(number, noun)).join(", ")),
            ("Last contact", time(self.feed.as_ref().map_or(0, |feed| feed.last_contact_ms))),
            ("Completed passes", thousands(self.passes)),
            ("Last pass", time(self.last_pass_ms)),
            ("Next pass", time(self.next_pass_ms)),
            ("Verified", or_empty(self.verification.as_ref().map(verified))),
            ("Last error", self.last_error.clone()),
        ]);
        render_facts(&format!("import {}", self.name), &self.state, facts, colour)
            + &render_problems(&self.problems, import_problem_count(self))
            + &labelled_lines("note", &self.notices)
    }
}

fn labelled_lines(label: &str, lines: &[String]) -> String {
    lines.iter().map(|line| format!("{label}: {}\n", escape(line))).join("")
}

pub(super) fn list(imports: &[ImportStatus], colour: bool) -> String {
    let row = |import: &ImportStatus| {
        vec![
            Cell::from(&import.name),
            url(&import.remote).into(),
            state_cell(&import.state),
            if import.cutover { "yes" } else { "no" }.into(),
            Cell::from(health::cluster::describe_member(&import.region, &import.member)),
            import_summary(import).into(),
        ]
    };
    let empty = "there are no imports; start one with `cluster-cli import start NAME --from SOURCE`";
    let heading = ["NAME", "SOURCE", "STATE", "CUT OVER", "REGION", "PROGRESS"];
    table::render_or(empty, &heading, imports.iter().map(row), colour)
}

/// Does not repeat the unavailable items that are among the `printed` problems.
pub(super) fn verification(import: &ImportStatus, printed: &[RemoteProblem]) -> String {
    let Some(result) = &import.verification else { return String::new() };
    let mut unavailable = result.unavailable.clone();
    unavailable.retain(|problem| !printed.contains(problem));
    let omitted = (result.unavailable.len() - unavailable.len()) as u64;
    format!(
        "{}{}{}compared {} in {} with the source: {}\n{}untagged manifests are {}\n",
        render_problems(&result.differences, result.difference_count),
        render_problems(&result.unchecked, result.unchecked_count),
        render_problems(&unavailable, result.unavailable_count.saturating_sub(omitted)),
        count(result.images, "image"),
        count(result.repositories, "repository"),
        verification_summary(result),
        labelled_lines("not checked", &result.limitations),
        untagged_visibility(import.untagged_visible),
    )
}

/// One line for each tag that differs from the backup.
pub(super) fn changed_tags(restore: &PlannedRestore) -> String {
    let line =
        |RestoredTag { image, current_digest, backup_digest }: &RestoredTag| match (current_digest, backup_digest) {
            (current, _) if current.is_empty() => format!("  restore  {image}\n"),
            (_, backup) if backup.is_empty() => format!("  keep     {image}, which was created later\n"),
            (current, backup) => format!("  move     {image} from {current:.19} back to {backup:.19}\n"),
        };
    let total = restore.restored_tags + restore.moved_tags + restore.later_tags;
    let omitted = total.saturating_sub(restore.tags.len() as u64);
    let more = or_empty((omitted > 0).then(|| format!("  and {} more\n", thousands(omitted))));
    format!("the backup is of {}\n{}{more}", time(restore.taken_ms), restore.tags.iter().map(line).join(""))
}

pub(super) fn plan(plan: &PlanImportResponse, colour: bool) -> String {
    let row = |planned: &PlannedRepository| {
        vec![Cell::from(&planned.source), Cell::from(&planned.repository), Cell::number(thousands(planned.tags))]
    };
    let omitted = plan.repositories.saturating_sub(plan.planned.len() as u64);
    format!(
        "{}{}{}{}would import {} in {}, and download {} ({})\nuntagged manifests are {}\n\
         dry run: nothing was changed\n",
        table::render(&["SOURCE", "REPOSITORY", "TAGS"], plan.planned.iter().map(row), colour),
        or_empty((omitted > 0).then(|| format!("  and {} more\n", thousands(omitted)))),
        or_empty(plan.restore.as_ref().map(changed_tags)),
        render_problems(&plan.problems, 0),
        count(plan.tags, "tag"),
        count(plan.repositories, "repository"),
        count(plan.blobs, "blob"),
        bytes(plan.bytes),
        untagged_visibility(plan.untagged_visible),
    )
}

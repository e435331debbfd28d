//! Turns the reports and refusals of trash commands into responses and errors.

use std::collections::BTreeMap;
use std::fmt;

use domain::repository::prefix_argument;
use domain::{Digest, Reference, RepositoryName, Revision, Tag};
use health::images::image_name;
use health::units::{bytes, count, duration_ms};
use itertools::Itertools as _;
use proto::admin::TrashOperation;
use state::View;
use state::command::TrashChange;
use state::outcome::{InvalidCommand, LimitKind, QuotaResource, Refusal};
use state::rows::{TrashAction, TrashReport};
use state::view::TrashJob;

use crate::error::{Error, ErrorKind, Remedy, Step};
use crate::visibility::Visibility;

const DEPLOYED_HINT: &str = "to delete it anyway, add --force to the `cluster-cli` command";

/// An action on an image, on some tags, or else on a whole repository.
pub(super) struct Target {
    pub(super) action: TrashAction,
    pub(super) repository: RepositoryName,
    pub(super) reference: Option<Reference>,
    pub(super) tags: Vec<Tag>,
    /// What the reader of an error may see.
    pub(super) visibility: Visibility,
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.reference, self.tags.as_slice()) {
            (Some(Reference::Digest(digest)), _) => write!(formatter, "{}@{digest}", self.repository),
            (Some(Reference::Tag(tag)), _) | (None, [tag]) => write!(formatter, "{}:{tag}", self.repository),
            (None, []) => write!(formatter, "repository {}", self.repository),
            (None, _) => write!(formatter, "tags of {}", self.repository),
        }
    }
}

fn content(report: &TrashReport) -> String {
    let tags = count(report.tags.count, "tag");
    if report.manifests == 0 { tags } else { format!("{} and {tags}", count(report.manifests, "manifest")) }
}

pub(super) fn describe_job(view: &View, job: TrashJob) -> TrashOperation {
    let visibility = Visibility::none();
    let reference = job.report.digest.map(Reference::Digest);
    let target = Target { action: job.action, repository: job.repository, reference, tags: Vec::new(), visibility };
    let report = TrashReport { job: job.report.job.filter(|_| job.is_running), ..job.report };
    let progress = content(&report);
    let operation = target.with_next_steps(view, target.describe(job.start.revision, report, false));
    let Some(refusal) = job.failure else { return operation };
    let error = target.explain(view, refusal);
    let summary = format!("Stopped after {progress}: {error}. To continue, {}.", error.hint());
    TrashOperation { state: "failed".to_owned(), summary, ..operation }
}

impl Target {
    pub(super) fn change(&self, since: Option<Revision>) -> TrashChange {
        let (action, repository) = (self.action, self.repository.clone());
        match self.reference.clone() {
            Some(reference) => TrashChange::Image { action, repository, reference, since },
            None => TrashChange::Repository { action, repository, since },
        }
    }

    pub(super) fn describe(&self, revision: Revision, report: TrashReport, is_dry_run: bool) -> TrashOperation {
        TrashOperation {
            summary: self.summarize(&report, is_dry_run),
            revision: report.job.unwrap_or(revision).0,
            action: self.action.to_string(),
            repository: self.repository.to_string(),
            digest: report.digest.map(|digest| digest.to_string()),
            state: if report.job.is_some() { "running" } else { "done" }.to_owned(),
            dry_run: is_dry_run,
            manifests: report.manifests,
            tags: report.tags.count,
            tag_names: report.tags.names,
            skipped_tags: report.skipped.count,
            skipped_tag_names: report.skipped.names,
            missing_manifests: report.missing,
            trash_ms: report.period_ms,
            undo_commands: Vec::new(),
            purge_command: None,
        }
    }

    /// Adds the commands that undo a deletion, and that free its space.
    pub(super) fn with_next_steps(&self, view: &View, mut operation: TrashOperation) -> TrashOperation {
        if self.action != TrashAction::Delete || operation.manifests + operation.tags == 0 {
            return operation;
        }
        let is_restorable = operation.trash_ms > 0;
        if !self.tags.is_empty() {
            let command = if is_restorable { "trash restore" } else { "tags rollback" };
            let undo = |tag| format!("cluster-cli {command} {}:{tag}", self.repository);
            // A cache takes no writes, and fetches the tag again.
            if matches!(view.upstream_of(&self.repository), Ok(None)) {
                operation.undo_commands = self.tags.iter().map(undo).collect();
            }
            return operation;
        }
        // Unlike the tag, the digest keeps its meaning after later deletions.
        let name = image_name(self.repository.as_str(), operation.digest.as_deref().unwrap_or_default());
        operation.undo_commands.extend(is_restorable.then(|| format!("cluster-cli trash restore {name}")));
        let can_purge = is_restorable || view.can_purge_permanent_deletions().unwrap_or(false);
        let is_deployed = |digest| view.reporters_of(&self.repository, &digest).is_ok_and(|found| !found.is_empty());
        let digest = operation.digest.as_deref().and_then(|digest| Digest::parse(digest).ok());
        let force = if digest.is_some_and(is_deployed) { " --force" } else { "" };
        operation.purge_command = can_purge.then(|| format!("cluster-cli trash purge {name}{force}"));
        operation
    }

    fn summarize(&self, report: &TrashReport, is_dry_run: bool) -> String {
        let (done, running) = match self.action {
            TrashAction::Delete => ("Deleted", "Deleting"),
            TrashAction::Restore => ("Restored", "Restoring"),
            TrashAction::Purge => ("Purged", "Purging"),
        };
        let what = self.to_string();
        let mut text = match (is_dry_run, report.job) {
            (_, None) if self.action == TrashAction::Restore && report.manifests + report.tags.count == 0 => {
                format!("Nothing of {what} can be restored.")
            }
            (true, _) => format!("Would {} {what}: {}.", self.action, content(report)),
            (false, Some(_)) if self.reference.is_some() => {
                format!("{running} {what} in the background: {}.", content(report))
            }
            (false, Some(_)) => format!("{running} {what} in the background: {} so far.", content(report)),
            (false, None) => format!("{done} {what}: {}.", content(report)),
        };
        match (self.action, report.period_ms) {
            (TrashAction::Delete, 0) if self.tags.is_empty() => text += " The trash is off, so this cannot be undone.",
            (TrashAction::Delete | TrashAction::Restore, 0) => {}
            (TrashAction::Purge, _) if report.manifests == 0 => text += &self.describe_remaining_image(report),
            (TrashAction::Purge, _) => text += " This cannot be undone. Layers that other images use stay.",
            (_, period_ms) => text += &format!(" Restorable from the trash for {}.", duration_ms(period_ms)),
        }
        if report.skipped.count > 0 {
            let (tags, names) = (count(report.skipped.count, "tag"), report.skipped.names.join(", "));
            text += &format!(" Skipped {tags} that another image now uses, or that a gate refuses: {names}.");
        }
        if report.missing > 0 {
            let missing = count(report.missing, "child manifest");
            text += &format!(" The content is incomplete, with {missing} permanently deleted; push it again.");
        }
        text
    }

    fn describe_remaining_image(&self, report: &TrashReport) -> String {
        let Some(digest) = report.digest else { return " The images themselves still exist.".to_owned() };
        let name = format!("{}@{digest}", self.repository);
        format!(" The image itself still exists. To remove it, run `cluster-cli image delete {name}`, and purge that.")
    }

    pub(super) fn explain(&self, view: &View, refusal: Refusal) -> Error {
        let Target { action, repository, .. } = self;
        let conflict = |cause: String, hint: Remedy| (ErrorKind::FailedPrecondition, cause, hint);
        let (kind, cause, hint) = match &refusal {
            Refusal::UnknownRepository | Refusal::UnknownManifest => {
                let (cause, hint) = self.explain_missing(view, &refusal);
                (ErrorKind::NotFound, cause, hint)
            }
            Refusal::Immutable { prefix, tag } => {
                let team = if is_protected_by_team(view, prefix, tag) { " --team" } else { "" };
                let command = format!("cluster-cli policy set {} --immutable-tags ''{team}", prefix_argument(prefix));
                let cause = format!("{refusal}, which also protects the platforms and signatures of its image");
                conflict(cause, Step::Policy.by(format!("lift the protection with `{command}` and retry")))
            }
            // The quota's usage may include repositories that the caller cannot see.
            Refusal::QuotaExceeded { prefix, resource, requested, .. } => {
                let more = match resource {
                    QuotaResource::Bytes => format!("{} more", bytes(*requested)),
                    _ => format!("{requested} more {resource}"),
                };
                let advice = self.visibility.quota_advice(view, &refusal);
                conflict(format!("{more} would exceed the quota of `{prefix}`"), advice.into())
            }
            Refusal::Deployed { .. } => conflict(refusal.to_string(), Remedy::command(DEPLOYED_HINT)),
            Refusal::Referenced => conflict("it is part of an index".to_owned(), "delete the index instead".into()),
            Refusal::Invalid(InvalidCommand::RepositoryBusy) => conflict(
                refusal.to_string(),
                Step::Trash.by(format!("follow it with `cluster-cli trash list {repository}`, then retry")),
            ),
            Refusal::Invalid(InvalidCommand::TooMany { kind: LimitKind::Children, allowed, .. }) => conflict(
                format!("it has more than {allowed} tags, manifests and layers"),
                format!("{action} some of its parts first, or the whole repository").into(),
            ),
            Refusal::Denied => {
                let needed = match action {
                    TrashAction::Delete => "`delete` permission for all affected tags",
                    TrashAction::Restore => "`push` permission for all affected tags",
                    TrashAction::Purge => "`admin` permission",
                };
                let hint = "ask an admin of the namespace or an operator";
                (ErrorKind::PermissionDenied, format!("this needs the {needed}"), hint.into())
            }
            _ => return refusal.into(),
        };
        Error::new(kind, format!("cannot {action} {self}: {cause}"), hint)
    }

    /// Names the tags that prevent a deletion, by reason. `None` if no refusal is about its tag.
    pub(super) fn explain_obstacles(&self, obstacles: &[(&Tag, Refusal)]) -> Option<String> {
        let mut by_reason: BTreeMap<String, Vec<&Tag>> = BTreeMap::new();
        for (tag, refusal) in obstacles {
            let reason = match refusal {
                Refusal::UnknownManifest => "not found",
                Refusal::Immutable { .. } => "immutable",
                Refusal::Deployed { reporters, .. } => &format!("deployed at {}", reporters.join(", ")),
                Refusal::Denied => "not covered by your `delete` permission",
                _ => continue,
            };
            by_reason.entry(reason.to_owned()).or_default().push(*tag);
        }
        let reasons = by_reason.iter().map(|(reason, tags)| format!("{reason}: `{}`", tags.iter().join("`, `")));
        let reasons = Some(Vec::from_iter(reasons).join("; ")).filter(|text| !text.is_empty())?;
        Some(format!("cannot delete {self}, because some are {reasons}"))
    }

    fn explain_missing(&self, view: &View, refusal: &Refusal) -> (String, Remedy) {
        let repository = &self.repository;
        if *refusal == Refusal::UnknownRepository {
            return ("the repository does not exist".to_owned(), Step::Repositories.by("run `cluster-cli repo list`"));
        }
        if self.action == TrashAction::Delete {
            let missing = self.tags.iter().find(|tag| matches!(view.tag(repository, tag), Ok(None)));
            let subject = missing.map_or("the image".to_owned(), |tag| format!("the tag `{tag}`"));
            let hint = Step::Tags.by(format!("run `cluster-cli tags list {repository}`"));
            return (format!("{subject} does not exist"), hint);
        }
        let has_trash = || self.visibility.trash_usage(view, repository).is_ok_and(|it| it.manifests + it.tags > 0);
        if self.reference.is_none() && has_trash() {
            let hint =
                Step::Restore.by(format!("restore them with `cluster-cli trash restore {repository} --since 0`"));
            return ("its trash holds only older deletions".to_owned(), hint);
        }
        if self.reference.is_none() {
            let hint =
                Step::Trash.by(format!("run `cluster-cli trash list {repository}`; for a prefix, add --recursive"));
            return ("it has nothing in the trash".to_owned(), hint);
        }
        if self.action == TrashAction::Purge
            && self.reference.as_ref().is_some_and(|reference| matches!(view.contains(repository, reference), Ok(true)))
        {
            let hint = Step::Tags.by(format!("delete it first with `cluster-cli image delete {self}`"));
            return ("it has not been deleted".to_owned(), hint);
        }
        ("it is not in the trash".to_owned(), Step::Trash.by(format!("run `cluster-cli trash list {repository}`")))
    }
}

fn is_protected_by_team(view: &View, prefix: &str, tag: &str) -> bool {
    matches!(view.team_policy(prefix), Ok(Some(team)) if state::glob::selects(&team.settings.immutable_tags, tag))
}

//! Keeps the import of an export from undoing what a newer export of the same cluster has brought.

use domain::{Reference, RepositoryName, Tag};
use state::access::covers;
use state::command::Ingest;
use state::rows::{TagOrder, TagRow};

use super::listing::Repository;
use super::{Mode, Pass};
use crate::failure::Failure;
use crate::job::Job;
use crate::settings::ExportId;
use crate::tally::ProblemKind;

/// True if `job`, which reads `export`, must leave the work of `other` alone. Restores order themselves, and
/// `--overwrite` applies to everything that existed before the job.
fn yields_to(job: &Job, export: &ExportId, other: &Job) -> bool {
    let is_newer = other.settings.export.as_ref().is_some_and(|other| other.is_newer_than(export));
    let are_restores = job.settings.options.restore && other.settings.options.restore;
    let is_overwritten = job.row.overwrites && other.row.created < job.row.created;
    is_newer && other.row.name != job.row.name && !are_restores && !is_overwritten
}

/// True if the job has copied `source` to `target`, or would have if its export had that repository.
fn has_loaded(job: &Job, source: &RepositoryName, target: &RepositoryName) -> bool {
    job.has_loaded_export()
        && job.settings.export_prefix.as_ref().is_some_and(|prefix| covers(prefix, source.as_str()))
        && job.selects(source)
        && job.row.names.to_local(source.as_str()).as_ref() == Some(target)
}

/// The export of a cancelled job is not known, but its tag has the time of the push at the source.
fn is_newer_than_export(job: &Job, row: &TagRow, exported_ms: Option<u64>) -> bool {
    let is_overwritten = job.row.overwrites && row.revision < job.row.created;
    let is_newer = row.order != TagOrder::Unknown && exported_ms.is_some_and(|ms| (1..row.at_ms).contains(&ms));
    is_newer && !is_overwritten && !job.settings.options.restore
}

impl Pass {
    /// The jobs whose exports are newer than this one's.
    pub(super) fn read_successors(&self) -> Result<Vec<Job>, Failure> {
        let Some(export) = ExportId::of(&*self.source) else { return Ok(Vec::new()) };
        let mut successors = Vec::new();
        for row in self.view()?.imports()? {
            let other = Job::decode(row)?;
            if yields_to(&self.job, &export, &other) {
                successors.push(other);
            }
        }
        Ok(successors)
    }

    fn successors_for(&self, source: &RepositoryName, target: &RepositoryName) -> Vec<&Job> {
        self.successors.get().into_iter().flatten().filter(|job| has_loaded(job, source, target)).collect()
    }

    /// True if a newer export has been loaded into the repository, so that this one must not prune there.
    pub(super) fn has_successor(&self, source: &RepositoryName, target: &RepositoryName) -> bool {
        !self.successors_for(source, target).is_empty()
    }

    /// True if a job with a newer export has replaced the image, or has deleted it on purpose. If that job came first,
    /// the user may expect the image back, so this reports a conflict.
    pub(super) fn leaves_to_successor(&self, repository: &Repository, image: &Reference) -> bool {
        let is_later = |job: &Job| job.row.created > self.job.row.created;
        let successor = self.successors_for(&repository.source, &repository.target).into_iter().find(|job| {
            let options = &job.settings.options;
            let is_selected = match image {
                Reference::Tag(tag) => options.selects_tag(tag.as_str()),
                Reference::Digest(_) => options.tags.is_empty(),
            };
            let prunes = options.prune || !job.settings.replays.is_empty();
            prunes && is_selected && (is_later(job) || !self.job.settings.options.restore)
        });
        if let Some(job) = successor.filter(|job| !is_later(job) && self.mode != Mode::Verify) {
            let name = &job.row.name;
            let reason =
                format!("import `{name}` has loaded a newer export, and only --overwrite goes back to this one");
            self.tally.lock().report(ProblemKind::Conflict, repository.target.as_str(), "", &reason);
        }
        successor.is_some()
    }

    /// Why an existing tag is newer than this export's, which was pushed at `exported_ms`.
    pub(super) fn explain_newer_tag(
        &self,
        repository: &Repository,
        (tag, row): (&Tag, &TagRow),
        exported_ms: Option<u64>,
    ) -> Result<Option<String>, Failure> {
        let explain = |job: &Job| format!("import `{}` has loaded a newer export", job.row.name);
        let mut successors = self.successors_for(&repository.source, &repository.target).into_iter();
        if let Some(job) = successors.find(|job| job.settings.options.selects_tag(tag.as_str())) {
            return Ok(Some(explain(job)));
        }
        // The tag's last writer may have started during this pass.
        let Some((export, name)) = ExportId::of(&*self.source).zip(Ingest::job_of(&row.actor)) else { return Ok(None) };
        Ok(match self.view()?.import(name)?.filter(|writer| writer.created < row.revision) {
            Some(writer) => {
                let writer = Job::decode(writer)?;
                yields_to(&self.job, &export, &writer).then(|| explain(&writer))
            }
            None => is_newer_than_export(&self.job, row, exported_ms)
                .then(|| format!("the former import `{name}` has brought a later push")),
        })
    }
}

#[cfg(test)]
mod tests {
    use domain::Revision;

    use super::*;

    fn export(cluster: &str, revision: u64) -> ExportId {
        ExportId { cluster: cluster.to_owned(), position: (1, revision) }
    }

    fn job(created: u64, export: ExportId) -> Job {
        let mut job = Job::default();
        job.row.name = format!("job-{created}");
        job.row.created = Revision(created);
        job.settings.export = Some(export);
        job.settings.export_prefix = Some("team".to_owned());
        job.progress.passes = 1;
        job
    }

    #[test]
    fn job_yields_only_to_a_newer_export_of_its_cluster() {
        let own = export("a", 20);
        let mut older = job(5, own.clone());
        for (other, expected) in [(export("a", 21), true), (export("a", 20), false), (export("b", 21), false)] {
            assert_eq!(yields_to(&older, &own, &job(4, other)), expected);
        }
        older.row.overwrites = true;
        assert!(!yields_to(&older, &own, &job(4, export("a", 21))));
        assert!(yields_to(&older, &own, &job(6, export("a", 21))));
    }

    #[test]
    fn newer_export_counts_only_where_it_was_loaded() {
        let [app, other, copy] = ["team/app", "ops/app", "copy/team/app"].map(|it| RepositoryName::parse(it).unwrap());
        let mut newer = job(6, export("a", 21));
        assert!(has_loaded(&newer, &app, &app));
        assert!(!has_loaded(&newer, &other, &other));
        assert!(!has_loaded(&newer, &app, &copy));
        newer.progress.error = "a base is missing".to_owned();
        assert!(!has_loaded(&newer, &app, &app));
    }
}

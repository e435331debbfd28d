//! Decides what a job may prune: what it wrote, what earlier exports of the same cluster brought, or, in a restore,
//! what the backup had.

use std::collections::BTreeSet;

use domain::{Digest, RepositoryName, Revision, Tag};
use state::View;
use state::command::Ingest;
use state::rows::{ImportPhase, Manifest, TagRow};
use state::view::Error;

use crate::failure::Failure;
use crate::job::Job;
use crate::pass::Pass;
use crate::source::{REPOSITORIES_MAX, SourceKind};

/// Which of its manifests a job deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manifests {
    Kept,
    /// Those that an export does not have.
    Unexported,
    /// Those that no tag needs and the source does not list, if they were written after this revision. Earlier ones may
    /// have come without a tag, because deployments pin their digests.
    Untagged(Revision),
}

pub(super) struct Scope {
    pub(super) repositories: Vec<RepositoryName>,
    pub(super) manifests: Manifests,
    jobs: BTreeSet<String>,
    is_restoring: bool,
}

fn supersedes(job: &Job, other: &Job) -> bool {
    let exports = job.settings.export.as_ref().zip(other.settings.export.as_ref());
    let (ours, theirs) = (&job.row.names, &other.row.names);
    (&ours.prefix, &ours.renames) == (&theirs.prefix, &theirs.renames)
        && exports.is_some_and(|(new, old)| new.cluster == old.cluster && new.position >= old.position)
}

fn is_export(job: &Job) -> bool {
    job.settings.options.restore || job.settings.export.is_some()
}

fn prunable_manifests(view: &View, job: &Job) -> Result<Manifests, Error> {
    if is_export(job) {
        return Ok(if job.settings.options.tags.is_empty() { Manifests::Unexported } else { Manifests::Kept });
    }
    // During a cut-over, clients' pulls by digest also bring manifests.
    let is_copying = view.import(&job.row.name)?.is_some_and(|row| row.phase == ImportPhase::Copying);
    let since = if job.settings.kind == SourceKind::Registry { job.progress.tagged_since } else { Some(0) };
    let since = since.filter(|_| is_copying && job.settings.export.is_none());
    Ok(since.map_or(Manifests::Kept, |since| Manifests::Untagged(Revision(since))))
}

impl Scope {
    /// Has no repositories, and none of the jobs of earlier exports.
    pub(super) fn of_job(view: &View, job: &Job) -> Result<Scope, Error> {
        Ok(Scope {
            repositories: Vec::new(),
            manifests: prunable_manifests(view, job)?,
            jobs: [job.row.name.clone()].into(),
            is_restoring: job.settings.options.restore,
        })
    }

    fn read(view: &View, job: &Job) -> Result<Scope, Error> {
        let mut scope = Scope::of_job(view, job)?;
        if !is_export(job) {
            return Ok(Scope { repositories: view.import_repositories(&job.row, REPOSITORIES_MAX)?, ..scope });
        }
        for row in view.imports()? {
            let other = Job::decode(row)?;
            scope.jobs.extend(supersedes(job, &other).then_some(other.row.name));
        }
        let mut last = None;
        while let Some(name) = view.next_repository_under(&job.row.names.prefix, last.as_deref())? {
            last = Some(name.to_string());
            scope.repositories.extend(view.upstream_of(&name)?.is_none().then_some(name));
        }
        Ok(scope)
    }

    fn has_written(&self, actor: &str) -> bool {
        Ingest::job_of(actor).is_some_and(|job| self.jobs.contains(job))
    }

    pub(super) fn owns_tag(&self, view: &View, name: &RepositoryName, tag: &Tag, row: &TagRow) -> Result<bool, Error> {
        if self.is_restoring { view.is_tag_restored(name, tag, row) } else { Ok(self.has_written(&row.actor)) }
    }

    pub(super) fn owns_manifest(
        &self,
        view: &View,
        name: &RepositoryName,
        digest: &Digest,
        row: &Manifest,
    ) -> Result<bool, Error> {
        if let Manifests::Untagged(since) = self.manifests
            && (row.revision <= since || view.is_restored_from_trash(name, digest)?)
        {
            return Ok(false);
        }
        if !self.is_restoring {
            return Ok(self.has_written(&row.actor));
        }
        let revision = view.pushed_again_at(name, digest)?.unwrap_or(row.revision).max(row.revision);
        view.is_manifest_restored(&Manifest { revision, ..row.clone() })
    }
}

impl Pass {
    pub(super) async fn prune_scope(&self) -> Result<Scope, Failure> {
        let job = self.job.clone();
        Ok(self.services.scan(move |view| Scope::read(view, &job)).await?)
    }
}

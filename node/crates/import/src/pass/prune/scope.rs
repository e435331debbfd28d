//! Decides what a job may prune: what it wrote, what earlier exports of the same cluster brought, or, in a restore,
//! what the backup had.

use std::collections::BTreeSet;

use domain::{Digest, RepositoryName, Tag};
use state::command::Ingest;
use state::rows::{Manifest, TagRow};
use state::view::Error;
use state::{SAFETY_LEVEL, View};

use crate::failure::Failure;
use crate::job::Job;
use crate::pass::Pass;
use crate::source::REPOSITORIES_MAX;

pub(super) struct Scope {
    pub(super) repositories: Vec<RepositoryName>,
    /// Only an export lists every manifest.
    pub(super) includes_manifests: bool,
    jobs: BTreeSet<String>,
    is_restoring: bool,
}

fn supersedes(job: &Job, other: &Job) -> bool {
    let exports = job.settings.export.as_ref().zip(other.settings.export.as_ref());
    let (ours, theirs) = (&job.row.names, &other.row.names);
    (&ours.prefix, &ours.renames) == (&theirs.prefix, &theirs.renames)
        && exports.is_some_and(|(new, old)| new.cluster == old.cluster && new.position >= old.position)
}

impl Scope {
    fn read(view: &View, job: &Job) -> Result<Scope, Error> {
        let options = &job.settings.options;
        let has_level = view.meta()?.is_some_and(|meta| meta.format_level >= SAFETY_LEVEL);
        let is_export = options.restore || (job.settings.export.is_some() && has_level);
        let mut scope = Scope {
            repositories: Vec::new(),
            includes_manifests: is_export && options.tags.is_empty(),
            jobs: [job.row.name.clone()].into(),
            is_restoring: options.restore,
        };
        if !is_export {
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

//! Deletes the signatures and other referrers that a registry has deleted, although their image stays.

use boxed::boxed;
use domain::{Digest, RepositoryName};
use runtime::pipeline;
use state::View;

use super::scope::{Manifests, Scope};
use crate::failure::Failure;
use crate::pass::listing::Repository;
use crate::pass::{Mode, Pass, rollback};
use crate::source::{ENTRIES_MAX, SourceKind};

impl Pass {
    /// `listed` are the referrers that the source has named for `subject`.
    pub(in crate::pass) async fn prune_unlisted_referrers(
        &self,
        repository: &Repository,
        subject: &Digest,
        listed: &[Digest],
    ) -> Result<(), Failure> {
        if !self.job.settings.options.prune || self.mode == Mode::Verify || self.source.kind() != SourceKind::Registry {
            return Ok(());
        }
        let mut unlisted = self.view()?.referrer_digests(&repository.target, subject, ENTRIES_MAX)?;
        unlisted.retain(|digest| !listed.contains(digest));
        for group in unlisted.chunks(self.concurrent_listings()) {
            let mut steps = Vec::new();
            for &digest in group {
                steps.push(self.prune_referrer(repository, digest));
            }
            pipeline::try_run_all(steps).await?;
        }
        Ok(())
    }

    /// Returns true if the manifest is a referrer that nothing else needs, and a GET confirms its deletion.
    #[boxed]
    pub(in crate::pass) async fn prune_referrer(
        &self,
        repository: &Repository,
        digest: Digest,
    ) -> Result<bool, Failure> {
        let target = &repository.target;
        if !self.is_prunable_referrer(&self.view()?, target, &digest)? {
            return Ok(false);
        }
        if !self.is_missing_at_source(&repository.source, digest).await? {
            return Ok(false);
        }
        if self.is_additive() {
            self.withhold(target, &digest.to_string(), rollback::KEPT);
            return Ok(false);
        }
        // If the source has deleted the image too, they go together. An image that is kept here needs its signatures.
        let subject = self.view()?.manifest(target, &digest)?.and_then(|row| row.subject);
        if let Some(subject) = subject
            && self.is_missing_at_source(&repository.source, subject).await?
        {
            return Ok(true);
        }
        self.check_history().await?;
        self.delete_manifest(target, digest).await.map(|()| true)
    }

    fn is_prunable_referrer(&self, view: &View, target: &RepositoryName, digest: &Digest) -> Result<bool, Failure> {
        let Some(row) = view.manifest(target, digest)?.filter(|row| row.subject.is_some()) else { return Ok(false) };
        let scope = Scope::of_job(view, &self.job)?;
        Ok(scope.manifests != Manifests::Kept
            && scope.owns_manifest(view, target, digest, &row)?
            && view.tags_of(target, digest, 1)?.is_empty()
            && view.parents(target, digest, 1)?.is_empty())
    }
}

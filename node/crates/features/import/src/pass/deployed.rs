//! Finds the images that an import must copy and keep because they are deployed, although no selected tag names them.

use std::collections::{BTreeSet, HashSet};

use boxed::boxed;
use domain::{Digest, Reference, RepositoryName};
use runtime::pipeline;

use super::{Mode, Pass};
use crate::failure::Failure;
use crate::source::SourceKind;
use crate::tally::ProblemKind;

/// One item stands for all repositories, so that `import finish --waive` can name it.
const UNKNOWN_ITEM: &str = "deployed-images";
const UNKNOWN_REASON: &str = "the source does not say which images are deployed, so those without a tag may be missing \
     here; upgrade it, or report your clusters to this registry";
const FILTERED: &str = "whether --tags leaves out deployed images, because the source names those only after a login";

impl Pass {
    /// The deployed images to copy besides the selected tags. `tags` are all tags of the source, sorted.
    pub(super) async fn list_deployed(
        &self,
        source: &RepositoryName,
        target: &RepositoryName,
        tags: &[String],
    ) -> Result<HashSet<Reference>, Failure> {
        let options = &self.job.settings.options;
        let mut found = HashSet::new();
        if options.restore || (self.source.kind() != SourceKind::Registry && options.tags.is_empty()) {
            return Ok(found);
        }
        // A site with a filter takes a part of the images on purpose.
        if options.tags.is_empty() || !options.follow {
            let deployed = self.retry(&|| self.source.deployed(source)).await?;
            match (&deployed, self.mode) {
                (Some(listed), Mode::Verify) if listed.is_untagged_only && !options.tags.is_empty() => {
                    self.tally.lock().note(FILTERED);
                }
                (Some(_), _) => {}
                (None, Mode::Verify) => {
                    self.tally.lock().report(ProblemKind::Unchecked, UNKNOWN_ITEM, "", UNKNOWN_REASON);
                }
                (None, _) => self.tally.lock().note(UNKNOWN_REASON),
            }
            let deployed = deployed.unwrap_or_default().manifests;
            let unlisted = deployed.into_iter().filter(|(_, is_tagged)| !is_tagged || !options.tags.is_empty());
            found.extend(unlisted.map(|(digest, _)| Reference::Digest(digest)));
        }
        let name = target.clone();
        let mut untagged = Vec::new();
        for reference in self.services.scan(move |view| view.deployed_references(&name)).await? {
            match &reference {
                Reference::Tag(tag) => {
                    let is_listed = tags.binary_search_by(|name| name.as_str().cmp(tag.as_str())).is_ok();
                    found.extend((is_listed && !options.no_tags).then_some(reference));
                }
                Reference::Digest(digest) if self.view()?.tags_of(target, digest, 1)?.is_empty() => {
                    untagged.push(*digest)
                }
                Reference::Digest(_) => {}
            }
        }
        found.extend(self.without_missing(source, untagged).await?.into_iter().map(Reference::Digest));
        Ok(found)
    }

    /// The manifests among `removed` that are deployed, here or at the source.
    pub(super) async fn select_deployed(
        &self,
        source: &RepositoryName,
        target: &RepositoryName,
        removed: &BTreeSet<Digest>,
    ) -> Result<Vec<Digest>, Failure> {
        let name = target.clone();
        let mut deployed = self.services.scan(move |view| view.deployed_manifests(&name)).await?;
        let options = &self.job.settings.options;
        let takes_all_tags = options.tags.is_empty() && !options.no_tags;
        let listed = self.retry(&|| self.source.deployed(source)).await?;
        match listed.filter(|listed| takes_all_tags || !listed.is_untagged_only) {
            Some(listed) => deployed.extend(listed.manifests.into_iter().map(|(digest, _)| digest)),
            // Any manifest that the source still serves may be deployed there.
            None => deployed.extend(self.without_missing(source, Vec::from_iter(removed.clone())).await?),
        }
        Ok(deployed.intersection(removed).copied().collect())
    }

    /// Leaves out the manifests that the source says it lacks.
    async fn without_missing(&self, source: &RepositoryName, digests: Vec<Digest>) -> Result<Vec<Digest>, Failure> {
        let mut served = Vec::new();
        for group in digests.chunks(self.concurrent_listings()) {
            let mut checks = Vec::new();
            for &digest in group {
                checks.push(self.is_missing_at_source(source, digest));
            }
            let are_missing = pipeline::try_run_all(checks).await?;
            served
                .extend(group.iter().zip(are_missing).filter(|(_, is_missing)| !is_missing).map(|(digest, _)| *digest));
        }
        Ok(served)
    }

    /// True only if the source says so.
    #[boxed]
    pub(super) async fn is_missing_at_source(&self, source: &RepositoryName, digest: Digest) -> Result<bool, Failure> {
        let reference = Reference::Digest(digest);
        match self.retry(&|| Box::pin(self.fetch_document(source, &reference))).await {
            Err(Failure::Missing(_)) => Ok(true),
            Err(failure) if !failure.is_confined_to_image() => Err(failure),
            _ => Ok(false),
        }
    }
}

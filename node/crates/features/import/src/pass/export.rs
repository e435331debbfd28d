//! What follows from the provenance of a Longshore export: its age, its scope, and which gaps are no loss.

use std::collections::HashSet;

use archive::provenance::Provenance;
use domain::{Digest, Reference, RepositoryName};
use state::access::covers;
use state::level::MIGRATED_INCARNATION;
use state::rows::{Policy, RestorePoint};

use super::Pass;
use super::document::Document;
use super::listing::Repository;
use crate::failure::Failure;
use crate::job::Job;
use crate::settings::Replay;
use crate::source::ENTRIES_MAX;

/// The export's incarnation and revision, if it has changes that the backup lacks.
fn position_after(export: &Provenance, backup: RestorePoint) -> Option<(u32, u64)> {
    let incarnation = export.incarnation.unwrap_or(backup.incarnation);
    // A cluster's first incarnation is 1 or 2.
    let position = |incarnation: u32, revision| (incarnation.max(MIGRATED_INCARNATION), revision);
    Some(position(incarnation, export.revision))
        .filter(|export| incarnation != backup.successor && *export > position(backup.incarnation, backup.revision.0))
}

impl Pass {
    /// Describes the export of a restore, if it is newer than the backup. Fails unless it is of this cluster.
    pub(crate) fn replay(&self) -> Result<Option<Replay>, Failure> {
        if !self.job.settings.options.restore {
            return Ok(None);
        }
        let refuse = |reason: &str| Err(Failure::Permanent(format!("--restore: {reason}")));
        let view = self.view()?;
        let Some((export, meta)) = self.source.provenance().zip(view.meta()?) else {
            return refuse("the source is not an export; name what `cluster-cli export` wrote");
        };
        if export.cluster.as_ref().is_some_and(|cluster| *cluster != meta.cluster.to_string()) {
            return refuse("the export is of another cluster; restore that cluster's backup first, or omit --restore");
        }
        let names = &self.job.row.names;
        Ok(view.restore_point()?.and_then(|backup| position_after(export, backup)).map(|position| Replay {
            position,
            prefix: export.prefix.clone().unwrap_or_default(),
            include: names.include.clone(),
            exclude: names.exclude.clone(),
        }))
    }

    /// The exports that restores have loaded and that are newer than this one, each with the name of its job.
    pub(crate) fn newer_replays(&self) -> Result<Vec<(String, Replay)>, Failure> {
        let Some(own) = self.replay()? else { return Ok(Vec::new()) };
        let mut newer = Vec::new();
        for row in self.view()?.imports()? {
            let Job { row, settings, .. } = Job::decode(row)?;
            let replays = settings.replays.into_iter().filter(|replay| replay.position > own.position);
            newer.extend(replays.map(|replay| (row.name.clone(), replay)));
        }
        Ok(newer)
    }

    /// True if a newer export decides the repository's tags, so that this one only supplies blobs.
    pub(super) fn is_overtaken(&self, repository: &RepositoryName) -> bool {
        self.newer.get().into_iter().flatten().any(|replay| replay.covers(repository))
    }

    /// True if the source would list the repository if it had it.
    pub(super) fn is_in_scope(&self, source: &RepositoryName) -> bool {
        let prefix = self.source.provenance().and_then(|export| export.prefix.as_ref());
        prefix.is_some_and(|prefix| covers(prefix, source.as_str()))
    }

    /// True for an exported cache that is a cache here too, or will be. It fetches its own content.
    pub(super) fn is_cache(&self, source: &RepositoryName, target: &RepositoryName) -> Result<bool, Failure> {
        let Some(export) = self.source.provenance() else { return Ok(false) };
        let is_cached_here = self.view()?.upstream_of(target)?.is_some();
        if export.cluster.is_none() {
            // Earlier releases did not mark their caches.
            return Ok(is_cached_here);
        }
        let was_cached = Policy::prefixes(source.as_str()).any(|prefix| export.caches.contains(prefix));
        Ok(was_cached && (is_cached_here || self.job.settings.options.restore))
    }

    /// True in a restore for a manifest that is blocked here, and that the export lacks only because it was blocked.
    pub(super) fn is_kept_by_block(&self, repository: &RepositoryName, digest: Digest) -> Result<bool, Failure> {
        let blocked = self.source.provenance().and_then(|export| export.blocked.get(repository.as_str()));
        Ok(self.job.settings.options.restore
            && blocked.is_some_and(|blocked| blocked.contains(&digest))
            && self.view()?.block_within(repository, digest)?.is_some())
    }

    /// The manifests that were blocked at the time of the export, and are not blocked here.
    pub(crate) fn lost_blocks(&self) -> Result<Vec<String>, Failure> {
        let view = self.view()?;
        let mut lost = Vec::new();
        for (name, digests) in self.source.provenance().iter().flat_map(|export| &export.blocked) {
            let Ok(repository) = RepositoryName::parse(name) else { continue };
            for digest in digests {
                if view.block_within(&repository, *digest)?.is_none() {
                    lost.push(format!("{repository}@{digest}"));
                }
            }
        }
        Ok(lost)
    }

    pub(super) fn is_unfetched(&self, repository: &Repository, digest: &Digest) -> bool {
        let unfetched = self.source.provenance().and_then(|export| export.unfetched.get(repository.source.as_str()));
        unfetched.is_some_and(|unfetched| unfetched.contains(digest))
    }

    /// True for a partly cached image that the repository's policy would refuse.
    pub(super) async fn should_skip_partial(
        &self,
        repository: &Repository,
        image: &Reference,
    ) -> Result<bool, Failure> {
        let Repository { source, target, .. } = repository;
        let has_gaps = self.source.provenance().is_some_and(|export| export.unfetched.contains_key(source.as_str()));
        if !has_gaps || self.job.settings.options.restore || self.view()?.policy(target)?.1.sparse {
            return Ok(false);
        }
        let mut seen = HashSet::new();
        let mut pending = vec![image.clone()];
        while let Some(reference) = pending.pop().filter(|_| seen.len() < ENTRIES_MAX) {
            let Document { blobs, manifests, .. } = Document::fetch(&*self.source, source, &reference).await?;
            let mut parts = blobs.iter().chain(&manifests).filter(|child| !child.is_external);
            if parts.any(|child| self.is_unfetched(repository, &child.digest)) {
                return Ok(true);
            }
            let children = manifests.iter().map(|child| child.digest);
            pending.extend(children.filter(|child| seen.insert(*child)).map(Reference::Digest));
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use domain::Revision;

    use super::*;

    #[test]
    fn export_is_newer_only_between_the_backup_and_the_restore() {
        for (backup, incarnation, revision, expected) in [
            (0, Some(1), 100, false),
            (0, Some(1), 101, true),
            (0, Some(50), 20, true),
            (50, None, 101, true),
            (50, Some(1), 500, false),
            (50, Some(90), 500, false),
        ] {
            let export = Provenance { incarnation, revision, ..Provenance::default() };
            let backup = RestorePoint { incarnation: backup, revision: Revision(100), successor: 90 };
            assert_eq!(position_after(&export, backup).is_some(), expected, "{export:?} {backup:?}");
        }
    }
}

//! The part of a restore that walks this registry: it stores the blobs that have no replica, and names the images for
//! which no export has them.

use std::collections::HashSet;

use boxed::boxed;
use domain::{Digest, Reference, RepositoryName};
use futures_util::{StreamExt as _, stream};
use registry::ingest;
use runtime::pipeline;
use state::command::{Command, TrashChange};
use state::rows::TrashAction;
use state::{View, view};

use super::listing::Repository;
use super::{Mode, Pass, Step};
use crate::failure::Failure;
use crate::source::ENTRIES_MAX;

/// The blobs of one image that wait for the job's transfers.
const BLOBS_MAX: usize = 8;

fn next_repository(view: &View, prefix: &str, last: Option<&str>) -> Result<Option<RepositoryName>, view::Error> {
    Ok([view.next_repository_under(prefix, last)?, view.next_trash_under(prefix, last)?].into_iter().flatten().min())
}

/// Blobs of unfinished pushes and deleted images, which no export has.
fn lost_unused_blobs(view: &View, name: &RepositoryName) -> Result<Vec<Digest>, view::Error> {
    let mut lost = Vec::new();
    for (digest, entry) in view.blob_entries(name, None, ENTRIES_MAX)? {
        if entry.present && entry.references == 0 && view.holders(&digest)?.is_empty() {
            lost.push(digest);
        }
    }
    Ok(lost)
}

impl Pass {
    /// Only a backup that is newer than the export proves that the images in its trash were not purged.
    pub(super) async fn refill(&self, is_backup_newer: bool) -> Result<(), Failure> {
        let prefix = self.source.provenance().and_then(|export| export.prefix.as_deref()).unwrap_or_default();
        if is_backup_newer {
            let counts = &mut self.tally.lock().counts;
            (counts.repositories, counts.images, counts.images_done) = (0, 0, 0);
            counts.repositories_done = 0;
            counts.is_listed = true;
        }
        let mut last = None;
        loop {
            let mut group = Vec::new();
            while group.len() < self.concurrent_listings()
                && let Some(name) = next_repository(&self.view()?, prefix, last.as_deref())?
            {
                last = Some(name.to_string());
                if self.job.row.names.selects(name.as_str()) {
                    group.push(Repository { source: name.clone(), target: name, attachments: Default::default() });
                }
            }
            if group.is_empty() {
                return Ok(());
            }
            // A repository's leftovers can share blobs with the images of another.
            let mut refills = Vec::new();
            let mut cleanups = Vec::new();
            for repository in &group {
                refills.push(self.refill_images(repository, is_backup_newer));
                cleanups.push(self.drop_leftovers(repository, is_backup_newer));
            }
            pipeline::try_run_all(refills).await?;
            pipeline::try_run_all(cleanups).await?;
        }
    }

    #[boxed]
    async fn refill_images(&self, repository: &Repository, should_count: bool) -> Result<(), Failure> {
        let name = repository.target.clone();
        let digests = self.services.scan(move |view| view.manifests(&name, None, ENTRIES_MAX)).await?;
        if should_count {
            let counts = &mut self.tally.lock().counts;
            counts.repositories += 1;
            counts.images += digests.len() as u64;
        }
        let steps = stream::iter(digests).map(|digest| self.refill_image(repository, digest));
        let mut steps = steps.buffer_unordered(self.job.settings.options.concurrency());
        while steps.next().await.transpose()?.is_some() {
            self.tally.lock().counts.images_done += u64::from(should_count);
        }
        self.tally.lock().counts.repositories_done += u64::from(should_count);
        Ok(())
    }

    fn refill_image<'a>(&'a self, repository: &'a Repository, digest: Digest) -> Step<'a, ()> {
        Box::pin(async move {
            tokio::task::coop::consume_budget().await;
            let name = &repository.target;
            let mut blobs = Vec::new();
            for child in self.view()?.children(name, &digest)? {
                blobs.extend(
                    self.view()?.blob_entry(name, &child.digest)?.filter(|entry| entry.present).map(|_| child.digest),
                );
            }
            let result = match self.refill_blobs(repository, &blobs).await {
                Ok(Some(lost)) => self.explain_loss(name, digest, lost)?.map_or(Ok(()), Err),
                other => other.map(drop),
            };
            let tag = self.view()?.tags_of(name, &digest, 1)?.pop();
            self.park(name.as_str(), &tag.map_or(Reference::Digest(digest), Reference::Tag).to_string(), result)
                .map(drop)
        })
    }

    /// `None` if the loss of a manifest's blob is not to be reported.
    fn explain_loss(&self, name: &RepositoryName, digest: Digest, lost: Digest) -> Result<Option<Failure>, Failure> {
        let view = self.view()?;
        if view.upstream_of(name)?.is_some() {
            // A cache fetches it again.
            return Ok(None);
        }
        if view.block_within(name, digest)?.is_none() {
            return Ok(Some(Failure::Permanent(format!(
                "no region and no export has blob {lost}; add the --base that has it, push the image again, or delete \
                 it"
            ))));
        }
        if self.mode == Mode::Verify {
            self.tally.lock().note("the layers of blocked images that no export has");
            return Ok(None);
        }
        Ok(Some(Failure::Skipped(format!(
            "it is blocked, and the export left out its layers; before `import finish`, delete it with `cluster-cli \
             image delete {name}@{digest} --force`, which keeps the block"
        ))))
    }

    /// Returns a blob that stays lost.
    async fn refill_blobs(&self, repository: &Repository, blobs: &[Digest]) -> Result<Option<Digest>, Failure> {
        let mut lost = None;
        for group in blobs.chunks(BLOBS_MAX) {
            let mut steps = Vec::new();
            for &blob in group {
                steps.push(self.refill_with_retries(repository, blob));
            }
            lost = pipeline::try_run_all(steps).await?.into_iter().fold(lost, Option::or);
        }
        Ok(lost)
    }

    #[boxed]
    async fn refill_with_retries(&self, repository: &Repository, blob: Digest) -> Result<Option<Digest>, Failure> {
        let is_stored = self.retry(&|| Box::pin(self.refill_blob(repository, blob))).await?;
        Ok((!is_stored).then_some(blob))
    }

    /// Forgets deleted content whose bytes are gone. It could not be restored, and would be reported as lost.
    #[boxed]
    async fn drop_leftovers(&self, repository: &Repository, is_backup_newer: bool) -> Result<(), Failure> {
        if self.mode != Mode::Copy {
            return Ok(());
        }
        let name = &repository.target;
        let lost = self.find_lost_trash(repository, is_backup_newer).await;
        let lost = self.park(name.as_str(), "", lost)?.unwrap_or_default();
        // Until `import finish`, the operator can still add a base or rejoin a region that has the bytes.
        if !self.job.is_finishing() {
            return Ok(());
        }
        let mut purges = Vec::new();
        for reference in lost.into_iter().map(Reference::Digest) {
            let purge =
                TrashChange::Image { action: TrashAction::Purge, repository: name.clone(), reference, since: None };
            purges.push(self.forget(Command::Trash(purge)));
        }
        pipeline::try_run_all(purges).await?;
        let scanned = name.clone();
        let mut deletions = Vec::new();
        for digest in self.services.scan(move |view| lost_unused_blobs(view, &scanned)).await? {
            deletions.push(self.forget(Command::DeleteBlobEntry { repository: name.clone(), digest }));
        }
        pipeline::try_run_all(deletions).await?;
        if !is_backup_newer && self.view()?.manifests(name, None, 1)?.is_empty() {
            let removal =
                TrashChange::Repository { action: TrashAction::Delete, repository: name.clone(), since: None };
            self.forget(Command::Trash(removal)).await?;
        }
        Ok(())
    }

    async fn find_lost_trash(&self, repository: &Repository, refills: bool) -> Result<HashSet<Digest>, Failure> {
        let name = repository.target.clone();
        let mut lost = HashSet::new();
        let mut indexes = Vec::new();
        let deleted = self.services.scan(move |view| view.manifests_in_trash(&name, ENTRIES_MAX)).await?;
        if refills {
            let steps = stream::iter(deleted.clone()).map(|digest| self.refill_deleted(repository, digest));
            let mut steps = steps.buffer_unordered(self.job.settings.options.concurrency());
            while steps.next().await.transpose()?.is_some() {}
        }
        for digest in deleted {
            tokio::task::coop::consume_budget().await;
            let (blobs, children) = self.view()?.parts_in_trash(&repository.target, &digest)?;
            for blob in &blobs {
                lost.extend(self.view()?.holders(blob)?.is_empty().then_some(digest));
            }
            indexes.extend(children.into_iter().map(|child| (digest, child)));
        }
        loop {
            let parents: Vec<_> = indexes.extract_if(.., |(_, child)| lost.contains(child)).collect();
            if parents.is_empty() {
                return Ok(lost);
            }
            lost.extend(parents.into_iter().map(|(index, _)| index));
        }
    }

    fn refill_deleted<'a>(&'a self, repository: &'a Repository, digest: Digest) -> Step<'a, ()> {
        Box::pin(async move {
            tokio::task::coop::consume_budget().await;
            let (blobs, _) = self.view()?.parts_in_trash(&repository.target, &digest)?;
            self.refill_blobs(repository, &blobs).await.map(drop)
        })
    }

    async fn forget(&self, command: Command) -> Result<(), Failure> {
        let _slot = self.deletion_slots.acquire().await;
        let result = Box::pin(self.services.writes.propose(self.origin(None), command)).await;
        match result.map_err(|error| Failure::from(ingest::Error::from(error))) {
            // A client or garbage collection was faster.
            Err(failure) if failure.is_confined_to_image() => Ok(()),
            other => other.map(drop),
        }
    }
}

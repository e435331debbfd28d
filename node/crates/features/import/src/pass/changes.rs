//! Applies the changes that the source's feed has named, instead of walking the whole source.

use std::sync::{Arc, OnceLock};

use domain::{Digest, Reference, RepositoryName, Tag};
use state::view::tag_subject;
use tokio::task::JoinSet;

use super::document::Document;
use super::listing::{Entry, Repository};
use super::{Pass, Step, image};
use crate::backlog::{Change, Item, SharedBacklog};
use crate::failure::Failure;

impl Pass {
    /// Starts changes as they arrive, so that a large image delays no other. Ends when none is left, or when a full
    /// pass is needed. A permanent failure means that too many tags would be pruned.
    pub(crate) fn apply_changes(self: Arc<Self>, backlog: SharedBacklog) -> Step<'static, ()> {
        Box::pin(async move {
            let mut updates = backlog.subscribe();
            let mut running = JoinSet::new();
            loop {
                let mut started = Vec::new();
                backlog.send_if_modified(|backlog| {
                    started = backlog.start(self.job.settings.options.concurrency());
                    false
                });
                for change in started {
                    running.spawn(self.clone().apply_change(change));
                }
                if running.is_empty() || backlog.borrow().needs_pass() {
                    return Ok(());
                }
                tokio::select! {
                    Some(ended) = running.join_next() => {
                        let (change, items) = ended.map_err(|error| Failure::Outage(error.to_string()))??;
                        let has_failures = self.tally.lock().counts.failed > 0;
                        backlog.send_modify(|backlog| backlog.finish(&change, items, has_failures));
                    }
                    _ = updates.changed() => {}
                }
            }
        })
    }

    /// Returns the change with the items that it leads to.
    fn apply_change(self: Arc<Self>, change: Change) -> Step<'static, (Change, Vec<Item>)> {
        Box::pin(async move {
            let source = change.repository.clone();
            let Some(target) = self.target_of(&source).await? else { return Ok((change, Vec::new())) };
            let repository = Repository { source, target, attachments: Default::default() };
            let mut items = Vec::new();
            match &change.item {
                Item::Repository => items = self.list_items(&repository).await?,
                Item::Tag(tag) => self.copy_tag(repository, tag).await?,
                Item::Attachment(tag) if self.has_manifest(&repository, tag_subject(tag))? => {
                    self.copy_entry(&repository, Reference::Tag(tag.clone()), OnceLock::new()).await?;
                }
                Item::Pushed(digest) if !self.has_manifest(&repository, Some(*digest))? => {
                    self.copy_referrer(&repository, *digest).await?;
                }
                Item::Deleted(digest) => {
                    let is_pruned = self.prune_referrer(&repository, *digest).await?;
                    items.extend(is_pruned.then_some(Item::Prune));
                }
                Item::Prune => Box::pin(self.prune_repository(&repository)).await?,
                Item::Attachment(_) | Item::Pushed(_) => {}
            }
            Ok((change, items))
        })
    }

    /// `None` if a full pass would prefer another repository that maps to the same name.
    async fn target_of(&self, source: &RepositoryName) -> Result<Option<RepositoryName>, Failure> {
        let names = &self.job.row.names;
        let Some(target) = names.to_local(source.as_str()) else { return Ok(None) };
        let mut preferred = names.sources(&target);
        preferred.truncate(preferred.iter().position(|other| other == source).unwrap_or(0));
        preferred.retain(|other| self.job.selects(other));
        for other in preferred {
            match self.list_tags(&other).await {
                Ok(tags) if !tags.is_empty() => return Ok(None),
                Err(failure) if !failure.is_confined_to_image() => return Err(failure),
                _ => {}
            }
        }
        Ok(Some(target))
    }

    fn has_manifest(&self, repository: &Repository, digest: Option<Digest>) -> Result<bool, Failure> {
        let Some(digest) = digest else { return Ok(false) };
        Ok(self.view()?.manifest(&repository.target, &digest)?.is_some())
    }

    async fn list_items(&self, repository: &Repository) -> Result<Vec<Item>, Failure> {
        let listed = self.list_tags(&repository.source).await;
        let mut tags = self.park(repository.target.as_str(), "", listed)?.unwrap_or_default();
        tags.retain(|tag| self.job.settings.options.selects_tag(tag));
        Ok(tags.iter().filter_map(|tag| Tag::parse(tag).ok()).map(Item::Tag).collect())
    }

    pub(super) async fn copy_tag(&self, mut repository: Repository, tag: &Tag) -> Result<(), Failure> {
        // The image may have been signed before it got a tag that the filter selects, or that a gate guards.
        let is_gated = !self.view()?.gates_of(&repository.target)?.is_empty();
        if is_gated || !self.job.settings.options.tags.is_empty() {
            let listed = self.list_attachments(&repository).await;
            repository.attachments = self.park(repository.target.as_str(), "", listed)?.unwrap_or_default();
        }
        self.copy_entry(&repository, Reference::Tag(tag.clone()), OnceLock::new()).await
    }

    /// Copies a manifest if its subject is here. An image that arrives later brings its referrers along.
    async fn copy_referrer(&self, repository: &Repository, digest: Digest) -> Result<(), Failure> {
        let reference = Reference::Digest(digest);
        let fetched = match self.retry(&|| Box::pin(self.fetch_document(&repository.source, &reference))).await {
            Err(Failure::Missing(_)) => return Ok(()),
            fetched => self.park(repository.target.as_str(), &reference.to_string(), fetched)?,
        };
        match fetched {
            Some(document) if self.has_manifest(repository, document.subject)? => {
                self.copy_entry(repository, reference, OnceLock::from(document)).await
            }
            _ => Ok(()),
        }
    }

    /// `first` has the entry's manifest, if it was fetched already.
    async fn copy_entry(
        &self,
        repository: &Repository,
        reference: Reference,
        first: OnceLock<Document>,
    ) -> Result<(), Failure> {
        let target = repository.target.as_str();
        let name = reference.to_string();
        self.tally.lock().withdraw(target, &name);
        self.tally.lock().counts.images += 1;
        let entry = Entry::new(reference);
        let has_changed = match self.retry(&|| Box::pin(image::visit(self, repository, &entry, &first, None))).await {
            // A later event reports its deletion.
            Err(Failure::Unavailable(_)) => false,
            result => self.park(target, &name, result)?.unwrap_or(false),
        };
        let mut tally = self.tally.lock();
        tally.images_visited += 1;
        tally.counts.images_done += 1;
        tally.counts.images_copied += u64::from(has_changed);
        Ok(())
    }
}

//! Tracks when manifests are used, and evicts those that the leader selects.
//!
//! The leader decides how much must go. `apply` keeps every candidate that has been used or referenced since then.

use domain::{Digest, RepositoryName, Tag};

use crate::access::covers;
use crate::apply::ApplyContext;
use crate::apply::attached_tags::attached_image;
use crate::command::Eviction;
use crate::level::SAFETY_LEVEL;
use crate::rows::{Deletion, DeletionRules, Manifest, RemovedItem, TagGlobs};
use crate::table::Error;
use crate::table::blocks::is_evidence;
use crate::table::identity::named;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::remote::{LastUse, ReadRemotes as _, last_use_key};
use crate::table::space::{self, Space};
use crate::table::trash::repositories_with_image_job;
use crate::table::undo::is_held;

/// The images that a signature or another artifact is attached to, by its subject or by its tags.
pub(crate) fn subjects(
    state: &impl ReadState,
    repository: &RepositoryName,
    (digest, row): (&Digest, &Manifest),
    tags: &[Tag],
) -> Result<Vec<Digest>, Error> {
    let mut subjects = Vec::from_iter(row.subject);
    for tag in tags {
        subjects.extend(attached_image(state, repository, tag, digest)?);
    }
    subjects.retain(|subject| subject != digest);
    Ok(subjects)
}

/// True if one of the tags is immutable or matches a retention policy's `matching` globs.
pub(crate) fn is_pinned(rules: &DeletionRules, tags: &[Tag]) -> bool {
    tags.iter().any(|tag| rules.is_pinned(tag.as_str()))
}

/// The repository's rules, without `matching` globs from above a cache, which would make its size limit ineffective.
pub(crate) fn pinning_rules(state: &impl ReadState, repository: &RepositoryName) -> Result<DeletionRules, Error> {
    let mut rules = state.deletion_rules(repository.as_str())?;
    if !state.counts_for_size_limit(&rules.retention_prefix, repository)? {
        rules.matching = TagGlobs::default();
    }
    Ok(rules)
}

impl ApplyContext<'_> {
    /// Records a pull, push or restore, if an eviction rule covers the repository.
    pub(in crate::apply) fn record_use(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        if self.state.eviction_rules_of(repository)?.is_empty() || !self.graph(repository).is_live(digest)? {
            return Ok(());
        }
        let newest = self.state.newest_use()?;
        // Keep the order of the log, even if the proposers' clocks differ.
        let at_ms = newest.at_ms.max(self.proposal.wall_ms);
        let row = LastUse { number: newest.number + 1, since_ms: self.now_ms(), at_ms };
        self.state.put(last_use_key(repository, digest), &row)?;
        self.state.put(space::root(Space::NewestUse), &row)
    }

    /// The number of changed rows at which to stop. The other half of the limit is for the last image.
    pub(super) fn removal_budget(&self) -> u64 {
        self.state.changes() + self.rules.command_rows_max as u64 / 2
    }

    pub(super) fn evict(&mut self, eviction: &Eviction) -> Result<(), Error> {
        let Eviction { repository, rule, last_use, manifests, blobs } = eviction;
        if !self.state.eviction_rules_of(repository)?.contains(rule)
            || self.state.retention_suspended_by(repository)?.is_some()
            || repositories_with_image_job(self.state)?.iter().any(|name| covers(&rule.prefix, name.as_str()))
        {
            return Ok(());
        }
        let cache = self.state.active_cache_of(repository.as_str())?;
        let (changes_max, mut removed, mut count, mut bytes) = (self.removal_budget(), Vec::new(), 0, 0);
        for digest in manifests.iter().take(self.rules.command_rows_max) {
            if self.state.changes() >= changes_max || !self.is_evictable(repository, digest, *last_use)? {
                continue;
            }
            let children = self.state.body(repository, digest)?.map(|row| row.children).unwrap_or_default();
            let mut deletion = self.automatic_deletion(repository, digest)?;
            if self.meta.format_level < SAFETY_LEVEL {
                deletion.period_ms = 0;
            }
            bytes += self.erase_manifest(repository, digest, &deletion, &mut removed)?;
            count += 1;
            // Outside a cache, a running push may rely on these layers, so they wait for garbage collection.
            for (child, _) in children.iter().filter(|_| cache.is_some()) {
                bytes += self.erase_idle_blob(repository, child, &mut removed)?;
            }
        }
        if let Some((prefix, mut cache)) = cache {
            for digest in blobs.iter().take(self.rules.command_rows_max) {
                if self.state.changes() < changes_max {
                    bytes += self.erase_idle_blob(repository, digest, &mut removed)?;
                }
            }
            self.erase_empty_repository(repository)?;
            cache.evicted_manifests += count;
            cache.evicted_bytes += bytes;
            self.state.put(named(Space::Caches, &prefix), &cache)?;
        }
        self.record_removals(removed)
    }

    fn is_evictable(&self, repository: &RepositoryName, digest: &Digest, last_use: u64) -> Result<bool, Error> {
        let Some(row) = self.state.manifest(repository, digest)? else { return Ok(false) };
        let (graph, tags) = (self.graph(repository), self.state.tags_of(repository, digest)?);
        for subject in subjects(self.state, repository, (digest, &row), &tags)? {
            if graph.is_live(&subject)? {
                return Ok(false);
            }
        }
        Ok(self.state.last_use(repository, digest)?.is_none_or(|used| used.number <= last_use)
            && !is_held(self.state, repository, digest)?
            && !is_evidence(self.state, repository, digest)?
            && self.deployments(repository)?.of_manifest(digest)?.is_empty()
            && graph.live_parents(digest, 1)?.is_empty()
            && !is_pinned(&pinning_rules(self.state, repository)?, &tags))
    }

    /// Deletes a manifest and its tags. Returns the manifest's size.
    pub(in crate::apply) fn erase_manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        deletion: &Deletion,
        removed: &mut Vec<RemovedItem>,
    ) -> Result<u64, Error> {
        let Some(row) = self.state.manifest(repository, digest)? else { return Ok(0) };
        for tag in self.state.tags_of(repository, digest)? {
            let Some(before) = self.state.tag(repository, &tag)? else { continue };
            self.discard_tag(repository, &tag, &before, deletion)?;
            removed.push(RemovedItem::Tag(repository.clone(), tag, *digest));
        }
        self.discard_manifest(repository, (digest, &row), None, deletion)?;
        removed.push(RemovedItem::Manifest(repository.clone(), *digest));
        Ok(row.size)
    }

    /// Deletes an unreferenced entry, and with the last entry the blob, without a grace period. Returns the freed
    /// bytes.
    pub(super) fn erase_idle_blob(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        removed: &mut Vec<RemovedItem>,
    ) -> Result<u64, Error> {
        let Some(entry) = self.state.blob_entry(repository, digest)?.filter(|entry| entry.references == 0) else {
            return Ok(0);
        };
        self.write_blob_entry(repository, digest, Some(&entry), None)?;
        removed.push(RemovedItem::BlobEntry(repository.clone(), *digest));
        let Some(blob) = self.state.blob(digest)?.filter(|blob| blob.references == 0) else { return Ok(0) };
        self.condemn(digest, &blob)?;
        removed.push(RemovedItem::Blob(*digest, blob.size));
        Ok(blob.size)
    }

    pub(super) fn erase_empty_repository(&mut self, repository: &RepositoryName) -> Result<(), Error> {
        self.remove_repository_if_empty(repository)?;
        // This also deletes the pull statistics of a repository that is gone.
        self.change_trash_usage(repository, |_| {})
    }
}

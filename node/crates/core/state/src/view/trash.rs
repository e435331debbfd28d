//! Reads the trash, its periods and its jobs.

use std::collections::BTreeSet;

use domain::{Digest, MemberId, Reference, RepositoryName, Revision, StorageKind, Tag};
use kv::database::Snapshot;

use super::{Error, View};
use crate::apply::attached_tags::companion_subject;
use crate::apply::deployments::Deployments;
use crate::apply::graph::Graph;
use crate::apply::trash::restore::RestorePlan;
use crate::apply::trash::selection::is_separate_attachment;
use crate::apply::trash::{KeepReason, expired_items, jobs, keep_reason};
use crate::level::{DEFAULT_TRASH_MS, Rules, SAFE_DEFAULTS_LEVEL, rules};
use crate::outcome::Refusal;
use crate::rows::{Deletion, TagSample, TrashAction, TrashReport, TrashUsage};
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, decode_entries};
use crate::table::space::{KeyBuilder, Space};
use crate::table::trash::{self, CountRow, Index, Item, PeriodRow, TrashJob};

/// The work after which the size of a listed image is no longer counted.
const IMAGE_COST_MAX: usize = 8_192;
/// The most tags and manifests whose restore or purge is planned in memory for a preview.
const PLANNED_ITEMS_MAX: u64 = if cfg!(test) { 1_100 } else { 100_000 };
const PAGE_ROWS: usize = 1_000;
/// A purge that frees less than this is no help to a full disk.
const USEFUL_PURGE_BYTES: u64 = 64 * 1024;

/// A trashed image with its trashed parts, or a trashed tag of a live image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrashedImage {
    pub digest: Digest,
    pub deletion: Deletion,
    /// 0 for a tag of a live image.
    pub manifests: u64,
    pub tags: TagSample,
    pub bytes: u64,
}

/// One step of a scan over a repository's trash.
pub struct TrashScanStep {
    /// `None` if the entry is listed as part of another image.
    pub image: Option<TrashedImage>,
    /// Where the next step continues.
    pub position: Vec<u8>,
    /// Approximately the number of rows that were read.
    pub cost: usize,
}

impl View {
    fn graph<'a>(&'a self, repository: &'a RepositoryName) -> Graph<'a, Snapshot> {
        Graph { state: &self.rows, repository }
    }

    /// Why a trashed image or its tags do not expire. Without a digest, whether the trash has any deployed image.
    pub fn keep_reason(
        &self,
        repository: &RepositoryName,
        digest: Option<&Digest>,
    ) -> Result<Option<KeepReason>, Error> {
        if self.meta()?.is_none_or(|meta| meta.format_level < SAFE_DEFAULTS_LEVEL) {
            return Ok(None);
        }
        if let Some(digest) = digest {
            return Ok(keep_reason(&self.rows, repository, digest)?);
        }
        let deployments = Deployments::of(&self.rows, repository)?;
        for reference in deployments.references()? {
            if deployments.is_trashed(&reference)? {
                return Ok(Some(KeepReason::Deployed));
            }
        }
        Ok(None)
    }

    fn trash_rules(&self) -> Result<&'static Rules, Error> {
        let active = self.meta()?.map_or(1, |meta| meta.format_level);
        Ok(rules(active).ok_or(crate::table::Error::UnsupportedLevel { active })?)
    }

    /// The operators' trash period of a repository or prefix, and its source. `None` if they chose none.
    pub fn trash_period(&self, name: &str) -> Result<(String, Option<u64>), Error> {
        let nearest = self.rows.nearest(name, trash::period_key)?;
        Ok(nearest.map(|(prefix, PeriodRow(period_ms))| (prefix, Some(period_ms))).unwrap_or_default())
    }

    /// The period that applies where no policy sets one, except in caches. 0 until an upgrade has finished.
    pub fn default_trash_ms(&self) -> Result<u64, Error> {
        Ok(if self.rows.is_level_active(SAFE_DEFAULTS_LEVEL)? { DEFAULT_TRASH_MS } else { 0 })
    }

    /// False until an upgrade has finished.
    pub fn can_purge_permanent_deletions(&self) -> Result<bool, Error> {
        Ok(self.rows.is_level_active(SAFE_DEFAULTS_LEVEL)?)
    }

    /// True if the default period applies to a repository or prefix.
    pub fn has_default_trash(&self, name: &str) -> Result<bool, Error> {
        Ok(self.rows.has_default_trash(name)?)
    }

    /// True if a member's disk has blobs that only the trash keeps. Reads a sample of the trash.
    pub fn would_purge_free_space(&self, member: MemberId) -> Result<bool, Error> {
        if self.storage_of(member)? != Some(StorageKind::Disk) {
            return Ok(false);
        }
        let mut bytes = 0;
        for (digest, CountRow(entries)) in self.rows.list(&Index::Blobs.key().build(), None, PAGE_ROWS)? {
            if let Some(blob) = self.blob(&digest)?.filter(|blob| blob.references == entries)
                && self.holders(&digest)?.iter().any(|holder| holder.is_local_to(member))
            {
                bytes += blob.size;
            }
            if bytes >= USEFUL_PURGE_BYTES {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn trash_usage(&self, repository: &RepositoryName) -> Result<TrashUsage, Error> {
        Ok(self.graph(repository).usage()?)
    }

    /// The part of [`View::trash_usage`] that was deleted at or after `since`. This reads every entry of that part.
    pub fn trash_usage_since(&self, repository: &RepositoryName, since: Revision) -> Result<TrashUsage, Error> {
        let graph = self.graph(repository);
        let mut blobs: BTreeSet<Digest> = BTreeSet::new();
        let mut bytes = 0;
        let counted = count_entries(&graph, since, |digest| {
            if let Some(node) = graph.node(digest)? {
                bytes += node.row.size;
                blobs.extend(node.trashed_blobs.into_iter().flatten());
            }
            Ok(())
        })?;
        for blob in &blobs {
            bytes += self.rows.blob(blob)?.map_or(0, |row| row.size);
        }
        Ok(TrashUsage { manifests: counted.manifests, tags: counted.tags.count, bytes, ..graph.usage()? })
    }

    pub fn trash_bytes_under(&self, prefix: &str) -> Result<u64, Error> {
        Ok(self.trash_usage_under(prefix)?.iter().map(|(_, usage)| usage.bytes).sum())
    }

    /// The repositories at or under `prefix` that have trash, sorted by name.
    pub fn trash_usage_under(&self, prefix: &str) -> Result<Vec<(RepositoryName, TrashUsage)>, Error> {
        let start = KeyBuilder::new(Space::TrashUsage).raw(prefix.as_bytes()).build();
        let entries = self.rows.entries_with_prefix(&start, None, usize::MAX)?;
        let mut repositories: Vec<(RepositoryName, TrashUsage)> = decode_entries(&entries, 1)?;
        repositories.retain(|(name, _)| crate::access::covers(prefix, name.as_str()));
        Ok(repositories)
    }

    /// Like [`View::next_repository_under`], for the repositories that have trash.
    pub fn next_trash_under(&self, prefix: &str, last: Option<&str>) -> Result<Option<RepositoryName>, Error> {
        Ok(self.rows.next_under(Space::TrashUsage, prefix, last)?)
    }

    /// A page of the blobs that a repository's trash keeps.
    pub fn trashed_blobs(
        &self,
        repository: &RepositoryName,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<Digest>, Error> {
        let prefix = KeyBuilder::new(Space::TrashBlobEntries).repository(repository).build();
        Ok(self.rows.keys(&prefix, last.map(|last| trash::entry_key(repository, last)), limit)?)
    }

    /// The part of a blob's `references` that comes from the trash.
    pub fn trash_blob_entries(&self, digest: &Digest) -> Result<u64, Error> {
        Ok(self.rows.row::<CountRow>(&trash::blob_key(digest))?.unwrap_or_default().0)
    }

    pub fn is_in_trash(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(self.graph(repository).is_trashed(digest)?)
    }

    /// The manifest that a trashed tag pointed to when it was last deleted.
    pub fn trashed_tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<Digest>, Error> {
        Ok(self.graph(repository).trashed_target(tag)?)
    }

    /// The manifest that a trashed tag or digest names, and the last deletion of that tag or manifest.
    pub fn deletion_of(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<(Digest, Deletion)>, Error> {
        let graph = self.graph(repository);
        let item = match reference {
            Reference::Digest(digest) => Some(Item::manifest(digest)),
            Reference::Tag(tag) => graph.trashed_target(tag)?.map(|digest| Item::tag(&digest, tag)),
        };
        let Some(item) = item else { return Ok(None) };
        Ok(graph.entry(&item)?.map(|entry| (item.digest, entry.deletion)))
    }

    /// The revision of the oldest deletion in a repository's trash.
    pub fn first_deletion(&self, repository: &RepositoryName) -> Result<Option<Revision>, Error> {
        let prefix = Index::Timeline.key().repository(repository).build();
        let Some((key, _)) = self.rows.entries_descending(&prefix, None, 1)?.pop() else { return Ok(None) };
        let (inverted, _): (u64, Item) = super::parse_key(&key, prefix.len())?;
        Ok(Some(Revision(!inverted)))
    }

    /// The latest deletion at or after `since` that took a signature or another attachment without its image. This
    /// reads every entry up to that one, so use `spawn_blocking`.
    pub fn last_attachment_deletion(
        &self,
        repository: &RepositoryName,
        since: Revision,
    ) -> Result<Option<Revision>, Error> {
        let graph = self.graph(repository);
        let mut page = graph.timeline(since, None, PAGE_ROWS)?;
        while let Some((deleted, last)) = page.last() {
            for (deleted, item) in &page {
                if is_separate_attachment(&graph, item)? {
                    return Ok(Some(*deleted));
                }
            }
            page = graph.timeline(since, Some(last.timeline_key(repository, *deleted)), PAGE_ROWS)?;
        }
        Ok(None)
    }

    /// The most recent deletion in a repository's trash.
    pub fn last_deletion(&self, repository: &RepositoryName) -> Result<Option<Deletion>, Error> {
        let graph = self.graph(repository);
        let Some((_, item)) = graph.timeline(Revision(0), None, 1)?.pop() else { return Ok(None) };
        Ok(graph.entry(&item)?.map(|entry| entry.deletion))
    }

    /// Reads the next entry that was deleted at or after `since`, newest first. An empty `position` starts the scan.
    pub fn scan_trash(
        &self,
        repository: &RepositoryName,
        since: Revision,
        position: &[u8],
    ) -> Result<Option<TrashScanStep>, Error> {
        let (graph, prefix) = (self.graph(repository), Index::Timeline.key().repository(repository).build());
        let Some((deleted, item)) = graph.timeline(since, Some([&prefix, position].concat()), 1)?.pop() else {
            return Ok(None);
        };
        let Some(entry) = graph.entry(&item)? else { return Ok(None) };
        let position_of = |item: &Item| item.timeline_key(repository, deleted).split_off(prefix.len());
        let (digest, deletion) = (item.digest, entry.deletion);
        let mut image = TrashedImage { digest, deletion, manifests: 0, tags: TagSample::default(), bytes: 0 };
        if !graph.is_trashed(&digest)? {
            image.tags.add(&item.tag);
            return Ok(Some(TrashScanStep { image: Some(image), position: position_of(&item), cost: 1 }));
        }
        // The tags of a trashed manifest are listed with it. No tag contains the byte 0xFF, so this skips them.
        let position = [position_of(&Item::manifest(&digest)), vec![u8::MAX]].concat();
        let tags = if item.tag.is_none() { graph.trashed_tags(&digest)? } else { Vec::new() };
        if item.tag.is_some() || is_part(&graph, &digest, &tags)? {
            return Ok(Some(TrashScanStep { image: None, position, cost: 1 + tags.len() }));
        }
        let (mut plan, mut report) = (RestorePlan::new(self.trash_rules()?, IMAGE_COST_MAX), TrashReport::default());
        plan.is_measuring = true;
        plan.add_image(&graph, digest)?;
        plan.add_to(&mut report);
        image.tags.add(&tags);
        (image.manifests, image.bytes) = (report.manifests, plan.bytes);
        Ok(Some(TrashScanStep { image: Some(image), position, cost: plan.cost + tags.len() }))
    }

    /// What deleting, restoring or purging a whole repository would do. This is slow, so use `spawn_blocking`.
    ///
    /// For a very large restore or purge, it only counts the entries, and leaves it to the job to find a refusal.
    pub fn preview_trash_job(
        &self,
        action: TrashAction,
        repository: &RepositoryName,
        since: Option<Revision>,
    ) -> Result<Result<TrashReport, Refusal>, Error> {
        let graph = self.graph(repository);
        if action != TrashAction::Delete {
            let counted = count_entries(&graph, jobs::oldest_deletion(&graph, action, since)?, |_| Ok(()))?;
            if counted.manifests + counted.tags.count > PLANNED_ITEMS_MAX {
                return Ok(Ok(counted));
            }
        }
        Ok(jobs::preview(&graph, self.trash_rules()?, action, since, self.wall_ms)?)
    }

    /// True if clients must not see a stored manifest, because its image is being deleted or restored in steps.
    pub fn is_hidden_part(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        Ok(Graph { state: &self.rows, repository }.is_hidden_part(digest)?)
    }

    /// Like [`View::is_hidden_part`], for callers that look at many manifests.
    pub fn hidden_parts(&self, repository: &RepositoryName) -> Result<BTreeSet<Digest>, Error> {
        Ok(Graph { state: &self.rows, repository }.hidden_parts()?)
    }

    pub fn running_trash_job(&self, repository: &RepositoryName) -> Result<Option<TrashJob>, Error> {
        Ok(self.rows.row(&trash::job_key(repository))?)
    }

    /// The running jobs, at most one per repository.
    pub fn trash_jobs(&self) -> Result<Vec<TrashJob>, Error> {
        Ok(self.rows.all::<RepositoryName, _>(Space::TrashJobs)?.into_iter().map(|(_, job)| job).collect())
    }

    /// The running or recently finished job that started at a revision.
    pub fn trash_job(&self, repository: &RepositoryName, started: Revision) -> Result<Option<TrashJob>, Error> {
        if self.is_before_removal(repository.as_str(), started)? {
            return Ok(None);
        }
        let running = self.running_trash_job(repository)?;
        let finished = self.rows.list::<u64, TrashJob>(&Index::FinishedJobs.key().build(), None, usize::MAX)?;
        let mut jobs = running.into_iter().chain(finished.into_iter().map(|(_, job)| job));
        Ok(jobs.find(|job| job.start.revision == started && job.repository == *repository))
    }

    /// The shortest period above `after_ms` among the entries in the trash.
    pub fn next_trash_period(&self, after_ms: u64) -> Result<Option<u64>, Error> {
        let last = Index::Expiry.key().u64(after_ms.saturating_add(1)).build();
        Ok(self.rows.keys(&Index::Expiry.key().build(), Some(last), 1)?.pop())
    }

    /// True if `TrashChange::Expire` would remove an entry.
    pub fn has_expired_trash(&self, period_ms: u64) -> Result<bool, Error> {
        Ok(!expired_items(&self.rows, period_ms, 1)?.is_empty())
    }
}

/// Counts the manifests and tags that were deleted at or after `since`, and passes each manifest to `visit`.
fn count_entries(
    graph: &Graph<'_, Snapshot>,
    since: Revision,
    mut visit: impl FnMut(&Digest) -> Result<(), Error>,
) -> Result<TrashReport, Error> {
    let mut report = TrashReport::default();
    let mut page = graph.timeline(since, None, PAGE_ROWS)?;
    while let Some((deleted, last)) = page.last() {
        for (_, item) in &page {
            if item.tag.is_none() {
                report.manifests += 1;
                visit(&item.digest)?;
            }
            report.tags.add(&item.tag);
        }
        page = graph.timeline(since, Some(last.timeline_key(graph.repository, *deleted)), PAGE_ROWS)?;
    }
    Ok(report)
}

/// True if a trashed manifest belongs to another trashed image and has no tag of its own.
fn is_part(graph: &Graph<'_, Snapshot>, digest: &Digest, tags: &[Tag]) -> Result<bool, Error> {
    let Some(mut owners) =
        tags.iter().map(|tag| companion_subject(tag).filter(|it| it != digest)).collect::<Option<Vec<Digest>>>()
    else {
        return Ok(false);
    };
    owners.extend(graph.trashed_relatives(Index::Parents, digest, 1)?);
    owners.extend(graph.node(digest)?.and_then(|node| node.row.subject));
    for owner in owners.iter().filter(|owner| *owner != digest) {
        if graph.is_trashed(owner)? {
            return Ok(true);
        }
    }
    Ok(false)
}

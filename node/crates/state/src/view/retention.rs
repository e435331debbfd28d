//! Reads quotas, retention policies and the removal log, and scans repositories for expired content.

use std::collections::BTreeSet;

use domain::{Digest, RepositoryName, Revision, Tag};

use super::{Error, View};
use crate::apply::retention::{RetentionEvaluator, companion_subject, is_referenced, last_push};
use crate::command::ExpireRequest;
use crate::rows::{QuotaRow, Removal, RetentionRow, TagRow};
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::retention::{RemovalRow, TimestampRow};
use crate::table::space::{self, Space};

/// Rows to read from one snapshot before taking a new one.
const PAGE_ROWS: usize = 500;
/// Tags or manifests per command. Each can touch about ten rows, and a command may touch a thousand.
const BATCH_SIZE: usize = 64;

impl View {
    /// Returns all quotas with their usage, sorted by prefix.
    pub fn quotas(&self) -> Result<Vec<(String, QuotaRow)>, Error> {
        Ok(self.rows.all(Space::Quotas)?)
    }
    /// Returns the quotas that cover a repository, longest prefix first.
    pub fn quotas_of(&self, repository: &RepositoryName) -> Result<Vec<(String, QuotaRow)>, Error> {
        Ok(self.rows.quotas_of(repository)?)
    }
    /// True if the placement move in progress ends with its prefix inheriting the placement.
    pub fn is_inheriting_placement(&self) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&space::root(Space::InheritedPlacement))?)
    }
    /// Returns all retention policies, sorted by prefix.
    pub fn retentions(&self) -> Result<Vec<(String, RetentionRow)>, Error> {
        Ok(self.rows.all(Space::Retentions)?)
    }
    /// Returns the shortest duration in any retention policy, eviction rule or trash entry.
    pub fn shortest_retention_ms(&self) -> Result<Option<u64>, Error> {
        let times = |(_, row): (String, RetentionRow)| {
            [row.retention.pushed_ms, row.retention.pulled_ms, row.retention.untagged_ms]
        };
        let unused = self.eviction_rules()?.into_iter().map(|rule| rule.limits.unused_ms);
        Ok(self
            .retentions()?
            .into_iter()
            .flat_map(times)
            .chain(unused)
            .flatten()
            .chain(self.next_trash_period(0)?)
            .min())
    }
    /// Returns a repository's effective retention policy and the prefix that it is set on.
    pub fn retention(&self, repository: &RepositoryName) -> Result<(String, RetentionRow), Error> {
        Ok(self.rows.effective_retention(repository.as_str())?)
    }
    /// Returns the last recorded pull of a manifest, in milliseconds of cluster time.
    pub fn pulled_at(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, Error> {
        let row: Option<TimestampRow> = self.rows.row(&space::pull(repository, digest))?;
        Ok(row.map(|TimestampRow(at_ms)| at_ms))
    }
    /// Lists up to `limit` removal log entries before a revision, newest first.
    pub fn removals(&self, before: Option<Revision>, limit: usize) -> Result<Vec<Removal>, Error> {
        let rows = self.rows.entries_descending(&space::root(Space::Removals), before.map(space::removal), limit)?;
        rows.iter().map(|(key, value)| Ok(decode::<RemovalRow>(key, value)?.into_removal(parse_key(key, 1)?))).collect()
    }
}

/// A manifest that nothing references.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UntaggedManifest {
    pub digest: Digest,
    /// Cluster time of its untagged mark, if it has one.
    pub since_ms: Option<u64>,
    /// True if retention may delete the manifest now.
    pub is_expired: bool,
}

/// The result of a retention scan of one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionCandidates {
    /// The newest N tags, which are always kept.
    pub newest: Vec<Tag>,
    /// Tags that no rule keeps.
    pub tags: Vec<(Tag, TagRow)>,
    /// Unreferenced manifests that have expired or have no untagged mark yet.
    pub untagged: Vec<UntaggedManifest>,
}

impl RetentionCandidates {
    /// Splits the candidates into commands.
    pub fn requests(&self, repository: &RepositoryName) -> Vec<ExpireRequest> {
        let empty = ExpireRequest {
            repository: repository.clone(),
            newest: Vec::new(),
            tags: Vec::new(),
            untagged: Vec::new(),
        };
        let tags = self.tags.chunks(BATCH_SIZE).map(|tags| ExpireRequest {
            newest: self.newest.clone(),
            tags: tags.iter().map(|(tag, row)| (tag.clone(), row.revision)).collect(),
            ..empty.clone()
        });
        let untagged = self.untagged.chunks(BATCH_SIZE).map(|manifests| ExpireRequest {
            untagged: manifests.iter().map(|manifest| manifest.digest).collect(),
            ..empty.clone()
        });
        tags.chain(untagged).collect()
    }
}

/// Scans a repository for up to `limit` expired tags and `limit` untagged manifests.
///
/// Calls `read` for a fresh view on each page. This is slow, so use `spawn_blocking`.
pub fn scan_retention(
    read: impl Fn() -> Result<View, Error>,
    repository: &RepositoryName,
    limit: usize,
) -> Result<RetentionCandidates, Error> {
    let (mut newest, mut result) = (BTreeSet::new(), RetentionCandidates::default());
    let (mut keep_count, mut candidates) = (0, Vec::new());
    let mut after: Option<Tag> = None;
    loop {
        let view = read()?;
        let evaluator = RetentionEvaluator::new(&view.rows, repository)?;
        if !evaluator.retention.can_expire() {
            break;
        }
        keep_count = evaluator.retention.last.map_or(0, |last| last as usize);
        let page = view.tags(repository, after.as_ref().map(Tag::as_str), PAGE_ROWS)?;
        after = page.last().map(|(tag, _)| tag.clone()).filter(|_| page.len() == PAGE_ROWS);
        for (tag, row) in page {
            let pushed = last_push(&view.rows, repository, &tag, &row)?;
            if companion_subject(&tag).is_none() {
                newest.insert((pushed, tag.clone()));
                if newest.len() > keep_count {
                    newest.pop_first();
                }
            }
            if result.tags.len() + candidates.len() >= limit {
                continue;
            }
            if evaluator.should_delete_orphan(&view.rows, repository, &tag, &row)? {
                result.tags.push((tag, row));
            } else if !evaluator.should_keep_tag(&view.rows, repository, &tag, &row)? {
                candidates.push((pushed, tag, row));
            }
        }
        if after.is_none() {
            break;
        }
    }
    let is_older = |pushed: Revision, tag: &Tag| {
        keep_count == 0
            || (newest.len() == keep_count && newest.first().is_some_and(|first| (pushed, tag) < (first.0, &first.1)))
    };
    candidates.retain(|(pushed, tag, _)| is_older(*pushed, tag));
    result.tags.extend(candidates.into_iter().map(|(_, tag, row)| (tag, row)));
    result.newest = newest.into_iter().rev().map(|(_, tag)| tag).collect();
    result.untagged = scan_untagged(read, repository, limit)?;
    Ok(result)
}

fn scan_untagged(
    read: impl Fn() -> Result<View, Error>,
    repository: &RepositoryName,
    limit: usize,
) -> Result<Vec<UntaggedManifest>, Error> {
    let mut result = Vec::new();
    let mut after: Option<Digest> = None;
    loop {
        let view = read()?;
        let evaluator = RetentionEvaluator::new(&view.rows, repository)?;
        if evaluator.retention.untagged_ms.is_none() {
            return Ok(result);
        }
        let page = view.manifests(repository, after.as_ref(), PAGE_ROWS)?;
        for digest in &page {
            let Some(row) = view.manifest(repository, digest)? else { continue };
            if result.len() >= limit || is_referenced(&view.rows, repository, digest, &row)? {
                continue;
            }
            let mark: Option<TimestampRow> = view.rows.row(&space::untagged(repository, digest))?;
            let since_ms = mark.map(|TimestampRow(since_ms)| since_ms);
            let is_expired = evaluator.should_delete_untagged(&view.rows, repository, (digest, &row), since_ms)?;
            if is_expired || since_ms.is_none() {
                result.push(UntaggedManifest { digest: *digest, since_ms, is_expired });
            }
        }
        after = page.last().copied().filter(|_| page.len() == PAGE_ROWS && result.len() < limit);
        if after.is_none() {
            return Ok(result);
        }
    }
}

//! Reads quotas, retention policies and the removal log, and scans repositories for expired content.

use domain::{Digest, RepositoryName, Revision, Tag};

use super::{Error, View};
use crate::apply::attached_tags::attached_image;
use crate::apply::expiry::ExpiryEvaluator;
use crate::apply::retention::{RetentionEvaluator, is_referenced};
use crate::apply::tag_rank::{Newest, Rank};
use crate::command::ExpireRequest;
use crate::rows::{Manifest, QuotaRow, Removal, Retention, RetentionRow, TagRow};
use crate::table::expiry::{UseWindowsRow, use_windows_key};
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::retention::{RemovalRow, TimestampRow};
use crate::table::space::{self, KeyBuilder, Space};

/// Rows to read from one snapshot before taking a new one.
const PAGE_ROWS: usize = 500;
/// Tags or manifests per command. Each can touch about ten rows, and a command may touch a thousand.
const BATCH_SIZE: usize = 64;

impl View {
    /// Returns all quotas with their usage, sorted by prefix.
    pub fn quotas(&self) -> Result<Vec<(String, QuotaRow)>, Error> {
        self.with_team_trash(self.rows.all(Space::Quotas)?)
    }
    /// Returns the quotas that cover a repository, longest prefix first.
    pub fn quotas_of(&self, repository: &RepositoryName) -> Result<Vec<(String, QuotaRow)>, Error> {
        self.with_team_trash(self.rows.quotas_of(repository)?)
    }
    fn with_team_trash(&self, mut quotas: Vec<(String, QuotaRow)>) -> Result<Vec<(String, QuotaRow)>, Error> {
        for (prefix, row) in &mut quotas {
            row.used.bytes += self.team_trash_bytes(prefix)?;
        }
        Ok(quotas)
    }
    /// True if the placement move in progress ends with its prefix inheriting the placement.
    pub fn is_inheriting_placement(&self) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&space::root(Space::InheritedPlacement))?)
    }
    /// Returns the retention policies of operators, and then those of teams. A prefix can have both.
    pub fn all_retentions(&self) -> Result<Vec<(String, Retention)>, Error> {
        self.related_retentions("")
    }
    /// Like [`View::all_retentions`], for the policies at, above and under a prefix.
    pub(super) fn related_retentions(&self, prefix: &str) -> Result<Vec<(String, Retention)>, Error> {
        let operators = self.rows.related::<RetentionRow>(prefix, space::retention)?;
        let operators = operators.into_iter().map(|(prefix, row)| (prefix, row.retention));
        let teams = self.related_team_policies(prefix)?.into_iter();
        Ok(operators.chain(teams.filter_map(|team| Some((team.prefix, team.settings.retention?)))).collect())
    }
    /// Returns the retention policies of operators, sorted by prefix.
    pub fn retentions(&self) -> Result<Vec<(String, RetentionRow)>, Error> {
        Ok(self.rows.all(Space::Retentions)?)
    }
    /// Returns the prefix and the age of each expiry rule of operators and teams.
    pub fn expiry_ages_ms(&self) -> Result<Vec<(String, u64)>, Error> {
        let mut ages = Vec::new();
        for is_team in [false, true] {
            let rows: Vec<(String, UseWindowsRow)> = self.rows.list(&use_windows_key(is_team, ""), None, usize::MAX)?;
            for (prefix, UseWindowsRow(windows)) in rows {
                ages.extend(windows.iter().map(|window| (prefix.clone(), window.age_ms)));
            }
        }
        Ok(ages)
    }
    /// Returns the shortest duration in any retention policy, expiry rule, eviction rule or trash entry.
    pub fn shortest_retention_ms(&self) -> Result<Option<u64>, Error> {
        let times = |(_, rules): (String, Retention)| [rules.pushed_ms, rules.pulled_ms, rules.untagged_ms];
        let unused = self.eviction_rules()?.into_iter().map(|rule| rule.limits.unused_ms);
        Ok(self
            .all_retentions()?
            .into_iter()
            .flat_map(times)
            .chain(unused)
            .flatten()
            .chain(self.expiry_ages_ms()?.into_iter().map(|(_, age_ms)| age_ms))
            .chain(self.next_trash_period(0)?)
            .min())
    }
    /// Returns a repository's retention from operators and teams together, and the prefix whose scan covers it.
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
    /// Tags that no retention rule keeps, or that have expired.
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

/// Scans a whole repository for up to `limit` expired tags and `limit` untagged manifests.
pub fn scan_retention(
    read: impl Fn() -> Result<View, Error>,
    repository: &RepositoryName,
    limit: usize,
) -> Result<RetentionCandidates, Error> {
    RetentionScan::start(&read, repository, usize::MAX)?.advance(&read, usize::MAX, limit)
}

/// The position of a retention scan in one repository. A clone repeats the scan from there.
///
/// The methods call `read` for a fresh view on each page. They are slow, so use `spawn_blocking`.
#[derive(Clone, Debug)]
pub struct RetentionScan {
    repository: RepositoryName,
    /// The newest tags at the start, newest first. Later pushes can only make more tags expire.
    newest: Vec<Rank>,
    last_tag: Option<Tag>,
    last_manifest: Option<Digest>,
    has_more: bool,
}

impl RetentionScan {
    /// Finds the newest among the first `rows_max` tags. If there are more, the scan misses some expired tags.
    pub fn start(
        read: impl Fn() -> Result<View, Error>,
        repository: &RepositoryName,
        rows_max: usize,
    ) -> Result<RetentionScan, Error> {
        let keep_count = read()?.retention(repository)?.1.retention.last.map_or(0, |last| last as usize);
        let mut newest = Newest::new(keep_count);
        let mut after: Option<Tag> = None;
        for size in page_sizes(if keep_count == 0 { 0 } else { rows_max }) {
            let view = read()?;
            let page = view.tags(repository, after.as_ref().map(Tag::as_str), size)?;
            after = page.get(size - 1).map(|(tag, _)| tag.clone());
            for (tag, row) in page {
                if attached_image(&view.rows, repository, &tag, &row.digest)?.is_none() {
                    newest.insert(Rank::of(&view.rows, repository, &tag, &row)?);
                }
            }
            if after.is_none() {
                break;
            }
        }
        let repository = repository.clone();
        Ok(RetentionScan { repository, newest: newest.finish(), last_tag: None, last_manifest: None, has_more: true })
    }

    /// False once [`RetentionScan::advance`] has reached the end of the repository.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Examines the next `rows_max` tags and `rows_max` manifests, and returns up to `limit` candidates of each kind.
    pub fn advance(
        &mut self,
        read: impl Fn() -> Result<View, Error>,
        rows_max: usize,
        limit: usize,
    ) -> Result<RetentionCandidates, Error> {
        let evaluator = RetentionEvaluator::new(&read()?.rows, &self.repository)?;
        let expiry = ExpiryEvaluator::new(&read()?.rows, &self.repository)?;
        self.has_more = false;
        let mut found = RetentionCandidates::default();
        if evaluator.retention.can_expire() || expiry.has_rules() {
            found.newest = self.newest.iter().map(|rank| rank.tag.clone()).collect();
            found.tags = self.scan_tags(&read, &evaluator, &expiry, rows_max, limit)?;
        }
        if evaluator.retention.untagged_ms.is_some() {
            found.untagged = self.scan_manifests(&read, &evaluator, rows_max, limit)?;
        }
        Ok(found)
    }

    /// True if at least `keep_count` tags are newer.
    pub(super) fn is_displaced(&self, keep_count: Option<u32>, rank: &Rank) -> bool {
        keep_count.is_none_or(|count| rank.is_displaced_by(&self.newest, count))
    }

    fn scan_tags(
        &mut self,
        read: &impl Fn() -> Result<View, Error>,
        evaluator: &RetentionEvaluator,
        expiry: &ExpiryEvaluator,
        rows_max: usize,
        limit: usize,
    ) -> Result<Vec<(Tag, TagRow)>, Error> {
        let mut orphans = Vec::new();
        let mut expired = Vec::new();
        let mut has_more = true;
        for size in page_sizes(rows_max) {
            let view = read()?;
            let page = view.tags(&self.repository, self.last_tag.as_ref().map(Tag::as_str), size)?;
            has_more = page.len() == size;
            for (tag, row) in page {
                if orphans.len() + expired.len() >= limit {
                    has_more = true;
                    break;
                }
                self.last_tag = Some(tag.clone());
                let rank = Rank::of(&view.rows, &self.repository, &tag, &row)?;
                let is_displaced = |last| rank.is_displaced_by(&self.newest, last);
                if evaluator.should_delete_orphan(&view.rows, &self.repository, &tag, &row)? {
                    orphans.push((tag, row));
                } else if self.is_displaced(evaluator.retention.last, &rank)
                    && !evaluator.should_keep_tag(&view.rows, &self.repository, &tag, &row)?
                    || expiry.is_expired(&view.rows, &self.repository, (&tag, &row), is_displaced)?
                {
                    expired.push((tag, row));
                }
            }
            if !has_more || orphans.len() + expired.len() >= limit {
                break;
            }
        }
        self.has_more |= has_more;
        orphans.append(&mut expired);
        Ok(orphans)
    }

    fn scan_manifests(
        &mut self,
        read: &impl Fn() -> Result<View, Error>,
        evaluator: &RetentionEvaluator,
        rows_max: usize,
        limit: usize,
    ) -> Result<Vec<UntaggedManifest>, Error> {
        let repository = &self.repository;
        let prefix = KeyBuilder::new(Space::Manifests).repository(repository).build();
        let mut found = Vec::new();
        let mut has_more = true;
        for size in page_sizes(rows_max) {
            let view = read()?;
            let last = self.last_manifest.map(|last| space::manifest(repository, &last));
            let page: Vec<(Digest, Manifest)> = view.rows.list(&prefix, last, size)?;
            has_more = page.len() == size;
            for (digest, row) in page {
                if found.len() >= limit {
                    has_more = true;
                    break;
                }
                self.last_manifest = Some(digest);
                if is_referenced(&view.rows, repository, &digest, &row)? {
                    continue;
                }
                let mark: Option<TimestampRow> = view.rows.row(&space::untagged(repository, &digest))?;
                let since_ms = mark.map(|TimestampRow(since_ms)| since_ms);
                let is_expired = evaluator.should_delete_untagged(&view.rows, repository, (&digest, &row), since_ms)?;
                if is_expired || since_ms.is_none() {
                    found.push(UntaggedManifest { digest, since_ms, is_expired });
                }
            }
            if !has_more || found.len() >= limit {
                break;
            }
        }
        self.has_more |= has_more;
        Ok(found)
    }
}

/// Divides a number of rows into pages.
fn page_sizes(rows: usize) -> impl Iterator<Item = usize> {
    (0..rows).step_by(PAGE_ROWS).map(move |start| PAGE_ROWS.min(rows - start))
}

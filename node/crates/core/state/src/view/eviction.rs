//! Measures caches and prefixes with a size limit, and finds the images to evict from them.

mod plan;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RegionId, RepositoryName, Tag};

use self::plan::{Content, Node, Recency};
use super::{Error, View};
use crate::apply::attached_tags::companion_subject;
use crate::apply::deployments::Deployments;
use crate::apply::remote::eviction::{is_pinned, pinning_rules, subjects};
use crate::apply::retention::{expired_before, use_window_ms};
use crate::command::{Eviction, EvictionRule, Ingest};
use crate::level::PULL_REPORTS_PER_WINDOW;
use crate::rows::{BlobEntry, DeletionRules, EvictionLimits, Manifest, RegionPulls};
use crate::table::blocks::is_evidence;
use crate::table::cache::CacheRow;
use crate::table::content::ChildKind;
use crate::table::identity::named;
use crate::table::pulls::image_key;
use crate::table::read::ReadState;
use crate::table::remote::ReadRemotes as _;
use crate::table::space::{KeyBuilder, Space};
use crate::table::undo::is_held;

/// The longest cluster time for which a pull goes unreported because it leaves the order of use unchanged.
const USE_RESOLUTION_MS_MAX: u64 = 600_000;
/// Manifests, and blobs, per command. What exceeds the command's row limit is left for the next plan.
const BATCH_SIZE: usize = 8;

/// The content under a cache's prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    pub repositories: u64,
    pub manifests: u64,
    pub tags: u64,
    /// Manifests and distinct blobs.
    pub bytes: u64,
    /// Totals since the upstream was added.
    pub evicted_manifests: u64,
    pub evicted_bytes: u64,
}

impl Eviction {
    /// Splits the plan for one repository into commands.
    pub fn batches(&self) -> Vec<Eviction> {
        let empty = Eviction { manifests: Vec::new(), blobs: Vec::new(), ..self.clone() };
        let manifests =
            self.manifests.chunks(BATCH_SIZE).map(|part| Eviction { manifests: part.to_vec(), ..empty.clone() });
        let blobs = self.blobs.chunks(BATCH_SIZE).map(|part| Eviction { blobs: part.to_vec(), ..empty.clone() });
        blobs.chain(manifests).collect()
    }
}

fn use_resolution_ms(limits: EvictionLimits) -> u64 {
    (limits.unused_ms.unwrap_or(u64::MAX) / PULL_REPORTS_PER_WINDOW).min(USE_RESOLUTION_MS_MAX)
}

impl View {
    pub(super) fn repositories_at(&self, prefix: &str) -> Result<Vec<RepositoryName>, Error> {
        let mut names = Vec::new();
        while let Some(next) = self.next_repository_under(prefix, names.last().map(RepositoryName::as_str))? {
            names.push(next);
        }
        Ok(names)
    }

    fn visit_manifests(
        &self,
        repository: &RepositoryName,
        visit: impl FnMut(Digest, Manifest) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.visit_rows(&KeyBuilder::new(Space::Manifests).repository(repository).build(), visit)
    }

    /// Returns the bytes of a repository's manifests and blobs, except for the blobs in `counted`. Only the blobs that
    /// another repository has too are added there, so memory does not grow with the number of images.
    fn measure(&self, repository: &RepositoryName, counted: &mut BTreeSet<Digest>) -> Result<u64, Error> {
        let mut bytes = 0;
        self.visit_manifests(repository, |_, row| {
            bytes += row.size;
            Ok(())
        })?;
        let blob_entries = KeyBuilder::new(Space::BlobEntries).repository(repository).build();
        self.visit_rows(&blob_entries, |digest: Digest, entry: BlobEntry| {
            if entry.present
                && !counted.contains(&digest)
                && let Some(blob) = self.blob(&digest)?
            {
                bytes += blob.size;
                counted.extend((blob.references > 1).then_some(digest));
            }
            Ok(())
        })?;
        Ok(bytes)
    }

    fn blob_size(&self, digest: &Digest) -> Result<u64, Error> {
        Ok(self.blob(digest)?.map_or(0, |blob| blob.size))
    }

    /// Reads every manifest and blob entry under the prefix, so use `spawn_blocking`.
    pub fn cache_usage(&self, prefix: &str) -> Result<CacheUsage, Error> {
        let (_, cache) = self.rows.cache_of(prefix)?.unwrap_or_default();
        let (evicted_manifests, evicted_bytes) = (cache.evicted_manifests, cache.evicted_bytes);
        let mut usage = CacheUsage { evicted_manifests, evicted_bytes, ..CacheUsage::default() };
        let mut counted = BTreeSet::new();
        for repository in self.repositories_at(prefix)? {
            let Some(row) = self.repository(&repository)? else { continue };
            usage.repositories += 1;
            usage.manifests += row.manifests;
            usage.tags += row.tags;
            usage.bytes += self.measure(&repository, &mut counted)?;
        }
        Ok(usage)
    }

    /// Returns a rule for each upstream, even one without limits, and for each retention policy with a size limit.
    pub fn eviction_rules(&self) -> Result<Vec<EvictionRule>, Error> {
        self.related_eviction_rules("")
    }

    /// The eviction rules that cover a repository under `prefix`.
    pub(super) fn related_eviction_rules(&self, prefix: &str) -> Result<Vec<EvictionRule>, Error> {
        let caches = self.rows.related::<CacheRow>(prefix, |prefix| named(Space::Caches, prefix))?;
        let caches = caches.into_iter().filter(|(_, cache)| cache.upstream.is_some());
        let caches = caches.map(|(prefix, cache)| EvictionRule { prefix, limits: cache.limits });
        let policies = self.related_retentions(prefix)?.into_iter();
        let limits = policies.filter_map(|(prefix, rules)| Some(EvictionRule::of_size(prefix, rules.size_bytes?)));
        Ok(caches.chain(limits).collect())
    }

    /// How long the cache that holds a repository keeps an image that is not pulled.
    pub fn unused_limit_ms(&self, repository: &RepositoryName) -> Result<Option<u64>, Error> {
        Ok(self.rows.active_cache_of(repository.as_str())?.and_then(|(_, cache)| cache.limits.unused_ms))
    }

    /// Selects the pulls that a `RecordPulls` command must carry. `pulls` is in order of time, oldest first.
    ///
    /// Eviction needs none of them if they repeat the most recent uses, so polling one tag adds no log entries.
    pub fn pulls_to_report(
        &self,
        pulls: Vec<(RepositoryName, Digest)>,
    ) -> Result<Vec<(RepositoryName, Digest)>, Error> {
        let now_ms = self.cluster_time_ms()?;
        let (mut expected, mut is_repetition, mut selected) = (self.rows.newest_use()?.number, true, Vec::new());
        let mut periods = BTreeMap::new();
        for (repository, digest) in pulls.into_iter().rev() {
            let (resolution_ms, window_ms) = match periods.entry(repository.clone()) {
                Entry::Occupied(entry) => *entry.get(),
                Entry::Vacant(entry) => {
                    let rules = self.rows.eviction_rules_of(&repository)?;
                    let resolution_ms = rules.iter().map(|rule| use_resolution_ms(rule.limits)).min();
                    *entry.insert((resolution_ms, use_window_ms(&self.rows, &repository)?))
                }
            };
            let is_due = match window_ms {
                Some(window_ms) => self
                    .pulled_at(&repository, &digest)?
                    .is_none_or(|at_ms| at_ms + window_ms / PULL_REPORTS_PER_WINDOW <= now_ms),
                None => false,
            };
            if let Some(resolution_ms) = resolution_ms {
                let used = self.rows.last_use(&repository, &digest)?;
                is_repetition &= !is_due
                    && used.is_some_and(|used| used.number == expected && now_ms <= used.since_ms + resolution_ms);
                expected = expected.saturating_sub(1);
            }
            if is_due || resolution_ms.is_some() {
                selected.push((is_due, (repository, digest)));
            }
        }
        Ok(selected.into_iter().rev().filter(|(is_due, _)| *is_due || !is_repetition).map(|(_, pull)| pull).collect())
    }

    /// Returns what must be evicted to satisfy a rule, by repository. Reads all content under the rule, so use
    /// `spawn_blocking`.
    pub fn plan_eviction(&self, rule: &EvictionRule) -> Result<Vec<Eviction>, Error> {
        self.plan_for_size(rule, rule.limits.size_bytes, &|| true)
    }

    /// Returns what must be evicted from the caches that a region stores, to free `bytes` there. Each cache gives up
    /// the same share of its size. Returns nothing if all caches together are smaller than `bytes_min`.
    pub fn plan_cache_shrinking(&self, region: RegionId, bytes_min: u64, bytes: u64) -> Result<Vec<Eviction>, Error> {
        let mut caches = Vec::new();
        for (prefix, cache) in self.rows.caches()? {
            if cache.upstream.is_some() && self.rows.effective_placement(&prefix)?.1.includes(region) {
                caches.push((self.cache_usage(&prefix)?.bytes, EvictionRule { prefix, limits: cache.limits }));
            }
        }
        let total: u128 = caches.iter().map(|(size, _)| u128::from(*size)).sum();
        let mut evictions = Vec::new();
        if total < bytes_min.into() {
            return Ok(evictions);
        }
        for (size, rule) in caches {
            let kept = u128::from(size) * total.saturating_sub(bytes.into()) / total.max(1);
            evictions.extend(self.plan_for_size(&rule, u64::try_from(kept).ok(), &|| true)?);
        }
        Ok(evictions)
    }

    /// Returns nothing if `should_continue` ends the work.
    pub(super) fn plan_for_size(
        &self,
        rule: &EvictionRule,
        size_bytes: Option<u64>,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Vec<Eviction>, Error> {
        let bytes_max = size_bytes.unwrap_or(u64::MAX);
        let expired_ms = match rule.limits.unused_ms {
            Some(age_ms) => expired_before(&self.rows, self.meta()?.as_ref(), age_ms)?,
            None if size_bytes.is_none() => return Ok(Vec::new()),
            None => 0,
        };
        let expired_ms = expired_ms.saturating_sub(use_resolution_ms(rule.limits));
        let mut repositories = Vec::new();
        for repository in self.repositories_at(&rule.prefix)? {
            if self.rows.eviction_rules_of(&repository)?.contains(rule)
                && self.rows.retention_suspended_by(&repository)?.is_none()
            {
                repositories.push(repository);
            }
        }
        if !self.may_exceed_limits(repositories.iter().take_while(|_| should_continue()), size_bytes, expired_ms)? {
            return Ok(Vec::new());
        }
        let (mut content, mut origins, mut evictions) = (Content::default(), Vec::new(), Vec::new());
        let last_use = self.rows.newest_use()?.number;
        for repository in repositories {
            if !should_continue() {
                return Ok(Vec::new());
            }
            let rules = pinning_rules(&self.rows, &repository)?;
            let digests = self.load_manifests(&repository, &rules, expired_ms, &mut content)?;
            self.load_references(&repository, &digests, &mut content)?;
            origins.extend(digests.into_iter().map(|digest| (evictions.len(), digest)));
            let blobs = self.idle_cached_blobs(&repository)?;
            evictions.push(Eviction { repository, rule: rule.clone(), last_use, manifests: Vec::new(), blobs });
        }
        let idle =
            evictions.iter().flat_map(|eviction| &eviction.blobs).filter(|blob| !content.shared.contains_key(blob));
        if content.bytes() + idle.map(|blob| self.blob_size(blob)).sum::<Result<u64, _>>()? <= bytes_max {
            evictions.iter_mut().for_each(|eviction| eviction.blobs.clear());
        }
        for (eviction, digest) in content.select(bytes_max).into_iter().map(|at| origins[at]) {
            evictions[eviction].manifests.push(digest);
        }
        evictions.retain(|eviction| !eviction.manifests.is_empty() || !eviction.blobs.is_empty());
        Ok(evictions)
    }

    /// False if a plan would be empty. This reads far fewer rows than a plan, and keeps none of them in memory.
    pub(super) fn may_exceed_limits<'a>(
        &self,
        repositories: impl Iterator<Item = &'a RepositoryName>,
        size_bytes: Option<u64>,
        expired_ms: u64,
    ) -> Result<bool, Error> {
        let mut bytes = 0;
        let mut counted = BTreeSet::new();
        for repository in repositories {
            let mut has_expired = false;
            if expired_ms > 0 {
                self.visit_manifests(repository, |digest, _| {
                    has_expired |= self.rows.last_use(repository, &digest)?.unwrap_or_default().since_ms < expired_ms;
                    Ok(())
                })?;
            }
            if size_bytes.is_some() {
                bytes += self.measure(repository, &mut counted)?;
            }
            if has_expired || size_bytes.is_some_and(|bytes_max| bytes > bytes_max) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn idle_cached_blobs(&self, repository: &RepositoryName) -> Result<Vec<Digest>, Error> {
        if self.rows.active_cache_of(repository.as_str())?.is_none() {
            return Ok(Vec::new());
        }
        let mut idle = Vec::new();
        let blob_entries = KeyBuilder::new(Space::BlobEntries).repository(repository).build();
        self.visit_rows(&blob_entries, |digest: Digest, entry: BlobEntry| {
            idle.extend((entry.references == 0).then_some(digest));
            Ok(())
        })?;
        Ok(idle)
    }

    /// Appends a repository's manifests to `content`, and returns their digests in the same order.
    fn load_manifests(
        &self,
        repository: &RepositoryName,
        rules: &DeletionRules,
        expired_ms: u64,
        content: &mut Content,
    ) -> Result<Vec<Digest>, Error> {
        let mut digests = Vec::new();
        self.visit_manifests(repository, |digest, _| {
            // A held manifest does not count, so that restoring it evicts nothing else.
            digests.extend((!is_held(&self.rows, repository, &digest)?).then_some(digest));
            Ok(())
        })?;
        let is_cache = self.rows.active_cache_of(repository.as_str())?.is_some();
        let deployments = Deployments::of(&self.rows, repository)?;
        let first = content.nodes.len();
        let position = |digest: &Digest| digests.binary_search(digest).ok().map(|at| first + at);
        self.visit_manifests(repository, |digest, row| {
            if position(&digest).is_none() {
                return Ok(());
            }
            let tags = self.rows.tags_of(repository, &digest)?;
            let owners =
                Vec::from_iter(subjects(&self.rows, repository, (&digest, &row), &tags)?.iter().filter_map(position));
            // A signature shares the fate of its image, unless it has a tag of its own.
            let (recency, is_expired) = if !owners.is_empty() && tags.iter().all(|tag| companion_subject(tag).is_some())
            {
                (Recency::default(), true)
            } else {
                let since_ms = self.rows.last_use(repository, &digest)?.unwrap_or_default().since_ms;
                let (at_ms, number) = self.recency(repository, &digest, &row)?;
                // What a removed upstream left behind goes before any pushed image.
                let goes_first = !is_cache && self.is_from_upstream(repository, &row, &tags)?;
                (if goes_first { (0, at_ms) } else { (at_ms, number) }, since_ms < expired_ms)
            };
            let is_pinned = is_pinned(rules, &tags)
                || is_evidence(&self.rows, repository, &digest)?
                || !deployments.of_manifest(&digest)?.is_empty();
            content.nodes.push(Node { size: row.size, recency, is_expired, is_pinned, owners, blobs: Vec::new() });
            Ok(())
        })?;
        Ok(digests)
    }

    /// Connects the last nodes of `content`, which have the sorted `digests`, with their children.
    fn load_references(
        &self,
        repository: &RepositoryName,
        digests: &[Digest],
        content: &mut Content,
    ) -> Result<(), Error> {
        let first = content.nodes.len() - digests.len();
        let position = |digest: &Digest| digests.binary_search(digest).ok().map(|at| first + at);
        // The rows are sorted by child, so each blob is looked up once.
        let mut last_blob: Option<(Digest, Option<u32>)> = None;
        let children = KeyBuilder::new(Space::Children).repository(repository).build();
        self.visit_rows(&children, |(child, parent): (Digest, Digest), _: ChildKind| {
            let Some(parent) = position(&parent) else { return Ok(()) };
            if let Some(at) = position(&child) {
                content.nodes[at].owners.push(parent);
                return Ok(());
            }
            if last_blob.is_none_or(|(digest, _)| digest != child) {
                last_blob = Some((child, self.load_blob(repository, child, content)?));
            }
            if let Some((_, Some(at))) = last_blob {
                content.blobs[at as usize].1 += 1;
                content.nodes[parent].blobs.push(at);
            }
            Ok(())
        })
    }

    /// Returns a blob's position in `content`, or `None` if the repository does not have it.
    fn load_blob(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        content: &mut Content,
    ) -> Result<Option<u32>, Error> {
        if !self.contains_blob(repository, &digest)? {
            return Ok(None);
        }
        if let Some(at) = content.shared.get(&digest) {
            return Ok(Some(*at));
        }
        let Some(blob) = self.blob(&digest)? else { return Ok(None) };
        let at = content.blobs.len() as u32;
        content.blobs.push((blob.size, 0));
        content.shared.extend((blob.references > 1).then_some((digest, at)));
        Ok(Some(at))
    }

    fn is_from_upstream(&self, repository: &RepositoryName, row: &Manifest, tags: &[Tag]) -> Result<bool, Error> {
        let is_cache = |actor: &str| Ingest::is_actor(actor) && Ingest::job_of(actor).is_none();
        if !is_cache(&row.actor) {
            return Ok(false);
        }
        for tag in tags {
            if self.tag(repository, tag)?.is_some_and(|row| !is_cache(&row.actor)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Push times and pull statistics cover the uses from before a rule was set.
    pub(super) fn recency(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        row: &Manifest,
    ) -> Result<Recency, Error> {
        let RegionPulls(regions) = self.rows.row(&image_key(repository, digest))?.unwrap_or_default();
        let pulled_ms = regions.iter().map(|(_, pulls)| pulls.last_pull_ms.max(pulls.last_check_ms));
        let mut at_ms = pulled_ms.fold(row.pushed_at_ms, u64::max);
        for tag in self.rows.tags_of(repository, digest)? {
            at_ms = at_ms.max(self.tag(repository, &tag)?.map_or(0, |row| row.at_ms));
        }
        let used = self.rows.last_use(repository, digest)?;
        Ok(used.map_or((at_ms, row.revision.0), |used| (at_ms.max(used.at_ms), used.number)))
    }
}

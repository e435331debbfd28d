//! Tracks usage per prefix and enforces quotas.
//!
//! A quota covers everything under its prefix except caches. A quota on `team/app` does not override one on `team`.
//!
//! Invariant: `used` equals the usage of the content counted so far. For a new quota, later commands advance a cursor
//! over the existing content. Until that scan completes, writes may exceed the quota.

use std::collections::BTreeMap;

use domain::injected::{Bug, is_active};
use domain::{Digest, RepositoryName};

use super::team_trash::counted_bytes;
use super::{ApplyContext, ApplyError, ApplyResult};
use crate::level::{QUOTA_LEVEL, SAFEGUARDS_LEVEL, SAFETY_LEVEL};
use crate::outcome::{Outcome, QuotaResource, Refusal};
use crate::rows::{BlobEntry, Manifest, Policy, Quota, QuotaRow, Repository, Usage, UsageCursor};
use crate::table::Error;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::remote::ReadRemotes as _;
use crate::table::space::{self, KeyBuilder, Space};
use crate::table::team::TeamTrash;

/// Refuses `added` if it would exceed any quota that covers the repository. The change also takes `from_trash` bytes
/// out of the default trash.
pub(super) fn check(
    state: &impl ReadState,
    repository: &RepositoryName,
    added: &Usage,
    from_trash: u64,
) -> Result<(), ApplyError> {
    if *added == Usage::default() || !state.has_rows(Space::Quotas)? {
        return Ok(());
    }
    let is_new = state.repository(repository)?.is_none_or(|row| is_empty(&row));
    for (prefix, QuotaRow { allowed, used, cursor: _ }) in state.quotas_of(repository)? {
        let trashed = counted_bytes(state, &prefix, allowed.bytes, from_trash)?;
        let limits = [
            (QuotaResource::Bytes, allowed.bytes, used.bytes + trashed, added.bytes),
            (QuotaResource::Manifests, allowed.manifests, used.manifests, added.manifests),
            (QuotaResource::Tags, allowed.tags, used.tags, added.tags),
            (QuotaResource::Repositories, allowed.repositories, used.repositories, u64::from(is_new)),
        ];
        for (resource, allowed, used, requested) in limits {
            if let Some(allowed) = allowed
                && requested > 0
                && used.saturating_add(if is_active(Bug::ForgetAsked) { 0 } else { requested }) > allowed
            {
                return Err(Refusal::QuotaExceeded { prefix, resource, used, requested, allowed }.into());
            }
        }
    }
    Ok(())
}

/// True if every quota of the repository can fit all its hidden entries together.
pub(super) fn can_fit_hidden_entries(state: &impl ReadState, repository: &RepositoryName) -> Result<bool, Error> {
    for (prefix, quota) in state.quotas_of(repository)? {
        let hidden = TeamTrash::HiddenBytes.bytes_under(state, &prefix)?;
        let total = quota.used.bytes + counted_bytes(state, &prefix, quota.allowed.bytes, 0)? + hidden;
        if quota.allowed.bytes.is_some_and(|allowed| total > allowed) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// True if the repository's usage includes the blob, so that an entry for it adds nothing.
pub(super) fn counts_blob(state: &impl ReadState, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    Ok(state.blob_entry(repository, digest)?.is_some_and(|entry| entry.present)
        || state.contains_key(&TeamTrash::Blobs.key(repository, digest))?)
}

pub(super) fn is_in_default_trash(
    state: &impl ReadState,
    repository: &RepositoryName,
    blob: &Digest,
) -> Result<bool, Error> {
    state.contains_key(&TeamTrash::DefaultBlobs.key(repository, blob))
}

/// An empty repository keeps its row, but does not count against a quota.
pub(super) fn is_empty(row: &Repository) -> bool {
    row.manifests + row.tags + row.blob_entries == 0
}

impl ApplyContext<'_> {
    /// True if quotas also count manifest bytes and repositories at this format level.
    pub(super) fn has_extended_quotas(&self) -> bool {
        self.meta.format_level >= SAFEGUARDS_LEVEL
    }

    /// Restarts the usage scan of every quota after a format upgrade changed what is counted.
    pub(super) fn recount_quotas(&mut self) -> Result<(), Error> {
        for (prefix, mut row) in self.state.all::<String, QuotaRow>(Space::Quotas)? {
            row.used = Usage::default();
            self.begin_counting(&prefix, &mut row, self.state.next_repository_under(&prefix, None)?)?;
            self.state.put(space::quota(&prefix), &row)?;
        }
        Ok(())
    }

    /// Adjusts usage for a manifest. `bytes` is negative for a deletion.
    pub(super) fn count_manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        bytes: i128,
    ) -> Result<(), Error> {
        if !self.has_extended_quotas() {
            return Ok(());
        }
        self.update_usage(repository, Some(digest), |used| {
            used.bytes = u64::try_from(i128::from(used.bytes) + bytes).unwrap_or(0);
        })
    }

    /// Checks the quotas for adding a blob, unless the repository already has it.
    pub(super) fn check_blob_quota(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        size: u64,
    ) -> Result<(), ApplyError> {
        if self.state.blob_entry(repository, digest)?.is_some_and(|entry| entry.present)
            || self.state.is_replay(self.ingest())?
        {
            return Ok(());
        }
        let size = if counts_blob(self.state, repository, digest)? { 0 } else { size };
        let from_trash = if is_in_default_trash(self.state, repository, digest)? { size } else { 0 };
        // A blob that adds no bytes can still create a repository.
        let added = Usage { bytes: size, repositories: u64::from(size == 0), ..Usage::default() };
        check(self.state, repository, &added, from_trash)
    }

    /// Applies `change` to every quota whose scan has already counted the item. The item is the digest `entry`, or the
    /// repository's counters if that is `None`.
    pub(super) fn update_usage(
        &mut self,
        repository: &RepositoryName,
        entry: Option<&Digest>,
        change: impl Fn(&mut Usage),
    ) -> Result<(), Error> {
        if self.meta.format_level < QUOTA_LEVEL || !self.state.has_rows(Space::Quotas)? {
            return Ok(());
        }
        for (prefix, mut row) in self.state.quotas_of(repository)? {
            if row.has_counted(repository, entry) {
                change(&mut row.used);
                self.state.put(space::quota(&prefix), &row)?;
            }
        }
        Ok(())
    }

    /// Sets the quota of a prefix. A quota without limits is deleted.
    pub(super) fn set_quota(&mut self, prefix: &str, allowed: Quota) -> Result<(), Error> {
        if allowed == Quota::default() {
            return self.state.delete(space::quota(prefix));
        }
        if let Some(row) = self.state.quota(prefix)? {
            return self.state.put(space::quota(prefix), &QuotaRow { allowed, ..row });
        }
        self.start_usage_scan(prefix, allowed)
    }

    /// Restarts the usage scans above a prefix whose content has become, or is no longer, a cache.
    pub(super) fn recount_quotas_above(&mut self, cache: &str) -> Result<(), Error> {
        if self.meta.format_level < SAFETY_LEVEL || self.state.next_repository_under(cache, None)?.is_none() {
            return Ok(());
        }
        for prefix in Policy::prefixes(cache).skip(1) {
            if let Some(row) = self.state.quota(prefix)? {
                self.start_usage_scan(prefix, row.allowed)?;
            }
        }
        Ok(())
    }

    fn start_usage_scan(&mut self, prefix: &str, allowed: Quota) -> Result<(), Error> {
        let mut row = QuotaRow { allowed, used: Usage::default(), cursor: None };
        let first = self.state.next_repository_under(prefix, None)?;
        self.begin_counting(prefix, &mut row, first)?;
        self.advance_usage_scan(prefix, row)
    }

    pub(super) fn count_usage(&mut self, prefix: &str) -> ApplyResult {
        if let Some(row) = self.state.quota(prefix)? {
            self.advance_usage_scan(prefix, row)?;
        }
        Ok(Outcome::Done)
    }

    /// Moves the cursor to the `next` repository, or completes the scan if there is none.
    fn begin_counting(&self, prefix: &str, row: &mut QuotaRow, next: Option<RepositoryName>) -> Result<(), Error> {
        row.cursor = None;
        if let Some(repository) = next {
            let is_exempt = self.state.is_exempt_from(prefix, repository.as_str())?;
            let counters = self.state.repository(&repository)?.filter(|_| !is_exempt);
            row.used.manifests += counters.as_ref().map_or(0, |counters| counters.manifests);
            row.used.tags += counters.as_ref().map_or(0, |counters| counters.tags);
            row.used.repositories +=
                u64::from(self.has_extended_quotas() && counters.is_some_and(|row| !is_empty(&row)));
            row.cursor = Some(UsageCursor { repository, last: None });
        }
        Ok(())
    }

    /// The next `limit` digests of a repository that have a blob entry or a manifest, with the bytes that count for
    /// each.
    fn next_sizes(
        &self,
        repository: &RepositoryName,
        last: Option<Digest>,
        limit: usize,
    ) -> Result<Vec<(Digest, u64)>, Error> {
        let mut sizes: BTreeMap<Digest, u64> = BTreeMap::new();
        let blob_entries = KeyBuilder::new(Space::BlobEntries).repository(repository).build();
        let after = last.map(|last| space::blob_entry(repository, &last));
        for (digest, entry) in self.state.list::<Digest, BlobEntry>(&blob_entries, after, limit)? {
            let blob = if entry.present { self.state.blob(&digest)? } else { None };
            sizes.insert(digest, blob.map_or(0, |blob| blob.size));
        }
        let manifests = KeyBuilder::new(Space::Manifests).repository(repository).build();
        let after = last.map(|last| space::manifest(repository, &last));
        if self.has_extended_quotas() {
            for (digest, manifest) in self.state.list::<Digest, Manifest>(&manifests, after, limit)? {
                *sizes.entry(digest).or_default() += manifest.size;
            }
        }
        Ok(sizes.into_iter().take(limit).collect())
    }

    /// Counts the next page of content. Reads up to the per-command row limit and writes only the quota row.
    fn advance_usage_scan(&mut self, prefix: &str, mut row: QuotaRow) -> Result<(), Error> {
        let mut budget = self.rules.command_rows_max;
        while let Some(UsageCursor { repository, last }) = row.cursor.clone().filter(|_| budget > 0) {
            let is_exempt = self.state.is_exempt_from(prefix, repository.as_str())?;
            let page = if is_exempt { Vec::new() } else { self.next_sizes(&repository, last, budget)? };
            for (digest, bytes) in &page {
                row.used.bytes += bytes;
                row.cursor = Some(UsageCursor { repository: repository.clone(), last: Some(*digest) });
            }
            if page.len() < budget {
                let next = self.state.next_repository_under(prefix, Some(repository.as_str()))?;
                self.begin_counting(prefix, &mut row, next)?;
            }
            budget -= page.len().max(1).min(budget);
        }
        self.state.put(space::quota(prefix), &row)
    }
}

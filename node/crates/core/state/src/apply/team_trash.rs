//! Counts the trash that operators have not agreed to store against byte quotas.
//!
//! The *team trash* (format level 16 and later) is every manifest that went to the trash for longer than the operators'
//! period, with its blobs. All of it counts. The *default trash* (format level 21 and later) counts only where it
//! exceeds the size of the quota, so a deletion usually frees the quota at once.
//!
//! A blob that also has a live entry counts only through that entry, so a deletion never raises the usage. Every prefix
//! has its total, so a new quota needs no scan of the trash.

use domain::{Digest, RepositoryName};

use super::ApplyContext;
use crate::level::NAMESPACES_LEVEL;
use crate::rows::Policy;
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::team::{TeamTrash, TrashCounters};
use crate::table::trash::{PeriodRow, TrashedManifest, period_key};

/// The counters for a deletion with this period, if any. Operators choose the period of a namespace's removal.
pub(super) fn counters_for(state: &impl ReadState, name: &str, period_ms: u64) -> Result<Option<TrashCounters>, Error> {
    if state.has_default_trash(name)? {
        return Ok(Some(TrashCounters::DEFAULT));
    }
    let (_, PeriodRow(free_ms)) = state.effective(name, period_key)?;
    // Security control: team-trash-counts
    let is_team_period =
        period_ms > free_ms && state.is_level_active(NAMESPACES_LEVEL)? && state.namespace_removal(name)?.is_none();
    Ok(is_team_period.then_some(TrashCounters::TEAM))
}

/// The bytes in the trash that count against a prefix's quota of `allowed` bytes, once `leaving` bytes have left the
/// default trash.
pub(crate) fn counted_bytes(
    state: &impl ReadState,
    prefix: &str,
    allowed: Option<u64>,
    leaving: u64,
) -> Result<u64, Error> {
    let default = TeamTrash::DefaultBytes.bytes_under(state, prefix)?.saturating_sub(leaving);
    let excess = default.saturating_sub(allowed.unwrap_or(u64::MAX));
    Ok(TeamTrash::Bytes.bytes_under(state, prefix)? + excess)
}

impl ApplyContext<'_> {
    /// Adds a manifest to the counters, or removes it if they include it.
    pub(super) fn count_trash(
        &mut self,
        counters: TrashCounters,
        repository: &RepositoryName,
        (digest, trashed): (&Digest, &TrashedManifest),
        is_added: bool,
    ) -> Result<(), Error> {
        let key = counters.manifests.key(repository, digest);
        if self.state.contains_key(&key)? == is_added {
            return Ok(());
        }
        self.state.set(key, is_added.then_some(&Marker))?;
        let mut bytes = trashed.row.size;
        for blob in &trashed.blobs {
            let count = self.change_count(counters.blobs.key(repository, blob), 1, is_added)?;
            if count == u64::from(is_added)
                && !self.state.blob_entry(repository, blob)?.is_some_and(|entry| entry.present)
            {
                bytes += self.state.blob(blob)?.map_or(0, |row| row.size);
            }
        }
        self.count_bytes(counters.bytes, repository, bytes, is_added)
    }

    /// Changes `counter` for every prefix of `name`.
    pub(super) fn count_bytes(
        &mut self,
        counter: TeamTrash,
        name: &RepositoryName,
        bytes: u64,
        is_added: bool,
    ) -> Result<(), Error> {
        for prefix in Policy::prefixes(name.as_str()) {
            self.change_count(counter.prefix_key(prefix), bytes, is_added)?;
        }
        Ok(())
    }
}

//! Counts the *team trash* against byte quotas (format level 16 and later). That is every manifest that went to the
//! trash for longer than the operators' period, with its blobs.
//!
//! A blob that also has a live entry counts only through that entry, so a deletion never raises the usage. Every prefix
//! has its total, so a new quota needs no scan of the trash.

use domain::{Digest, RepositoryName};

use super::ApplyContext;
use crate::level::NAMESPACES_LEVEL;
use crate::rows::Policy;
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::read::ReadState;
use crate::table::team::TeamTrash;
use crate::table::trash::{PeriodRow, TrashedManifest, period_key};

/// True if a deletion with this period goes to the team trash. Operators choose the period of a namespace's removal.
pub(super) fn is_team_period(state: &impl ReadState, name: &str, period_ms: u64) -> Result<bool, Error> {
    let (_, PeriodRow(free_ms)) = state.effective(name, period_key)?;
    Ok(period_ms > free_ms && state.is_level_active(NAMESPACES_LEVEL)? && state.namespace_removal(name)?.is_none())
}

impl ApplyContext<'_> {
    /// Adds a manifest to the team trash, or removes it if it is there.
    pub(super) fn count_team_trash(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        trashed: &TrashedManifest,
        is_added: bool,
    ) -> Result<(), Error> {
        let key = TeamTrash::Manifests.key(repository, digest);
        if self.state.contains_key(&key)? == is_added {
            return Ok(());
        }
        self.state.set(key, is_added.then_some(&Marker))?;
        let mut bytes = trashed.row.size;
        for blob in &trashed.blobs {
            let count = self.change_count(TeamTrash::Blobs.key(repository, blob), 1, is_added)?;
            if count == u64::from(is_added)
                && !self.state.blob_entry(repository, blob)?.is_some_and(|entry| entry.present)
            {
                bytes += self.state.blob(blob)?.map_or(0, |row| row.size);
            }
        }
        self.count_bytes(TeamTrash::Bytes, repository, bytes, is_added)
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

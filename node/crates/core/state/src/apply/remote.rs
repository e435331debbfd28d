//! Manages upstreams, import jobs and mirrors. All limits here are part of format level 13.

pub(crate) mod eviction;
mod imports;
pub(crate) mod ingest;
mod mirrors;
pub(crate) mod restore;
mod upstreams;

use domain::{NodeId, Revision};

use super::{ApplyContext, ApplyError, ApplyResult, check_limit, names, require};
use crate::codec::Row;
use crate::command::RemoteChange;
use crate::outcome::{LimitKind, Outcome, RemoteRefusal};
use crate::rows::{ImportJob, PushMirror, Remote, RemoteKind, Upstream, WorkerClaim};
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// Rows of each kind.
const REMOTES_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 128;
/// Applies separately to the settings, and to the URLs, user name and secrets together.
const SETTINGS_BYTES_MAX: usize = 256 * 1024;
const PROGRESS_BYTES_MAX: usize = 64 * 1024;

fn check_prefix(prefix: &str) -> Result<(), ApplyError> {
    require(prefix.is_empty() || names::is_repository(prefix), RemoteRefusal::InvalidPrefix)
}

fn check_fence(claim: WorkerClaim, fence: Revision) -> Result<(), ApplyError> {
    require(claim.owner.is_some() && claim.fence == fence, RemoteRefusal::StaleClaim)
}

/// Compares the revision at which a row was last set. 0 expects no row.
fn check_unchanged(kind: RemoteKind, stored: Option<Revision>, expected: Revision) -> Result<(), ApplyError> {
    match stored {
        None => require(expected == Revision(0), RemoteRefusal::NotFound(kind)),
        Some(stored) => require(stored == expected, RemoteRefusal::Conflict(kind)),
    }
}

impl ApplyContext<'_> {
    pub(super) fn change_remote(&mut self, change: &RemoteChange) -> ApplyResult {
        match change {
            RemoteChange::SetUpstream(row) => self.set_upstream(row)?,
            RemoteChange::RemoveUpstream { name, purge } => self.remove_upstream(name, *purge)?,
            RemoteChange::ReportGone { repository, tag } => self.report_gone(repository, tag)?,
            RemoteChange::SetImport(job) => self.set_import(job, false)?,
            RemoteChange::SetRestoringImport(job) => self.set_import(job, true)?,
            RemoteChange::SetImportPhase { name, phase } => self.set_import_phase(name, *phase)?,
            RemoteChange::Import(name, change) => self.change_import(name, *change)?,
            RemoteChange::ReportImport(report) => self.record_import_report(report)?,
            RemoteChange::SetMirror(row) => self.set_mirror(row)?,
            RemoteChange::Mirror(name, change) => self.change_mirror(name, *change)?,
            RemoteChange::ReportMirror(report) => self.record_mirror_report(report)?,
            RemoteChange::ReportSent(report) => self.record_sent(report)?,
            RemoteChange::ReportSentBatch(batch) => self.record_sent_batch(batch)?,
            RemoteChange::Reseal { kind, name, before, sealed } => match kind {
                RemoteKind::Upstream => {
                    self.reseal::<Upstream>(named(Space::Upstreams, name), before, sealed, |row| &mut row.remote)?;
                }
                RemoteKind::Import => {
                    self.reseal::<ImportJob>(named(Space::Imports, name), before, sealed, |row| &mut row.remote)?;
                }
                RemoteKind::Mirror => {
                    self.reseal::<PushMirror>(named(Space::Mirrors, name), before, sealed, |row| &mut row.remote)?;
                }
            },
            RemoteChange::Evict(eviction) => self.evict(eviction)?,
            RemoteChange::AdvancePurge => self.advance_purge()?,
            RemoteChange::AdvanceCleanup => self.advance_cleanup()?,
        }
        Ok(Outcome::Done)
    }

    /// Leaves the claim and `changed` alone, so that a key rotation interrupts no worker.
    fn reseal<R: Row>(
        &mut self,
        key: Vec<u8>,
        before: &[u8],
        sealed: &[u8],
        remote: fn(&mut R) -> &mut Remote,
    ) -> Result<(), ApplyError> {
        check_limit(LimitKind::RemoteBytes, sealed.len(), SETTINGS_BYTES_MAX)?;
        if let Some(mut row) = self.state.row(&key)?
            && remote(&mut row).sealed == before
        {
            remote(&mut row).sealed = sealed.to_vec();
            self.state.put(key, &row)?;
        }
        Ok(())
    }

    fn check_remote(&self, space: Space, name: &str, remote: &Remote, settings: &[u8]) -> Result<(), ApplyError> {
        let is_name = name.len() <= NAME_BYTES_MAX && !name.contains('/') && name.split(':').all(names::is_repository);
        require(is_name, RemoteRefusal::InvalidName)?;
        let Remote { url, realm, username, credential_helper, egress, sealed } = remote;
        let bytes = url.len() + realm.len() + username.len() + credential_helper.len() + sealed.len();
        check_limit(LimitKind::RemoteBytes, bytes.max(settings.len()), SETTINGS_BYTES_MAX)?;
        check_limit(LimitKind::RemoteRules, egress.networks.len() + egress.ports.len(), self.rules.egress_max)?;
        let names: Vec<String> = self.state.keys(&space::root(space), None, REMOTES_MAX)?;
        check_limit(LimitKind::Remotes, names.iter().filter(|other| *other != name).count() + 1, REMOTES_MAX)
    }

    fn revoked_claim(&self) -> WorkerClaim {
        WorkerClaim { owner: None, fence: self.index }
    }

    fn new_claim(&self, node: NodeId, is_available: bool) -> Result<WorkerClaim, ApplyError> {
        self.require_node(node)?;
        require(is_available, RemoteRefusal::StaleClaim)?;
        Ok(WorkerClaim { owner: Some(node), fence: self.index })
    }
}

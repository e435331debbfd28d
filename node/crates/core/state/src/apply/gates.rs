//! Manages signers, gates and overrides (format level 14 and later).
//!
//! `apply` can neither verify a signature nor read a findings document. Nodes do that, and propose the results as
//! facts. Each fact names what it was derived from, so that it stops counting as soon as any of that changes.

pub(crate) mod blocks;
mod facts;
pub(crate) mod images;
mod notices;
pub(super) mod promotion;
pub(crate) mod query;
pub(crate) mod verdict;

use domain::role::is_operator_name;
use domain::{Digest, RepositoryName, Revision};

use super::{ApplyContext, ApplyError, ApplyResult, check_lifetime, check_limit, names, require};
use crate::command::GateChange;
use crate::outcome::{GateError, InvalidCommand, LimitKind, Outcome};
use crate::rows::{Gate, GateOverride, GateRow, LastChange, Signer, SignerTrust};
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::gates::{active_override, expiry_key, gate_key, gates_of, image_key, signer_revision};
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// Part of the format level.
const OVERRIDES_PER_TICK: usize = 250;
const NAMESPACE_GATES_MAX: usize = 100;

impl ApplyContext<'_> {
    pub(super) fn change_gate(&mut self, change: &GateChange) -> ApplyResult {
        match change {
            GateChange::SetSigner { name, trust: Some(trust) } => self.set_signer(name, trust)?,
            GateChange::SetSigner { name, trust: None } => {
                signer_revision(self.state, name)?.ok_or_else(|| GateError::UnknownSigner { name: name.clone() })?;
                self.state.delete(named(Space::Signers, name))?;
                self.state.delete(named(Space::SignerTrusts, name))?;
            }
            GateChange::SetGate { prefix, gate: Some(gate) } => self.set_gate(prefix, gate)?,
            GateChange::SetGate { prefix, gate: None } => {
                let before: GateRow = self.state.row(&gate_key(prefix))?.ok_or(GateError::UnknownGate)?;
                self.state.delete(gate_key(prefix))?;
                if before.gate.deny.is_some() {
                    self.start_scan_backfill(Gate::prefix_of(prefix))?;
                }
            }
            GateChange::SetOverride { repository, digest, reason, ttl_ms } => {
                self.set_override(repository, digest, reason, *ttl_ms)?;
            }
            GateChange::RemoveOverride { repository, digest } => {
                active_override(self.state, repository, digest)?.ok_or(GateError::UnknownOverride)?;
                self.delete_override(repository, digest)?;
            }
            GateChange::SetBlock { digest, import, reason, parts, details } => {
                self.set_block((digest, import), reason.as_deref(), parts, details)?;
            }
            GateChange::ExtendBlocks { manifest, parts, blobs } => self.extend_blocks(manifest, parts, blobs)?,
            GateChange::AdvanceDigestIndex => self.advance_digest_index()?,
            GateChange::RecordFacts { repository, evidence, checked, deferred, seen } => {
                self.record_facts(repository, evidence, checked, deferred, *seen)?;
            }
            GateChange::FinishPass { prefix, seen, is_settled } => self.finish_gate_pass(prefix, *seen, *is_settled)?,
        }
        Ok(Outcome::Done)
    }

    fn last_change(&self) -> Result<LastChange, Error> {
        Ok(LastChange { revision: self.index, at_ms: self.proposal.wall_ms, actor: self.stored_actor()? })
    }

    fn check_room_in(&self, space: Space, kind: LimitKind, allowed: usize) -> Result<(), ApplyError> {
        check_limit(kind, self.state.count_rows(space)?.min(allowed) + 1, allowed)
    }

    fn set_signer(&mut self, name: &str, trust: &SignerTrust) -> Result<(), ApplyError> {
        require(is_operator_name(name), InvalidCommand::OperatorName)?;
        let bytes = match trust {
            SignerTrust::Key(pem) => pem.len(),
            SignerTrust::Keyless { issuer, identity, trusted_root } => {
                issuer.len() + identity.len() + trusted_root.as_ref().map_or(0, String::len)
            }
        };
        check_limit(LimitKind::CertificateBytes, bytes, Signer::BYTES_MAX)?;
        let before: Option<SignerTrust> = self.state.row(&named(Space::SignerTrusts, name))?;
        match &before {
            Some(before) if before == trust => return Ok(()),
            Some(_) => {}
            None => self.check_room_in(Space::Signers, LimitKind::Signers, Signer::COUNT_MAX)?,
        }
        // Updating a trusted root is routine, so it must not stop pulls. Another key or identity acts immediately.
        let has_same_identity = before.is_some_and(|before| before.has_same_identity(trust));
        let tolerated = signer_revision(self.state, name)?.filter(|_| has_same_identity);
        let changed = self.last_change()?;
        self.state.put(named(Space::Signers, name), &changed)?;
        self.state.put(named(Space::SignerTrusts, name), trust)?;
        for id in self.state.gate_index()?.naming(name) {
            let Some(mut row) = self.state.row::<GateRow>(&gate_key(&id))? else { continue };
            match tolerated {
                None => row.reverifying.retain(|(signer, _)| signer != name),
                Some(_) if row.reverifying.iter().any(|(signer, _)| signer == name) => {}
                Some(revision) => row.reverifying.push((name.to_owned(), revision)),
            }
            self.request_gate_pass(&id, row)?;
        }
        Ok(())
    }

    /// Half of all gates are reserved for operators.
    fn check_team_gate_limit(&self, prefix: &str) -> Result<(), ApplyError> {
        let ids = self.names_near(Space::Gates, prefix)?;
        let existing = ids.iter().filter(|id| Gate::is_team(id)).map(|id| Gate::prefix_of(id));
        self.check_namespace_limit(LimitKind::Gates, prefix, existing, NAMESPACE_GATES_MAX)?;
        check_limit(LimitKind::Gates, self.state.count_rows(Space::Gates)? + 1, Gate::COUNT_MAX / 2)
    }

    fn check_gate(&self, id: &str, gate: &Gate) -> Result<(), ApplyError> {
        require(id.is_empty() || names::is_repository(Gate::prefix_of(id)), InvalidCommand::Prefix)?;
        self.check_policy_globs(&gate.tags)?;
        check_limit(LimitKind::GateSigners, gate.signed_by.len(), Gate::SIGNERS_MAX)?;
        require(gate.deny.is_some() || !gate.signed_by.is_empty(), GateError::NoRequirement)?;
        if gate.deny.is_none() && (gate.fixable || gate.allow_unscanned || gate.allow_artifacts) {
            return Err(GateError::NoSeverity.into());
        }
        require(!gate.tags.is_empty() || gate.pulls, GateError::NoTarget)?;
        for name in &gate.signed_by {
            signer_revision(self.state, name)?.ok_or_else(|| GateError::MissingSigner { name: name.clone() })?;
        }
        Ok(())
    }

    fn set_gate(&mut self, id: &str, gate: &Gate) -> Result<(), ApplyError> {
        self.check_gate(id, gate)?;
        let prefix = Gate::prefix_of(id);
        let before: Option<GateRow> = self.state.row(&gate_key(id))?;
        match &before {
            Some(before) if before.gate == *gate => return Ok(()),
            Some(_) => {}
            None if Gate::is_team(id) => self.check_team_gate_limit(prefix)?,
            None => self.check_room_in(Space::Gates, LimitKind::Gates, Gate::COUNT_MAX)?,
        }
        let has_facts = before.as_ref().is_some_and(|row| row.is_ready() && gate.needs_only_facts_of(&row.gate))
            || self.state.next_repository_under(prefix, None)?.is_none();
        let did_scan = before.as_ref().is_some_and(|row| row.gate.deny.is_some());
        let mut reverifying = before.as_ref().map(|row| row.reverifying.clone()).unwrap_or_default();
        reverifying.retain(|(signer, _)| gate.signed_by.contains(signer));
        let (checked, pass_due) = if has_facts {
            (Some(gate.clone()), before.and_then(|row| row.pass_due))
        } else {
            (before.and_then(|row| row.checked), Some(self.index))
        };
        let row = GateRow { gate: gate.clone(), changed: self.last_change()?, checked, pass_due, reverifying };
        self.state.put(gate_key(id), &row)?;
        // The backfill also ends the notices of the images that pass the new settings.
        let has_notices = self.state.contains_prefix(&named(Space::PullNotices, prefix))?;
        if has_notices || did_scan != gate.deny.is_some() {
            self.start_scan_backfill(prefix)?;
        }
        Ok(())
    }

    fn set_override(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        reason: &str,
        ttl_ms: u64,
    ) -> Result<(), ApplyError> {
        if reason.bytes().all(|byte| byte.is_ascii_whitespace()) || reason.len() > GateOverride::REASON_BYTES_MAX {
            return Err(GateError::Reason.into());
        }
        check_lifetime(ttl_ms, GateOverride::TTL_MS_MAX)?;
        if !self.state.contains_key(&image_key(Space::GateOverrides, repository, digest))? {
            self.check_room_in(Space::GateOverrides, LimitKind::GateOverrides, GateOverride::COUNT_MAX)?;
        }
        let expires_ms = self.now_ms() + ttl_ms;
        let row = GateOverride { reason: reason.to_owned(), expires_ms, changed: self.last_change()? };
        self.delete_override(repository, digest)?;
        self.state.put(expiry_key(expires_ms, repository, digest), &Marker)?;
        Ok(self.state.put(image_key(Space::GateOverrides, repository, digest), &row)?)
    }

    fn delete_override(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let key = image_key(Space::GateOverrides, repository, digest);
        let Some(row) = self.state.row::<GateOverride>(&key)? else { return Ok(()) };
        self.state.delete(expiry_key(row.expires_ms, repository, digest))?;
        self.state.delete(key)
    }

    /// Deletes expired overrides. Called at every tick.
    pub(super) fn prune_gate_overrides(&mut self) -> Result<(), Error> {
        let now_ms = self.now_ms();
        let oldest: Vec<(u64, RepositoryName, Digest)> =
            self.state.keys(&space::root(Space::OverrideExpiries), None, OVERRIDES_PER_TICK)?;
        for (_, repository, digest) in oldest.iter().filter(|(expires_ms, ..)| *expires_ms <= now_ms) {
            self.delete_override(repository, digest)?;
        }
        Ok(())
    }

    fn request_gate_pass(&mut self, prefix: &str, row: GateRow) -> Result<(), Error> {
        self.state.put(gate_key(prefix), &GateRow { pass_due: Some(self.index), ..row })
    }

    /// Makes the leader assess images again, after findings or exceptions have changed for a repository or prefix.
    pub(super) fn request_gate_passes(&mut self, name: &str) -> Result<(), Error> {
        let below = if name.is_empty() { String::new() } else { format!("{name}/") };
        let rests: Vec<String> = self.state.keys(&gate_key(&below), None, usize::MAX)?;
        let longer = rests.iter().map(|rest| format!("{below}{rest}"));
        for prefix in gates_of(self.state, name)?.into_iter().map(|(id, _)| id).chain(longer) {
            if let Some(row) = self.state.row::<GateRow>(&gate_key(&prefix))?.filter(|row| row.gate.deny.is_some()) {
                self.request_gate_pass(&prefix, row)?;
            }
        }
        Ok(())
    }

    fn finish_gate_pass(&mut self, prefix: &str, seen: Revision, is_settled: bool) -> Result<(), Error> {
        let Some(mut row) = self.state.row::<GateRow>(&gate_key(prefix))? else { return Ok(()) };
        // No read has waited for this command, so it must not change a verdict.
        if is_settled && !row.is_settled() {
            return Ok(());
        }
        for (signer, oldest) in std::mem::take(&mut row.reverifying) {
            if signer_revision(self.state, &signer)?.is_some_and(|revision| revision > seen) {
                row.reverifying.push((signer, oldest));
            }
        }
        if seen >= row.changed.revision {
            row.checked = Some(row.gate.clone());
        }
        row.pass_due = row.pass_due.filter(|due| *due > seen);
        self.state.put(gate_key(prefix), &row)
    }
}

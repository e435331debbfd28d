//! Sets the source of the advisory database, and activates or rejects what appears there.

use domain::{Digest, Revision};

use super::records::added_then_removed;
use super::{check_size, require};
use crate::apply::{ApplyContext, ApplyError};
use crate::command::{DatabaseCheck, ScanChange};
use crate::outcome::{Refusal, ScanRefusal};
use crate::rows::{
    ActiveDatabase, DatabaseArtifact, DatabaseCandidate, DatabaseReference, DatabaseSource, RejectedDatabase,
    ScanDatabase,
};
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::scan::{Outdated, ReadScans as _};
use crate::table::space::{self, Space};

/// Rows store these reasons, so they must not change.
const OLDER: &str = "it was built before the active database";
const FROM_THE_FUTURE: &str = "its build time is in the future";
/// A later build time would block every honest database until then. Part of format level 14.
const CLOCK_SKEW_MS_MAX: u64 = 86_400_000;

impl ApplyContext<'_> {
    pub(super) fn set_scan_database(&mut self, source: Option<&DatabaseSource>) -> Result<(), Error> {
        let database = self.state.scan_database()?;
        let active = database.active.filter(|_| source.is_some());
        let generation = database.generation;
        self.write_scan_database(&ScanDatabase { source: source.cloned(), generation, active, rejected: None })
    }

    pub(super) fn check_scan_database(
        &mut self,
        candidate: &DatabaseCandidate,
        check: &DatabaseCheck,
    ) -> Result<(), ApplyError> {
        // Security control: scan-database-source
        require(self.state.database_candidate()? == Some(*candidate), ScanRefusal::NotCandidate)?;
        let database = self.state.scan_database()?;
        let at_ms = self.proposal.wall_ms;
        let active_ms = database.active.as_ref().map_or(0, |active| active.built_ms);
        let reason = match check {
            DatabaseCheck::Failed { reason } => reason.as_str(),
            DatabaseCheck::Passed { built_ms, .. } if *built_ms < active_ms => OLDER,
            DatabaseCheck::Passed { built_ms, .. } if *built_ms > at_ms + CLOCK_SKEW_MS_MAX => FROM_THE_FUTURE,
            DatabaseCheck::Passed { built_ms, layer, java_layer } => {
                let source = database.source.as_ref().ok_or(ScanRefusal::NotCandidate)?;
                let advisories = self.database_artifact(&source.advisories, candidate.advisories, *layer)?;
                let java = match (source.java.as_ref().zip(candidate.java), java_layer) {
                    (Some((reference, manifest)), Some(layer)) => {
                        Some(self.database_artifact(reference, manifest, *layer)?)
                    }
                    (None, None) => None,
                    (Some(_), None) | (None, Some(_)) => return Err(ScanRefusal::Mismatch.into()),
                };
                let active = ActiveDatabase { advisories, java, built_ms: *built_ms, activated_ms: at_ms };
                return Ok(self.activate_database(database, active)?);
            }
        };
        check_size(reason.len(), ScanChange::REASON_BYTES_MAX)?;
        let rejected = Some(RejectedDatabase { candidate: *candidate, reason: reason.to_owned(), at_ms });
        Ok(self.write_scan_database(&ScanDatabase { rejected, ..database })?)
    }

    fn database_artifact(
        &self,
        DatabaseReference { repository, .. }: &DatabaseReference,
        manifest: Digest,
        layer: Digest,
    ) -> Result<DatabaseArtifact, ApplyError> {
        require(self.state.contains_key(&space::child(repository, &layer, &manifest))?, ScanRefusal::Mismatch)?;
        if !self.state.blob_entry(repository, &layer)?.is_some_and(|entry| entry.present) {
            return Err(Refusal::UnknownDigests { digests: vec![layer] }.into());
        }
        Ok(DatabaseArtifact { repository: repository.clone(), manifest, layer })
    }

    fn activate_database(&mut self, before: ScanDatabase, active: ActiveDatabase) -> Result<(), Error> {
        // Images with JAR files could not be scanned fully without a Java database.
        let gains_java = active.java.is_some() && before.active.is_none_or(|active| active.java.is_none());
        let outdated = Outdated { all: Revision(0), failed: if gains_java { self.index } else { Revision(0) } };
        let generation = before.generation + 1;
        let database = ScanDatabase { source: before.source, generation, active: Some(active), rejected: None };
        self.write_scan_database(&database)?;
        self.restart_scan_backfill("", outdated)?;
        self.advance_scan_backfill()
    }

    /// Also moves the blob references from the earlier active database to the new one.
    fn write_scan_database(&mut self, database: &ScanDatabase) -> Result<(), Error> {
        let before = self.state.scan_database()?;
        for (active, is_added) in added_then_removed(before.active.as_ref(), database.active.as_ref()) {
            for artifact in active.artifacts() {
                self.count_scan_entry(&artifact.repository, &artifact.layer, is_added)?;
            }
        }
        self.state.put(space::root(Space::ScanDatabase), database)
    }
}

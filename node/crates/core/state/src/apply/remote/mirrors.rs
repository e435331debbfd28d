//! Manages mirrors. Only the node that holds a mirror's fence may advance its cursor.

use super::{PROGRESS_BYTES_MAX, check_fence, check_prefix, check_unchanged};
use crate::apply::{ApplyContext, ApplyError, check_limit};
use crate::command::{MirrorReport, SentBatch, SentReport, WorkerChange};
use crate::outcome::{LimitKind, RemoteRefusal};
use crate::rows::{PushMirror, RemoteKind};
use crate::table::events::event_log;
use crate::table::identity::named;
use crate::table::remote::{ReadRemotes as _, SentRow, sent_key};
use crate::table::space::Space;

/// Part of format level 14.
const SENT_DIGESTS_MAX: usize = 2;
const NOT_FOUND: RemoteRefusal = RemoteRefusal::NotFound(RemoteKind::Mirror);

impl ApplyContext<'_> {
    pub(super) fn set_mirror(&mut self, requested: &PushMirror) -> Result<(), ApplyError> {
        let PushMirror { name, prefix, remote, settings, changed, .. } = requested.clone();
        self.check_remote(Space::Mirrors, &name, &remote, &settings)?;
        check_prefix(&prefix)?;
        let before = self.state.mirror(&name)?;
        check_unchanged(RemoteKind::Mirror, before.as_ref().map(|row| row.changed), changed)?;
        let before = before.unwrap_or(PushMirror { cursor: event_log(self.state)?.newest, ..PushMirror::default() });
        let (changed, claim, resyncs) = (self.index, self.revoked_claim(), before.resyncs + 1);
        let row = PushMirror { name, prefix, remote, settings, changed, claim, resyncs, ..before };
        self.state.put(named(Space::Mirrors, &row.name), &row)?;
        Ok(self.update_subscribed_kinds()?)
    }

    pub(super) fn change_mirror(&mut self, name: &str, change: WorkerChange) -> Result<(), ApplyError> {
        let mut row = self.state.mirror(name)?.ok_or(NOT_FOUND)?;
        match change {
            WorkerChange::Remove => {
                self.state.delete(named(Space::Mirrors, name))?;
                if let Some(ledger) = self.state.mirror_ledger(name)? {
                    self.state.delete(named(Space::MirrorLedgers, name))?;
                    self.discard_records(ledger, &[])?;
                }
                return Ok(self.update_subscribed_kinds()?);
            }
            WorkerChange::Pause(true) => (row.is_paused, row.claim) = (true, self.revoked_claim()),
            WorkerChange::Pause(false) => row.is_paused = false,
            WorkerChange::RequestPass => row.resyncs += 1,
            WorkerChange::Claim { node, replaces } => {
                row.claim = self.new_claim(node, !row.is_paused && row.claim.fence == replaces)?;
            }
        }
        Ok(self.state.put(named(Space::Mirrors, name), &row)?)
    }

    pub(super) fn record_sent(&mut self, report: &SentReport) -> Result<(), ApplyError> {
        let SentReport { name, fence, item, digests } = report.clone();
        self.record_sent_batch(&SentBatch { name, fence, records: vec![(item, digests)] })
    }

    /// Records are keyed by the revision of the first one, so a new mirror with the same name inherits none.
    pub(super) fn record_sent_batch(&mut self, batch: &SentBatch) -> Result<(), ApplyError> {
        let SentBatch { name, fence, records } = batch;
        check_limit(LimitKind::ReportChanges, records.len(), SentBatch::RECORDS_MAX)?;
        for (_, digests) in records {
            check_limit(LimitKind::ReportChanges, digests.len(), SENT_DIGESTS_MAX)?;
        }
        check_fence(self.state.mirror(name)?.ok_or(NOT_FOUND)?.claim, *fence)?;
        let ledger = self.state.mirror_ledger(name)?.unwrap_or(self.index);
        self.state.put(named(Space::MirrorLedgers, name), &ledger)?;
        for (item, digests) in records {
            let row = (!digests.is_empty()).then(|| SentRow(digests.clone()));
            self.state.set(sent_key(ledger, item), row.as_ref())?;
        }
        Ok(())
    }

    pub(super) fn record_mirror_report(&mut self, report: &MirrorReport) -> Result<(), ApplyError> {
        let MirrorReport { name, fence, cursor, progress } = report.clone();
        check_limit(LimitKind::ReportBytes, progress.len(), PROGRESS_BYTES_MAX)?;
        let row = self.state.mirror(&name)?.ok_or(NOT_FOUND)?;
        check_fence(row.claim, fence)?;
        Ok(self.state.put(named(Space::Mirrors, &name), &PushMirror { cursor, progress, ..row })?)
    }
}

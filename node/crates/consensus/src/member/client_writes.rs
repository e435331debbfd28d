//! Counts the leader's client writes by the region that received them, for leader placement.

use std::collections::BTreeMap;

use domain::RegionId;
use parking_lot::Mutex;
use state::command::{Command, Proposal};

#[derive(Default)]
pub(crate) struct ClientWrites(Mutex<BTreeMap<RegionId, u64>>);

impl ClientWrites {
    /// Ignores background work, because no client waits for it and every region causes some.
    pub(crate) fn record(&self, proposal: &Proposal) {
        if matches!(
            proposal.command,
            Command::RecordBlob { .. }
                | Command::MountBlob { .. }
                | Command::UnlinkBlob { .. }
                | Command::PutManifest(_)
                | Command::DeleteManifest { .. }
                | Command::DeleteTag { .. }
        ) {
            *self.0.lock().entry(proposal.region).or_default() += 1;
        }
    }

    /// Returns the counts since the last call.
    pub(crate) fn take(&self) -> BTreeMap<RegionId, u64> {
        std::mem::take(&mut self.0.lock())
    }
}

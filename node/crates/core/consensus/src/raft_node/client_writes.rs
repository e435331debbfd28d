//! Counts the leader's client writes by the member that received them, for leader placement.

use std::collections::BTreeMap;

use domain::MemberId;
use parking_lot::Mutex;
use state::command::{Command, Proposal};

#[derive(Default)]
pub(crate) struct ClientWrites(Mutex<BTreeMap<MemberId, u64>>);

impl ClientWrites {
    /// Ignores background work, because no client waits for it and every member causes some.
    pub(crate) fn record(&self, proposal: &Proposal) {
        if matches!(
            proposal.command,
            Command::RecordBlob { .. }
                | Command::MountBlob { .. }
                | Command::DeleteBlobEntry { .. }
                | Command::PutManifest(_)
                | Command::DeleteManifest { .. }
                | Command::DeleteTag { .. }
        ) {
            *self.0.lock().entry(proposal.member).or_default() += 1;
        }
    }

    /// Returns the counts since the last call.
    pub(crate) fn take(&self) -> BTreeMap<MemberId, u64> {
        std::mem::take(&mut self.0.lock())
    }
}

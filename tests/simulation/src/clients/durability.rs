//! Checks that a write which is reported as durable is in the logs of enough regions. Siblings count once.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::Handle;
use domain::Revision;
use state::rows::MemberState;
use tokio::time::Instant;

use super::{Clients, REQUEST_TIMEOUT};
use crate::host::Host;
use crate::oracle::Key;
use crate::plan::Event;

async fn wait_for_regions(handle: &Handle, revision: Revision, required: consensus::LogRequirement) -> Option<()> {
    handle.writes.wait_for_log_replicas(revision, required, Instant::now() + REQUEST_TIMEOUT / 4).await.ok()
}

/// Returns the number of regions, once all are reported to have the entry.
async fn wait_for_all(handle: Arc<Handle>, revision: Revision) -> Option<usize> {
    let regions = handle.local_view().ok()?.regions().ok()?.len();
    let need = u32::try_from(regions).expect("region count fits in u32");
    wait_for_regions(&handle, revision, consensus::LogRequirement { need, counts_witnesses: false }).await?;
    Some(regions)
}

/// Waits as the registry does before it acknowledges a tag move with durability `majority`. Returns the size of that
/// majority, which is calculated without the rule under test.
async fn wait_for_majority(handle: Arc<Handle>, revision: Revision) -> Option<usize> {
    let members = handle.local_view().ok()?.members().ok()?;
    let ready: BTreeSet<_> =
        members.iter().filter(|member| member.state == MemberState::Ready).map(|member| member.region).collect();
    // All repositories have the same policy.
    let repository = Key::all().next()?.repository();
    let required = handle.writes.required_log_replicas(&repository).ok()?;
    if let Some(required) = required {
        wait_for_regions(&handle, revision, required).await?;
    }
    Some(ready.len() / 2 + 1)
}

impl Clients<'_> {
    pub(super) async fn check_durability(&self, host: &Host, revision: Revision) {
        let reported = if self.plan.has_siblings() {
            host.call(|handle| wait_for_majority(handle, revision)).await
        } else {
            host.call(|handle| wait_for_all(handle, revision)).await
        };
        let Some(required) = reported.flatten() else { return };
        // A corrupt log loses entries that it once had.
        if self.plan.events.iter().any(|planned| matches!(planned.event, Event::CorruptLog { .. })) {
            return;
        }
        let mut regions = BTreeSet::new();
        for holder in self.hosts.iter().filter(|holder| holder.node().is_some()) {
            let region = holder.site().region;
            // Reading a disk is expensive.
            if regions.len() < required && !regions.contains(&region) && holder.has_durable_entry(revision.0) {
                regions.insert(region);
            }
        }
        let found = regions.len();
        if found < required {
            let violation = format!("entry {revision} was reported durable in {required} regions, but is in {found}");
            self.verdict.fail(self.trace, violation);
        }
    }
}

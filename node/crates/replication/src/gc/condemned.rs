//! Deletes this store's condemned replicas and reports the deletions. The work is read from the state, so a node that
//! caught up from a snapshot misses nothing.

use std::sync::Arc;
use std::time::Duration;

use consensus::WatchTopic;
use domain::Revision;
use domain::injected::{Bug, is_active};
use domain::limits::REPORT_DIGESTS_MAX;
use state::command::ReplicaRef;
use tracing::{debug, warn};

use crate::context::Context;
use crate::metadata::Metadata;
use crate::report::{ReportOutcome, Reporter};

/// Pause after a round in which a replica was pinned or could not be deleted.
const RETRY_MS: u64 = 1_000;
const IDLE_POLL_MS: u64 = 30_000;

/// Waits until this process's `OpenStore` entry is applied, then runs until shutdown.
pub(crate) async fn run(context: Context, reporter: Arc<Reporter>, metadata: Metadata) {
    let mut changes = metadata.reads.watch(WatchTopic::Condemned);
    tokio::select! {
        () = context.tasks.cancelled() => return,
        _ = metadata.writes.wait_for_claim() => {}
    }
    let since = if is_active(Bug::DeleteOnNews) { metadata.reads.quorum().applied } else { Revision(0) };
    loop {
        let pause_ms = match delete_page(&context, &reporter, &metadata, since).await {
            Ok(pause_ms) => pause_ms,
            Err(error) => {
                warn!(code = "gc_sweep_failed", %error, "could not list condemned replicas; will retry");
                RETRY_MS
            }
        };
        tokio::select! {
            () = context.tasks.cancelled() => return,
            _ = changes.changed(), if pause_ms == IDLE_POLL_MS => {}
            () = tokio::time::sleep(Duration::from_millis(pause_ms)) => {}
        }
    }
}

/// Returns the pause before the next page, in milliseconds.
async fn delete_page(
    context: &Context,
    reporter: &Reporter,
    metadata: &Metadata,
    since: Revision,
) -> Result<u64, state::view::Error> {
    let store = metadata.reads.identity().store;
    let rows = metadata.reads.local_view()?.condemned(store, REPORT_DIGESTS_MAX)?;
    let mut deleted = Vec::new();
    for row in rows.iter().filter(|row| row.index > since) {
        let (digest, copy) = (row.digest, row.replica);
        match context.blobs.delete_replica(digest, copy).await {
            Ok(true) => deleted.push(ReplicaRef { digest, replica: copy }),
            Ok(false) => debug!(%digest, %copy, "condemned replica is pinned; will retry"),
            Err(error) => {
                warn!(
                    code = "gc_delete_failed",
                    %digest, %copy, %error,
                    "could not delete condemned replica; will retry"
                )
            }
        }
    }
    let is_incomplete = deleted.len() < rows.len();
    Ok(match reporter.deleted(deleted).await {
        ReportOutcome::Applied(_) if !is_incomplete && rows.len() == REPORT_DIGESTS_MAX => 0,
        ReportOutcome::Applied(_) if !is_incomplete => IDLE_POLL_MS,
        ReportOutcome::Applied(_) | ReportOutcome::Refused | ReportOutcome::Abandoned => RETRY_MS,
    })
}

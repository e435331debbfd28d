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

/// Pause after a round that could not delete everything.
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
            Ok(RoundOutcome::More) => 0,
            Ok(RoundOutcome::Incomplete) => RETRY_MS,
            Ok(RoundOutcome::Done) => IDLE_POLL_MS,
            Err(error) => {
                warn!(code = "gc_sweep_failed", error = %error, "could not list condemned replicas; will retry");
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

enum RoundOutcome {
    /// A full page was deleted, and more may follow.
    More,
    /// A replica is pinned or could not be deleted.
    Incomplete,
    Done,
}

async fn delete_page(
    context: &Context,
    reporter: &Reporter,
    metadata: &Metadata,
    since: Revision,
) -> Result<RoundOutcome, String> {
    let store = metadata.reads.identity().store;
    let rows = metadata
        .reads
        .local_view()
        .and_then(|view| view.condemned(store, REPORT_DIGESTS_MAX))
        .map_err(|error| error.to_string())?;
    let mut deleted = Vec::new();
    for row in rows.iter().filter(|row| row.index > since) {
        match context.blobs.delete_replica(row.digest, row.replica).await {
            Ok(true) => deleted.push(ReplicaRef { digest: row.digest, replica: row.replica }),
            Ok(false) => debug!(digest = %row.digest, copy = %row.replica, "condemned replica is pinned; will retry"),
            Err(error) => {
                warn!(
                    code = "gc_delete_failed",
                    digest = %row.digest,
                    copy = %row.replica,
                    error = %error,
                    "could not delete condemned replica; will retry"
                )
            }
        }
    }
    let is_incomplete = deleted.len() < rows.len();
    let outcome = reporter.deleted(deleted).await;
    Ok(match outcome {
        ReportOutcome::Applied(_) if !is_incomplete && rows.len() == REPORT_DIGESTS_MAX => RoundOutcome::More,
        ReportOutcome::Applied(_) if !is_incomplete => RoundOutcome::Done,
        ReportOutcome::Applied(_) | ReportOutcome::Refused | ReportOutcome::Abandoned => RoundOutcome::Incomplete,
    })
}

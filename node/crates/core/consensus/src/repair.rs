//! Confirms state corruption, and repairs it with a peer's snapshot.
//!
//! The state file verifies each page that it reads. Recomputing the state hash finds corrupt pages that nobody reads,
//! and rows that were already wrong when their page was written.
//!
//! Until the repair completes, the node marks reads as stale, never answers "not found", avoids leading and sends no
//! snapshots. A node without peers reports the corruption and continues.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::limits;
use runtime::threads::JobError;
use runtime::{Backoff, clock};
use tokio_util::sync::CancellationToken;

use crate::log::LogStore;
use crate::model::ChannelClass;
use crate::network::calls;
use crate::raft_node::RaftNode;
use crate::state_machine::{SpoolManager, StagedState};

/// Interval between background verifications. A read that hits corruption triggers one immediately.
const VERIFY_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Delay of the verification after a start, so that it does not compete with the first requests.
const START_DELAY: Duration = Duration::from_secs(10);
/// Rate limit of a background verification. One GiB takes 16 seconds, during which its pages stay pinned.
const VERIFY_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;
/// Bytes verified between pauses.
const VERIFY_STEP_BYTES: u64 = 1024 * 1024;
/// A repair attempt is abandoned after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial and maximum delay between repair attempts.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// Verifies the state periodically and on request.
pub(crate) async fn run_verification(raft_node: RaftNode) {
    let token = raft_node.tasks.token();
    loop {
        tokio::select! {
            () = tokio::time::sleep(VERIFY_INTERVAL) => {}
            () = raft_node.state_file.check_requested.notified() => {}
            () = token.cancelled() => return,
        }
        // The repair task watches the corruption flag that this sets.
        let _outcome = verify_throttled(&raft_node).await;
    }
}

/// The disk may have changed the file while the node was down.
pub(crate) async fn request_check_after_start(raft_node: RaftNode) {
    if raft_node.sleep(START_DELAY).await {
        raft_node.state_file.check_requested.notify_one();
    }
}

/// The result of verifying the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VerifyOutcome {
    Intact,
    /// Corruption was found, and the repair starts.
    Corrupt,
    /// The verification was interrupted, or the state was replaced during it.
    Unknown,
}

/// Verifies all rows, slowly enough not to disturb clients.
pub(crate) async fn verify_throttled(raft_node: &RaftNode) -> VerifyOutcome {
    let (file, started) = (raft_node.state_file.clone(), clock::now());
    if *file.corrupt.borrow() {
        return VerifyOutcome::Corrupt;
    }
    let installed = file.install_count();
    let verifying = file.clone();
    let should_continue = throttle(raft_node.tasks.token());
    let verification = file.threads.start(move || verifying.verify_hash(should_continue));
    let (outcome, reason) = classify(verification.await);
    if outcome != VerifyOutcome::Corrupt {
        tracing::debug!(
            elapsed_ms = clock::elapsed_ms(started),
            completed = outcome == VerifyOutcome::Intact,
            "state verification found no corruption"
        );
        return if file.install_count() == installed { outcome } else { VerifyOutcome::Unknown };
    }
    // After a storage failure, the restart verifies again. The state may also have been replaced in the meantime.
    if raft_node.has_stopped() || !file.mark_corrupt(installed) {
        return VerifyOutcome::Unknown;
    }
    let action = if raft_node.has_repair_source() { "requesting a snapshot from a peer" } else { "restore a backup" };
    tracing::error!(code = "state_rows_corrupt", reason, "state is corrupt; {action}");
    VerifyOutcome::Corrupt
}

/// Returns the outcome and its reason. A read error or a redb panic counts as corruption, like a hash mismatch.
fn classify(result: Result<io::Result<Option<bool>>, JobError>) -> (VerifyOutcome, String) {
    match result {
        Ok(Ok(Some(true))) => (VerifyOutcome::Intact, String::new()),
        Ok(Ok(Some(false))) => (VerifyOutcome::Corrupt, "the contents do not match the state hash".to_owned()),
        Ok(Err(error)) => (VerifyOutcome::Corrupt, error.to_string()),
        Err(JobError::Panicked(message)) => {
            (VerifyOutcome::Corrupt, format!("panic while reading the state: {message}"))
        }
        // The node is shutting down.
        Ok(Ok(None)) | Err(_) => (VerifyOutcome::Unknown, String::new()),
    }
}

/// Returns a per-row callback that enforces the rate limit and aborts on shutdown.
fn throttle(token: CancellationToken) -> impl FnMut(usize) -> bool {
    let mut bytes = 0;
    move |row| {
        bytes += row as u64;
        if bytes >= VERIFY_STEP_BYTES {
            std::thread::sleep(Duration::from_micros(bytes * 1_000_000 / VERIFY_BYTES_PER_SECOND));
            bytes = 0;
        }
        !token.is_cancelled()
    }
}

/// Requests snapshots from peers whenever the state is corrupt.
pub(crate) async fn run(raft_node: RaftNode) {
    let mut corrupt = raft_node.state_file.corrupt.subscribe();
    let mut backoff = Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1);
    while corrupt.wait_for(|corrupt| *corrupt).await.is_ok() {
        repair_from_peers(&raft_node).await;
        if !*corrupt.borrow() {
            tracing::info!("replaced corrupt state with a peer's state");
            backoff.reset();
            continue;
        }
        if raft_node.has_repair_source() && has_lost_cluster_rows(&raft_node).await {
            tracing::error!(
                code = "exiting_for_restart",
                "the corrupt state cannot authenticate peers; exiting so that the next start fetches a peer's state"
            );
            raft_node.tasks.fail();
            return;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// True if the rows are unreadable that this node needs to accept a peer's snapshot.
async fn has_lost_cluster_rows(raft_node: &RaftNode) -> bool {
    let file = raft_node.state_file.clone();
    let probe = move || file.read().and_then(|rows| state::probe_cluster_rows(&rows)).is_err();
    raft_node.state_file.threads.start(probe).await.unwrap_or(false)
}

/// Tries each peer in turn until the state is replaced.
async fn repair_from_peers(raft_node: &RaftNode) {
    let me = raft_node.identity.node;
    for node in raft_node.repair_sources() {
        let Some(client) = raft_node.peers.client(node, ChannelClass::Raft) else { continue };
        let (request, timeout) = (calls::request_snapshot(client, me), raft_node.timing().election_max);
        let Some(refusal) = calls::within(timeout, node, "request snapshot", request).await else { continue };
        if !refusal.is_empty() {
            tracing::debug!(peer = %node, reason = refusal, "peer did not accept the snapshot request");
        } else if wait_for_replacement(raft_node).await {
            return;
        }
    }
}

/// Waits until the state is replaced. Returns false if the transfer stalls.
async fn wait_for_replacement(raft_node: &RaftNode) -> bool {
    let mut corrupt = raft_node.state_file.corrupt.subscribe();
    let progress = || raft_node.spools.traffic.progress.load(Ordering::Relaxed);
    let mut last = progress();
    loop {
        let replaced = corrupt.wait_for(|corrupt| !*corrupt);
        if matches!(tokio::time::timeout(STALL_TIMEOUT, replaced).await, Ok(Ok(_))) {
            return true;
        }
        let now = progress();
        if now == last {
            return false;
        }
        last = now;
    }
}

/// Brings a received state up to the last delivered entry from the local log, then installs it.
pub(crate) async fn replace(raft_node: &RaftNode, received: &Path) -> io::Result<()> {
    let file = raft_node.state_file.clone();
    let staging = {
        let (file, received) = (file.clone(), received.to_path_buf());
        raft_node.state_file.threads.start(move || file.stage(&received))
    };
    let staged = Arc::new(staging.await.map_err(io::Error::other)??);
    let next = staged.next_index()?;
    // openraft continues from its own applied index, so the received state must not be ahead of it.
    let mut delivered = file.delivered.subscribe();
    let reached = delivered.wait_for(|delivered| *delivered + 1 >= next);
    if !matches!(tokio::time::timeout(STALL_TIMEOUT, reached).await, Ok(Ok(_))) {
        return Err(io::Error::other("timed out catching up with the received state"));
    }
    catch_up(&staged, &raft_node.log, &raft_node.spools).await?;
    let log = raft_node.log.clone();
    let spools = raft_node.spools.clone();
    let finish = async move {
        // This runs on the state machine's task, so no entry is applied concurrently.
        catch_up(&staged, &log, &spools).await?;
        let staged = Arc::into_inner(staged).ok_or_else(|| io::Error::other("the staged state is still in use"))?;
        let threads = file.threads.clone();
        threads.start(move || file.replace(staged)).await.map_err(io::Error::other)?
    };
    raft_node.raft.with_state_machine(|_| Box::pin(finish)).await.map_err(io::Error::other)?
}

/// Replays the log into the staged state, up to the last delivered entry.
async fn catch_up(staged: &Arc<StagedState>, log: &LogStore, spools: &SpoolManager) -> io::Result<()> {
    let file = &spools.file;
    let mut next = staged.next_index()?;
    while next <= *file.delivered.borrow() {
        let end = *file.delivered.borrow() + 1;
        let entries = log.read_batch(next, end).await?;
        next += entries.len() as u64;
        spools.traffic.progress.fetch_add(1, Ordering::Relaxed);
        let staged = staged.clone();
        let applying = move || entries.chunks(limits::BATCH_ENTRIES_MAX).try_for_each(|chunk| staged.apply(chunk));
        file.threads.start(applying).await.map_err(io::Error::other)??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn read_errors_and_panics_count_as_corruption() {
        let outcome = |result| classify(result).0;
        assert_eq!(outcome(Ok(Ok(Some(true)))), VerifyOutcome::Intact);
        assert_eq!(outcome(Ok(Ok(None))), VerifyOutcome::Unknown, "interrupted by shutdown");
        assert_eq!(outcome(Ok(Ok(Some(false)))), VerifyOutcome::Corrupt);
        assert_eq!(outcome(Ok(Err(io::Error::other("page checksum mismatch")))), VerifyOutcome::Corrupt);
        let threads = runtime::ThreadPool::new("test", 1);
        let panicked = threads.start(|| panic!("simulated redb panic on an unknown page type"));
        assert_eq!(outcome(panicked.await), VerifyOutcome::Corrupt);
    }
}

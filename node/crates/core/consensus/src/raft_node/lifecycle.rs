//! Monitors a running node, and stops Raft on shutdown, after a storage failure or when the node is removed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use super::RaftNode;
use crate::model::ignore_not_found;
use crate::network::lease::ClockReading;
use crate::network::read_lease::LEASE_MAX;

impl RaftNode {
    /// Refreshes the disk and quorum status until Raft stops.
    pub(crate) async fn monitor_quorum(self) {
        let token = self.tasks.token();
        let step = self.timing().heartbeat / 4;
        let mut metrics = self.raft.server_metrics();
        loop {
            self.disks.refresh();
            self.quorum.refresh();
            if self.has_stopped() && !token.is_cancelled() {
                self.exit_when_storage_recovers().await;
                return;
            }
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() {
                    if !self.stopping.load(Ordering::Acquire) {
                        self.exit_when_storage_recovers().await;
                    }
                    return;
                },
                () = tokio::time::sleep(step) => {}
                () = token.cancelled() => return,
            }
        }
    }

    /// Keeps serving pulls from local state while the disk is failing. Once the disk recovers, exits so that the
    /// supervisor restarts the node with a working Raft.
    async fn exit_when_storage_recovers(&self) {
        tracing::error!(code = "raft_stopped", "Raft has stopped; refusing writes and serving pulls marked as stale");
        self.quorum.record(&self.quorum.status());
        self.disks.clear();
        // If only the state failed, Raft would otherwise remain the leader.
        self.transfer.start(None).await;
        if let Err(error) = self.raft.shutdown().await {
            tracing::debug!(%error, "Raft had already stopped");
        }
        let mut last_error = String::new();
        while self.sleep(Duration::from_secs(5)).await {
            let dir = self.config.data.clone();
            let probe = self.state_file.threads.start(move || probe_storage(&dir)).await;
            match probe {
                Ok(Ok(())) => {
                    tracing::error!(
                        code = "exiting_for_restart",
                        "storage recovered; exiting so that the node can be restarted"
                    );
                    self.tasks.fail();
                    return;
                }
                Ok(Err(error)) => {
                    // Log only when the error changes, because the failure may last for days.
                    let error = error.to_string();
                    if error != last_error {
                        tracing::warn!(code = "raft_storage_unavailable", error, "Raft storage is still unavailable");
                        last_error = error;
                    }
                }
                Err(_) => return,
            }
        }
    }

    /// See [`crate::Handle::return_read_lease`].
    pub(crate) async fn return_read_lease(&self) {
        let leases = self.peers.read_leases();
        let quorum = self.quorum.status();
        // The leader also waits for a lease that is still on its way here.
        let remaining = if quorum.has_quorum && leases.has_requested() {
            Some(self.timing().election_max.min(LEASE_MAX))
        } else {
            leases.current().and_then(|lease| lease.remaining(ClockReading::now()))
        };
        let declined = leases.decline();
        if let Some(remaining) = remaining.filter(|_| !quorum.is_leader) {
            drop(tokio::time::timeout(remaining, declined).await);
        }
    }

    /// Transfers leadership, stops Raft and makes the state durable.
    pub(crate) async fn shutdown(&self) {
        if self.quorum.status().is_leader && self.transfer.start(None).await {
            let mut changes = self.quorum.watch();
            let moved = changes.wait_for(|quorum| !quorum.is_leader);
            // If the transfer times out, the other voters hold an election.
            drop(tokio::time::timeout(self.timing().election_max, moved).await);
        }
        self.stopping.store(true, Ordering::Release);
        let retired = self.removal().is_some();
        if let Err(error) = self.raft.shutdown().await
            && !retired
        {
            tracing::warn!(code = "raft_shutdown_failed", %error, "Raft did not stop cleanly");
        }
        if let Err(error) = self.state_file.sync_unless_full(&self.log.free_space).await {
            tracing::error!(code = "state_sync_failed", %error, "failed to sync the state to disk");
        }
    }

    /// Stops Raft, drops peer connections and releases the store claim after this node's removal.
    pub(crate) async fn retire(&self) {
        self.stopping.store(true, Ordering::Release);
        self.peers.retire();
        self.claims.send_replace(None);
        if let Err(error) = self.raft.shutdown().await {
            tracing::debug!(%error, "Raft had already stopped");
        }
    }
}

/// Tests a durable write to the data directory. A full disk passes, because a restarted node can serve reads while it
/// waits for free space.
fn probe_storage(dir: &std::path::Path) -> std::io::Result<()> {
    use std::io::Write;
    let path = dir.join("probe");
    let write = || {
        let mut file = std::fs::File::create(&path)?;
        file.write_all(&[0; 4096])?;
        file.sync_all()
    };
    match write() {
        Err(error) if error.kind() != std::io::ErrorKind::StorageFull => Err(error),
        Ok(()) | Err(_) => ignore_not_found(std::fs::remove_file(&path)),
    }
}

//! The steps of a graceful stop.

use std::time::Duration;

use admin::readiness::HealthSnapshot;
use boxed::boxed;

use super::Server;
use crate::handover;

/// Short, because one voter waits this long when a whole cluster is stopped node by node.
const OTHER_VOTERS_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for two other voters to restart and catch up. It leaves 40 s of the 100 s that supervisors allow.
const RESTART_TURN_TIMEOUT: Duration = Duration::from_secs(60);

impl Server {
    /// Waits up to `limit` for other members to fetch the blobs that only this one holds. Returns the unused time.
    #[boxed]
    pub async fn wait_for_blob_handover(&self, limit: Duration) -> Duration {
        let started = runtime::clock::now();
        if !limit.is_zero()
            && let Some(services) = self.phase.get().services()
        {
            handover::wait(&services.metadata, limit).await;
        }
        limit.saturating_sub(started.elapsed())
    }

    /// Waits until writes can continue without this node's vote. Returns the time that it took.
    ///
    /// Kubernetes deletes all unready pods of a rollout together, and cordoned pods are unready although they vote.
    #[boxed]
    pub async fn wait_for_other_voters(&self, is_restart: bool) -> Duration {
        let started = runtime::clock::now();
        let phase = self.phase.get();
        let takes_turns = is_restart || HealthSnapshot::gather(&phase).cordoned;
        let limit = if takes_turns { RESTART_TURN_TIMEOUT } else { OTHER_VOTERS_TIMEOUT };
        if let Some(services) = phase.services()
            && !services.metadata.wait_for_other_voters(limit, is_restart).await
        {
            tracing::warn!(
                code = "shutdown_stops_writes",
                limit_ms = limit.as_millis(),
                "shutting down although the other voters form no majority; writes stop until a voter returns"
            );
        }
        started.elapsed()
    }

    /// Moves open uploads to other nodes, for at most `limit`.
    #[boxed]
    pub async fn hand_over_uploads(&self, limit: Duration) {
        if !limit.is_zero()
            && let Some(services) = self.phase.get().services()
            && tokio::time::timeout(limit, services.registry.uploads().hand_over()).await.is_err()
        {
            tracing::info!("some uploads were not moved in time; they can resume after the restart");
        }
    }

    /// Transfers leadership before shutdown, which interrupts writes for less time than an election.
    #[boxed]
    pub async fn transfer_leadership(&self, limit: Duration) {
        let Some(services) = self.phase.get().services().filter(|services| services.metadata.quorum().is_leader) else {
            return;
        };
        match tokio::time::timeout(limit, services.metadata.transfer_leadership(None)).await {
            Ok(Ok(_)) => tracing::info!("leadership transferred"),
            // The remaining nodes will hold an election.
            Ok(Err(error)) => tracing::debug!(%error, "leadership transfer failed"),
            Err(_) => tracing::debug!("leadership transfer timed out"),
        }
    }

    /// Commits the state durably and stops Raft. The caller drains requests first.
    #[boxed]
    pub async fn close(&self, limit: Duration) {
        let Some(services) = self.phase.get().services() else { return };
        if tokio::time::timeout(limit, services.metadata.shutdown()).await.is_err() {
            tracing::warn!(
                code = "metadata_shutdown_timed_out",
                "metadata shutdown timed out; the next start will replay the Raft log"
            );
        }
    }
}

//! Persists the duration of this node's vote leases, so that a restart with a shorter election timeout cannot break
//! one.

use std::time::Duration;

use kv::database::{CommitMode, Database};

use super::layout::{METADATA, VOTE_LEASE, put_metadata};
use super::{LogError, LogStore, read_metadata};
use crate::model::Timing;

/// The longest lease that the previous process may have granted.
pub(crate) fn stored_vote_lease(file: &Database) -> Result<Duration, LogError> {
    let stored = read_metadata(&file.read().map_err(LogError::unreadable)?, VOTE_LEASE)?;
    let stored_ms = stored.and_then(|raw| Some(u64::from_be_bytes(raw.as_ref().try_into().ok()?)));
    Ok(stored_ms.map_or(Timing::ELECTION_MAX_SHORTEST, Duration::from_millis))
}

/// Stores the new lease duration at startup. If the previous one was longer, first waits for it to elapse.
pub(crate) async fn set_vote_lease_duration(file: &Database, duration: Duration) -> Result<(), LogError> {
    let previous = stored_vote_lease(file)?;
    if previous == duration {
        return Ok(());
    }
    if previous > duration {
        tracing::info!(
            wait_ms = previous.as_millis(),
            "election timeout was shortened; waiting for old leases to expire"
        );
        tokio::time::sleep(previous).await;
    }
    store(file, duration)
}

impl LogStore {
    /// Stores the lease duration while Raft runs. Returns false if the disk is full or fails, which the log's writer
    /// reports.
    pub(crate) async fn store_vote_lease(&self, duration: Duration) -> bool {
        let (file, free_space) = (self.database.clone(), self.free_space.clone());
        self.threads.start(move || !free_space.check_full() && store(&file, duration).is_ok()).await.unwrap_or(false)
    }
}

fn store(file: &Database, duration: Duration) -> Result<(), LogError> {
    let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let write = file.write().map_err(LogError::unreadable)?;
    let put = write
        .table(METADATA)
        .and_then(|mut metadata| put_metadata(&mut metadata, VOTE_LEASE, &duration_ms.to_be_bytes()));
    put.map_err(LogError::unreadable)?;
    write.commit(CommitMode::Durable).map_err(LogError::unreadable)
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;
    use crate::log::layout::TABLES;

    #[tokio::test(start_paused = true)]
    async fn start_waits_only_if_lease_was_shortened() {
        let dir = tempfile::tempdir().unwrap();
        let file = Database::open(&dir.path().join("raft.redb"), 1 << 20, TABLES).unwrap();
        for (duration_ms, expected_wait_ms) in [(800, 0), (4_000, 0), (4_000, 0), (800, 4_000), (800, 0)] {
            let started = clock::now();
            assert!(set_vote_lease_duration(&file, Duration::from_millis(duration_ms)).await.is_ok());
            assert_eq!(started.elapsed().as_millis(), expected_wait_ms, "{duration_ms}");
        }
    }
}

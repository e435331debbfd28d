//! Replays committed log entries into the state before Raft starts. Startup fails if there is a gap between the state
//! and the log.

use std::io;
use std::sync::Arc;

use domain::injected::{Bug, is_active};
use domain::limits;

use super::Error;
use super::files::{log_path, state_path, storage_error};
use super::identity_file::IdentityFile;
use crate::log::{LogError, LogStore};
use crate::model::Config;
use crate::state_machine::StateFile;

#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    /// A required log entry could not be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The state could not be read or written.
    #[error(transparent)]
    State(#[from] io::Error),
}

/// Applies the log up to the commit index in bounded batches, because openraft's own replay has no memory bound.
pub(super) async fn run(log: &LogStore, file: &Arc<StateFile>) -> Result<(), ReplayError> {
    let mut next = file.next_index()?;
    // Check for a gap even if there is nothing to replay. Otherwise the next committed entry would be applied to an
    // incomplete state.
    if let Some(purged) = log.purged().filter(|purged| next <= *purged) {
        if !is_active(Bug::JumpHole) {
            return Err(LogError::Purged { index: next, purged }.into());
        }
        next = purged + 1;
    }
    let Some(committed) = log.committed().filter(|committed| next <= committed.index) else { return Ok(()) };
    tracing::info!(from = next, to = committed.index, "replaying the log");
    while next <= committed.index {
        let entries = log.read_batch(next, committed.index + 1).await?;
        let Some(last) = entries.last().map(|entry| entry.log_id.index) else {
            return Err(LogError::Missing { index: next }.into());
        };
        for chunk in entries.chunks(limits::BATCH_ENTRIES_MAX) {
            let (applying, chunk) = (file.clone(), chunk.to_vec());
            file.threads.start(move || applying.apply(&chunk)).await.map_err(io::Error::other)??;
        }
        next = last + 1;
    }
    Ok(())
}

/// Converts a replay failure into a startup error that tells the operator what to do.
pub(super) fn startup_error(failure: ReplayError, config: &Config, identity: &IdentityFile) -> Error {
    let (log, state) = (log_path(config), state_path(config));
    let (log, state) = (log.display(), state.display());
    let rejoin_hint = identity.rejoin_hint();
    let log_error = match failure {
        ReplayError::State(error) => return storage_error(error),
        ReplayError::Log(error) => error,
    };
    let detail = match &log_error {
        LogError::Unreadable { detail } => return storage_error(format!("{log}: {detail}")),
        LogError::Purged { .. } | LogError::Missing { .. } => format!(
            "{log} does not continue from {state}: {log_error}. This happens if only one file was restored, or if they \
             were copied from a running node; restore both from one copy of the stopped node, or {rejoin_hint}"
        ),
        LogError::Corrupt { .. } => {
            format!("{log} is corrupt: {log_error}; start another region's node and try again, or {rejoin_hint}")
        }
        // This node may have acknowledged the entry, and a leader that is now down may have committed it on that basis.
        LogError::CorruptTail { .. } => format!(
            "{log} is corrupt: {log_error}; start the other regions' nodes and try again. If they accept writes and \
             this node still fails to start, {rejoin_hint}"
        ),
        LogError::UnknownVersion { .. } | LogError::NotMigrated => {
            format!("{log}: {log_error}")
        }
        LogError::CorruptMetadata { .. } => {
            format!("{log} is corrupt: {log_error}; {rejoin_hint}")
        }
    };
    Error::Identity { detail }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use domain::StoreId;
    use kv::database::{CommitMode, Database};
    use runtime::Tasks;

    use super::super::files::{open_log, open_state};
    use super::super::open;
    use super::*;
    use crate::log::layout::{METADATA, PURGED, put_metadata};
    use crate::raft::types::{LeaderId, LogId};
    use crate::raft::wire;
    use crate::tests::single_node::stopped_single_node;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Retries `open` until the stopped node's threads have released the file lock.
    async fn open_when_unlocked(open: impl Fn() -> Result<Database, Error>) -> Database {
        let deadline = runtime::clock::now() + TIMEOUT;
        loop {
            match open() {
                Ok(database) => return database,
                Err(error) => assert!(runtime::clock::now() < deadline, "{error}"),
            }
            tokio::task::yield_now().await;
        }
    }

    async fn applied(config: &Config) -> u64 {
        let state = open_when_unlocked(|| open_state(config)).await;
        StateFile::read_meta(&state.read().expect("reads")).expect("a state").last_log_id.expect("applied").index
    }

    async fn start_error_message(config: &Config) -> String {
        let started = open(config.clone(), Some(StoreId([1; 16]).into()), Tasks::new()).await.map(drop);
        started.expect_err("there is a gap between state and log").to_string()
    }

    /// Happens if only the state is restored, or if a backup copied the log later than the state.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn gap_between_state_and_log_fails_start_with_advice() {
        let dir = tempfile::tempdir().expect("folder");
        let config = stopped_single_node(dir.path()).await;
        let applied = applied(&config).await;
        let log = open_when_unlocked(|| open_log(&config)).await;
        let write = log.write().expect("begins");
        let id = LogId::new(LeaderId { term: 1, node_id: 1 }, applied + 2);
        put_metadata(&mut write.table(METADATA).expect("a table"), PURGED, &wire::encode_log_id(&id)).expect("puts");
        write.commit(CommitMode::Durable).expect("commits");
        drop(log);
        let message = start_error_message(&config).await;
        for part in [&format!("log entry {}", applied + 1), "--replace 1 ", "restore both"] {
            assert!(message.contains(part), "{message}");
        }
    }
}

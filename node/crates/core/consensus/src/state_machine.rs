//! Implements openraft's state machine on top of the state file. Entries are applied in batches, and responses are sent
//! after each batch.
//!
//! Building a snapshot only makes the state file durable. When a peer needs the snapshot, `spool_manager` copies a
//! short read transaction into a compressed file, the spool. Interrupted transfers resume from that file.

mod integrity;
mod markers;
mod spool;
mod spool_manager;
mod state_file;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use domain::injected::{Bug, is_active};
use domain::limits;
use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;

pub(crate) use self::integrity::{StagedState, quarantine};
pub(crate) use self::markers::DivergenceMarker;
pub(crate) use self::spool::{SpoolFile, TempStateFile, build_state_file};
pub(crate) use self::spool_manager::{SpoolGuard, SpoolManager};
pub(crate) use self::state_file::{LOCAL_TABLE, StateFile, TABLES, write_identity_header};
use crate::raft::storage_error;
use crate::raft::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotSource>;

/// The snapshot handle that is passed through openraft.
#[derive(Clone)]
pub(crate) enum SnapshotSource {
    /// This node's own state, spooled when a peer needs it.
    Local(Arc<SpoolManager>),
    /// A state file that was received, verified and synced, ready to be moved into place.
    Received(PathBuf),
}

#[derive(Clone)]
pub(crate) struct StateMachine {
    file: Arc<StateFile>,
    spools: Arc<SpoolManager>,
    /// The snapshot that was built or installed last.
    latest_snapshot: Arc<Mutex<Option<SnapshotMeta>>>,
}

impl StateMachine {
    pub(crate) fn new(file: Arc<StateFile>, spools: Arc<SpoolManager>) -> Self {
        StateMachine { file, spools, latest_snapshot: Arc::default() }
    }

    /// Records a snapshot unless a newer one exists. A build can finish after a newer snapshot was installed.
    fn record_snapshot(&self, meta: &SnapshotMeta) {
        let mut latest_snapshot = self.latest_snapshot.lock();
        if latest_snapshot.as_ref().is_none_or(|latest_snapshot| latest_snapshot.last_log_id <= meta.last_log_id) {
            *latest_snapshot = Some(meta.clone());
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotSource;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let meta = StateFile::read_meta(&self.file.read().map_err(storage_error)?)?;
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        loop {
            let mut batch = Vec::new();
            let mut responders = Vec::new();
            let mut bytes = 0;
            while batch.len() < limits::BATCH_ENTRIES_MAX
                && bytes < limits::BATCH_BYTES_MAX
                && let Some(item) = entries.next().await
            {
                let (entry, responder) = item?;
                if let EntryPayload::Normal(data) = &entry.payload {
                    bytes += data.0.len();
                }
                batch.push(entry);
                responders.push(responder);
            }
            if batch.is_empty() {
                return Ok(());
            }
            let file = self.file.clone();
            let responses = self.file.threads.start(move || file.apply(&batch)).await.map_err(storage_error)??;
            for (responder, response) in responders.into_iter().zip(responses) {
                if let Some(responder) = responder {
                    responder.send(response);
                }
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotSource) -> Result<(), io::Error> {
        let SnapshotSource::Received(path) = snapshot else {
            // The local state is already in place.
            return Ok(());
        };
        let file = self.file.clone();
        self.file.threads.start(move || file.install(&path)).await.map_err(storage_error)??;
        self.record_snapshot(meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let latest_snapshot = self.latest_snapshot.lock().clone();
        // Prefer the snapshot of an active transfer, so that a concurrent build does not restart the transfer.
        let meta = self.spools.active_snapshot().or(latest_snapshot);
        Ok(meta.map(|meta| Snapshot { meta, snapshot: SnapshotSource::Local(self.spools.clone()) }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotSource;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        // Read the metadata first, so that the sync covers everything it describes.
        let meta = StateFile::read_meta(&self.file.read().map_err(storage_error)?)?;
        let file = self.file.clone();
        let syncing = move || file.database().sync().map_err(storage_error);
        if !is_active(Bug::PurgeEarly) {
            self.file.threads.start(syncing).await.map_err(storage_error)??;
        }
        self.record_snapshot(&meta);
        Ok(Snapshot { meta, snapshot: SnapshotSource::Local(self.spools.clone()) })
    }
}

#[cfg(test)]
mod tests;

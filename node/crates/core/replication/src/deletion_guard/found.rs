//! Protects the files that a node finds in its store after a restore, recovery or join, until an operator confirms.
//!
//! Restored metadata may come from the wrong backup, and call any blob garbage. In a cluster that has been recovered,
//! every found file is therefore protected. In other clusters, only files of unknown blobs are. Files that are written
//! later are collected as usual, so an unconfirmed store does not grow without bound.

use std::io;
use std::time::Duration;

use domain::ReplicaId;
use itertools::Itertools as _;
use state::command::ReplicaRef;
use tracing::info;

use super::DeletionGuard;
use crate::context::cluster::blocking;
use crate::model::error::BoxError;
use crate::model::findings::KeptFiles;

const PAGE_SIZE: usize = 2_000;
const SCAN_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FoundFiles {
    /// The store has not been listed yet, so every file is protected.
    Unlisted,
    /// Sorted. Empty if there is nothing to confirm.
    Listed(Vec<ReplicaId>),
}

impl FoundFiles {
    /// The marker has one replica id per line. An empty or damaged marker makes the node list its store.
    pub(super) fn parse(marker: io::Result<Option<String>>) -> Self {
        match marker {
            Ok(None) => FoundFiles::Listed(Vec::new()),
            Ok(Some(text)) => {
                let ids: Option<Vec<_>> = text.lines().map(ReplicaId::from_hex).collect();
                ids.filter(|ids| !ids.is_empty() && ids.is_sorted()).map_or(FoundFiles::Unlisted, FoundFiles::Listed)
            }
            Err(_) => FoundFiles::Unlisted,
        }
    }
}

impl DeletionGuard {
    pub(super) fn was_found(&self, replica: ReplicaId) -> bool {
        match &*self.found.lock() {
            FoundFiles::Unlisted => true,
            FoundFiles::Listed(ids) => ids.binary_search(&replica).is_ok(),
        }
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        matches!(&*self.found.lock(), FoundFiles::Listed(ids) if !ids.is_empty())
    }

    /// Lists the files to protect, and saves the list.
    pub(crate) async fn list_found_files(&self) -> Result<(), BoxError> {
        let is_recovered = self.metadata.reads.is_recovered();
        let mut ids = Vec::new();
        let mut last = None;
        loop {
            let page = self.context.blobs.inventory(last, PAGE_SIZE).await?;
            let Some((digest, replica, _)) = page.last() else { break };
            last = Some((*digest, *replica));
            let view = self.metadata.reads.local_view()?;
            let blobs = self.context.blobs.clone();
            let select = move || {
                let mut protected = Vec::new();
                for (digest, replica, _) in page {
                    let is_known = view.blob(&digest)?.is_some()
                        || view.is_condemned(blobs.store(), ReplicaRef { digest, replica })?;
                    // A pinned file belongs to a running upload.
                    if is_recovered || (!is_known && blobs.claim_removal(digest, replica).is_some()) {
                        protected.push(replica);
                    }
                }
                Ok(protected)
            };
            ids.extend(blocking(select).await?);
        }
        self.save_found_files(ids).await
    }

    fn found_ids(&self) -> Vec<ReplicaId> {
        match &*self.found.lock() {
            FoundFiles::Unlisted => Vec::new(),
            FoundFiles::Listed(ids) => ids.clone(),
        }
    }

    /// Adds to the listed files.
    pub(super) async fn protect(&self, ids: Vec<ReplicaId>) -> Result<(), BoxError> {
        self.save_found_files([self.found_ids(), ids].concat()).await
    }

    async fn save_found_files(&self, mut ids: Vec<ReplicaId>) -> Result<(), BoxError> {
        let marker = self.metadata.reads.unconfirmed_marker();
        let save = move || {
            ids.sort_unstable();
            let saved = if ids.is_empty() { marker.remove() } else { marker.write(&ids.iter().join("\n")) };
            saved.map(|()| ids)
        };
        let ids = runtime::spawn_blocking(save).await??;
        *self.found.lock() = FoundFiles::Listed(ids);
        Ok(())
    }

    /// Ends the protection, and returns what it had kept.
    pub(crate) async fn confirm_restore(&self, dry_run: bool) -> Result<KeptFiles, BoxError> {
        let is_counted = self.has_swept.cancelled();
        let is_pending = self.is_unconfirmed() || !self.adopted.is_cancelled();
        if is_pending && tokio::time::timeout(SCAN_WAIT_MAX, is_counted).await.is_err() {
            return Err("it is still scanning its store".into());
        }
        let kept = self.kept_files();
        if kept.is_unconfirmed && !dry_run {
            let ids = self.found_ids();
            self.approved.lock().extend(ids);
            self.save_found_files(Vec::new()).await?;
            info!(unknown = kept.unknown.files, "operator confirmed the restore");
            self.sweep_requested.notify_one();
        }
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_marker_protects_every_file() {
        let id = ReplicaId([7; 16]);
        assert_eq!(FoundFiles::parse(Ok(None)), FoundFiles::Listed(Vec::new()));
        assert_eq!(FoundFiles::parse(Ok(Some(id.to_string()))), FoundFiles::Listed(vec![id]));
        for marker in [Ok(Some(String::new())), Ok(Some(format!("{id}\n07"))), Err(io::ErrorKind::InvalidData.into())] {
            assert_eq!(FoundFiles::parse(marker), FoundFiles::Unlisted);
        }
    }
}

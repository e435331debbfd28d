//! Finds and deletes staged copies of uploads, partial transfers and quarantined replicas.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use boxed::boxed;
use domain::Digest;

use super::Handle;
use crate::disk::{StagingName, if_exists, parse_fetch, parse_stream, parse_suspect, parse_transfer};
use crate::model::{ReadError, SessionKey, StagedCopy, StagedTransfer, TransferOwner};
use crate::store::Store;

fn list<K>(directory: PathBuf, parse: fn(&str) -> Option<K>) -> io::Result<Vec<(K, PathBuf)>> {
    let mut files = Vec::new();
    for entry in if_exists(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        files.extend(entry.file_name().to_str().and_then(parse).map(|key| (key, entry.path())));
    }
    Ok(files)
}

/// These files are named like suspect markers.
fn quarantined(store: &Store) -> io::Result<Vec<(Digest, PathBuf)>> {
    list(store.layout.quarantine(), |name| Some(parse_suspect(name)?.0))
}

/// A file's length and the time since its last write. None if it is gone.
fn measure(path: &Path) -> io::Result<Option<(u64, Duration)>> {
    let now = UNIX_EPOCH + Duration::from_millis(runtime::clock::wall_ms());
    let Some(file) = if_exists(fs::metadata(path))? else { return Ok(None) };
    Ok(Some((file.len(), now.duration_since(file.modified()?).unwrap_or_default())))
}

fn staged_transfers(store: &Store) -> io::Result<Vec<StagedTransfer>> {
    let mut transfers = Vec::new();
    let files = list(store.layout.staging(), |name| Some((parse_transfer(name)?, blake3::hash(name.as_bytes()))))?;
    for ((owner, hash), path) in files {
        let id = SessionKey(std::array::from_fn(|index| hash.as_bytes()[index]));
        transfers.extend(measure(&path)?.map(|(bytes, idle)| StagedTransfer { id, owner, bytes, idle, path }));
    }
    Ok(transfers)
}

fn staged_copies(store: &Store) -> io::Result<Vec<StagedCopy>> {
    let mut copies = Vec::new();
    for (session, path) in list(store.layout.staging(), parse_stream)? {
        copies.extend(measure(&path)?.map(|(bytes, idle)| StagedCopy { session, bytes, idle }));
    }
    Ok(copies)
}

impl Handle {
    /// What [`Handle::stage_replica`] has stored, including running streams.
    #[boxed]
    pub async fn staged_copies(&self) -> Result<Vec<StagedCopy>, ReadError> {
        Ok(self.0.store.run_io(staged_copies).await?)
    }

    /// Returns false if the stream is still running. The next cleanup of the bucket deletes the parts.
    #[boxed]
    pub async fn discard_staged_copy(&self, session: SessionKey) -> Result<bool, ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        Ok(self.0.store.run_io(move |store| transfers.discard_path(store.layout.stream(session))).await?)
    }

    /// All staged blob data that belongs neither to an upload nor to its copy.
    #[boxed]
    pub async fn staged_transfers(&self) -> Result<Vec<StagedTransfer>, ReadError> {
        Ok(self.0.store.run_io(staged_transfers).await?)
    }

    /// Returns false if the transfer is still running.
    #[boxed]
    pub async fn discard_transfer(&self, transfer: StagedTransfer) -> Result<bool, ReadError> {
        // Maintenance does not claim its files.
        if transfer.owner == TransferOwner::Maintenance {
            return Ok(false);
        }
        let transfers = Arc::clone(&self.0.transfers);
        Ok(self.0.store.run_io(move |_| transfers.discard_path(transfer.path)).await?)
    }

    /// Deletes the bytes of interrupted streams, whose blobs and repositories are not known.
    #[boxed]
    pub async fn discard_interrupted_streams(&self) -> Result<(), ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        let discarding = self.0.store.run_io(move |store| {
            let streams = store.layout.list_staged(StagingName::Stream)?;
            streams.into_iter().try_for_each(|path| transfers.discard_path(path).map(drop))
        });
        Ok(discarding.await?)
    }

    /// The blobs that have a partial transfer or a quarantined replica.
    #[boxed]
    pub async fn leftovers(&self) -> Result<Vec<Digest>, ReadError> {
        let files = self.0.store.run_io(|store| Ok([list(store.layout.staging(), parse_fetch)?, quarantined(store)?]));
        Ok(files.await?.into_iter().flatten().map(|(digest, _)| digest).collect())
    }

    /// Returns false if a transfer of the blob is still running.
    #[boxed]
    pub async fn discard_leftovers(&self, digest: Digest) -> Result<bool, ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        let discarding = self.0.store.run_io(move |store| {
            for (_, path) in quarantined(store)?.into_iter().filter(|(other, _)| *other == digest) {
                if_exists(fs::remove_file(path))?;
            }
            transfers.discard(&digest)
        });
        Ok(discarding.await?)
    }
}

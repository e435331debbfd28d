//! Finds and deletes staged copies of uploads, partial transfers and quarantined replicas.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use boxed::boxed;
use domain::Digest;

use super::Handle;
use crate::disk::{StagingName, if_exists, parse_fetch, parse_stream, parse_suspect};
use crate::model::{ReadError, SessionKey, StagedCopy};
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

fn staged_copies(store: &Store) -> io::Result<Vec<StagedCopy>> {
    let now = UNIX_EPOCH + Duration::from_millis(runtime::clock::wall_ms());
    let mut copies = Vec::new();
    for (session, path) in list(store.layout.staging(), parse_stream)? {
        let Some(file) = if_exists(fs::metadata(path))? else { continue };
        let idle = now.duration_since(file.modified()?).unwrap_or_default();
        copies.push(StagedCopy { session, bytes: file.len(), idle });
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

    /// The blobs that have a running or interrupted fetch.
    #[boxed]
    pub async fn partial_fetches(&self) -> Result<Vec<Digest>, ReadError> {
        let files = self.0.store.run_io(|store| list(store.layout.staging(), parse_fetch)).await?;
        Ok(files.into_iter().map(|(digest, _)| digest).collect())
    }

    /// Returns false if the fetch is still running.
    #[boxed]
    pub async fn discard_fetch(&self, digest: Digest) -> Result<bool, ReadError> {
        let transfers = Arc::clone(&self.0.transfers);
        Ok(self.0.store.run_io(move |_| transfers.discard(&digest)).await?)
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

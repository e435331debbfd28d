//! Finds and deletes a blob's partial transfers and quarantined replicas.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use boxed::boxed;
use domain::Digest;

use super::Handle;
use crate::disk::{StagingName, if_exists, parse_fetch, parse_suspect};
use crate::model::ReadError;
use crate::store::Store;

fn list(directory: PathBuf, parse: fn(&str) -> Option<Digest>) -> io::Result<Vec<(Digest, PathBuf)>> {
    let mut files = Vec::new();
    for entry in if_exists(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        files.extend(entry.file_name().to_str().and_then(parse).map(|digest| (digest, entry.path())));
    }
    Ok(files)
}

/// These files are named like suspect markers.
fn quarantined(store: &Store) -> io::Result<Vec<(Digest, PathBuf)>> {
    list(store.layout.quarantine(), |name| Some(parse_suspect(name)?.0))
}

impl Handle {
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

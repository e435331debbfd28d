//! The local disk backend. Opening, range reads and deletion go through `object_store`.

use std::collections::BTreeSet;
use std::path::Path as FsPath;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::{fs, io};

use bytes::Bytes;
use domain::{Algorithm, Digest, ReplicaId};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, GetResultPayload, ObjectStoreExt};
use runtime::threads::heartbeat;

use super::backend::{Backend, IsPinned, ReplicaEntry};
use super::errors::is_unreadable;
use super::files::{if_exists, sync_directory, write_new};
use super::identity::{StoreMarker, read_identity};
use super::layout::{DataName, Layout, blob_key, chunk_hashes_key, parse_data, parse_prefix, prefix_number};
use super::open_file::OpenFile;
use super::source::Source;
use super::watermark::Watermark;
use crate::model::{CommittedBlob, ReadError, ReplicaDescriptor};

#[derive(Debug)]
pub(crate) struct LocalBackend {
    layout: Layout,
    files: LocalFileSystem,
}

/// Polls an `object_store` future to completion. Outside an async runtime the library does its file I/O inline, so this
/// does not spin.
fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::thread::yield_now(),
        }
    }
}

impl LocalBackend {
    pub(crate) fn new(layout: &Layout) -> Result<Self, Error> {
        let files = LocalFileSystem::new_with_prefix(layout.root())?.with_fsync(true);
        Ok(LocalBackend { layout: layout.clone(), files })
    }
}

impl Backend for LocalBackend {
    fn identity(&self) -> io::Result<Option<StoreMarker>> {
        read_identity(&self.layout)
    }

    fn read_watermark(&self) -> io::Result<Option<Watermark>> {
        Watermark::read_file(&self.layout.watermark())
    }

    fn write_watermark(&self, watermark: Watermark) -> io::Result<()> {
        watermark.write_file(&self.layout.watermark())
    }

    fn open(&self, replica: &ReplicaDescriptor) -> Result<(Box<dyn Source>, u64), ReadError> {
        let found = block_on(self.files.get(&Path::from(blob_key(&replica.digest, replica.copy))))?;
        match found.payload {
            GetResultPayload::File(file, _) => Ok((OpenFile::source(file, found.meta.size), found.meta.size)),
            GetResultPayload::Stream(_) => {
                Err(ReadError::storage("the local backend returned a stream instead of a file"))
            }
        }
    }

    fn length(&self, digest: &Digest, copy: ReplicaId, _size: Option<u64>) -> io::Result<Option<u64>> {
        Ok(if_exists(fs::metadata(self.layout.blob(digest, copy)))?.map(|metadata| metadata.len()))
    }

    fn read_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, bytes_max: u64) -> Result<Bytes, ReadError> {
        Ok(block_on(self.files.get_range(&Path::from(chunk_hashes_key(digest, copy)), 0..bytes_max))?)
    }

    /// The replica's commit syncs the directory, which covers this file too.
    fn add_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, hashes: &Bytes) -> io::Result<()> {
        self.layout.make_prefix(digest)?;
        write_new(&self.layout.chunk_hashes(digest, copy), hashes)
    }

    /// Writes a temporary file and renames it.
    fn replace_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, hashes: &Bytes) -> io::Result<()> {
        let temporary = self.layout.rebuilt_hashes(copy);
        if_exists(fs::remove_file(&temporary))?;
        write_new(&temporary, hashes)?;
        fs::rename(&temporary, self.layout.chunk_hashes(digest, copy))?;
        sync_directory(&self.layout.prefix_of(digest))?;
        sync_directory(&self.layout.staging())
    }

    /// Renames the file, and syncs only the target directory. If a crash keeps the old name too, the staging sweep
    /// removes it.
    fn commit_staged(&self, staged: &FsPath, committed: &CommittedBlob) -> io::Result<()> {
        self.layout.make_prefix(&committed.digest)?;
        fs::rename(staged, self.layout.blob(&committed.digest, committed.copy))?;
        sync_directory(&self.layout.prefix_of(&committed.digest))
    }

    fn put(&self, committed: &CommittedBlob, bytes: Bytes) -> io::Result<()> {
        self.layout.make_prefix(&committed.digest)?;
        write_new(&self.layout.blob(&committed.digest, committed.copy), &bytes)?;
        sync_directory(&self.layout.prefix_of(&committed.digest))
    }

    fn sync_prefix(&self, digest: &Digest) -> io::Result<()> {
        self.layout.make_prefix(digest)?;
        sync_directory(&self.layout.prefix_of(digest))
    }

    fn delete(&self, digest: &Digest, copy: ReplicaId) -> Result<(), ReadError> {
        // Delete the chunk hashes last, so that reads can be verified as long as the blob exists.
        for key in [blob_key(digest, copy), chunk_hashes_key(digest, copy)] {
            match block_on(self.files.delete(&Path::from(key))) {
                Ok(()) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn quarantine(&self, digest: &Digest, copy: ReplicaId) -> io::Result<()> {
        if_exists(fs::rename(self.layout.blob(digest, copy), self.layout.quarantined(digest, copy)))?;
        if_exists(fs::remove_file(self.layout.chunk_hashes(digest, copy)))?;
        sync_directory(&self.layout.quarantine())
    }

    fn prefixes(&self, algorithm: Algorithm) -> io::Result<Option<BTreeSet<u16>>> {
        let mut prefixes = BTreeSet::new();
        for entry in fs::read_dir(self.layout.data().join(algorithm.name()))? {
            prefixes.extend(entry?.file_name().to_str().and_then(parse_prefix));
        }
        Ok(Some(prefixes))
    }

    fn list(&self, algorithm: Algorithm, prefix: u16, pinned: Option<IsPinned<'_>>) -> io::Result<Vec<ReplicaEntry>> {
        let directory = self.layout.prefix(algorithm, prefix);
        let (mut found, mut hashes) = (Vec::new(), Vec::new());
        let Some(entries) = if_exists(fs::read_dir(&directory))? else {
            // Prefix directories are created on demand. A missing parent, however, means that the disk is not mounted.
            fs::metadata(self.layout.data().join(algorithm.name()))?;
            return Ok(found);
        };
        for entry in entries {
            let entry = entry?;
            heartbeat();
            match entry.file_name().to_str().map(|name| parse_data(algorithm, name)) {
                Some(DataName::Blob(digest, copy)) if prefix_number(&digest) == prefix => {
                    // The file may have been deleted since it was listed.
                    if let Some(metadata) = if_exists(entry.metadata())? {
                        found.push((digest, copy, metadata.len()));
                    }
                }
                Some(DataName::ChunkHashes(digest, copy)) => hashes.push((digest, copy)),
                Some(DataName::Blob(..) | DataName::Foreign) | None => {}
            }
        }
        found.sort_unstable();
        for (digest, copy) in hashes {
            let orphaned = found.binary_search_by(|(d, c, _)| (*d, *c).cmp(&(digest, copy))).is_err();
            if orphaned
                && pinned.is_some_and(|pinned| !pinned(digest, copy))
                && !self.layout.blob(&digest, copy).exists()
            {
                if_exists(fs::remove_file(self.layout.chunk_hashes(&digest, copy)))?;
            }
        }
        Ok(found)
    }
}

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        if let Error::NotFound { .. } = error {
            return ReadError::Missing;
        }
        let mut causes = std::iter::successors(Some(&error as &dyn std::error::Error), |cause| (*cause).source());
        if causes.any(|cause| cause.downcast_ref().is_some_and(is_unreadable)) {
            return ReadError::Unreadable { detail: error.to_string() };
        }
        ReadError::storage(error)
    }
}

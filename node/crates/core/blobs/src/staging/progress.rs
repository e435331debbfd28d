//! What is known about the bytes of a staging file: their hashes, and the parts that the bucket has.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use domain::limits::HASH_CHUNK_BYTES;
use domain::{Algorithm, Digest, ReplicaId};
use resumable_hash::DigestHasher;

use super::journal::{self, Checkpoint};
use super::window::Window;
use crate::bucket::{MultipartUpload, SavedUpload};
use crate::disk::{OpenFile, Source};
use crate::hash::{ChunkHasher, HASH_BYTES};
use crate::model::CommittedBlob;
use crate::replicas::read_pieces;
use crate::store::Store;

/// Holds no file descriptor. Losing it costs only the work since the last checkpoint.
pub(crate) struct Progress {
    pub(super) digest: DigestHasher,
    pub(crate) chunks: ChunkHasher,
    pub(super) upload: Option<MultipartUpload>,
    /// The first byte that a restore from the last checkpoint reads.
    pub(super) needed_from: u64,
    pub(crate) window: Arc<Window>,
}

pub(super) fn upload_lost() -> io::Error {
    let detail = "the bucket has lost or corrupted the first parts of the blob; send the blob again";
    io::Error::new(io::ErrorKind::InvalidData, detail)
}

impl Progress {
    /// Cuts a staging file to `length`, and hashes it from its last checkpoint. None if that needs bytes which are
    /// released or corrupt. `algorithm` applies if there is no checkpoint. Blocks.
    pub(crate) fn restore(
        store: &Store,
        path: &Path,
        file: &File,
        length: u64,
        algorithm: Algorithm,
        window: Arc<Window>,
    ) -> io::Result<Option<Progress>> {
        let Checkpoint { offset, digest_state, chunk_hashes, last_hash, upload } =
            journal::truncate(path, file, length)?;
        let digest =
            if offset == 0 { Some(DigestHasher::new(algorithm)) } else { DigestHasher::restore(&digest_state) };
        let Some(mut digest) = digest else { return Ok(None) };
        window.hashes.lock().clone_from(&chunk_hashes);
        // The bytes that the bucket still needs are verified. That is all of them if the store has moved to a disk.
        let stored_bytes =
            upload.as_ref().map(SavedUpload::stored_bytes).filter(|_| store.bucket.is_some()).unwrap_or(0);
        let may_have_holes = store.bucket.is_some() || upload.is_some();
        let needed_from = window.hashed_bytes().min(if may_have_holes { stored_bytes } else { u64::MAX });
        let mut chunks =
            ChunkHasher::resume(chunk_hashes[..needed_from as usize / HASH_CHUNK_BYTES * HASH_BYTES].to_vec());
        read_pieces(file, needed_from..offset, |bytes| chunks.update(bytes))?;
        if offset > 0 && (chunks.finalized() != chunk_hashes || chunks.last_hash()[..] != last_hash) {
            return Ok(None);
        }
        read_pieces(file, offset..length, |bytes| {
            digest.update(bytes);
            chunks.update(bytes);
        })?;
        window.restore_start(file, stored_bytes.min(needed_from))?;
        let upload =
            store.bucket.as_ref().zip(upload).map(|(bucket, saved)| bucket.resume_upload(saved)).transpose()?;
        Ok(Some(Progress { digest, chunks, upload, needed_from, window }))
    }

    /// Like [`Progress::restore`], for bytes that can be fetched again. Empties a file that cannot be restored.
    pub(crate) fn restore_or_reset(
        store: &Store,
        path: &Path,
        file: &File,
        length: u64,
        algorithm: Algorithm,
    ) -> io::Result<Progress> {
        let restore = |length| Progress::restore(store, path, file, length, algorithm, Arc::default());
        match restore(length) {
            Ok(Some(progress)) => Ok(progress),
            Err(error) if !crate::disk::is_unreadable(&error) => Err(error),
            Ok(None) | Err(_) => restore(0)?.ok_or_else(|| io::ErrorKind::InvalidData.into()),
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.chunks.size()
    }

    /// The id for the next attempt to commit. It is new, unless parts were already uploaded under one.
    pub(crate) fn copy_id(&self) -> ReplicaId {
        self.upload.as_ref().and_then(MultipartUpload::copy).unwrap_or_else(runtime::random::copy_id)
    }

    /// Deletes the parts in the bucket. The caller deletes the files.
    pub(crate) fn abort(self) {
        self.upload.into_iter().for_each(MultipartUpload::abort);
    }

    /// Returns the digest of the bytes. They are read again only if `algorithm` was not known in advance.
    pub(crate) async fn digest(
        self,
        store: &Arc<Store>,
        path: &Path,
        algorithm: Algorithm,
    ) -> io::Result<(Progress, Digest)> {
        let digest = self.digest.finish();
        if digest.algorithm() == algorithm {
            return Ok((self, digest));
        }
        let path = path.to_owned();
        let opened = store.run_io(move |_| {
            let file = Arc::new(OpenFile::from(File::open(&path)?));
            let source: Arc<dyn Source> = match self.upload.as_ref().filter(|_| self.window.start() > 0) {
                Some(upload) => self.complete(upload, &path, &file).map(|()| upload.source())?,
                None => file,
            };
            Ok((self, source))
        });
        let (progress, source) = opened.await?;
        let (digest, chunks) = crate::replicas::rehash(store, &source, progress.length(), algorithm).await?;
        if chunks.finish().0 != progress.chunks.finish().0 {
            return Err(io::Error::other("the staged data has changed since it was written"));
        }
        Ok((progress, digest))
    }

    fn complete(&self, upload: &MultipartUpload, path: &Path, file: &Arc<OpenFile>) -> io::Result<()> {
        match upload.complete(file, self.length(), Some(&self.chunks.finish().1)) {
            Err(_) if upload.is_lost() && self.window.start() > 0 => Err(upload_lost()),
            // The file is whole, so the next attempt can send it again.
            Err(error) if upload.is_lost() => journal::remove(path).and(Err(error)),
            completed => completed,
        }
    }

    /// Makes the synced file a replica, and adds it to the inventory. After a transient error, the progress can be
    /// restored for another attempt. Blocks.
    pub(crate) fn commit(self, store: &Store, path: &Path, blob: &CommittedBlob) -> io::Result<()> {
        let is_large = blob.size > crate::bucket::SINGLE_BYTES_MAX;
        match self.upload.as_ref().filter(|upload| is_large && upload.copy() == Some(blob.copy)) {
            Some(upload) => {
                let file = Arc::new(OpenFile::from(File::open(path)?));
                self.complete(upload, path, &file)?;
                upload.commit(blob)?;
                std::fs::remove_file(path)?;
            }
            None if self.window.start() > 0 => return Err(upload_lost()),
            None => store.backend.commit_staged(path, blob)?,
        }
        store.inventory.insert(blob.digest, blob.copy, blob.size);
        journal::remove(path)
    }
}

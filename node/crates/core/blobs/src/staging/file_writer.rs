//! The write stage: writes the staging file, and computes the chunk hashes.

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use platform::file::write_uncached_at;
use rustix::io::{Errno, pwritev};

use crate::disk::{OpenFile, WriteError};
use crate::hash::{ChunkHasher, HASH_BYTES};
use crate::store::Store;

/// Buffers per write call (`IOV_MAX` on Linux).
const IOV_MAX: usize = 1024;
/// The size at which an upload counts as large.
const LARGE_BYTES: u64 = 16 * 1024 * 1024;

/// Counts the running large uploads, to decide whether writes bypass the page cache.
#[derive(Debug)]
pub(crate) struct LargeUploads {
    running: AtomicUsize,
    /// The data is read again immediately, or the file system does not support `RWF_DONTCACHE`.
    always_cache: AtomicBool,
}

impl LargeUploads {
    /// `is_read_again` is true if the data is then uploaded to a bucket.
    pub(crate) fn new(is_read_again: bool) -> Self {
        LargeUploads { running: AtomicUsize::new(0), always_cache: AtomicBool::new(is_read_again) }
    }

    /// Several large uploads would fill the page cache faster than it is reclaimed, and stall. A single one stays
    /// cached, because other members fetch it next.
    fn should_bypass_page_cache(&self) -> bool {
        self.running.load(Ordering::Relaxed) > 1 && !self.always_cache.load(Ordering::Relaxed)
    }
}

/// Counts an upload as large and running until dropped.
struct LargeUploadGuard(Arc<LargeUploads>);

impl LargeUploadGuard {
    fn new(large: &Arc<LargeUploads>) -> Self {
        large.running.fetch_add(1, Ordering::Relaxed);
        LargeUploadGuard(Arc::clone(large))
    }
}

impl Drop for LargeUploadGuard {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(super) struct FileWriter {
    store: Arc<Store>,
    file: Arc<OpenFile>,
    pub(super) chunks: ChunkHasher,
    large: Arc<LargeUploads>,
    running: Option<LargeUploadGuard>,
}

impl FileWriter {
    pub(super) fn new(store: &Arc<Store>, file: &Arc<OpenFile>, chunks: ChunkHasher, large: Arc<LargeUploads>) -> Self {
        FileWriter { store: Arc::clone(store), file: Arc::clone(file), chunks, large, running: None }
    }

    /// `hash` is given if the pieces are one verified chunk. Blocks.
    pub(super) fn write(
        &mut self,
        pieces: &[impl AsRef<[u8]>],
        hash: Option<[u8; HASH_BYTES]>,
    ) -> Result<(), WriteError> {
        self.store.disk.admit(total_bytes(pieces))?;
        if self.chunks.size() >= LARGE_BYTES && self.running.is_none() {
            self.running = Some(LargeUploadGuard::new(&self.large));
        }
        write_all_at(&self.file, pieces, self.chunks.size(), &self.large)?;
        match hash {
            Some(hash) => self.chunks.add_verified(total_bytes(pieces), hash),
            None => pieces.iter().for_each(|piece| self.chunks.update(piece.as_ref())),
        }
        Ok(())
    }
}

pub(super) fn total_bytes(blocks: &[impl AsRef<[u8]>]) -> u64 {
    blocks.iter().map(|part| part.as_ref().len() as u64).sum()
}

/// Uses vectored writes, so that a page that spans two blocks is filled only once. Blocks.
fn write_all_at(file: &File, blocks: &[impl AsRef<[u8]>], mut offset: u64, large: &LargeUploads) -> io::Result<()> {
    for chunk in blocks.chunks(IOV_MAX) {
        let mut slices: Vec<IoSlice<'_>> = chunk.iter().map(|part| IoSlice::new(part.as_ref())).collect();
        let mut remaining = slices.as_mut_slice();
        while !remaining.is_empty() {
            let is_uncached = large.should_bypass_page_cache();
            let result =
                if is_uncached { write_uncached_at(file, remaining, offset) } else { pwritev(file, remaining, offset) };
            match result {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut remaining, written);
                }
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::INVAL | Errno::NOSYS) if is_uncached => {
                    large.always_cache.store(true, Ordering::Relaxed);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::buffers::{Block, BufferPool};

    #[test]
    fn concurrent_large_uploads_bypass_page_cache() {
        let (file, large) = (tempfile::tempfile().unwrap(), Arc::new(LargeUploads::new(false)));
        let buffers = BufferPool::new(10);
        let blocks: Vec<Block> = [b"first part".as_slice(), b"the next"]
            .into_iter()
            .map(|part| {
                let mut block = buffers.take();
                block.add(&mut bytes::Bytes::copy_from_slice(part));
                block
            })
            .collect();
        let first = LargeUploadGuard::new(&large);
        assert!(!large.should_bypass_page_cache());
        let other = LargeUploadGuard::new(&large);
        assert!(large.should_bypass_page_cache());
        write_all_at(&file, &blocks, 3, &large).unwrap();
        let mut read = [0; 18];
        file.read_exact_at(&mut read, 3).unwrap();
        assert_eq!(&read, b"first partthe next");
        drop((first, other));
        assert!(!large.should_bypass_page_cache());
    }
}

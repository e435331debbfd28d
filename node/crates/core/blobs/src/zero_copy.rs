//! Lets a socket without TLS send the chunks that many clients pull, without copying them for each client.
//!
//! A cached chunk that is sent often is copied once into a file in memory, from which `sendfile` takes it. The copy is
//! made from verified bytes and is never written again, so nothing that happens to the blob's file can change it.
//!
//! hyper passes only bytes to a socket. So the socket asks whether the memory that it should write is part of such a
//! chunk. A chunk's memory is immutable and stays allocated while it is listed here, so its address identifies its
//! content. Bytes that were copied or encrypted on their way have another address, and are written as usual.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Fewer bytes are cheaper to copy than to look up and send with a system call of their own.
const BYTES_MIN: usize = 64 * 1024;
/// Filling a file costs as much as a few ordinary sends, so a chunk first has this many.
const ORDINARY_SENDS: usize = 4;

/// By the address of their first byte.
static CHUNKS: RwLock<BTreeMap<usize, Arc<Chunk>>> = RwLock::new(BTreeMap::new());

/// What the files may use. Without a free permit, a chunk is copied to each socket.
#[derive(Clone)]
pub(crate) struct Budget {
    pub(crate) bytes: Arc<Semaphore>,
    pub(crate) files: Arc<Semaphore>,
}

struct Chunk {
    bytes: Bytes,
    budget: Budget,
    /// The writes that began at its first byte.
    sends: AtomicUsize,
    /// `None` if the system could not create it.
    file: OnceLock<Option<MemoryFile>>,
}

struct MemoryFile {
    file: Arc<File>,
    _permits: [OwnedSemaphorePermit; 2],
}

/// Keeps a chunk listed until the last slice of it is dropped.
struct Listing(Arc<Chunk>);

impl AsRef<[u8]> for Listing {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let address = self.0.bytes.as_ptr().addr();
        let mut chunks = CHUNKS.write();
        if chunks.get(&address).is_some_and(|listed| Arc::ptr_eq(listed, &self.0)) {
            chunks.remove(&address);
        }
    }
}

/// Returns the same verified bytes, which [`FileRange::find`] recognises for as long as any part of them is in use.
pub(crate) fn register(bytes: Bytes, budget: &Budget) -> Bytes {
    if bytes.len() < BYTES_MIN {
        return bytes;
    }
    let address = bytes.as_ptr().addr();
    let chunk = Arc::new(Chunk { bytes, budget: budget.clone(), sends: AtomicUsize::new(0), file: OnceLock::new() });
    CHUNKS.write().insert(address, Arc::clone(&chunk));
    Bytes::from_owner(Listing(chunk))
}

impl Chunk {
    /// Creates the file once the chunk has been sent often enough.
    fn file(&self, is_new_send: bool) -> Option<&MemoryFile> {
        if let Some(file) = self.file.get() {
            return file.as_ref();
        }
        if !is_new_send || self.sends.fetch_add(1, Ordering::Relaxed) < ORDINARY_SENDS {
            return None;
        }
        let length = u32::try_from(self.bytes.len()).ok()?;
        let permits = [
            Arc::clone(&self.budget.files).try_acquire_owned().ok()?,
            Arc::clone(&self.budget.bytes).try_acquire_many_owned(length).ok()?,
        ];
        let create = || {
            let mut file = platform::file::create_in_memory().ok()?;
            file.write_all(&self.bytes).ok()?;
            Some(MemoryFile { file: Arc::new(file), _permits: permits })
        };
        self.file.get_or_init(create).as_ref()
    }
}

/// A part of a file in memory.
pub struct FileRange {
    file: Arc<File>,
    range: Range<usize>,
}

impl FileRange {
    /// The range that has the same content as `bytes`, which the caller is about to write to a socket.
    pub fn find(bytes: &[u8]) -> Option<FileRange> {
        if bytes.len() < BYTES_MIN {
            return None;
        }
        let address = bytes.as_ptr().addr();
        let chunk = Arc::clone(CHUNKS.read().range(..=address).next_back()?.1);
        let start = address - chunk.bytes.as_ptr().addr();
        let range = start..start + bytes.len();
        if range.end > chunk.bytes.len() {
            return None;
        }
        let file = Arc::clone(&chunk.file(start == 0)?.file);
        Some(FileRange { file, range })
    }

    /// Like a write to the socket, this can send only a part.
    pub fn send_to(&self, socket: &impl AsFd) -> io::Result<usize> {
        platform::socket::send_file(socket, &self.file, self.range.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use test_support::skip::skip_if_portable;

    use super::*;

    const LENGTH: usize = 4 * BYTES_MIN;
    const NO_FILES: &str = "the fallback has no files in memory";

    fn budget(bytes: usize, files: usize) -> Budget {
        Budget { bytes: Arc::new(Semaphore::new(bytes)), files: Arc::new(Semaphore::new(files)) }
    }

    fn content(length: usize) -> Bytes {
        (0..length).map(|offset| (offset % 251) as u8).collect()
    }

    /// Registers a chunk that has had its ordinary sends.
    fn popular(bytes: Bytes, budget: &Budget) -> Bytes {
        let chunk = register(bytes, budget);
        assert!((0..ORDINARY_SENDS).all(|_| FileRange::find(&chunk).is_none()));
        chunk
    }

    #[test]
    fn only_memory_inside_a_chunk_is_found_and_the_file_has_the_same_bytes() {
        if skip_if_portable(NO_FILES) {
            return;
        }
        let buffer = content(3 * LENGTH);
        let chunk = popular(buffer.slice(LENGTH..2 * LENGTH), &budget(LENGTH, 1));
        for part in [&chunk[..], &chunk[7..BYTES_MIN + 7], &chunk[LENGTH - BYTES_MIN..]] {
            let found = FileRange::find(part).unwrap();
            let mut read = vec![0; found.range.len()];
            found.file.read_exact_at(&mut read, found.range.start as u64).unwrap();
            assert!(read == part);
        }
        let copy = chunk.to_vec();
        for other in [&buffer[LENGTH - 1..2 * LENGTH], &buffer[LENGTH..=2 * LENGTH], &buffer[2 * LENGTH..], &copy[..]] {
            assert!(FileRange::find(other).is_none());
        }
    }

    #[test]
    fn dropped_chunk_is_forgotten() {
        if skip_if_portable(NO_FILES) {
            return;
        }
        let budget = budget(LENGTH, 1);
        let buffer = content(LENGTH);
        let chunk = popular(buffer.clone(), &budget);
        assert!(FileRange::find(&chunk).is_some());
        drop(chunk);
        assert!(FileRange::find(&buffer).is_none());
    }

    #[test]
    fn chunk_has_no_file_beyond_the_budget() {
        for budget in [budget(LENGTH - 1, 1), budget(LENGTH, 0)] {
            assert!(FileRange::find(&popular(content(LENGTH), &budget)).is_none());
        }
    }
}

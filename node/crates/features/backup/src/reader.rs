//! Reads blobs from a destination, and verifies each chunk against the blob's root.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use backup_format::layout;
use backup_format::list::BlobRef;
use blobs::{ChunkHashes, chunk_count, chunk_hash};
use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;

use crate::destination::Destination;
use crate::storage::{PART_BYTES, Storage, invalid_data, parts};

pub(crate) const CHUNK_BYTES: u64 = HASH_CHUNK_BYTES as u64;
/// Only the last copies of a blob are tried.
const COPIES_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Intact,
    Damaged,
    Missing,
}

impl Condition {
    /// Passes on an error that says nothing about the blob, such as an outage.
    pub(crate) fn from_error(error: io::Error) -> io::Result<Condition> {
        match error.kind() {
            io::ErrorKind::NotFound => Ok(Condition::Missing),
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Ok(Condition::Damaged),
            _ if platform::file::is_unreadable(&error) => Ok(Condition::Damaged),
            _ => Err(error),
        }
    }
}

/// The concatenated hashes of the chunks in `bytes`, which start at a chunk of the blob.
pub(crate) fn hash_chunks(blob: &BlobRef, offset: u64, bytes: &[u8]) -> Vec<u8> {
    if chunk_count(blob.size) == 1 {
        return blake3::hash(bytes).as_bytes().to_vec();
    }
    let chunks = (offset / CHUNK_BYTES..).zip(bytes.chunks(HASH_CHUNK_BYTES));
    chunks.flat_map(|(index, chunk)| chunk_hash(index, chunk)).collect()
}

fn damaged(blob: &BlobRef) -> io::Error {
    invalid_data(format!("blob {} is damaged in the backup", blob.digest))
}

pub struct BlobReader {
    storage: Arc<dyn Storage>,
    blob: BlobRef,
    /// The copies that have the right size, newest first.
    copies: Vec<String>,
    hashes: ChunkHashes,
    /// No copy has intact chunk hashes, so they were computed from the data.
    pub(crate) is_rehashed: bool,
}

impl BlobReader {
    pub fn hashes(&self) -> &ChunkHashes {
        &self.hashes
    }

    /// Reads from the newest copy in which the range is intact. Fails with `InvalidData` if there is none. Blocks.
    pub fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let end = range.end.min(self.blob.size);
        if range.start >= end {
            return Ok(Bytes::new());
        }
        let chunks = range.start / CHUNK_BYTES * CHUNK_BYTES..end.next_multiple_of(CHUNK_BYTES).min(self.blob.size);
        let mut error = damaged(&self.blob);
        for copy in &self.copies {
            match self.storage.read(copy, chunks.clone()) {
                Ok(bytes) if self.is_intact(&chunks, &bytes) => {
                    return Ok(bytes.slice((range.start - chunks.start) as usize..(end - chunks.start) as usize));
                }
                Ok(_) => {}
                Err(other) => error = other,
            }
        }
        Err(error)
    }

    fn is_intact(&self, range: &Range<u64>, bytes: &[u8]) -> bool {
        let mut chunks = (range.start / CHUNK_BYTES..).zip(bytes.chunks(HASH_CHUNK_BYTES));
        bytes.len() as u64 == range.end - range.start && chunks.all(|(index, chunk)| self.hashes.verify(index, chunk))
    }
}

impl Destination {
    /// True if a copy of the right size exists. Reads no data.
    pub fn has_blob(&self, blob: &BlobRef) -> io::Result<bool> {
        Ok(self.probe_blob(blob)? == Condition::Intact)
    }

    /// Checks a blob by the sizes of its copies.
    pub(crate) fn probe_blob(&self, blob: &BlobRef) -> io::Result<Condition> {
        self.find_copies(blob).map(|_| Condition::Intact).or_else(Condition::from_error)
    }

    /// Fails with `NotFound` if the blob has no copy, and with `InvalidData` if none can be right.
    pub fn open_blob(&self, blob: BlobRef) -> io::Result<BlobReader> {
        let copies = self.find_copies(&blob)?;
        let stored = first_valid(&blob, &copies, |copy| self.stored_hashes(&blob, copy))?;
        let is_rehashed = stored.is_none();
        let hashes = match stored {
            Some(hashes) => hashes,
            None => first_valid(&blob, &copies, |copy| self.rehash(&blob, copy))?.ok_or_else(|| damaged(&blob))?,
        };
        Ok(BlobReader { storage: Arc::clone(&self.storage), blob, copies, hashes, is_rehashed })
    }

    fn find_copies(&self, blob: &BlobRef) -> io::Result<Vec<String>> {
        let mut copies = Vec::new();
        let mut error = io::Error::new(io::ErrorKind::NotFound, format!("blob {} is not in the backup", blob.digest));
        for number in (0..=self.newest_copy(&blob.digest)?).rev().take(COPIES_MAX) {
            let copy = layout::blob_copy(&blob.digest, number);
            match self.storage.size_of(&copy)? {
                Some(size) if size == blob.size => copies.push(copy),
                Some(_) => error = damaged(blob),
                None => {}
            }
        }
        if copies.is_empty() { Err(error) } else { Ok(copies) }
    }

    fn stored_hashes(&self, blob: &BlobRef, copy: &str) -> io::Result<Bytes> {
        let count = chunk_count(blob.size);
        if count == 1 {
            return Ok(Bytes::copy_from_slice(&blob.root.0));
        }
        let name = layout::chunk_hashes(copy);
        let size = count * blake3::OUT_LEN as u64;
        if self.storage.size_of(&name)? == Some(size) { self.storage.read(&name, 0..size) } else { Err(damaged(blob)) }
    }

    fn rehash(&self, blob: &BlobRef, copy: &str) -> io::Result<Bytes> {
        let mut hashes = Vec::new();
        for range in parts(blob.size, PART_BYTES) {
            hashes.extend(hash_chunks(blob, range.start, &self.storage.read(copy, range.clone())?));
        }
        Ok(hashes.into())
    }
}

/// The first chunk hashes that match the blob's root.
fn first_valid(
    blob: &BlobRef,
    copies: &[String],
    read: impl Fn(&str) -> io::Result<Bytes>,
) -> io::Result<Option<ChunkHashes>> {
    for copy in copies {
        let hashes = read(copy).or_else(|error| Condition::from_error(error).map(|_| Bytes::new()))?;
        if let Some(hashes) = ChunkHashes::from_untrusted(blob.size, &blob.root, hashes) {
            return Ok(Some(hashes));
        }
    }
    Ok(None)
}

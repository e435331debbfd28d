//! CRC-32C checksums of the 32 KiB slices of a chunk. Once a chunk has passed BLAKE3, they verify any slice on its own,
//! at a fraction of the cost. They detect faults of disks and memory, but not forgery, so data that arrives over the
//! network always needs BLAKE3. No I/O.

use std::collections::BTreeMap;

use crc_fast::{CrcAlgorithm, Digest, crc32_iscsi};
use domain::limits::HASH_CHUNK_BYTES;
use parking_lot::Mutex;
use runtime::Lru;

use super::chunks::{ChunkHashes, HASH_BYTES};

/// The smallest unit that can be verified. A writable socket accepts this much in one write.
pub(crate) const SLICE_BYTES: usize = 32 * 1024;
const SLICES_PER_CHUNK: usize = HASH_CHUNK_BYTES / SLICE_BYTES;
/// Covers 48 GiB of blobs with about 10 MiB.
const CHUNKS_MAX: usize = 48 * 1024;
/// Covers the last 4 GiB of a growing file.
const GROWING_CHUNKS_MAX: usize = 4 * 1024;

/// The position within its chunk of the slice that contains a blob's `offset`.
pub(crate) fn slice_index(offset: u64) -> usize {
    (offset % HASH_CHUNK_BYTES as u64) as usize / SLICE_BYTES
}

/// The checksums of one chunk's slices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksums([u32; SLICES_PER_CHUNK]);

impl Checksums {
    pub(crate) fn of(chunk: &[u8]) -> Self {
        let mut checksums = Checksums::default();
        for (checksum, slice) in checksums.0.iter_mut().zip(chunk.chunks(SLICE_BYTES)) {
            *checksum = crc32_iscsi(slice);
        }
        checksums
    }

    /// Whether `slices` are whole, intact slices of this chunk, beginning at the blob's `offset`.
    pub(crate) fn verify(&self, offset: u64, slices: &[u8]) -> bool {
        let mut expected = self.0[slice_index(offset)..].iter();
        slices.chunks(SLICE_BYTES).all(|slice| expected.next() == Some(&crc32_iscsi(slice)))
    }
}

/// The checksums of a file that is still being written. The last one covers the part of its slice that exists.
pub(crate) struct GrowingChecksums {
    /// The most recent chunks.
    chunks: BTreeMap<u64, Checksums>,
    last_slice: Digest,
    length: u64,
}

impl GrowingChecksums {
    /// `length` is the start of a chunk.
    pub(crate) fn new(length: u64) -> Self {
        GrowingChecksums { chunks: BTreeMap::new(), last_slice: Digest::new(CrcAlgorithm::Crc32Iscsi), length }
    }

    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let filled = (self.length % SLICE_BYTES as u64) as usize;
            if filled == 0 {
                self.last_slice.reset();
            }
            let (head, rest) = bytes.split_at(bytes.len().min(SLICE_BYTES - filled));
            self.last_slice.update(head);
            if self.chunks.len() > GROWING_CHUNKS_MAX {
                self.chunks.pop_first();
            }
            let chunk = self.chunks.entry(self.length / HASH_CHUNK_BYTES as u64).or_default();
            chunk.0[slice_index(self.length)] = self.last_slice.finalize() as u32;
            self.length += head.len() as u64;
            bytes = rest;
        }
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn chunk(&self, index: u64) -> Option<Checksums> {
        self.chunks.get(&index).copied()
    }
}

/// A chunk's BLAKE3 hash.
type Key = [u8; HASH_BYTES];

/// The checksums of recently verified chunks. It is keyed by content, so an entry holds for every file that has the
/// chunk, and never goes stale.
#[derive(Default)]
pub(crate) struct ChecksumTable(Mutex<Lru<Key, Checksums, CHUNKS_MAX>>);

impl ChecksumTable {
    pub(crate) fn get(&self, hashes: &ChunkHashes, index: u64) -> Option<Checksums> {
        self.0.lock().get(hashes.get(index)?)
    }

    /// `checksums` must come from bytes that have passed BLAKE3 or their digest.
    pub(crate) fn insert(&self, hashes: &ChunkHashes, index: u64, checksums: Checksums) {
        // A blob of one slice is always read whole.
        if let Some(key) = hashes.get(index).filter(|_| hashes.size() > SLICE_BYTES as u64) {
            self.0.lock().insert(*key, checksums);
        }
    }

    /// Verifies a chunk from a local file: by its checksums if they are known and match, and otherwise by BLAKE3.
    pub(crate) fn verify(&self, hashes: &ChunkHashes, index: u64, chunk: &[u8]) -> bool {
        let actual = Checksums::of(chunk);
        if self.get(hashes, index) == Some(actual) {
            return true;
        }
        let is_valid = hashes.verify(index, chunk);
        if is_valid {
            self.insert(hashes, index, actual);
        } else if let Some(key) = hashes.get(index) {
            // Later readers then fail at the start of the chunk, which may be before their response has begun.
            self.0.lock().remove(key);
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::ChunkHasher;

    fn content(size: usize) -> Vec<u8> {
        let mut bytes = vec![0; size];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        bytes
    }

    #[test]
    fn each_slice_is_verified_at_its_own_offset() {
        let mut bytes = content(2 * SLICE_BYTES + 9);
        let checksums = Checksums::of(&bytes);
        let second = (HASH_CHUNK_BYTES + SLICE_BYTES) as u64;
        assert!(checksums.verify(second, &bytes[SLICE_BYTES..]));
        assert!(!checksums.verify(second, &bytes[..SLICE_BYTES]));
        bytes[2 * SLICE_BYTES + 8] ^= 1;
        assert!(!checksums.verify(second, &bytes[SLICE_BYTES..]));
    }

    #[test]
    fn growing_checksums_cover_every_length() {
        let bytes = content(HASH_CHUNK_BYTES + 3 * SLICE_BYTES + 5);
        let mut growing = GrowingChecksums::new(0);
        for part in bytes.chunks(100_003) {
            growing.update(part);
            for (index, chunk) in bytes[..growing.length() as usize].chunks(HASH_CHUNK_BYTES).enumerate() {
                assert_eq!(growing.chunk(index as u64), Some(Checksums::of(chunk)));
            }
        }
    }

    #[test]
    fn only_a_chunk_that_passes_blake3_is_recorded() {
        let mut bytes = content(2 * SLICE_BYTES);
        let mut hasher = ChunkHasher::default();
        hasher.update(&bytes);
        let (_, hashes) = hasher.finish();
        let table = ChecksumTable::default();
        assert!(table.verify(&hashes, 0, &bytes));
        assert_eq!(table.get(&hashes, 0), Some(Checksums::of(&bytes)));
        bytes[7] ^= 1;
        assert!(!table.verify(&hashes, 0, &bytes));
        assert_eq!(table.get(&hashes, 0), None);
    }
}

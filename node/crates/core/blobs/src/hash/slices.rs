//! Verifies a part of a chunk without the rest. No I/O.
//!
//! A proof has the BLAKE3 chaining values of all the chunk's blocks, which merge to the chunk's hash, and then the
//! blocks that the slice touches. Slices are given as offsets in a blob that has several chunks.

use std::ops::Range;

use blake3::Hasher;
use blake3::hazmat::{ChainingValue, HasherExt as _};
use bytes::Bytes;
use domain::ByteRange;
use domain::limits::HASH_CHUNK_BYTES;

use super::chunks::{ChunkHashes, HASH_BYTES, chunk_range, subtree};

const CHUNK: u64 = HASH_CHUNK_BYTES as u64;
const BLOCK_BYTES: usize = 16 * 1024;

/// The whole blocks around a slice, as offsets in its chunk.
fn blocks(chunk_bytes: usize, slice: ByteRange) -> Range<usize> {
    let start = (slice.start % CHUNK) as usize;
    start - start % BLOCK_BYTES..(start + slice.bytes() as usize).next_multiple_of(BLOCK_BYTES).min(chunk_bytes)
}

/// `bytes` begin at this offset in the blob.
fn block_hashes(offset: u64, bytes: &[u8]) -> Vec<ChainingValue> {
    let offsets = (offset..).step_by(BLOCK_BYTES);
    let hash = |(offset, block)| Hasher::new().set_input_offset(offset).update(block).finalize_non_root();
    offsets.zip(bytes.chunks(BLOCK_BYTES)).map(hash).collect()
}

/// The length of the proof for a slice of a chunk with this length.
pub fn proof_bytes(chunk_bytes: u64, slice: ByteRange) -> usize {
    (chunk_bytes as usize).div_ceil(BLOCK_BYTES) * HASH_BYTES + blocks(chunk_bytes as usize, slice).len()
}

/// The slice must be within the chunk.
pub fn prove_slice(chunk: &[u8], slice: ByteRange) -> Bytes {
    let hashes = block_hashes(slice.start - slice.start % CHUNK, chunk);
    [hashes.as_flattened(), &chunk[blocks(chunk.len(), slice)]].concat().into()
}

impl ChunkHashes {
    /// Returns the bytes of a slice, unless the proof is wrong.
    pub fn verify_slice(&self, slice: ByteRange, proof: &Bytes) -> Option<Bytes> {
        let index = slice.start / CHUNK;
        let expected = self.get(index)?;
        let chunk = chunk_range(self.size(), index);
        if proof.len() != proof_bytes(chunk.end - chunk.start, slice) {
            return None;
        }
        let blocks = blocks((chunk.end - chunk.start) as usize, slice);
        let data = proof.slice(proof.len() - blocks.len()..);
        let hashes = proof[..proof.len() - data.len()].as_chunks::<HASH_BYTES>().0;
        let start = chunk.start + blocks.start as u64;
        let is_valid = subtree(hashes) == *expected
            && hashes[blocks.start / BLOCK_BYTES..].starts_with(&block_hashes(start, &data));
        is_valid.then(|| data.slice((slice.start - start) as usize..(slice.end - start) as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::ChunkHasher;

    #[test]
    fn slice_is_verified_without_its_chunk_and_any_changed_byte_is_noticed() {
        let blob = Vec::from_iter((0..2 * CHUNK + 40_000).map(|offset| (offset % 251) as u8));
        let mut hasher = ChunkHasher::default();
        hasher.update(&blob);
        let (_, hashes) = hasher.finish();
        for (start, length) in [(0, 1), (CHUNK + 16_000, 50_000), (2 * CHUNK - 5, 5), (2 * CHUNK + 39_000, 1000)] {
            let slice = ByteRange { start, end: start + length };
            let proof = prove_slice(blob.chunks(HASH_CHUNK_BYTES).nth((start / CHUNK) as usize).unwrap(), slice);
            assert!(proof.len() < length as usize + 3 * BLOCK_BYTES);
            assert_eq!(hashes.verify_slice(slice, &proof).unwrap(), blob[start as usize..slice.end as usize]);
            for index in [0, 70, proof.len() - 1] {
                let mut changed = proof.to_vec();
                changed[index] ^= 1;
                assert_eq!(hashes.verify_slice(slice, &changed.into()), None);
            }
            assert_eq!(hashes.verify_slice(slice, &proof.slice(1..)), None);
        }
    }
}

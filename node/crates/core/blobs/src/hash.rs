//! Hashing: digests of whole blobs, BLAKE3 hashes of their 1 MiB chunks, and checksums of their 32 KiB slices.

mod cache;
mod checksums;
mod chunks;
mod mismatches;
mod slices;

pub(crate) use cache::ChunkHashCache;
pub(crate) use checksums::{ChecksumTable, Checksums, GrowingChecksums, SLICE_BYTES, slice_index};
pub(crate) use chunks::{ChunkHasher, HASH_BYTES, chunk_range};
pub use chunks::{ChunkHashes, chunk_count, chunk_hash};
pub(crate) use mismatches::Mismatches;
pub use slices::{proof_bytes, prove_slice};

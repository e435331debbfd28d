//! Hashing: digests of whole blobs, and BLAKE3 hashes of their 1 MiB chunks.

mod cache;
mod chunks;
mod digest;

pub(crate) use cache::ChunkHashCache;
pub(crate) use chunks::{ChunkHasher, HASH_BYTES, HasherCheckpoint, chunk_range};
pub use chunks::{ChunkHashes, chunk_count};
pub(crate) use digest::HashState;

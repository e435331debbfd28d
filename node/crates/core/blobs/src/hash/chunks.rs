//! Chunk hashes, which let each 1 MiB of a blob be verified on its own. BLAKE3 calls such a span a chunk group. No I/O.
//!
//! A blob of at most [`HASH_CHUNK_BYTES`], including an empty one, has a single hash: its plain BLAKE3 hash. For a
//! larger blob, each hash is the chaining value of the subtree over one chunk. Merging them gives the plain BLAKE3 hash
//! of the whole blob, called the root.

use blake3::Hasher;
use blake3::hazmat::{ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root};
use bytes::Bytes;
use domain::Blake3Root;
use domain::limits::HASH_CHUNK_BYTES;

pub(crate) const HASH_BYTES: usize = 32;

const CHUNK: u64 = HASH_CHUNK_BYTES as u64;

/// An empty blob has one chunk.
pub fn chunk_count(size: u64) -> u64 {
    size.div_ceil(CHUNK).max(1)
}

/// The byte range of a chunk. `index` must be below [`chunk_count`].
pub(crate) fn chunk_range(size: u64, index: u64) -> std::ops::Range<u64> {
    index * CHUNK..((index + 1) * CHUNK).min(size)
}

/// The hash of a chunk of a blob that has several. `bytes` must be neither empty nor longer than a chunk.
pub fn chunk_hash(index: u64, bytes: &[u8]) -> [u8; HASH_BYTES] {
    Hasher::new().set_input_offset(index * CHUNK).update(bytes).finalize_non_root()
}

/// A blob's chunk hashes, verified against its root.
#[derive(Clone, Debug)]
pub struct ChunkHashes {
    size: u64,
    hashes: Bytes,
}

impl ChunkHashes {
    /// Returns `None` unless the hashes merge to `root`.
    pub fn from_untrusted(size: u64, root: &Blake3Root, hashes: Bytes) -> Option<Self> {
        let count = usize::try_from(chunk_count(size)).ok()?;
        let is_valid = count.checked_mul(HASH_BYTES) == Some(hashes.len()) && merge(&hashes) == *root;
        is_valid.then_some(ChunkHashes { size, hashes })
    }

    /// The only hash of a single-chunk blob is its root.
    pub(crate) fn single(size: u64, root: &Blake3Root) -> Self {
        assert!(chunk_count(size) == 1, "the blob must have exactly one chunk");
        ChunkHashes { size, hashes: Bytes::copy_from_slice(&root.0) }
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn count(&self) -> u64 {
        chunk_count(self.size)
    }

    pub fn as_bytes(&self) -> &Bytes {
        &self.hashes
    }

    /// The hash of chunk `index`, or `None` if the index is out of range.
    pub(crate) fn get(&self, index: u64) -> Option<&[u8; HASH_BYTES]> {
        self.hashes.as_chunks::<HASH_BYTES>().0.get(usize::try_from(index).ok()?)
    }

    /// Whether `bytes` are exactly chunk `index`.
    pub fn verify(&self, index: u64, bytes: &[u8]) -> bool {
        let Some(expected) = self.get(index) else { return false };
        let range = chunk_range(self.size, index);
        // BLAKE3 does not allow hashing past the end of a subtree.
        if bytes.len() as u64 != range.end - range.start {
            return false;
        }
        if self.count() == 1 {
            return blake3::hash(bytes).as_bytes() == expected;
        }
        chunk_hash(index, bytes) == *expected
    }
}

/// Merges one or more concatenated hashes into the root.
fn merge(hashes: &[u8]) -> Blake3Root {
    let leaves = hashes.as_chunks::<HASH_BYTES>().0;
    assert!(!leaves.is_empty(), "a blob has at least one chunk");
    if leaves.len() == 1 {
        return Blake3Root(leaves[0]);
    }
    let split = left_leaf_count(leaves.len());
    let (left, right) = (subtree(&leaves[..split]), subtree(&leaves[split..]));
    Blake3Root(*merge_subtrees_root(&left, &right, Mode::Hash).as_bytes())
}

/// The left child covers the largest power of two below the leaf count, so the recursion depth is logarithmic.
pub(super) fn subtree(leaves: &[ChainingValue]) -> ChainingValue {
    if leaves.len() == 1 {
        return leaves[0];
    }
    let split = left_leaf_count(leaves.len());
    merge_subtrees_non_root(&subtree(&leaves[..split]), &subtree(&leaves[split..]), Mode::Hash)
}

fn left_leaf_count(count: usize) -> usize {
    count.div_ceil(2).next_power_of_two()
}

/// Computes chunk hashes incrementally.
#[derive(Clone, Default)]
pub(crate) struct ChunkHasher {
    finalized: Vec<u8>,
    /// Boxed, because a future that owns a hasher would otherwise hold its 2 KB several times.
    current: Box<Hasher>,
    /// The hash of the last chunk, if that was verified elsewhere and bypassed `current`.
    verified: Option<[u8; HASH_BYTES]>,
    size: u64,
}

impl ChunkHasher {
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.finalize_full_chunk();
            let capacity = usize::try_from(CHUNK - self.current.count()).unwrap_or(HASH_CHUNK_BYTES);
            let (head, rest) = bytes.split_at(capacity.min(bytes.len()));
            self.current.update(head);
            self.size += head.len() as u64;
            bytes = rest;
        }
    }

    /// Adds a whole chunk whose hash is known. The blob must have several.
    pub(crate) fn add_verified(&mut self, bytes: u64, hash: [u8; HASH_BYTES]) {
        self.finalize_full_chunk();
        self.verified = Some(hash);
        self.size += bytes;
    }

    /// Call this only when more data follows, because a sole chunk is finalized as the root.
    fn finalize_full_chunk(&mut self) {
        if self.verified.is_some() || self.current.count() == CHUNK {
            self.finalized.extend_from_slice(&self.last_hash());
            self.verified = None;
            *self.current = Hasher::new();
            self.current.set_input_offset(self.size);
        }
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// The hashes of all chunks but the last.
    pub(crate) fn finalized(&self) -> &[u8] {
        &self.finalized
    }

    /// The hash of the last chunk so far, which must not be empty.
    pub(crate) fn last_hash(&self) -> [u8; HASH_BYTES] {
        self.verified.unwrap_or_else(|| self.current.finalize_non_root())
    }

    /// Continues after these chunks. At least one more byte must follow them.
    pub(crate) fn resume(finalized: Vec<u8>) -> Self {
        let size = (finalized.len() / HASH_BYTES) as u64 * CHUNK;
        let mut current = Box::new(Hasher::new());
        current.set_input_offset(size);
        ChunkHasher { finalized, current, verified: None, size }
    }

    /// The length of the leading chunks that are also those of `expected`.
    pub(crate) fn matching_bytes(&self, expected: &ChunkHashes) -> u64 {
        let last = match self.size {
            0 => return 0,
            1..=CHUNK if expected.count() == 1 => *self.current.finalize().as_bytes(),
            _ => self.last_hash(),
        };
        let own = self.finalized.chunks(HASH_BYTES).chain([last.as_slice()]);
        let count = own.zip(expected.hashes.chunks(HASH_BYTES)).take_while(|(own, other)| own == other).count();
        (count as u64 * CHUNK).min(expected.size)
    }

    pub(crate) fn finish(&self) -> (Blake3Root, ChunkHashes) {
        if self.finalized.is_empty() {
            let root = Blake3Root(*self.current.finalize().as_bytes());
            return (root, ChunkHashes::single(self.size, &root));
        }
        let mut hashes = self.finalized.clone();
        hashes.extend_from_slice(&self.last_hash());
        (merge(&hashes), ChunkHashes { size: self.size, hashes: hashes.into() })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy, any, prop_oneof};
    use proptest::{prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn content(size: usize, seed: u64) -> Vec<u8> {
        let mut bytes = vec![0; size];
        let mut reader = Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        reader.fill(&mut bytes);
        bytes
    }

    /// Sizes around chunk boundaries, and random ones between them.
    fn sizes() -> impl Strategy<Value = usize> {
        let edges = (0usize..6).prop_flat_map(|chunks| {
            let edge = chunks * HASH_CHUNK_BYTES;
            prop_oneof![Just(edge), Just(edge + 1), Just(edge.saturating_sub(1)), Just(edge + 1024), Just(edge + 1025)]
        });
        prop_oneof![edges, 0usize..5 * HASH_CHUNK_BYTES, 0usize..3000]
    }

    proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(48))]

        #[test]
        fn merged_chunk_hashes_equal_plain_blake3(size in sizes(), seed in any::<u64>(), step in 1usize..3_000_000) {
            let bytes = content(size, seed);
            let mut hasher = ChunkHasher::default();
            for part in bytes.chunks(step) {
                hasher.update(part);
            }
            let (root, hashes) = hasher.finish();
            prop_assert_eq!(root.0, *blake3::hash(&bytes).as_bytes());
            prop_assert_eq!(hashes.as_bytes().len() as u64, chunk_count(size as u64) * HASH_BYTES as u64);
            prop_assert!(ChunkHashes::from_untrusted(size as u64, &root, hashes.as_bytes().clone()).is_some());
            for index in 0..hashes.count() {
                let range = chunk_range(size as u64, index);
                let part = &bytes[range.start as usize..range.end as usize];
                prop_assert!(hashes.verify(index, part));
                if !part.is_empty() {
                    let mut bad = part.to_vec();
                    let offset = (seed % part.len() as u64) as usize;
                    bad[offset] ^= 1;
                    prop_assert!(!hashes.verify(index, &bad));
                    prop_assert!(!hashes.verify(index, &part[1..]));
                }
            }
        }

        #[test]
        fn wrong_hashes_are_rejected(size in sizes(), seed in any::<u64>(), offset in any::<usize>()) {
            let bytes = content(size, seed);
            let mut hasher = ChunkHasher::default();
            hasher.update(&bytes);
            let (root, hashes) = hasher.finish();
            let mut bad = hashes.as_bytes().to_vec();
            let offset = offset % bad.len();
            bad[offset] ^= 0x40;
            prop_assert!(ChunkHashes::from_untrusted(size as u64, &root, bad.into()).is_none());
            let short = hashes.as_bytes().slice(..hashes.as_bytes().len() - 1);
            prop_assert!(ChunkHashes::from_untrusted(size as u64, &root, short).is_none());
        }

    }

    #[test]
    fn chunk_boundaries() {
        assert_eq!(chunk_count(0), 1);
        assert_eq!(chunk_count(CHUNK), 1);
        assert_eq!(chunk_count(CHUNK + 1), 2);
        assert_eq!(chunk_range(CHUNK + 1, 1), CHUNK..CHUNK + 1);
    }
}

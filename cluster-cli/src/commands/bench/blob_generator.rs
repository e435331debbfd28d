//! Generates benchmark blobs. They differ only in a short suffix, so the shared prefix is allocated and hashed once.

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::http::{Body, chunked};

const SUFFIX_BYTES: usize = 24;
const FRAME_BYTES: usize = 256 * 1024;

/// Holds the prefix that all blobs of a run share, and its hash state.
#[derive(Clone)]
pub(crate) struct BlobGenerator {
    prefix: Bytes,
    prefix_hash: Context,
    nonce: [u8; 16],
}

/// A generated blob. Its content is determined by the seed and its sequence number.
pub(crate) struct Blob {
    pub(crate) digest: String,
    suffix: Bytes,
    prefix: Bytes,
}

impl BlobGenerator {
    /// Creates a generator for blobs of `size` bytes. Different seeds produce different blobs.
    pub(crate) fn new(size: usize, seed: &[u8]) -> Self {
        let mut prefix = vec![0u8; size.saturating_sub(SUFFIX_BYTES)];
        let mut random = blake3::Hasher::new().update(seed).finalize_xof();
        random.fill(&mut prefix);
        let mut hasher = Context::new(&SHA256);
        hasher.update(&prefix);
        let mut nonce = [0u8; 16];
        random.fill(&mut nonce);
        BlobGenerator { prefix: Bytes::from(prefix), prefix_hash: hasher, nonce }
    }

    pub(crate) fn blob(&self, number: u64) -> Blob {
        let mut suffix = self.nonce.to_vec();
        suffix.extend_from_slice(&number.to_be_bytes());
        let mut hasher = self.prefix_hash.clone();
        hasher.update(&suffix);
        let digest = finish_digest(hasher);
        Blob { digest, suffix: Bytes::from(suffix), prefix: self.prefix.clone() }
    }
}

impl Blob {
    pub(crate) fn size(&self) -> usize {
        self.prefix.len() + self.suffix.len()
    }

    pub(crate) fn body(&self) -> Body {
        let mut parts: Vec<Bytes> = (0..self.prefix.len())
            .step_by(FRAME_BYTES)
            .map(|offset| self.prefix.slice(offset..self.prefix.len().min(offset + FRAME_BYTES)))
            .collect();
        parts.push(self.suffix.clone());
        chunked(parts)
    }
}

/// Finishes the hash and formats it as `sha256:<hex>`.
pub(crate) fn finish_digest(context: Context) -> String {
    format!("sha256:{}", domain::digest::encode_hex(context.finish().as_ref()))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn blobs_are_distinct_and_match_their_digests() {
        let generator = BlobGenerator::new(600_000, b"seed");
        let mut digests = Vec::new();
        for number in 0..3 {
            let blob = generator.blob(number);
            let bytes = blob.body().collect().await.unwrap().to_bytes();
            assert_eq!(bytes.len(), blob.size());
            let mut context = Context::new(&SHA256);
            context.update(&bytes);
            assert_eq!(finish_digest(context), blob.digest);
            digests.push(blob.digest);
        }
        digests.dedup();
        assert_eq!((digests.len(), generator.blob(0).size()), (3, 600_000));
    }
}

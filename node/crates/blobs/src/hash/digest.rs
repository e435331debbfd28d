//! SHA-2 digests of whole blobs, and the hash state that an upload keeps between requests.

use domain::{Algorithm, Digest};
use ring::digest::{Context, SHA256, SHA512};

use super::chunks::ChunkHasher;

/// The running hashes of an upload.
pub(crate) struct HashState {
    pub(crate) sha256: Context,
    pub(crate) chunks: ChunkHasher,
}

impl HashState {
    pub(crate) fn new() -> Self {
        HashState { sha256: context(Algorithm::Sha256), chunks: ChunkHasher::default() }
    }
}

pub(crate) fn context(algorithm: Algorithm) -> Context {
    Context::new(match algorithm {
        Algorithm::Sha256 => &SHA256,
        Algorithm::Sha512 => &SHA512,
    })
}

pub(crate) fn finish(algorithm: Algorithm, context: Context) -> Digest {
    Digest::from_raw(algorithm, context.finish().as_ref()).expect("the hash has its algorithm's length")
}

//! The hash state that an upload keeps between requests.

use domain::Algorithm;
use ring::digest::Context;

use super::chunks::ChunkHasher;

/// The running hashes of an upload.
pub(crate) struct HashState {
    pub(crate) sha256: Context,
    pub(crate) chunks: ChunkHasher,
}

impl HashState {
    pub(crate) fn new() -> Self {
        HashState { sha256: Algorithm::Sha256.hasher(), chunks: ChunkHasher::default() }
    }
}

//! Verifies a manifest's body against its digest before it is served.
//!
//! Reading and hashing a small body dominate the cost of a GET, so recently verified bodies are served from a cache.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use domain::Digest;
use domain::injected::{Bug, is_active};
use domain::manifest::digest_of;
use parking_lot::Mutex;

use super::{BLOCKING_BYTES_MIN, Manifests};
use crate::fault::ReadFault;
use crate::read::blocking;

const CACHE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Cheap to clone; clones share the cache.
#[derive(Clone, Debug, Default)]
pub(super) struct BodyVerifier {
    cache: Arc<Mutex<BodyCache>>,
}

#[derive(Debug, Default)]
struct BodyCache {
    bodies: HashMap<Digest, Bytes>,
    bytes: usize,
}

impl BodyVerifier {
    pub(super) fn cached(&self, digest: &Digest) -> Option<Bytes> {
        self.cache.lock().bodies.get(digest).cloned()
    }

    /// Returns the body if it matches the digest.
    fn check(&self, digest: &Digest, body: Bytes) -> Option<Bytes> {
        if digest_of(digest.algorithm(), &body) != *digest && !is_active(Bug::TrustState) {
            return None;
        }
        // The digest of schema 1 leaves out the signatures, which differ between repositories.
        if body.len() < BLOCKING_BYTES_MIN && digest.algorithm().digest(&body) == *digest {
            self.insert(*digest, &body);
        }
        Some(body)
    }

    fn insert(&self, digest: Digest, body: &Bytes) {
        let mut cache = self.cache.lock();
        // Evict everything. Frequently used bodies return on their next read.
        if cache.bytes + body.len() > CACHE_BYTES_MAX {
            *cache = BodyCache::default();
        }
        // Copy, because a slice would keep the entire source row in memory.
        if cache.bodies.insert(digest, Bytes::copy_from_slice(body)).is_none() {
            cache.bytes += body.len();
        }
    }
}

impl Manifests {
    /// Returns the body if it is intact. A corrupt body triggers an integrity check of this node's entire state.
    pub(super) async fn verify_body(&self, digest: Digest, body: Bytes) -> Result<Bytes, ReadFault> {
        let verifier = self.verifier.clone();
        let checked = if body.len() < BLOCKING_BYTES_MIN {
            verifier.check(&digest, body)
        } else {
            blocking(move || verifier.check(&digest, body)).await?
        };
        checked.ok_or_else(|| {
            tracing::error!(
                code = "manifest_corrupt",
                %digest,
                "manifest body is corrupt in this region's state; refusing to serve it"
            );
            self.metadata.reads.request_state_check();
            ReadFault::Unavailable(self.metadata.unavailable("the manifest is corrupt on disk"))
        })
    }
}

#[cfg(test)]
mod tests {
    use domain::Algorithm;

    use super::*;

    #[test]
    fn only_intact_bodies_are_returned_and_cached() {
        let verifier = BodyVerifier::default();
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            let body = Bytes::from_static(b"a manifest");
            let digest = digest_of(algorithm, &body);
            let corrupt = Bytes::from_static(b"a manifesT");
            assert_eq!(verifier.check(&digest, corrupt.clone()), None);
            assert_eq!(verifier.cached(&digest), None);
            assert_eq!(verifier.check(&digest, body.clone()).as_ref(), Some(&body));
            assert_eq!(verifier.check(&digest, corrupt), None);
            assert_eq!(verifier.cached(&digest), Some(body));
        }
    }

    #[test]
    fn cache_size_is_bounded() {
        let verifier = BodyVerifier::default();
        for number in 0..400_u32 {
            let body = Bytes::from([&number.to_be_bytes()[..], &[7; 20_000]].concat());
            let digest = digest_of(Algorithm::Sha256, &body);
            assert!(verifier.check(&digest, body.clone()).is_some());
            assert!(verifier.cache.lock().bodies.contains_key(&digest));
        }
        let large = Bytes::from(vec![7; BLOCKING_BYTES_MIN]);
        assert!(verifier.check(&digest_of(Algorithm::Sha256, &large), large).is_some());
        let cache = verifier.cache.lock();
        assert!(cache.bytes <= CACHE_BYTES_MAX && cache.bodies.values().map(Bytes::len).sum::<usize>() == cache.bytes);
    }
}

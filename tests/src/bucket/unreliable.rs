//! The profile of an unreliable bucket, and a client with the retry rules of containerd.

use std::net::SocketAddr;
use std::time::Duration;

use super::proxy::{Fault, Proxy};
use crate::content::Content;
use crate::image::{Blob, Image};
use crate::registry::{Registry, RegistryError};

/// Of all requests, 1% are never answered, and 10% are throttled.
pub const FAULTS: [(Fault, u64); 2] = [(Fault::Unanswered, 10), (Fault::SlowDown, 101)];
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const REPOSITORY: &str = "team/app";

/// True if every MinIO server of the tests has this profile.
pub fn is_enabled() -> bool {
    std::env::var_os("LONGSHORE_TEST_UNRELIABLE_BUCKETS").is_some()
}

/// The blob that the bucket stores, but never returns.
pub fn archived_blob() -> Blob {
    Blob::Generated(Content::new(0xA4C1, 70_001))
}

/// Starts a proxy for `store` that has the archived blob, but no faults yet.
pub fn proxy(store: SocketAddr, seed: u64) -> Proxy {
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), store, seed).expect("a loopback port is free");
    proxy.archive(&archived_blob().digest());
    proxy
}

/// Pushes the archived blob to the only region, and fails to pull it.
pub async fn add_archived_blob(registry: &Registry) {
    let blob = archived_blob();
    registry.push_blob(REPOSITORY, &blob).await.expect("the bucket stores the blob");
    let error = registry.pull_blob(REPOSITORY, &blob.digest(), blob.len()).await.expect_err("the object is archived");
    assert!(format!("{error:?}").contains("InvalidObjectState"), "{error:?}");
}

/// containerd repeats a 503 once, without a pause. Source: `retryRequest` in `core/remotes/docker/resolver.go`.
/// The timeout is stricter than containerd's, because it includes the bodies.
async fn like_containerd<T, F>(step: impl Fn() -> F) -> Result<T, RegistryError>
where
    F: Future<Output = Result<T, RegistryError>>,
{
    let mut result = tokio::time::timeout(RESPONSE_TIMEOUT, step()).await;
    if matches!(&result, Ok(Err(RegistryError::Unavailable(text))) if text.contains(": 503 ")) {
        result = tokio::time::timeout(RESPONSE_TIMEOUT, step()).await;
    }
    result.map_err(|_| RegistryError::Unknown(format!("no response within {RESPONSE_TIMEOUT:?}")))?
}

/// Pushes an image by its digest.
pub async fn push(registry: &Registry, image: &Image) -> Result<(), RegistryError> {
    for blob in &image.blobs {
        like_containerd(|| registry.push_blob(REPOSITORY, blob)).await?;
    }
    like_containerd(|| registry.put_manifest(REPOSITORY, &image.manifest.digest, &image.manifest)).await.map(drop)
}

pub async fn pull(registry: &Registry, image: &Image) -> Result<(), RegistryError> {
    like_containerd(|| registry.manifest(REPOSITORY, &image.manifest.digest)).await?;
    for blob in &image.blobs {
        let digest = blob.digest();
        like_containerd(|| registry.pull_blob(REPOSITORY, &digest, blob.len())).await?;
    }
    Ok(())
}

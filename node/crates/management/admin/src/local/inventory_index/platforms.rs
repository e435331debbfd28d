//! Reads the platform of an image from its config blob, if this region has the blob.

use std::collections::HashMap;
use std::time::Duration;

use domain::{ByteRange, Digest};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use itertools::Itertools as _;
use parking_lot::Mutex;
use serde::Deserialize;
use state::rows::Blob;

const CONFIG_BYTES_MAX: u64 = 1024 * 1024;
/// About 7 MB. A listing of more images than this reads every config blob each time.
const CACHED_MAX: usize = 57_000;
const CONCURRENT_READS: usize = 8;
/// For all reads of one request. A slow disk or bucket leaves the remaining platforms unknown.
const READ_TIME_MAX: Duration = Duration::from_millis(500);

#[derive(Default, Deserialize)]
pub(crate) struct Platform {
    os: Option<String>,
    architecture: Option<String>,
    variant: Option<String>,
}

impl Platform {
    /// Such as `linux/arm64/v8`, or empty.
    pub(crate) fn name(&self) -> String {
        let parts = [&self.os, &self.architecture, &self.variant].into_iter().flatten();
        parts.filter(|part| !["", "unknown"].contains(&part.as_str())).map(|part| format!("{part:.20}")).join("/")
    }
}

/// Config blobs by the digest of their manifest.
pub(crate) type Configs = HashMap<Digest, (Digest, Blob)>;

/// Caches platforms by the digest of the config blob.
#[derive(Default)]
pub(crate) struct Platforms(Mutex<HashMap<Digest, String>>);

impl Platforms {
    /// Returns the known platforms by manifest digest.
    pub(crate) async fn resolve(
        &self,
        blobs: &blobs::Handle,
        replication: &replication::Handle,
        configs: Configs,
    ) -> HashMap<String, String> {
        let reads = stream::iter(configs).map(|(manifest, (config, blob))| async move {
            let cached = self.0.lock().get(&config).cloned();
            let platform = match cached {
                Some(platform) => platform,
                None => self.remember(config, &read_local(blobs, replication, config, &blob).await?),
            };
            (!platform.is_empty()).then(|| (manifest.to_string(), platform))
        });
        let results = reads.buffer_unordered(CONCURRENT_READS).take_until(tokio::time::sleep(READ_TIME_MAX));
        results.filter_map(std::future::ready).collect().await
    }

    fn remember(&self, config: Digest, body: &[u8]) -> String {
        let platform = serde_json::from_slice::<Platform>(body).unwrap_or_default().name();
        let mut cache = self.0.lock();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.insert(config, platform.clone());
        platform
    }
}

pub(super) async fn read_local(
    blobs: &blobs::Handle,
    replication: &replication::Handle,
    digest: Digest,
    blob: &Blob,
) -> Option<Vec<u8>> {
    let range = (1..=CONFIG_BYTES_MAX).contains(&blob.size).then_some(ByteRange { start: 0, end: blob.size })?;
    let chunks = match replication.readable_replica(digest) {
        Some(replica) if replica.section.is_some() && replication.is_barred(digest).await => return None,
        Some(replica) => blobs.read(replica, range).await.ok()?,
        None => blobs.read_cached(digest, blob.size, blob.root, range).await?,
    };
    chunks.map_ok(|chunk| chunk.to_vec()).try_concat().await.ok()
}

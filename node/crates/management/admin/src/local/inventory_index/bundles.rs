//! Reads the predicate type inside Sigstore bundles, because cosign 3.0 annotates attestations as signatures.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use domain::Digest;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use state::rows::Blob;

use super::platforms::read_local;

const CACHED_MAX: usize = 16_384;
/// For one request.
const READS_MAX: usize = 2048;
const CONCURRENT_READS: usize = 8;
/// For all reads of one request. A slow disk or bucket leaves the remaining bundles unread.
const READ_TIME_MAX: Duration = Duration::from_secs(1);

/// Caches predicate types by the digest of the bundle. `None` means that the blob has no statement.
#[derive(Clone, Default)]
pub(crate) struct Predicates(Arc<Mutex<HashMap<Digest, Option<String>>>>);

/// What the inventory knows about the inside of a bundle.
pub(crate) enum Statement {
    Unread,
    Malformed,
    Predicate(String),
}

/// The bundles that one request has looked up.
pub(crate) struct Bundles {
    known: Predicates,
    unread: Mutex<HashMap<Digest, Blob>>,
}

impl Bundles {
    pub(crate) fn new(known: &Predicates) -> Bundles {
        let mut cache = known.0.lock();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        Bundles { known: known.clone(), unread: Mutex::default() }
    }

    /// Notes an unread bundle for [`Bundles::read`].
    pub(crate) fn look_up(&self, digest: Digest, blob: Blob) -> Statement {
        if let Some(predicate) = self.known.0.lock().get(&digest) {
            return predicate.clone().map_or(Statement::Malformed, Statement::Predicate);
        }
        let mut unread = self.unread.lock();
        if unread.len() < READS_MAX {
            unread.insert(digest, blob);
        }
        Statement::Unread
    }

    /// Reads the unread bundles that this node has, and returns their number.
    pub(crate) async fn read(&self, blobs: &blobs::Handle, replication: &replication::Handle) -> usize {
        let unread = std::mem::take(&mut *self.unread.lock());
        let reads = stream::iter(unread).map(|(digest, blob)| async move {
            let body = read_local(blobs, replication, digest, &blob).await?;
            let predicate = runtime::spawn_blocking(move || signatures::predicate_type(&body)).await.ok()?;
            self.known.0.lock().insert(digest, predicate.map(|predicate| format!("{predicate:.255}")));
            Some(())
        });
        let results = reads.buffer_unordered(CONCURRENT_READS).take_until(tokio::time::sleep(READ_TIME_MAX));
        results.filter_map(std::future::ready).count().await
    }
}

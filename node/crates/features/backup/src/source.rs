//! What a backup takes from the running node: its blobs, and a share of its memory and time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use backup_format::list::BlobRef;
use bytes::Bytes;
use domain::ByteRange;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use runtime::BandwidthLimiter;
use tls::ClusterKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory for the parts that are being sent or checked.
const MEMORY_KIB_MAX: u32 = 64 * 1024;
/// Bytes per second while the node serves clients. That takes about a twentieth of the core, and is 360 GB a day.
const BUSY_RATE_PER_CORE: u64 = 4 * 1024 * 1024;
/// A request costs about as much as this many bytes.
const REQUEST_COST_BYTES: u64 = 256 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eligibility {
    Eligible,
    /// The node is joining, leaving or stopping, so no backup is expected of it.
    Inactive,
    /// The node's state is corrupt or has diverged.
    Untrusted,
}

/// The server that runs the schedule.
pub trait Host: Send + Sync {
    fn eligibility(&self) -> Eligibility;

    fn is_serving_clients(&self) -> bool;

    /// Fails if the node itself may delete the destination's files. Blocks.
    fn check_location(&self) -> Result<(), String>;

    /// The key that encrypts the cluster's keys in a backup, if one is configured. Blocks.
    fn read_key(&self) -> Result<Option<ClusterKey>, String>;

    fn cluster_keys(&self) -> Result<Vec<Bytes>, String>;
}

#[derive(Debug)]
pub(crate) enum SourceError {
    /// The blob has been deleted, or barred from this region, since the snapshot.
    Gone,
    Unavailable(String),
}

pub(crate) trait Source: Send + Sync {
    fn read(&self, blob: BlobRef, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SourceError>>;

    fn is_serving_clients(&self) -> bool;
}

pub(crate) struct Registry {
    pub(crate) metadata: consensus::Handle,
    pub(crate) replication: replication::Handle,
    pub(crate) host: Arc<dyn Host>,
}

impl Registry {
    fn row(&self, blob: BlobRef) -> Result<Option<state::rows::Blob>, state::view::Error> {
        self.metadata.local_view()?.blob(&blob.digest)
    }

    async fn is_gone(&self, blob: BlobRef) -> bool {
        let is_deleted = self.row(blob).is_ok_and(|row| row.is_none_or(|row| row.references == 0));
        is_deleted || self.replication.is_barred(blob.digest).await
    }
}

impl Source for Registry {
    fn read(&self, blob: BlobRef, Range { start, end }: Range<u64>) -> BoxFuture<'_, Result<Bytes, SourceError>> {
        let read = async move {
            let row = self.row(blob).map_err(|error| SourceError::Unavailable(error.to_string()))?;
            let row = row.ok_or(SourceError::Gone)?;
            match self.replication.read_in_background(blob.digest, row, ByteRange { start, end }).await {
                Ok(bytes) => Ok(bytes),
                Err(_) if self.is_gone(blob).await => Err(SourceError::Gone),
                Err(error) => Err(SourceError::Unavailable(error.to_string())),
            }
        };
        read.boxed()
    }

    fn is_serving_clients(&self) -> bool {
        self.host.is_serving_clients()
    }
}

/// Bounds the memory of all transfers, and slows them down while clients need the node.
pub(crate) struct Throttle {
    memory: Arc<Semaphore>,
    limiter: BandwidthLimiter,
    busy_rate: u64,
}

impl Default for Throttle {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Throttle {
            memory: Arc::new(Semaphore::new(MEMORY_KIB_MAX as usize)),
            limiter: BandwidthLimiter::default(),
            busy_rate: BUSY_RATE_PER_CORE * cores as u64,
        }
    }
}

impl Throttle {
    /// Waits for the turn of a part. Hold the permit as long as its bytes.
    pub(crate) async fn admit(&self, bytes: u64, is_busy: impl FnOnce() -> bool) -> OwnedSemaphorePermit {
        let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX).min(MEMORY_KIB_MAX);
        let permit = Arc::clone(&self.memory).acquire_many_owned(kib).await.expect("the semaphore is never closed");
        if is_busy() {
            let period = self.limiter.reserve(bytes.max(REQUEST_COST_BYTES), self.busy_rate, Duration::ZERO);
            tokio::time::sleep_until(period.start).await;
        }
        permit
    }
}

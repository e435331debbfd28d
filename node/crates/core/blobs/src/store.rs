//! A store's configuration, and the state that all its operations share.

use std::fs::{File, TryLockError};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use domain::limits::{UPLOAD_IDLE_MS, UPLOADS_OPEN_MAX};
use domain::{ClusterId, StoreId};
use futures_util::FutureExt as _;
use runtime::{TaskKind, Tasks, ThreadPool};
use tokio::sync::{Semaphore, watch};

use crate::bucket::{Bucket, BucketConfig, OwnershipError};
use crate::buffers::{BLOCK_BYTES, BufferPool};
use crate::chunk_cache::ChunkCache;
use crate::disk::format::remove_format_marker;
use crate::disk::{
    Backend, DiskMonitor, Layout, LocalBackend, PullCache, Quarantine, Reserve, StoreMarker, Suspects, WriteError,
    host_id, read_identity,
};
use crate::hash::{ChecksumTable, ChunkHashCache};
use crate::inventory::Inventory;
use crate::model::{ReplicaDescriptor, UploadError};
use crate::pins::Pins;

#[derive(Clone, Debug)]
pub struct Config {
    /// The store's directory, which must be formatted.
    pub root: PathBuf,
    /// None stores replicas under `root`.
    pub bucket: Option<BucketConfig>,
    /// Caches client reads from the bucket on local disk, within `pull_cache_bytes_max`.
    pub bucket_cached: bool,
    /// The cluster that the store must belong to.
    pub cluster: ClusterId,
    /// The directory of the inventory cache (sled). It is safe to delete while the node is stopped.
    pub index: PathBuf,
    /// The memory limit of the inventory cache.
    pub index_cache_bytes: u64,
    /// Disk space that blobs must leave free.
    pub reserve: Reserve,
    /// The disk limit of the pull cache.
    pub pull_cache_bytes_max: u64,
    pub uploads_open_max: usize,
    /// How long an upload session must be idle before it can be evicted.
    pub upload_idle: Duration,
    /// The memory budget of all incoming uploads. Beyond it they get backpressure.
    pub upload_bytes_max: usize,
    /// The memory limit of the chunk cache.
    pub chunk_cache_bytes_max: usize,
    /// The memory budget of all client reads. Beyond it, readers get slices of 32 KiB, and the chunks that are being
    /// loaded for them take up to half as much again for each of disk, bucket and peers.
    pub client_read_bytes_max: usize,
    /// How many files readers keep open. Beyond it, each read opens its file again.
    pub read_files_max: usize,
    /// Applies until [`crate::Handle::set_may_delete`] is called.
    pub may_delete: bool,
}

impl Config {
    /// A store at `root` with the defaults.
    pub fn new(root: impl Into<PathBuf>, cluster: ClusterId, index: impl Into<PathBuf>) -> Self {
        Config {
            root: root.into(),
            bucket: None,
            bucket_cached: false,
            cluster,
            index: index.into(),
            index_cache_bytes: kv::cache::CACHE_BYTES,
            reserve: Reserve::Default,
            pull_cache_bytes_max: 10 * 1024 * 1024 * 1024,
            uploads_open_max: UPLOADS_OPEN_MAX,
            upload_idle: Duration::from_millis(UPLOAD_IDLE_MS),
            upload_bytes_max: 16 * 1024 * 1024,
            chunk_cache_bytes_max: 128 * 1024 * 1024,
            client_read_bytes_max: 64 * 1024 * 1024,
            read_files_max: 256,
            may_delete: true,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// No readable `STORE` file: an unmounted disk, or a root never formatted.
    #[error(
        "`{root}` has no readable STORE file: check that the right disk is mounted there; if the store is lost, run \
         `longshore-node store adopt --yes`, which deletes nothing"
    )]
    NotFormatted { root: PathBuf },
    #[error("`{root}` is blob store {store} of cluster {found}, but this node belongs to cluster {expected}")]
    OtherCluster { root: PathBuf, store: StoreId, found: ClusterId, expected: ClusterId },
    #[error("`{root}` is in use by another process")]
    InUse { root: PathBuf },
    /// The disk failed.
    #[error("blob store `{root}` cannot be opened: {detail}")]
    Storage { root: PathBuf, detail: String },
}

/// The shared state of a store.
pub(crate) struct Store {
    pub(crate) identity: StoreMarker,
    pub(crate) layout: Layout,
    pub(crate) backend: Arc<dyn Backend>,
    /// The backend, if it is a bucket.
    pub(crate) bucket: Option<Bucket>,
    pub(crate) disk: Arc<DiskMonitor>,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) pull_cache: Arc<PullCache>,
    pub(crate) pins: Pins,
    pub(crate) host_id: u64,
    pub(crate) may_delete: watch::Sender<bool>,
    /// Corrupt replicas that stay in service.
    pub(crate) suspects: Suspects,
    pub(crate) tasks: Tasks,
    /// A dedicated pool for blob I/O, so that a hung disk blocks nothing else.
    pub(crate) threads: ThreadPool,
    pub(crate) inventory: Inventory,
    pub(crate) hash_cache: ChunkHashCache,
    pub(crate) chunk_cache: Arc<ChunkCache>,
    pub(crate) checksums: Arc<ChecksumTable>,
    /// One permit for each file that readers keep open.
    pub(crate) read_descriptors: Arc<Semaphore>,
    /// The size of all temporary spill files.
    pub(crate) spilled_bytes: Arc<AtomicU64>,
    /// Buffers for uploads.
    pub(crate) blocks: Arc<BufferPool>,
    /// Limits concurrent hashing of incoming data.
    pub(crate) hash_permits: Arc<Semaphore>,
    /// Limits concurrent rehashing of whole files. Separate, so that it cannot delay incoming data.
    pub(crate) rehash_permits: Arc<Semaphore>,
    /// Limits concurrent writes.
    pub(crate) write_permits: Arc<Semaphore>,
    /// Held while the store is open.
    _lock: File,
}

/// Independent of the CPU count, because writes are bound by I/O.
const WRITE_JOBS_MAX: usize = 8;

fn open_bucket(config: &BucketConfig, layout: &Layout, identity: StoreMarker) -> io::Result<Bucket> {
    let bucket = Bucket::connect(config)?.with_expected_identity(identity);
    match bucket.check_ownership() {
        Ok(()) => {}
        Err(OwnershipError::Mismatch(reason)) => return Err(io::Error::other(reason)),
        // Start anyway. Until the bucket recovers, the node serves blobs from other members.
        Err(OwnershipError::Unavailable(error)) => {
            tracing::warn!(code = "bucket_owner_check_failed", %error, "cannot read the bucket's STORE marker")
        }
    }
    bucket.load_capabilities(layout, identity.store)?;
    bucket.with_marker_directory(&layout.staging())
}

impl Store {
    /// Checks the root and takes the lock. Blocks; scans `suspect/` only.
    pub(crate) fn open(config: &Config, tasks: Tasks, threads: ThreadPool) -> Result<Self, OpenError> {
        let root = config.root.clone();
        let storage_error = |detail: String| OpenError::Storage { root: root.clone(), detail };
        let layout = Layout::new(&root);
        let identity = read_identity(&layout).map_err(|error| storage_error(error.to_string()))?;
        let identity = identity.ok_or_else(|| OpenError::NotFormatted { root: root.clone() })?;
        if identity.cluster != config.cluster {
            let StoreMarker { store, cluster: found, .. } = identity;
            return Err(OpenError::OtherCluster { root, store, found, expected: config.cluster });
        }
        let lock = File::open(layout.store_file()).map_err(|error| storage_error(error.to_string()))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(OpenError::InUse { root }),
            Err(TryLockError::Error(error)) => return Err(storage_error(error.to_string())),
        }
        remove_format_marker(&root).map_err(|error| storage_error(error.to_string()))?;
        let bucket = config.bucket.as_ref().map(|bucket| open_bucket(bucket, &layout, identity)).transpose();
        let bucket = bucket.map_err(|error| storage_error(error.to_string()))?;
        let backend: Arc<dyn Backend> = match &bucket {
            Some(bucket) => Arc::new(bucket.clone()),
            None if identity.member.is_some() => {
                return Err(storage_error("its blobs are in a bucket: set storage.bucket".to_owned()));
            }
            None => Arc::new(LocalBackend::new(&layout).map_err(|error| storage_error(error.to_string()))?),
        };
        let suspects = Suspects::open(&layout).map_err(|error| storage_error(error.to_string()))?;
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        let host_id = host_id(&lock).map_err(|error| storage_error(error.to_string()))?;
        Ok(Store {
            identity,
            disk: Arc::new(DiskMonitor::new(root, config.reserve)),
            quarantine: Arc::new(Quarantine::new(&layout)),
            pull_cache: Arc::new(PullCache::new(&layout, config.pull_cache_bytes_max)),
            pins: Pins::default(),
            host_id,
            may_delete: watch::Sender::new(config.may_delete),
            suspects,
            tasks,
            threads,
            inventory: Inventory::new(Arc::clone(&backend)),
            backend,
            bucket,
            layout,
            hash_cache: ChunkHashCache::default(),
            chunk_cache: Arc::new(ChunkCache::new(config.chunk_cache_bytes_max)),
            checksums: Arc::default(),
            read_descriptors: Arc::new(Semaphore::new(config.read_files_max.min(Semaphore::MAX_PERMITS))),
            spilled_bytes: Arc::default(),
            blocks: BufferPool::new(BLOCK_BYTES),
            hash_permits: Arc::new(Semaphore::new(cores)),
            rehash_permits: Arc::new(Semaphore::new(cores)),
            write_permits: Arc::new(Semaphore::new(WRITE_JOBS_MAX)),
            _lock: lock,
        })
    }

    pub(crate) fn may_delete(&self) -> bool {
        *self.may_delete.borrow()
    }

    /// The backend that holds a replica, which may be another member's section of the bucket.
    pub(crate) fn backend_for(&self, replica: &ReplicaDescriptor) -> io::Result<Arc<dyn Backend>> {
        replica.section.map_or_else(|| Ok(Arc::clone(&self.backend)), |section| self.backend.shared_section(section))
    }

    /// Runs blocking or CPU-heavy work on the store's thread pool. The work continues if the caller is cancelled. A
    /// panic becomes an I/O error.
    pub(crate) async fn run<T, F>(self: &Arc<Self>, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Store) -> T + Send + 'static,
    {
        let store = Arc::clone(self);
        self.threads.start(move || work(&store)).await.map_err(io::Error::other)
    }

    /// Fails if the disk has no space for `bytes`. See [`DiskMonitor::admit`].
    pub(crate) async fn admit(self: &Arc<Self>, bytes: u64) -> Result<(), WriteError> {
        self.run(move |store| store.disk.admit(bytes)).await?
    }

    /// Like [`Store::run`], for work that returns an I/O result.
    pub(crate) async fn run_io<T, F>(self: &Arc<Self>, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Store) -> io::Result<T> + Send + 'static,
    {
        self.run(work).await?
    }

    /// Runs a future to completion even if the caller is cancelled.
    pub(crate) fn run_to_completion<T, F>(
        &self,
        name: &'static str,
        work: F,
    ) -> impl Future<Output = F::Output> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, UploadError>> + Send + 'static,
    {
        let detail = "the operation was interrupted by a shutdown or an internal error; see the node's log";
        let task = self.tasks.run_to_completion(TaskKind::Request, name, work);
        task.map(move |result| result.unwrap_or_else(|| Err(UploadError::Storage { detail: detail.to_owned() })))
    }
}

//! The public API of the blob store.

mod leftovers;
mod transfers;
pub(crate) mod watermark;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::fair_share::Client;
use domain::injected::{Bug, is_active};
use domain::{Algorithm, Blake3Root, ByteRange, Digest, ReplicaId, RepositoryName, StoreId};
use runtime::{OpaqueArc, Tasks, ThreadPool};
use tokio::sync::OwnedSemaphorePermit;

use crate::disk::{DiskMonitor, Reclaimable, ReplicaEntry, if_exists};
use crate::hash::ChunkHashes;
pub use crate::model::{
    BodyFault, BucketSection, ByteStream, CachedBlob, CommittedBlob, DiskSpace, DownloadKey, IdleUpload, LoadError,
    OpenUpload, PartialDownload, ReadError, ReplicaDescriptor, SectionContents, SessionKey, SessionStatus, StagedCopy,
    StagedTransfer, TenantId, TransferOwner, UploadError, Uploader,
};
pub use crate::pins::{Pin, RemovalClaim};
use crate::read::{Audience, Queue, Readers};
pub use crate::read::{BlobReader, RemoteSource};
use crate::sketch::{self, Sketch};
pub use crate::staging::UploadReader;
pub use crate::staging::journal::CHECKPOINT_BYTES;
use crate::store::{Config, OpenError, Store};
use crate::transfer::Transfers;
pub use crate::transfer::{IncomingBlob, Spool, SpoolReader, StagedReader, StagedReplica, VerifiedSpool};
use crate::upload::{AppendRequest, Uploads};
use crate::{maintenance, read, replicas, upload};

/// The size of the disk I/O thread pool. A disk serves many requests concurrently, and batches concurrent syncs.
const THREADS_MAX: usize = 256;

/// Inventory entries read per page while building a sketch.
const SKETCH_PAGE: usize = 2_000;

/// A handle to an open blob store. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Handle {{ store: {:?}, .. }}", _0.store.identity.store)]
pub struct Handle(OpaqueArc<Components>);

struct Components {
    store: Arc<Store>,
    uploads: Arc<Uploads>,
    transfers: Arc<Transfers>,
    client_reads: Arc<Readers>,
    peer_reads: Arc<Readers>,
}

fn weak<T: Reclaimable + 'static>(reclaimable: &Arc<T>) -> Weak<dyn Reclaimable> {
    Arc::<T>::downgrade(reclaimable)
}

impl Handle {
    /// Opens a formatted store. Scans `staging/` but not `data/`. A background task opens the inventory cache,
    /// reconciles it with the disk, and flushes it when `tasks` is cancelled.
    #[boxed]
    pub async fn open(config: Config, tasks: Tasks) -> Result<Self, OpenError> {
        let (root, open_config, owner) = (config.root.clone(), config.clone(), tasks.clone());
        let threads = ThreadPool::batched("blob disk", THREADS_MAX);
        let pool = threads.clone();
        let opened = threads.start(move || {
            let store = Arc::new(Store::open(&open_config, owner, pool)?);
            let uploads = Arc::new(Uploads::open(&store, &open_config)?);
            Ok((store, uploads))
        });
        let failed = |error: runtime::threads::JobError| OpenError::Storage { root, detail: error.to_string() };
        let (store, uploads) = opened.await.map_err(failed)??;
        let transfers = Arc::new(Transfers::new(&store));
        let reclaimable = vec![weak(&transfers), weak(&store.pull_cache), weak(&store.quarantine), weak(&uploads)];
        store.disk.set_reclaimable(reclaimable);
        maintenance::spawn(&transfers, &config, &tasks);
        let client_reads = Readers::new(&store, &config, Audience::Clients);
        let peer_reads = Readers::new(&store, &config, Audience::Peers);
        Ok(Handle(OpaqueArc::new(Components { store, uploads, transfers, client_reads, peer_reads })))
    }
    /// Fills in the free space and reserve, which an ENOSPC error does not carry.
    fn with_space_details(&self, error: UploadError) -> UploadError {
        match error {
            UploadError::Full { free: 0, reserve: 0 } => {
                let DiskSpace { free, reserve, .. } = self.space();
                UploadError::Full { free, reserve }
            }
            other => other,
        }
    }
    /// Advances the cluster time by which upload sessions expire.
    pub fn set_cluster_time(&self, now_ms: u64) {
        self.0.uploads.clock_ms.fetch_max(now_ms, Ordering::Relaxed);
    }
    /// Sets how much disk space blobs must leave free.
    pub fn set_reserve(&self, reserve: crate::Reserve) {
        self.0.store.disk.set_reserve(reserve);
    }
    /// The number of open upload sessions.
    pub fn uploads_open(&self) -> usize {
        self.0.uploads.sessions.open_count()
    }
    pub fn uploads_open_max(&self) -> usize {
        self.0.uploads.sessions.open_max.load(Ordering::Relaxed)
    }
    /// Lowering the limit does not close existing sessions.
    pub fn set_uploads_open_max(&self, limit: usize) {
        self.0.uploads.sessions.open_max.store(limit, Ordering::Relaxed);
    }
    pub fn store(&self) -> StoreId {
        self.0.store.identity.store
    }
    /// The last measured disk space. Triggers a background refresh at most once a second.
    pub fn space(&self) -> DiskSpace {
        let (space, permit) = self.0.store.disk.space();
        self.spawn_refresh(permit, DiskMonitor::measure);
        space
    }

    /// Recently counted bytes that can be freed when the disk is full, by category: interrupted fetches, pull cache,
    /// quarantine and idle uploads.
    pub fn reclaimable(&self) -> Vec<(&'static str, u64)> {
        let (report, permit) = self.0.store.disk.report();
        self.spawn_refresh(permit, DiskMonitor::refresh_report);
        report
    }

    fn spawn_refresh<T: Send + 'static>(&self, permit: Option<OwnedSemaphorePermit>, job: fn(&DiskMonitor) -> T) {
        let Some(permit) = permit else { return };
        let store = Arc::clone(&self.0.store);
        drop(self.0.store.threads.start(move || {
            let _permit = permit;
            job(&store.disk)
        }));
    }

    /// How long the disk has been unresponsive; zero if it is healthy or idle. Blob I/O has its own threads, so the
    /// rest of the node keeps running and uses this value to detect the stall. It excludes the time allowed for large
    /// operations, and time in which other syncs or deletions completed.
    pub fn stalled_for(&self) -> Duration {
        self.0.store.threads.stalled_for()
    }

    /// Keeps [`Handle::disk_fault`] current. Never returns.
    #[boxed]
    pub async fn probe_disk(&self) {
        let Store { disk, layout, .. } = &*self.0.store;
        disk.probe.run(layout.store_file(), self.store().to_string(), layout.staging()).await;
    }

    /// What is wrong with the local disk. With a bucket, that disk holds only uploads and caches.
    pub fn disk_fault(&self) -> Option<crate::VolumeFault> {
        self.0.store.disk.probe.fault()
    }

    /// True if the replicas take space on the disk that [`Handle::space`] measures.
    pub fn is_on_disk(&self) -> bool {
        self.0.store.bucket.is_none()
    }

    /// Why the bucket as a whole cannot be read. The bucket is read at least every 30 s. None for a disk.
    pub fn bucket_read_error(&self) -> Option<String> {
        self.0.store.backend.read_error()
    }

    /// True if reads of the bucket have waited for some seconds, and none has succeeded. False for a disk.
    pub fn is_bucket_stalled(&self) -> bool {
        self.0.store.bucket.as_ref().is_some_and(|bucket| bucket.is_stalled())
    }
    /// Why the bucket rejects writes, if it does. None for a disk.
    pub fn bucket_write_error(&self) -> Option<String> {
        self.0.store.bucket.as_ref()?.write_error()
    }

    /// Reconciles the inventory with storage, and returns the number of corrections. Also runs at startup.
    #[boxed]
    pub async fn rescan(&self) -> Result<u64, ReadError> {
        Ok(maintenance::reconcile_inventory(&self.0.store).await?)
    }
    /// Whether [`Handle::inventory`] uses its cache. Otherwise it walks the directories.
    pub fn inventory_is_cached(&self) -> bool {
        self.0.store.inventory.is_ready()
    }
    /// Whether [`Handle::inventory`] needs no bucket listing, and so is fast enough for a client request.
    pub fn inventory_is_local(&self) -> bool {
        self.0.store.bucket.is_none() || self.inventory_is_cached()
    }

    /// Opens an upload session. It becomes durable with its first acknowledged byte.
    #[boxed]
    pub async fn create_upload(&self, repository: RepositoryName) -> Result<SessionKey, UploadError> {
        self.create_upload_for_client(repository, None).await
    }
    /// Like [`Handle::create_upload`], but counts against the client's fair share of the session limit.
    #[boxed]
    pub async fn create_upload_for_client(
        &self,
        repository: RepositoryName,
        uploader: Option<Uploader>,
    ) -> Result<SessionKey, UploadError> {
        let (client, tenant) = uploader.map(|uploader| (uploader.client, uploader.tenant)).unzip();
        let session = SessionKey(runtime::random::bytes());
        self.create_upload_with_key(session, repository, client, tenant.unwrap_or_default()).await
    }
    /// Opens an empty session under a key that another node chose. `Busy` if it exists. Calls for one key must not
    /// overlap.
    #[boxed]
    pub async fn create_upload_with_key(
        &self,
        session: SessionKey,
        repository: RepositoryName,
        client: Option<Client>,
        tenant: TenantId,
    ) -> Result<SessionKey, UploadError> {
        let uploads = Arc::clone(&self.0.uploads);
        let work = async move { upload::create(&uploads, session, repository, client, tenant).await };
        self.0.store.run_to_completion("upload create", work).await.map_err(|error| self.with_space_details(error))
    }
    /// Resolves when a session has ended. Each one wakes a single caller, the one that has waited longest.
    #[boxed]
    pub async fn upload_ended(&self) {
        self.0.uploads.sessions.ended.notified().await;
    }
    /// All open sessions, most recently used first.
    #[boxed]
    pub async fn uploads(&self) -> Vec<OpenUpload> {
        upload::list(&self.0.uploads).await
    }

    /// The sessions that have a request, or had one within `idle_max`.
    pub fn active_uploads(&self, idle_max: std::time::Duration) -> Vec<SessionKey> {
        upload::active(&self.0.uploads, idle_max)
    }

    /// Announces the size that an upload will have after the next request, which fails early if that cannot fit.
    pub fn announce_upload_size(&self, session: SessionKey, bytes: u64) {
        upload::announce_size(&self.0.uploads, session, bytes);
    }

    /// Without this, a chunked upload whose digest is not SHA-256 is read again at its end.
    pub fn announce_upload_algorithm(&self, session: SessionKey, algorithm: Algorithm) {
        upload::announce_algorithm(&self.0.uploads, session, algorithm);
    }

    /// If a restart has interrupted a request, advances the session to that request's last checkpoint. Call this when
    /// the client asks for the offset. A client that only repeats its request must find the offset unchanged.
    #[boxed]
    pub async fn recover_upload(&self, session: SessionKey) -> Result<(), UploadError> {
        upload::recover(&self.0.uploads, session).await
    }

    /// The length of a session's staging file, including unacknowledged bytes.
    #[boxed]
    pub async fn staged_upload_bytes(&self, session: SessionKey) -> u64 {
        self.0.store.run_io(move |store| Ok(std::fs::metadata(store.layout.upload(session))?.len())).await.unwrap_or(0)
    }
    /// The tenant that opened a session. Unknown after a restart.
    pub fn upload_tenant(&self, session: SessionKey) -> TenantId {
        upload::tenant(&self.0.uploads, session)
    }
    /// Lets [`Handle::idle_uploads`] include the sessions of an earlier run.
    #[boxed]
    pub async fn measure_uploads(&self) {
        upload::measure(&self.0.uploads).await;
    }
    /// Longest idle first. Does no I/O.
    pub fn idle_uploads(&self) -> Vec<IdleUpload> {
        self.0.uploads.sessions.idle_uploads()
    }
    #[boxed]
    pub async fn upload_status(&self, session: SessionKey) -> Result<SessionStatus, UploadError> {
        upload::status(&self.0.uploads, session).await
    }
    /// Appends a body at `offset`, or at the end if it is None. Returns the new durable offset.
    ///
    /// `length` comes from Content-Range or Content-Length. A body of another length fails with `Length` and leaves the
    /// offset unchanged. If a body without a declared range is interrupted, the received bytes are kept durably, unless
    /// its error says otherwise.
    #[boxed]
    pub async fn append<E: BodyFault>(
        &self,
        session: SessionKey,
        offset: Option<u64>,
        length: Option<u64>,
        body: ByteStream<E>,
    ) -> Result<u64, UploadError> {
        let uploads = Arc::clone(&self.0.uploads);
        let work = async move { upload::append(&uploads, session, AppendRequest::new(offset, length, body)).await };
        self.0.store.run_to_completion("upload append", work).await.map_err(|error| self.with_space_details(error))
    }
    /// Verifies the digest, commits the data durably under a new copy id, and marks the session complete. Idempotent.
    /// The caller must hold the pin until its Raft proposal is applied locally, rejected or fenced.
    #[boxed]
    pub async fn complete(&self, session: SessionKey, digest: Digest) -> Result<(CommittedBlob, Pin), UploadError> {
        let uploads = Arc::clone(&self.0.uploads);
        let work = async move { upload::complete(&uploads, session, digest).await };
        self.0.store.run_to_completion("upload complete", work).await.map_err(|error| self.with_space_details(error))
    }
    /// Combines [`Handle::append`] and [`Handle::complete`]. Either the replica is committed, or the session keeps its
    /// previous offset. The exception is an interrupted body, which is handled as in `append`.
    #[boxed]
    pub async fn append_and_complete<E: BodyFault>(
        &self,
        session: SessionKey,
        offset: Option<u64>,
        length: Option<u64>,
        body: ByteStream<E>,
        digest: Digest,
    ) -> Result<(CommittedBlob, Pin), UploadError> {
        let uploads = Arc::clone(&self.0.uploads);
        let part = AppendRequest::new(offset, length, body);
        let work = async move { upload::append_and_complete(&uploads, session, part, digest).await };
        let committed = self.0.store.run_to_completion("upload append and complete", work).await;
        committed.map_err(|error| self.with_space_details(error))
    }
    /// Deletes a completed session after its Raft proposal was applied.
    #[boxed]
    pub async fn finish_upload(&self, session: SessionKey) {
        upload::finish(&self.0.uploads, session).await;
    }
    /// Deletes a session and its staged data. Returns false if the session does not exist.
    #[boxed]
    pub async fn cancel_upload(&self, session: SessionKey) -> Result<bool, UploadError> {
        let uploads = Arc::clone(&self.0.uploads);
        let work = async move { upload::cancel(&uploads, session).await };
        self.0.store.run_to_completion("upload cancel", work).await
    }
    /// Deletes a session that another node has taken over, and remembers the handover for a day.
    #[boxed]
    pub async fn mark_upload_moved(&self, session: SessionKey) -> Result<(), UploadError> {
        upload::mark_moved(&self.0.uploads, session).await
    }
    /// Whether [`Handle::mark_upload_moved`] was called for this session.
    #[boxed]
    pub async fn was_upload_moved(&self, session: SessionKey) -> bool {
        self.0.store.run(move |store| store.layout.moved(session).exists()).await.unwrap_or(false)
    }
    /// Opens a session's staged data for reading. None if it has no staging file.
    #[boxed]
    pub async fn read_upload(&self, session: SessionKey) -> Result<Option<UploadReader>, UploadError> {
        Ok(upload::read(&self.0.uploads, session).await?)
    }
    /// Deletes sessions older than `expiry_ms` in cluster time, and returns their number.
    #[boxed]
    pub async fn expire_uploads(&self, now_ms: u64, expiry_ms: u64) -> usize {
        upload::expire(&self.0.uploads, now_ms, expiry_ms).await
    }

    /// Streams a range to a peer, verifying each piece before sending it. The first piece is verified before this
    /// returns, so corruption there is an `Err`. Later corruption ends the stream with an error.
    ///
    /// Readers may stall, so they share a memory budget. Within it a piece is up to one chunk; beyond it, 32 KiB.
    #[boxed]
    pub async fn read(&self, replica: ReplicaDescriptor, range: ByteRange) -> Result<ByteStream<ReadError>, ReadError> {
        self.0.peer_reads.read_replica(replica, range).await
    }
    /// Like [`Handle::read`], with the separate memory budget and queues for clients.
    #[boxed]
    pub async fn read_for_client(
        &self,
        replica: ReplicaDescriptor,
        range: ByteRange,
    ) -> Result<ByteStream<ReadError>, ReadError> {
        self.0.client_reads.read_replica(replica, range).await
    }
    /// Reads a blob from other members without storing it, within the client memory budget. Concurrent readers share
    /// the `source` of the first, and download each chunk about once.
    #[boxed]
    pub async fn read_remote(
        &self,
        digest: Digest,
        size: u64,
        root: Blake3Root,
        range: ByteRange,
        source: Box<dyn RemoteSource>,
    ) -> Result<BlobReader, ReadError> {
        self.0.client_reads.read_remote(digest, size, root, range, source).await
    }
    /// Reads a blob from the pull cache, within the client memory budget. None if it is not cached or is corrupt. See
    /// [`IncomingBlob::move_to_cache`].
    #[boxed]
    pub async fn read_cached(
        &self,
        digest: Digest,
        size: u64,
        root: Blake3Root,
        range: ByteRange,
    ) -> Option<ByteStream<ReadError>> {
        self.0.client_reads.read_cached(digest, size, root, range).await.ok()
    }
    /// A presigned URL for a replica. None if the replica is on a disk, is suspect, or cannot be read now.
    #[boxed]
    pub async fn presigned_url(&self, replica: ReplicaDescriptor, validity: Duration) -> Option<String> {
        if self.0.store.suspects.may_contain(replica.digest, replica.copy) {
            return None;
        }
        let sign = move |store: &Store| Ok(store.backend_for(&replica)?.presigned_url(&replica, validity));
        self.0.client_reads.run(Queue::Bucket, sign).await.ok().flatten()
    }
    /// Whether the pull cache has a file of this blob. Does not verify it.
    #[boxed]
    pub async fn is_cached(&self, digest: Digest) -> bool {
        self.0.store.run(move |store| store.layout.cached_blob(&digest).exists()).await.unwrap_or(false)
    }
    /// Removes a blob from the pull cache, if present.
    #[boxed]
    pub async fn evict_cached(&self, digest: Digest) -> Result<(), ReadError> {
        self.0.client_reads.run(Queue::Disk, move |store| Ok(store.pull_cache.remove(&digest)?)).await
    }
    /// Lists the pull cache.
    #[boxed]
    pub async fn cached_blobs(&self) -> Result<Vec<CachedBlob>, ReadError> {
        Ok(self.0.store.run_io(|store| store.pull_cache.list()).await?)
    }
    /// Sets the size limit of the pull cache, and evicts in the background if needed.
    pub fn set_cache_bytes_max(&self, bytes_max: u64) {
        if self.0.store.pull_cache.set_bytes_max(bytes_max) {
            let cache = Arc::clone(&self.0.store.pull_cache);
            drop(self.0.store.threads.start(move || {
                if let Err(error) = cache.trim() {
                    tracing::warn!(
                        code = "pull_cache_cleanup_failed",
                        %error,
                        "pull cache eviction failed; will retry"
                    );
                }
            }));
        }
    }
    /// Reads the start of a staged range, as [`Handle::read_for_client`] would. `Missing` if it is not written yet.
    #[boxed]
    pub async fn read_staged(&self, reader: &StagedReader, range: ByteRange) -> Result<Bytes, ReadError> {
        reader.read_piece(&self.0.client_reads.context, range).await
    }
    /// A replica's chunk hashes (32 bytes each), verified against its root. Peers need them to fetch the blob.
    #[boxed]
    pub async fn chunk_hashes(&self, replica: ReplicaDescriptor) -> Result<Bytes, ReadError> {
        let hashes = self.0.store.run(move |store| read::load_chunk_hashes(store, replica));
        Ok(hashes.await??.as_bytes().clone())
    }
    /// Verifies the chunk hashes of a local or remote blob, and caches them for [`Handle::cached_chunk_hashes`]. None
    /// if they do not match the root.
    pub fn verify_chunk_hashes(&self, size: u64, root: &Blake3Root, chunk_hashes: Bytes) -> Option<ChunkHashes> {
        let hashes = ChunkHashes::from_untrusted(size, root, chunk_hashes)?;
        self.0.store.hash_cache.put(*root, &hashes);
        Some(hashes)
    }
    /// Recently verified chunk hashes of a local, cached or remote blob.
    pub fn cached_chunk_hashes(&self, size: u64, root: &Blake3Root) -> Option<ChunkHashes> {
        self.0.store.hash_cache.get(size, root)
    }
    /// Rehashes a replica and rewrites its `.groups` file. Fails with `Corrupt` on a hash mismatch, and `Unreadable` on
    /// a medium error.
    #[boxed]
    pub async fn rebuild_chunk_hashes(&self, replica: ReplicaDescriptor) -> Result<(), ReadError> {
        replicas::rebuild_chunk_hashes(&self.0.store, replica).await
    }
    /// Verifies a replica, bypassing the page cache. Fails with `Corrupt` on a hash mismatch, and `Unreadable` on a
    /// medium error. Awaits `throttle` with the size of each read.
    pub async fn scrub<F: Future<Output = ()> + Send>(
        &self,
        replica: ReplicaDescriptor,
        throttle: impl FnMut(u64) -> F + Send,
    ) -> Result<(), ReadError> {
        replicas::scrub(&self.0.store, replica, throttle).await
    }
    /// The value last passed to [`Handle::save_scrub_progress`], or an empty string.
    #[boxed]
    pub async fn scrub_progress(&self) -> Result<String, ReadError> {
        let progress = self.0.store.run_io(|store| if_exists(std::fs::read_to_string(store.layout.scrub()))).await?;
        let progress = progress.unwrap_or_default();
        match self.0.store.bucket.clone().filter(|_| progress.is_empty()) {
            Some(bucket) => Ok(self.0.store.run_io(move |_| bucket.read_scrub_record()).await?),
            None => Ok(progress),
        }
    }
    /// Not synced: losing the progress only causes replicas to be scrubbed again. A bucket gets a copy, because it
    /// outlives the local disk.
    #[boxed]
    pub async fn save_scrub_progress(&self, progress: String) -> Result<(), ReadError> {
        let saved = self.0.store.run_io(move |store| {
            if let Some(Err(error)) = store.bucket.as_ref().map(|bucket| bucket.write_scrub_record(progress.clone())) {
                tracing::info!(%error, "could not copy the scrub's progress to the bucket");
            }
            std::fs::write(store.layout.scrub(), progress)
        });
        Ok(saved.await?)
    }
    /// An incrementally updated sketch of all stored digests. None until the inventory has been reconciled once.
    pub fn sketch(&self) -> Option<Sketch> {
        self.0.store.inventory.sketch()
    }
    /// Builds a sketch of any size by scanning the whole inventory.
    #[boxed]
    pub async fn wide_sketch(&self, cells: usize) -> Result<Sketch, ReadError> {
        let (mut sketch, mut last) = (Sketch::new(cells), None);
        loop {
            let page = self.inventory(last, SKETCH_PAGE).await?;
            for (digest, copy, _) in &page {
                if last.is_none_or(|(previous, _)| previous != *digest) {
                    sketch.update(sketch::element(digest), true);
                }
                last = Some((*digest, *copy));
            }
            if page.len() < SKETCH_PAGE {
                return Ok(sketch);
            }
        }
    }
    /// Returns the given replicas that the inventory lacks or lists with another size, as candidates for
    /// [`Handle::probe`]. Returns all of them while the inventory is not cached.
    #[boxed]
    pub async fn missing_from_inventory(&self, replicas: Vec<ReplicaEntry>) -> Result<Vec<ReplicaEntry>, ReadError> {
        Ok(self.0.store.run_io(move |store| Ok(store.inventory.filter_missing(replicas))).await?)
    }
    /// Whether a replica exists with the given size. Reads no data.
    #[boxed]
    pub async fn probe(&self, digest: Digest, copy: ReplicaId, size: u64) -> Result<bool, ReadError> {
        Ok(is_active(Bug::TrustNames) || replicas::probe(&self.0.store, digest, copy, size).await?)
    }
    /// Like [`Handle::probe`], for a replica in another member's part of a shared bucket.
    #[boxed]
    pub async fn probe_shared(&self, replica: ReplicaDescriptor) -> Result<bool, ReadError> {
        let ReplicaDescriptor { digest, copy, size, .. } = replica;
        let length = self.0.store.run_io(move |store| store.backend_for(&replica)?.length(&digest, copy, Some(size)));
        Ok(length.await.map_err(ReadError::storage)? == Some(size))
    }
    /// Deletes a replica and its chunk hashes, if present. Returns false if it is pinned. After a power failure it may
    /// reappear in the inventory as an orphan.
    #[boxed]
    pub async fn delete_replica(&self, digest: Digest, copy: ReplicaId) -> Result<bool, ReadError> {
        let Some(removal) = self.claim_removal(digest, copy) else { return Ok(false) };
        self.delete_claimed(removal).await.map(|()| true)
    }
    /// Reserves a replica for removal. While the claim exists, the replica cannot be pinned, so no Raft proposal can
    /// refer to it. None if it is pinned or already claimed.
    pub fn claim_removal(&self, digest: Digest, copy: ReplicaId) -> Option<RemovalClaim> {
        self.0.store.pins.claim_removal(digest, copy)
    }
    /// Like [`Handle::delete_replica`], for a replica that the caller has claimed from this store.
    #[boxed]
    pub async fn delete_claimed(&self, removal: RemovalClaim) -> Result<(), ReadError> {
        self.0.store.run(move |store| replicas::delete_now(store, &removal)).await?
    }
    /// Moves a corrupt replica to quarantine, or returns false if it is pinned. The quarantine keeps the newest 1,000
    /// replicas, up to 10 GiB, and is emptied when the disk is full.
    ///
    /// The caller must know that another open store holds the blob. For the last replica, use [`Handle::mark_suspect`].
    #[boxed]
    pub async fn quarantine(&self, digest: Digest, copy: ReplicaId) -> Result<bool, ReadError> {
        replicas::quarantine(&self.0.store, digest, copy).await
    }
    /// Marks the last replica of a blob as corrupt, and leaves it in place. Reads still serve intact chunks, and fail
    /// at a corrupt one. The marker is durable, and is cleared when the replica is removed or
    /// [`Handle::rebuild_chunk_hashes`] finds it intact. Idempotent and cheap. Returns false if the replica is being
    /// removed.
    ///
    /// # Errors
    ///
    /// `Missing` if the replica does not exist. `Storage` if the marker file could not be written; the replica then
    /// stays marked until a restart, and the next call retries.
    #[boxed]
    pub async fn mark_suspect(&self, digest: Digest, copy: ReplicaId) -> Result<bool, ReadError> {
        replicas::mark_suspect(&self.0.store, digest, copy).await
    }
    /// Up to 10,000 replicas marked by [`Handle::mark_suspect`], in key order. A suspect can be quarantined once
    /// another open store holds its blob.
    pub fn suspects(&self) -> Vec<(Digest, ReplicaId)> {
        self.0.store.suspects.list()
    }
    pub fn is_suspect(&self, digest: Digest, copy: ReplicaId) -> bool {
        self.0.store.suspects.contains(digest, copy)
    }
    /// A page of stored replicas after `last`, as digest, copy id and size.
    #[boxed]
    pub async fn inventory(
        &self,
        last: Option<(Digest, ReplicaId)>,
        limit: usize,
    ) -> Result<Vec<ReplicaEntry>, ReadError> {
        Ok(self.0.store.run_io(move |store| store.inventory.page(last, limit)).await?)
    }
}

//! The object storage backend: stores replicas in S3 and compatible stores, Google Cloud Storage or Azure Blob Storage.
//! Its API blocks, so call it from threads outside an async runtime.
//!
//! ```text
//! STORE                                             store id and cluster id, as on a disk
//! WATERMARK                                         the newest incarnation and revision
//! SCRUB                                             scrub progress
//! data/<algorithm>/<3 hex>/<hex>-<copy id>          a blob of at most 16 MiB
//! data/<algorithm>/<3 hex>/<hex>-<copy id>.groups   chunk hashes, for blobs above 1 MiB
//! data/<algorithm>/<3 hex>/<hex>-<copy id>.<bytes>  empty pointer object for a larger blob; written last
//! large/<3 hex of the copy id>/<copy id>            the data of that larger blob
//! tried/<id>/                                       temporary objects of a capability check
//! tried/claim/<round>/<identity>                    temporary votes for the content of STORE
//! shared/<member>/                                  the same layout for another member that shares the bucket
//! ```
//!
//! The data of a large blob is keyed by copy id, because its upload may start before the digest is known. The backend
//! never copies or renames objects, needs no entity tags, and never deletes blob data based on a listing alone.
//!
//! ```text
//! folder           named objects outside a blob store
//! reader           read-only access to the bucket of another registry
//! sections         the other stores in a shared bucket
//! watermark        the newest metadata that has used the store
//! ownership        which store a bucket belongs to
//! agreement        decides between concurrent claims without conditional creates
//! capabilities     saved probe results, and the settings derived from them
//! check            the list of probes, and how they are run
//! probe            the individual probes
//! multipart        multipart uploads
//! completion       the last request of a multipart upload
//! open_uploads     which multipart uploads exist; cleanup of abandoned ones
//! marker           what is saved about each of them
//! file_body        request bodies from a file, within a memory budget
//! part_queue       which parts to send next
//! parts            how a blob is split into parts
//! integrity        verification of written objects
//! object           range reads of one object
//! circuit_breaker  fails fast while the bucket is unavailable
//! errors           classification and formatting of errors
//! object_keys      object keys
//! driver           clients for each provider
//! file_part        parts that are streamed from their file
//! credentials      reloading of the credentials file
//! profile          the syntax of credentials files
//! interceptor      observes and corrupts requests for probes
//! xml              reading of XML responses
//! ```

mod agreement;
mod capabilities;
mod check;
mod circuit_breaker;
mod completion;
mod credentials;
mod driver;
mod errors;
mod file_body;
mod file_part;
mod folder;
mod integrity;
mod interceptor;
mod marker;
mod multipart;
mod object;
mod object_keys;
mod open_uploads;
mod ownership;
mod part_queue;
mod parts;
mod probe;
mod profile;
mod reader;
mod sections;
mod watermark;
mod xml;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path as FsPath;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use domain::{Algorithm, Digest, ReplicaId};
use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use http::Method;
use object_store::path::Path;
use object_store::signer::Signer;
use object_store::{Error, ObjectMeta, ObjectStoreExt as _};
use parking_lot::Mutex;
use runtime::ThreadPool;
use runtime::threads::{expect_long_step, report_responsive};
use tokio::runtime::Runtime;

use self::integrity::Expected;
use crate::disk::{
    Backend, BucketUnavailable, ClassifyUploads, IsPinned, OpenFile, ReplicaEntry, Source, StoreMarker, Watermark,
    if_exists, parse_prefix, prefix_number,
};
use crate::model::{BucketSection, CommittedBlob, ReadError, ReplicaDescriptor};
pub use capabilities::{BucketReport, check_bucket, probe_bucket};
pub use check::Capability;
use circuit_breaker::CircuitBreakers;
pub use driver::BucketConfig;
use driver::{AdminClient, BucketClients, Driver, IntegrityClients, IntegrityMode, REQUEST_MAX};
use errors::{is_normal_response, to_io_error, to_write_error};
use file_body::MemoryBudget;
pub use folder::{BucketFolder, FolderEntry, FolderUpload};
use interceptor::Interceptor;
pub(crate) use multipart::{MultipartUpload, SavedUpload};
use object::ObjectSource;
pub(crate) use object_keys::SINGLE_BYTES_MAX;
use object_keys::{Entry, ObjectKeys};
use open_uploads::OpenUploads;
pub(crate) use ownership::OwnershipError;
pub use ownership::{format, storage_kind};
pub(crate) use part_queue::Backlog;
pub use reader::BucketReader;

/// Limit on concurrent part uploads and aborts.
const THREADS_MAX: usize = 64;
const LIST_CONCURRENCY: usize = 8;
/// Worker threads for network I/O and TLS.
const WORKERS: usize = 2;
/// Range requests that one reader keeps in flight.
const READ_CONCURRENCY: usize = 4;
/// Chunks per range request. MinIO spends about half as much time per chunk when it serves four together.
const CHUNKS_PER_REQUEST: u64 = 4;
/// The deadline for a step that the caller can do without.
const OPTIONAL_STEP_MAX: Duration = Duration::from_secs(1);
const SCRUB_RECORD: &str = "SCRUB";

/// A bucket client. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Bucket {
    objects: Arc<dyn Driver>,
    integrity_clients: Arc<IntegrityClients>,
    write_settings: Arc<Mutex<WriteSettings>>,
    signer: Option<Arc<dyn Signer>>,
    /// Whether the last attempt to sign a URL failed.
    signing_failed: Arc<AtomicBool>,
    keys: ObjectKeys,
    runtime: Arc<BucketRuntime>,
    part_memory: MemoryBudget,
    /// For single objects and read-backs, so that they never wait for parts.
    object_memory: MemoryBudget,
    /// See [`BucketClients::can_stream_files`].
    can_stream_files: bool,
    threads: ThreadPool,
    uploads: Arc<OpenUploads>,
    admin: AdminClient,
    /// Multipart uploads that failed or that an earlier process left unfinished.
    abandoned: Arc<Mutex<BTreeSet<ReplicaId>>>,
    breakers: Arc<CircuitBreakers>,
    /// The identity that the bucket's STORE marker must hold.
    expected: Option<StoreMarker>,
    is_verified: Arc<AtomicBool>,
}

/// Settings derived from the server's capabilities.
#[derive(Default)]
struct WriteSettings {
    integrity: IntegrityMode,
    allows_unequal_parts: bool,
    /// If set, the reason why all writes are refused.
    unusable_reason: Option<String>,
}

/// A dedicated runtime for bucket requests. It lives until its last user drops it, so requests survive the shutdown of
/// the main runtime.
struct BucketRuntime(Option<Runtime>);

impl BucketRuntime {
    fn start() -> io::Result<BucketRuntime> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        Ok(BucketRuntime(Some(builder.worker_threads(WORKERS).thread_name("bucket io").enable_all().build()?)))
    }

    fn block_on<F: Future>(&self, work: F) -> F::Output {
        self.0.as_ref().expect("the runtime is only taken in drop").block_on(work)
    }
}

impl Drop for BucketRuntime {
    fn drop(&mut self) {
        // The last owner may be a task of another runtime, which must not block.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Bucket {
    /// Builds the client without sending a request.
    pub(crate) fn connect(config: &BucketConfig) -> io::Result<Bucket> {
        Bucket::connect_with_interceptor(config, None)
    }

    fn connect_with_interceptor(config: &BucketConfig, interceptor: Option<Arc<Interceptor>>) -> io::Result<Bucket> {
        let (clients, prefix) = driver::connect(config, interceptor).map_err(io::Error::other)?;
        let BucketClients { objects, integrity_clients, admin, signer, can_stream_files } = clients;
        let integrity_clients = Arc::new(integrity_clients);
        Ok(Bucket { integrity_clients, admin, signer, can_stream_files, ..Bucket::new(objects, prefix)? })
    }

    fn new(objects: Arc<dyn Driver>, prefix: &str) -> io::Result<Bucket> {
        Ok(Bucket {
            objects,
            integrity_clients: Arc::default(),
            write_settings: Arc::default(),
            signer: None,
            signing_failed: Arc::default(),
            keys: ObjectKeys::with_prefix(prefix),
            runtime: Arc::new(BucketRuntime::start()?),
            part_memory: MemoryBudget::default(),
            object_memory: MemoryBudget::default(),
            can_stream_files: false,
            threads: ThreadPool::new("bucket", THREADS_MAX),
            uploads: Arc::default(),
            admin: AdminClient::default(),
            abandoned: Arc::default(),
            breakers: Arc::default(),
            expected: None,
            is_verified: Arc::default(),
        })
    }

    /// Requires the STORE marker to match `identity` before the client modifies the bucket or reports a replica as
    /// missing.
    pub(crate) fn with_expected_identity(self, identity: StoreMarker) -> Bucket {
        let member = identity.member.filter(|_| identity.bucket.is_some());
        let keys = self.keys.for_section(member.map_or(BucketSection::Top, BucketSection::Member));
        Bucket { keys, expected: Some(identity), ..self }
    }

    /// The bytes of all parts that this process has stored.
    pub(crate) fn stored_part_bytes(&self) -> u64 {
        self.uploads.stored_bytes.load(Ordering::Relaxed)
    }

    /// A client for another store in the same bucket.
    fn for_section(&self, section: BucketSection) -> Bucket {
        Bucket { keys: self.keys.for_section(section), expected: None, ..self.clone() }
    }

    /// Tracks multipart uploads with marker files in the given directory, and loads the markers of earlier processes.
    pub(crate) fn with_marker_directory(self, directory: &FsPath) -> io::Result<Bucket> {
        let uploads = OpenUploads::with_marker_directory(directory.to_path_buf());
        let abandoned = Arc::new(Mutex::new(uploads.list_markers()?));
        Ok(Bucket { uploads: Arc::new(uploads), abandoned, ..self })
    }

    /// Blocks on a request, and reports progress to the thread pool's stall detector.
    fn wait<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        expect_long_step(REQUEST_MAX);
        let result = self.runtime.block_on(work);
        if result.as_ref().err().is_none_or(is_normal_response) {
            report_responsive();
        }
        result
    }

    /// Reads a range. The result is short or empty if the object ends early.
    fn read_range(&self, key: &Path, range: Range<u64>) -> io::Result<Bytes> {
        let read = self.run_read(async {
            match self.objects.get_range(key, range.clone()).await {
                // Servers differ in how they report a range beyond the end of an object. It must not count as a bucket
                // failure.
                Err(error) if !is_normal_response(&error) => {
                    let limit = if errors::is_outage(&error) { OPTIONAL_STEP_MAX } else { REQUEST_MAX };
                    match tokio::time::timeout(limit, self.objects.head(key)).await {
                        Ok(Ok(found)) if found.size <= range.start => Ok(Bytes::new()),
                        _ => Err(error),
                    }
                }
                read => read,
            }
        });
        read.map_err(|error| {
            if errors::may_concern_object(&error) && self.read_error().is_none() {
                io::Error::new(io::ErrorKind::PermissionDenied, BucketUnavailable(errors::detail(&error)))
            } else {
                to_io_error(error)
            }
        })
    }

    pub(crate) fn read_scrub_record(&self) -> io::Result<String> {
        self.require_ownership()?;
        let key = self.keys.key(SCRUB_RECORD);
        match self.run_read(async { self.objects.get(&key).await?.bytes().await }) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if errors::is_outage(&error) || self.read_error().is_some() => Err(to_io_error(error)),
            // The record is missing or archived, and the next scrub replaces it.
            Err(_) => Ok(String::new()),
        }
    }

    /// Bypasses the circuit breaker, which describes what clients experience.
    pub(crate) fn write_scrub_record(&self, record: String) -> io::Result<()> {
        self.require_ownership()?;
        self.wait(self.writer().objects.put(&self.keys.key(SCRUB_RECORD), record.into()))
            .map(drop)
            .map_err(to_write_error)
    }

    fn size_of(&self, key: &Path) -> io::Result<Option<u64>> {
        if_exists(self.wait(self.objects.head(key)).map(|found| found.size).map_err(to_io_error))
    }

    fn sign_url(&self, key: &Path, validity: Duration) -> Result<String, String> {
        let signer = self.signer.as_ref().ok_or("the bucket's credentials cannot sign URLs")?;
        let signing =
            async { tokio::time::timeout(OPTIONAL_STEP_MAX, signer.signed_url(Method::GET, key, validity)).await };
        let on_timeout = |_| format!("signing took longer than {} s", OPTIONAL_STEP_MAX.as_secs_f32());
        let signed = self.runtime.block_on(signing).map_err(on_timeout)?;
        signed.map(String::from).map_err(|error| errors::detail(&error))
    }

    /// Succeeds if the object does not exist.
    fn remove(&self, key: &Path) -> io::Result<()> {
        if_exists(self.wait(self.objects.delete(key)).map_err(to_io_error)).map(drop)
    }

    /// Lists the objects under one digest prefix, with their sizes.
    async fn list_entries(&self, algorithm: Algorithm, prefix: u16) -> Result<Vec<(Entry, u64)>, Error> {
        let found: Vec<_> = self.objects.list(Some(&self.keys.prefix(algorithm, prefix))).try_collect().await?;
        let entry = |found: ObjectMeta| Some((Entry::parse(algorithm, found.location.filename()?)?, found.size));
        Ok(found.into_iter().filter_map(entry).collect())
    }

    /// Extracts the replicas from a listing, and deletes orphaned chunk hashes. See [`Backend::list`].
    fn collect_replicas(
        &self,
        entries: Vec<(Entry, u64)>,
        pinned: Option<IsPinned<'_>>,
    ) -> io::Result<Vec<ReplicaEntry>> {
        let (mut found, mut hashes) = (Vec::new(), Vec::new());
        for (entry, bytes) in entries {
            match entry {
                Entry::Blob(digest, copy) => found.push((digest, copy, bytes)),
                Entry::Large(digest, copy, size) => found.push((digest, copy, size)),
                Entry::ChunkHashes(digest, copy) => hashes.push((digest, copy)),
            }
        }
        found.sort_unstable();
        for (digest, copy) in hashes {
            let is_orphan = found.binary_search_by(|(d, c, _)| (*d, *c).cmp(&(digest, copy))).is_err();
            // The replica may have been written since the listing started.
            if is_orphan
                && pinned.is_some_and(|pinned| !pinned(digest, copy))
                && self.length(&digest, copy, None)?.is_none()
            {
                self.remove(&self.keys.chunk_hashes(&digest, copy))?;
            }
        }
        Ok(found)
    }

    /// Looks up the size of a large replica in the name of its pointer object.
    fn large_size(&self, digest: &Digest, copy: ReplicaId) -> io::Result<Option<u64>> {
        let entries = self.wait(self.list_entries(digest.algorithm(), prefix_number(digest))).map_err(to_io_error)?;
        let size_if_match = |(entry, _): &(Entry, u64)| match entry {
            Entry::Large(other, id, size) => (other == digest && *id == copy).then_some(*size),
            Entry::Blob(..) | Entry::ChunkHashes(..) => None,
        };
        Ok(entries.iter().find_map(size_if_match))
    }
}

/// Connects and runs `work` on a new thread, because the caller's thread may belong to a runtime, and runtimes cannot
/// be nested.
pub(crate) fn run_on_new_thread<T: Send + 'static>(
    config: &BucketConfig,
    work: impl FnOnce(&Bucket, &BucketConfig) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let config = config.clone();
    let thread = std::thread::spawn(move || work(&Bucket::connect(&config)?, &config));
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the bucket client panicked")))
}

impl Backend for Bucket {
    fn identity(&self) -> io::Result<Option<StoreMarker>> {
        self.refresh_identity()
    }

    fn read_watermark(&self) -> io::Result<Option<Watermark>> {
        watermark::read(self)
    }

    fn write_watermark(&self, mark: Watermark) -> io::Result<()> {
        watermark::write(self, mark)
    }

    /// Sends no request. A missing object is detected by the first read.
    fn open(&self, replica: &ReplicaDescriptor) -> Result<(Box<dyn Source>, u64), ReadError> {
        let key = self.keys.data(&replica.digest, replica.copy, replica.size);
        Ok((Box::new(ObjectSource { bucket: self.clone(), key }), replica.size))
    }

    fn length(&self, digest: &Digest, copy: ReplicaId, size: Option<u64>) -> io::Result<Option<u64>> {
        self.require_ownership()?;
        if size.is_none_or(|size| size <= SINGLE_BYTES_MAX) {
            let found = self.size_of(&self.keys.blob(digest, copy))?;
            if found.is_some() || size.is_some() {
                return Ok(found);
            }
        }
        let Some(size) = size.map_or_else(|| self.large_size(digest, copy), |size| Ok(Some(size)))? else {
            return Ok(None);
        };
        // The pointer is written last. Without it, the data may exist but no listing would find it.
        match self.size_of(&self.keys.large_pointer(digest, copy, size))? {
            Some(_) => self.size_of(&self.keys.data(digest, copy, size)),
            None => Ok(None),
        }
    }

    fn read_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, bytes_max: u64) -> Result<Bytes, ReadError> {
        Ok(self.read_range(&self.keys.chunk_hashes(digest, copy), 0..bytes_max)?)
    }

    fn add_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, hashes: &Bytes) -> io::Result<()> {
        self.require_ownership()?;
        self.put(&self.keys.chunk_hashes(digest, copy), hashes.clone())
    }

    fn replace_chunk_hashes(&self, digest: &Digest, copy: ReplicaId, hashes: &Bytes) -> io::Result<()> {
        self.add_chunk_hashes(digest, copy, hashes)
    }

    fn commit_staged(&self, staged: &FsPath, committed: &CommittedBlob) -> io::Result<()> {
        let CommittedBlob { digest, size, copy, .. } = *committed;
        self.require_ownership()?;
        let file = Arc::new(OpenFile::from(File::open(staged)?));
        if size <= SINGLE_BYTES_MAX {
            self.put_file(&self.keys.blob(&digest, copy), &file, size)?;
        } else {
            self.put_large(&file, copy, size)?.commit(committed)?;
        }
        if is_active(Bug::TrustLists) {
            self.large_size(&digest, copy)?;
        }
        if_exists(fs::remove_file(staged)).map(drop)
    }

    fn put(&self, committed: &CommittedBlob, bytes: Bytes) -> io::Result<()> {
        self.require_ownership()?;
        Bucket::put(self, &self.keys.blob(&committed.digest, committed.copy), bytes)
    }

    fn matches_staged(&self, staged: &FsPath, committed: &CommittedBlob) -> io::Result<bool> {
        // The pointer of a large replica is written after verification, and any staged file is deleted after it.
        let unverified = if_exists(File::open(staged))?.filter(|_| committed.size <= SINGLE_BYTES_MAX);
        let Some(file) = unverified else { return Ok(true) };
        let key = self.keys.data(&committed.digest, committed.copy, committed.size);
        self.run_write(self.read_back(&key, Expected::File(&file), 0..committed.size)).map_err(to_write_error)
    }

    fn sync_prefix(&self, _digest: &Digest) -> io::Result<()> {
        Ok(())
    }

    fn delete(&self, digest: &Digest, copy: ReplicaId) -> Result<(), ReadError> {
        self.require_ownership()?;
        if self.size_of(&self.keys.blob(digest, copy))?.is_some() {
            self.remove(&self.keys.blob(digest, copy))?;
        } else if let Some(size) = self.large_size(digest, copy)? {
            self.remove(&self.keys.data(digest, copy, size))?;
            // Delete the pointer last, so that an interrupted deletion is found and retried.
            self.remove(&self.keys.chunk_hashes(digest, copy))?;
            self.remove(&self.keys.large_pointer(digest, copy, size))?;
            return Ok(());
        }
        Ok(self.remove(&self.keys.chunk_hashes(digest, copy))?)
    }

    /// Deletes the replica. Operators who want to keep corrupt objects can enable bucket versioning.
    fn quarantine(&self, digest: &Digest, copy: ReplicaId) -> io::Result<()> {
        tracing::warn!(
            code = "corrupt_bucket_copy_deleted",
            %digest,
            %copy,
            "deleting a corrupt replica from the bucket"
        );
        self.delete(digest, copy).map_err(io::Error::other)
    }

    fn list(&self, algorithm: Algorithm, prefix: u16, pinned: Option<IsPinned<'_>>) -> io::Result<Vec<ReplicaEntry>> {
        self.require_ownership()?;
        self.collect_replicas(self.wait(self.list_entries(algorithm, prefix)).map_err(to_io_error)?, pinned)
    }

    fn list_each(
        &self,
        algorithm: Algorithm,
        prefixes: &[u16],
        pinned: IsPinned<'_>,
    ) -> io::Result<Vec<Vec<ReplicaEntry>>> {
        self.require_ownership()?;
        let listed = self.wait(try_join_all(prefixes.iter().map(|prefix| self.list_entries(algorithm, *prefix))));
        listed.map_err(to_io_error)?.into_iter().map(|entries| self.collect_replicas(entries, Some(pinned))).collect()
    }

    fn list_concurrency(&self) -> usize {
        LIST_CONCURRENCY
    }

    fn prefixes(&self, algorithm: Algorithm) -> io::Result<Option<BTreeSet<u16>>> {
        self.require_ownership()?;
        let parent = self.keys.algorithm(algorithm);
        let found = self.wait(self.objects.list_with_delimiter(Some(&parent))).map_err(to_io_error)?;
        let prefixes = found.common_prefixes.iter().filter_map(|path| parse_prefix(path.filename()?));
        Ok(Some(prefixes.collect()))
    }

    fn shared_section(&self, section: BucketSection) -> io::Result<Arc<dyn Backend>> {
        // With the wrong bucket, the replicas of other members would be reported as missing.
        self.require_ownership()?;
        Ok(Arc::new(self.for_section(section)))
    }

    fn clean_up(&self, classify: ClassifyUploads<'_>) -> io::Result<()> {
        driver::BODY_BUFFERS.shrink();
        self.require_ownership()?;
        self.clean_up_uploads(classify)
    }

    /// Checks the object's existence and size first, because a redirected client does not fall back to the registry.
    fn presigned_url(&self, replica: &ReplicaDescriptor, validity: Duration) -> Option<String> {
        let key = self.keys.data(&replica.digest, replica.copy, replica.size);
        let found = self.run_read(self.objects.head(&key)).ok()?;
        let signed = (found.size == replica.size).then(|| self.sign_url(&key, validity))?;
        let failed_before = self.signing_failed.swap(signed.is_err(), Ordering::Relaxed);
        if let Err(error) = &signed
            && !failed_before
        {
            tracing::warn!(
                code = "bucket_url_signing_failed",
                error,
                "cannot sign redirect URLs, so this node serves the blobs itself; Google needs the permission \
                 iam.serviceAccounts.signBlob, and Azure the role Storage Blob Delegator"
            );
        }
        signed.ok()
    }

    fn read_error(&self) -> Option<String> {
        self.breakers.reads.last_error()
    }

    fn read_concurrency(&self) -> usize {
        READ_CONCURRENCY
    }

    fn chunks_per_request(&self) -> u64 {
        CHUNKS_PER_REQUEST
    }
}

#[cfg(test)]
mod tests;

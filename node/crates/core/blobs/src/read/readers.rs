//! Opens each blob once for all its concurrent readers, and closes it when the last one leaves.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use domain::limits::HASH_CHUNK_BYTES;
use domain::{Blake3Root, ByteRange, Digest, ReplicaId};
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;

use super::blob::OpenBlob;
use super::bucket_cache;
use super::chunk_hashes::{length_error, load_chunk_hashes, read_trailing_hashes};
use super::context::{Audience, Queue, ReadContext};
use super::cursor::Cursor;
use super::file::SharedFile;
use super::origin::{BucketObject, LocalFile, Origin, RemoteSource};
use super::spill::Spill;
use super::weak_map::WeakMap;
use crate::disk::{OpenFile, Source};
use crate::hash::SLICE_BYTES;
use crate::model::{ByteStream, LoadError, ReadError, ReplicaDescriptor};
use crate::store::{Config, Store};

/// The memory budget for peer reads.
const PEER_READ_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Location {
    Replica(ReplicaId),
    PullCache,
    Remote,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) digest: Digest,
    pub(super) size: u64,
    pub(super) root: Blake3Root,
    pub(super) location: Location,
}

#[derive(Clone)]
pub(super) enum Opened {
    /// A local blob of one slice, which is read while it is opened, because a thread handoff costs more than the read.
    Small(Bytes),
    Blob(Arc<OpenBlob>),
}

/// One opening of a blob. Only readers hold it, so a load that outlives them does not keep it listed. Any of
/// them drives it, because the first one may not be polled.
type Opening = Shared<BoxFuture<'static, Result<Opened, ReadError>>>;

fn is_joinable(opening: &Opening) -> bool {
    match opening.peek() {
        None | Some(Ok(Opened::Small(_))) => true,
        Some(Ok(Opened::Blob(blob))) => !blob.has_failed.load(Ordering::Relaxed),
        Some(Err(_)) => false,
    }
}

/// All client reads, or all peer reads.
pub(crate) struct Readers {
    store: Arc<Store>,
    pub(crate) context: Arc<ReadContext>,
    /// Whether data read from a bucket is kept in the pull cache.
    caches_bucket_reads: bool,
    openings: Mutex<WeakMap<Key, Opening>>,
}

impl Readers {
    pub(crate) fn new(store: &Arc<Store>, config: &Config, audience: Audience) -> Arc<Self> {
        let is_for_clients = audience == Audience::Clients;
        let budget_bytes = if is_for_clients { config.client_read_bytes_max } else { PEER_READ_BYTES_MAX };
        Arc::new(Readers {
            store: Arc::clone(store),
            context: Arc::new(ReadContext::new(store, audience, budget_bytes)),
            caches_bucket_reads: is_for_clients && config.bucket_cached,
            openings: Mutex::new(WeakMap::new()),
        })
    }

    /// Like [`Store::run`], for work that every one of many readers may ask for.
    pub(crate) async fn run<T, F>(&self, queue: Queue, work: F) -> Result<T, ReadError>
    where
        T: Send + 'static,
        F: FnOnce(&Store) -> Result<T, ReadError> + Send + 'static,
    {
        let store = Arc::clone(&self.store);
        self.context.run(queue, move || work(&store)).await
    }

    /// See [`crate::Handle::read`].
    pub(crate) async fn read_replica(
        &self,
        replica: ReplicaDescriptor,
        range: ByteRange,
    ) -> Result<ByteStream<ReadError>, ReadError> {
        let ReplicaDescriptor { digest, copy, size, root, .. } = replica;
        if let Some(bytes) = self.read_from_memory(copy, &(range.start..range.end.min(size))) {
            return Ok(stream::iter([Ok(bytes)]).boxed());
        }
        let context = Arc::clone(&self.context);
        let caches_bucket_reads = self.caches_bucket_reads;
        let is_in_bucket = self.store.bucket.is_some();
        let queue = if is_in_bucket { Queue::Bucket } else { Queue::Disk };
        let open = move |store: &Store| {
            if is_in_bucket {
                open_object(store, &context, replica, caches_bucket_reads)
            } else {
                open_replica_file(store, &context, replica)
            }
        };
        self.read(Key { digest, size, root, location: Location::Replica(copy) }, range, queue, open).await
    }

    /// The whole of `wanted`, if the chunk cache can serve it as one piece. The replica is then not opened.
    fn read_from_memory(&self, copy: ReplicaId, wanted: &Range<u64>) -> Option<Bytes> {
        let chunk_bytes = HASH_CHUNK_BYTES as u64;
        let index = wanted.start / chunk_bytes;
        if wanted.is_empty() || wanted.end > (index + 1) * chunk_bytes {
            return None;
        }
        let piece = self.context.share(index * chunk_bytes, &self.context.chunk_cache.get(copy, index)?, wanted);
        (piece.len() as u64 == wanted.end - wanted.start).then_some(piece)
    }

    /// See [`crate::Handle::read_cached`].
    pub(crate) async fn read_cached(
        &self,
        digest: Digest,
        size: u64,
        root: Blake3Root,
        range: ByteRange,
    ) -> Result<ByteStream<ReadError>, ReadError> {
        let key = Key { digest, size, root, location: Location::PullCache };
        let context = Arc::clone(&self.context);
        self.read(key, range, Queue::Disk, move |store: &Store| open_cached_file(store, &context, key)).await
    }

    /// See [`crate::Handle::read_remote`].
    pub(crate) async fn read_remote(
        &self,
        digest: Digest,
        size: u64,
        root: Blake3Root,
        range: ByteRange,
        source: Box<dyn RemoteSource>,
    ) -> Result<BlobReader, ReadError> {
        let store = Arc::clone(&self.store);
        let context = Arc::clone(&self.context);
        let open = async move {
            let spill = Some(Spill::temporary(&store));
            // There is no replica, so the chunks are cached under an id of their own.
            let cache_key = Some(runtime::random::copy_id());
            Ok(Opened::Blob(OpenBlob::new(&context, size, Origin::Remote(source), spill, cache_key)))
        };
        let opening = self.join(Key { digest, size, root, location: Location::Remote }, open);
        let opened = Opening::clone(&opening).await;
        match &opened {
            Ok(Opened::Blob(blob)) => Ok(BlobReader::new(&opening, blob, range.start..range.end.min(size))),
            Ok(Opened::Small(_)) | Err(_) => Err(ReadError::storage("the remote blob could not be opened")),
        }
    }

    fn join(&self, key: Key, open: impl Future<Output = Result<Opened, ReadError>> + Send + 'static) -> Arc<Opening> {
        let mut openings = self.openings.lock();
        if let Some(opening) = openings.get(&key).filter(|opening| is_joinable(opening)) {
            return opening;
        }
        let opening = Arc::new(open.boxed().shared());
        openings.insert(key, &opening);
        opening
    }

    /// Streams a range, and verifies its first piece before returning. Only a blob's first reader runs `open`.
    pub(super) async fn read(
        &self,
        key: Key,
        range: ByteRange,
        queue: Queue,
        open: impl FnOnce(&Store) -> Result<Opened, ReadError> + Send + 'static,
    ) -> Result<ByteStream<ReadError>, ReadError> {
        let wanted = range.start..range.end.min(key.size);
        let store = Arc::clone(&self.store);
        let context = Arc::clone(&self.context);
        let opening = self.join(key, async move { context.run(queue, move || open(&store)).await });
        let opened = Opening::clone(&opening).await;
        let mut reader = match &opened {
            Err(error) => return Err(error.clone()),
            Ok(_) if wanted.is_empty() => return Ok(stream::empty().boxed()),
            Ok(Opened::Small(bytes)) => return Ok(stream::iter([Ok(self.context.share(0, bytes, &wanted))]).boxed()),
            Ok(Opened::Blob(blob)) => BlobReader::new(&opening, blob, wanted),
        };
        let first = reader.next().await?;
        // `try_unfold` ends the stream after an error, so that the body cannot continue past a gap.
        let rest = stream::try_unfold(reader, |mut reader| async move {
            let piece = reader.next().await?;
            Ok::<_, ReadError>(piece.map(|piece| (piece, reader)))
        });
        Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
    }
}

/// Reads a range of a blob that it shares with other readers.
pub struct BlobReader {
    _opening: Arc<Opening>,
    blob: Arc<OpenBlob>,
    cursor: Cursor,
}

impl BlobReader {
    fn new(opening: &Arc<Opening>, blob: &Arc<OpenBlob>, wanted: Range<u64>) -> Self {
        blob.readers.fetch_add(1, Ordering::Relaxed);
        BlobReader { _opening: Arc::clone(opening), blob: Arc::clone(blob), cursor: Cursor::new(wanted) }
    }

    /// The next verified bytes, or None at the end of the range. After an error, the call can be repeated.
    pub async fn next(&mut self) -> Result<Option<Bytes>, LoadError> {
        if self.cursor.is_finished() {
            return Ok(None);
        }
        self.cursor.next(&self.blob).await.map(Some)
    }
}

impl Drop for BlobReader {
    fn drop(&mut self) {
        self.blob.readers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Blocks.
pub(super) fn open_local(
    context: &Arc<ReadContext>,
    file: LocalFile,
    cache_key: Option<ReplicaId>,
) -> Result<Opened, ReadError> {
    if file.hashes.size() <= SLICE_BYTES as u64 {
        return file.read_chunk(context, 0).map(Opened::Small);
    }
    Ok(Opened::Blob(OpenBlob::local(context, file, cache_key)))
}

/// An open replica stays readable after its deletion, which happens to the older of two replicas of one blob. Blocks.
fn open_replica_file(
    store: &Store,
    context: &Arc<ReadContext>,
    replica: ReplicaDescriptor,
) -> Result<Opened, ReadError> {
    let backend = store.backend_for(&replica)?;
    let file = SharedFile::new(&store.read_descriptors, move || {
        let (source, length) = backend.open(&replica)?;
        if length == replica.size { Ok(Arc::<dyn Source>::from(source)) } else { Err(length_error(replica, length)) }
    });
    if replica.size > SLICE_BYTES as u64 {
        file.open()?;
    }
    let file = LocalFile { digest: replica.digest, hashes: load_chunk_hashes(store, replica)?, file };
    // A peer reads a file once, so it would only evict the chunks of clients.
    open_local(context, file, (context.audience == Audience::Clients).then_some(replica.copy))
}

/// Blocks.
fn open_object(
    store: &Store,
    context: &Arc<ReadContext>,
    replica: ReplicaDescriptor,
    is_cached: bool,
) -> Result<Opened, ReadError> {
    let backend = store.backend_for(&replica)?;
    let (source, _) = backend.open(&replica)?;
    let cached =
        if is_cached && store.disk.probe.fault().is_none() { bucket_cache::open(store, replica)? } else { None };
    let (spill, hashes) = match cached {
        Some(cached) => cached,
        None => (Spill::temporary(store), load_chunk_hashes(store, replica)?),
    };
    let object = BucketObject {
        digest: replica.digest,
        hashes,
        source,
        chunks_per_request: backend.chunks_per_request(),
        read_concurrency: backend.read_concurrency() as u64,
    };
    Ok(Opened::Blob(OpenBlob::new(context, replica.size, Origin::Object(object), Some(spill), Some(replica.copy))))
}

/// Verifies the length and chunk hashes of a blob in the pull cache, and evicts it if they are wrong. Blocks.
fn open_cached_file(store: &Store, context: &Arc<ReadContext>, key: Key) -> Result<Opened, ReadError> {
    let Key { digest, size, root, .. } = key;
    let find = || {
        let Some(file) = store.pull_cache.open(&digest)? else { return Ok(None) };
        let hashes = read_trailing_hashes(&file, size, &root)?;
        if hashes.is_none() {
            store.pull_cache.remove(&digest)?;
        }
        Ok::<_, io::Error>(hashes.map(|hashes| (file, hashes)))
    };
    let failed = |error: &io::Error| {
        tracing::warn!(code = "pull_cache_read_failed", %digest, %error, "cannot read a blob from the pull cache");
    };
    let (opened, hashes) = find().inspect_err(failed)?.ok_or(ReadError::Missing)?;
    store.hash_cache.put(root, &hashes);
    let pull_cache = Arc::clone(&store.pull_cache);
    let file = SharedFile::new(&store.read_descriptors, move || {
        let file = pull_cache.open(&digest)?.ok_or(ReadError::Missing)?;
        Ok(Arc::<dyn Source>::from(OpenFile::source(file, size)))
    });
    file.keep_open(Arc::<dyn Source>::from(OpenFile::source(opened, size)));
    open_local(context, LocalFile { digest, hashes, file }, None)
}

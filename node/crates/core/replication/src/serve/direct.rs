//! Reads a blob from its holders without storing it.
//!
//! All direct readers of a blob share their requests through the blob store, which keeps the chunks in memory or in a
//! temporary file. No stream to a holder waits for a client. Siblings read through the first in line, so that they
//! share its requests too.

use std::sync::{Arc, OnceLock};

use blobs::ChunkHashes;
use blobs::handle::{BlobReader, ByteStream, LoadError, RemoteSource};
use bytes::Bytes;
use domain::{ByteRange, Digest};
use futures_util::{StreamExt as _, stream};
use link::Priority;
use state::rows;

use super::ServeState;
use crate::fetch::backups;
use crate::fetch::inflight::FetchPath;
use crate::fetch::siblings::{self, Choice, Purpose, Source};
use crate::model::config::CHUNK_BYTES;
use crate::model::error::FetchError;
use crate::peers::failover::Failover;
use crate::peers::network::{RemoteRead, SourceError};
use crate::peers::wire::ReadRequest;

/// The slices of one chunk that cross before the whole chunk does.
pub(crate) const SLICES_MAX: u64 = 8;

/// One client's direct read. Each client retries for itself, because one whose response has begun waits longer.
pub(super) struct DirectReader {
    reader: BlobReader,
    retries: Failover,
}

impl DirectReader {
    pub(super) async fn open(
        shared: &Arc<ServeState>,
        digest: Digest,
        blob: &rows::Blob,
        range: ByteRange,
    ) -> Result<Box<Self>, FetchError> {
        let holders = Holders::new(shared, digest, blob.clone(), Priority::Urgent);
        let opened = shared.context.blobs.read_remote(digest, blob.size, blob.root, range, Box::new(holders)).await;
        let reader = opened.map_err(|error| FetchError::Local { digest, detail: error.to_string() })?;
        Ok(Box::new(DirectReader { reader, retries: Failover::default() }))
    }

    /// The next bytes of a range that is not finished. `has_started` means that the client has already received data.
    pub(super) async fn next(
        &mut self,
        shared: &ServeState,
        digest: Digest,
        has_started: bool,
    ) -> Result<Bytes, FetchError> {
        loop {
            let (cause, error) = match self.reader.next().await {
                Ok(piece) => {
                    self.retries.reset();
                    return piece.ok_or_else(|| FetchError::Local { digest, detail: "the range has ended".to_owned() });
                }
                Err(LoadError::Store(error)) => return Err(FetchError::Local { digest, detail: error.to_string() }),
                Err(LoadError::Busy { detail }) => {
                    (SourceError::Busy(String::new()), FetchError::Busy { digest, detail })
                }
                Err(LoadError::Unreachable { detail }) => {
                    (SourceError::Unreachable(String::new()), FetchError::Unreachable { digest, detail })
                }
            };
            if shared.health.blob_info(&digest)?.0.holders.is_empty() && !shared.context.is_restoring() {
                return Err(FetchError::NoHolder { digest });
            }
            // The request has tried every holder, so it counts as one round.
            self.retries.record_failure(shared.context.cluster.node(), cause);
            let Some(pause) = self.retries.next_round(has_started) else { return Err(error) };
            tokio::time::sleep(pause).await;
        }
    }
}

/// Reads the start of a small range, without the rest of its chunk. `None` if whole chunks should be read: once
/// the slices of a chunk have cost as much as the chunk, more readers may follow, and they can share only whole ones.
pub(super) async fn read_slice(
    shared: &Arc<ServeState>,
    digest: Digest,
    blob: &rows::Blob,
    range: ByteRange,
) -> Option<Bytes> {
    let index = range.start / CHUNK_BYTES;
    let chunk = ByteRange { start: index * CHUNK_BYTES, end: blob.size.min((index + 1) * CHUNK_BYTES) };
    let slice = ByteRange { end: range.end.min(chunk.end), ..range };
    let slices_max = (chunk.bytes() / slice.bytes().max(1)).min(SLICES_MAX);
    if slices_max < 2
        || range.bytes() > CHUNK_BYTES
        || blob.size <= CHUNK_BYTES
        || !(0..slices_max).any(|number| shared.sliced_chunks.insert((digest, index, number)))
    {
        return None;
    }
    let holders = Holders::new(shared, digest, blob.clone(), Priority::Urgent);
    let source = holders.choose(&Failover::default()).await;
    let source = source.filter(|source| !source.path.is_within_region() && !source.is_backup)?;
    let mut running = shared.fetcher.peers.track_transfer(source.node);
    let reading = async {
        let mut read = holders.open(source, chunk, Some(slice)).await?;
        let proof = read.read_exact(blobs::proof_bytes(chunk.bytes(), slice)).await?;
        running.record_bytes(proof.len());
        let verified = holders.hashes.get().and_then(|hashes| hashes.verify_slice(slice, &proof));
        verified.ok_or_else(|| bad_replica("peer sent corrupt data"))
    };
    reading.await.inspect_err(|error| shared.fetcher.peers.record_failure(source.node, &digest, error)).ok()
}

/// The holders of a blob, for requests that yield to clients and obey the bandwidth limit.
pub(super) fn background_source(shared: &Arc<ServeState>, digest: Digest, blob: rows::Blob) -> Box<dyn RemoteSource> {
    Box::new(Holders::new(shared, digest, blob, Priority::Background))
}

/// The holders of one blob, as a source of chunks.
#[derive(Clone)]
struct Holders {
    shared: Arc<ServeState>,
    digest: Digest,
    blob: rows::Blob,
    priority: Priority,
    /// Set by the first request.
    hashes: Arc<OnceLock<ChunkHashes>>,
}

impl RemoteSource for Holders {
    fn fetch(&self, range: ByteRange) -> ByteStream<LoadError> {
        let request = Request { holders: self.clone(), range, stream: None };
        let chunks = stream::try_unfold(request, |mut request| async move {
            if request.range.start >= request.range.end {
                return Ok(None);
            }
            let chunk = request.next_chunk().await?;
            Ok::<_, LoadError>(Some((chunk, request)))
        });
        chunks.boxed()
    }

    fn chunks_per_request(&self) -> u64 {
        self.shared.context.link_config().direct_chunks
    }
}

impl Holders {
    fn new(shared: &Arc<ServeState>, digest: Digest, blob: rows::Blob, priority: Priority) -> Holders {
        Holders { shared: shared.clone(), digest, blob, priority, hashes: Arc::default() }
    }

    /// The best source that has not failed, if any.
    async fn choose(&self, failover: &Failover) -> Option<Source> {
        let fetcher = &self.shared.fetcher;
        let (info, _) = self.shared.health.blob_info(&self.digest).ok()?;
        if let Choice::Sibling(source) = siblings::choose(fetcher, self.digest, &info, failover, Purpose::Direct).await
            // A sibling without a replica would read from another region as if a client waited.
            && (self.priority == Priority::Urgent || source.path == FetchPath::SiblingReplica)
        {
            return Some(source);
        }
        let ordered = fetcher.rank_sources(&self.digest, self.blob.size, None, &info.holders);
        let holder = failover.next_untried(ordered).map(|node| Source::other(fetcher, node));
        holder.or_else(|| backups::choose(fetcher, &info, failover, Purpose::Direct))
    }

    fn give_up(&self, failover: &Failover) -> LoadError {
        match failover.error(self.digest, |node| self.shared.context.cluster.peer_name(node).member) {
            FetchError::Busy { detail, .. } => LoadError::Busy { detail },
            FetchError::Unreachable { detail, .. } => LoadError::Unreachable { detail },
            other => LoadError::Unreachable { detail: other.to_string() },
        }
    }

    /// Requests a range of whole chunks, and the chunk hashes unless they are known.
    async fn open(
        &self,
        source: Source,
        ByteRange { start, end }: ByteRange,
        slice: Option<ByteRange>,
    ) -> Result<RemoteRead, SourceError> {
        let Holders { shared, digest, blob, priority, hashes } = self;
        if *priority == Priority::Background && !source.path.is_within_region() {
            tokio::time::sleep_until(shared.fetcher.rate_limiter.reserve(end - start)).await;
        }
        let blobs = &shared.context.blobs;
        let known = hashes.get().cloned().or_else(|| blobs.cached_chunk_hashes(blob.size, &blob.root));
        let with_hashes = known.is_none() && blob.size > CHUNK_BYTES;
        let sibling = source.sibling_read(&shared.fetcher, Purpose::Direct);
        let request = ReadRequest { digest: *digest, start, end, with_hashes, relay: false, sibling, slice };
        let read = backups::read_directly(&shared.fetcher, source, request, blob.size, *priority).await?;
        let verified = known.or_else(|| {
            let raw = if with_hashes { read.hashes.clone() } else { Bytes::copy_from_slice(blob.root.as_bytes()) };
            blobs.verify_chunk_hashes(blob.size, &blob.root, raw)
        });
        let verified = verified.ok_or_else(|| bad_replica("chunk hashes do not match the blob's root hash"))?;
        hashes.get_or_init(|| verified);
        Ok(read)
    }
}

fn bad_replica(detail: &str) -> SourceError {
    SourceError::BadReplica(detail.to_owned())
}

/// The download of a range of whole chunks.
struct Request {
    holders: Holders,
    /// What remains to be read.
    range: ByteRange,
    stream: Option<(Source, RemoteRead)>,
}

impl Request {
    /// Tries each source once.
    async fn next_chunk(&mut self) -> Result<Bytes, LoadError> {
        let mut failover = Failover::default();
        loop {
            let mut source = self.stream.as_ref().map(|(source, _)| *source);
            if source.is_none() {
                source = self.holders.choose(&failover).await;
            }
            let Some(source) = source else { return Err(self.holders.give_up(&failover)) };
            match self.read_chunk(source).await {
                Ok(chunk) => return Ok(chunk),
                Err(error) => {
                    self.holders.shared.fetcher.peers.record_failure(source.node, &self.holders.digest, &error);
                    failover.record_failure(source.node, error);
                }
            }
        }
    }

    /// Reads and verifies the next chunk, from the open stream or from a new one. An error closes the stream.
    async fn read_chunk(&mut self, source: Source) -> Result<Bytes, SourceError> {
        let mut running = self.holders.shared.fetcher.peers.track_transfer(source.node);
        let mut read = match self.stream.take() {
            Some((_, read)) => read,
            None => self.holders.open(source, self.range, None).await?,
        };
        let length = usize::try_from(CHUNK_BYTES.min(self.range.bytes())).expect("chunk size fits in usize");
        let chunk = read.read_exact(length).await?;
        let index = self.range.start / CHUNK_BYTES;
        if !self.holders.hashes.get().is_some_and(|hashes| hashes.verify(index, &chunk)) {
            return Err(bad_replica("peer sent corrupt data"));
        }
        running.record_bytes(length);
        self.range.start += length as u64;
        self.stream = Some((source, read));
        Ok(chunk)
    }
}

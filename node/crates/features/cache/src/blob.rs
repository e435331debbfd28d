//! Fetches blobs from upstreams and from the source of a cut-over, once for the whole cluster. See
//! docs/internals/cache.md.
//!
//! ```text
//! cold, service    serving a flight to clients; serving it, and leases, to other nodes
//! cleanup          deletes interrupted downloads that have lost their source
//! fetch            runs a flight
//! stored, reader   reuse of blobs that the cluster holds; following a growing file
//! catch_up         serves readers that are too far behind a download to a bucket
//! peers            calls to other nodes
//! context          shared handles
//! flight, lease    this node's fetches; the leader's table of downloaders
//! late_readers     who shares a second download
//! error
//! ```

mod catch_up;
mod cleanup;
mod cold;
mod context;
mod error;
mod fetch;
mod flight;
mod late_readers;
mod lease;
mod peers;
mod reader;
mod service;
mod stored;

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::ByteStream;
use boxed::boxed;
use domain::{ByteRange, Digest, ReplicaId, RepositoryName};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use proto::cache::flights_server::FlightsServer;
use registry::AsOf;
use registry::blob::ReadError;
use registry::ingest::FetchError;
use runtime::Tasks;
use state::rows;
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub use self::cold::ColdBlob;
use self::context::Context;
pub use self::error::Error;
use crate::health::increment;
use crate::source::{Source, Sources};

/// How many unrecorded blobs are kept for further range requests.
const LINGERING_MAX: usize = 16;
/// Downloads that serve a single client. Each needs a connection to the source, and its buffers.
const PROXIED_MAX: usize = 256;
/// How long a push during a cut-over waits to learn whether the source has a blob.
const FALLBACK_HEAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub struct Blobs(Arc<Context>);

impl Blobs {
    pub fn new(
        sources: Sources,
        registry: registry::Handle,
        store: blobs::Handle,
        reads: consensus::Reads,
        peers: consensus::PeerChannels,
        tasks: Tasks,
    ) -> Self {
        let (flights, leases) = Default::default();
        let lingering = Semaphore::new(LINGERING_MAX);
        let proxy_slots = Arc::new(Semaphore::new(PROXIED_MAX));
        Blobs(Arc::new(Context {
            sources,
            registry,
            store,
            reads,
            peers,
            tasks,
            flights,
            leases,
            lingering,
            proxy_slots,
        }))
    }

    pub(crate) fn start_cleanup(&self) {
        remotes::supervisor::keep_running(&self.0.tasks, "cache downloads", self.0.clone(), cleanup::run);
    }

    pub fn add_services(&self, routes: &mut tonic::service::RoutesBuilder) {
        let server = FlightsServer::new(service::Service(self.0.clone()));
        let links = self.0.registry.replication().links();
        routes.add_service(links.wrap(server.max_decoding_message_size(service::REQUEST_BYTES_MAX)));
    }

    /// Joins or starts the fetch of a blob that the repository lacks. The fetch outlives its clients.
    #[boxed]
    pub async fn open(&self, source: &Source, digest: Digest) -> Result<ColdBlob, Error> {
        self.check_not_deleted(source, &digest)?;
        ColdBlob::open(&self.0, source, digest, Vec::new()).await
    }

    /// The source of a cut-over still has the layers of the images that were deleted here.
    fn check_not_deleted(&self, source: &Source, digest: &Digest) -> Result<(), Error> {
        if source.is_fallback() && self.0.reads.local_view()?.is_blob_deleted(&source.repository, digest)? {
            return Err(Error::NotFound);
        }
        Ok(())
    }

    /// Returns a blob's size once it is recorded in the repository.
    #[boxed]
    pub async fn ensure(&self, source: &Source, digest: Digest) -> Result<u64, Error> {
        if let Some(size) = self.0.registry.ingest().blob_size(&source.repository, &digest).map_err(Error::storage)? {
            return Ok(size);
        }
        let flight = fetch::join(&self.0, source, digest, Vec::new())?;
        flight.recorded().await?;
        Ok(flight.content().await?.1)
    }

    /// The size of a blob that a local HEAD did not find. Starts no download.
    #[boxed]
    pub async fn head(&self, source: &Source, digest: Digest) -> Result<u64, Error> {
        self.check_not_deleted(source, &digest)?;
        let flight = self.0.flights.find(source, digest);
        if let Some(Ok((_, size))) = flight.and_then(|flight| flight.content().now_or_never()) {
            return Ok(size);
        }
        // A local HEAD hides blobs that a pushing client should upload again. A cache takes no pushes.
        if let Some(size) = self.linked_size(&source.repository, &digest)? {
            return if source.is_fallback() { Err(Error::NotFound) } else { Ok(size) };
        }
        if source.is_fallback() {
            // After a 404 a pushing client uploads the blob, so pushes do not depend on the source.
            return head_fallback(source, digest).await.ok_or(Error::NotFound);
        }
        timeout(cold::RESPONSE_WAIT, peers::head(&self.0, source, digest)).await.map_err(|_| cold::no_answer(source))?
    }

    /// The revision of a response that follows a local miss at `missed`. The fetch may have found a blob that a client
    /// pushed after the miss, so the response must not claim that earlier revision.
    pub fn as_of_fetch(&self, missed: AsOf) -> Result<AsOf, Error> {
        Ok(AsOf { revision: self.0.reads.local_view()?.revision().max(missed.revision), ..missed })
    }

    fn linked_size(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, Error> {
        let view = self.0.reads.local_view()?;
        let contains_blob = view.contains_blob(repository, digest)?;
        Ok(view.blob(digest)?.filter(|_| contains_blob).map(|row| row.size))
    }

    /// Reads a recorded blob of any repository. If no member can supply it and the repository has a source, the blob is
    /// fetched again, even in the middle of the response.
    #[boxed]
    pub async fn read(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        row: rows::Blob,
        range: ByteRange,
    ) -> Result<ByteStream<FetchError>, ReadError> {
        match self.0.sources.resolve(repository) {
            Ok(Some(source)) => self.read_cached(source, digest, row, range).boxed().await,
            Ok(None) | Err(_) => self.0.registry.blobs().read(digest, row, range).await,
        }
    }

    async fn read_cached(
        &self,
        source: Source,
        digest: Digest,
        row: rows::Blob,
        range: ByteRange,
    ) -> Result<ByteStream<FetchError>, ReadError> {
        let size = row.size;
        // A part of a flight waits for the whole blob. With siblings, that is preferred to a second transfer.
        if (range.bytes() == size || self.0.registry.replication().has_siblings())
            && self.0.flights.is_following(&source.repository, digest)
            && let Some(body) = self.read_flight(&source, digest, (range, size), Vec::new()).await
        {
            // The bytes are already on their way to this node.
            return Ok(body);
        }
        // Listed first, because a failure of this read says nothing about a replica that is repaired meanwhile.
        let holders = self.0.reads.local_view().and_then(|view| view.holders(&digest)).unwrap_or_default();
        let tried: Vec<_> = holders.iter().map(|holder| holder.replica).collect();
        let mut opening = std::pin::pin!(self.0.registry.blobs().read(digest, row, range));
        let opened = timeout(fetch::stored_wait(&self.0), &mut opening).await;
        if !matches!(opened, Ok(Ok(_) | Err(ReadError::Fetch(FetchError::Busy { .. }))))
            && let Some(body) = self.read_flight(&source, digest, (range, size), tried.clone()).await
        {
            return Ok(body);
        }
        let body = match opened {
            Ok(opened) => opened?,
            Err(_) => opening.await?,
        };
        increment(&source.remote.stats.blob_hits);
        let (blobs, mut rest) = (self.clone(), range);
        let continued = body.flat_map(move |piece| match piece {
            Ok(bytes) => {
                rest.start += bytes.len() as u64;
                stream::iter([Ok(bytes)]).left_stream()
            }
            Err(error) => {
                let (blobs, source, tried) = (blobs.clone(), source.clone(), tried.clone());
                let again = async move { blobs.read_flight(&source, digest, (rest, size), tried).await.ok_or(error) };
                stream::once(again).try_flatten().boxed().right_stream()
            }
        });
        Ok(continued.boxed())
    }

    /// Reads a recorded blob through a flight. None if that fails; the flight logs the cause.
    async fn read_flight(
        &self,
        source: &Source,
        digest: Digest,
        (range, size): (ByteRange, u64),
        unreadable: Vec<ReplicaId>,
    ) -> Option<ByteStream<FetchError>> {
        let blob = Box::pin(ColdBlob::open(&self.0, source, digest, unreadable)).await.ok();
        let body = Box::pin(blob.filter(|blob| blob.size() == size)?.stream(range, false)).await.ok()?;
        Some(body.map_err(move |error| FetchError::Unreachable { digest, detail: error.to_string() }).boxed())
    }
}

async fn head_fallback(source: &Source, digest: Digest) -> Option<u64> {
    let client = source.client().ok().filter(|_| source.backing_off().is_none())?;
    let answer = timeout(FALLBACK_HEAD_TIMEOUT, client.head_blob(&source.remote_name, &digest)).await;
    answer.map_or_else(|_| Err(source.record_timeout()), |answer| source.observe(answer)).ok()?
}

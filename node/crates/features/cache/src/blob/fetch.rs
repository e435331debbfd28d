//! Runs a flight: fills its spool from the cluster, from another flight or from the source, verifies it, and records
//! the blob. When a node is lost, the next supplier continues at the same offset.
//!
//! Of the members of a region, only the first follows a flight in another region. The others follow that sibling.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{DownloadKey, Spool, VerifiedSpool};
use bytes::Bytes;
use consensus::ReadConsistency;
use domain::{ByteRange, Digest, NodeId, ReplicaId, RepositoryName};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use proto::cache::{FollowRequest, LeaseHolder};
use registry::ingest::{self, DeferredFetch};
use runtime::TaskKind;
use tokio::time::timeout;
use tokio_util::sync::DropGuard;

use super::context::{self, Context};
use super::error::Error;
use super::flight::{Content, Flight, FlightGuard};
use super::peers::{self, Interruption, Lease, RemoteFlight, lost};
use super::{reader, stored};
use crate::health::increment;
use crate::source::Source;

/// How long a download waits while too many are running.
pub(super) const SLOT_WAIT: Duration = Duration::from_secs(10);
/// Enough for the largest blob at 100 Mbit/s. The next flight continues at the last checkpoint.
const FLIGHT_TIMEOUT: Duration = Duration::from_hours(30);
/// After losing this many lease holders, a node downloads without a lease.
const ATTEMPTS_MAX: usize = 8;
/// The limit for a blob whose size the source reports neither for GET nor for HEAD.
const UNSIZED_BYTES_MAX: u64 = 1 << 30;
/// Up to this size, a blob is checked against its quotas only when it is recorded.
const UNRESERVED_BYTES_MAX: u64 = 1 << 20;
/// How long a stored blob may take to yield its first bytes before the source is asked.
const STORED_WAIT: Duration = Duration::from_secs(5);
/// How long an unrecorded blob is kept for further range requests.
const LINGER: Duration = Duration::from_secs(30);

/// [`STORED_WAIT`], and the time that a read may spend waiting for its region's transfer.
pub(super) fn stored_wait(context: &Context) -> Duration {
    STORED_WAIT + context.registry.replication().sibling_wait()
}

/// Joins or starts the flight for a blob. A new flight does not rely on the `unreadable` replicas.
pub(super) fn join(
    context: &Arc<Context>,
    source: &Source,
    digest: Digest,
    unreadable: Vec<ReplicaId>,
) -> Result<Arc<Flight>, Error> {
    if let Some(outside) = context.registry.residency().outside(source.repository.as_str())? {
        return Err(Error::unavailable(outside));
    }
    let (flight, guard) = context.flights.join(source, digest).ok_or_else(Error::too_many_downloads)?;
    if let Some(guard) = guard {
        let fetch = Fetch {
            context: context.clone(),
            flight: flight.clone(),
            via: peers::via_nodes(context, source).into(),
            siblings: context.registry.replication().siblings_ahead(&digest).into(),
            unreadable,
            spool: None,
            size: None,
            followed_lease: None,
            lease: None,
            deferred: None,
        };
        let stopping = context.tasks.token();
        context.tasks.spawn(TaskKind::Transfer, "fetch blob", async move {
            stopping.run_until_cancelled(fetch.run_in_turn(guard)).await;
        });
    }
    Ok(flight)
}

/// Where the last bytes came from.
enum Supplier {
    Source,
    Cluster,
    Local(Arc<Flight>),
    Remote(Box<RemoteFlight>),
}

struct Fetch {
    context: Arc<Context>,
    flight: Arc<Flight>,
    /// The nodes of the `--via` region. Each is tried once.
    via: VecDeque<NodeId>,
    /// The siblings that are asked before a node in another region. Each is tried once.
    siblings: VecDeque<NodeId>,
    unreadable: Vec<ReplicaId>,
    spool: Option<Spool>,
    /// The size that readers were told.
    size: Option<u64>,
    followed_lease: Option<u64>,
    lease: Option<DropGuard>,
    deferred: Option<DeferredFetch>,
}

impl Fetch {
    async fn run_in_turn(self, guard: FlightGuard) {
        let slot = timeout(SLOT_WAIT, guard.wait_for_slot()).await;
        if let Ok(Some(_slot)) = slot {
            return Box::pin(self.run(guard)).await;
        }
        guard.unlist();
        guard.flight.progress.send_modify(|progress| progress.outcome = Some(Err(Error::too_many_downloads())));
    }

    async fn run(mut self, guard: FlightGuard) {
        let (context, flight) = (self.context.clone(), &guard.flight);
        let (repo, digest) = (&flight.source.repository, flight.digest);
        let outcome = tokio::select! {
            outcome = timeout(FLIGHT_TIMEOUT, self.fetch_and_keep()) => {
                outcome.unwrap_or_else(|_| Err(Error::unavailable("the download took more than 30 hours")))
            }
            outside = context.registry.residency().wait_until_outside(repo) => Err(Error::unavailable(outside)),
        };
        drop(self);
        let mut lingering = None;
        match &outcome {
            Ok(()) => limit_open_spools(&context, flight),
            Err(Error::NotFound) => {}
            // Its clients get downloads of their own, which are counted.
            Err(Error::NotKept { .. }) if !flight.progress.borrow().is_verified => {}
            Err(error @ Error::NotKept { .. }) => {
                increment(&flight.source.remote.stats.not_stored);
                tracing::info!(%repo, %digest, %error, "blob served without being cached");
                lingering = context.lingering.try_acquire().ok();
            }
            Err(error) => {
                increment(&flight.source.remote.stats.errors);
                tracing::warn!(code = "upstream_blob_failed", %repo, %digest, %error, "could not fetch blob");
            }
        }
        let lingering = lingering.filter(|_| flight.has_range_readers.load(Ordering::Relaxed));
        if lingering.is_none() {
            guard.unlist();
        }
        flight.progress.send_modify(|progress| progress.outcome = Some(outcome));
        if lingering.is_some() {
            tokio::time::sleep(LINGER).await;
        }
    }

    async fn fetch_and_keep(&mut self) -> Result<(), Error> {
        if self.context.store.has_source_spool(self.flight.source.repository.as_str(), self.spool_key()).await {
            self.spool = Some(self.open_spool().await?);
        }
        let supplier = self.fill().await?;
        let Some(spool) = self.spool.take() else { return Ok(()) };
        let (content, size) = (Content::Spool(spool.reader()), spool.length());
        if let Some(expected) = self.size.filter(|expected| *expected != size) {
            return Err(Error::Invalid { detail: format!("it has {size} bytes, but {expected} were announced") });
        }
        let spool = spool.verify().await?;
        self.publish_verified(content, size);
        self.keep(spool, supplier).await.map_err(|error| Error::NotKept { detail: error.to_string() })
    }

    fn publish_verified(&self, content: Content, size: u64) {
        self.flight.progress.send_modify(|progress| {
            (progress.content, progress.is_verified) = (Some((content, size)), true);
        });
    }

    fn offset(&self) -> u64 {
        self.spool.as_ref().map_or(0, Spool::length)
    }

    /// The bytes of one source and repository prove nothing about another.
    fn spool_key(&self) -> DownloadKey {
        DownloadKey { owner: self.flight.source.remote.changed.0, digest: self.flight.digest }
    }

    async fn open_spool(&mut self) -> Result<Spool, Error> {
        Ok(self.context.store.source_spool(self.flight.source.repository.as_str(), self.spool_key()).await?)
    }

    async fn fill(&mut self) -> Result<Supplier, Error> {
        for _ in 0..ATTEMPTS_MAX + self.via.len() + self.siblings.len() {
            let result = self.try_cluster().await;
            if !matches!(result, Ok(Some(_))) {
                self.flight.progress.send_modify(|progress| progress.is_following = false);
            }
            match result {
                Ok(Some(supplier)) => return Ok(supplier),
                Ok(None) => break,
                Err(Interruption::Failed(error)) => return Err(error),
                Err(Interruption::PeerLost(detail)) => {
                    tracing::debug!(digest = %self.flight.digest, detail, "blob transfer interrupted; will resume");
                }
            }
        }
        self.download().await.map(|()| Supplier::Source)
    }

    /// Gets the remaining bytes within the cluster. None if this node must download them.
    async fn try_cluster(&mut self) -> Result<Option<Supplier>, Interruption> {
        if self.read_stored().await? {
            return Ok(Some(Supplier::Cluster));
        }
        if let Some(node) = self.via.front().copied() {
            if let Some(sibling) = self.sibling_instead_of(node) {
                return self.follow_sibling(sibling).await.map(Some);
            }
            self.via.pop_front();
            let request =
                FollowRequest { should_start: true, ..peers::request(&self.flight.source, self.flight.digest) };
            return self.follow_remote(node, request).await.map(Some);
        }
        if self.lease.is_none() {
            match peers::acquire(&self.context, &self.flight, self.followed_lease).await {
                Lease::Granted(guard) => self.lease = Some(guard),
                Lease::Held(holder) => {
                    return match self.sibling_instead_of(NodeId(holder.node)) {
                        Some(sibling) => self.follow_sibling(sibling).await.map(Some),
                        None => self.follow_holder(holder).await,
                    };
                }
            }
        }
        // The previous holder may have recorded the blob just before it released the lease.
        catch_up(&self.context).await;
        Ok(self.read_stored().await?.then_some(Supplier::Cluster))
    }

    fn untried_replicas(&self) -> Result<Vec<ReplicaId>, state::view::Error> {
        let holders = self.context.reads.local_view()?.holders(&self.flight.digest)?;
        Ok(holders.iter().map(|holder| holder.replica).filter(|replica| !self.unreadable.contains(replica)).collect())
    }

    /// Returns false if the cluster has no replica for this repository.
    async fn read_stored(&mut self) -> Result<bool, Interruption> {
        let (digest, replicas) = (self.flight.digest, self.untried_replicas()?);
        if replicas.is_empty() || !stored::reuse(&self.context, &self.flight).await? {
            return Ok(false);
        }
        let Some(row) = self.context.reads.local_view()?.blob(&digest)? else { return Ok(false) };
        self.unreadable.extend(replicas);
        let (start, size) = (self.offset(), row.size);
        let opening = self.context.registry.blobs().read(digest, row.clone(), ByteRange { start, end: size });
        let body = timeout(stored_wait(&self.context), opening).await.map_err(lost)?.map_err(lost)?;
        if self.spool.is_some() {
            // Readers already have unverified bytes, so the rest must go through the same digest check.
            self.append(Some(size), body.map_err(lost).boxed()).await?;
        } else {
            self.publish_verified(Content::Stored(row), size);
        }
        Ok(true)
    }

    /// The next sibling that should get the bytes from `supplier` for this region.
    fn sibling_instead_of(&mut self, supplier: NodeId) -> Option<NodeId> {
        let is_shared = !self.siblings.is_empty()
            && !peers::is_in_own_region(&self.context, supplier)
            && self.flight.begin_to_follow_sibling();
        if is_shared { self.siblings.pop_front() } else { None }
    }

    async fn follow_sibling(&mut self, node: NodeId) -> Result<Supplier, Interruption> {
        let request = peers::request(&self.flight.source, self.flight.digest);
        self.follow_remote(node, FollowRequest { should_start: true, is_from_sibling: true, ..request }).await
    }

    /// None if this node must download the blob without a lease.
    async fn follow_holder(&mut self, holder: LeaseHolder) -> Result<Option<Supplier>, Interruption> {
        self.followed_lease = Some(holder.id);
        let (mut source, digest, node) = (self.flight.source.clone(), self.flight.digest, NodeId(holder.node));
        let is_same_repository = holder.repository == source.repository.as_str();
        if !is_same_repository {
            // The source decides which of its repositories contain the blob. After a failure, the GET gives the answer.
            if peers::head(&self.context, &source, digest).await.is_err() {
                return Ok(None);
            }
            source.repository = RepositoryName::parse(&holder.repository).map_err(lost)?;
        }
        let followed = if node == self.context.reads.identity().node {
            self.follow_local(&source).await
        } else {
            self.follow_remote(node, peers::request(&source, digest)).await
        };
        match followed {
            Err(Interruption::Failed(error @ Error::Storage { .. })) if self.spool.is_some() => Err(error.into()),
            // Another repository's failure, and its text, do not concern this one's clients.
            Err(Interruption::Failed(error)) if !is_same_repository => Err(lost(error)),
            other => other.map(Some),
        }
    }

    /// Follows this node's flight for another repository.
    async fn follow_local(&mut self, source: &Source) -> Result<Supplier, Interruption> {
        self.flight.progress.send_modify(|progress| progress.is_following = true);
        let other = self.context.flights.find(source, self.flight.digest);
        let other = other.filter(|other| other.admit_follower()).ok_or_else(|| lost("it has ended"))?;
        let (_, size) = other.content().await?;
        let body =
            reader::read(self.context.clone(), other.clone(), ByteRange { start: self.offset(), end: size }, false);
        self.append(Some(size), body.map_err(Interruption::Failed).boxed()).await?;
        Ok(Supplier::Local(other))
    }

    async fn follow_remote(&mut self, node: NodeId, request: FollowRequest) -> Result<Supplier, Interruption> {
        self.flight.progress.send_modify(|progress| progress.is_following = true);
        // A slow source must not delay the replication of a blob that was pushed.
        let digest = self.flight.digest;
        if self.context.reads.local_view()?.blob(&digest)?.is_none() {
            self.deferred = Some(if peers::is_in_own_region(&self.context, node) {
                self.context.registry.replication().defer_fetch_in_region(digest)
            } else {
                self.context.registry.ingest().defer_fetch(digest)
            });
        }
        let offset = self.offset();
        let (mut remote, size) = RemoteFlight::open(&self.context, node, FollowRequest { offset, ..request }).await?;
        self.append(Some(size), remote.body(size.saturating_sub(offset))).await?;
        Ok(Supplier::Remote(Box::new(remote)))
    }

    async fn download(&mut self) -> Result<(), Error> {
        let (flight, offset) = (self.flight.clone(), self.offset());
        let (client, name) = (context::client(&flight.source)?, &flight.source.remote_name);
        let blob = match client.get_blob_unverified(name, &flight.digest, self.size, offset).await {
            Err(error) if flight.source.is_absent(&error) => return Err(Error::NotFound),
            other => other?,
        };
        let counted = blob.body.inspect_ok(|bytes| {
            flight.source.remote.stats.blob_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        });
        self.append(blob.size, counted.map_err(Error::from).boxed()).await
    }

    async fn append<E: From<Error>>(
        &mut self,
        size: Option<u64>,
        body: BoxStream<'_, Result<Bytes, E>>,
    ) -> Result<(), E> {
        let mut spool = match self.spool.take() {
            Some(spool) => spool,
            None => self.open_spool().await?,
        };
        if self.size.is_none() {
            if let Err(error) = self.reserve_quota(size.unwrap_or(0)) {
                spool.discard();
                return Err(error.into());
            }
            spool.admit(size.unwrap_or(0)).await.map_err(Error::from)?;
            self.size = size;
            let content = size.map(|size| (Content::Spool(spool.reader()), size));
            self.flight.progress.send_modify(|progress| progress.content = content);
        }
        let spool = self.spool.insert(spool);
        spool.append(body, self.size.unwrap_or(UNSIZED_BYTES_MAX)).await.map_err(Error::from)?
    }

    /// Fails if a quota keeps the blob off the disk.
    fn reserve_quota(&self, size: u64) -> Result<(), Error> {
        let (source, view) = (&self.flight.source, self.context.reads.local_view()?);
        // Without a spool, each node needs its own route to the source. A blob in the repository already counts for its
        // quota.
        if size <= UNRESERVED_BYTES_MAX
            || source.via().is_some()
            || view.contains_blob(&source.repository, &self.flight.digest)?
        {
            return Ok(());
        }
        let quotas = view.quotas_of(&source.repository)?.into_iter();
        let quotas = Vec::from_iter(quotas.filter_map(|(prefix, row)| Some((prefix, row.allowed.bytes?))));
        self.context.flights.reserve(&self.flight, size, &quotas)
    }

    /// Records the blob, unless its supplier has done so.
    async fn keep(&mut self, spool: VerifiedSpool, supplier: Supplier) -> Result<(), ingest::Error> {
        let (context, flight) = (self.context.clone(), self.flight.clone());
        let (source, digest, ingester) = (&flight.source, flight.digest, context.registry.ingest());
        let is_from_peer = matches!(supplier, Supplier::Remote(_));
        match supplier {
            Supplier::Source => return ingester.record_blob(source.origin(), &source.repository, spool).await,
            Supplier::Cluster => return Ok(()),
            Supplier::Local(other) => drop(other.recorded().await),
            Supplier::Remote(remote) => remote.wait_for_end().await,
        }
        catch_up(&context).await;
        let is_recorded = !self.untried_replicas()?.is_empty()
            && (ingester.blob_size(&source.repository, &digest)?.is_some()
                || ingester.add_blob_entry(source.origin(), None, &source.repository, digest).await?);
        if !is_recorded {
            return ingester.record_blob(source.origin(), &source.repository, spool).await;
        }
        let is_wanted = context.reads.local_view()?.is_wanted(context.reads.identity().member, &digest)?;
        let replication = context.registry.replication();
        // Outside the placement, the next pull at any member would bring the blob into the region again.
        let should_cache =
            is_from_peer && !is_wanted && replication.has_siblings() && replication.readable_replica(digest).is_none();
        if !is_wanted && !should_cache {
            return Ok(());
        }
        if let Err(error) = spool.keep_for_transfer().await {
            tracing::debug!(%digest, %error, "could not keep a followed blob; replication will fetch it");
        } else if should_cache {
            move_to_pull_cache(&context, digest).await;
        }
        Ok(())
    }
}

/// Reads one byte. That starts a fetch, which verifies the staged blob and moves it to the pull cache.
async fn move_to_pull_cache(context: &Context, digest: Digest) {
    let row = context.reads.local_view().and_then(|view| view.blob(&digest));
    let Ok(Some(row)) = row else { return };
    let range = ByteRange { start: 0, end: row.size.min(1) };
    drop(timeout(STORED_WAIT, context.registry.blobs().read(digest, row, range)).await);
}

/// Moves the readers of a recorded blob to its replica, unless their descriptor budget covers a whole spool.
fn limit_open_spools(context: &Context, flight: &Flight) {
    let content = flight.progress.borrow().content.clone();
    let Some((Content::Spool(spool), size)) = content else { return };
    if (spool.is_released(0) || !spool.reserve_descriptor())
        && let Ok(Some(row)) = context.reads.local_view().and_then(|view| view.blob(&flight.digest))
    {
        flight.progress.send_modify(|progress| progress.content = Some((Content::Stored(row), size)));
    }
}

/// Applies all acknowledged writes. Stale state costs at most a download, so a failure is ignored.
pub(super) async fn catch_up(context: &Context) {
    if context.reads.quorum().has_quorum {
        drop(timeout(Duration::from_secs(2), context.reads.view(ReadConsistency::Linearizable, None)).await);
    }
}

//! The crate's public API, which also starts all background workers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::{ByteStream, DiskSpace, ReadError, ReplicaDescriptor, StagedCopy, TenantId};
use boxed::boxed;
use domain::{ByteRange, Digest, MemberId, NodeId};
use parking_lot::Mutex;
use proto::blobs::ProgressReply;
use runtime::clock::{self, Instant};
use runtime::histogram::HistogramSnapshot;
use runtime::{OpaqueArc, Tasks};
use state::rows;
use tokio::sync::Notify;
use tracing::warn;

pub use crate::backlog_stats::Backlog;
use crate::backlog_stats::{self, BacklogStats};
pub use crate::bucket_parts::FormerParts;
use crate::bucket_parts::PartTracker;
use crate::context::Context;
use crate::context::cluster::{Cluster, blocking};
use crate::context::stand_ins::Outlook;
pub use crate::deletion_guard::DeletionGuard;
use crate::durability::DurabilityWaiter;
pub use crate::durability::ResponseDeadline;
pub use crate::eager::{EagerUpload, EagerUploads, RunningPush, UploadRequest};
pub use crate::fetch::deferred::DeferredFetch;
use crate::fetch::fetcher::Fetcher;
use crate::fetch::{backlog, backups, progress};
use crate::gc::collector;
pub use crate::gc::collector::GcSchedule;
use crate::handoff::StandInKeeper;
pub use crate::health::ReplicaHealth;
use crate::metadata::Metadata;
pub use crate::model::backup::{BackupBlob, BackupSource, RestoreProgress};
use crate::model::config::Config;
pub use crate::model::error::FetchError;
pub use crate::model::findings::{
    CheckOptions, FileCount, KeptFiles, PeerComparison, ReconcileReport, ReplicaCondition, ScrubProgress,
};
pub use crate::model::handoff::Obstacle;
pub use crate::model::metadata::{DurabilityRequirement, DurabilityStatus};
pub use crate::model::time_budget::TimeBudget;
use crate::peers::disks::Disks;
use crate::peers::{Peers, network};
use crate::reconcile::Reconciler;
use crate::reconcile::anti_entropy::{AntiEntropy, PeerComparisons};
use crate::reconcile::scrub::Scrubber;
use crate::report::{Reporter, in_doubt};
pub use crate::residency::ResidencyReport;
use crate::residency::Sweeper;
use crate::serve::{ServeState, background, presign, reader, server};
pub use crate::staged_copies::CopyOwner;
use crate::watermark::WatermarkMonitor;
use crate::{backfill, deletion_guard, reconcile, restore, staged_copies};

/// Transfer statistics for one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PeerThroughput {
    /// Bytes received from the peer since process start.
    pub bytes: u64,
    pub link: link::LinkStatus,
}

/// Replication statistics for status output and metrics. Counters are since process start.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// Currently running fetches.
    pub fetches: u64,
    /// What other nodes have sent by any route.
    pub fetched_bytes: u64,
    /// The verified bytes of fetches and reads. What arrives during its upload needs neither.
    pub requested_bytes: u64,
    pub fetched_blobs: u64,
    /// Reads served from the pull cache.
    pub cache_hits: u64,
    /// Reads redirected to a presigned bucket URL.
    pub redirected: u64,
    /// Failed fetches.
    pub failures: u64,
    /// Replicas found corrupt or missing.
    pub corrupt: u64,
    /// Recent throughput in bytes per second.
    pub rate: f64,
    pub sources: Vec<(NodeId, PeerThroughput)>,
    /// So many replicas are corrupt or missing that the disk is probably failing or unmounted. No more are marked lost
    /// until the operator confirms.
    pub confirm_loss: bool,
    /// Workers that were restarted after a panic.
    pub restarts: u64,
    /// Up to 10,000 blobs whose only replica is local and corrupt. Their intact chunks are still served.
    pub suspects: Vec<Digest>,
}

/// The crate's components, wired to one replicated state and one blob store.
pub(crate) struct Services {
    pub(crate) context: Context,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) serve_state: Arc<ServeState>,
    pub(crate) durability: Arc<DurabilityWaiter>,
    pub(crate) eager: EagerUploads,
    /// Triggers a comparison of the disk with the metadata and with other members.
    reconcile_trigger: Arc<Notify>,
    reconcile_report: Arc<Mutex<ReconcileReport>>,
    comparisons: Arc<PeerComparisons>,
    pub(crate) scrubber: Arc<Scrubber>,
    gc_schedule: Arc<GcSchedule>,
    residency_report: Arc<Mutex<ResidencyReport>>,
    backlog_stats: Arc<BacklogStats>,
    former_parts: Arc<Mutex<FormerParts>>,
    disks: Arc<Disks>,
}

impl Services {
    /// Starts only the reporter, the durability waits and the announcements.
    pub(crate) fn new(config: Config, cluster: Arc<dyn Cluster>, blobs: blobs::Handle, tasks: Tasks) -> Self {
        let context = Context::new(config, cluster, blobs, tasks);
        let reporter = Reporter::start(&context);
        let peers = Peers::new(context.clone());
        let health = ReplicaHealth::new(context.clone(), reporter.clone());
        let fetcher = Fetcher::new(context.clone(), peers.clone(), health.clone(), reporter.clone());
        let scrubber = Scrubber::new(context.clone(), health.clone());
        let serve_state = ServeState::new(context.clone(), health.clone(), fetcher.clone(), scrubber.progress.clone());
        let durability = DurabilityWaiter::new(fetcher.clone());
        supervise(&context.tasks, "relay chain", context.clone(), Context::announce_chain);
        supervise(&context.tasks, "durability", durability.clone(), DurabilityWaiter::run);
        Services {
            scrubber,
            eager: EagerUploads::new(context.clone()),
            disks: Disks::new(context.clone()),
            context,
            reporter,
            peers,
            health,
            fetcher,
            serve_state,
            durability,
            reconcile_trigger: Arc::default(),
            reconcile_report: Arc::default(),
            comparisons: Arc::default(),
            gc_schedule: Arc::default(),
            residency_report: Arc::default(),
            backlog_stats: Arc::default(),
            former_parts: Arc::default(),
        }
    }
}

/// Starts a worker, and restarts it with a fresh clone of `inputs` after a panic.
fn supervise<I, W>(tasks: &Tasks, name: &'static str, inputs: I, run: fn(I) -> W)
where
    I: Clone + Send + 'static,
    W: Future<Output = ()> + Send + 'static,
{
    tasks.supervise(name, move || run(inputs.clone()));
}

fn start_deletion_guard(services: &Services, metadata: &Metadata) -> Arc<DeletionGuard> {
    let Services { context, reporter, health, reconcile_trigger, former_parts, .. } = services;
    let tasks = &context.tasks;
    let watermark = Arc::new(WatermarkMonitor::new(metadata.clone(), context.blobs.clone(), reconcile_trigger.clone()));
    supervise(tasks, "watermark", (watermark.clone(), tasks.token()), |(monitor, stop)| monitor.run(stop));
    let guard =
        Arc::new(DeletionGuard::new(context.clone(), metadata.clone(), health.clone(), reporter.clone(), watermark));
    let parts = former_parts.clone();
    let tracker = PartTracker { context: context.clone(), metadata: metadata.clone(), guard: guard.clone(), parts };
    supervise(tasks, "bucket parts", tracker, PartTracker::run);
    guard
}

/// Makes the node outdated if newer metadata, or a copy of the node, uses its store. Call this before anything acts on
/// the metadata. A store that cannot be read is checked once it returns.
#[boxed]
pub async fn check_store_at_startup(metadata: Metadata, blobs: blobs::Handle) {
    if blobs.bucket_read_error().is_none()
        && let Err(error) = WatermarkMonitor::new(metadata, blobs, Arc::default()).check_at_startup().await
    {
        tracing::info!(%error, "blob store has not confirmed this node's metadata; deletions wait");
    }
}

/// A handle to replication. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    services: OpaqueArc<Services>,
    deletion_guard: OpaqueArc<DeletionGuard>,
}

impl Handle {
    /// Starts the workers for fetching, reporting, backfill, garbage collection, anti-entropy and scrubbing.
    pub fn start(config: Config, metadata: Metadata, blobs: blobs::Handle, tasks: Tasks) -> Handle {
        let services = Arc::new(Services::new(config, Arc::new(metadata.clone()), blobs, tasks));
        let Services { context, reporter, health, backlog_stats, .. } = services.as_ref();
        let tasks = &context.tasks;
        let report = services.residency_report.clone();
        let sweeper =
            Sweeper { context: context.clone(), health: health.clone(), reads: metadata.reads.clone(), report };
        supervise(tasks, "residency", sweeper, Sweeper::run);
        supervise(tasks, "staged copies", context.clone(), staged_copies::run);
        let deletion_guard = start_deletion_guard(&services, &metadata);
        supervise(
            tasks,
            "backlog",
            (services.fetcher.clone(), deletion_guard.clone()),
            |(fetcher, deletion_guard)| async move {
                // Do not fetch what the store already has.
                if fetcher.context.tasks.token().run_until_cancelled(deletion_guard.adopted.cancelled()).await.is_some()
                {
                    backlog::run(fetcher).await;
                }
            },
        );
        let inputs = (metadata.clone(), backlog_stats.clone(), tasks.clone());
        supervise(tasks, "backfill", inputs, |(metadata, stats, tasks)| backfill::run(metadata, stats, tasks));
        let fetcher = services.fetcher.clone();
        let keeper = StandInKeeper { fetcher, metadata: metadata.clone(), backlogs: backlog_stats.clone() };
        supervise(tasks, "stand-ins", keeper, StandInKeeper::run);
        supervise(tasks, "condemned", deletion_guard.clone(), deletion_guard::workers::run);
        supervise(tasks, "decommission", deletion_guard.clone(), deletion_guard::decommission::run);
        let inputs = (context.clone(), metadata.clone(), services.gc_schedule.clone());
        supervise(tasks, "collector", inputs, |(context, meta, schedule)| collector::run(context, meta, schedule));
        let inputs = (context.clone(), metadata.clone());
        supervise(tasks, "trash", inputs, |(context, metadata)| crate::gc::trash::run(context, metadata));
        let inputs = (context.clone(), metadata.clone());
        supervise(tasks, "eviction", inputs, |(context, metadata)| crate::gc::eviction::run(context, metadata));
        let inputs = (context.clone(), backlog_stats.clone());
        supervise(tasks, "backlog stats", inputs, |(context, stats)| backlog_stats::run(context, stats));
        let inputs = (context.clone(), reporter.in_doubt_pins.clone());
        supervise(tasks, "in-doubt pins", inputs, |(context, pins)| in_doubt::run(context, pins));
        let (context, health, report) = (context.clone(), health.clone(), services.reconcile_report.clone());
        let comparer =
            AntiEntropy { context: context.clone(), health: health.clone(), comparisons: services.comparisons.clone() };
        let reconciler = Reconciler {
            deletion_guard: deletion_guard.clone(),
            sweeping: Arc::default(),
            context,
            health,
            metadata,
            report,
            trigger: services.reconcile_trigger.clone(),
        };
        supervise(tasks, "inventory", (reconciler, comparer.clone()), |(local, remote)| local.run(remote));
        supervise(tasks, "anti-entropy", comparer, reconcile::anti_entropy::run);
        supervise(tasks, "scrub", services.scrubber.clone(), Scrubber::run);
        Handle { services: services.into(), deletion_guard: deletion_guard.into() }
    }

    /// Reads the blobs that no member holds from a backup, and copies them all in the background. With `is_expected`,
    /// the status shows the restore before those blobs are counted.
    pub fn restore_from(&self, source: Arc<dyn BackupSource>, is_expected: bool) {
        let context = &self.services.context;
        *context.restore.progress.lock() =
            is_expected.then(|| RestoreProgress { source: source.name(), ..RestoreProgress::default() });
        *context.restore.source.lock() = Some(source);
        supervise(&context.tasks, "restore", self.clone(), |handle| async move {
            let token = handle.services.context.tasks.token();
            token.run_until_cancelled(handle.restore_all()).await;
        });
    }

    async fn restore_all(&self) {
        let metadata = &self.deletion_guard.metadata;
        // Until then, the state lists the stores of the lost nodes, and not the replicas that this store already has.
        metadata.writes.wait_for_claim().await;
        self.deletion_guard.adopted.cancelled().await;
        while metadata.reads.is_recovering().unwrap_or(true) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        restore::run(&self.services.fetcher).await;
    }

    /// `None` unless this node is copying blobs from a backup.
    pub fn restore_progress(&self) -> Option<RestoreProgress> {
        self.services.context.restore.progress.lock().clone()
    }

    /// Succeeds if a member holds the blob, or a node can read it from a backup. `NoHolder` means that it is lost.
    #[boxed]
    pub async fn find_source(&self, digest: Digest) -> Result<(), FetchError> {
        backups::find_source(&self.services.fetcher, digest).await
    }

    /// Fetches blobs that only a backup has. True once all have a replica. The caller sets the deadline.
    #[boxed]
    pub async fn restore_blobs(&self, digests: &[Digest]) -> bool {
        restore::restore_for_client(&self.services.fetcher, digests).await
    }

    /// Registers the blob gRPC service for the node's peer listener.
    pub fn add_services(&self, routes: &mut tonic::service::RoutesBuilder) {
        server::add_services(self.services.serve_state.clone(), routes);
    }

    pub fn links(&self) -> &link::Links {
        &self.services.context.links
    }

    /// Streams a verified range from the local replica, or by fetch-through from the best holder. If the local replica
    /// is corrupt at any offset, the stream continues from another member and the replica is repaired. The stream fails
    /// only if no member has the remaining bytes.
    #[boxed]
    pub async fn read(
        &self,
        digest: Digest,
        blob: rows::Blob,
        range: ByteRange,
    ) -> Result<ByteStream<FetchError>, FetchError> {
        reader::read(&self.services.serve_state, digest, blob, range).await
    }

    /// Like [`Handle::read`], for an export or a mirror. Leaves no copy in a region outside the blob's placement, and
    /// fails there under strict residency.
    #[boxed]
    pub async fn read_for_job(
        &self,
        digest: Digest,
        blob: rows::Blob,
        range: ByteRange,
    ) -> Result<ByteStream<FetchError>, FetchError> {
        reader::read_for_job(&self.services.serve_state, digest, blob, range).await
    }

    /// Reads a few whole chunks for a backup, from the local replica or else from the nearest holder, at background
    /// priority. Fails if strict residency keeps the blob out of this region.
    #[boxed]
    pub async fn read_in_background(
        &self,
        digest: Digest,
        blob: rows::Blob,
        range: ByteRange,
    ) -> Result<bytes::Bytes, FetchError> {
        background::read(&self.services.serve_state, digest, blob, range).await
    }

    /// True unless strict residency is known to permit the blob in this region.
    #[boxed]
    pub async fn is_barred(&self, digest: Digest) -> bool {
        self.services.context.check_permitted(digest).await.is_err()
    }

    /// What this node has of the uploads on other nodes. Asks them who has each session.
    #[boxed]
    pub async fn staged_copies(&self) -> Result<Vec<(StagedCopy, CopyOwner)>, ReadError> {
        staged_copies::list(&self.services.context).await
    }

    /// Ends the streams and fetches that no client waits for, if a local upload needs their space for its next `bytes`.
    #[boxed]
    pub async fn free_space_for(&self, bytes: u64) {
        let fetcher = &self.services.fetcher;
        fetcher.replicas.free_space_for(&self.services.context.blobs, &fetcher.inflight, bytes).await;
    }

    /// The last known space on each disk that holds replicas, including this node's. Asks the peers again in the
    /// background, at most once a second.
    pub fn disks(&self) -> Vec<(NodeId, DiskSpace)> {
        self.services.disks.last_known()
    }

    /// Brings [`Handle::disks`] up to date. Waits at most a second.
    #[boxed]
    pub async fn refresh_disks(&self) {
        self.services.disks.refresh().await;
    }

    /// A wanted blob, with its size, that does not fit on this node's disk.
    pub fn unfit_blob(&self) -> Option<(Digest, u64)> {
        self.services.fetcher.unfit_blob()
    }

    pub fn residency_report(&self) -> ResidencyReport {
        self.services.residency_report.lock().clone()
    }

    /// How many of `digests` are in the pull cache of a node, possibly this one. `None` if it does not say.
    #[boxed]
    pub async fn count_cached(&self, node: NodeId, digests: &[Digest]) -> Option<u64> {
        let context = &self.services.context;
        if node == context.cluster.node() {
            return context.count_cached(digests).await.ok();
        }
        network::count_cached(context, node, digests).await.ok()
    }

    /// How much of `digests` has arrived at a node, possibly this one. `None` if it does not say within a second.
    #[boxed]
    pub async fn transfer_progress(&self, node: NodeId, digests: &[Digest]) -> Option<ProgressReply> {
        progress::query(&self.services.fetcher, node, digests).await
    }

    /// The replica that this node can read without a peer.
    pub fn readable_replica(&self, digest: Digest) -> Option<ReplicaDescriptor> {
        self.services.health.blob_info(&digest).ok()?.0.readable_replica(digest)
    }

    /// A presigned URL for the blob in this region's bucket, if its replica was scrubbed recently.
    #[boxed]
    pub async fn presigned_url(&self, digest: Digest) -> Option<String> {
        presign::url(&self.services.serve_state, digest).await
    }

    /// Waits until the blobs are durable, replication stalls, or `respond_by` passes. After `respond_by`, the blobs
    /// keep their priority until `deadline`.
    ///
    /// A replica counts once its report is in this node's log, because a command that is proposed next is applied after
    /// that report. Only the outcome of that command proves durability.
    #[boxed]
    pub async fn await_durable(
        &self,
        tenant: TenantId,
        digests: &[Digest],
        requirement: DurabilityRequirement,
        respond_by: impl Into<ResponseDeadline> + Send + 'static,
        deadline: Instant,
    ) -> DurabilityStatus {
        let respond_by = respond_by.into();
        self.services.durability.wait_until(tenant, digests, requirement, respond_by, deadline).await
    }

    /// Keeps the backlog from fetching a blob that is already arriving.
    pub fn defer_fetch(&self, digest: Digest) -> DeferredFetch {
        self.services.fetcher.defer(&self.services.fetcher.deferred, digest)
    }

    /// Like [`Handle::defer_fetch`], for a blob that arrives from a sibling.
    pub fn defer_fetch_in_region(&self, digest: Digest) -> DeferredFetch {
        self.services.fetcher.defer(&self.services.fetcher.deferred_in_region, digest)
    }

    pub fn has_siblings(&self) -> bool {
        self.services.context.has_siblings()
    }

    /// How much longer a read may wait, so that the blob enters the region only once. Zero without siblings.
    pub fn sibling_wait(&self) -> Duration {
        self.services.fetcher.sibling_wait()
    }

    /// The reachable siblings that should get a blob from another region before this node does, the first one first.
    /// They all precede this node in a fixed order, so members that wait for them cannot form a cycle.
    pub fn siblings_ahead(&self, digest: &Digest) -> Vec<NodeId> {
        self.services.peers.siblings_ahead(digest)
    }

    /// Replication of uploads that are still running.
    pub fn eager_uploads(&self) -> EagerUploads {
        self.services.eager.clone()
    }

    /// Makes other members' fetches of this blob part of the current trace, if there is one.
    pub fn trace_replication(&self, digest: Digest) {
        if let Some(span) = runtime::trace::current() {
            self.services.context.traces.insert(digest, span);
        }
    }

    /// Reconciles this node's disk with the metadata in the background. With `confirm_loss`, any number of replicas
    /// found corrupt or missing within the next hour are marked lost and refetched.
    pub fn request_reconcile(&self, confirm_loss: bool) {
        if confirm_loss {
            warn!(code = "blob_loss_confirmed", "operator confirmed loss of missing and corrupt replicas");
            self.services.health.confirm_loss();
        }
        self.services.reconcile_trigger.notify_one();
    }

    /// The result of the latest reconciliation. A requested run has finished once `completed_runs` increases.
    pub fn reconcile_report(&self) -> ReconcileReport {
        let others = self.services.comparisons.lock();
        let with_age = |(node, (comparison, at)): (&NodeId, &(PeerComparison, Instant))| {
            (*node, PeerComparison { age_ms: clock::elapsed_ms(*at), ..comparison.clone() })
        };
        let peers = others.iter().map(with_age).collect();
        ReconcileReport { peers, ..self.services.reconcile_report.lock().clone() }
    }

    /// Decides whether a file may be deleted, or a member may leave.
    pub fn deletion_guard(&self) -> &DeletionGuard {
        &self.deletion_guard
    }

    pub fn health(&self) -> &Arc<ReplicaHealth> {
        &self.services.health
    }

    /// Lets this node delete the files that it found after a restore, recovery or join. Returns what it had kept.
    #[boxed]
    pub async fn confirm_restore(&self, dry_run: bool) -> Result<KeptFiles, String> {
        self.deletion_guard.confirm_restore(dry_run).await.map_err(|error| error.to_string())
    }

    /// True if the node is not outdated, and its store has just confirmed that.
    #[boxed]
    pub async fn is_confirmed_by_store(&self) -> bool {
        self.deletion_guard.watermark.check().await.is_ok()
    }

    /// Why the store's watermark has not been updated for some time, although the store works otherwise.
    pub fn watermark_failure(&self) -> Option<String> {
        self.deletion_guard.watermark.failure()
    }

    pub fn former_parts(&self) -> FormerParts {
        self.services.former_parts.lock().clone()
    }

    /// The members that cannot take a blob of `size` bytes in time, as far as this node knows.
    pub fn obstacles(&self, view: &state::View, size: u64) -> Result<BTreeMap<MemberId, Obstacle>, state::view::Error> {
        Ok(Outlook::read(&self.deletion_guard.metadata, view)?.obstacles(size).0)
    }

    /// Why the blobs have too few replicas, as in "virginia is down, oslo is full". Empty if no cause is known.
    #[boxed]
    pub async fn explain_shortfall(&self, digests: Vec<Digest>, requirement: DurabilityRequirement) -> String {
        let metadata = self.deletion_guard.metadata.clone();
        let explain = move || Outlook::read(&metadata, &metadata.reads.local_view()?)?.explain(&digests, &requirement);
        blocking(explain).await.unwrap_or_default()
    }

    pub fn gc_schedule(&self) -> &GcSchedule {
        &self.services.gc_schedule
    }

    /// Starts a full scrub immediately, without a bandwidth limit.
    pub fn request_scrub(&self) {
        self.services.scrubber.trigger.notify_one();
    }

    pub fn scrub_progress(&self) -> ScrubProgress {
        self.services.scrubber.progress.lock().clone()
    }

    /// True if every replica of a blob is known to be corrupt or missing, so that only a new push can restore it.
    #[boxed]
    pub async fn is_last_replica_corrupt(&self, digest: Digest) -> bool {
        self.services.health.damaged_holders(digest).await.is_some()
    }

    /// Sets the total bandwidth for background fetches from other regions, in bytes per second. `None` means unlimited.
    pub fn set_bandwidth(&self, rate: Option<u64>) {
        self.services.fetcher.rate_limiter.set_rate(rate);
        self.links().announce_bandwidth_limit(rate);
    }

    /// A member's backlog statistics from the latest scan. The longer the backlog, the older the result can be.
    pub fn backlog(&self, member: MemberId) -> Backlog {
        self.services.backlog_stats.lock().get(&member).cloned().unwrap_or_default()
    }

    /// The durations of fetches that stored a replica.
    pub fn fetch_durations(&self) -> HistogramSnapshot {
        self.services.fetcher.counters.durations.snapshot()
    }

    /// Replication lag: how long blobs were wanted before this member stored them.
    pub fn lag(&self) -> HistogramSnapshot {
        self.services.fetcher.lag.snapshot()
    }

    pub fn progress(&self) -> Progress {
        let Services { context, peers, health, fetcher, .. } = &*self.services;
        let counters = &fetcher.counters;
        let others: Vec<NodeId> = context.cluster.peers().unwrap_or_default().iter().map(|peer| peer.node).collect();
        peers.refresh(&others);
        let received = context.links.received_bytes();
        let link = |node| PeerThroughput {
            bytes: received.get(&node).copied().unwrap_or(0),
            link: context.links.status(node),
        };
        // This node is its own source while it reads a backup.
        let sources = peers.sources().into_keys().filter(|node| *node != context.cluster.node());
        Progress {
            fetches: counters.running.load(Ordering::Relaxed),
            fetched_bytes: received.values().sum(),
            requested_bytes: peers.fetched_bytes(),
            fetched_blobs: counters.fetched_blobs.load(Ordering::Relaxed),
            cache_hits: counters.cache_hits.load(Ordering::Relaxed),
            redirected: counters.redirected.load(Ordering::Relaxed),
            failures: counters.failures.load(Ordering::Relaxed),
            corrupt: health.corrupt_count(),
            rate: f64::from_bits(counters.rate_bits.load(Ordering::Relaxed)),
            sources: sources.map(|node| (node, link(node))).collect(),
            confirm_loss: health.needs_confirmation(),
            restarts: context.tasks.restarts(),
            suspects: context.blobs.suspects().into_iter().map(|(digest, _)| digest).collect(),
        }
    }
}

//! The crate's public API, which leads to the operations on blobs, uploads, manifests and listings.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::{ReadConsistency, WatchTopic};
use credentials::Signer;
use domain::{Digest, NodeId, RegionName, RepositoryName};
use runtime::histogram::HistogramSnapshot;
use runtime::{OpaqueArc, Tasks};
use state::access::AccessControl;
use state::scope::ReadTarget;
use state::view::Extent;

use crate::blob::Blobs;
use crate::fault::ReadFault;
use crate::gate::GateChecks;
use crate::ingest::Ingester;
use crate::logins::{FailedLogins, RobotLogins};
use crate::manifest::Manifests;
use crate::overtime::PushTracker;
use crate::pull_counts::{PullCounter, PullKind};
use crate::pulls::PullTracker;
use crate::read::{MetadataClient, Revisions};
use crate::repair::Repairs;
use crate::residency::Residency;
use crate::upload::Uploads;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// How long a manifest's blobs keep replication priority while they are not yet durable.
    pub durability_wait_max: Duration,
    /// Longest time from a request's last byte to its response.
    pub response_max: Duration,
    /// Lets some pushes wait beyond `response_max`. See [`crate::overtime`].
    pub allows_overtime: bool,
    /// Timeout for the first response from the node that owns an upload session.
    pub owner_wait_max: Duration,
    /// Without quorum, serve a manifest HEAD from local state with a stale warning instead of failing it.
    pub serve_stale_head: bool,
    /// How often pull counts are reported. `None` turns counting off.
    pub pull_count_interval: Option<Duration>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            durability_wait_max: Duration::from_mins(15),
            response_max: Duration::from_secs(19),
            allows_overtime: true,
            owner_wait_max: Duration::from_secs(2),
            serve_stale_head: true,
            pull_count_interval: Some(Duration::from_mins(1)),
        }
    }
}

/// A handle to the registry. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    inner: OpaqueArc<Inner>,
}

struct Inner {
    metadata: MetadataClient,
    replication: replication::Handle,
    blobs: Blobs,
    repairs: Repairs,
    manifests: Arc<Manifests>,
    ingester: Ingester,
    uploads: Uploads,
    pushes: Arc<PushTracker>,
    logins: FailedLogins,
    robot_logins: RobotLogins,
}

impl Handle {
    /// Starts the background workers on `tasks`. `requests` owns the client requests; cancelling it ends their waits
    /// for a quorum.
    ///
    /// `metadata` must have the `response_max` of `config`.
    pub fn start(
        config: Config,
        metadata: MetadataClient,
        blobs: blobs::Handle,
        replication: replication::Handle,
        gates: Arc<dyn GateChecks>,
        tasks: Tasks,
        requests: Tasks,
    ) -> Self {
        let Config {
            durability_wait_max,
            response_max: _,
            allows_overtime,
            owner_wait_max,
            serve_stale_head,
            pull_count_interval,
        } = config;
        let pushes = PushTracker::new(metadata.wait_max(), allows_overtime.then_some(durability_wait_max));
        let logins = FailedLogins::default();
        tasks.supervise("failed logins", {
            let (logins, metadata, tasks) = (logins.clone(), metadata.clone(), tasks.clone());
            move || logins.clone().run(metadata.clone(), tasks.clone())
        });
        let robot_logins = RobotLogins::start(&metadata, &tasks);
        let pulls = PullTracker::new(PullCounter::start(metadata.clone(), pull_count_interval, &tasks));
        tasks.supervise("pulls", {
            let (pulls, metadata, tasks) = (pulls.clone(), metadata.clone(), tasks.clone());
            move || pulls.clone().run(metadata.clone(), tasks.clone())
        });
        let uploads = Uploads::start(
            metadata.clone(),
            blobs.clone(),
            replication.clone(),
            tasks.clone(),
            requests,
            owner_wait_max,
        );
        let manifests =
            Manifests::new(metadata.clone(), replication.clone(), durability_wait_max, serve_stale_head, pulls, gates);
        let manifests = Arc::new(manifests);
        let ingester = Ingester {
            metadata: metadata.clone(),
            store: blobs.clone(),
            replication: replication.clone(),
            manifests: manifests.clone(),
            pins: uploads.pins(),
            tasks,
        };
        let blobs = Blobs::new(metadata.clone(), blobs, replication.clone());
        Handle {
            inner: OpaqueArc::new(Inner {
                repairs: Repairs::new(metadata.clone(), replication.clone()),
                metadata,
                replication,
                blobs,
                manifests,
                ingester,
                uploads,
                pushes,
                logins,
                robot_logins,
            }),
        }
    }

    /// Registers the gRPC service that receives forwarded requests for this node's upload sessions.
    pub fn add_services(&self, routes: &mut tonic::service::RoutesBuilder) {
        self.inner.uploads.add_services(routes);
    }

    pub fn blobs(&self) -> &Blobs {
        &self.inner.blobs
    }

    pub fn repairs(&self) -> &Repairs {
        &self.inner.repairs
    }

    pub fn uploads(&self) -> &Uploads {
        &self.inner.uploads
    }

    pub fn pushes(&self) -> &Arc<PushTracker> {
        &self.inner.pushes
    }

    pub fn manifests(&self) -> &Manifests {
        &self.inner.manifests
    }

    pub fn gates(&self) -> &dyn GateChecks {
        &*self.inner.manifests.gates
    }

    /// Listings, tag history and permission changes.
    pub fn metadata(&self) -> &MetadataClient {
        &self.inner.metadata
    }

    /// Writes on behalf of an upstream or an import job.
    pub fn ingest(&self) -> &Ingester {
        &self.inner.ingester
    }

    pub fn replication(&self) -> &replication::Handle {
        &self.inner.replication
    }

    pub fn residency(&self) -> &Residency {
        &self.inner.metadata.residency
    }

    pub fn node(&self) -> NodeId {
        self.inner.metadata.reads.identity().node
    }

    /// Longest time from a request's last byte to its response.
    pub fn response_max(&self) -> Duration {
        self.inner.metadata.response_max
    }

    /// Reads no row and allocates nothing. A merge changes the region, so do not keep the name.
    pub fn region(&self) -> RegionName {
        self.inner.metadata.reads.region_name()
    }

    /// True if this node's member is alone in its region and has its name, so that messages call it the region.
    pub fn is_plain_region(&self) -> bool {
        self.inner.metadata.reads.own_member().is_plain
    }

    /// Accounts and permissions from local state, which may be stale.
    pub fn access(&self) -> Result<Arc<AccessControl>, ReadFault> {
        Ok(self.inner.metadata.security.access()?)
    }

    /// Waits until the local state includes this node's own membership. Returns `false` on timeout. A joining node
    /// first replays old state, whose permissions may be outdated.
    #[boxed]
    pub async fn wait_until_caught_up(&self, limit: Duration) -> bool {
        let metadata = &self.inner.metadata;
        if metadata.reads.has_applied_own_join() {
            return true;
        }
        let mut changes = metadata.reads.watch(WatchTopic::Cluster);
        let caught_up = async { while !metadata.reads.has_applied_own_join() && changes.changed().await.is_ok() {} };
        tokio::time::timeout(limit, caught_up).await.is_ok()
    }

    /// Waits while this node catches up after a restart or an outage. Returns `false` if a request cannot wait longer.
    #[boxed]
    pub async fn finish_catching_up(&self) -> bool {
        let metadata = &self.inner.metadata;
        matches!(tokio::time::timeout(metadata.wait_max(), metadata.reads.finish_catching_up()).await, Ok(Ok(())))
    }

    /// How long this node has been without quorum contact, and so without permission updates. `None` while it has
    /// quorum.
    pub fn time_without_quorum(&self) -> Option<Duration> {
        self.inner.metadata.reads.quorum_lost_for()
    }

    /// True if this node is known to have had quorum contact within `max_age`.
    #[boxed]
    pub async fn had_quorum_within(&self, max_age: Duration) -> bool {
        self.inner.metadata.reads.had_quorum_within(max_age).await
    }

    /// Accounts and permissions after a linearizable read. `None` if that read fails.
    #[boxed]
    pub async fn access_linearizable(&self) -> Option<Arc<AccessControl>> {
        self.inner.metadata.view_of(ReadTarget::Settings, ReadConsistency::Linearizable, None).await.ok()?;
        self.access().ok()
    }

    /// Records a failed login. Pass `None` for an unknown account, because users sometimes type their password as the
    /// name.
    pub fn record_failed_login(&self, name: Option<&str>, address: &str) {
        self.inner.logins.record(name.unwrap_or_default(), address);
    }

    pub fn record_robot_login(&self, name: &str, generation: domain::Revision) {
        self.inner.robot_logins.record(name, generation);
    }

    /// Adds the logins that this node has not reported yet.
    pub fn add_robot_logins(&self, name: &str, uses: &mut state::rows::RobotUses) {
        self.inner.robot_logins.add_to(name, uses);
    }

    /// The service name in bearer tokens, which is the same in every region.
    pub fn service(&self) -> String {
        format!("longshore/{}", self.inner.metadata.reads.identity().cluster)
    }

    /// The signer for clients' bearer tokens.
    pub fn token_signer(&self) -> Result<Signer, ReadFault> {
        let signer = self.inner.metadata.security.token_signer()?;
        let reason = "the token signing key is not available yet because the cluster was just created or a node was \
             just removed";
        signer.ok_or_else(|| ReadFault::Unavailable(self.inner.metadata.unavailable(reason)))
    }

    /// Like `token_signer`, but waits for the key, which is generated shortly after bootstrap and after each node
    /// removal.
    #[boxed]
    pub async fn wait_for_token_signer(&self, limit: Duration) -> Result<Signer, ReadFault> {
        let mut changes = self.inner.metadata.reads.watch(WatchTopic::Cluster);
        let available = async { while self.token_signer().is_err() && changes.changed().await.is_ok() {} };
        let _timed_out = tokio::time::timeout(limit, available).await;
        self.token_signer()
    }

    /// Opens the secrets in the replicated state. `None` in a cluster without mTLS.
    pub fn sealer(&self) -> Option<consensus::Sealer> {
        self.inner.metadata.security.sealer()
    }

    /// A signer whose key is specific to `purpose` and the same in every region.
    pub fn signer(&self, purpose: &str) -> Signer {
        self.inner.metadata.security.signer(purpose)
    }

    /// How long manifest puts waited for their blobs to be durable.
    pub fn durability_waits(&self) -> HistogramSnapshot {
        self.inner.manifests.durability_waits.snapshot()
    }

    pub fn revisions(&self) -> Revisions {
        self.inner.metadata.revisions()
    }
}

/// Pull statistics.
impl Handle {
    /// Counts a client's successful request for a manifest. A HEAD is a use too, because it is all that containerd
    /// sends for a cached image.
    pub fn count_pull(&self, repository: RepositoryName, digest: Digest, kind: PullKind) {
        self.record_use(&repository, digest);
        self.inner.manifests.pulls.counts.record(repository, digest, kind);
    }

    /// Makes retention and eviction treat a manifest as just pulled.
    pub fn record_use(&self, repository: &RepositoryName, digest: Digest) {
        self.inner.manifests.pulls.record(repository, digest, None);
    }

    /// Counts a client's read of a blob as a use of its image.
    pub fn record_blob_use(&self, repository: &RepositoryName, digest: Digest, extent: Extent) {
        self.inner.manifests.pulls.record(repository, digest, Some(extent));
    }

    /// How often edge sites must report their uses, for the shortest retention period.
    pub fn site_interval_ms(&self) -> u64 {
        self.inner.manifests.pulls.site_interval_ms()
    }

    /// True if a retention policy or a cache uses pull times.
    pub fn is_tracking_pulls(&self) -> bool {
        self.inner.manifests.pulls.is_enabled()
    }

    /// See [`Ingester::report_pulls`].
    #[boxed]
    pub async fn report_pulls(&self) -> bool {
        self.inner.ingester.report_pulls().await
    }

    /// Reports the remaining pull counts before shutdown. Takes at most two seconds.
    #[boxed]
    pub async fn flush_pull_counts(&self) {
        self.inner.manifests.pulls.counts.finish().await;
    }
}

//! The test harness: real blob stores and gRPC connections, with in-memory maps in place of Raft.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use blobs::handle::{SessionKey, UploadError};
use blobs::sketch::{Element, element};
use bytes::Bytes;
use consensus::{AppliedProposal, ChannelClass, ProposeError, WatchTopic};
use domain::{
    Boot, ClusterId, Digest, Durability, MemberId, NodeId, RegionId, ReplicaId, RepositoryName, Revision, StoreId,
};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use runtime::{TaskKind, Tasks};
use state::command::{Command, ReplicaRef, StoreClaim};
use state::outcome::Outcome;
use state::rows::{FailureDomains, MemberDomain, Placement};
use state::{rows, view};
use test_support::ports::Ports;
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

use crate::context::cluster::{Cluster, Target, group_targets};
use crate::handle::Services;
use crate::model::config::Config;
use crate::model::metadata::{
    BackfillScanPage, BlobInfo, DurabilityRequirement, HolderStatus, Peer, PeerName, ReplicaCount, ReplicaTargets,
    Shortfall, UnheldPage,
};
use crate::model::receivers::Receivers;

pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
/// A timeout that no test reaches.
pub(crate) const NEVER_MS: u64 = 3_600_000;

/// The fake metadata, node addresses and injected faults.
#[derive(Default)]
pub(crate) struct FakeState {
    pub(crate) blobs: HashMap<Digest, rows::Blob>,
    /// Uploads that are in the log but not applied, with their source.
    pub(crate) logged: HashMap<Digest, (rows::Blob, NodeId)>,
    pub(crate) holders: BTreeMap<(Digest, NodeId), ReplicaId>,
    pub(crate) wanted: BTreeSet<(NodeId, Digest)>,
    /// Blobs that a backfill has not reached yet.
    pub(crate) beyond_cursor: BTreeSet<Digest>,
    /// The cluster time since which each blob is wanted.
    pub(crate) since_ms: HashMap<Digest, u64>,
    pub(crate) addresses: BTreeMap<NodeId, SocketAddr>,
    /// A node that is not listed has a region of its own.
    pub(crate) regions: BTreeMap<NodeId, RegionId>,
    /// The nodes that share a bucket. They have separate stores, but one replica ends the backlog of all.
    pub(crate) bucket: BTreeSet<NodeId>,
    /// Nodes that see themselves as backfilling, while the others see them as ready.
    pub(crate) lagging_rows: BTreeSet<NodeId>,
    /// The first node of each pair cannot reach the second.
    pub(crate) cut_links: BTreeSet<(NodeId, NodeId)>,
    pub(crate) is_recovered: bool,
    /// Every report, in order.
    pub(crate) reports: Vec<Command>,
    /// Unless this is 0, the next `is_paused` call panics.
    pub(crate) panics: usize,
    /// Reports succeed, but change no rows.
    pub(crate) is_log_stopped: bool,
    /// Reports fail as unavailable.
    pub(crate) is_partitioned: bool,
    /// This many upcoming reports are dropped with an unknown outcome.
    pub(crate) dropped_reports: usize,
    /// A push to record just before the next `HeldAgain` is applied.
    pub(crate) pushed: Option<ReplicaId>,
    /// Cluster time.
    pub(crate) time_ms: u64,
    /// A stale replica id to return from a node's next lookup.
    pub(crate) outdated: BTreeMap<(Digest, NodeId), ReplicaId>,
    /// Nodes whose state lags, so that they do not see their own replicas.
    pub(crate) lagging: BTreeSet<NodeId>,
    pub(crate) lookups: BTreeMap<(Digest, NodeId), usize>,
    /// The number of digests checked for durability.
    pub(crate) durability_checks: usize,
    /// Defaults to one millisecond.
    pub(crate) round_trips: BTreeMap<NodeId, Duration>,
    /// Background replication is paused.
    pub(crate) paused: bool,
    /// If set, each pair of nodes shares one connection per class, as in production. Otherwise each request opens its
    /// own, so that a stopped node cannot serve it over an old connection.
    pub(crate) connections: Option<HashMap<(NodeId, NodeId, ChannelClass), Channel>>,
}

impl FakeState {
    pub(crate) fn region_of(&self, node: NodeId) -> RegionId {
        self.regions.get(&node).copied().unwrap_or(RegionId(member_of(node).0))
    }

    fn failure_domains(&self) -> FailureDomains {
        let domain = |node: &NodeId| MemberDomain {
            region: self.region_of(*node),
            bucket: self.bucket.contains(node).then_some(StoreId([1; 16])),
            is_ready: true,
            is_staying: true,
            ..MemberDomain::default()
        };
        FailureDomains(self.addresses.keys().map(|node| (member_of(*node), domain(node))).collect())
    }
}

/// Each node has the member with its number.
fn member_of(node: NodeId) -> MemberId {
    MemberId(u32::try_from(node.0).unwrap())
}

pub(crate) struct TestCluster {
    rows: Mutex<FakeState>,
    changes: watch::Sender<u64>,
    /// Keeps the port of a stopped node closed while its peers still dial it.
    reserved_ports: Mutex<Vec<Ports>>,
}

impl TestCluster {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(TestCluster {
            rows: Mutex::default(),
            changes: watch::Sender::new(0),
            reserved_ports: Mutex::default(),
        })
    }

    pub(crate) fn rows(&self) -> MutexGuard<'_, FakeState> {
        self.rows.lock().unwrap()
    }

    pub(crate) fn change<T>(&self, with: impl FnOnce(&mut FakeState) -> T) -> T {
        let result = with(&mut self.rows());
        self.changes.send_modify(|count| *count += 1);
        result
    }

    pub(crate) fn want(&self, node: &Node, digest: Digest) {
        self.change(|rows| rows.wanted.insert((node.id, digest)));
    }

    pub(crate) fn holder(&self, node: &Node, digest: &Digest) -> Option<ReplicaId> {
        self.rows().holders.get(&(*digest, node.id)).copied()
    }

    /// Waits until the metadata satisfies a condition.
    pub(crate) async fn until(&self, description: &str, mut holds: impl FnMut(&FakeState) -> bool) {
        let mut changes = self.changes.subscribe();
        let wait = async {
            while !holds(&self.rows()) {
                changes.changed().await.unwrap();
            }
        };
        tokio::time::timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("timed out waiting until {description}"));
    }

    /// A minimal imitation of the state machine.
    fn apply(&self, node: NodeId, command: &Command) -> Revision {
        self.change(|rows| {
            rows.reports.push(command.clone());
            match command {
                _ if rows.is_log_stopped => {}
                Command::ReplicasStored { replicas, .. } => {
                    for ReplicaRef { digest, replica } in replicas {
                        // An upload that precedes the report in the log is applied first.
                        rows.blobs.extend(rows.logged.remove(digest).map(|(blob, _)| (*digest, blob)));
                        if rows.blobs.contains_key(digest) {
                            rows.holders.insert((*digest, node), *replica);
                            rows.wanted.remove(&(node, *digest));
                        }
                        if rows.bucket.contains(&node) {
                            rows.wanted.retain(|(other, wanted)| wanted != digest || !rows.bucket.contains(other));
                        }
                    }
                }
                Command::ReplicasRecovered { replicas, .. } => {
                    for ReplicaRef { digest, replica } in replicas {
                        if let Some(pushed) = rows.pushed.take() {
                            rows.holders.insert((*digest, node), pushed);
                        }
                        if rows.blobs.contains_key(digest) && !rows.holders.keys().any(|(held, _)| held == digest) {
                            rows.holders.insert((*digest, node), *replica);
                            rows.wanted.remove(&(node, *digest));
                        }
                    }
                }
                Command::ReplicasLost { replicas, .. } => {
                    for ReplicaRef { digest, replica } in replicas {
                        if rows.holders.get(&(*digest, node)) == Some(replica) {
                            rows.holders.remove(&(*digest, node));
                            rows.wanted.insert((node, *digest));
                        }
                    }
                }
                other => panic!("unsupported command: {other:?}"),
            }
            Revision(rows.reports.len() as u64)
        })
    }
}

struct FakeCluster {
    test_cluster: Arc<TestCluster>,
    node: NodeId,
    store: StoreId,
    receivers: Receivers,
}

impl Cluster for FakeCluster {
    fn opened(&self) -> BoxFuture<'_, StoreClaim> {
        Box::pin(async { StoreClaim { store: self.store, node: self.node, boot: Boot(1) } })
    }

    fn blob_info(&self, digest: &Digest) -> Result<BlobInfo, view::Error> {
        let mut rows = self.test_cluster.rows();
        let outdated = rows.outdated.remove(&(*digest, self.node));
        let is_lagging = rows.lagging.contains(&self.node);
        *rows.lookups.entry((*digest, self.node)).or_default() += 1;
        let holding = rows.holders.range((*digest, NodeId(0))..=(*digest, NodeId(u64::MAX)));
        let is_wanted = rows.wanted.contains(&(self.node, *digest));
        Ok(BlobInfo {
            blob: rows.blobs.get(digest).cloned(),
            local_replica: outdated
                .or_else(|| rows.holders.get(&(*digest, self.node)).copied())
                .filter(|_| !is_lagging),
            shared_replica: None,
            holders: holding.map(|((_, node), _)| *node).filter(|node| *node != self.node).collect(),
            wanted_since_ms: is_wanted.then(|| rows.since_ms.get(digest).copied().unwrap_or_default()),
            is_handoff: false,
            origin: rows.holders.keys().find(|(held, _)| held == digest).map(|(_, node)| (*node, 0)),
            revision: Revision(if rows.is_log_stopped { 0 } else { rows.reports.len() as u64 }),
        })
    }

    fn logged_upload(&self, digest: &Digest, _: Revision) -> Option<(rows::Blob, NodeId)> {
        self.test_cluster.rows().logged.get(digest).cloned()
    }

    fn watch_log(&self) -> watch::Receiver<u64> {
        self.test_cluster.changes.subscribe()
    }

    fn peer_name(&self, node: NodeId) -> PeerName {
        PeerName { region: format!("node {node}"), member: format!("node {node}") }
    }

    fn node(&self) -> NodeId {
        self.node
    }

    fn other_fetchers(&self, digests: &[Digest]) -> Result<Vec<Vec<NodeId>>, view::Error> {
        let rows = self.test_cluster.rows();
        let other_fetchers = |digest: &Digest| {
            let other_fetchers = rows.wanted.iter().filter(|(node, wanted)| *node != self.node && wanted == digest);
            other_fetchers.map(|(node, _)| *node).collect()
        };
        Ok(digests.iter().map(other_fetchers).collect())
    }

    fn has_replicas(&self, digests: &[Digest]) -> Result<Vec<bool>, view::Error> {
        let rows = self.test_cluster.rows();
        Ok(digests.iter().map(|digest| rows.holders.contains_key(&(*digest, self.node))).collect())
    }

    fn pending_by_repository(
        &self,
        _after: Option<RepositoryName>,
    ) -> Result<BTreeMap<RepositoryName, Vec<Digest>>, view::Error> {
        Ok(BTreeMap::new())
    }

    fn wanted(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<rows::BacklogEntry>, view::Error> {
        let rows = self.test_cluster.rows();
        let own =
            rows.wanted.iter().filter(|(node, digest)| *node == self.node && last.is_none_or(|last| digest > last));
        let row = |digest: &Digest| rows::BacklogEntry { digest: *digest, size: rows.blobs[digest].size, since_ms: 0 };
        Ok(own.take(limit).map(|(_, digest)| row(digest)).collect())
    }

    fn members_behind(&self) -> Result<Vec<MemberId>, view::Error> {
        let members: BTreeSet<MemberId> =
            self.test_cluster.rows().wanted.iter().map(|(node, _)| MemberId(node.0 as u32)).collect();
        Ok(members.into_iter().collect())
    }

    fn scan_beyond_cursor(&self, last: Option<&Digest>, limit: usize) -> Result<BackfillScanPage, view::Error> {
        let rows = self.test_cluster.rows();
        let page: Vec<Digest> = rows
            .beyond_cursor
            .iter()
            .filter(|digest| last.is_none_or(|last| *digest > last))
            .take(limit)
            .copied()
            .collect();
        let holder = |digest: &Digest| {
            let mut holders = rows.holders.range((*digest, NodeId(0))..=(*digest, NodeId(u64::MAX)));
            let ((_, node), _) = holders.next()?;
            Some((member_of(*node), rows.blobs[digest].size))
        };
        let sole_replicas = page.iter().filter_map(holder).collect();
        Ok(BackfillScanPage { sole_replicas, last: page.last().copied().filter(|_| page.len() == limit) })
    }

    fn backlog(
        &self,
        member: MemberId,
        last: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<(rows::BacklogEntry, HolderStatus)>, view::Error> {
        let rows = self.test_cluster.rows();
        let wanted = rows
            .wanted
            .iter()
            .filter(|(node, digest)| node.0 == u64::from(member.0) && last.is_none_or(|last| digest > last));
        let held = |digest: &Digest| {
            let mut holders = rows.holders.range((*digest, NodeId(0))..=(*digest, NodeId(u64::MAX)));
            match (holders.next(), holders.next()) {
                (None, _) => HolderStatus::Lost,
                (Some(((_, node), _)), None) => HolderStatus::SoleHolders(vec![member_of(*node)]),
                _ => HolderStatus::Other,
            }
        };
        let row = |digest: &Digest| rows::BacklogEntry {
            digest: *digest,
            size: rows.blobs[digest].size,
            since_ms: rows.since_ms.get(digest).copied().unwrap_or(0),
        };
        Ok(wanted.take(limit).map(|(_, digest)| (row(digest), held(digest))).collect())
    }

    fn is_paused(&self) -> bool {
        let panics = std::mem::take(&mut self.test_cluster.rows().panics);
        assert!(panics == 0, "injected panic");
        self.test_cluster.rows().paused
    }

    fn shortfall(
        &self,
        digests: &[Digest],
        requirement: &DurabilityRequirement,
        _: &[NodeId],
    ) -> Result<Shortfall, view::Error> {
        let mut rows = self.test_cluster.rows();
        rows.durability_checks += digests.len();
        let origin = Some(member_of(self.node));
        let rule = rows.failure_domains().for_blobs(requirement.durability, &requirement.placement, origin);
        let is_met = |digest: &Digest| {
            rule.is_met(rows.holders.keys().filter(|(held, _)| held == digest).map(|(_, node)| member_of(*node)))
        };
        let digests = digests.iter().filter(|digest| !is_met(digest)).copied().collect();
        Ok(Shortfall { digests, need: rule.need(), is_unsatisfiable: !rule.is_attainable(), ..Shortfall::default() })
    }

    fn receivers(&self) -> &Receivers {
        &self.receivers
    }

    fn would_meet(&self, requirement: &DurabilityRequirement, nodes: &[NodeId]) -> Result<bool, view::Error> {
        let domains = self.test_cluster.rows().failure_domains();
        let rule = domains.for_blobs(requirement.durability, &requirement.placement, Some(member_of(self.node)));
        Ok(rule.is_met(nodes.iter().copied().map(member_of)))
    }

    fn resolve(&self, elements: &[Element]) -> Result<Vec<Digest>, view::Error> {
        let rows = self.test_cluster.rows();
        let found = rows.blobs.keys().filter(|digest| elements.contains(&element(digest)));
        Ok(found.copied().collect())
    }

    fn unheld(&self, last: Option<&Digest>, limit: usize) -> Result<UnheldPage, view::Error> {
        let rows = self.test_cluster.rows();
        let held: BTreeSet<Digest> = rows.holders.keys().map(|(digest, _)| *digest).collect();
        let unheld = rows.blobs.iter().filter(|(digest, _)| !held.contains(*digest) && Some(*digest) > last);
        let mut blobs: Vec<(Digest, u64)> = unheld.map(|(digest, blob)| (*digest, blob.size)).collect();
        blobs.sort_unstable();
        blobs.truncate(limit);
        Ok(UnheldPage { last: blobs.get(limit - 1).map(|(digest, _)| *digest), blobs })
    }

    fn blob_totals(&self) -> Result<(u64, u64), view::Error> {
        let rows = self.test_cluster.rows();
        Ok((rows.blobs.len() as u64, rows.blobs.values().map(|blob| blob.size).sum()))
    }

    fn is_recovered(&self) -> bool {
        self.test_cluster.rows().is_recovered
    }

    fn held(&self, last: Option<&Digest>, limit: usize) -> Result<Vec<(Digest, ReplicaId, rows::Blob)>, view::Error> {
        let rows = self.test_cluster.rows();
        let own = rows.holders.iter().filter(|((digest, node), _)| *node == self.node && Some(digest) > last);
        Ok(own.take(limit).map(|((digest, _), copy)| (*digest, *copy, rows.blobs[digest].clone())).collect())
    }

    fn count_held(&self, limit: u64) -> Result<ReplicaCount, view::Error> {
        let held = self.test_cluster.rows().holders.keys().filter(|(_, node)| *node == self.node).count() as u64;
        Ok(ReplicaCount { held: held.min(limit), is_exact: held < limit })
    }

    fn nodes(&self) -> Result<Vec<Peer>, view::Error> {
        let rows = self.test_cluster.rows();
        let peer = |node: &NodeId| Peer {
            node: *node,
            region: rows.region_of(*node),
            is_sibling: *node != self.node && rows.region_of(*node) == rows.region_of(self.node),
            shares_bucket: *node != self.node && rows.bucket.contains(node) && rows.bucket.contains(&self.node),
            has_partial_store: rows.bucket.contains(node),
            is_paused: false,
            is_ready: *node != self.node || !rows.lagging_rows.contains(node),
            is_witness: false,
            is_cordoned: false,
        };
        Ok(rows.addresses.keys().map(peer).collect())
    }

    /// The durability is two regions, or the two-copy rule in a single region.
    fn replica_targets(&self, _: &RepositoryName, digest: &Digest) -> Result<ReplicaTargets, view::Error> {
        let rows = self.test_cluster.rows();
        let is_single = rows.addresses.keys().all(|node| rows.region_of(*node) == rows.region_of(self.node));
        let durability = if is_single { Durability::Majority } else { Durability::AtLeast(2) };
        let rule = rows.failure_domains().for_blobs(durability, &Placement::Everywhere, None);
        let target = |node: &NodeId| Target {
            node: *node,
            member: member_of(*node),
            is_paused: false,
            is_cordoned: false,
            is_down: false,
        };
        Ok(group_targets(&rule, &[member_of(self.node)], rows.addresses.keys().map(target).collect(), digest))
    }

    fn time_ms(&self) -> Result<u64, view::Error> {
        Ok(self.test_cluster.rows().time_ms)
    }

    fn linearizable_time_ms(&self) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async {
            let rows = self.test_cluster.rows();
            (!rows.is_partitioned).then_some(rows.time_ms)
        })
    }

    fn channel(&self, node: NodeId, class: ChannelClass) -> Option<Channel> {
        let mut rows = self.test_cluster.rows();
        let address = *rows.addresses.get(&node).filter(|_| !rows.cut_links.contains(&(self.node, node)))?;
        // The HTTP/2 window sizes of the LAN profile.
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.initial_stream_window_size(4 << 20).initial_connection_window_size(8 << 20);
        let connect = || endpoint.connect_lazy();
        match &mut rows.connections {
            Some(open) if class != ChannelClass::Dedicated => {
                Some(open.entry((self.node, node, class)).or_insert_with(connect).clone())
            }
            _ => Some(connect()),
        }
    }

    fn round_trip(&self, node: NodeId) -> Option<Duration> {
        Some(self.test_cluster.rows().round_trips.get(&node).copied().unwrap_or(Duration::from_millis(1)))
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<AppliedProposal, ProposeError>> {
        Box::pin(async move {
            if self.test_cluster.rows().is_partitioned {
                return Err(ProposeError::Unavailable { detail: "cut off".to_owned() });
            }
            let is_lost = self.test_cluster.change(|rows| match rows.dropped_reports.checked_sub(1) {
                Some(left) => {
                    rows.dropped_reports = left;
                    true
                }
                None => false,
            });
            if is_lost {
                return Err(ProposeError::Unknown);
            }
            let revision = self.test_cluster.apply(self.node, &command);
            Ok(AppliedProposal { revision, outcome: Outcome::Done })
        })
    }

    fn watch(&self, _space: WatchTopic) -> watch::Receiver<u64> {
        self.test_cluster.changes.subscribe()
    }
}

/// A blob store with its replication services and gRPC server.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    services: Services,
    pub(crate) root: PathBuf,
    pub(crate) address: SocketAddr,
    /// Cancelling this stops only the gRPC server.
    pub(crate) server: Tasks,
    pub(crate) tasks: Tasks,
    _directory: tempfile::TempDir,
}

impl std::ops::Deref for Node {
    type Target = Services;

    fn deref(&self) -> &Services {
        &self.services
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.server.cancel();
        self.tasks.cancel();
    }
}

impl Node {
    /// Uses a first-byte timeout that is long enough for a busy machine.
    pub(crate) async fn start(test_cluster: &Arc<TestCluster>, id: u64) -> Node {
        Node::with_timeout(test_cluster, id, DEADLINE / 2).await
    }

    /// Uses the given first-byte timeout.
    pub(crate) async fn with_timeout(test_cluster: &Arc<TestCluster>, id: u64, timeout: Duration) -> Node {
        Node::with_config(test_cluster, id, |config| {
            config.first_byte_ms_max = u64::try_from(timeout.as_millis()).unwrap()
        })
        .await
    }

    pub(crate) async fn with_config(
        test_cluster: &Arc<TestCluster>,
        id: u64,
        change: impl FnOnce(&mut Config),
    ) -> Node {
        let first_byte_ms_max = u64::try_from((DEADLINE / 2).as_millis()).unwrap();
        let mut config = Config { first_byte_ms_max, durability_stall_ms: NEVER_MS, ..Config::default() };
        change(&mut config);
        // Prefer tmpfs. Crash durability is tested in the `blobs` crate.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let cluster = ClusterId([9; 16]);
        let root = directory.path().join("blobs");
        std::fs::create_dir(&root).unwrap();
        let store = blobs::format(&root, cluster, false).unwrap();
        let (tasks, server) = (Tasks::new(), Tasks::new());
        let store_config = blobs::Config::new(&root, cluster, directory.path().join("index"));
        let blobs = blobs::Handle::open(store_config, tasks.clone()).await.unwrap();
        let id = NodeId(id);
        let port = FakeCluster { test_cluster: test_cluster.clone(), node: id, store, receivers: Receivers::default() };
        let services = Services::new(config, Arc::new(port), blobs, tasks.clone());
        let reserved = Ports::reserve(1);
        let address = reserved.address(0);
        test_cluster.reserved_ports.lock().unwrap().push(reserved);
        let listener = tokio::net::TcpListener::bind(address).await.unwrap();
        test_cluster.change(|rows| rows.addresses.insert(id, address));
        let mut routes = tonic::service::Routes::builder();
        crate::serve::server::add_services(services.serve_state.clone(), &mut routes);
        let shutdown = server.token();
        server.spawn(TaskKind::Listener, "test server", async move {
            let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
            let serving = tonic::transport::Server::builder().add_routes(routes.routes()).serve_with_incoming(incoming);
            tokio::select! {
                () = shutdown.cancelled() => {}
                result = serving => result.unwrap(),
            }
        });
        Node { id, services, root, address, server, tasks, _directory: directory }
    }

    pub(crate) fn start_backlog(&self) {
        let fetcher = self.fetcher.clone();
        self.tasks.supervise("backlog", move || crate::fetch::backlog::run(fetcher.clone()));
    }

    pub(crate) async fn upload(&self, bytes: &Bytes) -> SessionKey {
        let repository = RepositoryName::parse("test").unwrap();
        let session = self.context.blobs.create_upload(repository).await.unwrap();
        let body = bytes.clone();
        let body = stream::once(async move { Ok::<_, std::io::Error>(body) }).boxed();
        self.context.blobs.append(session, Some(0), Some(bytes.len() as u64), body).await.unwrap();
        session
    }

    /// Uploads `bytes` and records them as `RecordBlob` does, without wanted rows.
    pub(crate) async fn push(&self, test_cluster: &TestCluster, bytes: &Bytes) -> (Digest, rows::Blob) {
        // This crate has no SHA-256 implementation, so take the digest from the store's mismatch error.
        let wrong = self.upload(bytes).await;
        let digest = match self.context.blobs.complete(wrong, Digest::Sha256([0; 32])).await {
            Err(UploadError::DigestMismatch { actual, .. }) => actual,
            other => panic!("{other:?}"),
        };
        let session = self.upload(bytes).await;
        let (placed, _pin) = self.context.blobs.complete(session, digest).await.unwrap();
        let blob = rows::Blob { size: placed.size, root: placed.root, references: 1, unreferenced_since_ms: None };
        test_cluster.change(|rows| {
            rows.blobs.insert(digest, blob.clone());
            rows.holders.insert((digest, self.id), placed.copy);
            rows.wanted.remove(&(self.id, digest));
        });
        self.context.blobs.finish_upload(session).await;
        (digest, blob)
    }

    pub(crate) fn replica_path(&self, digest: &Digest, copy: ReplicaId) -> PathBuf {
        let hex = digest.hex();
        self.root.join("data").join(digest.algorithm().name()).join(&hex[..3]).join(format!("{hex}-{copy}"))
    }

    /// Flips one bit of a replica.
    pub(crate) fn corrupt(&self, digest: &Digest, copy: ReplicaId, offset: u64) {
        use std::os::unix::fs::FileExt;
        let replica_path =
            std::fs::OpenOptions::new().read(true).write(true).open(self.replica_path(digest, copy)).unwrap();
        let mut byte = [0];
        replica_path.read_exact_at(&mut byte, offset).unwrap();
        replica_path.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    }
}

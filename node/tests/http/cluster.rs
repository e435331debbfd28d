//! An in-process cluster with real disks, Raft and TCP connections.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use consensus::{Origin, Profile, bootstrap};
use domain::{Coordinates, Durability, MemberName, RegionName, StorageKind};
use futures_util::{Stream, TryStreamExt as _};
use node_http::Settings;
use runtime::{TaskKind, Tasks};
use state::command::{Command, NewNode, SetPolicy};
use test_support::ports::Ports;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;

use crate::client::{TestRequest, TestResponse};

const TIMEOUT: Duration = Duration::from_secs(60);
const NAMES: [&str; 3] = ["paris", "tokyo", "lima"];

struct Node {
    http_address: SocketAddr,
    peer: SocketAddr,
    metadata: consensus::Handle,
    blobs: blobs::Handle,
    /// Incoming peer RPCs whose path has this suffix are paused.
    paused_rpcs: watch::Sender<&'static str>,
    tasks: Tasks,
    /// Keeps the ports of a killed node closed while its peers still dial it.
    _ports: Ports,
}

#[derive(Clone, Default)]
pub(crate) struct ClusterOptions {
    pub(crate) http: Settings,
    pub(crate) registry: registry::Config,
    pub(crate) replication: replication::Config,
    /// `None` uses the profile's default.
    pub(crate) failover_wait_ms_max: Option<u64>,
    /// Requires login. That also enables mTLS, which the peer listener here lacks, so use only one region.
    pub(crate) login: bool,
}

/// Sends requests to its regions round-robin.
pub(crate) struct TestCluster {
    nodes: Vec<Node>,
    next: AtomicUsize,
    client: Tasks,
    _root: tempfile::TempDir,
}

impl TestCluster {
    pub(crate) async fn start(regions: usize) -> Self {
        TestCluster::start_with(regions, Settings::default()).await
    }

    /// Starts a cluster with custom HTTP settings.
    pub(crate) async fn start_with(regions: usize, http: Settings) -> Self {
        TestCluster::start_with_options(regions, ClusterOptions { http, ..ClusterOptions::default() }).await
    }

    pub(crate) async fn start_with_options(regions: usize, options: ClusterOptions) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut nodes: Vec<Node> = Vec::new();
        for name in &NAMES[..regions] {
            let member = nodes.first().map(|node| node.peer);
            nodes.push(start_node(root.path(), name, member, options.clone()).await);
        }
        let cluster = TestCluster { nodes, next: AtomicUsize::new(0), client: Tasks::new(), _root: root };
        cluster.wait_until_ready().await;
        cluster
    }

    async fn wait_until_ready(&self) {
        let deadline = runtime::clock::now() + TIMEOUT;
        for node in &self.nodes {
            node.metadata.writes.wait_for_claim().await;
            loop {
                let view = node.metadata.local_view().unwrap();
                let members = view.members().unwrap();
                let ready = members.iter().filter(|row| row.state == state::rows::MemberState::Ready).count();
                if ready == self.nodes.len() && node.metadata.quorum().has_quorum {
                    break;
                }
                assert!(runtime::clock::now() < deadline, "the members are not ready: {members:?}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    pub(crate) async fn wait_for_quorum_loss(&self, region: usize) {
        let deadline = runtime::clock::now() + TIMEOUT;
        while self.metadata(region).quorum().has_quorum {
            assert!(runtime::clock::now() < deadline, "region {region} still has quorum");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn stop(self) {
        for node in &self.nodes {
            node.tasks.cancel();
        }
        for node in &self.nodes {
            node.metadata.shutdown().await;
            assert!(node.tasks.drain(TIMEOUT).await, "tasks did not stop: {:?}", node.tasks);
        }
    }

    /// Stops a region's node permanently.
    pub(crate) async fn kill(&self, region: usize) {
        self.nodes[region].tasks.cancel();
        self.nodes[region].metadata.shutdown().await;
    }

    /// Pauses the region's incoming RPCs whose path ends with `suffix`. An empty suffix resumes them.
    pub(crate) fn pause_rpcs(&self, region: usize, suffix: &'static str) {
        self.nodes[region].paused_rpcs.send_replace(suffix);
    }

    pub(crate) fn blobs(&self, region: usize) -> &blobs::Handle {
        &self.nodes[region].blobs
    }

    pub(crate) fn metadata(&self, region: usize) -> &consensus::Handle {
        &self.nodes[region].metadata
    }

    pub(crate) fn regions(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn http_address(&self, region: usize) -> SocketAddr {
        self.nodes[region].http_address
    }

    /// Builds a request to the next region in rotation.
    pub(crate) fn request(&self, method: &str, path: &str) -> TestRequest {
        TestRequest::new(self.next_address(), method, path, self.client.clone())
    }

    /// The HTTP address of the next region, in rotation.
    pub(crate) fn next_address(&self) -> SocketAddr {
        self.http_address(self.next.fetch_add(1, Ordering::Relaxed) % self.nodes.len())
    }

    pub(crate) fn request_to(&self, region: usize, method: &str, path: &str) -> TestRequest {
        TestRequest::new(self.nodes[region].http_address, method, path, self.client.clone())
    }

    pub(crate) async fn get(&self, path: &str) -> TestResponse {
        self.request("GET", path).send().await
    }

    pub(crate) async fn head(&self, path: &str) -> TestResponse {
        self.request("HEAD", path).send().await
    }

    pub(crate) async fn delete(&self, path: &str) -> TestResponse {
        self.request("DELETE", path).send().await
    }

    /// The last log index that a region has applied.
    pub(crate) fn applied(&self, region: usize) -> u64 {
        self.nodes[region].metadata.quorum().applied.0
    }

    /// Sets a policy with `local` durability.
    pub(crate) async fn set_policy(&self, prefix: &str, sparse: bool, immutable: &[&str]) {
        let command = Command::SetPolicy(SetPolicy {
            prefix: prefix.to_owned(),
            durability: Some(Durability::Local),
            sparse: Some(sparse),
            immutable_tags: Some(immutable.iter().map(|&glob| glob.to_owned()).collect()),
            gc_grace_ms: None,
            placement: None,
            quota: None,
            retention: None,
            remove: false,
            trash_ms: None,
            schema1: None,
            strict_residency: None,
            scan: None,
            expire: None,
            inherit: Default::default(),
        });
        self.nodes[0].metadata.propose(Origin::new("test"), command).await.unwrap();
    }
}

fn new_node(name: &str, http_address: SocketAddr, peer: SocketAddr) -> NewNode {
    NewNode {
        region: RegionName::parse(name).unwrap(),
        member: MemberName::parse(name).unwrap(),
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates::default(),
        public_url: format!("http://{http_address}"),
        peer_address: peer.to_string(),
        certificate: Vec::new(),
    }
}

/// Yields each connection only after its first byte, like the real peer listener. A peer that stops while dialling
/// never sends one, and graceful shutdown would wait for it forever.
fn accept_after_first_byte(listener: TcpListener) -> impl Stream<Item = std::io::Result<TcpStream>> {
    let wait_for_data = async |stream: TcpStream| {
        let _first = stream.peek(&mut [0]).await;
        Ok(stream)
    };
    TcpListenerStream::new(listener).map_ok(wait_for_data).try_buffer_unordered(64)
}

fn oidc_verifier(tasks: &Tasks) -> Arc<auth::oidc::OidcVerifier> {
    Arc::new(auth::oidc::OidcVerifier::new(None, tasks.clone()))
}

fn consensus_config(
    data: PathBuf,
    peer: SocketAddr,
    failover_wait_ms_max: Option<u64>,
    login: bool,
) -> consensus::Config {
    consensus::Config {
        data,
        peer_address: peer.to_string(),
        via: std::collections::BTreeMap::new(),
        // A heartbeat of `lan` times out after 100 ms, so a busy machine would leave the cluster without quorum.
        profile: Profile::Wan,
        strict_wait_ms_max: None,
        failover_wait_ms_max,
        read_leases: consensus::LeaseMode::All,
        log_cache_bytes: 4 << 20,
        state_cache_bytes: 16 << 20,
        log_entries_kept: 10_000,
        leader_placement_window: Duration::from_secs(60),
        snapshot_every: 10_000,
        log_bytes_max: 512 << 20,
        store_incarnation: 0,
        insecure: !login,
        token: None,
        existing_store: None,
        bucket: None,
        seal_keys: consensus::SealKeys::default(),
        witness: false,
        login,
        format_level_max: state::FORMAT_LEVEL,
    }
}

async fn start_node(root: &Path, name: &str, member: Option<SocketAddr>, options: ClusterOptions) -> Node {
    let ClusterOptions { http: settings, registry, replication, failover_wait_ms_max, login } = options;
    let ports = Ports::reserve(2);
    let (peer, http_address) = (ports.address(0), ports.address(1));
    let (peer_listener, http_listener) =
        (TcpListener::bind(peer).await.unwrap(), TcpListener::bind(http_address).await.unwrap());
    let (folder, tasks) = (root.join(name), Tasks::new());
    let config = consensus_config(folder.clone(), peer, failover_wait_ms_max, login);
    let new = new_node(name, http_address, peer);
    let (store, formatted) = (folder.join("blobs"), folder.join("blobs"));
    let format: bootstrap::FormatStore = Box::new(move |cluster, _| match blobs::format(&formatted, cluster, false) {
        Ok(store) => Ok(store.into()),
        Err(error) => Err(error.to_string()),
    });
    let metadata = match member {
        None => consensus::Handle::init(config, new, Durability::Majority, format, tasks.clone()).await.unwrap(),
        Some(member) => {
            consensus::Handle::join(config, member.to_string(), new, None, format, tasks.clone()).await.unwrap()
        }
    };
    let store = blobs::Config::new(store, metadata.identity().cluster, folder.join("index"));
    let blobs = blobs::Handle::open(store, tasks.clone()).await.unwrap();
    let replication =
        replication::Handle::start(replication, replication::Metadata::from(&metadata), blobs.clone(), tasks.clone());
    let client = registry::read::MetadataClient::new(&metadata, registry.response_max);
    let gates = std::sync::Arc::new(gates::Gates::start(client.clone(), replication.clone(), &tasks));
    let registry = registry::Handle::start(
        registry,
        client,
        blobs.clone(),
        replication.clone(),
        gates,
        tasks.clone(),
        tasks.clone(),
    );
    let mut routes = tonic::service::RoutesBuilder::default();
    metadata.add_services(&mut routes);
    replication.add_services(&mut routes);
    registry.add_services(&mut routes);
    let (paused_rpcs, paused) = watch::channel("");
    let routes = pausable(routes, paused);
    let stop = tasks.token();
    tasks.spawn(TaskKind::Listener, "peer listener", async move {
        let server = tonic::transport::Server::builder().add_routes(routes);
        server
            .serve_with_incoming_shutdown(accept_after_first_byte(peer_listener), stop.cancelled_owned())
            .await
            .unwrap();
    });
    let authorizer = auth::Authorizer::new(&registry, oidc_verifier(&tasks), settings.stale_permissions_max);
    let limits = node_http::Limits::new(settings);
    let remotes = remotes::Remotes::new(&metadata, upstream::NodeSettings::default());
    let cache = cache::Handle::start(&metadata, registry.clone(), blobs.clone(), remotes, &tasks);
    let routes = node_http::routes(
        registry,
        cache,
        &events::Handle::start(metadata.clone(), &tasks),
        start_pull_log(&folder, &metadata, &tasks),
        authorizer.into(),
        limits.clone(),
        tasks.clone(),
    );
    let serving = node_http::serve(http_listener, None, routes, limits, tasks.token(), tasks.clone());
    tasks.spawn_fallible(TaskKind::Listener, "http listener", serving);
    Node { http_address, peer, metadata, blobs, paused_rpcs, tasks, _ports: ports }
}

fn start_pull_log(folder: &Path, metadata: &consensus::Handle, tasks: &Tasks) -> pull_log::PullLog {
    let settings = pull_log::Settings {
        directory: folder.join("pulls"),
        keep_ms: Some(3_600_000),
        bytes_max: 1 << 20,
        cluster: metadata.identity().cluster.to_string(),
        is_new_node: true,
        previous_boot: domain::Boot::default(),
    };
    pull_log::PullLog::start(settings, tasks)
}

/// Holds back the calls whose path ends with the text in `paused`.
fn pausable(routes: tonic::service::RoutesBuilder, paused: watch::Receiver<&'static str>) -> tonic::service::Routes {
    let pause_layer =
        axum::middleware::from_fn(move |request: axum::extract::Request, next: axum::middleware::Next| {
            let (mut paused, path) = (paused.clone(), request.uri().path().to_owned());
            async move {
                let _ = paused.wait_for(|suffix| suffix.is_empty() || !path.ends_with(suffix)).await;
                next.run(request).await
            }
        });
    tonic::service::Routes::from(routes.routes().into_axum_router().layer(pause_layer))
}

//! Runs test clusters in one process, with real files and loopback connections.

pub(crate) mod network;
pub(crate) mod older_peer;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use domain::{
    Coordinates, Durability, MemberId, MemberName, NodeId, RegionName, RequestId, Revision, StorageKind, StoreId,
};
use futures_util::{Stream, TryStreamExt as _};
use kv::database::Database;
use runtime::{TaskKind, Tasks};
use state::command::{Command, NewNode, Proposal, ProposalSource};
use test_support::ports::Ports;
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::wrappers::TcpListenerStream;

use crate::bootstrap::{self, FormatStore};
use crate::{Config, Handle, Origin, Profile, Timing};

/// Timeout for a condition that must eventually hold.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Shutdown must finish within this time, even with an idle leader or without quorum.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Used unless `LONGSHORE_TEST_SEED` is set, so that every run makes the same choices.
const DEFAULT_SEED: u64 = 10_007;

/// A node that a test can stop and restart. Unlike [`Handle`], it accepts a low `format_level_max`, and then creates or
/// keeps data of that level.
pub(crate) struct TestNode {
    pub(crate) address: SocketAddr,
    pub(crate) region: String,
    /// Defaults to the name of the region.
    pub(crate) member: String,
    pub(crate) config: Config,
    running: Option<(Handle, Tasks)>,
    /// Keeps the port for this node while it is stopped.
    _ports: Ports,
}

pub(crate) fn origin() -> Origin {
    Origin::new("test")
}

/// A proposal of the first member.
pub(crate) fn proposal(command: Command) -> Proposal {
    Proposal {
        request: RequestId::default(),
        as_of: Revision(0),
        wall_ms: 0,
        actor: origin().actor,
        member: MemberId(1),
        source: ProposalSource::default(),
        command,
    }
}

/// Changes the timeouts of a running node. Raft's own timers keep their values.
pub(crate) fn change_timing(handle: &Handle, change: impl FnOnce(&mut Timing)) {
    let mut timing = handle.timing();
    change(&mut timing);
    handle.raft_node().peers.set_timing(timing);
}

/// Keeps a paused clock from skipping ahead while the test waits for real sockets or threads. Time moves again once the
/// result is dropped, or after [`TIMEOUT`], so that a test which hangs runs into its timeouts.
pub(crate) fn freeze_clock() -> std::sync::mpsc::Sender<()> {
    let (guard, released) = std::sync::mpsc::channel();
    // Tokio does not advance a paused clock while a blocking task runs.
    drop(runtime::spawn_blocking(move || released.recv_timeout(TIMEOUT)));
    guard
}

pub(crate) fn new_node(region: &str, address: SocketAddr) -> NewNode {
    NewNode {
        region: RegionName::parse(region).unwrap(),
        member: MemberName::parse(region).unwrap(),
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates::default(),
        public_url: format!("http://{region}.example.com"),
        peer_address: address.to_string(),
        certificate: Vec::new(),
    }
}

async fn bind(address: &str) -> TcpListener {
    let deadline = runtime::clock::now() + TIMEOUT;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) if runtime::clock::now() > deadline => panic!("{address} cannot be bound: {error}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

impl TestNode {
    pub(crate) fn handle(&self) -> &Handle {
        &self.running.as_ref().expect("the node runs").0
    }

    fn config(dir: PathBuf, address: SocketAddr) -> Config {
        Config {
            data: dir,
            peer_address: address.to_string(),
            via: std::collections::BTreeMap::new(),
            profile: Profile::Lan,
            strict_wait_ms_max: None,
            failover_wait_ms_max: None,
            read_leases: crate::LeaseMode::All,
            log_cache_bytes: 4 << 20,
            state_cache_bytes: 16 << 20,
            log_entries_kept: 10_000,
            leader_placement_window: Duration::from_secs(60),
            snapshot_every: 10_000,
            log_bytes_max: 512 << 20,
            store_incarnation: 0,
            insecure: true,
            token: None,
            existing_store: None,
            bucket: None,
            seal_keys: crate::SealKeys::default(),
            witness: false,
            login: false,
            format_level_max: state::FORMAT_LEVEL,
        }
    }

    pub(crate) fn store(&self) -> StoreId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&u64::from(self.address.port()).to_be_bytes());
        StoreId(id)
    }

    /// Allocates a directory and port for a node that is not in a cluster yet.
    pub(crate) async fn uninitialized(root: &std::path::Path, region: &str) -> (Self, TcpListener) {
        let ports = Ports::reserve(1);
        let address = ports.address(0);
        let listener = bind(&address.to_string()).await;
        let dir = root.join(region);
        let config = Self::config(dir, address);
        let region = region.to_owned();
        (TestNode { address, member: region.clone(), region, config, running: None, _ports: ports }, listener)
    }

    pub(crate) fn new_node(&self) -> NewNode {
        NewNode { member: MemberName::parse(&self.member).unwrap(), ..new_node(&self.region, self.address) }
    }

    fn serve(&mut self, handle: Handle, tasks: Tasks, listener: TcpListener) {
        let mut routes = tonic::service::RoutesBuilder::default();
        handle.add_services(&mut routes);
        let stop = tasks.token();
        tasks.spawn(TaskKind::Listener, "peer-listener", async move {
            let server = tonic::transport::Server::builder().add_routes(routes.routes());
            server.serve_with_incoming_shutdown(active_connections(listener), stop.cancelled()).await.unwrap();
        });
        self.running = Some((handle, tasks));
    }

    fn format(&self) -> FormatStore {
        let store = self.store();
        Box::new(move |_, _| Ok(store.into()))
    }

    pub(crate) async fn init(&mut self, listener: TcpListener, durability: Durability) {
        let tasks = Tasks::new();
        let running = bootstrap::init(self.config.clone(), self.new_node(), durability, self.format(), tasks.clone());
        self.serve(running.await.unwrap().into(), tasks, listener);
    }

    pub(crate) async fn join(&mut self, listener: TcpListener, peer: SocketAddr, replace: Option<NodeId>) {
        let tasks = Tasks::new();
        let mut joined = None;
        until("the peer admits the node", async || {
            let (config, node) = (self.config.clone(), self.new_node());
            match Handle::join(config, peer.to_string(), node, replace, self.format(), tasks.clone()).await {
                Ok(handle) => joined = Some(handle),
                // An election can outlast one attempt on a busy machine.
                Err(error) => assert!(matches!(error, bootstrap::Error::Unavailable { .. }), "{error}"),
            }
            joined.is_some()
        })
        .await;
        self.serve(joined.expect("admitted above"), tasks, listener);
    }

    /// Joins again with the same address and blob store.
    pub(crate) async fn rejoin(&mut self, peer: SocketAddr) {
        let listener = bind(&self.address.to_string()).await;
        self.join(listener, peer, None).await;
        until("the node's store is open", async || self.handle().claim().is_some()).await;
    }

    /// Restarts an initialized node.
    pub(crate) async fn start(&mut self) {
        let listener = bind(&self.address.to_string()).await;
        let tasks = Tasks::new();
        // The previous run holds the file locks until its last connection closes.
        let deadline = runtime::clock::now() + TIMEOUT;
        let opened = loop {
            match bootstrap::open(self.config.clone(), Some(self.store().into()), tasks.clone()).await {
                Ok(opened) => break opened,
                Err(error) if runtime::clock::now() > deadline => panic!("the node failed to start: {error}"),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        };
        self.serve(opened.expect("the node is initialized").into(), tasks, listener);
    }

    /// Stops the node, and waits until its tasks have exited and its files are unlocked.
    pub(crate) async fn stop(&mut self) {
        if let Some((handle, tasks)) = self.running.take() {
            handle.shutdown().await;
            tasks.cancel();
            drop(handle);
            assert!(tasks.drain(SHUTDOWN_TIMEOUT).await, "all tasks should exit");
            // The log writer and incoming connections can hold the files slightly longer.
            for name in ["raft.redb", "state.redb"] {
                let path = self.config.data.join(name);
                until("the files are unlocked", async || Database::open(&path, 1 << 20, &[]).is_ok()).await;
            }
        }
    }
}

/// Returns `LONGSHORE_TEST_SCALE` percent of `full`, but at least `small`.
pub(crate) fn scaled(small: u64, full: u64) -> u64 {
    let scale = std::env::var("LONGSHORE_TEST_SCALE").ok();
    let percent = scale.and_then(|value| value.trim_end_matches('%').parse::<u64>().ok()).unwrap_or(0);
    (full * percent.min(100) / 100).max(small)
}

/// Picks a seed, and prints how to reproduce the run.
pub(crate) fn seed(test: &str) -> u64 {
    let given = std::env::var("LONGSHORE_TEST_SEED").ok().and_then(|value| value.parse().ok());
    let seed = given.unwrap_or(DEFAULT_SEED);
    println!("{test}: seed {seed}; repeat with LONGSHORE_TEST_SEED={seed}");
    seed
}

/// Polls until `condition` holds.
pub(crate) async fn until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = runtime::clock::now() + TIMEOUT;
    while !condition().await {
        assert!(runtime::clock::now() < deadline, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Starts a cluster in which every region is a voter.
pub(crate) async fn cluster(root: &std::path::Path, regions: usize) -> Vec<TestNode> {
    cluster_with(root, regions, |_| {}).await
}

/// Like [`cluster`], with custom settings.
pub(crate) async fn cluster_with(
    root: &std::path::Path,
    regions: usize,
    configure: impl Fn(&mut Config),
) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for at in 0..regions {
        let (mut node, listener) = TestNode::uninitialized(root, &format!("r{}", at + 1)).await;
        configure(&mut node.config);
        match nodes.first() {
            None => node.init(listener, Durability::Local).await,
            Some(first) => {
                let first: &TestNode = first;
                node.join(listener, first.address, None).await;
                until("the new node votes", async || node.handle().is_voter()).await;
            }
        }
        until("the node's store is open", async || node.handle().claim().is_some()).await;
        nodes.push(node);
    }
    nodes
}

/// Waits for a leader with quorum, and returns its position in `nodes`.
pub(crate) async fn leader(nodes: &[TestNode]) -> usize {
    let mut found = None;
    until("a leader is elected", async || {
        found = nodes.iter().position(|node| {
            node.running.as_ref().is_some_and(|(handle, _)| {
                let quorum = handle.quorum();
                quorum.is_leader && quorum.has_quorum
            })
        });
        found.is_some()
    })
    .await;
    found.expect("found above")
}

/// Yields each connection after its first byte, like the real peer listener. A peer that stops while connecting sends
/// nothing, which would block graceful shutdown forever.
fn active_connections(listener: TcpListener) -> impl Stream<Item = std::io::Result<TcpStream>> {
    let wait_for_first_byte = async |stream: TcpStream| {
        let _first = stream.peek(&mut [0]).await;
        Ok(stream)
    };
    TcpListenerStream::new(listener).map_ok(wait_for_first_byte).try_buffer_unordered(64)
}

//! A simulated host that runs the real consensus code. It can crash and restart from the data that survived on its
//! disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use consensus::bootstrap::applied_index;
use consensus::simulated::Dial;
use consensus::{AppliedProposal, Config, Handle, LeaseMode, OpenOutcome, Origin, Profile, ProposeError};
use domain::{AvailabilityZone, Coordinates, Durability, MemberName, NodeId, RegionName, StorageKind, StoreId};
use hyper_util::rt::TokioIo;
use kv::database::{CommitMode, Database, Entry};
use runtime::{TaskKind, Tasks};
use state::command::{Command, NewNode};
use tokio::sync::Notify;
use tonic::transport::Endpoint;

use crate::disk::{DirectoryImage, Disks};
use crate::machine::Machine;
use crate::network::{self, Network};
use crate::plan::{HostSettings, Site};
use crate::rng::SeededRng;
use crate::server::serve_peers;
use crate::trace::Trace;

const PORT: u16 = 7000;
/// The table of Raft log entries, keyed by index.
const ENTRIES: &str = "entries";
/// How long to wait for a crashed node's leftover tasks to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// How a new node enters a cluster.
pub enum BootstrapMode {
    /// Create a new cluster with this default durability.
    Init(Durability),
    /// Join an existing cluster.
    Join {
        /// The host that receives the join request.
        peer: network::HostId,
        replace: Option<NodeId>,
    },
}

/// A simulated host. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    inner: Arc<Inner>,
}

struct Inner {
    number: network::HostId,
    machine: Machine,
    network: Network,
    disks: Disks,
    trace: Trace,
    state: Mutex<State>,
    crashed: Notify,
}

struct State {
    settings: HostSettings,
    drive: usize,
    folder: PathBuf,
    /// `None` until the node is bootstrapped.
    node: Option<NodeId>,
    /// How many times the disk was replaced by an empty one.
    wipes: u8,
    /// A fault has taken synced entries from the disk.
    has_lost_entries: bool,
    running: Option<NodeProcess>,
}

#[derive(Clone)]
struct NodeProcess {
    handle: Arc<Handle>,
    tasks: Tasks,
    alive: Arc<AtomicBool>,
}

impl Host {
    /// Creates a host with an empty disk.
    pub fn new(
        number: network::HostId,
        settings: HostSettings,
        machine: Machine,
        root: &Path,
        network: &Network,
        disks: &Disks,
        trace: &Trace,
    ) -> Self {
        let root = root.join(format!("host-{number}"));
        let folder = root.join("0");
        let state = State {
            drive: disks.mount(folder.clone()),
            folder,
            settings,
            node: None,
            wipes: 0,
            has_lost_entries: false,
            running: None,
        };
        let (network, disks, trace) = (network.clone(), disks.clone(), trace.clone());
        let inner = Inner { number, machine, network, disks, trace, state: Mutex::new(state), crashed: Notify::new() };
        Host { inner: Arc::new(inner) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The host's address on the simulated network.
    pub fn number(&self) -> network::HostId {
        self.inner.number
    }

    /// The index of the current drive. It changes after each crash.
    pub fn drive(&self) -> usize {
        self.state().drive
    }

    /// The node id, which is also available while the node is down.
    pub fn node(&self) -> Option<NodeId> {
        self.state().node
    }

    pub fn site(&self) -> Site {
        self.state().settings.site
    }

    pub fn machine(&self) -> &Machine {
        &self.inner.machine
    }

    /// Runs a request in the node's process. Returns `None` if the node is down or crashes first.
    pub async fn call<F>(&self, request: impl FnOnce(Arc<Handle>) -> F) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let NodeProcess { handle, tasks, .. } = self.state().running.clone()?;
        tokio::select! {
            biased;
            () = tasks.cancelled() => None,
            response = self.machine().run(Box::pin(request(handle))) => Some(response),
        }
    }

    pub async fn propose(&self, origin: Origin, command: Command) -> Option<Result<AppliedProposal, ProposeError>> {
        self.call(|handle| async move { handle.propose(origin, command).await }).await
    }

    /// Queries the node with its own clocks. Returns `None` while it is down or frozen.
    pub fn inspect<T>(&self, query: impl FnOnce(&Handle) -> T) -> Option<T> {
        let handle = self.handle().filter(|_| !self.machine().is_frozen())?;
        Some(self.machine().enter(|| query(&handle)))
    }

    /// Takes effect at the next start.
    pub fn reconfigure(&self, profile: Profile, leases: LeaseMode) {
        let settings = &mut self.state().settings;
        (settings.profile, settings.leases) = (profile, leases);
    }

    /// Returns `None` while the node is down. Anything that reads a clock must use `call` or `inspect` instead.
    pub fn handle(&self) -> Option<Arc<Handle>> {
        self.state().running.as_ref().map(|running| running.handle.clone())
    }

    pub fn wipe_disk(&self) {
        let mut state = self.state();
        state.wipes += 1;
        state.folder = state.folder.with_file_name(format!("empty-{}", state.wipes));
        state.drive = self.inner.disks.mount(state.folder.clone());
    }

    fn store(&self) -> StoreId {
        let mut id = [u8::try_from(self.number()).unwrap_or(u8::MAX); 16];
        id[0] = self.state().wipes;
        StoreId(id)
    }

    fn config(&self, alive: &Arc<AtomicBool>) -> Config {
        let (from, network, alive) = (self.number(), self.inner.network.clone(), alive.clone());
        let dial = move |endpoint: &Endpoint| {
            // Ports below `PORT` map to host 0, which does not exist.
            let to = endpoint.uri().port_u16().unwrap_or_default().saturating_sub(PORT);
            let (network, alive) = (network.clone(), alive.clone());
            // h2 forgets a reset stream after a second of real time, which would make runs depend on the host's load.
            let endpoint = endpoint.clone().http2_reset_stream_duration(Duration::MAX);
            endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
                let (network, alive) = (network.clone(), alive.clone());
                async move { network.connect(from, to, &alive).await.map(TokioIo::new) }
            }))
        };
        let settings = self.state().settings;
        Config {
            data: self.state().folder.clone(),
            peer_address: format!("127.0.0.1:{}", PORT + self.number()),
            via: BTreeMap::new(),
            profile: settings.profile,
            strict_wait_ms_max: None,
            failover_wait_ms_max: Some(1_500),
            read_leases: settings.leases,
            log_cache_bytes: 1 << 20,
            state_cache_bytes: 1 << 20,
            log_entries_kept: 6,
            leader_placement_window: Duration::from_millis(settings.leader_placement_window_ms),
            snapshot_every: 6,
            log_bytes_max: 64 << 20,
            store_incarnation: 0,
            insecure: true,
            token: None,
            existing_store: None,
            bucket: None,
            seal_keys: consensus::SealKeys::default(),
            witness: false,
            login: false,
            format_level_max: state::FORMAT_LEVEL,
            dial: Some(Dial(Arc::new(dial))),
        }
    }

    /// Creates a node on this host and starts it.
    pub async fn bootstrap(&self, mode: BootstrapMode) -> Result<(), consensus::bootstrap::Error> {
        self.machine().run(self.clone().create_node(mode)).await
    }

    async fn create_node(self, mode: BootstrapMode) -> Result<(), consensus::bootstrap::Error> {
        let (tasks, alive) = (Tasks::new(), Arc::new(AtomicBool::new(true)));
        let config = self.config(&alive);
        let Site { region, zone } = self.site();
        let member =
            if region == self.number() { format!("r{region}") } else { format!("r{region}-{}", self.number()) };
        let node = NewNode {
            region: RegionName::parse(&format!("r{region}")).expect("valid region name"),
            member: MemberName::parse(&member).expect("valid member name"),
            zone: zone.map(|zone| AvailabilityZone::parse(&format!("z{zone}")).expect("valid zone name")),
            storage: StorageKind::Disk,
            location: Coordinates::default(),
            public_url: format!("http://r{}.example.com", self.number()),
            peer_address: config.peer_address.clone(),
            certificate: Vec::new(),
        };
        let (store, folder) = (self.store(), config.data.clone());
        let format: consensus::bootstrap::FormatStore = Box::new(move |_, _| Ok(store.into()));
        let handle = match mode {
            BootstrapMode::Init(durability) => Handle::init(config, node, durability, format, tasks.clone()).await?,
            BootstrapMode::Join { peer, replace } => {
                let peer = format!("127.0.0.1:{}", PORT + peer);
                Handle::join(config, peer, node, replace, format, tasks.clone()).await?
            }
        };
        self.serve(&folder, NodeProcess { handle: Arc::new(handle), tasks, alive });
        Ok(())
    }

    /// Starts the node from the data on disk.
    pub async fn start(&self) -> Result<(), consensus::bootstrap::Error> {
        self.machine().run(self.clone().open_node()).await
    }

    async fn open_node(self) -> Result<(), consensus::bootstrap::Error> {
        let (tasks, alive) = (Tasks::new(), Arc::new(AtomicBool::new(true)));
        let config = self.config(&alive);
        let folder = config.data.clone();
        match Handle::open(config, Some(self.store().into()), tasks.clone()).await? {
            OpenOutcome::Unjoined => {}
            OpenOutcome::Member(handle) => self.serve(&folder, NodeProcess { handle: Arc::new(handle), tasks, alive }),
        }
        Ok(())
    }

    fn serve(&self, folder: &Path, running: NodeProcess) {
        if self.state().folder != folder {
            // The host lost power during startup.
            return stop_process(running);
        }
        let mut routes = tonic::service::RoutesBuilder::default();
        running.handle.add_services(&mut routes);
        let listener = self.inner.network.listen(self.number());
        running.tasks.spawn(TaskKind::Listener, "peer-listener", serve_peers(routes, listener));
        self.inner.trace.log(&format!("host {} serves as node {}", self.number(), running.handle.identity().node));
        let mut state = self.state();
        state.node = Some(running.handle.identity().node);
        state.running = Some(running);
    }

    /// Disconnects and stops the node, then switches to the drive with the surviving data.
    pub fn on_power_loss(&self, reset_connections: bool) {
        self.inner.network.disconnect(self.number(), reset_connections);
        let running = {
            let mut state = self.state();
            (state.drive, state.folder) = self.inner.disks.successor(state.drive);
            state.running.take()
        };
        self.inner.trace.log(&format!("host {} crashed", self.number()));
        if let Some(running) = running {
            self.machine().enter(|| stop_process(running));
        }
        self.inner.crashed.notify_one();
    }

    /// Captures the node id and the durable contents of the disk.
    pub fn capture(&self) -> (Option<NodeId>, DirectoryImage) {
        let State { node, folder, .. } = &*self.state();
        (*node, self.inner.disks.durable_image(folder).expect("failed to read the host's files"))
    }

    /// Restores a captured node id and disk onto an empty host.
    pub fn restore(&self, (node, image): &(Option<NodeId>, DirectoryImage)) {
        let mut state = self.state();
        state.node = *node;
        self.inner.disks.restore(image, &state.folder, state.drive).expect("failed to restore the host's files");
    }

    /// Replaces the disk with an earlier capture. The node must be down.
    pub fn revert(&self, snapshot: &(Option<NodeId>, DirectoryImage)) {
        {
            let mut state = self.state();
            let (drive, folder) = self.inner.disks.mount_beside(state.drive);
            state.drive = drive;
            state.folder = folder;
            state.has_lost_entries = true;
        }
        self.restore(snapshot);
    }

    pub fn has_lost_entries(&self) -> bool {
        self.state().has_lost_entries
    }

    /// True if the log entry at `index`, or a later one, would survive a power loss now.
    pub fn has_durable_entry(&self, index: u64) -> bool {
        let disks = &self.inner.disks;
        let (_, image) = self.capture();
        let (drive, folder) = disks.mount_beside(self.drive());
        let newest = || -> Result<Option<Entry>, kv::database::Error> {
            disks.restore(&image, &folder, drive).expect("failed to copy the host's files");
            Database::open(&folder.join("raft.redb"), 1 << 20, &[ENTRIES])?.write()?.table(ENTRIES)?.last()
        };
        let is_in_log = newest().is_ok_and(|newest| newest.is_some_and(|(key, _)| *key >= index.to_be_bytes()[..]));
        // Right after a snapshot is installed, the log is empty or still has its old entries.
        is_in_log || applied_index(&folder.join("state.redb")).is_ok_and(|applied| applied >= Some(index))
    }

    /// Flips one bit in a log entry. The node must be down.
    pub fn corrupt_log_entry(&self, rng: &SeededRng) -> Result<(), kv::database::Error> {
        self.state().has_lost_entries = true;
        let log = Database::open(&self.state().folder.join("raft.redb"), 1 << 20, &[ENTRIES])?;
        let entries: Vec<Entry> = log.read()?.scan_all(ENTRIES)?.collect::<Result<_, _>>()?;
        let Some(newest) = entries.last() else { return Ok(()) };
        // Favor the newest entry, because no other node may have it.
        let (key, mut value) = if rng.percent(50) { newest } else { rng.pick(&entries) }.clone();
        let offset = usize::try_from(rng.in_range(0..value.len() as u64)).expect("offset fits in usize");
        value[offset] ^= 1 << rng.in_range(0..8);
        let write = log.write()?;
        write.table(ENTRIES)?.put(&key, &value)?;
        write.commit(CommitMode::Durable)
    }

    pub async fn wait_for_crash(&self) {
        self.inner.crashed.notified().await;
    }

    /// Waits until the node requests a restart, which it does when a failed disk recovers.
    pub async fn wait_for_restart_request(&self) {
        loop {
            let tasks = self.state().running.as_ref().map(|running| running.tasks.clone());
            match tasks {
                Some(tasks) => return tasks.failed().await,
                None => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

/// A crashed node's tasks can no longer affect the run. Stop them so that they do not waste CPU time.
fn stop_process(NodeProcess { handle, tasks, alive }: NodeProcess) {
    alive.store(false, Ordering::Release);
    tasks.cancel();
    Tasks::new().spawn(TaskKind::Request, "end", async move {
        drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, handle.shutdown()).await);
    });
}

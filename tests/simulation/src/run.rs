//! Runs one plan: starts a cluster, injects faults under load, heals them, and checks that all nodes converge.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use consensus::ReadConsistency;
use domain::NodeId;
use futures_util::future::join_all;
use state::View;
use tokio::runtime::RngSeed;
use tokio::time::{Instant, sleep, timeout};

use crate::clients::{Clients, History};
use crate::disk::{DirectoryImage, Disks, PowerLossCallback};
use crate::host::{BootstrapMode, Host};
use crate::invariants::InvariantChecker;
use crate::machine;
use crate::network::Network;
use crate::plan::{Event, LEADER, Plan, SPARE_HOSTS};
use crate::rng::SeededRng;
use crate::trace::Trace;
use crate::verdict::Verdict;

/// Timeout for cluster startup, and for convergence after healing.
const PHASE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long after healing a node that cannot start may wait for repair from its peers before it is replaced.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(10);
const CONCURRENT_CLIENTS: usize = 4;

/// The result and statistics of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The trace's step count and hash.
    pub trace: (u64, u64),
    /// The first violation, if the run failed.
    pub violation: Option<String>,
    /// Acknowledged writes.
    pub writes: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// Completed linearizable reads.
    pub reads: u64,
    pub elections: u64,
    pub crashes: u64,
    /// Raft snapshots installed.
    pub snapshots: u64,
    /// Simulated time.
    pub duration_ms: u64,
}

/// The simulated cluster and its environment.
pub(crate) struct World {
    plan: Plan,
    pub(crate) network: Network,
    pub(crate) disks: Disks,
    pub(crate) trace: Trace,
    verdict: Verdict,
    pub(crate) hosts: Vec<Host>,
    /// Keeps alive the host list that the power-loss callback references weakly.
    _callback_hosts: Arc<Mutex<Vec<Host>>>,
    pub(crate) rng: SeededRng,
    healed_at: Cell<Option<Instant>>,
    /// Hosts whose Raft log was corrupted on purpose.
    pub(crate) corrupted_hosts: RefCell<BTreeSet<u16>>,
}

/// The node id and disk image of each host in a bootstrapped cluster.
type ClusterImage = Vec<(Option<NodeId>, DirectoryImage)>;

/// A temporary directory, on tmpfs if available. Deleted on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new(seed: u64) -> Self {
        static NUMBER: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
        let memory = Path::new("/dev/shm");
        let parent = if memory.is_dir() { memory.to_path_buf() } else { std::env::temp_dir() };
        let number = NUMBER.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        TempDir(parent.join(format!("longshore-simulation-{}-{number}-{seed}", std::process::id())))
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

/// Runs a plan on this thread. `verbose` prints every step.
pub fn run(plan: &Plan, verbose: bool) -> Outcome {
    let cluster_image = (!plan.should_bootstrap).then(|| cached_cluster_image(plan.hosts));
    simulate(plan, verbose, async |world| world.run(cluster_image).await)
}

/// Bootstraps a cluster of the given size once per process, from a fixed seed, and caches its image.
fn cached_cluster_image(hosts: u16) -> &'static ClusterImage {
    static IMAGES: [OnceLock<ClusterImage>; 8] = [const { OnceLock::new() }; 8];
    IMAGES[usize::from(hosts)].get_or_init(|| {
        let bootstrap = async |world: World| {
            world.bootstrap().await;
            // Let the background work that follows bootstrap finish.
            sleep(Duration::from_secs(2)).await;
            assert_eq!(world.verdict.violation(), None, "bootstrap without faults must succeed");
            world.hosts[..usize::from(hosts)].iter().map(Host::capture).collect()
        };
        // Simulation state is thread-local, and this thread may already be running a simulation.
        std::thread::scope(|scope| scope.spawn(|| simulate(&Plan::bootstrap_only(hosts), false, bootstrap)).join())
            .expect("bootstrap thread panicked")
    })
}

fn simulate<T>(plan: &Plan, verbose: bool, scenario: impl AsyncFnOnce(World) -> T) -> T {
    let folder = TempDir::new(plan.seed);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&plan.seed.to_le_bytes()))
        .build()
        .expect("failed to build the tokio runtime");
    runtime.block_on(async {
        let trace = Trace::new(verbose);
        let _machine = machine::install(plan.seed, &trace);
        consensus::simulated::inject(plan.bug);
        scenario(World::new(plan.clone(), &folder.0, trace)).await
    })
}

impl World {
    fn new(plan: Plan, root: &Path, trace: Trace) -> Self {
        let rng = |stream| SeededRng::new(plan.seed, stream);
        let network = Network::new(rng(4), trace.clone());
        let callback_hosts: Arc<Mutex<Vec<Host>>> = Arc::default();
        let on_power_loss: PowerLossCallback = {
            // Hosts own the disks, so a strong reference back would leak both.
            let callback_hosts = Arc::downgrade(&callback_hosts);
            Arc::new(move |drive| {
                let Some(callback_hosts) = callback_hosts.upgrade() else { return };
                let hosts = callback_hosts.lock().unwrap_or_else(PoisonError::into_inner).clone();
                // Half of the crashes reset connections, like a killed process. The rest notify no peer, like a power
                // loss.
                hosts.iter().filter(|host| host.drive() == drive).for_each(|host| host.on_power_loss(drive % 2 == 0));
            })
        };
        let disks = Disks::new(rng(5), trace.clone(), on_power_loss);
        let database_disks = disks.clone();
        kv::database::simulated::install(Some(Rc::new(move |path| database_disks.open(path))));
        let profile =
            |number| if plan.wan_host == Some(number) { consensus::Profile::Wan } else { consensus::Profile::Lan };
        let host = |number| Host::new(number, profile(number), root, &network, &disks, &trace);
        let hosts: Vec<Host> = (1..=plan.hosts + SPARE_HOSTS).map(host).collect();
        callback_hosts.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&hosts);
        World {
            rng: rng(6),
            healed_at: Cell::default(),
            corrupted_hosts: RefCell::default(),
            plan,
            network,
            disks,
            trace,
            verdict: Verdict::default(),
            hosts,
            _callback_hosts: callback_hosts,
        }
    }

    pub(crate) fn host(&self, number: u16) -> &Host {
        let is_leader = |host: &&Host| host.handle().is_some_and(|handle| handle.quorum().is_leader);
        match number {
            LEADER => self.hosts.iter().find(is_leader).unwrap_or(&self.hosts[0]),
            number => &self.hosts[usize::from(number) - 1],
        }
    }

    async fn run(self, cluster_image: Option<&ClusterImage>) -> Outcome {
        let clients = Clients {
            hosts: &self.hosts,
            trace: &self.trace,
            verdict: &self.verdict,
            write_percent: self.plan.write_percent,
            writes_paused_until: Cell::default(),
            random_commands: self.plan.random_commands,
            rng: SeededRng::new(self.plan.seed, 7),
            history: RefCell::default(),
        };
        let mut checker = InvariantChecker::default();
        {
            let scenario = async {
                let startup = async {
                    match cluster_image {
                        Some(cluster_image) => self.start_from_image(cluster_image).await,
                        None => self.bootstrap().await,
                    }
                };
                match timeout(PHASE_TIMEOUT, startup).await {
                    Ok(()) => self.run_scenario(&clients).await,
                    Err(_) => self.verdict.fail(&self.trace, "cluster startup timed out".to_owned()),
                }
            };
            tokio::select! {
                biased;
                () = scenario => {}
                () = checker.run(&self.hosts, &self.trace, &self.verdict) => {}
            }
        }
        let History { acknowledged, rejected, attempted_writes, reads, .. } = clients.history.take();
        Outcome {
            trace: self.trace.fingerprint(),
            violation: self.verdict.violation(),
            writes: acknowledged.len() as u64,
            unknown: attempted_writes - (acknowledged.len() + rejected.len()) as u64,
            reads,
            elections: checker.elections() as u64,
            crashes: self.disks.crashes(),
            snapshots: checker.snapshots(),
            duration_ms: self.trace.now_ms(),
        }
    }

    /// Initializes the cluster on the first host and joins the others to it.
    async fn bootstrap(&self) {
        for host in &self.hosts[..usize::from(self.plan.hosts)] {
            let first = host.number() == 1;
            let mode = if first { BootstrapMode::Init } else { BootstrapMode::Join { member: 1, replace: None } };
            if let Err(error) = host.bootstrap(mode).await {
                return self.verdict.fail(&self.trace, format!("host {} failed to bootstrap: {error}", host.number()));
            }
            while !host.handle().is_some_and(|handle| handle.is_voter() && handle.claim().is_some()) {
                sleep(Duration::from_millis(10)).await;
            }
        }
        self.trace.log("cluster bootstrapped");
    }

    async fn start_from_image(&self, cluster_image: &ClusterImage) {
        for (host, image) in self.hosts.iter().zip(cluster_image) {
            host.restore(image);
            self.start(host).await;
        }
        while !self.hosts.iter().any(|host| host.handle().is_some_and(|handle| handle.quorum().has_quorum)) {
            sleep(Duration::from_millis(10)).await;
        }
        self.trace.log("cluster started");
    }

    async fn run_scenario(&self, clients: &Clients<'_>) {
        let started = Instant::now();
        let events = self.plan.events.iter().map(|planned| async move {
            tokio::time::sleep_until(started + Duration::from_millis(planned.at_ms)).await;
            self.trace.log(&planned.to_string());
            self.execute(planned, clients).await;
        });
        // Healing does not cancel events, so a join in progress continues afterwards.
        let events = async {
            join_all(events).await;
            std::future::pending::<()>().await;
        };
        let supervisors = join_all(self.hosts.iter().map(|host| self.supervise(host)));
        let workload = join_all((0..CONCURRENT_CLIENTS).map(|_| clients.run()));
        let phases = async {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(started + Duration::from_millis(self.plan.duration_ms)) => {}
                _ = workload => {}
            }
            self.heal();
            if timeout(PHASE_TIMEOUT, self.await_convergence(clients)).await.is_err() {
                self.verdict
                    .fail(&self.trace, format!("nodes did not converge after healing: {}", self.describe_hosts()));
            }
        };
        tokio::select! {
            biased;
            () = phases => {}
            () = events => {}
            _ = supervisors => {}
        }
    }

    /// Restarts the host's node after every crash. A node that has not finished bootstrap is restarted by its join
    /// instead.
    async fn supervise(&self, host: &Host) {
        loop {
            tokio::select! {
                biased;
                () = host.wait_for_crash() => {}
                () = host.wait_for_restart_request() => {
                    self.disks.cut_power(host.drive(), 100);
                    continue;
                }
            }
            while host.node().is_some() && host.handle().is_none() {
                let downtime_ms =
                    if self.healed_at.get().is_some() { 20 } else { *self.rng.pick(&[20, 20, 200, 1_000, 3_000]) };
                sleep(Duration::from_millis(downtime_ms)).await;
                self.start(host).await;
            }
        }
    }

    pub(crate) async fn start(&self, host: &Host) {
        let Err(error) = host.start().await else { return };
        let error = strip_temp_dir(&error.to_string());
        self.trace.log(&format!("host {} failed to start: {error}", host.number()));
        let needs_replacement = error.contains("--replace");
        if needs_replacement && !self.corrupted_hosts.borrow().contains(&host.number()) {
            self.verdict.fail(
                &self.trace,
                format!("host {} failed to start although its disk is intact: {error}", host.number()),
            );
        }
        // Replace the node as the error advises, once its peers have had time to repair it.
        if needs_replacement && self.healed_at.get().is_some_and(|healed_at| healed_at.elapsed() > REPAIR_WAIT_MAX) {
            let replace = host.node();
            host.wipe_disk();
            while host.handle().is_none() {
                let member = self.rng.pick(&self.hosts).number();
                if let Err(error) = host.bootstrap(BootstrapMode::Join { member, replace }).await {
                    let error = strip_temp_dir(&error.to_string());
                    self.trace.log(&format!("failed to replace host {}: {error}", host.number()));
                    sleep(Duration::from_millis(300)).await;
                }
            }
        }
    }

    fn heal(&self) {
        self.healed_at.set(Some(Instant::now()));
        self.trace.log("healing all faults");
        self.network.heal();
        self.network.set_conditions(0, 4);
        for host in &self.hosts {
            self.disks.heal(host.drive());
        }
    }

    /// Waits until every member has acknowledged a write and all are at the same revision, then checks their state.
    async fn await_convergence(&self, clients: &Clients<'_>) {
        let mut written = BTreeSet::new();
        loop {
            sleep(clients.retry_delay()).await;
            let members = self.members().await;
            for host in &members {
                if !written.contains(&host.number())
                    && let Some(handle) = host.handle()
                    && clients.write(&handle).await
                {
                    written.insert(host.number());
                }
            }
            let views: Vec<View> = members.iter().filter_map(|host| host.handle()?.local_view().ok()).collect();
            let is_same = views.windows(2).all(|pair| pair[0].revision() == pair[1].revision());
            let has_all = views.len() == members.len() && members.iter().all(|host| written.contains(&host.number()));
            if is_same && has_all && !members.is_empty() && have_same_voters(&members) {
                for view in views {
                    clients.check(&view);
                    view.check_invariants(self.has_changed_members());
                }
                return;
            }
        }
    }

    fn has_changed_members(&self) -> bool {
        self.plan.events.iter().any(|planned| matches!(planned.event, Event::Join { .. } | Event::Remove { .. }))
    }

    /// Returns the current members according to a linearizable read. Empty if no node can serve one.
    async fn members(&self) -> Vec<Host> {
        for handle in self.hosts.iter().filter_map(Host::handle) {
            let Ok(view) = handle.view(ReadConsistency::Linearizable, None).await else { continue };
            let Ok(nodes) = view.nodes() else { continue };
            let is_member = |host: &&Host| nodes.iter().any(|node| !node.removed && Some(node.id) == host.node());
            return self.hosts.iter().filter(is_member).cloned().collect();
        }
        Vec::new()
    }

    fn describe_hosts(&self) -> String {
        let describe = |host: &Host| match host.handle() {
            Some(handle) => format!("host {}: {:?}", host.number(), handle.quorum()),
            None => format!("host {}: down", host.number()),
        };
        self.hosts.iter().map(describe).collect::<Vec<_>>().join("; ")
    }
}

fn have_same_voters(members: &[Host]) -> bool {
    let mut voter_sets = members.iter().filter_map(|host| Some(host.handle()?.voters()));
    let first = voter_sets.next();
    voter_sets.all(|voters| Some(&voters) == first.as_ref())
}

/// Strips the run's temporary directory from a message, because it differs between runs of the same seed.
fn strip_temp_dir(message: &str) -> String {
    let plain = message.split(' ').map(|word| word.rsplit_once("/host-").map_or(word, |(_, file)| file));
    plain.collect::<Vec<&str>>().join(" ")
}

//! A local cluster of node processes that a test can start, kill, partition, wipe and restore.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use test_support::ports::Ports;

use crate::admin::ClusterStatus;
use crate::binaries;
use crate::bucket::{self, MinioServer};
use crate::certificate;
use crate::client::Client;
use crate::config::{self, Settings};
use crate::layout::Member;
use crate::logs;
use crate::mesh::Mesh;
use crate::operator::Operator;
use crate::process::Process;
pub use crate::region::{HttpTransport, Region};
use crate::registry::Registry;
use crate::slots::Slots;
use crate::wait;

/// Names of the regions of a cluster without a layout, in the order they join.
pub const NAMES: &[&str] = &[
    "paris", "virginia", "tokyo", "sydney", "oslo", "santiago", "nairobi", "mumbai", "lagos", "seoul", "toronto",
    "dubai",
];

/// Codes of the warnings that every cluster may log, because the machine causes them and not the test.
const ALWAYS_ALLOWED: &[&str] = &[
    // On a busy machine, nodes miss heartbeats and hold an election.
    "quorum_lost",
    "serving_stale_reads",
    "unreachable_leader_stepping_down",
    // An election interrupts these background tasks, which then retry.
    "leader_task_failed",
    "key_rotation_failed",
    "node_certificate_renewal_failed",
    // A shared disk can stall for seconds.
    "disk_stalled",
    "volume_probe_failed",
    "unfit_leader_stepping_down",
    // The limit on open files can be low.
    "connection_limit_reduced",
];

/// The default timeout for waiting on a condition. It allows for slow machines.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// How a cluster is started.
#[derive(Clone, Debug)]
pub struct Options {
    /// `auto`, `lan` or `wan`. The default is `wan`, whose long timeouts tolerate a busy machine.
    pub profile: &'static str,
    /// Durability of all repositories.
    pub durability: &'static str,
    pub transport: HttpTransport,
    /// Require authentication. The clients that [`Cluster`] returns are logged in.
    pub login: bool,
    /// The member that each node becomes. If it is empty, each node is a region with a name from [`NAMES`].
    pub layout: Vec<Member>,
    /// Route all traffic between nodes through proxies.
    pub meshed: bool,
    /// Round-trip time between regions. Links between siblings have no delay. Requires `meshed`.
    pub round_trip: Duration,
    /// `section.key` and TOML value, for every node.
    pub settings: Vec<(&'static str, String)>,
    /// Like `settings`, for all members of the named region.
    pub region_settings: BTreeMap<&'static str, Vec<(&'static str, String)>>,
    /// Like `settings`, for the last node only.
    pub last_region_settings: Vec<(&'static str, String)>,
    /// Codes of the warnings and errors that this test expects in the logs. See [`logs::unexpected_lines`].
    pub allowed: Vec<&'static str>,
    /// Another `longshore-node` to create the cluster with. Restarts use this build.
    pub first_binary: Option<PathBuf>,
    /// The nodes count their allocations, for [`crate::heap::usage`].
    pub counts_heap: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            profile: "wan",
            durability: "majority",
            transport: HttpTransport::Plain,
            login: false,
            layout: Vec::new(),
            meshed: false,
            round_trip: Duration::ZERO,
            settings: Vec::new(),
            region_settings: BTreeMap::new(),
            last_region_settings: Vec::new(),
            allowed: Vec::new(),
            first_binary: None,
            counts_heap: false,
        }
    }
}

impl Options {
    /// Only for a test that runs by area and waits for nodes to detect a failure. A busy machine then causes elections
    /// at any time, so the test must retry its writes, and cannot rely on a node to remain the leader. A very busy one
    /// keeps no leader at all.
    pub fn short_timeouts() -> Options {
        Options { profile: "lan", ..Options::default() }
    }

    /// For a test of network faults: proxies between the regions.
    pub fn meshed() -> Options {
        Options { meshed: true, ..Options::default() }
    }

    /// For a test that allows no stale read and no refusal: requests wait for a leader for 30 seconds.
    #[must_use]
    pub fn with_long_waits(mut self) -> Options {
        self.settings
            .extend(["reads.strict_wait_max", "reads.failover_wait_max"].map(|key| (key, config::quoted("30s"))));
        self
    }

    /// For a test that takes the quorum away: requests then fail after one second, instead of three or ten.
    #[must_use]
    pub fn with_short_failover_wait(mut self) -> Options {
        self.settings.push(("reads.failover_wait_max", config::quoted("1s")));
        self
    }

    /// Stores the blobs of each region of the layout in `bucket`, under the region's name. Witnesses get no bucket.
    #[must_use]
    pub fn with_bucket(mut self, server: &MinioServer, bucket: &str) -> Options {
        for member in self.layout.iter().filter(|member| !member.is_witness) {
            self.region_settings.entry(member.region).or_default().extend(server.settings(bucket, member.region));
        }
        self
    }

    fn member(&self, index: usize) -> Member {
        if self.layout.is_empty() { Member::plain(NAMES[index]) } else { self.layout[index] }
    }
}

/// A local cluster. A test process runs at most two per core at a time.
pub struct Cluster {
    /// The nodes, in the order of the layout. Without a layout, each is a region.
    pub regions: Vec<Region>,
    /// The proxies between the nodes, if [`Options::meshed`] is set.
    pub mesh: Option<Mesh>,
    options: Options,
    nodes_admitted: u64,
    directory: Option<TempDir>,
    _ports: Ports,
    _slots: Slots,
}

impl Cluster {
    /// Starts `count` nodes and waits until all of them accept pushes.
    pub async fn start(count: usize, options: Options) -> Cluster {
        Cluster::start_with_spare(count, 0, options).await
    }

    /// Like [`Cluster::start`], and also configures `spare` nodes without starting or joining them.
    pub async fn start_with_spare(count: usize, spare: usize, options: Options) -> Cluster {
        let mut cluster = Cluster::uninitialized(count + spare, options).await;
        for index in 0..count {
            cluster.regions[index]
                .start_binary(cluster.options.first_binary.as_ref().unwrap_or(&binaries::binaries().node), &[]);
        }
        cluster.init(0).await;
        for index in 1..count {
            cluster.join(index, 0, None).await;
        }
        cluster.await_ready().await;
        if cluster.options.login {
            cluster.require_login().await;
        }
        cluster
    }

    /// Turns on authentication and creates a robot with full permissions.
    async fn require_login(&mut self) {
        let endpoint = self.regions[0].endpoint();
        let run = |arguments: &[&str]| {
            let output = binaries::cli().args(arguments).args(["--endpoint", &endpoint]).output();
            let output = output.expect("cluster-cli runs");
            assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        };
        let secret = run(&["robot", "create", "tests"]);
        run(&["grant", "tests", "all", ""]);
        run(&["access", "require-login"]);
        self.regions.iter_mut().for_each(|region| region.login = Some(format!("tests:{secret}")));
        for region in self.regions.iter().filter(|region| region.is_running()) {
            let client = Client::new(region.registry()).with_tokens();
            let request = || crate::client::HttpRequest::new(http::Method::GET, "/v2/");
            wait::until("the region to issue and require tokens", WAIT_TIMEOUT, || async {
                let responses = (client.send(request()).await, client.logged_out().send(request()).await);
                let is_enforced =
                    matches!(&responses, (Ok(with), Ok(without)) if with.status == 200 && without.status == 401);
                if is_enforced { Ok(()) } else { Err(format!("{responses:?}")) }
            })
            .await;
        }
    }

    /// Creates the directories and configuration of `count` nodes without starting them.
    pub async fn uninitialized(count: usize, options: Options) -> Cluster {
        let slots = Slots::for_cluster().await;
        let directory = tempfile::Builder::new().prefix("longshore-").tempdir().expect("a temporary directory");
        let members: Vec<Member> = (0..count).map(|index| options.member(index)).collect();
        let mesh = if options.meshed { Some(Mesh::start(&members).await) } else { None };
        raise_open_file_limit();
        let ports = Ports::reserve(u16::try_from(3 * count).expect("a cluster has few regions"));
        let mut regions = Vec::new();
        for (index, member) in members.into_iter().enumerate() {
            let region_dir = directory.path().join(member.name);
            fs::create_dir_all(&region_dir).expect("the temporary directory is writable");
            let [http, peer, operator] = [0, 1, 2].map(|offset| ports.address(3 * index + offset));
            let transport = options.transport;
            regions.push(Region {
                name: member.name,
                member,
                http,
                transport,
                peer,
                operator,
                node: 0,
                login: None,
                counts_heap: options.counts_heap,
                directory: region_dir,
                process: None,
            });
        }
        let directory = Some(directory);
        let cluster = Cluster { regions, mesh, options, nodes_admitted: 0, directory, _ports: ports, _slots: slots };
        for index in 0..count {
            cluster.configure(index, &[]);
        }
        cluster
    }

    /// Writes a region's configuration file for its next start. `overrides` take precedence over the options.
    pub fn configure(&self, index: usize, overrides: &[(&str, String)]) {
        let region = &self.regions[index];
        let mut settings: Settings = config::base(region.http, region.peer, &region.data(), self.options.profile);
        settings.set("metrics.listen", config::quoted(region.operator));
        if region.transport != HttpTransport::Plain {
            let pair = certificate::shared();
            for (key, name, text) in
                [("http.certificate", "registry.crt", &pair.certificate), ("http.key", "registry.key", &pair.key)]
            {
                let file = region.directory.join(name);
                fs::write(&file, text).expect("the temporary directory is writable");
                settings.set(key, format!("{:?}", file.display().to_string()));
            }
        }
        if let Some(mesh) = &self.mesh {
            settings.set("peer.via", config::via(&mesh.via(index)));
        }
        let last = if index + 1 == self.regions.len() { &self.options.last_region_settings[..] } else { &[] };
        let name = self.directory().file_name().unwrap_or_default().to_string_lossy();
        let first_sibling = self.members_of(region.member.region)[0];
        for (key, value) in bucket::external_store_settings(first_sibling, &name) {
            settings.set(key, value);
        }
        let of_region = self.options.region_settings.get(region.member.region).into_iter().flatten();
        for (key, value) in self.options.settings.iter().chain(of_region).chain(last) {
            settings.set(key, value.clone());
        }
        for (key, value) in overrides {
            settings.set(key, value.clone());
        }
        fs::write(region.directory.join("node.toml"), settings.render()).expect("the temporary directory is writable");
    }

    /// The indexes of a region's nodes, whether they run or not.
    pub fn members_of(&self, region: &str) -> Vec<usize> {
        (0..self.regions.len()).filter(|index| self.regions[*index].member.region == region).collect()
    }

    /// The temporary directory that holds all nodes.
    pub fn directory(&self) -> &Path {
        self.directory.as_ref().expect("the directory is only taken on drop").path()
    }

    /// Bootstraps the cluster on one region.
    pub async fn init(&mut self, index: usize) {
        self.route_next_node(index);
        let region = &self.regions[index];
        let durability = self.options.durability;
        let description = format!("{} to initialize the cluster", region.name);
        let node = wait::until(&description, WAIT_TIMEOUT, || async {
            let mut admin = region.admin().await?;
            let status = admin.node_status().await?;
            if status.is_member { Ok(status.node) } else { admin.init_as(region.member, durability).await }
        })
        .await;
        wait::until("the admin socket to appear", WAIT_TIMEOUT, || async {
            let endpoint = region.endpoint();
            if endpoint.starts_with("unix:") { Ok(()) } else { Err(endpoint) }
        })
        .await;
        self.record_node_id(index, node);
    }

    /// Joins node `index` to the cluster through node `through`.
    pub async fn join(&mut self, index: usize, through: usize, replace: Option<u64>) {
        self.route_next_node(index);
        let region = &self.regions[index];
        let contact = &self.regions[through];
        let peer = contact.peer.to_string();
        let description = format!("{} to join", region.name);
        let node = wait::until(&description, WAIT_TIMEOUT, || async {
            let mut admin = region.admin().await?;
            let status = admin.node_status().await?;
            if status.is_member {
                return Ok(status.node);
            }
            let token = contact.admin().await?.create_join_token(region.member.region).await?;
            admin.join_as(&peer, region.member, replace, &token).await
        })
        .await;
        self.record_node_id(index, node);
    }

    /// Points the proxies for the next node id at this region, because peers dial a node as soon as it is admitted.
    fn route_next_node(&mut self, index: usize) {
        let peer = self.regions[index].peer;
        let next = self.nodes_admitted + 1;
        let round_trip = self.options.round_trip;
        if let Some(mesh) = &mut self.mesh {
            mesh.register_node(next, index, peer);
            mesh.delay_all(round_trip);
        }
    }

    fn record_node_id(&mut self, index: usize, node: u64) {
        self.nodes_admitted += 1;
        assert_eq!(node, self.nodes_admitted, "node ids must be allocated in join order");
        self.regions[index].node = node;
    }

    /// Waits until every running node accepts pushes, is ready, and votes if it is meant to.
    pub async fn await_ready(&self) {
        let running: Vec<&Region> = self.regions.iter().filter(|region| region.is_running()).collect();
        for region in &running {
            if !region.member.is_witness {
                self.await_pushable(region).await;
            }
        }
        let regions = running.iter().map(|region| region.member.region).collect::<BTreeSet<_>>().len();
        wait::until("all regions to be ready", WAIT_TIMEOUT, || async {
            let status = self.cluster_status().await?;
            let is_ready = |region: &&Region| status.member(region.name).is_some_and(|member| member.is_ready);
            // Without siblings, every node votes.
            let has_voters = status.voters.len() >= regions && (regions == running.len() || !status.is_vote_pending);
            let is_done = running.iter().all(is_ready) && has_voters;
            if is_done { Ok(()) } else { Err(format!("{status:?}")) }
        })
        .await;
    }

    /// Waits until a region reports that it accepts pushes.
    pub async fn await_pushable(&self, region: &Region) {
        let client = Client::new(region.registry());
        let description = format!("{} to accept pushes (log {})", region.name, region.log().display());
        wait::until(&description, WAIT_TIMEOUT, || async {
            let request = crate::client::HttpRequest::new(http::Method::GET, "/readyz?for=push")
                .with_timeout(Duration::from_secs(3));
            let response = client.send(request).await.map_err(|failure| format!("{failure:?}"))?;
            if response.status.is_success() { Ok(()) } else { Err(format!("{} {}", response.status, response.text())) }
        })
        .await;
    }

    /// Waits until every running node has measured its round trip to the others. Replication prefers measured peers.
    pub async fn await_round_trips(&self) {
        let running = || self.regions.iter().filter(|region| region.is_running());
        for region in running() {
            wait::until(&format!("{} to measure its links", region.name), WAIT_TIMEOUT, || async {
                let measured = region.status().await?.measured_peers;
                if measured + 1 >= running().count() { Ok(()) } else { Err(format!("it has measured {measured}")) }
            })
            .await;
        }
    }

    /// The cluster status from the first region that responds.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, String> {
        let mut last_error = "no region is running".to_owned();
        for region in self.regions.iter().filter(|region| region.is_running()) {
            match async { region.admin().await?.cluster_status().await }.await {
                Ok(status) => return Ok(status),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Waits until the cluster has the highest format level that its first node supports, and returns that level.
    pub async fn await_newest_level(&self) -> u64 {
        let operator = Operator(self.regions[0].endpoint());
        wait::until("the newest format level", WAIT_TIMEOUT, || async {
            let status: serde_json::Value =
                serde_json::from_str(&operator.try_run("status --json").await?).expect("JSON");
            let node = &status["regions"][0]["nodes"][0]["status"];
            match status["format_level"].as_u64() {
                Some(level) if node["format_level_max"] == level => Ok(level),
                _ => Err(status.to_string()),
            }
        })
        .await
    }

    /// Waits for a leader and returns its index. If several regions claim leadership, the highest term wins.
    pub async fn leader(&self) -> usize {
        wait::until("a leader", WAIT_TIMEOUT, || async {
            let mut found: Option<(u64, usize)> = None;
            for (index, region) in self.regions.iter().enumerate().filter(|(_, region)| region.is_running()) {
                if let Ok(status) = region.status().await
                    && status.is_leader
                    && status.has_quorum
                {
                    found = found.max(Some((status.term, index)));
                }
            }
            found.map(|(_, index)| index).ok_or_else(|| "no leader".to_owned())
        })
        .await
    }

    /// Transfers leadership to a voter, which also pins it to that node's region.
    pub async fn make_leader(&self, index: usize) {
        let region = &self.regions[index];
        wait::until(&format!("{} to lead", region.name), WAIT_TIMEOUT, || async {
            region.admin().await?.transfer_leader(&region.node.to_string()).await?;
            if region.status().await?.is_leader { Ok(()) } else { Err("it is a follower".to_owned()) }
        })
        .await;
    }

    /// The index of a running follower.
    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        let follows = |(index, region): (usize, &Region)| (index != leader && region.is_running()).then_some(index);
        self.regions.iter().enumerate().find_map(follows).expect("more than one region runs")
    }

    /// Kills a region with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.regions[index].process.take().expect("the region runs").kill();
    }

    /// Kills a region and deletes all its data.
    pub fn destroy(&mut self, index: usize) {
        self.kill(index);
        fs::remove_dir_all(self.regions[index].data()).expect("a dead region's data can be removed");
    }

    /// Hands over a region's process, so that the caller can stop it while the cluster is borrowed elsewhere.
    pub fn take_process(&mut self, index: usize) -> Process {
        self.regions[index].process.take().expect("the region runs")
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub async fn stop(&mut self, index: usize) {
        let mut process = self.take_process(index);
        process.terminate();
        let status = process.await_exit(WAIT_TIMEOUT).await;
        assert!(status.success(), "{} exited with {status} after SIGTERM", self.regions[index].name);
    }

    /// Restarts a killed or stopped region.
    pub fn restart(&mut self, index: usize) {
        self.regions[index].start();
    }

    /// Replaces the node of a destroyed member with a new node and an empty store.
    pub async fn rejoin(&mut self, index: usize, through: usize) {
        let old = self.regions[index].node;
        self.regions[index].start();
        self.join(index, through, Some(old)).await;
    }

    /// Panics unless [`Options::meshed`] is set.
    pub fn links(&self) -> &Mesh {
        self.mesh.as_ref().expect("`Options::meshed` is set")
    }

    /// Partitions a node from all others, also from its siblings. Its clients can still reach it.
    pub fn partition(&self, index: usize) {
        self.links().partition(index);
    }

    /// Closes every connection between a node and the others.
    pub fn reset(&self, index: usize) {
        self.links().reset(index);
    }

    /// Undoes [`Cluster::partition`].
    pub fn heal(&self, index: usize) {
        self.links().heal(index);
    }

    /// A client of one node.
    pub fn at(&self, index: usize) -> Registry {
        Registry::at(self.regions[index].registry())
    }

    /// A client that sends its requests to all nodes round-robin.
    pub fn round_robin(&self) -> Registry {
        Registry::round_robin(self.regions.iter().map(|region| region.registry()))
    }

    /// Waits until the replication backlog of every running node is empty.
    pub async fn await_empty_backlog(&self, timeout: Duration) {
        wait::until("the backlog to be empty", timeout, || async {
            let status = self.cluster_status().await?;
            let running = self.regions.iter().filter(|region| region.is_running());
            let members = running.filter_map(|region| status.member(region.name));
            let lagging: Vec<_> = members.filter(|member| member.backlog_blobs > 0).collect();
            if lagging.is_empty() { Ok(()) } else { Err(format!("{lagging:?}")) }
        })
        .await;
    }

    /// Waits until all running regions have applied the same index, and compares their state hashes.
    pub async fn assert_same_state(&self, timeout: Duration) {
        let hashes = wait::until("all regions to apply the same index", timeout, || async {
            let mut hashes = Vec::new();
            for region in self.regions.iter().filter(|region| region.is_running()) {
                let status = region.status().await?;
                hashes.push((region.name, status.state_hash));
            }
            let first = hashes.first().map(|(_, (index, _))| *index);
            let same = hashes.iter().all(|(_, (index, _))| Some(*index) == first);
            if same { Ok(hashes) } else { Err(format!("{hashes:?}")) }
        })
        .await;
        let differ = hashes.iter().any(|(_, hash)| *hash != hashes[0].1 || hash.1.is_empty());
        assert!(!differ, "state hashes differ at the same index: {hashes:?}");
    }

    /// Shuts down all regions and fails on unexpected warnings or errors in their logs.
    pub async fn finish(mut self) {
        // The shutdown itself can cost the last regions their quorum, which is not worth counting.
        self.record_always_allowed_warnings();
        for region in self.regions.iter().filter(|region| region.is_running()) {
            region.process().terminate();
        }
        for region in &mut self.regions {
            if let Some(mut process) = region.process.take() {
                let status = process.await_exit(WAIT_TIMEOUT).await;
                assert!(status.success(), "{} exited with {status} after SIGTERM", region.name);
            }
        }
        let unexpected_log_lines = self.unexpected_log_lines();
        assert!(unexpected_log_lines.is_empty(), "unexpected log lines:\n{}", unexpected_log_lines.join("\n"));
    }

    /// Appends lines of the form `CODE COUNT TEST` to the file that `LONGSHORE_TEST_WARNINGS` names, for `.ci/summary`.
    fn record_always_allowed_warnings(&self) {
        let Some(path) = std::env::var_os("LONGSHORE_TEST_WARNINGS") else { return };
        let file = fs::OpenOptions::new().create(true).append(true).open(path);
        let mut file = file.expect("LONGSHORE_TEST_WARNINGS names a writable file");
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("unnamed test");
        for (code, count) in self.regions.iter().flat_map(|region| logs::count_codes(&region.log())) {
            if ALWAYS_ALLOWED.contains(&code.as_str()) {
                // A single write keeps the lines of parallel tests apart.
                let line = format!("{code} {count} {test}\n");
                file.write_all(line.as_bytes()).expect("the file of warnings is writable");
            }
        }
    }

    fn unexpected_log_lines(&self) -> Vec<String> {
        let mut all = Vec::new();
        let allowed = [self.options.allowed.as_slice(), ALWAYS_ALLOWED].concat();
        for region in &self.regions {
            let found = logs::unexpected_lines(&region.log(), &allowed);
            all.extend(found.into_iter().map(|line| format!("{}: {line}", region.name)));
        }
        all
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for region in &mut self.regions {
            region.process = None;
        }
        // Keep the files of a failed test for debugging.
        if std::thread::panicking()
            && let Some(directory) = self.directory.take()
        {
            println!("files of the failed test are kept in {}", directory.keep().display());
            self.unexpected_log_lines().iter().take(20).for_each(|line| println!("{line}"));
            for region in &self.regions {
                println!("the log of {} ends with:\n{}", region.name, logs::tail(&region.log()));
            }
        }
    }
}

/// Tests that run in parallel hold more sockets than the usual soft limit of 1,024 allows.
pub(crate) fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("a soft limit can rise to the hard limit");
}

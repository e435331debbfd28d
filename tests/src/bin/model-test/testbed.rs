//! The processes and files under test, and the transcript of what was done to them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use test_support::ports::Ports;
use tests::bucket::MinioServer;
use tests::cluster::{Cluster, Options, Region};
use tests::config::quoted;
use tests::layout::Member;
use tests::proxy::Proxy;
use tests::source_registry::{Auth, SourceRegistry};
use tests::volume::{Snapshot, Volume};
use tests::{binaries, environment, faketime};

use crate::clock::Clock;
use crate::swarm::{Feature, Swarm};

/// The machine for restore drills, clones and edge sites. It follows the members of the layout.
const SPARE: Member = Member::plain("spare");
/// The CLI's exit code for a temporary failure, after which a change may have taken effect.
pub(crate) const TEMPORARY: i32 = 3;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
const BUCKET: &str = "blobs";

pub(crate) struct Output {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    /// Standard output, followed by standard error.
    pub(crate) text: String,
}

impl Output {
    pub(crate) fn is_ok(&self) -> bool {
        self.code == 0
    }

    /// The first JSON document, or null.
    pub(crate) fn json(&self) -> Value {
        serde_json::Deserializer::from_str(&self.stdout).into_iter().next().and_then(Result::ok).unwrap_or_default()
    }
}

pub(crate) struct Testbed {
    pub(crate) minio: Option<MinioServer>,
    pub(crate) cluster: Cluster,
    /// The upstream, the source of imports and the target of mirrors, all in one.
    pub(crate) remote: SourceRegistry,
    pub(crate) clock: Option<Clock>,
    /// One for each member, if the seed has DNS.
    pub(crate) name_servers: Vec<SocketAddr>,
    /// The directory that holds the blob files of each member.
    stores: Vec<PathBuf>,
    /// The configuration of each machine, without its addresses and paths.
    settings: Vec<Vec<(&'static str, String)>>,
    /// Reserves the addresses that nodes have moved to.
    ports: Vec<Ports>,
    _delays: Vec<Proxy>,
    transcript: RefCell<Vec<String>>,
    is_verbose: bool,
}

impl Testbed {
    pub(crate) async fn new(swarm: &Swarm, is_verbose: bool) -> Testbed {
        let layout = [swarm.layout, &[SPARE]].concat();
        let mut cluster =
            Cluster::uninitialized(layout.len(), Options { profile: "auto", layout, ..Options::default() }).await;
        let name_servers = if swarm.has(Feature::Dns) { assign_addresses(&mut cluster) } else { Vec::new() };
        let directory = cluster.directory();
        for (name, text) in [("backup.key", "5a".repeat(32)), ("password", "secret".to_owned())] {
            fs::write(directory.join(name), text).expect("the test directory is writable");
            fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o600)).expect("the file exists");
        }
        let clock = swarm.has(Feature::Hours).then(|| Clock::create_or_skip(directory)).flatten();
        let minio = swarm.has(Feature::Buckets).then(|| MinioServer::start_or_skip(directory, &[BUCKET])).flatten();
        let mut stores = Vec::new();
        let mut delays = Vec::new();
        let mut all_settings = Vec::new();
        for (index, node) in cluster.regions.iter().enumerate() {
            let mut settings = vec![
                ("storage.hot_bytes", "0".to_owned()),
                ("storage.cache_bytes", if swarm.has_pull_cache { "\"1GiB\"" } else { "0" }.to_owned()),
                ("writes.response_max", "\"5s\"".to_owned()),
                ("import.directories", format!("[{:?}]", directory.join("exports"))),
            ];
            if let Some(minio) = minio.as_ref().filter(|_| node.member != SPARE) {
                // The first region keeps a prefix of its own. Siblings share theirs without the setting.
                let is_shared = swarm.is_bucket_shared && node.member.region != swarm.layout[0].region;
                let prefix = if is_shared { "shared" } else { node.member.region };
                settings.extend(minio.settings(BUCKET, prefix));
                settings.push(("storage.bucket_shared", is_shared.to_string()));
                stores.push(directory.join("objects").join(BUCKET).join(prefix));
            } else {
                stores.push(node.data().join("blobs/data"));
            }
            if swarm.has(Feature::Distance) && node.member != SPARE {
                let proxy = Proxy::listen().await.expect("a port is free");
                proxy.set_target(node.peer.to_string());
                proxy.delay(Duration::from_millis(5));
                settings.push(("peer.address", quoted(proxy.address())));
                delays.push(proxy);
            }
            settings.extend(name_servers.get(index).into_iter().flat_map(|server| dns_settings(node.http, *server)));
            cluster.configure(index, &settings);
            all_settings.push(settings);
        }
        fs::create_dir(directory.join("exports")).expect("the test directory is writable");
        let remote = SourceRegistry::in_memory().await;
        remote.set_auth(Auth::basic("ci:secret"));
        Testbed {
            minio,
            cluster,
            remote,
            clock,
            name_servers,
            stores,
            settings: all_settings,
            ports: Vec::new(),
            _delays: delays,
            transcript: RefCell::default(),
            is_verbose,
        }
    }

    pub(crate) fn name(&self, member: usize) -> &'static str {
        self.cluster.regions[member].name
    }

    /// The index of the machine that belongs to no member.
    pub(crate) fn spare(&self) -> usize {
        self.cluster.regions.len() - 1
    }

    /// The directory of the member's bucket prefix, if the members use buckets.
    pub(crate) fn bucket(&self, member: usize) -> Option<&Path> {
        self.minio.as_ref().map(|_| self.stores[member].as_path())
    }

    pub(crate) fn note(&self, line: String) {
        if self.is_verbose {
            println!("{line}");
        }
        self.transcript.borrow_mut().push(line);
    }

    pub(crate) fn transcript(&self) -> String {
        self.transcript.borrow().join("\n")
    }

    /// Runs `cluster-cli` without a record in the transcript.
    pub(crate) async fn query(&self, member: usize, arguments: &str) -> Output {
        let mut command = binaries::cli();
        let home = if member == self.spare() { "spare-home" } else { "home" };
        command.env("LONGSHORE_HOME", self.cluster.directory().join(home));
        command.env("LONGSHORE_ENDPOINTS", self.cluster.regions[member].endpoint());
        self.execute(command, arguments).await
    }

    pub(crate) async fn cli(&self, member: usize, arguments: &str) -> Output {
        self.record(member, &format!("cluster-cli {arguments}"), self.query(member, arguments).await)
    }

    /// Runs a subcommand of `longshore-node`.
    pub(crate) async fn node(&self, member: usize, arguments: &str) -> Output {
        let arguments = format!("{arguments} --config {}/node.toml", self.name(member));
        let output = self.execute(environment::node_command(), &arguments).await;
        self.record(member, &format!("longshore-node {arguments}"), output)
    }

    /// Arguments are separated by spaces, and may be in single quotes.
    async fn execute(&self, command: Command, arguments: &str) -> Output {
        let mut command = tokio::process::Command::from(command);
        command.args(arguments.split_whitespace().map(|word| word.trim_matches('\'')));
        command.envs(self.clock.iter().flat_map(Clock::variables));
        command.current_dir(self.cluster.directory()).stdin(Stdio::null()).kill_on_drop(true);
        let Ok(output) = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await else {
            return Output { code: TEMPORARY, stdout: String::new(), text: "error: the command hangs".to_owned() };
        };
        let output = output.expect("the program starts");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let text = format!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
        Output { code: output.status.code().unwrap_or(-1), stdout, text }
    }

    fn record(&self, member: usize, command: &str, output: Output) -> Output {
        let error = output.text.lines().find(|line| line.starts_with("error")).unwrap_or_default();
        let result = if output.is_ok() { String::new() } else { format!(", exit {} {error}", output.code) };
        self.note(format!("{command}    # {}{result}", self.name(member)));
        if self.is_verbose {
            output.text.lines().for_each(|line| println!("    | {line}"));
        }
        output
    }

    pub(crate) fn start(&mut self, member: usize) {
        self.note(format!("longshore-node --config {}/node.toml &", self.name(member)));
        let variables = self.clock.as_ref().map(Clock::variables).unwrap_or_default();
        self.cluster.regions[member].start_with(&variables);
    }

    /// Starts a node whose wall clock is ahead of the others'. `library` is the path of libfaketime.
    pub(crate) fn start_with_skew(&mut self, member: usize, library: &str, minutes: i64) {
        let passed = self.clock.as_ref().map_or(0, |clock| clock.offset_minutes);
        let offset = format!("{:+}m", minutes.saturating_add_unsigned(passed));
        self.note(format!("faketime -f {offset} longshore-node --config {}/node.toml &", self.name(member)));
        self.cluster.regions[member].start_with(&faketime::variables(library, &offset));
    }

    /// Gives a machine the settings of `member` and the `extra` ones, for its next start.
    pub(crate) fn configure(&self, machine: usize, member: usize, extra: &[(&'static str, String)]) {
        self.cluster.configure(machine, &[&self.settings[member][..], extra].concat());
    }

    /// Kills the node, and gives it another peer address.
    pub(crate) fn change_address(&mut self, member: usize) {
        self.kill(member);
        let ports = Ports::reserve(1);
        self.note(format!("# {} moves to {}", self.name(member), ports.address(0)));
        self.cluster.regions[member].peer = ports.address(0);
        self.ports.push(ports);
        self.configure(member, member, &[]);
    }

    pub(crate) fn snapshot(&self, member: usize) -> Snapshot {
        self.note(format!("# snapshot of {}", self.name(member)));
        self.cluster.regions[member].snapshot()
    }

    /// Kills the node, and replaces a volume.
    pub(crate) fn revert(&mut self, member: usize, snapshot: &Snapshot, volume: Volume) {
        self.kill(member);
        self.note(format!("# {} gets volumes from the snapshot: {volume:?}", self.name(member)));
        self.cluster.regions[member].revert(snapshot, volume);
    }

    /// Leaves the spare machine empty, with its own settings.
    pub(crate) fn release_spare(&mut self) {
        self.wipe(self.spare());
        self.configure(self.spare(), self.spare(), &[]);
        remove(&self.cluster.directory().join("spare-home"));
    }

    pub(crate) fn kill(&mut self, member: usize) {
        if self.cluster.regions[member].is_running() {
            self.note(format!("kill -9 %?{}", self.name(member)));
            self.cluster.kill(member);
        }
    }

    /// Kills the node and empties its disk. A bucket stays.
    pub(crate) fn wipe(&mut self, member: usize) {
        self.kill(member);
        self.note(format!("rm -rf {}/data", self.name(member)));
        remove(&self.cluster.regions[member].data());
    }

    /// Deletes the blob files whose digest starts with a hex digit up to `last`.
    pub(crate) fn delete_blob_files(&self, member: usize, last: char) {
        let store = &self.stores[member];
        self.note(format!("rm -rf {}/**/sha256/[0-{last}]*/*", store.display()));
        let end = format!("sha256:{last}g");
        blob_files(store).iter().filter(|(digest, _)| *digest < end).for_each(|(_, path)| remove(path));
    }

    /// The blobs of which the member's store has a file.
    pub(crate) fn replicas(&self, member: usize) -> BTreeSet<String> {
        blob_files(&self.stores[member]).into_iter().map(|(digest, _)| digest).collect()
    }

    /// The blobs on the node's own disk, including cached and staged ones.
    pub(crate) fn blobs_on_disk(&self, member: usize) -> BTreeSet<String> {
        blob_files(&self.cluster.regions[member].data()).into_iter().map(|(digest, _)| digest).collect()
    }

    /// Stops the nodes, and saves their files and logs from deletion.
    pub(crate) fn keep_files(mut self) -> PathBuf {
        (0..=self.spare()).for_each(|member| self.kill(member));
        self.minio = None;
        let kept = self.cluster.directory().with_extension("failed");
        fs::rename(self.cluster.directory(), &kept).expect("the test directory can be renamed");
        kept
    }
}

/// Gives each member its own loopback address, and returns the addresses of the name servers. They share a port number
/// that the cluster has reserved.
fn assign_addresses(cluster: &mut Cluster) -> Vec<SocketAddr> {
    let port = cluster.regions[0].operator.port();
    let members = cluster.regions.iter_mut().filter(|node| node.member != SPARE);
    let assign = |(node, host): (&mut Region, u8)| {
        node.http.set_ip([127, 81, 0, host].into());
        SocketAddr::new(node.http.ip(), port)
    };
    members.zip(1..).map(assign).collect()
}

fn dns_settings(registry: SocketAddr, name_server: SocketAddr) -> [(&'static str, String); 4] {
    [
        ("http.plain", "true".to_owned()),
        ("http.public_url", quoted(format!("http://{registry}"))),
        ("dns.listen", quoted(name_server)),
        ("dns.addresses", format!("[{}]", quoted(registry.ip()))),
    ]
}

fn remove(path: &Path) {
    let result = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    assert!(!path.exists(), "could not remove {}: {result:?}", path.display());
}

/// Finds the entries that have a digest in their name. MinIO stores each object as a directory.
fn blob_files(directory: &Path) -> Vec<(String, PathBuf)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_name().to_string_lossy().split(['-', '.']).find(|part| part.len() == 64) {
            Some(hex) => found.push((format!("sha256:{hex}"), entry.path())),
            None => found.extend(blob_files(&entry.path())),
        }
    }
    found
}

//! Nodes that are configured by environment variables alone, and that initialize or join by themselves.

mod api_server;
mod shared_secret;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use domain::calendar::format_rfc3339;
use http::{Method, StatusCode};
use serde_json::Value;
use tempfile::TempDir;
use test_support::ports::Ports;
use tests::client::{Client, HttpRequest};
use tests::cluster::WAIT_TIMEOUT;
use tests::environment::node_command;
use tests::layout::PARIS;
use tests::process::Process;
use tests::{binaries, wait};

pub(crate) struct Node {
    pub(crate) process: Option<Process>,
    directory: TempDir,
    ports: Ports,
    variables: Vec<(&'static str, String)>,
}

impl Node {
    pub(crate) fn new(region: &str, mode: &str) -> Node {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut node = Node { process: None, directory, ports: Ports::reserve(2), variables: Vec::new() };
        node.set("LONGSHORE_HTTP_LISTEN", node.ports.address(0));
        node.set("LONGSHORE_PEER_LISTEN", node.peer());
        node.set("LONGSHORE_METRICS_LISTEN", "127.0.0.1:0");
        node.set("LONGSHORE_STORAGE_DATA", node.path("data").display());
        node.set("LONGSHORE_STORAGE_PREFIXES_MAX", "0s");
        node.set("LONGSHORE_STORAGE_RESERVE_BYTES", "64MiB");
        node.set("LONGSHORE_BOOTSTRAP_MODE", mode);
        node.set("LONGSHORE_BOOTSTRAP_REGION", region);
        node.set("LONGSHORE_BOOTSTRAP_TOKEN_FILE", "token");
        node.set("LONGSHORE_BOOTSTRAP_INIT_FILE", "init");
        node
    }

    pub(crate) fn set(&mut self, variable: &'static str, value: impl ToString) {
        self.variables.push((variable, value.to_string()));
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn peer(&self) -> SocketAddr {
        self.ports.address(1)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("the test directory is writable");
    }

    /// Kills the node if it runs, and starts it with an empty log.
    pub(crate) fn start(&mut self) {
        self.process = None;
        self.write("log", "");
        let mut command = node_command();
        command.current_dir(self.directory.path()).envs(self.variables.clone());
        self.process = Some(Process::spawn(&mut command, &self.path("log")));
    }

    fn start_with_empty_volume(&mut self) {
        self.process = None;
        fs::remove_dir_all(self.path("data")).expect("a data directory");
        self.start();
    }

    fn identity(&self) -> Option<String> {
        fs::read_to_string(self.path("data/identity")).ok()
    }

    async fn await_log(&self, text: &str) {
        wait::until(text, WAIT_TIMEOUT, || async {
            let log = fs::read_to_string(self.path("log")).expect("a log");
            if log.contains(text) { Ok(()) } else { Err(log) }
        })
        .await;
    }

    async fn await_status(&self, path: &str, status: StatusCode) {
        let client = Client::new(self.ports.address(0).to_string());
        wait::until(path, WAIT_TIMEOUT, || async {
            match client.send(HttpRequest::new(Method::GET, path)).await {
                Ok(response) if response.status == status => Ok(()),
                _ => Err(fs::read_to_string(self.path("log")).expect("a log")),
            }
        })
        .await;
    }

    async fn await_ready(&self) {
        self.await_status("/readyz?for=push", StatusCode::OK).await;
    }

    async fn create_token(&self, region: &str) -> String {
        let endpoint = format!("unix:{}", self.path("data/admin.sock").display());
        cli(&["token", "create", "--join", "--quiet", "--region", region, "--endpoint", &endpoint]).await
    }
}

/// Retries, because a killed node may have been the leader.
async fn cli(arguments: &[&str]) -> String {
    wait::until("cluster-cli to succeed", WAIT_TIMEOUT, || async {
        let output = binaries::cli().args(arguments).output().expect("cluster-cli runs");
        let [out, err] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        assert!(!err.contains("lsj1-"), "standard error must not show a token");
        if output.status.success() { Ok(out) } else { Err(err) }
    })
    .await
}

/// Paris may initialize for another hour.
async fn three_regions() -> [Node; 3] {
    let mut nodes = [Node::new("paris", "init"), Node::new("virginia", "join"), Node::new("tokyo", "join")];
    let peers = nodes.iter().rev().map(|node| node.peer().to_string()).collect::<Vec<_>>().join(",");
    let now_s = UNIX_EPOCH.elapsed().expect("a time after 1970").as_secs();
    for node in &mut nodes {
        node.set("LONGSHORE_BOOTSTRAP_PEERS", &peers);
        node.set("LONGSHORE_BOOTSTRAP_INIT_BEFORE", format_rfc3339((now_s + 3600) * 1000));
        node.start();
    }
    nodes[0].await_ready().await;
    for (node, region) in nodes[1..].iter().zip(["virginia", "tokyo"]) {
        node.write("token", &nodes[0].create_token(region).await);
    }
    let endpoint = format!("unix:{}", nodes[0].path("data/admin.sock").display());
    wait::until("three voters", WAIT_TIMEOUT, || async {
        let status = cli(&["status", "--json", "--endpoint", &endpoint]).await;
        if status.matches("\"votes\":true").count() == 3 { Ok(()) } else { Err(status) }
    })
    .await;
    nodes
}

#[tokio::test]
#[ignore = "runs by area"]
async fn first_region_with_a_lost_volume_creates_no_second_cluster() {
    let [mut paris, mut virginia, mut tokyo] = three_regions().await;
    (virginia.process, tokyo.process) = (None, None);
    paris.start_with_empty_volume();
    paris.await_log("must confirm that it has no cluster").await;
    // Members restart with the same variables, and their used tokens do no harm.
    virginia.start();
    tokyo.start();
    tokyo.await_ready().await;
    paris.await_log("already belongs to a cluster").await;
    assert_eq!(paris.identity(), None);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn region_with_a_lost_volume_is_replaced_only_by_an_operator() {
    let [paris, _virginia, mut tokyo] = three_regions().await;
    let identity = tokyo.identity().expect("tokyo is a member");
    let old_node = identity.lines().find_map(|line| line.strip_prefix("node = ")).expect("a node id");
    tokyo.start_with_empty_volume();
    tokyo.await_log("bootstrap_blocked").await;
    // Unlike the used one, this token would permit a replacement.
    let token = paris.create_token("tokyo").await;
    tokyo.write("token", &token);
    tokyo.start();
    tokyo.await_log("join --replace").await;
    assert_eq!(tokyo.identity(), None);
    let (member, node) = (paris.peer(), tokyo.peer());
    let join = format!("join {member} --node {node} --region tokyo --token {token} --replace {old_node} --yes");
    cli(&join.split_whitespace().collect::<Vec<_>>()).await;
    tokyo.await_ready().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn siblings_join_concurrently_with_one_token() {
    let mut nodes = ["init", "join", "join"].map(|mode| Node::new("paris", mode));
    let first = nodes[0].peer();
    for (node, member) in nodes.iter_mut().zip(PARIS) {
        node.set("LONGSHORE_BOOTSTRAP_MEMBER", member.name);
        node.set("LONGSHORE_BOOTSTRAP_ZONE", member.zone.expect("a zone"));
    }
    nodes[0].write("init", "");
    nodes[0].start();
    nodes[0].await_ready().await;
    let endpoint = format!("unix:{}", nodes[0].path("data/admin.sock").display());
    let create = ["token", "create", "--join", "--quiet", "--region", "paris", "--uses", "2", "--endpoint", &endpoint];
    let token = cli(&create).await;
    for node in &mut nodes[1..] {
        node.set("LONGSHORE_BOOTSTRAP_PEERS", first);
        node.write("token", &token);
        node.start();
    }
    let status = wait::until("three voters", WAIT_TIMEOUT, || async {
        let status = cli(&["status", "--json", "--endpoint", &endpoint]).await;
        if status.matches("\"votes\":true").count() == 3 { Ok(status) } else { Err(status) }
    })
    .await;
    let status: Value = serde_json::from_str(&status).expect("JSON");
    let members = status["regions"][0]["nodes"].as_array().expect("a list");
    for member in PARIS {
        let is_listed = |node: &Value| node["member"] == member.name && node["zone"].as_str() == member.zone;
        assert!(members.iter().any(is_listed), "{member:?} is missing from {status}");
    }
}

#[tokio::test]
async fn init_file_permits_one_cluster() {
    let mut paris = Node::new("paris", "init");
    paris.write("init", "");
    paris.start();
    paris.await_ready().await;
    paris.await_status("/v2/", StatusCode::UNAUTHORIZED).await;
    assert!(!paris.path("init").exists());
    // A member discards a permission that it does not need.
    let identity = paris.identity();
    paris.write("init", "");
    paris.start();
    paris.await_ready().await;
    assert_eq!(paris.identity(), identity);
    wait::until("the file to be deleted", WAIT_TIMEOUT, || async {
        if paris.path("init").exists() { Err("it exists".to_owned()) } else { Ok(()) }
    })
    .await;
    paris.start_with_empty_volume();
    paris.await_log("bootstrap_blocked").await;
    assert_eq!(paris.identity(), None);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn invalid_token_is_not_logged_and_can_be_corrected() {
    let (mut paris, mut tokyo) = (Node::new("paris", "init"), Node::new("tokyo", "join"));
    paris.write("init", "");
    paris.start();
    tokyo.set("LONGSHORE_BOOTSTRAP_PEERS", paris.peer());
    tokyo.write("token", "hunter2");
    tokyo.start();
    tokyo.await_log("does not hold a valid join token").await;
    paris.await_ready().await;
    tokyo.write("token", &format!("\u{feff} {}\r\n", paris.create_token("tokyo").await.trim()));
    tokyo.await_ready().await;
    let log = fs::read_to_string(tokyo.path("log")).expect("a log");
    assert!(!log.contains("hunter2") && !log.contains("lsj1-"), "{log}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn unreachable_node_keeps_its_token() {
    let (mut paris, mut tokyo, closed) = (Node::new("paris", "init"), Node::new("tokyo", "join"), Ports::reserve(1));
    paris.write("init", "");
    paris.start();
    paris.await_ready().await;
    tokyo.write("token", &paris.create_token("tokyo").await);
    tokyo.set("LONGSHORE_BOOTSTRAP_PEERS", paris.peer());
    tokyo.set("LONGSHORE_PEER_ADDRESS", closed.address(0));
    tokyo.start();
    tokyo.await_log("connection refused").await;
    assert_eq!(tokyo.identity(), None);
    tokyo.set("LONGSHORE_PEER_ADDRESS", tokyo.peer());
    tokyo.start();
    tokyo.await_ready().await;
}

#[test]
#[ignore = "runs by area"]
fn only_the_default_file_may_be_missing_and_only_with_variables() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let check = |arguments: &[&str], variable: &str| {
        let mut command = node_command();
        command.current_dir(directory.path()).args(["config", "check"]).args(arguments).env(variable, "data");
        command.output().expect("the node runs").status.code()
    };
    assert_eq!(check(&[], "LONGSHORE_STORAGE_DATA"), Some(0));
    assert_eq!(check(&[], "LONGSHORE_HOME"), Some(64));
    assert_eq!(check(&["--config", "node.toml"], "LONGSHORE_STORAGE_DATA"), Some(64));
}

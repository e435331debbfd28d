//! `cluster-cli` end to end: the `dev` lifecycle, exit codes, policies, tag rollback and decommissioning.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use http::{Method, StatusCode};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use test_support::ports::Ports;
use test_support::skip::{Requirement, skip};
use tests::binaries::{self, binaries};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::environment::{isolate, node_command};
use tests::image::{Image, Manifest};
use tests::registry::Registry;
use tests::slots::Slots;
use tests::{scale, wait};

/// A running `cluster-cli dev`.
struct DevCluster {
    child: Child,
    http: u16,
    peer: u16,
    log: std::path::PathBuf,
    _slots: Slots,
}

impl DevCluster {
    /// `flags` must give at most three nodes.
    async fn start(directory: &Path, ports: (u16, u16), flags: &str) -> DevCluster {
        let slots = Slots::for_dev().await;
        let log = directory.join("dev.log");
        let out = File::create(&log).expect("a temporary directory is writable");
        let err = out.try_clone().expect("a file can be shared");
        let (http, peer) = ports;
        let child = binaries::cli()
            .arg("dev")
            .args(flags.split(' '))
            .arg("--data")
            .arg(directory.join("data"))
            .arg("--node-binary")
            .arg(&binaries().node)
            .args(["--http-port", &http.to_string(), "--peer-port", &peer.to_string()])
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .spawn()
            .expect("cluster-cli starts");
        let dev = DevCluster { child, http, peer, log, _slots: slots };
        wait::until("dev to print `ready`", WAIT_TIMEOUT, || async {
            let output = dev.output();
            if output.lines().any(|line| line == "ready") { Ok(()) } else { Err(output) }
        })
        .await;
        dev
    }

    fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn region(&self, index: u16) -> Registry {
        let secret = std::fs::read_to_string(self.log.with_file_name("data/login")).expect("a login");
        Registry::at(format!("dev:{secret}@127.0.0.1:{}", self.http + index))
    }

    fn status(&self) -> Value {
        let endpoint = format!("127.0.0.1:{}", self.peer);
        let output = cli(&["status", "--json", "--endpoint", &endpoint]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("status --json prints JSON")
    }

    /// Process ids of the nodes.
    fn node_pids(&self) -> Vec<u64> {
        let status = self.status();
        let regions = status["regions"].as_array().expect("regions");
        let nodes = regions.iter().flat_map(|region| region["nodes"].as_array().expect("nodes"));
        nodes.filter_map(|node| node["status"]["process_id"].as_u64()).collect()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("our own child can be signalled");
    }

    /// Waits until `dev` and all its nodes have exited.
    async fn await_exit(&mut self, nodes: &[u64]) -> std::process::ExitStatus {
        let child = &mut self.child;
        let mut exit_status =
            || child.try_wait().expect("the child status is readable").ok_or("dev is still running".to_owned());
        let status = wait::until("dev to exit", WAIT_TIMEOUT, || std::future::ready(exit_status())).await;
        let ports: Vec<u16> = (0..3).flat_map(|index| [self.http + index, self.peer + index]).collect();
        wait::until("the nodes to exit with dev", WAIT_TIMEOUT, || async {
            let open = ports.iter().find(|port| TcpStream::connect(("127.0.0.1", **port)).is_ok());
            let alive = nodes.iter().find(|id| Path::new(&format!("/proc/{id}/cwd")).exists());
            match (open, alive) {
                (None, None) => Ok(()),
                found => Err(format!("a port is still open or a node is still running: {found:?}")),
            }
        })
        .await;
        status
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // `dev` is still running only if the test failed. Its nodes exit with it.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn cli(arguments: &[&str]) -> Output {
    binaries::cli().args(arguments).stdin(Stdio::null()).output().expect("cluster-cli runs")
}

/// The printed `curl` command must work as is, with TLS verification and credentials.
fn check_printed_curl_command(output: &str) {
    let line = output.lines().find(|line| line.starts_with("  curl --cacert ")).expect("a line for curl");
    assert!(line.contains(" https://"), "{line}");
    let result = isolate(&mut Command::new("sh")).args(["-c", line]).env("no_proxy", "*").output().expect("a shell");
    if result.status.code() == Some(127) {
        return skip(Requirement::Curl, "the line that dev prints for curl: curl is not installed");
    }
    let listed = String::from_utf8_lossy(&result.stdout);
    assert_eq!(listed, r#"{"repositories":["team/app"]}"#, "{}", String::from_utf8_lossy(&result.stderr));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn dev_starts_stops_and_resumes_three_regions() {
    let seed = scale::seed("dev");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let reserved = Ports::reserve(6);
    let ports = (reserved.port(0), reserved.port(3));
    let image = Image::new(seed, &[100_000]);
    let started = tokio::time::Instant::now();
    let mut dev = DevCluster::start(directory.path(), ports, "--regions 3").await;
    println!("dev was ready after {} ms", started.elapsed().as_millis());
    dev.region(0).push_image("team/app", "v1", &image).await.expect("pushed to the first region");
    dev.region(2).pull_image("team/app", "v1", &image).await.expect("the third region serves the image immediately");
    let output = dev.output();
    let anonymous = Registry::at(format!("127.0.0.1:{}", ports.0)).send(HttpRequest::new(Method::GET, "/v2/")).await;
    assert_eq!(anonymous.expect("a response").status, StatusCode::UNAUTHORIZED, "authentication is required");
    assert!(
        output.contains("docker login")
            && output.contains("docker push")
            && output.contains(&format!("127.0.0.1:{}", ports.0)),
        "{output}"
    );
    check_printed_curl_command(&output);
    let nodes = dev.node_pids();
    assert_eq!(nodes.len(), 3);
    dev.signal(Signal::TERM);
    let status = dev.await_exit(&nodes).await;
    assert!(status.success(), "dev exited with {status}: {}", dev.output());

    let mut dev = DevCluster::start(directory.path(), ports, "--regions 3").await;
    for index in 0..3 {
        let pulled = dev.region(index).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await;
        pulled.expect("the image survives a restart of dev");
    }
    // The nodes must also exit when `dev` gets SIGKILL.
    let nodes = dev.node_pids();
    dev.signal(Signal::KILL);
    dev.await_exit(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_pushes_to_each_region_and_pulls_from_the_others() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ports = Ports::reserve(6);
    let dev = DevCluster::start(directory.path(), (ports.port(0), ports.port(3)), "--demo").await;
    let output = dev.output();
    for (index, region) in (0..).zip(["paris", "virginia", "tokyo"]) {
        let count = |text: &str| output.matches(&format!("{text} {region} in ")).count();
        assert_eq!((count(") to"), count("pulled it from")), (1, 2), "{output}");
        for repository in ["demo/web", "demo/api", "demo/worker"] {
            assert_eq!(dev.region(index).tags(repository).await.expect("a tag list"), ["v1"]);
        }
    }
    assert!(output.contains(&format!("http://127.0.0.1:{}/console", dev.http)), "{output}");
    assert!(!output.contains("has no effect"), "{output}");
    assert_eq!(output.contains("trial build"), cfg!(debug_assertions), "{output}");
    let portable = "LONGSHORE_TEST_PORTABLE";
    for pid in dev.node_pids() {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).expect("the node is running");
        assert_eq!(String::from_utf8_lossy(&variables).contains(portable), std::env::var_os(portable).is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn refused_demo_leaves_the_cluster_running() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let reserved = Ports::reserve(6);
    let ports = (reserved.port(0), reserved.port(3));
    let mut dev = DevCluster::start(directory.path(), ports, "--regions 1").await;
    let image = Image::new(1, &[100]);
    dev.region(0).push_image("demo/api", "v1", &image).await.expect("a push");
    let endpoint = format!("127.0.0.1:{}", dev.peer);
    assert!(cli(&["policy", "set", "demo", "--immutable-tags", "v*", "--endpoint", &endpoint]).status.success());
    dev.signal(Signal::TERM);
    dev.await_exit(&[]).await;

    let dev = DevCluster::start(directory.path(), ports, "--regions 1 --demo").await;
    let output = dev.output();
    assert!(output.contains("pulled it from paris") && output.contains("warning: the demo stopped"), "{output}");
    assert!(!output.contains("Every pull"), "{output}");
    dev.region(0).pull_image("demo/api", "v1", &image).await.expect("the tag is unchanged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn dev_starts_members_on_consecutive_ports_and_adds_more_later() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let reserved = Ports::reserve(6);
    let ports = (reserved.port(0), reserved.port(3));
    let image = Image::new(1, &[1_000]);
    for members in [2_u16, 3] {
        let mut dev = DevCluster::start(directory.path(), ports, &format!("--regions 1 --members {members}")).await;
        if members == 2 {
            dev.region(0).push_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
        }
        let status = dev.status();
        assert_eq!(status["regions"].as_array().map(Vec::len), Some(1), "{status}");
        for index in 0..members {
            let node = &status["regions"][0]["nodes"][usize::from(index)];
            assert_eq!(node["member"], format!("paris-{}", index + 1), "{status}");
            assert_eq!(node["peer_address"], format!("127.0.0.1:{}", dev.peer + index));
            dev.region(index).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await.expect("a pull");
        }
        let nodes = dev.node_pids();
        assert_eq!(nodes.len(), usize::from(members));
        dev.signal(Signal::TERM);
        assert!(dev.await_exit(&nodes).await.success(), "{}", dev.output());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn exit_codes_and_messages_match_outcome() {
    let cluster = Cluster::start(2, Options::default()).await;
    let peer = |index: usize| cluster.regions[index].endpoint();
    let code = |arguments: &[&str]| {
        let output = cli(arguments);
        (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (status, message) = code(&["init", "--node", &peer(0), "--region", "paris"]);
    assert_eq!(status, 4, "init of a member: {message}");
    assert!(message.starts_with("error: "), "{message}");
    let reserved = Ports::reserve(1);
    let closed = reserved.address(0).to_string();
    let (status, message) = code(&["status", "--endpoint", &closed]);
    assert_eq!(status, 3, "unreachable endpoint: {message}");
    assert!(message.contains(&closed), "the error does not name the endpoint: {message}");
    let (status, message) = code(&["status", "--endpoint", &format!("{closed},{}", peer(1))]);
    assert_eq!(status, 0, "fallback to the next endpoint: {message}");
    let (status, message) = code(&["leave", "nowhere", "--yes", "--endpoint", &peer(0)]);
    assert_ne!(status, 0, "{message}");
    assert!(message.contains("nowhere"), "{message}");
    assert_eq!(code(&["no-such-verb"]).0, 2);

    // A closed pipe, as with `| head`, must not cause a panic.
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let listing = binaries::cli().args(["regions", "--endpoint", &peer(0)]).stdout(writer).output();
    let listing = listing.expect("cluster-cli runs");
    assert_eq!((listing.status.code(), listing.stderr.as_slice()), (Some(141), &b""[..]));

    // A successful write exits with 0.
    let (status, message) = code(&["policy", "set", "", "--durability", "local", "--yes", "--endpoint", &peer(0)]);
    assert_eq!(status, 0, "{message}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_set_merges_fields_and_show_resolves_prefix() {
    let cluster = Cluster::start(1, Options::default()).await;
    let endpoint = cluster.regions[0].endpoint();
    let set = |extra: &[&str]| cli(&[&["policy", "set", "team", "--endpoint", &endpoint], extra].concat());
    for extra in [&["--immutable-tags", "v*", "--immutable-tags", "1.?"][..], &["--sparse", "accept"]] {
        let done = set(extra);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    let policy_for = |repository: &str| {
        let output = cli(&["policy", "show", repository, "--json", "--endpoint", &endpoint]);
        let policy: Value = serde_json::from_slice(&output.stdout).expect("one policy is in force");
        (policy["prefix"].clone(), policy["sparse"].clone(), policy["immutable_tags"].clone())
    };
    assert_eq!(policy_for("team/api"), ("team".into(), true.into(), vec!["v*", "1.?"].into()));
    assert_eq!(policy_for("teams/api"), ("".into(), false.into(), Value::Array(Vec::new())));
    let refused = set(&["--immutable-tags", "a/b"]);
    assert_eq!(refused.status.code(), Some(2), "{}", String::from_utf8_lossy(&refused.stderr));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("`a/b`"));
    assert!(set(&["--immutable-tags", "", "--yes"]).status.success());
    assert_eq!(policy_for("team/api"), ("team".into(), true.into(), Value::Array(Vec::new())));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn tag_rollback_restores_previous_digest() {
    let seed = scale::seed("tags");
    let mut cluster = Cluster::start(1, Options::default()).await;
    let (registry, endpoint) = (cluster.at(0), cluster.regions[0].endpoint());
    let (old, new) = (Image::new(seed, &[1000]), Image::new(seed + 1, &[1000]));
    for image in [&old, &new] {
        registry.push_image("team/api", "latest", image).await.expect("the push succeeds");
    }
    let tags = |subcommand: &str, extra: &[&str]| {
        cli(&[&["tags", subcommand, "team/api:latest", "--json", "--endpoint", &endpoint], extra].concat())
    };
    let history = || {
        let output = tags("history", &[]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        let moves: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        moves
    };
    let first = history().pop().expect("two moves")["revision"].to_string();
    for (extra, image) in [(&[][..], &old), (&[], &new), (&["--to", &first], &old)] {
        assert!(tags("rollback", extra).status.success());
        registry.pull_image("team/api", "latest", image).await.expect("the rollback is visible immediately");
    }
    let digests: Vec<Value> = history().iter().map(|step| step["digest"].clone()).collect();
    let (a, b) = (Value::from(old.manifest.digest.as_str()), Value::from(new.manifest.digest.as_str()));
    assert_eq!(digests, [a.clone(), b.clone(), a.clone(), b, a]);
    assert_eq!(history()[0]["actor"], "local");

    let deleted = HttpRequest::new(Method::DELETE, "/v2/team/api/manifests/latest");
    registry.expect(deleted, StatusCode::ACCEPTED).await.expect("tags can be deleted");
    assert!(tags("rollback", &[]).status.success(), "rollback restores a deleted tag");
    registry.pull_image("team/api", "latest", &old).await.expect("the restored tag can be pulled");

    let gone = HttpRequest::new(Method::DELETE, format!("/v2/team/api/manifests/{}", new.manifest.digest));
    registry.expect(gone, StatusCode::ACCEPTED).await.expect("manifests can be deleted");
    assert_eq!(tags("rollback", &[]).status.code(), Some(4), "the previous manifest was deleted");
    assert_eq!(tags("rollback", &["--to", "1"]).status.code(), Some(2), "the tag did not exist at revision 1");
    let set = cli(&["policy", "set", "team", "--immutable-tags", "latest", "--endpoint", &endpoint]);
    assert!(set.status.success(), "{}", String::from_utf8_lossy(&set.stderr));
    registry.push_image("team/api", "other", &new).await.expect("other tags are mutable");
    assert_eq!(tags("rollback", &[]).status.code(), Some(4), "an immutable tag cannot be rolled back");
    registry.pull_image("team/api", "latest", &old).await.expect("nothing was changed");
    check_compaction(&mut cluster, seed).await;
    registry
        .pull_image_with_retries("team/api", "latest", &old, WAIT_TIMEOUT)
        .await
        .expect("the tag survives compaction");
    cluster.finish().await;
}

/// `longshore-node compact` reclaims the space of deleted manifests, refuses to run while the node is running, and is
/// crash-safe.
async fn check_compaction(cluster: &mut Cluster, seed: u64) {
    let registry = cluster.at(0);
    // The trash would keep the deleted manifests.
    let set =
        cli(&["policy", "set", "team/big", "--trash", "off", "--yes", "--endpoint", &cluster.regions[0].endpoint()]);
    assert!(set.status.success(), "{}", String::from_utf8_lossy(&set.stderr));
    let manifests: Vec<Manifest> = (0..60).map(|number| Manifest::padded_index(seed + number, 200_000)).collect();
    for manifest in &manifests {
        registry.put_manifest("team/big", &manifest.digest, manifest).await.expect("the manifest is accepted");
    }
    let (remaining, gone): (Vec<_>, Vec<_>) = manifests.iter().enumerate().partition(|(number, _)| number % 4 == 0);
    for (_, manifest) in gone {
        let deleted = HttpRequest::new(Method::DELETE, format!("/v2/team/big/manifests/{}", manifest.digest));
        registry.expect(deleted, StatusCode::ACCEPTED).await.expect("manifests can be deleted");
    }
    let state = cluster.regions[0].data().join("state.redb");
    let mut compact = node_command();
    compact.args(["compact", "--config"]).arg(cluster.regions[0].data().with_file_name("node.toml"));
    let refused = compact.output().expect("the node's program runs");
    let message = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(1), "{message}");
    assert!(message.contains("in use by a running node"), "{message}");

    cluster.stop(0).await;
    let printed = node_command()
        .args(["log", "--from", "2", "--config"])
        .arg(cluster.regions[0].data().with_file_name("node.toml"))
        .output()
        .expect("the node's program runs");
    let log = String::from_utf8_lossy(&printed.stdout).into_owned();
    let entries = log.lines().map(|line| serde_json::from_str(line).expect("each line is an object"));
    let is_ours = |entry: &serde_json::Value| entry["entry"] == "delete_manifest" && entry["repository"] == "team/big";
    let deletions: Vec<serde_json::Value> = entries.filter(is_ours).collect();
    assert!(deletions.len() == 45 && deletions[0]["committed"] == true, "{deletions:?}");
    assert!(!log.contains("\"revision\":1,"), "the output ignores --from");
    let file = || std::fs::metadata(&state).expect("the state file exists");
    let before = file();
    let mut child = compact.stdout(Stdio::null()).spawn().expect("the node's program runs");
    // Compaction may finish before this loop sees the file change.
    while file().modified().ok() == before.modified().ok() && matches!(child.try_wait(), Ok(None)) {
        std::thread::yield_now();
    }
    child.kill().expect("our own child can be killed");
    child.wait().expect("a killed child can be waited for");

    let done = compact.stdout(Stdio::piped()).output().expect("the node's program runs");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let output = String::from_utf8_lossy(&done.stdout).into_owned();
    let after = file().len();
    assert!(output.contains("state.redb: ") && output.contains(&format!("now {after}\n")), "{output}");
    assert!(after < before.len() / 2, "{} bytes became {after}", before.len());
    cluster.restart(0);
    cluster.await_ready().await;
    for (_, manifest) in remaining {
        let fetched = registry.manifest("team/big", &manifest.digest).await.expect("the manifest survives compaction");
        assert!(fetched.body == manifest.body, "{}", manifest.digest);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leave_waits_for_sole_replicas_to_be_copied() {
    let seed = scale::seed("leave refused");
    // Throttle replication, so that the other regions cannot fetch the blobs during the test.
    let slow = ("replication.bandwidth", "\"1KiB/s\"".to_owned());
    let settings = vec![slow];
    let cluster = Cluster::start(3, Options { durability: "local", settings, ..Options::default() }).await;
    let image = Image::new(seed, &[3_000_000]);
    let owner = cluster.follower().await;
    let endpoint = cluster.regions[cluster.leader().await].endpoint();
    let name = cluster.regions[owner].name;
    let set_placement = |regions: &str| {
        let set = cli(&["policy", "set", "team", "--placement", regions, "--yes", "--endpoint", &endpoint]);
        assert!(set.status.success(), "{}", String::from_utf8_lossy(&set.stderr));
    };
    set_placement(name);
    cluster.at(owner).push_image("team/app", "v1", &image).await.expect("durable in one region is enough");
    // The placement names no other region, so the blobs have nowhere to go.
    let refused = cli(&["leave", name, "--yes", "--endpoint", &endpoint]);
    let message = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(4), "{message}");
    assert!(message.contains("no region would be left to store the blobs of `team`"), "{message}");
    let dry = cli(&["leave", name, "--dry-run", "--endpoint", &endpoint]);
    let message = String::from_utf8_lossy(&dry.stdout).into_owned();
    assert!(message.contains(&image.blobs[1].digest()[..15]), "the blob is not named: {message}");
    assert!(message.contains("used by team/app\n"), "its repository is not named: {message}");

    set_placement("everywhere");
    let leave = ["leave", name, "--yes", "--endpoint", &endpoint];
    let mut leaving = binaries::cli();
    let leaving = leaving.args(leave).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut leaving = leaving.spawn().expect("cluster-cli runs");
    let mut progress = String::new();
    let out = leaving.stdout.take().expect("stdout is piped");
    BufReader::new(out).read_line(&mut progress).expect("leave prints its progress");
    assert!(progress.contains(&format!("stored only in {name}")), "{progress}");
    let pulled = cluster.at(owner).pull_image("team/app", "v1", &image).await;
    pulled.expect("the region keeps serving");
    let cancelled = cli(&["leave", name, "--cancel", "--endpoint", &endpoint]);
    assert!(cancelled.status.success(), "{}", String::from_utf8_lossy(&cancelled.stderr));
    let left = leaving.wait_with_output().expect("leave exits");
    let message = String::from_utf8_lossy(&left.stderr).into_owned();
    assert!(!left.status.success() && message.contains("was cancelled"), "{message}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pull_cache_serves_while_placement_regions_are_down() {
    let seed = scale::seed("cache");
    let mut cluster = Cluster::start(3, Options::default()).await;
    let owner = cluster.follower().await;
    let image = Image::new(seed, &[700_000, 3_000_000]);
    let endpoint = cluster.regions[cluster.leader().await].endpoint();
    let name = cluster.regions[owner].name;
    let set = cli(&["policy", "set", "team", "--placement", name, "--endpoint", &endpoint]);
    assert!(set.status.success(), "{}", String::from_utf8_lossy(&set.stderr));
    cluster.at(owner).push_image("team/app", "v1", &image).await.expect("durable in one region is enough");
    let others: Vec<usize> = (0..3).filter(|index| *index != owner).collect();
    let pulled = cluster.at(others[0]).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await;
    pulled.expect("the blobs are fetched through from their region");
    cluster.kill(owner);
    let pulled = cluster.at(others[0]).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await;
    pulled.expect("the pull cache serves the image");
    cluster.restart(owner);
    cluster.await_ready().await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cluster_keeps_serving_after_region_leaves() {
    let seed = scale::seed("leave");
    let mut cluster = Cluster::start(3, Options::default()).await;
    let owner = cluster.follower().await;
    let image = Image::new(seed, &[500_000]);
    cluster.at(owner).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let endpoint = cluster.regions[cluster.leader().await].endpoint();
    let name = cluster.regions[owner].name;
    let dry = cli(&["leave", name, "--dry-run", "--json", "--endpoint", &endpoint]);
    assert!(dry.status.success(), "{}", String::from_utf8_lossy(&dry.stderr));
    let output: Value = serde_json::from_slice(&dry.stdout).expect("--json prints JSON");
    assert_eq!(output["last_copies"].as_u64(), Some(0), "all regions hold everything: {output}");
    // With the third region down, quorum depends on the leaving region. Even `--force` must refuse.
    let third = (0..3).find(|index| cluster.regions[*index].endpoint() != endpoint && *index != owner);
    let third = third.expect("three regions");
    cluster.kill(third);
    for force in [&[][..], &["--force"]] {
        let refused = cli(&[&["leave", name, "--yes", "--endpoint", &endpoint], force].concat());
        let message = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!(refused.status.code(), Some(4), "{message}");
        assert!(message.contains(&format!("{} is unreachable", cluster.regions[third].name)), "{message}");
    }
    cluster.restart(third);
    cluster.await_ready().await;
    let left = cli(&["leave", name, "--yes", "--endpoint", &endpoint]);
    assert!(
        left.status.success(),
        "leave failed although all blobs are replicated: {}",
        String::from_utf8_lossy(&left.stderr)
    );
    for index in (0..3).filter(|index| *index != owner) {
        let pulled = cluster.at(index).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await;
        pulled.expect("the remaining regions serve pulls");
        let next = Image::new(seed + 1 + index as u64, &[1000]);
        let pushed = cluster.at(index).push_image_with_retries("team/app", "v2", &next, WAIT_TIMEOUT).await;
        pushed.expect("the remaining regions accept pushes");
    }
}

//! `cluster-cli debug bundle`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use futures_util::StreamExt as _;
use serde_json::Value;
use tests::binaries;
use tests::cluster::{Cluster, Options};
use tests::config::quoted;
use tests::operator::Operator;

fn options() -> Options {
    Options { allowed: vec![tests::logs::ANY_CODE], ..Options::default() }
}

/// Creates a bundle, and returns its files by their path below the top directory.
async fn bundle(cluster: &Cluster, operator: &Operator) -> BTreeMap<String, String> {
    let path = cluster.directory().join("bundle.tar.gz");
    let (code, report) = operator.partial_json(&format!("debug bundle --output {}", path.display())).await.unwrap();
    let is_complete = report["nodes"].as_array().unwrap().iter().all(|node| node["omissions"][0].is_null());
    assert_eq!(code, Some(if is_complete { 0 } else { 3 }), "{report}");
    let file = fs::File::open(path).expect("the bundle exists");
    assert_eq!(file.metadata().expect("it is readable").permissions().mode() & 0o777, 0o600);
    let (mut archive, mut files) = (tar::Archive::new(flate2::read::GzDecoder::new(file)), BTreeMap::new());
    for entry in archive.entries().expect("a tar archive") {
        let entry = entry.expect("a valid entry");
        let name = String::from_utf8_lossy(&entry.path_bytes()).split_once('/').expect("a directory").1.to_owned();
        files.insert(name, std::io::read_to_string(entry).expect("text"));
    }
    files
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn bundle_contains_no_secret() {
    let seal = "a-seal-key-of-more-than-32-characters";
    let settings = vec![("peer.seal_key_command", quoted(format!("echo {seal}")))];
    let cluster = Cluster::start(2, Options { last_region_settings: settings, ..options() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = receiver.local_addr().unwrap();
    operator.run(&format!("webhook allow --http --network 127.0.0.1 --port {}", address.port())).await;
    let header = cluster.directory().join("header");
    fs::write(&header, "Authorization: header-secret\n").unwrap();
    let webhook = format!("webhook create ci http://{address}/path-secret?query-secret --header @{}", header.display());
    let mut secrets = [seal, "path-secret", "query-secret", "header-secret"].map(str::to_owned).to_vec();
    let keys = fs::read_to_string(cluster.regions[0].data().join("keys")).unwrap();
    secrets.extend(keys.split_whitespace().filter(|word| word.len() > 40).map(str::to_owned));
    assert!(secrets.len() > 4, "the key file was not understood");
    for command in [&webhook, "robot create ci", "token create --join", "operator invite ada --role view"] {
        let printed = operator.run(command).await;
        secrets.push(printed.split_whitespace().max_by_key(|word| word.len()).expect(command).to_owned());
    }
    operator.run("policy set team --durability all").await;
    let files = bundle(&cluster, &operator).await;
    assert!(files["nodes/virginia-2/config.toml"].contains("seal_key_command"));
    for (name, text) in files {
        assert_eq!(secrets.iter().find(|secret| text.contains(*secret)), None, "in {name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn bundle_names_a_frozen_node_and_needs_no_quorum() {
    let cluster = Cluster::start(2, options()).await;
    cluster.regions[1].process().pause();
    let endpoints = format!("{},{}", cluster.regions[1].peer, cluster.regions[0].endpoint());
    let files = bundle(&cluster, &Operator(endpoints)).await;
    let manifest: Value = serde_json::from_str(&files["manifest.json"]).unwrap();
    assert!(manifest["nodes"][1]["region"] == "virginia" && manifest["nodes"][1]["reachable"] == false, "{manifest}");
    assert!(files["nodes/paris-1/metrics.txt"].contains("longshore_"));
    assert!(files["nodes/paris-1/events.jsonl"].contains("region-joined"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bundle_shows_the_configuration_in_force() {
    let mut cluster = Cluster::uninitialized(1, options()).await;
    cluster.regions[0].start_with(&[("LONGSHORE_HTTP_PUSHES_MAX", "271")]);
    cluster.init(0).await;
    cluster.configure(0, &[("http.pulls_max", "314".to_owned()), ("raft.snapshot_every", "1618".to_owned())]);
    let endpoint = cluster.regions[0].endpoint();
    assert!(binaries::cli().args(["node", "reload", "--node", &endpoint]).output().unwrap().status.success());
    let config = bundle(&cluster, &Operator(endpoint)).await["nodes/paris-1/config.toml"].replace('"', "");
    let shown = ["pushes_max = 271", "pulls_max = 314", "snapshot_every = 1618"].map(|line| config.contains(line));
    assert_eq!(shown, [true, true, false], "{config}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn bundle_has_the_latest_500_events() {
    let cluster = Cluster::start(1, options()).await;
    let mut admin = cluster.regions[0].admin().await.unwrap();
    let changes = futures_util::stream::iter(0..510).for_each_concurrent(32, |number| {
        let mut admin = admin.clone();
        async move { admin.set_sparse(&format!("team{number}"), true).await.unwrap() }
    });
    changes.await;
    admin.set_sparse("newest", true).await.unwrap();
    let files = bundle(&cluster, &Operator(cluster.regions[0].endpoint())).await;
    let events: Vec<&str> = files["nodes/paris-1/events.jsonl"].lines().collect();
    assert!(events.len() == 500 && events[499].contains("newest"), "{} events", events.len());
}

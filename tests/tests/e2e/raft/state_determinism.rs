//! All nodes have the same state hash at the same log index after a random workload with restarts, leader changes and
//! snapshot catch-ups.
//!
//! `node/crates/core/consensus/tests/cluster` covers every command type, retries across leader changes, and expired
//! requests.

use bytes::Bytes;
use http::Method;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::content::{Content, Random, sha256};
use tests::environment::node_command;
use tests::image::{Image, MANIFEST, Manifest};
use tests::metrics::metric;
use tests::registry::Registry;
use tests::{scale, wait};
use tokio::task::JoinSet;

/// The statuses allowed for a random request while regions restart.
fn is_allowed_status(status: u16) -> bool {
    [200, 201, 202, 204, 400, 403, 404, 405, 412, 416, 429, 503, 504].contains(&status)
}

/// Sends random valid and invalid requests until `steps` of them have a response.
async fn run_client(registry: Registry, seed: u64, steps: u64) {
    let mut random = Random::new(seed);
    let mut completed = 0;
    while completed < steps {
        let request = random_request(&registry, &mut random).await;
        let description = format!("{} {}", request.method, request.path);
        match registry.send(request).await {
            Ok(response) => {
                assert!(
                    is_allowed_status(response.status.as_u16()),
                    "{description}: {} {}",
                    response.status,
                    response.text()
                );
                completed += 1;
            }
            // The region chosen for this request is down.
            Err(_) => wait::retry_pause().await,
        }
    }
}

async fn random_request(registry: &Registry, random: &mut Random) -> HttpRequest {
    let repository = format!("chaos/app-{}", random.below(4));
    let other = format!("chaos/app-{}", random.below(4));
    let tag = format!("t{}", random.below(12));
    let content = Content::new(random.below(40), 64 + random.below(2000));
    let image = Image::from_layers(random.below(6), &[Content::new(random.below(40), 64)]);
    let digest = content.digest().to_owned();
    let put = |reference: &str| {
        HttpRequest::new(Method::PUT, format!("/v2/{repository}/manifests/{reference}"))
            .header("content-type", MANIFEST)
            .payload(Payload::Literal(image.manifest.body.clone()))
    };
    match random.below(12) {
        0 | 1 => HttpRequest::new(Method::POST, format!("/v2/{repository}/blobs/uploads/?digest={digest}"))
            .payload(Payload::Literal(content.bytes())),
        2 => HttpRequest::new(Method::POST, format!("/v2/{repository}/blobs/uploads/?mount={digest}&from={other}")),
        3 => HttpRequest::new(Method::DELETE, format!("/v2/{repository}/blobs/{digest}")),
        4 | 5 => {
            // Most of these find their blobs. Rejected manifests exercise a command as well.
            registry.push_image(&repository, &tag, &image).await.ok();
            put(&tag)
        }
        6 => put(&tag).header("if-none-match", "*"),
        7 => put(&tag).header("if-match", format!("\"{}\"", sha256(b"another"))),
        8 => put(&image.manifest.digest.clone()),
        9 => HttpRequest::new(Method::DELETE, format!("/v2/{repository}/manifests/{tag}")),
        10 => HttpRequest::new(Method::DELETE, format!("/v2/{repository}/manifests/{}", image.manifest.digest)),
        _ => put(&tag).payload(Payload::Literal(Bytes::from_static(b"{}"))),
    }
}

async fn run_clients(cluster: &Cluster, seed: u64, steps: u64) {
    let mut clients = JoinSet::new();
    for client in 0..4 {
        clients.spawn(run_client(cluster.round_robin(), seed.wrapping_mul(31).wrapping_add(client), steps / 4));
    }
    while let Some(done) = clients.join_next().await {
        done.expect("the client saw only allowed statuses");
    }
}

/// Changes a policy and transfers leadership.
async fn run_admin_commands(cluster: &Cluster, durability: &str) {
    wait::until("a policy to be set", WAIT_TIMEOUT, || async {
        let leader = &cluster.regions[cluster.leader().await];
        leader.admin().await?.set_durability("chaos/app-1", durability).await
    })
    .await;
    wait::until("the leadership transfer", WAIT_TIMEOUT, || async {
        let leader = &cluster.regions[cluster.leader().await];
        leader.admin().await?.transfer_leader("").await
    })
    .await;
}

/// The last index in the log of a stopped node. It can be ahead of what the node had applied.
fn log_end(region: &Region) -> u64 {
    let config = region.data().with_file_name("node.toml");
    let output = node_command().args(["log", "--config"]).arg(config).output().expect("the node runs");
    assert!(output.status.success(), "{output:?}");
    let revision = |line: &str| serde_json::from_str::<serde_json::Value>(line).ok()?["revision"].as_u64();
    String::from_utf8_lossy(&output.stdout).lines().filter_map(revision).max().unwrap_or(0)
}

/// Writes until every running region has purged its log past `index`.
async fn await_purged(cluster: &Cluster, index: u64) {
    wait::until("the log to be purged past the stopped region", WAIT_TIMEOUT, || async {
        for region in cluster.regions.iter().filter(|region| region.is_running()) {
            let purged = metric(region, "longshore_log_purged_revision").await?;
            if purged <= index {
                Registry::at(region.registry())
                    .put_manifest("filler", "v1", &Manifest::padded_index(1, 100))
                    .await
                    .ok();
                return Err(format!("{}: purged up to {purged}, {index} is missing", region.name));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn states_are_equal_after_random_commands_restarts_and_snapshots() {
    let seed = scale::seed("state determinism");
    let steps = scale::scaled(320, 10_000) / 8;
    let snapshot_interval = (steps / 4).max(20);
    let settings = vec![
        ("raft.snapshot_every", snapshot_interval.to_string()),
        ("raft.log_entries_kept", (snapshot_interval / 2).to_string()),
    ];
    let mut cluster = Cluster::start(3, Options { settings, ..Options::default() }).await;
    run_clients(&cluster, seed, steps).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    // Each region, including the leader, misses more entries than the log retains and must catch up by snapshot.
    let mut caught_up = 0;
    for victim in 0..3 {
        let behind = cluster.regions[victim].status().await.expect("a response").applied;
        cluster.kill(victim);
        let behind = behind.max(log_end(&cluster.regions[victim]));
        let durability = if victim == 1 { "local" } else { "majority" };
        let workload = run_clients(&cluster, seed + 100 + victim as u64, 2 * steps);
        tokio::join!(workload, run_admin_commands(&cluster, durability));
        await_purged(&cluster, behind).await;
        cluster.restart(victim);
        cluster.await_ready().await;
        cluster.assert_same_state(WAIT_TIMEOUT).await;
        let installed = metric(&cluster.regions[victim], "longshore_snapshots_installed_total").await;
        let installed = installed.expect("a running region has metrics");
        assert!(installed >= 1, "region {victim} caught up without a snapshot");
        caught_up += installed;
    }
    run_clients(&cluster, seed + 1000, steps).await;
    for victim in 0..3 {
        cluster.stop(victim).await;
        cluster.restart(victim);
        cluster.await_pushable(&cluster.regions[victim]).await;
    }
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    let index = cluster.regions[0].status().await.expect("a response").applied;
    println!("equal states at index {index}, after {caught_up} catch-ups by snapshot");
    cluster.finish().await;
}

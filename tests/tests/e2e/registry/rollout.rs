//! A rollout has no failure. The benchmark runs the same loads at full size.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, StatusCode};
use test_support::skip::{Requirement, skip};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, HttpTransport, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::metrics::metric;
use tests::rollout::{
    Fleet, LAYERS, Origin, Outcome, PULLED_REPOSITORY, PUSHED_REPOSITORY, Pace, Release, Rollout, Testbed,
    check_health, clients_max,
};
use tests::wait;

use crate::storage::bucket::ALLOWED_LOG_CODES;

/// Their transfers just exceed 1,024.
const MANY_CLIENTS: usize = 350;
const FEW_CLIENTS: usize = 20;
/// The node derives its limits from its descriptors, and other tests share those of this process.
const CLIENTS_MAX_NEEDED: usize = 2500;
/// Exceeds what the buffers between a node and a stalled client hold, so that the node is still sending.
const HELD_LAYER_BYTES: u64 = 512 << 10;
/// More than one chunk.
const CHUNKED_LAYER_BYTES: u64 = 1_200_000;
const SMALL_LAYER_BYTES: u64 = 2048;
const TIMEOUT: Duration = Duration::from_mins(5);

/// Extends the node's timeouts, which an unoptimised build on a busy machine could miss. Changes no limit.
fn patient(mut options: Options) -> Options {
    for key in ["writes.response_max", "http.body_idle_max", "http.write_stall_max"] {
        options.settings.push((key, format!("\"{}s\"", TIMEOUT.as_secs())));
    }
    options
}

async fn start(origin: Origin, options: Options) -> Testbed {
    Testbed::start(origin, patient(options)).await.expect("only a bucket can be missing")
}

/// A node with TLS and login, or `None` if the test must be skipped.
async fn start_for_many_clients() -> Option<Testbed> {
    if clients_max() < CLIENTS_MAX_NEEDED {
        skip(Requirement::Descriptors, "the test needs 8192 open files, and as many ephemeral ports");
        return None;
    }
    Some(start(Origin::Disk, Options { transport: HttpTransport::Https, login: true, ..Options::default() }).await)
}

fn fleet(testbed: &Testbed, clients: usize, pace: Pace) -> Fleet {
    Fleet { pace, timeout: TIMEOUT, ..testbed.fleet(clients) }
}

async fn publish(testbed: &Testbed, layer_bytes: u64) -> Release {
    let release = Release::new(PULLED_REPOSITORY, 1, layer_bytes);
    testbed.publish(&release).await.expect("the origin stores the release");
    release
}

#[track_caller]
fn assert_no_failure(outcome: &Outcome) {
    assert!(outcome.failures.is_empty(), "{}", outcome.failures);
}

/// Waits until at least `count` transfers are held. Stops at the first failed client.
async fn await_transfers(rollout: &Rollout, count: usize) {
    wait::until("the transfers to begin", TIMEOUT, || async {
        let failures = rollout.failures();
        assert!(failures.is_empty(), "{failures}");
        let transfers = rollout.transfers();
        if transfers >= count { Ok(()) } else { Err(format!("{transfers} of {count}")) }
    })
    .await;
}

async fn await_gauge_above(testbed: &Testbed, name: &str, bound: u64) {
    wait::until(&format!("{name} to exceed {bound}"), TIMEOUT, || async {
        let value = metric(testbed.region(), name).await?;
        if value > bound { Ok(()) } else { Err(value.to_string()) }
    })
    .await;
}

async fn assert_healthy(testbed: &Testbed) {
    for address in [testbed.region().registry(), testbed.region().operator.to_string()] {
        for path in ["/healthz", "/readyz"] {
            check_health(&address, path).await.expect("the health check passes");
        }
    }
}

async fn assert_pushes_succeed(testbed: &Testbed, pace: Pace) {
    let rollout = Rollout::push(fleet(testbed, FEW_CLIENTS, pace), PUSHED_REPOSITORY, SMALL_LAYER_BYTES);
    assert_no_failure(&rollout.finish().await);
}

/// Pulls a release that only the origin has. `copies` is how often the node may download it from there.
async fn assert_pulls_share_downloads(testbed: &Testbed, copies: RangeInclusive<u64>) {
    let release = publish(testbed, CHUNKED_LAYER_BYTES).await;
    let before = testbed.origin_traffic(&release).await.expect("the counters are readable");
    assert_no_failure(&Rollout::pull(fleet(testbed, FEW_CLIENTS, Pace::Unlimited), &release).finish().await);
    let traffic = testbed.origin_traffic(&release).await.expect("the counters are readable").since(before);
    let downloaded = (traffic.downloaded_bytes + release.bytes() / 2) / release.bytes();
    assert!(copies.contains(&downloaded), "the release was downloaded {downloaded} times: {traffic:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn default_limits_admit_over_a_thousand_pulls_of_one_login() {
    let Some(testbed) = start_for_many_clients().await else { return };
    let release = publish(&testbed, HELD_LAYER_BYTES).await;
    let rollout = Rollout::pull(fleet(&testbed, MANY_CLIENTS, Pace::Held), &release);
    await_transfers(&rollout, MANY_CLIENTS * LAYERS).await;
    assert_healthy(&testbed).await;
    assert_no_failure(&rollout.finish().await);
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn default_limits_admit_over_a_thousand_uploads_of_one_login() {
    let Some(testbed) = start_for_many_clients().await else { return };
    let rollout = Rollout::push(fleet(&testbed, MANY_CLIENTS, Pace::Held), PUSHED_REPOSITORY, SMALL_LAYER_BYTES);
    await_transfers(&rollout, MANY_CLIENTS * LAYERS).await;
    // A client cannot see whether its request was admitted or queued.
    await_gauge_above(&testbed, r#"longshore_http_places_taken{pool="pushes"}"#, 512).await;
    await_gauge_above(&testbed, "longshore_uploads", 1024).await;
    assert_healthy(&testbed).await;
    assert_no_failure(&rollout.finish().await);
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn slow_clients_pull_and_push_over_http2() {
    let options = Options { transport: HttpTransport::Http2, login: true, ..Options::default() };
    let testbed = start(Origin::Disk, options).await;
    let release = publish(&testbed, 200_000).await;
    assert_no_failure(&Rollout::pull(fleet(&testbed, FEW_CLIENTS, Pace::Throttled), &release).finish().await);
    assert_pushes_succeed(&testbed, Pace::Throttled).await;
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn rollout_from_a_bucket_shares_its_downloads() {
    // A scrub would download the blobs too.
    let settings = vec![("storage.scrub_every", "\"0s\"".to_owned())];
    let options = Options { settings, allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() };
    let Some(testbed) = Testbed::start(Origin::Bucket, patient(options)).await else { return };
    // The node keeps the bytes only for seconds, so a busy machine can cause another download.
    assert_pulls_share_downloads(&testbed, 1..=3).await;
    assert_pushes_succeed(&testbed, Pace::Unlimited).await;
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn rollout_in_a_region_without_the_blobs_fetches_them_once() {
    let testbed = start(Origin::OtherRegion, Options::default()).await;
    assert_pulls_share_downloads(&testbed, 1..=1).await;
    assert_pushes_succeed(&testbed, Pace::Unlimited).await;
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn rollout_through_a_cold_cache_downloads_each_blob_once() {
    let testbed = start(Origin::Upstream, Options::default()).await;
    assert_pulls_share_downloads(&testbed, 1..=1).await;
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pulls_beyond_a_configured_limit_queue_without_starving_another_tenant() {
    const PULLS_MAX: usize = 16;
    const QUEUED: &str = r#"longshore_http_places_taken{pool="queue"}"#;
    let settings = vec![("http.pulls_max", PULLS_MAX.to_string())];
    let testbed = start(Origin::Disk, Options { login: true, settings, ..Options::default() }).await;
    let mut tenant = testbed.second_tenant().await.expect("the second tenant pushes its image");
    tenant.fleet.timeout = TIMEOUT;
    let release = publish(&testbed, CHUNKED_LAYER_BYTES).await;
    let rollout = Rollout::pull(fleet(&testbed, FEW_CLIENTS, Pace::Held), &release);
    await_transfers(&rollout, PULLS_MAX / 2).await;
    await_gauge_above(&testbed, QUEUED, 0).await;

    // No transfer of the rollout ends meanwhile, so the tenant cannot be waiting for one.
    assert_no_failure(&tenant.pull().await);
    assert_healthy(&testbed).await;
    assert!(rollout.transfers() < FEW_CLIENTS * LAYERS, "the limit had no effect");
    assert_no_failure(&rollout.finish().await);
    testbed.finish().await;
}

/// Behind a queue of transfers, heartbeats would arrive too late to renew a lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn blobs_are_replicated_by_other_threads_than_those_of_raft() {
    const LAYER_BYTES: u64 = 8 << 20;
    // The sender is the server of a fetch, and the client of replication during an upload.
    for durability in ["local", "majority"] {
        let cluster = Cluster::start(2, Options { durability, ..Options::default() }).await;
        let image = Image::new(1, &[LAYER_BYTES]);
        cluster.at(0).push_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await.unwrap();
        cluster.await_empty_backlog(WAIT_TIMEOUT).await;
        let written = ["node", "transfers"].map(|threads| cluster.regions[0].process().bytes_written_by(threads));
        if let [Some(by_raft), Some(by_transfers)] = written {
            assert!(by_raft < LAYER_BYTES / 4 && by_transfers > LAYER_BYTES / 2, "{durability}: {written:?}");
        } else {
            skip(Requirement::Procfs, "the kernel does not count the bytes of a process");
        }
        cluster.finish().await;
    }
}

/// Uploads that are opened but never sent keep their places for a while, so the later ones wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn queued_upload_is_redirected_before_its_client_times_out() {
    let settings = vec![("writes.response_max", tests::config::quoted("5s"))];
    let cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
    let registry = cluster.at(0);
    let post = async |target: &str| {
        let request = HttpRequest::new(Method::POST, target).header("user-agent", "containerd/v2.3.0");
        registry.send(request).await.expect("a response")
    };
    let responses = join_all((0..700).map(|_| post("/v2/app/blobs/uploads/"))).await;
    let redirected = responses.iter().find(|response| response.status == StatusCode::TEMPORARY_REDIRECT);
    let location = redirected.expect("some uploads wait").header("location");
    assert_eq!(post(location).await.status, StatusCode::ACCEPTED);
    cluster.finish().await;
}

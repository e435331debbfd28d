//! The latency of writes, reads and pushes with a 100 ms round trip between regions.
//!
//! Timings are only printed. The assertions block traffic and count round trips instead. A leader that gets no replies
//! soon loses its lease, so a check is retried if a busy machine delays it. Retrying cannot make incorrect behaviour
//! pass.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{INDEX, Image, Manifest};
use tests::metrics::metric;
use tests::registry::{Registry, RegistryError};
use tests::{scale, wait};
use tokio::task::JoinSet;
use tokio::time::Instant;

const ROUND_TRIP: Duration = Duration::from_millis(100);
const CONCURRENT_WRITES: u64 = 64;
/// Reads in one check.
const READS: usize = 5;

/// A manifest without blobs: putting it is one write and waits for no bytes.
fn empty_index(number: u64) -> Manifest {
    let body =
        json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [], "annotations": {"number": number.to_string()}});
    Manifest::new(INDEX, Bytes::from(body.to_string()))
}

async fn put(registry: &Registry, number: u64) {
    let put = registry.put_manifest("wide/app", &format!("t{number}"), &empty_index(number)).await;
    put.unwrap_or_else(|error| panic!("write {number}: {error:?}"));
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

async fn time_each(count: u64, mut once: impl AsyncFnMut(u64)) -> Vec<Duration> {
    let mut times = Vec::new();
    for number in 0..count {
        let started = Instant::now();
        once(number).await;
        times.push(started.elapsed());
    }
    times
}

/// Runs 64 concurrent writers with `each` writes apiece, and returns writes per second.
async fn write_throughput(cluster: &Cluster, region: usize, each: u64) -> f64 {
    let started = Instant::now();
    let mut writers = JoinSet::new();
    for writer in 0..64 {
        let registry = cluster.at(region);
        writers.spawn(async move {
            for number in 0..each {
                put(&registry, 1_000_000 + writer * 1000 + number).await;
            }
        });
    }
    while let Some(done) = writers.join_next().await {
        done.expect("all writes succeed");
    }
    (64 * each) as f64 / started.elapsed().as_secs_f64()
}

/// Retries `check` on the leader and a follower until it succeeds, while replies to the leader's requests are blocked.
async fn check_without_replies(
    cluster: &Cluster,
    description: &str,
    check: impl AsyncFn(&Cluster, usize, usize) -> Result<(), String>,
) {
    let mesh = cluster.mesh.as_ref().expect("the cluster has a mesh");
    wait::until(description, WAIT_TIMEOUT, || async {
        cluster.await_ready().await;
        let leader = cluster.leader().await;
        mesh.hold_replies_to(leader);
        let result = check(cluster, leader, (leader + 1) % 3).await;
        mesh.heal(leader);
        result
    })
    .await;
}

/// Succeeds if all writes reach the follower's log although none can commit: no write waits for an earlier one.
async fn writes_are_pipelined(cluster: &Cluster, leader: usize, follower: usize) -> Result<(), String> {
    // Large enough that no other entries add up to the same size.
    const MANIFEST_BYTES: u64 = 4096;
    let log_bytes = || metric(&cluster.regions[follower], "longshore_log_bytes");
    let before = log_bytes().await?;
    let mut writers = JoinSet::new();
    for writer in 0..CONCURRENT_WRITES {
        let (registry, manifest) =
            (cluster.at(leader), Manifest::padded_index(before + writer, MANIFEST_BYTES as usize));
        writers.spawn(async move { registry.put_manifest("wide/app", &manifest.digest, &manifest).await.map(drop) });
    }
    loop {
        let arrived = log_bytes().await?.saturating_sub(before) / MANIFEST_BYTES;
        if let Some(result) = writers.try_join_next() {
            // After an election a write may also succeed, through the new leader.
            assert!(!matches!(result, Err(_) | Ok(Err(RegistryError::Unexpected(_)))), "{result:?}");
            return Err(format!("{arrived} of {CONCURRENT_WRITES} writes arrived before the first finished"));
        }
        if arrived >= CONCURRENT_WRITES {
            return Ok(());
        }
        wait::retry_pause().await;
    }
}

async fn read_fresh(registry: &Registry) -> Result<(), String> {
    let response = registry.manifest("wide/app", "v1").await.expect("the tag exists");
    if response.is_marked_stale() { Err("the read waited for a reply to the leader".to_owned()) } else { Ok(()) }
}

/// Succeeds if the leader serves linearizable reads from its lease.
async fn leader_reads_take_no_round_trip(cluster: &Cluster, leader: usize, _follower: usize) -> Result<(), String> {
    let registry = cluster.at(leader);
    for _ in 0..READS {
        read_fresh(&registry).await?;
    }
    Ok(())
}

/// Succeeds if the follower's median read takes one round trip, and the leader adds none of its own.
async fn follower_reads_take_one_round_trip(cluster: &Cluster, _leader: usize, follower: usize) -> Result<(), String> {
    let (mesh, registry) = (cluster.mesh.as_ref().expect("the cluster has a mesh"), cluster.at(follower));
    let mut counts = Vec::new();
    for _ in 0..READS {
        let before = mesh.round_trips(follower);
        read_fresh(&registry).await?;
        counts.push(mesh.round_trips(follower) - before);
    }
    counts.sort_unstable();
    if counts[READS / 2] == 1 { Ok(()) } else { Err(format!("round trips per read: {counts:?}")) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn writes_are_pipelined_and_reads_take_at_most_one_round_trip() {
    let seed = scale::seed("wan latency");
    // `read_leases` covers followers that read locally.
    let settings = vec![("reads.lease", "\"leader\"".to_owned())];
    let options = Options { meshed: true, round_trip: ROUND_TRIP, settings, ..Options::default() };
    let cluster = Cluster::start(3, options).await;
    let image = Image::new(seed, &[1000; 10]);
    cluster.at(0).push_image("wide/app", "v1", &image).await.expect("a push over long round trips");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let writes = scale::scaled(10, 50);

    let leader_client = cluster.at(leader);
    let single_write = median(time_each(writes, async |number| put(&leader_client, number).await).await);
    println!(
        "one write at the leader: {single_write:?}, {:.2} round trips",
        single_write.as_secs_f64() / ROUND_TRIP.as_secs_f64()
    );
    let follower_client = cluster.at(follower);
    let forwarded = median(time_each(writes, async |number| put(&follower_client, 10_000 + number).await).await);
    println!("one write at a follower: {forwarded:?}");
    let rate = write_throughput(&cluster, leader, scale::scaled(3, 10)).await;
    let gain = rate * single_write.as_secs_f64();
    println!("64 writers: {rate:.0} writes/s, {gain:.1} times one writer");

    let read = async |registry: &Registry| {
        let read =
            time_each(writes, async |_| drop(registry.manifest("wide/app", "v1").await.expect("the tag exists")));
        median(read.await).as_secs_f64() / ROUND_TRIP.as_secs_f64()
    };
    let (at_leader, at_follower) = (read(&leader_client).await, read(&follower_client).await);
    println!("a GET of a tag: {at_leader:.3} round trips at the leader, {at_follower:.2} at a follower");

    let path = format!("/v2/wide/app/blobs/{}", image.blobs[1].digest());
    let head = async |_| {
        follower_client.expect(HttpRequest::new(Method::HEAD, &path), StatusCode::OK).await.expect("the blob exists");
    };
    println!("a blob HEAD at a follower: {:?}", median(time_each(writes, head).await));
    let again = async |number: u64| {
        for blob in &image.blobs {
            let path = format!("/v2/wide/app/blobs/{}", blob.digest());
            follower_client
                .expect(HttpRequest::new(Method::HEAD, path), StatusCode::OK)
                .await
                .expect("the layer is known");
        }
        follower_client
            .put_manifest("wide/app", &format!("again-{number}"), &image.manifest)
            .await
            .expect("the manifest is accepted");
    };
    println!(
        "a push of 10 layers that exist, one after the other, at a follower: {:?}",
        median(time_each(3, again).await)
    );

    check_without_replies(&cluster, "reads at the leader without a round trip", leader_reads_take_no_round_trip).await;
    check_without_replies(&cluster, "reads at a follower in one round trip", follower_reads_take_one_round_trip).await;
    check_without_replies(&cluster, "writes to overlap", writes_are_pipelined).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

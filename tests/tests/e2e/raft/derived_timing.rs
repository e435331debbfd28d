//! Clusters with the default profile adapt their timeouts to the round trips between regions.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::registry::retry_until;
use tests::{scale, wait};
use tokio::time::Instant;

fn options(round_trip_ms: u64) -> Options {
    Options { profile: "auto", round_trip: Duration::from_millis(round_trip_ms), ..Options::meshed() }
}

/// Waits until the election timeout of every running region suits the round trip.
async fn await_timing(cluster: &Cluster, round_trip_ms: u64) {
    for region in cluster.regions.iter().filter(|region| region.is_running()) {
        wait::until("the timeouts to grow", WAIT_TIMEOUT, || async {
            let timeout_ms = region.status().await?.election_timeout_ms;
            if timeout_ms >= round_trip_ms * 11 / 2 { Ok(()) } else { Err(format!("{timeout_ms} ms")) }
        })
        .await;
    }
}

async fn write(cluster: &Cluster, region: usize, number: u64) {
    let (registry, manifest) = (cluster.at(region), Manifest::padded_index(number, 100));
    let put = || registry.put_manifest("app", "latest", &manifest);
    retry_until(Instant::now() + WAIT_TIMEOUT, put).await.expect("the write succeeds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn distant_region_joins_a_default_cluster() {
    let cluster = Cluster::start(2, options(300)).await;
    await_timing(&cluster, 300).await;
    let image = Image::new(1, &[1_000]);
    cluster.at(1).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    cluster.at(0).pull_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a pull");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leader_is_elected_after_round_trips_jump() {
    let mut cluster = Cluster::start(3, options(0)).await;
    let leader = cluster.leader().await;
    cluster.mesh.as_ref().expect("a mesh").delay_all(Duration::from_millis(480));
    cluster.kill(leader);
    write(&cluster, (leader + 1) % 3, 1).await;
    await_timing(&cluster, 480).await;
    cluster.finish().await;
}

/// The leader is near both followers, so it can only get the longer timeouts from the replicated setting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn round_trip_between_followers_sets_the_timing_of_all() {
    let cluster = Cluster::start(3, options(0)).await;
    let leader = cluster.leader().await;
    cluster.mesh.as_ref().expect("a mesh").delay((leader + 1) % 3, (leader + 2) % 3, Duration::from_millis(300));
    await_timing(&cluster, 300).await;
    cluster.finish().await;
}

/// In a log this long, a binary search for the end of each follower's log would take several round trips.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn regions_agree_after_failover_with_a_long_log() {
    let mut cluster = Cluster::start(3, options(0)).await;
    Operator(cluster.regions[0].endpoint()).run("timing fixed 225ms").await;
    stream::iter(0..scale::scaled(200, 2_000)).for_each_concurrent(16, |number| write(&cluster, 0, number)).await;
    await_timing(&cluster, 225).await;
    let leader = cluster.leader().await;
    cluster.mesh.as_ref().expect("a mesh").delay_all(Duration::from_millis(220));
    write(&cluster, leader, 0).await;
    cluster.kill(leader);
    let (killed, survivors) = (Instant::now(), &cluster);
    let timed_write = async |offset: usize| {
        write(survivors, (leader + offset) % 3, offset as u64).await;
        killed.elapsed()
    };
    println!("first writes after the leader was killed: {:?}", tokio::join!(timed_write(1), timed_write(2)));
    cluster.mesh.as_ref().expect("a mesh").delay_all(Duration::ZERO);
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

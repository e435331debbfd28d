//! Two distant regions with siblings. A blob enters a region once, and durability counts regions.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::PIECE_BYTES;
use tests::image::Image;
use tests::layout::{PARIS, VIRGINIA};
use tests::registry::retry_until;
use tests::source_registry::SourceRegistry;
use tokio::time::{Instant, sleep};

use super::{Bucket, await_success, operator, pull, push};

/// The leader. With its sibling, it is a majority of the voters.
const NEAR: usize = 0;
/// The last one joins later.
const FAR: [usize; 3] = [2, 3, 4];
const FAR_REGION: &str = "virginia";
const BLOB_BYTES: u64 = 8 * PIECE_BYTES;
/// On a busy machine, a member can take over from a sibling that seems stalled. That costs a second transfer.
const ATTEMPTS: u64 = 3;
/// Long enough for a write that does not wait. A slower machine can only make the test miss one, and never fail.
const OBSERVATION: Duration = Duration::from_secs(3);

fn options() -> Options {
    let layout = [&PARIS[..2], &VIRGINIA[..]].concat();
    Options { layout, round_trip: Duration::from_millis(80), ..Options::meshed() }
}

async fn regions_are_the_unit_of_replication(options: Options) {
    let mut cluster = Cluster::start_with_spare(4, 1, options).await;
    cluster.make_leader(NEAR).await;
    let paris = operator(&cluster, NEAR);
    for policy in ["safe --durability 2", "quick --durability local", "home --placement paris"] {
        await_success(&paris, &format!("policy set {policy} --yes")).await;
    }
    check_new_member_fills_from_siblings(&mut cluster).await;
    cluster.await_round_trips().await;
    // The blob is sent during its upload, after its commit, and only for waiting pulls.
    for (seed, repository) in [(100, "safe/app"), (200, "quick/app"), (300, "home/app")] {
        let publish = async |tag: &str, image: &Image| push(&cluster, NEAR, repository, tag, image).await;
        assert_enters_once(&cluster, repository, seed, publish).await;
    }
    check_cached_blob_enters_once(&cluster).await;
    check_siblings_are_no_second_region(&cluster).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

async fn check_new_member_fills_from_siblings(cluster: &mut Cluster) {
    let image = Image::new(1, &[BLOB_BYTES / 2]);
    push(cluster, NEAR, "safe/app", "first", &image).await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let before = cluster.links().bytes_into(FAR_REGION);
    cluster.restart(FAR[2]);
    cluster.join(FAR[2], NEAR, None).await;
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    pull(cluster, FAR[2], "safe/app", "first", &image).await;
    // The Raft log does cross the WAN.
    let entered = cluster.links().bytes_into(FAR_REGION) - before;
    assert!(entered < PIECE_BYTES, "{entered} bytes entered {FAR_REGION} for a new member");
}

/// Publishes a new image, immediately pulls it from all far members, and counts the bytes until all have it.
async fn assert_enters_once(cluster: &Cluster, repository: &str, first_seed: u64, publish: impl AsyncFn(&str, &Image)) {
    let mut counts = Vec::new();
    for seed in first_seed..first_seed + ATTEMPTS {
        let image = Image::new(seed, &[BLOB_BYTES]);
        let tag = format!("v{seed}");
        let before = cluster.links().bytes_into(FAR_REGION);
        publish(&tag, &image).await;
        join_all(FAR.map(|index| pull(cluster, index, repository, &tag, &image))).await;
        cluster.await_empty_backlog(WAIT_TIMEOUT).await;
        let entered = cluster.links().bytes_into(FAR_REGION) - before;
        assert!(entered >= BLOB_BYTES, "{repository}: the blob bypassed the proxies, which counted {entered} bytes");
        if entered <= BLOB_BYTES * 11 / 10 {
            return;
        }
        counts.push(entered);
    }
    panic!("{repository}: for blobs of {BLOB_BYTES} bytes, {counts:?} bytes entered {FAR_REGION}");
}

async fn check_cached_blob_enters_once(cluster: &Cluster) {
    let source = SourceRegistry::start().await;
    let add = format!("upstream create hub --url {} {} --timeout 10s --via paris", source.url(), source.allow_flags());
    operator(cluster, NEAR).run(&add).await;
    let publish = async |tag: &str, image: &Image| source.push_image("app", tag, image).await;
    assert_enters_once(cluster, "hub/app", 400, publish).await;
}

/// The near region keeps its quorum and has two members, but cannot provide a durability of 2.
async fn check_siblings_are_no_second_region(cluster: &Cluster) {
    let [replicated, new, local] = [2, 3, 4].map(|seed| Image::new(seed, &[1_000]));
    push(cluster, NEAR, "safe/app", "replicated", &replicated).await;
    cluster.links().partition_region(FAR_REGION);
    push(cluster, NEAR, "quick/app", "before", &local).await;

    let paris = cluster.at(NEAR);
    let mut pushed = pin!(paris.push_image_with_retries("safe/app", "new", &new, WAIT_TIMEOUT));
    // Both regions have these blobs, so only the log entry lacks a second region.
    let put = || paris.put_manifest("safe/app", "first", &replicated.manifest);
    let mut moved = pin!(retry_until(Instant::now() + WAIT_TIMEOUT, put));
    let later_write = async {
        sleep(OBSERVATION).await;
        push(cluster, NEAR, "quick/app", "after", &local).await;
    };
    tokio::select! {
        result = &mut pushed => panic!("a push ended without {FAR_REGION}: {result:?}"),
        result = &mut moved => panic!("a tag move ended without {FAR_REGION}: {result:?}"),
        () = later_write => {}
    }

    cluster.links().heal_region(FAR_REGION);
    let (pushed, moved) = tokio::join!(pushed, moved);
    pushed.expect("the push succeeds with the far region");
    moved.expect("the tag move succeeds with the far region");
    pull(cluster, FAR[2], "safe/app", "new", &new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_of_disks_receives_a_blob_once_and_counts_once() {
    regions_are_the_unit_of_replication(options()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_with_a_bucket_receives_a_blob_once_and_counts_once() {
    let Some(bucket) = Bucket::start_or_skip() else { return };
    regions_are_the_unit_of_replication(bucket.configure(options())).await;
}

//! Kills the leader while clients push to all regions. No acknowledged push is lost, and pushes resume automatically.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::{Method, StatusCode};
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::registry::{Registry, RegistryError};
use tests::{scale, wait};
use tokio::task::JoinSet;
use tokio::time::Instant;

struct AcknowledgedPush {
    region: usize,
    tag: String,
    image: Image,
    at: Instant,
}

/// Time allowed for a batch of pushes over high-latency links.
const LONG_TIMEOUT: Duration = Duration::from_secs(600);

type Journal = Arc<Mutex<Vec<AcknowledgedPush>>>;

fn count(journal: &Journal) -> usize {
    journal.lock().unwrap_or_else(PoisonError::into_inner).len()
}

/// Pushes images with unique tags until the task is aborted.
async fn push_continuously(registry: Registry, region: usize, seed: u64, journal: Journal) {
    for number in 0.. {
        let tag = format!("r{region}-{number}");
        let image = Image::new(seed.wrapping_mul(977) + number, &[3000 + number]);
        match registry.push_image("stream/app", &tag, &image).await {
            Ok(_) => {
                let done = AcknowledgedPush { region, tag, image, at: Instant::now() };
                journal.lock().unwrap_or_else(PoisonError::into_inner).push(done);
            }
            Err(RegistryError::Unexpected(reason)) => panic!("unexpected response to a push: {reason}"),
            // After a retryable error or an unknown outcome, continue with the next push.
            Err(_) => wait::retry_pause().await,
        }
    }
}

fn revision(response: &HttpResponse) -> u64 {
    response.header("longshore-revision").parse().expect("a metadata response has a revision header")
}

/// A restarted region never serves an older revision without a stale warning, even for `local` reads.
async fn check_monotonic_reads_across_restart(cluster: &mut Cluster, region: usize) {
    cluster.restart(region);
    cluster.await_ready().await;
    let registry = cluster.at(region);
    let list =
        || HttpRequest::new(Method::GET, "/v2/stream/app/tags/list?n=1").header("longshore-consistency", "local");
    for number in 0..scale::scaled(3, 30) {
        let image = Image::new(number, &[100]);
        let pushed =
            registry.push_image_with_retries("stream/again", &format!("t{number}"), &image, WAIT_TIMEOUT).await;
        pushed.expect("the restarted region accepts a push");
        // No node has persisted the commit index for the last applied entry yet.
        let before = revision(&registry.expect(list(), StatusCode::OK).await.expect("a response"));
        cluster.kill(region);
        cluster.restart(region);
        let after = wait::until("the first response after the restart", WAIT_TIMEOUT, || async {
            registry.expect(list(), StatusCode::OK).await.map_err(|error| format!("{error:?}"))
        })
        .await;
        assert!(after.is_marked_stale() || revision(&after) >= before, "{} after {before}", revision(&after));
    }
}

async fn check_leader_failover(options: Options) {
    let profile = options.profile;
    let seed = scale::seed("leader failover");
    let pushes = scale::scaled(10, 200) as usize;
    let mut cluster = Cluster::start(3, options).await;
    let journal = Journal::default();
    let mut writers = JoinSet::new();
    for region in 0..3 {
        writers.spawn(push_continuously(cluster.at(region), region, seed + region as u64, journal.clone()));
    }
    let acknowledged = |minimum: usize| {
        let journal = journal.clone();
        async move {
            let count = count(&journal);
            if count >= minimum { Ok(()) } else { Err(format!("{count} of {minimum}")) }
        }
    };
    wait::until("pushes before the kill", LONG_TIMEOUT, || acknowledged(pushes)).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let killed = Instant::now();
    let before = count(&journal);
    let first_after = wait::until("the first push to another region after the kill", WAIT_TIMEOUT, || async {
        let journal = journal.lock().unwrap_or_else(PoisonError::into_inner);
        let after = journal.iter().filter(|push| push.at > killed && push.region != leader).map(|push| push.at);
        after.min().ok_or_else(|| format!("{} pushes so far", journal.len()))
    })
    .await;
    wait::until("pushes to resume automatically", LONG_TIMEOUT, || acknowledged(before + pushes)).await;
    writers.shutdown().await;
    check_monotonic_reads_across_restart(&mut cluster, leader).await;

    let journal = std::mem::take(&mut *journal.lock().unwrap_or_else(PoisonError::into_inner));
    let pause = first_after - killed;
    println!("{profile}: first push acknowledged {pause:?} after the leader was killed");
    cluster.await_ready().await;
    for region in 0..3 {
        for push in &journal {
            let pulled =
                cluster.at(region).pull_image_with_retries("stream/app", &push.tag, &push.image, WAIT_TIMEOUT).await;
            pulled.unwrap_or_else(|error| panic!("region {region}, tag {}: {error:?}", push.tag));
        }
    }
    println!("{profile}: all {} acknowledged pushes are present in every region", journal.len());
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn acknowledged_pushes_survive_failover() {
    check_leader_failover(Options::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn acknowledged_pushes_survive_failover_on_lan() {
    check_leader_failover(Options::short_timeouts()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn acknowledged_pushes_survive_failover_on_wan() {
    let round_trip = Duration::from_millis(100);
    check_leader_failover(Options { meshed: true, round_trip, ..Options::default() }).await;
}

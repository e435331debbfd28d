//! Another region holds the replicas of one that is down, until it returns.

use std::time::Duration;

use http::Method;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::Member;
use tests::operator::Operator;
use tests::wait;

use super::availability::await_problem;

const MIB: u64 = 1024 * 1024;
const PARIS: usize = 0;
const VIRGINIA: usize = 1;
const STAND_IN: usize = 2;

/// The layers take each route: a stream, a single push, and a batch.
fn image(seed: u64) -> Image {
    Image::new(seed, &[3 * MIB, MIB / 2, 1000])
}

async fn start(third: Member) -> (Cluster, Operator) {
    let layout = vec![Member::plain("paris"), Member::plain("virginia"), third];
    let cluster = Cluster::start(3, Options { layout, ..Options::default() }).await;
    cluster.await_newest_level().await;
    cluster.make_leader(PARIS).await;
    let operator = Operator(cluster.regions[PARIS].endpoint());
    (cluster, operator)
}

fn stored(cluster: &Cluster, region: usize, image: &Image) -> usize {
    let files = cluster.regions[region].files("data");
    let is_stored = |digest: String| files.iter().any(|file| file.to_string_lossy().contains(&digest[7..]));
    image.blobs.iter().filter(|blob| is_stored(blob.digest())).count()
}

async fn await_output(operator: &Operator, command: &str, expected: &str) {
    wait::until(expected, WAIT_TIMEOUT, || async {
        let output = operator.try_run(command).await?;
        if output.contains(expected) { Ok(()) } else { Err(output) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn witness_holds_the_layers_of_a_dead_region_and_outlives_their_origin() {
    let (mut cluster, operator) = start(Member::witness("oslo")).await;
    let [healthy, first, later] = [10, 20, 30].map(image);
    cluster.at(PARIS).push_image("app", "healthy", &healthy).await.unwrap();
    cluster.kill(VIRGINIA);
    cluster.at(PARIS).push_image("app", "first", &first).await.expect("a push waits for its stand-in");
    cluster.at(PARIS).push_image("app", "later", &later).await.unwrap();
    assert_eq!([&healthy, &first, &later].map(|image| stored(&cluster, STAND_IN, image)), [0, 4, 4]);
    await_output(&operator, "status", "stands in for virginia").await;
    await_output(&operator, "usage", "oslo holds 8 blobs").await;
    assert!(!operator.run("status").await.contains("pushes fail"));
    wait::until("the console to show it", WAIT_TIMEOUT, || async {
        let page = cluster.at(PARIS).send(HttpRequest::new(Method::GET, "/console/regions")).await.unwrap().text();
        if page.contains("oslo: Replicas are kept for other regions") { Ok(()) } else { Err(page) }
    })
    .await;

    cluster.destroy(PARIS);
    cluster.restart(VIRGINIA);
    for (tag, image) in [("first", &first), ("later", &later)] {
        cluster.at(VIRGINIA).pull_image_with_retries("app", tag, image, WAIT_TIMEOUT).await.expect("nothing is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn idle_region_stands_in_where_the_policy_allows_and_hands_back() {
    let (mut cluster, operator) = start(Member::plain("tokyo")).await;
    for (prefix, flags) in [("eu", ""), ("every", " --durability all"), ("strict", " --residency strict")] {
        operator.run(&format!("policy set {prefix} --placement paris,virginia{flags}")).await;
    }
    cluster.kill(VIRGINIA);
    let [held, every, strict] = [10, 20, 30].map(image);
    let paris = cluster.at(PARIS);
    let (pushed, every_pushed, strict_pushed) = tokio::join!(
        paris.push_image("eu/app", "v1", &held),
        paris.push_image("every/app", "v1", &every),
        paris.push_image("strict/app", "v1", &strict),
    );
    assert!(pushed.is_ok() && every_pushed.is_err() && strict_pushed.is_err(), "{pushed:?}");
    assert_eq!([&held, &every, &strict].map(|image| stored(&cluster, STAND_IN, image)), [4, 0, 0]);
    await_problem(&operator, "pushes_blocked", "`strict`").await;
    assert!(!operator.run("status").await.contains("`eu`"));

    cluster.restart(VIRGINIA);
    wait::until("tokyo to delete its copies", WAIT_TIMEOUT, || async {
        let counts = [STAND_IN, VIRGINIA].map(|region| stored(&cluster, region, &held));
        assert!(counts[0] + counts[1] >= 4, "a copy went too early: {counts:?}");
        if counts == [0, 4] { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_that_hangs_briefly_causes_no_extra_copy() {
    let (cluster, _) = start(Member::witness("oslo")).await;
    let image = image(10);
    cluster.regions[VIRGINIA].process().pause();
    let paris = cluster.at(PARIS);
    let (pushed, ()) = tokio::join!(paris.push_image("app", "v1", &image), async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        cluster.regions[VIRGINIA].process().resume();
    });
    pushed.unwrap();
    assert_eq!([VIRGINIA, STAND_IN].map(|region| stored(&cluster, region, &image)), [4, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn full_stand_in_keeps_its_reserve_and_status_says_why_pushes_fail() {
    let (mut cluster, operator) = start(Member::witness("oslo")).await;
    cluster.stop(STAND_IN).await;
    cluster.configure(STAND_IN, &[("storage.reserve_bytes", (1_u64 << 50).to_string())]);
    cluster.restart(STAND_IN);
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.kill(VIRGINIA);
    let image = image(10);
    cluster.at(PARIS).push_image("app", "v1", &image).await.expect_err("no second region has space");
    assert_eq!(stored(&cluster, STAND_IN, &image), 0);
    await_problem(&operator, "pushes_blocked", "virginia is down, oslo is full").await;
}

//! What crosses the links when a layer goes to many regions, and when a client reads only a little of it.

use std::time::Duration;

use http::Method;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::Image;
use tests::operator::Operator;
use tests::upload::{Style, Upload};
use tests::wait;

const MIB: u64 = 1024 * 1024;
const LAYER_BYTES: u64 = 12 * MIB;

async fn start(regions: usize) -> (Cluster, Operator) {
    let options = Options { round_trip: Duration::from_millis(30), ..Options::meshed() };
    let cluster = Cluster::start(regions, options).await;
    cluster.await_newest_level().await;
    cluster.await_round_trips().await;
    let operator = Operator(cluster.regions[0].endpoint());
    (cluster, operator)
}

/// Waits until each of these regions has staged nearly this much of an open upload.
async fn await_staged(cluster: &Cluster, regions: &[usize], bytes: u64) {
    wait::until("the upload to pass along the chain", WAIT_TIMEOUT, || async {
        let staged = |region: &usize| {
            let files = cluster.regions[*region].files("staging");
            files.iter().flat_map(std::fs::metadata).map(|file| file.len()).sum::<u64>()
        };
        let staged = Vec::from_iter(regions.iter().map(staged));
        if staged.iter().all(|staged| staged + 3 * MIB > bytes) { Ok(()) } else { Err(format!("{staged:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn running_upload_reaches_every_region_and_bypasses_one_that_dies() {
    let (mut cluster, operator) = start(5).await;
    operator.run("pause oslo").await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    let before = Vec::from_iter(NAMES[..5].iter().map(|name| cluster.links().bytes_into(name)));
    let layer = Content::new(1, 2 * LAYER_BYTES);
    let registry = cluster.at(0);
    let mut upload = Upload::open(&registry, "app", &layer).await.unwrap();
    upload.patch(0..LAYER_BYTES).await.unwrap();
    await_staged(&cluster, &[1, 2, 3], LAYER_BYTES).await;
    let image = Image::from_layers(0, std::slice::from_ref(&layer));
    upload.finish(Style::SinglePut, LAYER_BYTES, async {}).await.unwrap();
    registry.push_blob("app", &image.blobs[0]).await.unwrap();
    registry.put_manifest("app", "v1", &image.manifest).await.unwrap();
    let paused = cluster.links().bytes_into("oslo") - before[4];
    assert!(paused < LAYER_BYTES / 2, "the paused region received {paused} bytes");

    operator.run("resume oslo").await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    let layer = Content::new(2, 2 * LAYER_BYTES);
    let mut upload = Upload::open(&registry, "app", &layer).await.unwrap();
    upload.patch(0..LAYER_BYTES).await.unwrap();
    await_staged(&cluster, &[1, 2, 3, 4], LAYER_BYTES).await;
    cluster.kill(2);
    upload.patch(LAYER_BYTES..2 * LAYER_BYTES).await.unwrap();
    await_staged(&cluster, &[1, 3, 4], 2 * LAYER_BYTES).await;
    upload.close().await.unwrap();
    cluster.at(4).pull_blob("app", layer.digest(), layer.len()).await.expect("the relayed bytes are intact");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn small_ranges_outside_the_placement_bring_little_more_than_their_bytes() {
    let (cluster, operator) = start(2).await;
    operator.run("policy set cold --durability local --placement paris --yes").await;
    let layer = Content::new(1, 40 * MIB + 123);
    cluster.at(0).push_image("cold", "v1", &Image::from_layers(0, std::slice::from_ref(&layer))).await.unwrap();
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    // The first range spans two chunks, and the last one ends the layer.
    let starts = (1..13).map(|index| index * 3 * MIB - 20_000 + (index - 1) * 40_000).chain([layer.len() - 50_000]);
    let ranges = Vec::from_iter(starts.map(|start| start..start + 50_000));
    let specs = Vec::from_iter(ranges.iter().map(|range| format!("{}-{}", range.start, range.end - 1)));
    let request = HttpRequest::new(Method::GET, format!("/v2/cold/blobs/{}", layer.digest()));
    let request = request.header("range", format!("bytes={}", specs.join(",")));
    for attempt in 1..=2 {
        let before = cluster.links().bytes_into("virginia");
        let response = cluster.at(1).send(request.clone()).await.unwrap();
        let crossed = cluster.links().bytes_into("virginia") - before;
        for range in &ranges {
            let expected = layer.slice(range.clone());
            assert!(response.body.windows(expected.len()).any(|window| window == expected));
        }
        assert!(crossed < 3 * MIB, "{crossed} bytes crossed for {} in request {attempt}", response.body.len());
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn upload_continues_in_a_distant_region() {
    let (cluster, _) = start(2).await;
    let (owner, other) = (cluster.at(0), cluster.at(1));
    let layer = Content::new(1, 2 * LAYER_BYTES);
    let mut upload = Upload::open(&owner, "app", &layer).await.unwrap();
    upload.registry = &other;
    upload.patch(0..LAYER_BYTES).await.unwrap();
    upload.finish(Style::SinglePut, LAYER_BYTES, async {}).await.unwrap();
    owner.pull_blob("app", layer.digest(), layer.len()).await.unwrap();
    cluster.finish().await;
}

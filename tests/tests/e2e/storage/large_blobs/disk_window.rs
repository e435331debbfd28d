//! With a bucket, a blob passes through a local disk that is smaller than the blob.

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::content::Content;
use tests::image::{Blob, Image};
use tests::operator::Operator;
use tests::proxy::Flow;
use tests::source_registry::{Match, SourceRegistry};
use tests::upload::Style;
use tests::wait;

use super::fixture::{Fixture, MIB, SMALL_DISK_BYTES, Stores};

const LAYER_BYTES: u64 = SMALL_DISK_BYTES + 8 * MIB + 17;

/// The second region gets the layer as a stream, and the third fetches it after its commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn layer_is_pushed_past_a_frozen_region_which_then_fetches_it() {
    let Some(fixture) = Fixture::start(3, Stores::BucketsWithSmallDisks).await else { return };
    let layer = Content::new(1, LAYER_BYTES);
    fixture.cluster.make_leader(0).await;
    let third = fixture.cluster.regions[2].process();
    let freeze = async {
        wait::until("the third region to receive the upload", WAIT_TIMEOUT, || async {
            let received = fixture.counters()[2].from_peers;
            if received > 4 * MIB { Ok(()) } else { Err(format!("it has {received} bytes")) }
        })
        .await;
        third.pause();
    };
    tokio::join!(fixture.push("app", &layer, Style::SinglePut, async {}), freeze);
    third.resume();
    fixture.await_complete("app").await;
    fixture.pull(2, "app", &layer).await;
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn layer_is_pulled_through_a_region_that_lacks_it() {
    let Some(fixture) = Fixture::start(2, Stores::BucketsWithSmallDisks).await else { return };
    let layer = Content::new(1, LAYER_BYTES);
    fixture.run("policy set app --durability local --placement paris --yes").await;
    fixture.push("app", &layer, Style::StreamedPatch, async {}).await;
    fixture.pull(1, "app", &layer).await;
    // Inside the placement, the pull also stores the layer.
    fixture.run("pause virginia").await;
    fixture.run("policy set app --placement paris,virginia --yes").await;
    fixture.pull(1, "app", &layer).await;
    fixture.run("resume virginia").await;
    fixture.await_complete("app").await;
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cache_serves_a_fast_a_slow_and_a_late_client() {
    let Some(fixture) = Fixture::start(1, Stores::BucketsWithSmallDisks).await else { return };
    let layer = Content::new(1, LAYER_BYTES);
    let source = SourceRegistry::in_memory().await;
    source.push_blob("app", &Blob::Generated(layer.clone())).await;
    fixture.run(&format!("upstream create hub --url {} {} --timeout 10s", source.url(), source.allow_flags())).await;
    let gate = source.hold_once(Match::blobs().get(), SMALL_DISK_BYTES as usize);
    let registry = fixture.cluster.at(0);
    let open = async || {
        let request = HttpRequest::new(Method::GET, format!("/v2/hub/app/blobs/{}", layer.digest()));
        let response = registry.open(request).await.expect("the node responds");
        assert_eq!(response.status, StatusCode::OK);
        response
    };
    // The slow client reads, and the late one connects, only after the start of the layer has left the disk.
    let slow = open().await;
    let slow_and_late = async {
        wait::until("most of the layer to reach the bucket", WAIT_TIMEOUT, || async {
            let sent = fixture.bucket_links[0].bytes(Flow::Request);
            if sent > SMALL_DISK_BYTES - 24 * MIB { Ok(()) } else { Err(format!("it has {sent} bytes")) }
        })
        .await;
        let late = open().await;
        gate.release();
        let (slow, late) = tokio::join!(slow.hash_body(), late.hash_body());
        assert_eq!(slow.sha256, layer.digest(), "the slow client got {slow:?}");
        assert_eq!(late.sha256, layer.digest(), "the late client got {late:?}");
    };
    tokio::join!(fixture.pull(0, "hub/app", &layer), slow_and_late);
    let minio = fixture.minio.as_ref().expect("the region has a bucket");
    wait::until("the layer to be cached", WAIT_TIMEOUT, || async {
        minio.objects(&format!(".{LAYER_BYTES}")).pop().ok_or("it has no marker".to_owned())
    })
    .await;
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn import_downloads_a_layer_once() {
    let Some(fixture) = Fixture::start(1, Stores::BucketsWithSmallDisks).await else { return };
    let layer = Content::new(1, LAYER_BYTES);
    let source = SourceRegistry::in_memory().await;
    source.push_image("app", "v1", &Image::from_layers(1, std::slice::from_ref(&layer))).await;
    fixture.run(&format!("import start old --from {} {}", source.url(), source.allow_flags())).await;
    let operator = Operator(fixture.cluster.regions[0].endpoint());
    wait::until("the import to end", WAIT_TIMEOUT, || async {
        let status = operator.json("import status old").await?.remove(0);
        if status["busy"] == false { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    fixture.pull(0, "app", &layer).await;
    assert_eq!(source.downloads(layer.digest()), 1);
    fixture.finish().await;
}

//! One download serves all clients and regions while it runs.

use futures_util::future::join_all;
use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::content::Content;
use tests::image::Image;
use tests::metrics::metric;
use tests::source_registry::Match;

use super::{Fixture, LAYER_BYTES};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn sixty_cold_pulls_in_three_regions_cost_one_download() {
    let fixture = &Fixture::start(3).await;
    let image = &Image::from_layers(1, std::slice::from_ref(&fixture.layer));
    fixture.source.push_image("app", "v1", image).await;
    let gate = fixture.hold();
    let begin = |client: usize| async move {
        let (registry, config) = (fixture.cluster.at(client % 3), &image.blobs[0]);
        assert_eq!(registry.manifest("hub/app", "v1").await.unwrap().body, image.manifest.body);
        registry.pull_blob("hub/app", &config.digest(), config.len()).await.unwrap();
        fixture.begin_pull(client % 3, "hub/app").await
    };
    let pulls = join_all((0..60).map(begin)).await;
    drop(gate);
    for pull in pulls {
        pull.finish().await.unwrap();
    }
    assert_eq!([Match::manifests(), Match::blobs()].map(|kind| fixture.source.count(kind.get())), [1, 2]);
    for (index, region) in fixture.cluster.regions.iter().enumerate() {
        fixture.await_held(index, 2).await;
        let fetched = metric(region, "longshore_requested_bytes_total").await.unwrap();
        assert!(fetched < LAYER_BYTES / 2, "replication sent the layer to {} a second time", region.name);
    }
    fixture.cluster.assert_same_state(WAIT_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn stalled_and_departed_clients_do_not_hold_up_the_download() {
    // The layer exceeds what the stalled client's socket can buffer.
    let fixture = Fixture { layer: Content::new(2, 24 << 20), ..Fixture::start(1).await };
    fixture.source.push_blob("app", &fixture.blob()).await;
    let gate = fixture.hold();
    drop(fixture.begin_pull(0, "hub/app").await);
    let stalled = fixture.begin_pull(0, "hub/app").await;
    drop(gate);
    fixture.await_held(0, 1).await;
    stalled.finish().await.unwrap();
    assert_eq!(fixture.downloads(), 1);
    fixture.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cold_head_asks_the_upstream_and_downloads_nothing() {
    let fixture = Fixture::start(1).await;
    let head = fixture.send(fixture.request(Method::HEAD, "hub/app")).await;
    assert_eq!((head.status, head.header("content-length")), (StatusCode::OK, LAYER_BYTES.to_string().as_str()));
    assert_eq!(head.header("docker-content-digest"), fixture.layer.digest());
    assert_eq!(fixture.downloads(), 0);
    assert_eq!(fixture.status(Method::HEAD, "hub/other").await, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cold_range_is_served_from_the_whole_download() {
    let fixture = Fixture::start(1).await;
    let (gate, get) = (fixture.hold(), |range| fixture.request(Method::GET, "hub/app").header("range", range));
    assert_eq!(fixture.send(get("bytes=9000000-")).await.status, StatusCode::RANGE_NOT_SATISFIABLE);
    drop(gate);
    let part = fixture.send(get("bytes=10-19")).await;
    assert_eq!((part.status, part.header("content-range")), (StatusCode::PARTIAL_CONTENT, "bytes 10-19/1500000"));
    assert_eq!((part.body, fixture.downloads()), (fixture.layer.slice(10..20), 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn open_range_streams_during_the_download() {
    let fixture = Fixture::start(1).await;
    let gate = fixture.hold();
    let client = fixture.cluster.at(0);
    let request = fixture.request(Method::GET, "hub/app").header("range", "bytes=1000-");
    let mut response = client.open(request).await.expect("the region answers");
    assert_eq!(response.status, StatusCode::PARTIAL_CONTENT);
    let mut body = response.next().await.expect("there is a body").expect("the first bytes arrive").to_vec();
    drop(gate);
    while let Some(piece) = response.next().await {
        body.extend_from_slice(&piece.expect("the body is complete"));
    }
    assert!(fixture.layer.slice(1000..LAYER_BYTES) == body);
    assert_eq!(fixture.downloads(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn unverified_range_does_not_wait_for_the_download() {
    let fixture = Fixture::start(1).await;
    fixture.add_upstream("lazy", &fixture.source, "--unverified-ranges").await;
    let _gate = fixture.hold();
    let part = fixture.send(fixture.request(Method::GET, "lazy/app").header("range", "bytes=900000-900009")).await;
    assert_eq!((part.status, part.body), (StatusCode::PARTIAL_CONTENT, fixture.layer.slice(900_000..900_010)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn via_region_downloads_for_the_others() {
    let mut fixture = Fixture::start(2).await;
    fixture.add_upstream("routed", &fixture.source, &format!("--via {}", fixture.cluster.regions[1].name)).await;
    assert_eq!(fixture.status(Method::HEAD, "routed/app").await, StatusCode::OK);
    let gate = fixture.hold();
    drop(fixture.begin_pull(0, "routed/app").await);
    let pull = fixture.begin_pull(1, "routed/app").await;
    // If the first requester were downloading, its loss would cost another request.
    fixture.cluster.kill(0);
    drop(gate);
    pull.finish().await.unwrap();
    assert_eq!(fixture.downloads(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn requests_beyond_the_download_limit_wait_without_blocking_other_upstreams() {
    let fixture = &Fixture::start(1).await;
    fixture.add_upstream("second", &fixture.source, "").await;
    let slow = || Match::blobs().repository("slow");
    let gate = fixture.source.hold(slow(), 0);
    let get =
        |number: u32| fixture.send(HttpRequest::new(Method::GET, format!("/v2/hub/slow/blobs/sha256:{number:064}")));
    let observe = async {
        fixture.source.await_requests(slow(), 128).await;
        fixture.pull(0, "second/app").await;
        assert_eq!(fixture.source.count(slow()), 128);
        drop(gate);
    };
    let (responses, ()) = tokio::join!(join_all((0..140).map(get)), observe);
    assert!(responses.iter().all(|response| response.status == StatusCode::NOT_FOUND));
}

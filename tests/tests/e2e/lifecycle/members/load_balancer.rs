//! Behind a load balancer, a request reaches any member, and usually not the one that has its upload or its object.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use http::{Method, StatusCode};
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES};
use tests::image::Image;
use tests::layout::PARIS;
use tests::registry::{Registry, retry_until};
use tests::wait;
use tokio::time::Instant;

use super::{Bucket, pull, push};

const REPOSITORY: &str = "team/app";
/// The smallest blob whose pulls are redirected.
const REDIRECTED_BYTES: u64 = 4 * PIECE_BYTES;
const BURST_UPLOADS: u64 = 72;
/// More than the smallest credit of a forwarded body.
const CHUNK_BYTES: u64 = 70_000;

fn options() -> Options {
    Options { layout: PARIS.to_vec(), ..Options::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn every_member_redirects_to_the_object_of_a_sibling() {
    let Some(bucket) = Bucket::start_or_skip() else { return };
    let settings = vec![("storage.bucket_redirect", "[\"127.0.0.0/8\"]".to_owned())];
    let cluster = Cluster::start(PARIS.len(), bucket.configure(Options { settings, ..options() })).await;
    let image = Image::new(1, &[REDIRECTED_BYTES]);
    // The second member stores its objects in a section of the bucket.
    push(&cluster, 1, REPOSITORY, "v1", &image).await;
    let layer = &image.blobs[1];
    let address = bucket.server.address();
    let store = Client::new(address.to_string());
    let mut objects = BTreeSet::new();
    for index in 0..PARIS.len() {
        let member = cluster.at(index);
        let redirect = wait::until("a redirect", WAIT_TIMEOUT, || async {
            let request = HttpRequest::new(Method::GET, format!("/v2/{REPOSITORY}/blobs/{}", layer.digest()));
            let response = member.send(request).await.map_err(|failure| format!("{failure:?}"))?;
            let is_redirect = response.status == StatusCode::TEMPORARY_REDIRECT;
            if is_redirect { Ok(response) } else { Err(response.status.to_string()) }
        })
        .await;
        let location = redirect.header("location");
        let path = location.strip_prefix(&format!("http://{address}")).expect("the redirect points to the bucket");
        let body = store.open(HttpRequest::new(Method::GET, path)).await.expect("a response").hash_body().await;
        assert_eq!((body.sha256, body.len), (layer.digest(), layer.len()));
        objects.insert(path.split_once('?').expect("the URL is signed").0.to_owned());
    }
    assert_eq!(objects.len(), 1, "{objects:?}");
    cluster.finish().await;
}

/// Sends each request of an upload to the next member, so that two of its three chunks and its PUT are forwarded.
async fn upload_round_robin(cluster: &Cluster, first: usize, layer: &Content) {
    let addresses = (first..first + PARIS.len()).map(|index| cluster.regions[index % PARIS.len()].registry());
    let client = Registry::round_robin(addresses);
    let upload = || client.push_chunks(REPOSITORY, layer, CHUNK_BYTES);
    retry_until(Instant::now() + WAIT_TIMEOUT, upload).await.expect("the upload succeeds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn burst_of_uploads_succeeds_with_each_request_at_another_member() {
    let cluster = Cluster::start(PARIS.len(), options()).await;
    let layers: Vec<Content> = (1..=BURST_UPLOADS).map(|seed| Content::new(seed, 3 * CHUNK_BYTES)).collect();
    join_all(layers.iter().enumerate().map(|(index, layer)| upload_round_robin(&cluster, index, layer))).await;

    let image = Image::from_layers(1, &layers);
    let client = cluster.round_robin();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    retry_until(deadline, || client.push_blob(REPOSITORY, &image.blobs[0])).await.expect("the config is pushed");
    retry_until(deadline, || client.put_manifest(REPOSITORY, "v1", &image.manifest)).await.expect("the layers exist");
    pull(&cluster, 0, REPOSITORY, "v1", &image).await;
    cluster.finish().await;
}

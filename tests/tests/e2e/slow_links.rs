//! Pushes over slow links between regions.

use http::{Method, StatusCode};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::registry::retry_until;
use tests::wait;
use tokio::time::Instant;

const MIB: u64 = 1024 * 1024;

async fn fetched_bytes(cluster: &Cluster, region: usize) -> u64 {
    let metrics = cluster.at(region).send(HttpRequest::new(Method::GET, "/metrics")).await.expect("metrics").text();
    let values = metrics.lines().filter(|line| line.starts_with("longshore_fetched_bytes_total"));
    values
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .map(|bytes| bytes as u64)
        .max()
        .expect("the metric")
}

async fn put(cluster: &Cluster, repository: &str, manifest: &Manifest) -> tests::client::HttpResponse {
    let put = HttpRequest::new(Method::PUT, format!("/v2/{repository}/manifests/v1"))
        .header("content-type", manifest.media_type);
    cluster.at(0).send(put.payload(Payload::Literal(manifest.body.clone()))).await.expect("a response")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn layer_reaches_the_other_region_during_its_upload() {
    let mut cluster = Cluster::start(2, Options::meshed()).await;
    cluster.mesh.as_mut().expect("a mesh").throttle(1, 8 * MIB);
    let image = Image::new(1, &[40 * MIB]);
    cluster.at(0).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("the push succeeds");
    // The node cannot stall the end of the body for long, so only that part may be left to fetch.
    let fetched = fetched_bytes(&cluster, 1).await;
    assert!(fetched < 20 * MIB, "{fetched} bytes were fetched after the upload");
    cluster.kill(0);
    cluster
        .at(1)
        .pull_image_with_retries("app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("the other region has the image");
    assert!(cluster.regions[1].files("replica-").is_empty());
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manifest_whose_blobs_are_still_behind_gets_429_while_replication_continues() {
    let settings = vec![("writes.response_ms_max", "\"6s\"".to_owned())];
    let mut cluster = Cluster::start(2, Options { settings, ..Options::meshed() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("policy set first --durability local --placement paris").await;
    let (image, registry) = (Image::new(2, &[24 * MIB]), cluster.at(0));
    registry.push_image_with_retries("first", "v1", &image, WAIT_TIMEOUT).await.expect("a push that needs one region");
    cluster.mesh.as_mut().expect("a mesh").throttle(1, MIB / 4);
    for blob in &image.blobs {
        let mount =
            HttpRequest::new(Method::POST, format!("/v2/app/blobs/uploads/?mount={}&from=first", blob.digest()));
        retry_until(Instant::now() + WAIT_TIMEOUT, || registry.expect(mount.clone(), StatusCode::CREATED))
            .await
            .expect("a mount");
    }

    let response = put(&cluster, "app", &image.manifest).await;
    assert_eq!((response.status, response.code().as_str()), (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"));
    assert!(!response.header("retry-after").is_empty() && registry.manifest("app", "v1").await.is_err());
    cluster.mesh.as_mut().expect("a mesh").throttle(1, 1024 * MIB);
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    wait::until("the retry to succeed", WAIT_TIMEOUT, || async {
        let status = put(&cluster, "app", &image.manifest).await.status;
        if status == StatusCode::CREATED { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    cluster.finish().await;
}

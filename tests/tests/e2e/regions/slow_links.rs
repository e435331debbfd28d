//! Pushes over slow links between regions.

use futures_util::stream;
use http::{Method, StatusCode};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::{Blob, Image, Manifest};
use tests::operator::Operator;
use tests::registry::{Registry, retry_until, with_digest};
use tests::wait;
use tokio::time::Instant;

const MIB: u64 = 1024 * 1024;
const DOCKERD: &str = "docker/20.10.24 go/go1.19.8 os/linux arch/amd64 UpstreamClient(Docker-Client/20.10.24)";

async fn fetched_bytes(cluster: &Cluster, region: usize) -> u64 {
    let metrics = cluster.at(region).send(HttpRequest::new(Method::GET, "/metrics")).await.expect("metrics").text();
    let values = metrics.lines().filter(|line| line.starts_with("longshore_requested_bytes_total"));
    values
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .map(|bytes| bytes as u64)
        .max()
        .expect("the metric")
}

/// A request as dockerd's classic image store sends it.
fn from_dockerd(method: Method, path: impl Into<String>) -> HttpRequest {
    HttpRequest::new(method, path).header("user-agent", DOCKERD).with_timeout(WAIT_TIMEOUT * 2)
}

async fn put(cluster: &Cluster, repository: &str, manifest: &Manifest) -> tests::client::HttpResponse {
    let put =
        from_dockerd(Method::PUT, format!("/v2/{repository}/manifests/v1")).header("content-type", manifest.media_type);
    cluster.at(0).send(put.payload(Payload::Literal(manifest.body.clone()))).await.expect("a response")
}

/// A POST, a PATCH of unknown length and an empty PUT, each sent once.
async fn upload_like_dockerd(registry: &Registry, blob: &Blob) {
    let opened = registry.expect(from_dockerd(Method::POST, "/v2/app/blobs/uploads/"), StatusCode::ACCEPTED).await;
    let patch = from_dockerd(Method::PATCH, opened.expect("an upload is opened").header("location"));
    let bytes = match blob {
        Blob::Generated(content) => content.bytes(),
        Blob::Literal(bytes) => bytes.clone(),
    };
    let patched = registry.open_stream(patch, stream::iter([bytes])).await.expect("a response");
    assert_eq!(patched.status, StatusCode::ACCEPTED);
    let close = from_dockerd(Method::PUT, with_digest(patched.header("location"), &blob.digest()));
    registry.expect(close, StatusCode::CREATED).await.expect("the upload finishes");
}

/// The mounted layer takes longer to replicate than the default response deadline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn dockerd_pushes_over_a_slow_link_without_any_retry() {
    let mut cluster = Cluster::start(2, Options::meshed()).await;
    Operator(cluster.regions[0].endpoint()).run("policy set first --durability local --placement paris --yes").await;
    let registry = cluster.at(0);
    let mounted = Content::new(3, 6 * MIB);
    let image = Image::from_layers(3, &[mounted.clone(), Content::new(4, 3 * MIB / 2), Content::new(5, 50_000)]);
    let base = Blob::Generated(mounted.clone());
    let pushed = retry_until(Instant::now() + WAIT_TIMEOUT, || registry.push_blob("first", &base)).await;
    pushed.expect("a push that needs one region");
    cluster.mesh.as_mut().expect("a mesh").throttle(1, MIB / 4);

    for blob in image.blobs.iter().filter(|blob| blob.digest() != mounted.digest()) {
        upload_like_dockerd(&registry, blob).await;
    }
    let mount = from_dockerd(Method::POST, format!("/v2/app/blobs/uploads/?mount={}&from=first", mounted.digest()));
    registry.expect(mount, StatusCode::CREATED).await.expect("a mount");
    let response = put(&cluster, "app", &image.manifest).await;
    assert_eq!(response.status, StatusCode::CREATED, "{}", response.text());
    cluster.kill(0);
    let other = cluster.at(1);
    let pulled = retry_until(Instant::now() + WAIT_TIMEOUT, || other.pull_blob("app", mounted.digest(), mounted.len()));
    pulled.await.expect("the layer was durable when the push succeeded");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn layer_reaches_the_other_region_during_its_upload() {
    let mut cluster = Cluster::start(2, Options::meshed()).await;
    cluster.mesh.as_mut().expect("a mesh").throttle(1, 8 * MIB);
    let image = Image::new(1, &[40 * MIB]);
    cluster.at(0).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("the push succeeds");
    // The node cannot stall the end of the body for long, so only that part may be left to fetch.
    let fetched = fetched_bytes(&cluster, 1).await;
    assert!(fetched < 20 * MIB, "{fetched} bytes were fetched after the upload");
    let metrics = cluster.at(1).send(HttpRequest::new(Method::GET, "/metrics")).await.expect("metrics").text();
    for name in ["longshore_fetched_bytes_total", "longshore_peer_fetched_bytes_total"] {
        let values = metrics.lines().filter(|line| line.starts_with(name));
        let bytes = values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as u64;
        assert!((40 * MIB..60 * MIB).contains(&bytes), "{name} counts {bytes} bytes");
    }
    cluster.kill(0);
    cluster
        .at(1)
        .pull_image_with_retries("app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("the other region has the image");
    assert!(cluster.regions[1].files("replica-").is_empty());
    cluster.finish().await;
}

/// A configured deadline holds even for dockerd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn manifest_whose_blobs_are_still_behind_gets_429_while_replication_continues() {
    let settings = vec![("writes.response_max", "\"6s\"".to_owned())];
    let mut cluster = Cluster::start(2, Options { settings, ..Options::meshed() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("policy set first --durability local --placement paris --yes").await;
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
    let from_containerd = HttpRequest::new(Method::PUT, "/v2/app/manifests/v1")
        .header("user-agent", "containerd/v2.3.0")
        .header("content-type", image.manifest.media_type)
        .payload(Payload::Literal(image.manifest.body.clone()));
    let redirect =
        registry.expect(from_containerd, StatusCode::TEMPORARY_REDIRECT).await.expect("it keeps its retries");
    assert_eq!(redirect.header("location"), "/v2/app/manifests/v1?longshore-wait=1");
    cluster.mesh.as_mut().expect("a mesh").throttle(1, 1024 * MIB);
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    wait::until("the retry to succeed", WAIT_TIMEOUT, || async {
        let status = put(&cluster, "app", &image.manifest).await.status;
        if status == StatusCode::CREATED { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    cluster.finish().await;
}

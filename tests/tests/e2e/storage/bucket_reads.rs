//! Optional read paths for buckets: the local disk cache, and redirects to presigned URLs.

use std::fs;
use std::process::Command;
use std::time::Duration;

use http::{Method, StatusCode};
use tests::bucket::{MinioServer, unreliable};
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::{Blob, Image};
use tests::operator::Operator;
use tests::registry::{RegistryError, retry_until};
use tests::{scale, wait};

use crate::storage::bucket::{ALLOWED_LOG_CODES, LAYER_SIZES, config_path, hex, run_store_command};

/// Cached blobs are served without the bucket, and corrupt cache entries are never served. Also covers HTTPS to the
/// bucket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn disk_cache_serves_blobs_without_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(mut server) = MinioServer::start_or_skip(directory.path(), &["only"]) else { return };
    let mut cluster =
        Cluster::uninitialized(1, Options { allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() }).await;
    let cached = ("storage.bucket_cached", "true".to_owned());
    let encrypted = server.enable_tls();
    cluster.configure(0, &[&server.settings("only", "")[..], &encrypted[..1]].concat());
    let (is_usable, output) = run_store_command("check", &config_path(&cluster), &[]).await;
    assert!(!is_usable && output.contains("certificate"), "an untrusted certificate must fail the check: {output}");
    cluster.configure(0, &[&server.settings("only", "")[..], &encrypted, &[cached]].concat());
    cluster.restart(0);
    cluster.init(0).await;
    cluster.await_ready().await;
    let image = Image::new(scale::seed("cached"), &LAYER_SIZES);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push to the bucket succeeds");
    cluster.at(0).pull_image("team/app", "v1", &image).await.expect("the first pull fills the cache");

    server.kill();
    cluster.stop(0).await;
    cluster.restart(0);
    let pulled = cluster.at(0).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await;
    pulled.expect("the cache serves the image");
    // Simulate bit rot in the cache.
    cluster.stop(0).await;
    let layer = &image.blobs[3];
    let files = cluster.regions[0].files(hex(&layer.digest()));
    let [file] = &files[..] else { panic!("{files:?}") };
    let mut bytes = fs::read(file).expect("the file is readable");
    bytes[12_345_678] ^= 1;
    fs::write(file, bytes).expect("the file is writable");
    cluster.restart(0);
    let pull = async |blob: &Blob| cluster.at(0).pull_blob("team/app", &blob.digest(), blob.len()).await;
    retry_until(tokio::time::Instant::now() + WAIT_TIMEOUT, || pull(&image.blobs[1]))
        .await
        .expect("the other cached blobs are intact");
    // The response waits for the bucket at the corrupt chunk.
    let broken = tokio::time::timeout(Duration::from_secs(2), pull(layer)).await;
    assert!(!matches!(broken, Ok(Ok(()) | Err(RegistryError::Unexpected(_)))), "{broken:?}");
    server.restart();
    retry_until(tokio::time::Instant::now() + WAIT_TIMEOUT, || pull(layer))
        .await
        .expect("the bucket has the right bytes");
    cluster.finish().await;
}

/// Clients in the configured networks are redirected for large blobs. The node serves all other requests itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn large_blob_pulls_redirect_to_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(mut server) = MinioServer::start_or_skip(directory.path(), &["only"]) else { return };
    let address = server.address();
    let mut cluster =
        Cluster::uninitialized(1, Options { allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() }).await;
    let redirect_setting = ("storage.bucket_redirect", "[\"127.0.0.0/8\"]".to_owned());
    cluster.configure(0, &[&server.settings("only", "some/where")[..], &[redirect_setting]].concat());
    cluster.restart(0);
    cluster.init(0).await;
    cluster.await_ready().await;
    if unreliable::is_enabled() {
        unreliable::add_archived_blob(&cluster.at(0)).await;
    }
    let image = Image::new(scale::seed("redirected"), &LAYER_SIZES);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push to the bucket succeeds");
    let get = |blob: &Blob| HttpRequest::new(Method::GET, format!("/v2/team/app/blobs/{}", blob.digest()));
    let (small, large) = (&image.blobs[1], &image.blobs[3]);
    let redirect = wait::until("the replicas to be scrubbed", WAIT_TIMEOUT, || async {
        let response = cluster.at(0).send(get(large)).await.map_err(|failure| format!("{failure:?}"))?;
        if response.status == StatusCode::TEMPORARY_REDIRECT { Ok(response) } else { Err(response.status.to_string()) }
    })
    .await;
    let location = redirect.header("location");
    let path = location.strip_prefix(&format!("http://{address}")).expect("the redirect points to the object store");
    let bucket = Client::new(address.to_string());
    let intact = bucket.open(HttpRequest::new(Method::GET, path)).await.expect("a response").hash_body().await;
    assert_eq!((intact.sha256, intact.len), (large.digest(), large.len()));
    let part = bucket.send(HttpRequest::new(Method::GET, path).header("range", "bytes=5-8")).await.expect("a response");
    assert_eq!((part.status, part.body.len()), (StatusCode::PARTIAL_CONTENT, 4));

    let strict = get(large).header("Longshore-Consistency", "strict");
    let head = HttpRequest::new(Method::HEAD, format!("/v2/team/app/blobs/{}", large.digest()));
    for request in [get(small), strict, head] {
        assert_eq!(cluster.at(0).send(request).await.expect("a response").status, StatusCode::OK);
    }
    check_no_redirect_to_corrupt_blob(&cluster, &server).await;
    assert_eq!(cluster.at(0).send(get(large)).await.expect("a response").status, StatusCode::TEMPORARY_REDIRECT);
    server.kill();
    let response = cluster.at(0).send(get(large)).await.expect("a response");
    assert_ne!(response.status, StatusCode::TEMPORARY_REDIRECT, "redirected to an unreachable bucket");
    cluster.finish().await;
}

/// Corrupts one blob and truncates another. A scrub must detect both, and clients must not be redirected to them.
async fn check_no_redirect_to_corrupt_blob(cluster: &Cluster, server: &MinioServer) {
    let seed = scale::seed("damage in a bucket");
    let sizes = [(1, 17_000_000), (2, 18_000_000), (3, 17_000_000)];
    let [other, short, intact] = sizes.map(|(number, size)| Blob::Generated(Content::new(seed + number, size)));
    for blob in [&other, &short, &intact] {
        cluster.at(0).push_blob("team/app", blob).await.expect("the push to the bucket succeeds");
    }
    let object = |blob: &Blob| {
        let pointer = server.objects(hex(&blob.digest())).pop().expect("the pointer object exists");
        let (_, copy) =
            pointer.file_stem().and_then(|stem| stem.to_str()?.split_once('-')).expect("the key contains a replica id");
        server.objects(&format!("/{copy}")).pop().expect("the data object exists")
    };
    for corrupt in [&other, &short].map(object) {
        fs::remove_dir_all(&corrupt).expect("the object is deleted");
        assert!(
            Command::new("cp")
                .arg("-r")
                .arg(object(&intact))
                .arg(corrupt)
                .status()
                .expect("the process runs")
                .success()
        );
    }
    Operator(cluster.regions[0].endpoint()).start_scrub().await.expect("the scrub starts");
    for blob in [&other, &short] {
        let digest = blob.digest();
        wait::until("the scrub to detect the corruption", WAIT_TIMEOUT, || async {
            if cluster.regions[0].files(hex(&digest)).is_empty() {
                Err("no corruption marker yet".to_owned())
            } else {
                Ok(())
            }
        })
        .await;
        let response = cluster.at(0).open(HttpRequest::new(Method::GET, format!("/v2/team/app/blobs/{digest}"))).await;
        assert_eq!(response.expect("a response").status, StatusCode::SERVICE_UNAVAILABLE);
    }
}

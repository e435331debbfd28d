//! Regions that store blobs in a bucket push, pull, repair and restart like disk-backed regions, and keep serving pulls
//! during an object store outage.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, stream};
use http::{Method, StatusCode};
use tests::bucket::MinioServer;
use tests::bucket::proxy::{Fault, Proxy};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::environment::node_command;
use tests::image::{Blob, Image};
use tests::registry::{RegistryError, retry_until};
use tests::{scale, wait};

/// Layer sizes that cover a single object, an object with chunk hashes, and a multipart upload.
pub(crate) const LAYER_SIZES: [u64; 3] = [50_000, 3_000_000, 20_000_000];

/// Codes that a node may log while its bucket is down or misbehaves.
pub(crate) const ALLOWED_LOG_CODES: &[&str] = &[
    // Requests to the bucket.
    "bucket_capabilities_changed",
    "bucket_capability_probe_failed",
    "bucket_owner_check_failed",
    "bucket_request_timed_out",
    "multipart_abort_failed",
    "multipart_marker_removal_failed",
    "watermark_stale",
    // Pulls.
    "blob_response_aborted",
    "pull_cache_read_failed",
    "request_storage_failed",
    // Pushes.
    "empty_uploads_lost",
    "failed_upload_cleanup_failed",
    "unrecorded_upload_cleanup_failed",
    "upload_cancel_failed",
    "upload_failed",
    "upload_waiting_for_resources",
    "upload_write_failed",
    // Missing and corrupt objects.
    "copies_missing",
    "copy_lost",
    "corrupt_bucket_copy_deleted",
    "last_copy_corrupt",
    "object_unreadable",
    "quarantine_failed",
    // Background tasks.
    "gc_delete_failed",
    "gc_sweep_failed",
    "inventory_check_failed",
    "inventory_step_failed",
    "orphan_copy_delete_failed",
    "reconciliation_failed",
    "scrub_failed",
    "transfer_failed_locally",
    "unwanted_copy_delete_failed",
];

pub(crate) fn hex(digest: &str) -> &str {
    digest.rsplit(':').next().unwrap_or_default()
}

/// The config file of the first region.
pub(crate) fn config_path(cluster: &Cluster) -> PathBuf {
    cluster.regions[0].data().with_file_name("node.toml")
}

/// Builds a `longshore-node store …` command.
pub(crate) fn store_command(subcommand: &str, config: &Path, extra: &[&str]) -> tokio::process::Command {
    let mut command = node_command();
    command.args(["store", subcommand, "--config"]).arg(config).args(extra);
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    command
}

/// Runs `longshore-node store …` and returns whether it succeeded, and its output.
pub(crate) async fn run_store_command(subcommand: &str, config: &Path, extra: &[&str]) -> (bool, String) {
    let output = store_command(subcommand, config, extra).output().await.expect("the process runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Starts two bucket-backed regions and one disk-backed region. The first reaches the object store through `address`.
async fn start(server: &MinioServer, address: SocketAddr) -> Cluster {
    let mut cluster =
        Cluster::uninitialized(3, Options { allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() }).await;
    for index in 0..3 {
        if index < 2 {
            let address = [address, server.address()][index];
            cluster.configure(index, &server.settings_via(address, ["first", "second"][index], "some/where"));
        }
        cluster.restart(index);
    }
    cluster.init(0).await;
    cluster.join(1, 0, None).await;
    cluster.join(2, 0, None).await;
    cluster.await_ready().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn region_whose_bucket_is_down_serves_pulls_and_refuses_pushes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(mut server) = MinioServer::start_or_skip(directory.path(), &["first", "second"]) else { return };
    let cluster = start(&server, server.address()).await;
    let image = Image::new(scale::seed("bucket"), &LAYER_SIZES[..2]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push to the bucket succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    check_bucket_outage(&cluster, &mut server, &image).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn bucket_regions_survive_restart_object_loss_and_outage() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(mut server) = MinioServer::start_or_skip(directory.path(), &["first", "second"]) else { return };
    let address = server.address();
    let mut cluster = start(&server, address).await;
    let image = Image::new(scale::seed("bucket"), &LAYER_SIZES);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push to the bucket succeeds");
    for index in 0..3 {
        cluster
            .at(index)
            .pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT)
            .await
            .expect("every region serves the image");
    }
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    for blob in &image.blobs {
        let digest = blob.digest();
        let is_first = |path: &PathBuf| path.to_string_lossy().contains("/first/");
        assert!(server.objects(hex(&digest)).iter().any(is_first), "{digest} is not in the bucket");
        assert!(cluster.regions[0].files(hex(&digest)).is_empty(), "the blob was left on the local disk");
        assert!(!cluster.regions[2].files(hex(&digest)).is_empty());
    }
    // A restarted node finds its blobs in the bucket.
    cluster.kill(0);
    cluster.restart(0);
    cluster.at(0).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await.expect("pull after restart");
    cluster.await_ready().await;

    // An externally deleted object is replicated again, without client errors.
    let lost = image.blobs[2].digest();
    let objects = || server.objects(hex(&lost)).into_iter().filter(|path| path.to_string_lossy().contains("/first/"));
    for object in objects() {
        fs::remove_dir_all(object).expect("the object is deleted");
    }
    cluster.at(0).pull_image("team/app", "v1", &image).await.expect("the missing blob is fetched from another region");
    wait::until("the object to be restored", WAIT_TIMEOUT, || async {
        if objects().count() > 0 { Ok(()) } else { Err("the object is still missing".to_owned()) }
    })
    .await;

    check_bucket_outage(&cluster, &mut server, &image).await;
    wait::until("interrupted multipart uploads to be aborted", WAIT_TIMEOUT, || async {
        if server.uploads().is_empty() { Ok(()) } else { Err(format!("{:?}", server.uploads())) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_whose_bucket_hangs_serves_pulls_and_refuses_pushes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["first", "second"]) else { return };
    let cluster = start(&server, server.address()).await;
    let image = Image::new(scale::seed("bucket"), &LAYER_SIZES);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push to the bucket succeeds");
    cluster.at(0).pull_image("team/app", "v1", &image).await.expect("the bucket has the image");
    // This image is not in the first node's memory, so its pull is what detects that the bucket hangs.
    let unread = Image::new(scale::seed("bucket") + 4, &LAYER_SIZES[..1]);
    cluster.at(0).push_image("team/app", "unread", &unread).await.expect("the push to the bucket succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    server.set_paused(true);
    for (tag, image) in [("unread", &unread), ("v1", &image)] {
        let pulled = cluster.at(0).pull_image_with_retries("team/app", tag, image, WAIT_TIMEOUT).await;
        pulled.expect("pull while the bucket hangs");
    }
    await_not_ready(&cluster, "timed out").await;
    let small = Blob::Generated(Content::new(scale::seed("bucket") + 3, LAYER_SIZES[0]));
    let refused = format!("{:?}", cluster.at(0).push_blob("team/app", &small).await.expect_err("the bucket hangs"));
    assert!(refused.contains("503") && refused.contains("timed out"), "{refused}");
    server.set_paused(false);
    cluster.at(0).push_image_with_retries("team/app", "v2", &unread, WAIT_TIMEOUT).await.expect("pushes recover");
    cluster.finish().await;
}

async fn check_bucket_outage(cluster: &Cluster, server: &mut MinioServer, image: &Image) {
    // Kill the object store during an upload.
    let large = Content::new(scale::seed("bucket") + 2, 20_000_000);
    let owner = cluster.at(0);
    let location = owner.start_upload("team/app").await.expect("an upload begins");
    let location = owner.patch(&location, 0, large.slice(0..17_500_000)).await.expect("the chunk is accepted");
    server.kill();
    let rest = large.slice(17_500_000..large.len());
    let location = owner.patch(&location, 17_500_000, rest).await.expect("PATCH succeeds without the bucket");
    let refused = owner
        .finish_upload(&location, large.digest(), Payload::Empty)
        .await
        .expect_err("the upload cannot finish without the bucket");
    assert!(refused.is_retryable(), "{refused:?}");
    cluster.at(0).pull_image("team/app", "v1", image).await.expect("blobs come from other regions");
    let other = Image::new(scale::seed("bucket") + 1, &LAYER_SIZES[..1]);
    let refused = cluster.at(0).push_image("team/app", "v2", &other).await.expect_err("the bucket is down");
    let message = format!("{refused:?}");
    assert!(message.contains("503") && message.contains("object store"), "{message}");
    let ready = HttpRequest::new(Method::GET, "/readyz?for=push");
    let response = cluster.at(0).send(ready).await.expect("a response");
    assert!(
        response.status == StatusCode::SERVICE_UNAVAILABLE && response.text().contains("object store"),
        "{}",
        response.text()
    );
    assert_eq!(response.header("retry-after"), "2", "every 503 has Retry-After");
    server.restart();
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    let finish = || owner.finish_upload(&location, large.digest(), Payload::Empty);
    retry_until(deadline, finish).await.expect("the retried upload finishes");
    cluster.at(0).pull_blob("team/app", large.digest(), large.len()).await.expect("the uploaded blob is intact");
    cluster
        .at(0)
        .push_image_with_retries("team/app", "v2", &other, WAIT_TIMEOUT)
        .await
        .expect("pushes recover automatically");
    for index in 1..3 {
        cluster
            .at(index)
            .pull_image_with_retries("team/app", "v2", &other, WAIT_TIMEOUT)
            .await
            .expect("every region serves the image");
    }
}

/// Each entry has a fault, the number of requests per 1,000 that it affects, and the reason expected in a push error.
const FAULTS: [(Fault, u64, &str); 10] = [
    (Fault::SlowDown, 300, "SlowDown"),
    (Fault::SlowDown, 1000, "SlowDown"),
    (Fault::ClockSkew, 1000, "RequestTimeTooSkewed"),
    (Fault::Revoked, 1000, "InvalidAccessKeyId"),
    (Fault::CorruptDownload, 500, "object store"),
    (Fault::CorruptUpload, 1000, "object store"),
    (Fault::Truncated, 500, "object store"),
    (Fault::LostComplete, 1000, "object store"),
    (Fault::NoLists, 1000, "object store"),
    (Fault::Stalled, 1000, "object store"),
];
/// The total and concurrent number of pulls during the object store outage.
const PULLS: u64 = 400;
const CONCURRENT_PULLS: usize = 8;

/// Under every fault, pulls return the correct bytes and acknowledged pushes are in the bucket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn object_store_faults_lose_no_data() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["first", "second"]) else { return };
    let address = server.address();
    let seed = scale::seed("a store that misbehaves");
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), address, seed).expect("a loopback port is free");
    let cluster = start(&server, proxy.address()).await;
    let image = Image::new(seed, &LAYER_SIZES);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push to the bucket succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    for (number, (fault, per_mille, reason)) in (1..).zip(FAULTS) {
        let started = tokio::time::Instant::now();
        proxy.set_faults(&[(fault, per_mille)]);
        let pulling = async {
            let pulled = cluster.at(0).pull_image("team/app", "v1", &image).await;
            pulled.unwrap_or_else(|error| {
                panic!("{fault:?}: pull failed although other regions have replicas: {error:?}")
            });
            // Heal early, or every step of the pushes would wait for its ten-second timeout.
            if fault == Fault::Stalled {
                proxy.heal();
            }
        };
        let small = Content::new(seed.wrapping_add(number), LAYER_SIZES[0]);
        let large = Content::new(seed.wrapping_add(number), LAYER_SIZES[2]);
        let (small, large) =
            (try_push(&cluster, &server, small, fault, reason), try_push(&cluster, &server, large, fault, reason));
        let ((), small, large) = tokio::join!(pulling, small, large);
        println!("{fault:?} for {:?}; small blob accepted: {small}, large blob accepted: {large}", started.elapsed());
        if fault == Fault::CorruptDownload {
            // The node deletes the replica that looked corrupt, and its pointer last.
            proxy.heal();
            wait::until("the deletion to end", WAIT_TIMEOUT, || async {
                server.dangling_markers().pop().map_or(Ok(()), |pointer| Err(pointer.display().to_string()))
            })
            .await;
        }
        assert!(server.dangling_markers().is_empty(), "{fault:?}: {:?}", server.dangling_markers());
        proxy.heal();
        cluster.await_pushable(&cluster.regions[0]).await;
    }
    check_no_retry_storm(&cluster, &proxy, &image).await;
    check_delayed_delete_is_harmless(&cluster, &proxy, &server).await;
    cluster.finish().await;
}

/// Returns whether the push succeeded. Asserts that the blob is then in the bucket, or else that the error contains
/// `reason`.
async fn try_push(cluster: &Cluster, server: &MinioServer, blob: Content, fault: Fault, reason: &str) -> bool {
    let digest = blob.digest().to_owned();
    let blob = Blob::Generated(blob);
    // A stall can outlast the response deadline, which hides the outcome. A client then retries.
    let accepted = wait::until("a push to succeed or to report the store's error", WAIT_TIMEOUT, || async {
        match cluster.at(0).push_blob("team/app", &blob).await {
            Ok(_) => Ok(true),
            Err(RegistryError::Unavailable(message)) if message.contains(reason) => Ok(false),
            Err(RegistryError::Unknown(message)) if fault == Fault::Stalled => Err(message),
            // The node's retries can outlast it too.
            Err(RegistryError::Unknown(_)) if matches!(fault, Fault::SlowDown | Fault::Truncated) => Ok(false),
            Err(other) => panic!("{fault:?}: {other:?}"),
        }
    })
    .await;
    let is_stored = server.objects(hex(&digest)).iter().any(|path| path.to_string_lossy().contains("/first/"));
    assert!(is_stored || !accepted, "{digest} was acknowledged but is not in the bucket");
    accepted
}

/// During an outage, the circuit breaker sends reads to other regions and allows one probe per second.
async fn check_no_retry_storm(cluster: &Cluster, proxy: &Proxy, image: &Image) {
    let layer = &image.blobs[1];
    let (digest, len) = (layer.digest(), layer.len());
    proxy.set_faults(&[(Fault::Unreachable, 1000)]);
    let (before, started) = (proxy.stats(), tokio::time::Instant::now());
    let pulls = stream::iter(0..PULLS).map(async |_| cluster.at(0).pull_blob("team/app", &digest, len).await);
    let pulled: Vec<Result<(), RegistryError>> = pulls.buffer_unordered(CONCURRENT_PULLS).collect().await;
    let requests = proxy.stats().requests - before.requests;
    proxy.heal();
    assert!(
        pulled.iter().all(Result::is_ok),
        "pull failed although other regions have replicas: {:?}",
        pulled.iter().find(|pull| pull.is_err())
    );
    println!("{PULLS} pulls made {requests} requests in {:?}", started.elapsed());
    // Without the circuit breaker, each pull would make several requests.
    assert!(requests < PULLS, "{PULLS} pulls made {requests} requests");
}

/// The object store completes an upload, but the node cannot confirm that. A delayed DELETE from this attempt must not
/// remove the data of the retry.
async fn check_delayed_delete_is_harmless(cluster: &Cluster, proxy: &Proxy, server: &MinioServer) {
    let large = Content::new(scale::seed("a late deletion"), LAYER_SIZES[2]);
    let owner = cluster.at(0);
    let location = owner.start_upload("team/app").await.expect("an upload begins");
    let location = owner.patch(&location, 0, large.bytes()).await.expect("the chunk is accepted");
    proxy.set_faults(&[(Fault::LostComplete, 1000), (Fault::NoHeads, 1000), (Fault::LateDeletions, 1000)]);
    let refused = owner
        .finish_upload(&location, large.digest(), Payload::Empty)
        .await
        .expect_err("the node cannot confirm the upload");
    assert!(refused.is_retryable(), "{refused:?}");
    proxy.heal();
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    let finish = || owner.finish_upload(&location, large.digest(), Payload::Empty);
    retry_until(deadline, finish).await.expect("the retried upload finishes");
    tokio::time::timeout(WAIT_TIMEOUT, proxy.deliver_deletions()).await.expect("the store answers the deletions");
    assert!(
        server.dangling_markers().is_empty(),
        "acknowledged blobs lost their data: {:?}",
        server.dangling_markers()
    );
}

pub(crate) async fn await_not_ready(cluster: &Cluster, reason: &str) {
    wait::until("the region to report why it rejects pushes", WAIT_TIMEOUT, || async {
        let response = cluster.at(0).send(HttpRequest::new(Method::GET, "/readyz?for=push")).await;
        let response = response.map_err(|failure| format!("{failure:?}"))?;
        let has_reason = response.status == StatusCode::SERVICE_UNAVAILABLE && response.text().contains(reason);
        if has_reason { Ok(()) } else { Err(response.text().to_string()) }
    })
    .await;
}

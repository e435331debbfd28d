//! Object stores with limited capabilities. The node reports a missing required capability by name, and keeps using the
//! operations that work.

use futures_util::future::join_all;
use tests::bucket::proxy::{Fault, HoldRule, Proxy, S3Operation};
use tests::bucket::{MinioServer, unreliable};
use tests::client::Payload;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::Content;
use tests::image::{Blob, Image};
use tests::{logs, scale, wait};

use crate::storage::bucket::{ALLOWED_LOG_CODES, LAYER_SIZES, await_not_ready, config_path, run_store_command};

/// The number of client requests in a burst, most of which must not reach the object store.
const BURST_REQUESTS: u64 = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_adapts_to_bucket_capabilities() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["only"]) else { return };
    let seed = scale::seed("what a store can do");
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), server.address(), seed).expect("a loopback port is free");
    let mut cluster =
        Cluster::uninitialized(1, Options { allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() }).await;
    cluster.configure(0, &server.settings_via(proxy.address(), "only", "some/where"));
    cluster.restart(0);

    proxy.set_faults(&[(Fault::NoPuts, 1000)]);
    let (is_usable, output) = run_store_command("check", &config_path(&cluster), &[]).await;
    assert!(
        !is_usable
            && capability_result(&output, "read after write").starts_with("NO")
            && output.contains("AccessDenied"),
        "{output}"
    );
    proxy.set_faults(&[(Fault::NoRanges, 1000)]);
    let mut admin = wait::until("the node to listen", WAIT_TIMEOUT, || cluster.regions[0].admin()).await;
    let refused = admin
        .init(cluster.regions[0].name, Options::default().durability)
        .await
        .expect_err("the bucket does not support range reads");
    assert!(refused.contains("ranges: ") && refused.contains("non-partial"), "{refused}");
    assert!(server.objects("").is_empty(), "{:?}", server.objects(""));

    // Credentials that cannot list multipart uploads are sufficient. Startup still removes leftover upload markers.
    proxy.set_faults(&[(Fault::NoUploads, 1000)]);
    cluster.init(0).await;
    cluster.await_ready().await;
    let image = Image::new(seed, &LAYER_SIZES);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push to the bucket succeeds");
    cluster.stop(0).await;
    proxy.heal();
    let (is_usable, output) = run_store_command("check", &config_path(&cluster), &[]).await;
    assert!(
        is_usable
            && capability_result(&output, "checksum").starts_with("yes")
            && output.contains("open uploads is now supported"),
        "{output}"
    );
    proxy.set_faults(&[(Fault::NoUploads, 1000)]);
    cluster.restart(0);
    wait::until("the multipart markers to be removed", WAIT_TIMEOUT, || async {
        let markers = cluster.regions[0].files("sending-");
        if markers.is_empty() { Ok(()) } else { Err(format!("{markers:?}")) }
    })
    .await;

    cluster.await_pushable(&cluster.regions[0]).await;
    if unreliable::is_enabled() {
        unreliable::add_archived_blob(&cluster.at(0)).await;
    }
    check_read_only_bucket(&cluster, &proxy, &image).await;
    check_startup_detects_change(&mut cluster, &proxy).await;
    check_pulls_do_not_list(&mut cluster, &proxy, &image).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn closing_put_continues_after_the_response_deadline() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["only"]) else { return };
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), server.address(), 0).expect("a loopback port is free");
    let mut settings = server.settings_via(proxy.address(), "only", "slow");
    settings.push(("writes.response_max", quoted("5s")));
    let cluster =
        Cluster::start(1, Options { settings, allowed: ALLOWED_LOG_CODES.to_vec(), ..Options::default() }).await;
    let (registry, content) = (cluster.at(0), Content::new(1, LAYER_SIZES[2]));
    let location = registry.start_upload("team/app").await.expect("an upload opens");

    proxy.hold(HoldRule {
        operation: S3Operation::CompleteMultipart,
        key: "/large/".to_owned(),
        should_execute: false,
    });
    let late =
        registry.finish_upload(&location, content.digest(), Payload::Literal(content.slice(0..LAYER_SIZES[2]))).await;
    assert!(late.as_ref().is_err_and(|error| error.is_retryable()), "{late:?}");
    tokio::time::timeout(WAIT_TIMEOUT, proxy.await_held()).await.expect("the node completes its multipart upload");
    proxy.heal();
    wait::until("the blob to appear without a retry", WAIT_TIMEOUT, || async {
        registry.pull_blob("team/app", content.digest(), LAYER_SIZES[2]).await.map_err(|error| format!("{error:?}"))
    })
    .await;
    registry.finish_upload(&location, content.digest(), Payload::Empty).await.expect("a retry succeeds");
    assert_eq!(server.objects("slow/large/").len(), 1);
    cluster.finish().await;
}

/// The result for one capability in the output of `store check`.
fn capability_result<'a>(table: &'a str, name: &str) -> &'a str {
    table.lines().find_map(|line| line.strip_prefix(&format!("{name}  "))).unwrap_or_default().trim_start()
}

/// A bucket that rejects writes still serves the only replicas. Pushes fail fast, and a background probe detects
/// recovery.
async fn check_read_only_bucket(cluster: &Cluster, proxy: &Proxy, image: &Image) {
    let (registry, layer) = (cluster.at(0), &image.blobs[1]);
    proxy.set_faults(&[(Fault::NoPuts, 1000)]);
    let push_and_pull = async |number| {
        let blob = Blob::Generated(Content::new(number, 1000));
        let refused =
            format!("{:?}", registry.push_blob("team/app", &blob).await.expect_err("the bucket rejects writes"));
        assert!(refused.contains("503") && refused.contains("AccessDenied"), "{refused}");
        registry.pull_blob("team/app", &layer.digest(), layer.len()).await.expect("existing blobs are still served");
    };
    // Without the circuit breaker every push makes a request. With it the node probes once a second, so a series that
    // the machine delays is repeated.
    wait::until("a series of pushes that makes few requests to the bucket", WAIT_TIMEOUT, || async {
        let before = proxy.stats().faulted;
        for number in 0..BURST_REQUESTS {
            push_and_pull(number).await;
        }
        let puts = proxy.stats().faulted - before;
        if puts <= BURST_REQUESTS / 5 { Ok(()) } else { Err(format!("{BURST_REQUESTS} pushes made {puts} requests")) }
    })
    .await;
    await_not_ready(cluster, "AccessDenied").await;
    proxy.heal();
    cluster.await_pushable(&cluster.regions[0]).await;
}

async fn check_startup_detects_change(cluster: &mut Cluster, proxy: &Proxy) {
    cluster.stop(0).await;
    proxy.set_faults(&[(Fault::NoRanges, 1000)]);
    cluster.restart(0);
    await_not_ready(cluster, "lacks required capabilities: ranges").await;
    let changes = logs::await_code(&cluster.regions[0].log(), "bucket_capabilities_changed").await;
    assert!(changes.iter().any(|entry| entry.to_string().contains("ranges")), "{changes:?}");
    proxy.heal();
    cluster.await_pushable(&cluster.regions[0]).await;
}

/// A pull that fails before the inventory is loaded must not list the bucket to look for another replica.
async fn check_pulls_do_not_list(cluster: &mut Cluster, proxy: &Proxy, image: &Image) {
    cluster.stop(0).await;
    proxy.set_faults(&[(Fault::NoLists, 1000)]);
    cluster.restart(0);
    cluster.await_pushable(&cluster.regions[0]).await;
    proxy.set_faults(&[(Fault::NoLists, 1000), (Fault::Revoked, 1000)]);
    let (registry, layer, before) = (cluster.at(0), &image.blobs[1], proxy.stats().lists);
    let digest = layer.digest();
    let pulled = join_all((0..BURST_REQUESTS / 2).map(|_| registry.pull_blob("team/app", &digest, layer.len()))).await;
    let lists = proxy.stats().lists - before;
    // A listing per pull would make several requests each. Some listings come from background tasks.
    assert!(pulled.iter().all(Result::is_err) && lists < BURST_REQUESTS, "{lists} listings: {pulled:?}");
    proxy.heal();
}

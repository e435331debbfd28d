//! Memory use stays bounded with a large blob, many concurrent uploads, a slow reader and a slow link.

use std::time::Duration;

use http::{Method, StatusCode};
use tests::client::{Client, HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES};
use tests::image::Blob;
use tests::operator::Operator;
use tests::registry::{Registry, RegistryError};
use tests::slots::Slots;
use tests::{heap, scale};
use tokio::task::JoinSet;
use tokio::time::Instant;

const MIB: f64 = PIECE_BYTES as f64;
/// The limit of the bytes that a node keeps until a distant peer acknowledges them. See `docs/internals/links.md`.
const LINK_WINDOW_BYTES_MAX: u64 = 64 << 20;
/// The limit of the received bytes that wait for their turn or their reader. See the same page.
const LINK_RECEIVED_BYTES_MAX: u64 = 48 << 20;
const CONCURRENT_UPLOADS: u64 = 64;
/// Each upload that streams from the disk has a buffer of about this size. See `docs/operating/sizing.md`.
const UPLOAD_BUFFER_BYTES: u64 = 1 << 20;

/// The bytes that each node has allocated. Also resets their peaks.
async fn idle_bytes(cluster: &Cluster) -> Vec<u64> {
    let mut idle = Vec::new();
    for region in &cluster.regions {
        idle.push(heap::usage(region.process()).await.bytes);
    }
    idle
}

/// Each node's peak of allocated bytes above `idle`.
async fn heap_growth(cluster: &Cluster, idle: &[u64], label: &str) -> Vec<u64> {
    let mut rises = Vec::new();
    for (region, idle) in cluster.regions.iter().zip(idle) {
        let peak = heap::usage(region.process()).await.peak_bytes;
        println!("{label}: {} idle {:.1} MiB, peak {:.1} MiB", region.name, *idle as f64 / MIB, peak as f64 / MIB);
        rises.push(peak.saturating_sub(*idle));
    }
    rises
}

fn assert_bounded(rises: &[u64], label: &str) {
    assert_below(scale::ABOVE_IDLE_BYTES_MAX, rises, label);
}

fn assert_below(max: u64, rises: &[u64], label: &str) {
    for rise in rises {
        assert!(*rise <= max, "{label}: {:.1} MiB above idle", *rise as f64 / MIB);
    }
}

fn options() -> Options {
    Options { counts_heap: true, ..Options::default() }
}

fn wan_options() -> Options {
    Options { meshed: true, round_trip: Duration::from_millis(50), ..options() }
}

async fn measure_large_blob(options: Options, mib: u64) -> Vec<u64> {
    let label = format!("one large blob, round trip {:?}", options.round_trip);
    let seed = scale::seed("bounded memory");
    let content = Content::new(seed, scale::scaled(mib, 2048) * PIECE_BYTES);
    let cluster = Cluster::start(3, options).await;
    // Warm up, because the first blob fills caches.
    let first = Content::new(seed + 1, 2 * PIECE_BYTES);
    cluster.at(0).push_blob("team/app", &Blob::Generated(first)).await.expect("the blob is accepted");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let idle = idle_bytes(&cluster).await;
    let pushed = cluster.at(0).push_blob("team/app", &Blob::Generated(content.clone())).await;
    pushed.expect("the large blob is accepted");
    cluster.await_empty_backlog(Duration::from_secs(600)).await;
    cluster.at(2).pull_blob("team/app", content.digest(), content.len()).await.expect("the blob is intact");
    let rises = heap_growth(&cluster, &idle, &label).await;
    cluster.finish().await;
    rises
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn large_blob_on_lan() {
    let _slots = Slots::for_whole_machine().await;
    assert_bounded(&measure_large_blob(options(), 160).await, "lan");
}

async fn measure_concurrent_uploads(options: Options, mib: u64) -> Vec<u64> {
    let label = format!("64 uploads, round trip {:?}", options.round_trip);
    let seed = scale::seed("bounded memory uploads");
    let len = scale::scaled(mib, 32) * PIECE_BYTES + 17;
    let cluster = Cluster::start(3, options).await;
    cluster
        .at(0)
        .push_blob("team/app", &Blob::Generated(Content::new(seed, PIECE_BYTES)))
        .await
        .expect("the warm-up blob is accepted");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let idle = idle_bytes(&cluster).await;
    let mut uploads = JoinSet::new();
    for number in 0..CONCURRENT_UPLOADS {
        let registry = cluster.at(0);
        let content = Content::new(seed + 1 + number, len);
        uploads.spawn(async move { registry.push_chunks("team/app", &content, PIECE_BYTES).await.map(drop) });
    }
    while let Some(done) = uploads.join_next().await {
        match done.expect("an upload does not panic") {
            Ok(()) | Err(RegistryError::Unavailable(_)) => {}
            Err(error) => panic!("a concurrent upload failed: {error:?}"),
        }
    }
    cluster.await_empty_backlog(Duration::from_secs(600)).await;
    let rises = heap_growth(&cluster, &idle, &label).await;
    cluster.finish().await;
    rises
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn concurrent_uploads_on_lan() {
    let _slots = Slots::for_whole_machine().await;
    // The uploads together are twice the bound.
    let rises = measure_concurrent_uploads(options(), 4).await;
    let max = scale::ABOVE_IDLE_BYTES_MAX + CONCURRENT_UPLOADS * UPLOAD_BUFFER_BYTES;
    assert_below(max, &rises, "64 concurrent uploads");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn concurrent_uploads_on_wan() {
    let _slots = Slots::for_whole_machine().await;
    // The uploads together are twice the bound.
    let rises = measure_concurrent_uploads(wan_options(), 4).await;
    assert_below(scale::ABOVE_IDLE_BYTES_MAX + LINK_WINDOW_BYTES_MAX, &rises, "64 concurrent uploads, wan");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn fetch_through_with_slow_reader() {
    let _slots = Slots::for_whole_machine().await;
    let seed = scale::seed("bounded memory slow");
    let content = Content::new(seed, scale::scaled(120, 512) * PIECE_BYTES);
    let read_mib = scale::scaled(5, 60);
    let cluster = Cluster::start(3, options()).await;
    cluster
        .at(0)
        .push_blob("team/app", &Blob::Generated(Content::new(seed + 1, PIECE_BYTES)))
        .await
        .expect("the warm-up blob is accepted");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let idle = idle_bytes(&cluster).await;
    cluster.at(0).push_blob("team/app", &Blob::Generated(content.clone())).await.expect("the large blob is accepted");
    let client = Client::new(cluster.regions[2].http.to_string());
    let request = HttpRequest::new(Method::GET, format!("/v2/team/app/blobs/{}", content.digest()));
    let mut open = client.open(request).await.expect("the fetch-through starts");
    assert_eq!(open.status.as_u16(), 200);
    let started = Instant::now();
    let mut received = 0_u64;
    while received < read_mib * PIECE_BYTES {
        let bytes = open.next().await.expect("more body data").expect("no body error");
        assert!(bytes == content.slice(received..received + bytes.len() as u64), "wrong bytes at offset {received}");
        received += bytes.len() as u64;
        tokio::time::sleep_until(started + Duration::from_micros(received)).await;
    }
    cluster.await_empty_backlog(Duration::from_secs(600)).await;
    assert_bounded(&heap_growth(&cluster, &idle, "slow reader").await, "a slow reader of a fetch-through");
    drop(open);
    cluster.finish().await;
}

/// Uploads through a region that does not own the session, so the body is forwarded over the slow link.
async fn upload_via_other_region(owner: Registry, forwarder: Registry, content: Content) -> Result<(), RegistryError> {
    let location = owner.start_upload("team/app").await?;
    let body = HttpRequest::new(Method::PATCH, location)
        .payload(Payload::Generated(content.clone()))
        .with_timeout(Duration::from_secs(300));
    let location = forwarder.expect(body, StatusCode::ACCEPTED).await?.header("location").to_owned();
    forwarder.finish_upload(&location, content.digest(), Payload::Empty).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn uploads_forwarded_over_slow_link() {
    let _slots = Slots::for_whole_machine().await;
    let seed = scale::seed("bounded memory passed on");
    // The link alone needs 16 s of the default response deadline of 19 s.
    let settings = vec![("writes.response_max", tests::config::quoted("5min"))];
    let mut cluster = Cluster::start(3, Options { meshed: true, settings, ..options() }).await;
    // Streams to other regions have windows of their own, which `concurrent_uploads_on_wan` checks.
    Operator(cluster.regions[0].endpoint()).run("policy set team --durability local --yes").await;
    for region in 0..2 {
        let first = Blob::Generated(Content::new(seed + region as u64, PIECE_BYTES));
        cluster.at(region).push_blob("team/app", &first).await.expect("the blob is accepted");
    }
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    // Limit each connection to the owner to a sixteenth of the total upload size per second.
    cluster.mesh.as_mut().expect("meshed").throttle(0, 8 * PIECE_BYTES);
    let waiting = cluster.at(0).start_upload("team/app").await.expect("an idle session opens");
    let idle = idle_bytes(&cluster).await;
    let mut uploads = JoinSet::new();
    for number in 0..16 {
        let content = Content::new(seed + 2 + number, scale::scaled(8, 32) * PIECE_BYTES + 17);
        uploads.spawn(upload_via_other_region(cluster.at(0), cluster.at(1), content));
    }
    // Small requests must not queue behind large bodies sent to the same node.
    let mut status_requests = 0;
    while !uploads.is_empty() {
        let status = HttpRequest::new(Method::GET, waiting.as_str());
        cluster.at(1).expect(status, StatusCode::NO_CONTENT).await.expect("the status request crosses the slow link");
        status_requests += 1;
        while let Some(done) = uploads.try_join_next() {
            done.expect("an upload does not panic").expect("the upload succeeds over the slow link");
        }
    }
    println!("{status_requests} status requests completed during the uploads");
    assert!(status_requests > 1, "too few status requests overlapped the uploads");
    let rises = heap_growth(&cluster, &idle, "16 forwarded uploads").await;
    // On a busy machine, the owner stores the bodies more slowly than its link delivers them.
    assert_below(scale::ABOVE_IDLE_BYTES_MAX + LINK_RECEIVED_BYTES_MAX, &rises[..1], "the owner of 16 uploads");
    assert_bounded(&rises[1..], "16 uploads forwarded over a slow link");
    cluster
        .at(1)
        .expect(HttpRequest::new(Method::DELETE, waiting), StatusCode::NO_CONTENT)
        .await
        .expect("the session is cancelled");
    cluster.await_empty_backlog(Duration::from_secs(600)).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn large_blob_on_wan() {
    let _slots = Slots::for_whole_machine().await;
    // The origin only sends, and the next region of the chain also receives. The blob is twice the higher bound.
    let rises = measure_large_blob(wan_options(), 352).await;
    let sender_max = scale::ABOVE_IDLE_BYTES_MAX + LINK_WINDOW_BYTES_MAX;
    assert_below(sender_max, &rises[..1], "the origin, wan");
    assert_below(sender_max + LINK_RECEIVED_BYTES_MAX, &rises[1..], "a region of the chain, wan");
}

//! Read leases: followers answer linearizable reads from their own state.
//!
//! A busy machine can interrupt a lease at any time. So the tests repeat a read until it is served under a lease, but
//! check the answer of every attempt.

mod distance;
mod faults;
mod freshness;
mod transfers;

use http::Method;
use tests::client::{Client, HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::metrics::metric;
use tests::registry::retry_until;
use tests::wait;
use tokio::time::Instant;

const HELD: &str = "longshore_read_lease_held";
const LEASED_READS: &str = r#"longshore_linearizable_reads_total{path="lease"}"#;
const READ_INDEX_READS: &str = r#"longshore_linearizable_reads_total{path="read_index"}"#;
const TAG: &str = "/v2/app/manifests/v1";

async fn count(region: &Region, name: &str) -> u64 {
    metric(region, name).await.expect("a metric")
}

async fn await_lease(region: &Region) {
    wait::until("a lease", WAIT_TIMEOUT, || async {
        if metric(region, HELD).await? == 1 { Ok(()) } else { Err(format!("{} has none", region.name)) }
    })
    .await;
}

fn strict(method: Method, path: &str) -> HttpRequest {
    HttpRequest::new(method, path).header("longshore-consistency", "strict")
}

/// Sends a strict read, and repeats it only while the region is unavailable.
async fn read(client: &Client, method: Method, path: &str) -> HttpResponse {
    wait::until(path, WAIT_TIMEOUT, || async {
        let response = client.send(strict(method.clone(), path)).await.map_err(|error| format!("{error:?}"))?;
        if response.status == 503 { Err(response.text()) } else { Ok(response) }
    })
    .await
}

async fn read_tag(region: &Region) -> String {
    read(&Client::new(region.registry()), Method::GET, TAG).await.header("docker-content-digest").to_owned()
}

/// Moves `app:v1` with a single log entry, and returns its new digest.
async fn move_tag(cluster: &Cluster, at: usize, number: u64) -> String {
    let (registry, manifest) = (cluster.at(at), Manifest::padded_index(number, 300));
    retry_until(Instant::now() + WAIT_TIMEOUT, || registry.put_manifest("app", "v1", &manifest)).await.expect("a put");
    manifest.digest
}

async fn push_app(cluster: &Cluster) -> Image {
    let image = Image::new(1, &[100]);
    cluster.at(0).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    image
}

/// Each kind of read of one repository, with its status after [`push_app`].
fn repository_reads(image: &Image) -> Vec<(Method, String, u16)> {
    let (manifest, layer, missing) = (&image.manifest.digest, image.blobs[0].digest(), "0".repeat(64));
    let mut reads = vec![
        (Method::GET, "/v2/app/tags/list".to_owned(), 200),
        (Method::GET, "/v2/unknown/tags/list".to_owned(), 404),
        (Method::GET, format!("/v2/app/referrers/{manifest}"), 200),
    ];
    for (path, status) in [
        (TAG.to_owned(), 200),
        (format!("/v2/app/manifests/{manifest}"), 200),
        (format!("/v2/app/blobs/{layer}"), 200),
        ("/v2/app/manifests/missing".to_owned(), 404),
        ("/v2/unknown/manifests/v1".to_owned(), 404),
        (format!("/v2/app/blobs/sha256:{missing}"), 404),
    ] {
        reads.extend([(Method::GET, path.clone(), status), (Method::HEAD, path, status)]);
    }
    reads
}

async fn assert_reads_are_local(region: &Region, image: &Image) {
    let mut reads = repository_reads(image);
    reads.extend([
        (Method::GET, "/v2/_catalog".to_owned(), 200),
        (Method::GET, "/v2/_events".to_owned(), 200),
        (Method::POST, format!("/v2/app/blobs/uploads/?from=app&mount=sha256:{}", "0".repeat(64)), 202),
    ]);
    wait::until("all reads to use the lease", WAIT_TIMEOUT, || async {
        await_lease(region).await;
        // A new client, so that fetching tokens is counted too.
        let client = Client::new(region.registry());
        let client = if region.login.is_some() { client.with_tokens() } else { client };
        let before = (count(region, LEASED_READS).await, count(region, READ_INDEX_READS).await);
        for (method, path, status) in &reads {
            assert_eq!(read(&client, method.clone(), path).await.status, *status, "{method} {path}");
        }
        let after = (count(region, LEASED_READS).await, count(region, READ_INDEX_READS).await);
        let is_local = after.0 >= before.0 + reads.len() as u64 && after.1 == before.1;
        // The region may have been elected meanwhile.
        if is_local || region.status().await?.is_leader { Ok(()) } else { Err(format!("{before:?} -> {after:?}")) }
    })
    .await;
}

#[tokio::test]
async fn second_of_two_regions_serves_every_read_locally() {
    let cluster = Cluster::start(2, Options::default()).await;
    let image = push_app(&cluster).await;
    assert_reads_are_local(&cluster.regions[cluster.follower().await], &image).await;
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn three_regions_serve_every_read_locally_with_tokens() {
    let cluster = Cluster::start(3, Options { login: true, ..Options::default() }).await;
    let image = push_app(&cluster).await;
    for region in &cluster.regions {
        assert_reads_are_local(region, &image).await;
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn learner_serves_every_read_locally() {
    let mut cluster = Cluster::start_with_spare(7, 1, Options::default()).await;
    cluster.restart(7);
    cluster.join(7, 0, None).await;
    let (learner, image) = (&cluster.regions[7], push_app(&cluster).await);
    cluster.await_pushable(learner).await;
    assert_reads_are_local(learner, &image).await;
    assert_eq!(move_tag(&cluster, 0, 1).await, read_tag(learner).await);
    assert!(!cluster.cluster_status().await.expect("a status").voters.contains(&learner.node));
    cluster.finish().await;
}

/// The other follower shows that the leader has had time to grant leases.
async fn assert_follower_uses_read_index(mode: &str) {
    let last_region_settings = vec![("reads.lease", format!("{mode:?}"))];
    let cluster = Cluster::start(3, Options { last_region_settings, ..Options::default() }).await;
    let (digest, configured) = (move_tag(&cluster, 0, 1).await, &cluster.regions[2]);
    wait::until("the other follower to read under a lease", WAIT_TIMEOUT, || async {
        if cluster.leader().await != 0 {
            cluster.regions[0].admin().await?.transfer_leader(cluster.regions[0].name).await?;
        }
        assert_eq!(read_tag(&cluster.regions[1]).await, digest);
        assert_eq!(read_tag(configured).await, digest);
        if count(&cluster.regions[1], LEASED_READS).await > 5 { Ok(()) } else { Err("too few reads".to_owned()) }
    })
    .await;
    assert_eq!(count(configured, LEASED_READS).await, 0);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn follower_with_leases_off_uses_read_index() {
    assert_follower_uses_read_index("off").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn follower_with_only_the_leader_lease_uses_read_index() {
    assert_follower_uses_read_index("leader").await;
}

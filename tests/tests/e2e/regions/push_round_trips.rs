//! The steps of a push overlap: a blob's second replica does not wait for the blob's commit, and a manifest does not
//! wait for the commit of that replica's report.
//!
//! The tests hold the replies to the leader, so that entries reach every log but none commits. If a busy machine causes
//! an election meanwhile, the attempt is repeated.

use std::cell::Cell;
use std::time::Duration;

use http::StatusCode;
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::{Blob, Image, Manifest};
use tests::metrics::metric;
use tests::operator::Operator;
use tests::registry::RegistryError;
use tests::wait;

const HOLD_MAX: Duration = Duration::from_secs(3);

async fn two_regions() -> Cluster {
    Cluster::start(2, Options::meshed()).await
}

fn operator(cluster: &Cluster) -> Operator {
    Operator(cluster.regions[0].endpoint())
}

fn has_replica(cluster: &Cluster, region: usize, blob: &Blob) -> bool {
    let hex = blob.digest().replace("sha256:", "");
    cluster.regions[region].files("blobs/data").iter().any(|path| path.to_string_lossy().contains(&hex))
}

fn check(is_met: bool) -> Result<(), String> {
    is_met.then_some(()).ok_or_else(|| "the condition is not met".to_owned())
}

/// Repeats `attempt` with the leader's index and a new seed until it succeeds.
async fn repeat<T>(cluster: &Cluster, attempt: impl AsyncFn(usize, u64) -> Result<T, String>) -> T {
    let seed = Cell::new(0);
    wait::until("the steps to overlap", WAIT_TIMEOUT, || async {
        seed.set(seed.get() + 2);
        let leader = cluster.leader().await;
        // This opens the connections, whose handshakes need replies.
        let pushed = cluster.at(leader).push_image("other", "v1", &Image::new(seed.get(), &[1000])).await;
        pushed.map_err(|error| format!("{error:?}"))?;
        attempt(leader, seed.get() + 1).await
    })
    .await
}

/// Runs `request`, and lets nothing commit until `condition` holds. Fails if the request ends before that.
async fn before_commit<T>(
    cluster: &Cluster,
    leader: usize,
    request: impl Future<Output = T>,
    condition: impl AsyncFn() -> bool,
) -> Result<T, String> {
    let (mesh, mut request) = (cluster.mesh.as_ref().expect("the cluster has a mesh"), Box::pin(request));
    mesh.hold_replies_to(leader);
    let observed = tokio::select! {
        _ = &mut request => Err("the request ended without a commit".to_owned()),
        observed = wait::try_until(HOLD_MAX, || async { check(condition().await) }) => observed,
    };
    mesh.heal(leader);
    observed?;
    Ok(request.await)
}

/// Uploads a blob that the follower stores before its record commits. Returns the response's status.
async fn upload_with_early_replica(cluster: &Cluster) -> (Blob, StatusCode) {
    repeat(cluster, async |leader, seed| {
        let (registry, blob) = (cluster.at(leader), Blob::Generated(Content::new(seed, 2000)));
        let is_stored = async || has_replica(cluster, 1 - leader, &blob);
        match before_commit(cluster, leader, registry.push_blob("app", &blob), is_stored).await? {
            Ok(response) => Ok((blob, response.status)),
            Err(RegistryError::Unexpected(text)) if text.contains("quota") => Ok((blob, StatusCode::FORBIDDEN)),
            Err(error) => Err(format!("{error:?}")),
        }
    })
    .await
}

#[tokio::test]
#[ignore = "runs by area"]
async fn second_replica_is_stored_before_the_blob_commits() {
    let cluster = two_regions().await;
    let (blob, status) = upload_with_early_replica(&cluster).await;
    assert_eq!(status, StatusCode::CREATED);
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    assert!((0..2).all(|region| has_replica(&cluster, region, &blob)));
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn second_replica_of_a_refused_blob_is_deleted() {
    let cluster = two_regions().await;
    operator(&cluster).run("policy set app --quota 1KiB").await;
    let (blob, status) = upload_with_early_replica(&cluster).await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    let is_deleted = || async { check((0..2).all(|region| !has_replica(&cluster, region, &blob))) };
    wait::until("both replicas to be deleted", WAIT_TIMEOUT, is_deleted).await;
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn manifest_is_logged_before_the_replica_report_commits() {
    const PADDING: u64 = 32 * 1024;
    let cluster = two_regions().await;
    // A paused region fetches and reports a blob only when a manifest waits for it.
    for name in &NAMES[..2] {
        operator(&cluster).run(&format!("pause {name}")).await;
    }
    repeat(&cluster, async |leader, seed| {
        let (registry, image) = (cluster.at(leader), Image::new(seed, &[1000]));
        for blob in &image.blobs {
            registry.push_blob("app", blob).await.map_err(|error| format!("{error:?}"))?;
        }
        assert!(!image.blobs.iter().any(|blob| has_replica(&cluster, 1 - leader, blob)));
        let body = [image.manifest.body.to_vec(), vec![b' '; PADDING as usize]].concat();
        let manifest = Manifest::new(image.manifest.media_type, body.into());
        let log_bytes = || metric(&cluster.regions[leader], "longshore_log_bytes");
        let before = log_bytes().await?;
        let is_logged = async || log_bytes().await.is_ok_and(|bytes| bytes > before + PADDING);
        let put = before_commit(&cluster, leader, registry.put_manifest("app", "v1", &manifest), is_logged).await?;
        put.map_err(|error| format!("{error:?}"))?;
        assert!(image.blobs.iter().all(|blob| has_replica(&cluster, 1 - leader, blob)));
        // A refused manifest would be in the log twice.
        check(log_bytes().await? < before + 2 * PADDING)
    })
    .await;
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn region_outside_the_placement_receives_no_bytes() {
    let cluster = Cluster::start(3, Options::default()).await;
    operator(&cluster).run(&format!("policy set app --placement {},{}", NAMES[0], NAMES[1])).await;
    cluster.at(0).push_image("app", "v1", &Image::new(1, &[1000; 12])).await.unwrap();
    assert_eq!(metric(&cluster.regions[2], "longshore_fetched_blobs_total").await, Ok(0));
    cluster.finish().await;
}

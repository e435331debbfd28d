//! Unfinished uploads count against their owner's quota, and `status` names them when they fill the disk.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::Image;
use tests::operator::Operator;
use tests::registry::{Registry, RegistryError};
use tests::upload::{Style, Upload};
use tests::wait;

const UPLOAD_BYTES: usize = 2_000_000;

/// Sends a body of unknown length, as dockerd does, and never closes the upload.
async fn abandon(registry: &Registry, repository: &str) -> StatusCode {
    let request = HttpRequest::new(Method::PATCH, registry.start_upload(repository).await.expect("an upload opens"));
    let response = registry.open_stream(request, stream::iter([Bytes::from(vec![1; UPLOAD_BYTES])])).await;
    response.expect("a response").read_all().await.expect("a body").status
}

async fn start_with_exhausted_quota() -> Cluster {
    let cluster = Cluster::start(1, Options::default()).await;
    Operator(cluster.regions[0].endpoint()).run("policy set team --quota 5MB").await;
    for repository in ["team/a", "team/b"] {
        assert_eq!(abandon(&cluster.at(0), repository).await, StatusCode::ACCEPTED);
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn open_uploads_stay_within_their_own_quota() {
    let cluster = start_with_exhausted_quota().await;
    assert_eq!(abandon(&cluster.at(0), "team/c").await, StatusCode::FORBIDDEN);
    let staged: u64 = cluster.regions[0].files("staging").iter().flat_map(std::fs::metadata).map(|it| it.len()).sum();
    assert!((4_000_000..5_000_000).contains(&staged), "{staged}");
    Operator(cluster.regions[0].endpoint()).run("policy set team2 --quota 5MB").await;
    cluster.at(0).push_image("team2/app", "v1", &Image::new(1, &[4_000_000])).await.unwrap();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn push_evicts_the_abandoned_uploads_of_its_team() {
    let cluster = start_with_exhausted_quota().await;
    tokio::time::sleep(std::time::Duration::from_millis(domain::limits::UPLOAD_ABANDONED_MS)).await;
    cluster.at(0).push_image("team/a", "v1", &Image::new(1, &[4_000_000])).await.unwrap();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_the_uploads_on_a_full_disk() {
    let mut cluster = start_with_exhausted_quota().await;
    cluster.kill(0);
    cluster.configure(0, &[("storage.reserve_bytes", (1_u64 << 50).to_string())]);
    cluster.restart(0);
    wait::until("the warning", WAIT_TIMEOUT, || async {
        let status = Operator(cluster.regions[0].endpoint()).try_run("status --json").await?;
        if status.contains("uploads_fill_disk") && status.contains("in team/") { Ok(()) } else { Err(status) }
    })
    .await;
    cluster.finish().await;
}

async fn start_with_quota(regions: usize) -> Cluster {
    let cluster = Cluster::start(regions, Options::default()).await;
    Operator(cluster.regions[0].endpoint()).run("policy set team --quota 10MB").await;
    cluster
}

/// Never sends the last piece, so only a refusal ends the request.
async fn refusal_of_endless(mut upload: Upload<'_>) -> String {
    let sending = upload.finish(Style::StreamedPatch, 0, std::future::pending::<()>());
    match tokio::time::timeout(WAIT_TIMEOUT, sending).await {
        Ok(Err(RegistryError::Unexpected(text))) if text.contains("DENIED") => text,
        other => panic!("the body was not refused while it arrived: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn body_of_unknown_length_is_refused_once_it_exceeds_the_quota() {
    let cluster = start_with_quota(2).await;
    let (owner, other) = (cluster.at(0), cluster.at(1));
    for registry in [&owner, &other] {
        let mut upload = Upload::open(&owner, "team/app", &Content::new(1, 16_000_000)).await.unwrap();
        upload.registry = registry;
        assert!(refusal_of_endless(upload).await.contains("alone exceeds"));
    }
    wait::until("the staged bytes to be deleted", WAIT_TIMEOUT, || async {
        let left = Vec::from_iter(cluster.regions.iter().flat_map(|region| region.files("staging")));
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn parallel_bodies_cannot_multiply_the_quota() {
    let cluster = start_with_quota(1).await;
    let registry = cluster.at(0);
    let mut sending = Vec::new();
    for seed in 0..4 {
        let upload = Upload::open(&registry, "team/app", &Content::new(seed, 9_000_000)).await.unwrap();
        sending.push(Box::pin(refusal_of_endless(upload)));
    }
    let refusal = futures_util::future::select_all(sending).await.0;
    assert!(refusal.contains("unfinished uploads"), "{refusal}");
    cluster.finish().await;
}

/// Each request holds its session's lock while it looks for uploads to evict.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn bodies_that_end_together_do_not_wait_to_evict_each_other() {
    let cluster = start_with_quota(1).await;
    let registry = cluster.at(0);
    for _ in 0..5 {
        let barrier = Arc::new(tokio::sync::Barrier::new(2));
        let patch = async || {
            let request = HttpRequest::new(Method::PATCH, registry.start_upload("team/app").await.unwrap());
            let barrier = barrier.clone();
            let end = stream::once(async move {
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                barrier.wait().await;
                Bytes::from_static(b"end")
            });
            let body = stream::iter([Bytes::from(vec![1; 6_000_000])]).chain(end);
            registry.open_stream(request, body).await.expect("a response").status
        };
        let (first, second) = tokio::join!(patch(), patch());
        assert!([first, second].contains(&StatusCode::ACCEPTED), "{first}, {second}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn retry_of_a_broken_layer_takes_the_quota_of_its_earlier_attempts() {
    let cluster = start_with_quota(1).await;
    let (registry, layer) = (cluster.at(0), Content::new(1, 8_000_000));
    for _ in 0..2 {
        let broken = Upload::open(&registry, "team/app", &layer).await.unwrap();
        broken.break_after(7_000_000).await;
        wait::until("the node to keep the bytes", WAIT_TIMEOUT, || async {
            let offset = broken.offset().await.unwrap();
            if offset > Some(5_000_000) { Ok(()) } else { Err(format!("{offset:?}")) }
        })
        .await;
    }
    let mut retry = Upload::open(&registry, "team/app", &layer).await.unwrap();
    retry.finish(Style::StreamedPatch, 0, async {}).await.expect("the layer fits in the quota");
    cluster.finish().await;
}

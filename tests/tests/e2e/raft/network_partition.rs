//! A partitioned region serves pulls with a stale warning, rejects pushes with retryable errors, and catches up after
//! the partition heals.

use http::{Method, StatusCode};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::PIECE_BYTES;
use tests::image::{Image, Manifest};
use tests::registry::{Registry, RegistryError};
use tests::{scale, wait};

/// Asserts that every kind of write fails as retryable or with an unknown outcome, never as a client error.
async fn assert_pushes_are_refused(region: &Registry, image: &Image) {
    let opened = region.start_upload("team/app").await;
    assert!(matches!(opened, Err(RegistryError::Unavailable(_))), "POST uploads without a quorum: {opened:?}");
    let put = region.put_manifest("team/app", "cut", &image.manifest).await;
    assert!(
        matches!(put, Err(RegistryError::Unavailable(_) | RegistryError::Unknown(_))),
        "PUT manifest without a quorum: {put:?}"
    );
    let request = HttpRequest::new(Method::DELETE, "/v2/team/app/manifests/v1").payload(Payload::Empty);
    let deleted = region.expect(request, StatusCode::ACCEPTED).await;
    assert!(
        matches!(deleted, Err(RegistryError::Unavailable(_) | RegistryError::Unknown(_))),
        "DELETE without a quorum: {deleted:?}"
    );
}

/// Without a linearizable read, a miss must be 503 instead of 404.
async fn assert_misses_are_503(region: &Registry) {
    for path in ["/v2/team/app/manifests/nowhere", "/v2/nobody/nothing/tags/list"] {
        let response = region.send(HttpRequest::new(Method::GET, path)).await.expect("the region responds");
        assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE, "GET {path} without a quorum");
        assert!(!response.header("retry-after").is_empty(), "GET {path}: no Retry-After");
    }
}

async fn check_partition(isolate_leader: bool) {
    let seed = scale::seed("network partition");
    let image = Image::new(seed, &[PIECE_BYTES + 9, 100]);
    let cluster = Cluster::start(3, Options::meshed().with_short_failover_wait()).await;
    cluster.at(0).push_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    let victim = if isolate_leader { cluster.leader().await } else { cluster.follower().await };
    let others: Vec<usize> = (0..3).filter(|index| *index != victim).collect();
    let isolated = cluster.at(victim);
    isolated
        .pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("served before the partition");

    cluster.partition(victim);
    let first = isolated.manifest("team/app", "v1").await.expect("a pull is served without a quorum");
    // A partitioned leader may still hold its lease. Responses are marked stale once it expires.
    if !first.is_marked_stale() {
        let is_marked = || async {
            let again = isolated.manifest("team/app", "v1").await.map_err(|error| format!("{error:?}"))?;
            if again.is_marked_stale() { Ok(()) } else { Err("pulls are not marked stale".to_owned()) }
        };
        wait::until("pulls to be marked stale", WAIT_TIMEOUT, is_marked).await;
    }
    let pulled = isolated.pull_image("team/app", "v1", &image).await.expect("served without a quorum");
    assert!(pulled.is_stale);
    // A read can time out before the node notices the partition. Until then, it still starts uploads.
    wait::until("the region to notice the partition", WAIT_TIMEOUT, || async {
        let status = cluster.regions[victim].status().await?;
        if status.has_quorum { Err("it still has quorum".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_pushes_are_refused(&isolated, &image).await;
    assert_misses_are_503(&isolated).await;

    let newer = Image::new(seed + 1, &[PIECE_BYTES + 1]);
    let majority = cluster.at(others[0]);
    majority
        .push_image_with_retries("team/app", "v1", &newer, WAIT_TIMEOUT)
        .await
        .expect("the majority accepts pushes");
    let pulled = isolated.pull_image("team/app", "v1", &image).await.expect("the old image is served meanwhile");
    assert!(pulled.is_stale, "an old image must not look fresh");

    cluster.heal(victim);
    wait::until("the region to catch up", WAIT_TIMEOUT, || async {
        let pulled = isolated.pull_image("team/app", "v1", &newer).await.map_err(|error| format!("{error:?}"))?;
        if pulled.is_stale { Err("still marked".to_owned()) } else { Ok(()) }
    })
    .await;
    let pushed = isolated.push_image_with_retries("team/app", "v2", &image, WAIT_TIMEOUT).await;
    pushed.expect("the healed region accepts pushes");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn partitioned_follower_serves_pulls_and_rejects_pushes() {
    check_partition(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partitioned_leader_serves_pulls_and_rejects_pushes() {
    check_partition(true).await;
}

/// Quorum never returns and the failover wait outlasts the test, so a pull that waits for either would hang.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn first_pull_after_partition_does_not_wait_for_failover() {
    let settings = vec![("reads.failover_wait_max", "\"1h\"".to_owned())];
    let cluster = Cluster::start(2, Options { settings, ..Options::meshed() }).await;
    cluster
        .at(0)
        .put_manifest("team/app", "v1", &Manifest::padded_index(1, 100))
        .await
        .expect("a healthy region accepts a push");
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    // With two regions, this isolates the leader and the follower.
    cluster.partition(0);
    let pull_until_stale = |region| {
        let registry = cluster.at(region);
        async move {
            wait::until("the leader's lease to expire", WAIT_TIMEOUT, || async {
                let response = registry.manifest("team/app", "v1").await.expect("a pull is served without a quorum");
                response.is_marked_stale().then_some(()).ok_or_else(|| "the response is not marked stale".to_owned())
            })
            .await;
        }
    };
    tokio::join!(pull_until_stale(0), pull_until_stale(1));
    cluster.heal(0);
    cluster.finish().await;
}

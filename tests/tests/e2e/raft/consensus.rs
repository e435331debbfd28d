//! End-to-end tests of Raft features. Each test fails if its feature is disabled.
//!
//! The `consensus` crate has the tests for pipelined appends, leadership transfer, linearizable follower reads and
//! byte-based admission control.

use http::Method;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::registry::RegistryError;
use tests::wait;

/// Pre-vote: a partitioned region must not raise its term, or it would depose a healthy leader on its return.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partitioned_region_does_not_raise_term() {
    let cluster = Cluster::start(3, Options { meshed: true, ..Options::short_timeouts() }).await;
    let victim = cluster.follower().await;
    cluster.partition(victim);
    wait::until("the region to detect the partition", WAIT_TIMEOUT, || async {
        match cluster.at(victim).start_upload("team/app").await {
            Err(RegistryError::Unavailable(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let region = &cluster.regions[victim];
    let before = region.status().await.expect("the region responds").term;
    // Each rejected write waits for the failover timeout, which spans several election timeouts.
    for _ in 0..3 {
        let refused =
            cluster.at(victim).put_manifest("team/app", "v1", &tests::image::Image::new(1, &[10]).manifest).await;
        assert!(matches!(refused, Err(RegistryError::Unavailable(_) | RegistryError::Unknown(_))), "{refused:?}");
    }
    assert_eq!(
        region.status().await.expect("the region responds").term,
        before,
        "an election was held without a quorum"
    );
    cluster.heal(victim);
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

/// The leader's lease expires while its process is paused, so it must not serve lease reads after resuming.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn paused_leader_serves_no_unmarked_stale_read() {
    let cluster = Cluster::start(3, Options::short_timeouts()).await;
    let leader = 0;
    let other = 1;
    let image = |number| tests::image::Image::new(number, &[10]);
    cluster.at(leader).push_image_with_retries("team/app", "latest", &image(1), WAIT_TIMEOUT).await.expect("a push");
    for number in 2..4 {
        cluster.make_leader(leader).await;
        cluster.regions[leader].process().pause();
        let next = image(number);
        let pushed = cluster.at(other).push_image_with_retries("team/app", "latest", &next, WAIT_TIMEOUT).await;
        pushed.expect("the other regions accept pushes");
        cluster.regions[leader].process().resume();
        // Send many reads concurrently, so that some arrive before the node learns of the new leader.
        let reads = (0..32).map(|_| async { cluster.at(leader).manifest("team/app", "latest").await });
        for response in futures_util::future::join_all(reads).await {
            let response = response.expect("the read succeeds, possibly marked stale");
            let is_new = response.header("docker-content-digest") == next.manifest.digest;
            assert!(is_new || response.is_marked_stale(), "an outdated tag was served without a stale warning");
        }
        wait::until("the resumed node to regain quorum", WAIT_TIMEOUT, || async {
            let status = cluster.regions[leader].status().await?;
            if status.has_quorum { Ok(()) } else { Err("no quorum".to_owned()) }
        })
        .await;
    }
    cluster.finish().await;
}

/// Durability `all` also covers the manifest and its tags: any one region must have them if the other two are
/// destroyed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn write_waits_until_log_entry_meets_durability() {
    // A read lease of the partitioned region would delay the writes for another reason.
    let settings = vec![("reads.lease", "\"leader\"".to_owned())];
    let cluster =
        Cluster::start(3, Options { durability: "all", settings, ..Options::meshed() }.with_short_failover_wait())
            .await;
    let (leader, behind) = (cluster.leader().await, cluster.follower().await);
    let other = 3 - leader - behind;
    let image = tests::image::Image::new(1, &[10]);
    cluster
        .at(leader)
        .push_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("all regions are up");
    // Every region has the blobs, but the partitioned region will miss the next log entries.
    cluster.partition(behind);
    for region in [leader, other] {
        let put = cluster.at(region).put_manifest("team/app", "v2", &image.manifest).await;
        assert!(
            matches!(put, Err(RegistryError::Unknown(_))),
            "expected an unknown outcome while one region lacks the entry: {put:?}"
        );
        let pulled = cluster.at(region).manifest("team/app", "v2").await.expect("the write is applied");
        assert_eq!(pulled.header("docker-content-digest"), image.manifest.digest);
    }
    check_delete_durability(&cluster, [leader, other], &image).await;
    cluster.heal(behind);
    wait::until("the same put to be acknowledged", WAIT_TIMEOUT, || async {
        let put = cluster.at(other).put_manifest("team/app", "v2", &image.manifest).await;
        put.map(drop).map_err(|error| format!("{error:?}"))
    })
    .await;
    cluster.finish().await;
}

/// A delete, and its retry, time out while one region lacks the entry. A delete of something that never existed returns
/// 404 without waiting.
async fn check_delete_durability(cluster: &Cluster, [leader, other]: [usize; 2], image: &tests::image::Image) {
    let delete = async |region: usize, path: &str| {
        let response = cluster.at(region).send(HttpRequest::new(Method::DELETE, format!("/v2/team/{path}"))).await;
        let response = response.expect("a healthy region responds");
        (response.status.as_u16(), response.header("longshore-outcome").to_owned())
    };
    let never = format!("sha256:{}", "0".repeat(64));
    for region in [leader, other] {
        for path in [
            "app/manifests/never",
            "none/manifests/v1",
            &format!("app/manifests/{never}"),
            &format!("app/blobs/{never}"),
        ] {
            assert_eq!(delete(region, path).await, (404, String::new()), "{path}");
        }
    }
    let by_digest = format!("app/manifests/{}", image.manifest.digest);
    let timed_out = (504, "applied".to_owned());
    assert_eq!(delete(leader, &by_digest).await, timed_out, "delete of the manifest and its tags");
    let again = tokio::join!(delete(leader, &by_digest), delete(other, "app/manifests/v2"));
    assert_eq!(again, (timed_out.clone(), timed_out), "the delete is applied but not yet durable in all regions");
}

/// Any region accepts a transfer request, and success means that the transfer is complete.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn follower_forwards_leadership_transfer() {
    let cluster = Cluster::start(3, Options::default()).await;
    let leader = cluster.leader().await;
    let (follower, target) = ((leader + 1) % 3, (leader + 2) % 3);
    wait::until("the leadership transfer", WAIT_TIMEOUT, || async {
        cluster.regions[follower].admin().await?.transfer_leader(cluster.regions[target].name).await
    })
    .await;
    assert_eq!(cluster.leader().await, target, "the transfer was reported as complete");
    cluster.finish().await;
}

//! Data below the lowest writable format level, in a cluster that cannot raise its level because a member is missing.

use tests::cluster::WAIT_TIMEOUT;
use tests::image::Image;
use tests::operator::Operator;
use tests::registry::RegistryError;
use tests::wait;

use crate::release::{self, FIRST, SIXTH, assert_serves};

async fn takes_pushes_only_after_the_missing_member_is_removed(commit: &str) {
    let mut cluster = release::stopped_cluster(commit, release::options(commit).with_short_failover_wait()).await;
    cluster.restart(0);
    cluster.restart(1);
    for index in 0..2 {
        assert_serves(commit, &cluster.at(index)).await;
    }
    let registry = cluster.at(0);
    let image = Image::new(1, &[100]);
    // A refusal without the advice has another cause, such as an election.
    wait::until("the advice", WAIT_TIMEOUT, || async {
        match registry.push_image("new", "v1", &image).await.expect_err("the level is too low for a push") {
            RegistryError::Unavailable(reason) if reason.contains("tokyo") && reason.contains("--force") => Ok(()),
            error @ RegistryError::Unavailable(_) => Err(format!("{error:?}")),
            error => panic!("the refusal must have no effect: {error:?}"),
        }
    })
    .await;

    let operator = Operator(cluster.regions[0].endpoint());
    wait::until("the removal", WAIT_TIMEOUT, || operator.try_run("leave tokyo --force --yes")).await;
    registry.push_image_with_retries("new", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
    cluster.at(1).pull_image_with_retries("new", "v1", &image, WAIT_TIMEOUT).await.expect("a pull");
    cluster.await_newest_level().await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn cluster_of_cc11a46_with_a_lost_member_is_read_only_until_that_is_removed() {
    takes_pushes_only_after_the_missing_member_is_removed(FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn cluster_of_8f3784d4_with_a_lost_member_is_read_only_until_that_is_removed() {
    takes_pushes_only_after_the_missing_member_is_removed(SIXTH).await;
}

//! The items of a bulk command do not wait for each other's commits.

use std::cell::Cell;
use std::time::Duration;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::operator::Operator;
use tests::wait;

const GRANTS: usize = 50;
const HOLD_MAX: Duration = Duration::from_secs(10);

/// Succeeds if the leader has made all grants before the follower has received a reply for any of them.
async fn grant_without_replies(cluster: &Cluster, prefix: &str) -> Result<(), String> {
    let follower = cluster.follower().await;
    let [near, far] = [follower, 1 - follower].map(|index| Operator(cluster.regions[index].endpoint()));
    // This opens the connections, whose handshakes need replies.
    near.try_run("grant ci pull other").await?;
    let networks = Vec::from_iter((0..GRANTS).map(|number| format!("10.{number}.0.0/16")));
    let command = format!("grant * pull {prefix} --yes --network {}", networks.join(","));
    let are_all_made = || async {
        let made = far.try_run("access show --json").await?.matches(prefix).count();
        if made >= GRANTS { Ok(()) } else { Err(format!("{made} of {GRANTS} grants are made")) }
    };
    let release = async {
        let observed = wait::try_until(HOLD_MAX, are_all_made).await;
        cluster.heal(follower);
        observed
    };
    cluster.links().hold_replies_to(follower);
    let (printed, observed) = tokio::join!(near.try_run(&command), release);
    observed?;
    assert_eq!(printed?.matches("permissions granted").count(), GRANTS);
    Ok(())
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn follower_sends_all_items_before_the_first_reply() {
    let cluster = Cluster::start(2, Options { login: true, ..Options::meshed() }).await;
    let attempts = Cell::new(0);
    // If a busy machine causes an election, the attempt is repeated.
    wait::until("the items to overlap", WAIT_TIMEOUT, || async {
        attempts.set(attempts.get() + 1);
        grant_without_replies(&cluster, &format!("attempt{}/public", attempts.get())).await
    })
    .await;
    cluster.finish().await;
}

//! A link that becomes slow: what `lease list` shows of it, and what it does to the leases of other regions.

use std::time::Duration;

use serde_json::Value;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::operator::Operator;
use tests::wait;

const ROUND_TRIP: Duration = Duration::from_millis(480);
/// A node keeps its samples for a minute. Within that time, their minimum would still be that of the fast link.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(50);

async fn await_lease(operator: &Operator, region: &str, timeout: Duration, check: impl Fn(&Value) -> bool) {
    wait::until(&format!("the lease of {region}"), timeout, || async {
        let lease = operator.json("lease list").await?.into_iter().find(|lease| lease["region"] == region);
        if lease.as_ref().is_some_and(&check) { Ok(()) } else { Err(format!("{lease:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn slow_link_is_shown_and_lengthens_no_lease_of_a_near_region() {
    // The short window returns the pinned leadership after an election on a busy machine.
    let settings = vec![("raft.leader_placement_window", "\"1s\"".to_owned())];
    let cluster = Cluster::start(3, Options { profile: "auto", settings, ..Options::meshed() }).await;
    let paris = Operator(cluster.regions[0].endpoint());
    cluster.make_leader(0).await;
    paris.run("lease exclude tokyo").await;
    cluster.await_round_trips().await;

    cluster.links().delay_region("tokyo", ROUND_TRIP);
    let is_current = |lease: &Value| lease["round_trip_us"].as_u64().map(Duration::from_micros) >= Some(ROUND_TRIP);
    await_lease(&paris, "tokyo", SAMPLE_TIMEOUT, is_current).await;
    wait::until("the timeouts to follow the slow link", WAIT_TIMEOUT, || async {
        let timeout_ms = cluster.regions[0].status().await?.election_timeout_ms;
        if Duration::from_millis(timeout_ms) >= 5 * ROUND_TRIP { Ok(()) } else { Err(format!("{timeout_ms} ms")) }
    })
    .await;
    // A lease that followed the slow link would last six of its round trips.
    let is_short = |lease: &Value| {
        let duration = lease["duration_ms"].as_u64().map(Duration::from_millis);
        lease["state"] == "held" && duration.is_some_and(|duration| duration < 3 * ROUND_TRIP)
    };
    await_lease(&paris, "virginia", WAIT_TIMEOUT, is_short).await;
    cluster.finish().await;
}

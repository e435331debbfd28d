//! The leader follows client writes between distant regions, unless an operator has pinned it.

use std::time::Duration;

use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::image::Manifest;
use tests::metrics::metric;
use tests::operator::Operator;
use tests::wait;
use tokio::time::Instant;

const DISTANT: Duration = Duration::from_millis(40);
/// Long enough for a transfer. A slower machine can only make a test miss a wrong transfer, and never fail.
const OBSERVATION: Duration = Duration::from_secs(4);

/// Region 0 leads.
async fn start(round_trip: Duration) -> Cluster {
    let settings = vec![("raft.leader_placement_window", "\"1s\"".to_owned())];
    Cluster::start(2, Options { round_trip, settings, ..Options::meshed() }).await
}

async fn run(cluster: &Cluster, command: &str) -> String {
    Operator(cluster.regions[1].endpoint()).run(command).await
}

/// Writes in region 1 until region 0 has handed over leadership. Returns false if `limit` passes first.
async fn writes_move_leader(cluster: &Cluster, limit: Duration) -> bool {
    let (registry, deadline) = (cluster.at(1), Instant::now() + limit);
    for number in (0..).take_while(|_| Instant::now() < deadline) {
        let manifest = Manifest::padded_index(number, 512);
        registry.put_manifest("app", "latest", &manifest).await.expect("a transfer fails no write");
        if metric(&cluster.regions[0], "longshore_leader_placement_transfers_total").await.expect("a metric") > 0 {
            return true;
        }
        wait::retry_pause().await;
    }
    false
}

#[tokio::test]
#[ignore = "runs by area"]
async fn leader_moves_to_the_region_that_writes() {
    let cluster = start(DISTANT).await;
    assert!(writes_move_leader(&cluster, WAIT_TIMEOUT).await);
    assert_eq!(cluster.leader().await, 1);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn leader_stays_on_a_local_network() {
    let cluster = start(Duration::ZERO).await;
    assert!(!writes_move_leader(&cluster, OBSERVATION).await);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn named_transfer_holds_until_placement_is_automatic_again() {
    let cluster = start(DISTANT).await;
    let printed = run(&cluster, &format!("transfer-leader {}", NAMES[0])).await;
    assert!(!writes_move_leader(&cluster, OBSERVATION).await);
    assert!(printed.contains("leader auto"), "{printed}");
    run(&cluster, "leader auto").await;
    assert!(writes_move_leader(&cluster, WAIT_TIMEOUT).await);
    cluster.finish().await;
}

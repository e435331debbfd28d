//! Which members hold read leases, and what their failure costs. The leader suspends a holder each time it has to wait
//! for its lease, so suspensions count the pauses of writes.

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::layout::{PARIS, VIRGINIA};
use tests::leases::{await_lease_state, lease_of};
use tests::registry::retry_until;
use tokio::time::Instant;

use super::{await_json, await_success, operator, push};

/// With its sibling, the leader is a majority of the voters.
const LEADER: usize = 0;
const HOLDER: usize = 2;
/// The holder's sibling, which joins later.
const LEARNER: usize = 3;

async fn write(cluster: &Cluster, number: u64) {
    let registry = cluster.at(LEADER);
    let manifest = Manifest::padded_index(number, 300);
    retry_until(Instant::now() + WAIT_TIMEOUT, || registry.put_manifest("app", "v1", &manifest)).await.expect("a put");
}

async fn await_state(cluster: &Cluster, index: usize, state: &str) {
    await_lease_state(&cluster.regions[LEADER], &cluster.regions[index], state).await;
}

async fn suspensions(cluster: &Cluster, index: usize) -> u64 {
    lease_of(&cluster.regions[LEADER], &cluster.regions[index]).await.expect("the leader has not changed").suspensions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn writes_wait_only_for_serving_members_and_only_once() {
    let layout = [&PARIS[..2], &VIRGINIA[..2]].concat();
    let options = Options { layout, durability: "local", ..Options::default() };
    let mut cluster = Cluster::start_with_spare(3, 1, options).await;
    cluster.make_leader(LEADER).await;
    check_backfilling_member_has_no_lease(&mut cluster).await;
    check_frozen_cordoned_member_delays_no_write(&cluster).await;
    check_frozen_holders_delay_one_write(&cluster).await;
    cluster.finish().await;
}

/// A new member inherits the pause of its region, and so cannot finish its backfill.
async fn check_backfilling_member_has_no_lease(cluster: &mut Cluster) {
    let paris = operator(cluster, LEADER);
    push(cluster, LEADER, "app", "first", &Image::new(1, &[1_000])).await;
    paris.run("pause virginia").await;
    cluster.restart(LEARNER);
    cluster.join(LEARNER, LEADER, None).await;
    // The sibling's lease shows that the leader grants leases again after the join.
    await_json(&paris, "status", |status| {
        let nodes = &status["regions"][1]["nodes"];
        nodes[0]["read_lease"]["state"] == "held"
            && nodes[1]["state"] == "backfilling"
            && nodes[1]["read_lease"]["state"] == "ineligible"
            && nodes[1]["read_lease"]["required_for_writes"] == false
    })
    .await;
    await_success(&paris, "resume virginia").await;
    await_state(cluster, LEARNER, "held").await;
}

async fn check_frozen_cordoned_member_delays_no_write(cluster: &Cluster) {
    let paris = operator(cluster, LEADER);
    paris.run("cordon virginia --member virginia-2").await;
    await_state(cluster, LEARNER, "ineligible").await;
    await_state(cluster, HOLDER, "held").await;
    let before = suspensions(cluster, LEARNER).await;
    cluster.regions[LEARNER].process().pause();
    write(cluster, 1).await;
    assert_eq!(suspensions(cluster, LEARNER).await, before, "a write waited for a cordoned member");
    cluster.regions[LEARNER].process().resume();
    paris.run("uncordon virginia --member virginia-2").await;
}

async fn check_frozen_holders_delay_one_write(cluster: &Cluster) {
    let counts = async || [suspensions(cluster, HOLDER).await, suspensions(cluster, LEARNER).await];
    await_state(cluster, HOLDER, "held").await;
    await_state(cluster, LEARNER, "held").await;
    let frozen = [HOLDER, LEARNER].map(|index| cluster.regions[index].process());
    frozen.iter().for_each(|process| process.pause());
    write(cluster, 2).await;
    let after_first = counts().await;
    assert!(after_first.iter().all(|count| *count > 0), "the first write must outwait both: {after_first:?}");
    for number in 3..5 {
        write(cluster, number).await;
        assert_eq!(counts().await, after_first, "a later write waited again");
    }
    frozen.iter().for_each(|process| process.resume());
}

//! Leadership transfers while a lease holder is frozen or suspended.

use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::leases::{await_lease_state, lease_of};
use tests::wait;
use tokio::time::Instant;

use super::{move_tag, read_tag};

/// The other two regions take turns as the leader.
const HOLDER: usize = 2;

/// Returns once the holder has a lease from `leader`, and has just been frozen.
async fn freeze_holder(cluster: &Cluster, leader: usize) -> &Region {
    let holder = &cluster.regions[HOLDER];
    cluster.make_leader(leader).await;
    await_lease_state(&cluster.regions[leader], holder, "held").await;
    holder.process().pause();
    holder
}

/// A read that had waited for the holder would return only after its lease had expired.
///
/// The attempt is repeated if the machine is too slow, or if a pending write makes the transfer outwait the lease.
#[tokio::test]
#[ignore = "runs by area"]
async fn reads_after_a_transfer_do_not_wait_for_a_frozen_holder() {
    let cluster = Cluster::start(3, Options::default()).await;
    let digest = move_tag(&cluster, 0, 1).await;
    let (leader, successor) = (&cluster.regions[0], &cluster.regions[1]);
    let deadline = Instant::now() + 2 * WAIT_TIMEOUT;
    loop {
        let holder = freeze_holder(&cluster, 0).await;
        // The call returns late, because its audit record does wait for the holder.
        let transfer = async { leader.admin().await?.transfer_leader("").await };
        let read = async {
            wait::until("the region that responds to lead", WAIT_TIMEOUT, || async {
                if successor.status().await?.is_leader { Ok(()) } else { Err("it is a follower".to_owned()) }
            })
            .await;
            assert_eq!(read_tag(leader).await, digest);
            lease_of(successor, holder).await
        };
        let (transferred, lease) = tokio::join!(transfer, read);
        holder.process().resume();
        if lease.as_ref().is_ok_and(|lease| lease.state == "inherited") {
            break;
        }
        assert!(Instant::now() < deadline, "every read waited for the lease: {transferred:?}, {lease:?}");
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn failed_holder_gets_no_leadership_and_transfers_do_not_lengthen_its_suspension() {
    let cluster = Cluster::start(3, Options::default()).await;
    let leader = &cluster.regions[0];
    let holder = freeze_holder(&cluster, 0).await;
    let term = leader.status().await.expect("a status").term;
    let transfer = async { leader.admin().await?.transfer_leader(holder.name).await };
    let (transferred, _) = tokio::join!(transfer, move_tag(&cluster, 0, 1));
    transferred.expect_err("the target is frozen");
    let status = leader.status().await.expect("a status");
    assert!(status.is_leader && status.term == term, "the refused transfer caused an election: {status:?}");

    holder.process().resume();
    let initial_ms = await_lease_state(leader, holder, "suspended").await.suspended_ms;
    for successor in [1, 0, 1, 0] {
        cluster.make_leader(successor).await;
    }
    // The suspension may have ended meanwhile.
    let lease = wait::until("the holder to answer the last leader", WAIT_TIMEOUT, || async {
        let lease = lease_of(leader, holder).await?;
        if ["suspended", "held"].contains(&lease.state.as_str()) { Ok(lease) } else { Err(lease.state) }
    })
    .await;
    assert!(lease.suspended_ms < 4 * initial_ms, "a suspension of {initial_ms} ms became {lease:?}");
    cluster.finish().await;
}

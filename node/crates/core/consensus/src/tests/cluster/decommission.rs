//! Tests of decommissioning and forced removal.

use domain::{Algorithm, Blake3Root, Digest, MemberId, ReplicaId, RepositoryName};
use state::Command;
use state::command::StoreClaim;

use super::write;
use crate::Handle;
use crate::tests::support::{TestNode, cluster, until};

/// The number of rows that one command may change at the current format level.
const COMMAND_ROWS: usize = 1_000;

fn record(number: usize, claim: StoreClaim) -> Command {
    let mut raw = [0; 32];
    raw[..8].copy_from_slice(&(number as u64).to_be_bytes());
    let mut copy = [0; 16];
    copy[..8].copy_from_slice(&raw[..8]);
    Command::RecordBlob {
        repository: RepositoryName::parse("team/api").unwrap(),
        digest: Digest::from_raw(Algorithm::Sha256, &raw).unwrap(),
        size: 10,
        root: Blake3Root([1; 32]),
        claim,
        replica: ReplicaId(copy),
        is_repair: false,
    }
}

fn is_gone(handle: &Handle, member: MemberId) -> bool {
    handle.local_view().unwrap().member(member).unwrap().is_none()
}

/// The store's rows fill their last page exactly, so the following page is empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn removed_member_is_deleted_and_name_is_reusable() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let mut removed = nodes.pop().unwrap();
    let member = removed.handle().identity().member;
    let claim = removed.handle().claim().unwrap();
    for number in 0..COMMAND_ROWS / 4 {
        write(&nodes[0], record(number, claim)).await;
    }
    removed.stop().await;
    write(&nodes[0], Command::RemoveMember { member, force: true }).await;
    until("the region is gone", async || is_gone(nodes[0].handle(), member)).await;

    // A new region reuses the name, and leaves before it stores any blob.
    let (mut rejoined, listener) = TestNode::uninitialized(&root.path().join("again"), "r3").await;
    rejoined.join(listener, nodes[0].address, None).await;
    until("the store is open", async || rejoined.handle().claim().is_some()).await;
    let member = rejoined.handle().identity().member;
    rejoined.stop().await;
    write(&nodes[0], Command::RemoveMember { member, force: true }).await;
    until("the empty region is gone", async || is_gone(nodes[0].handle(), member)).await;
    for node in &mut nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_keeps_voting_while_needed_for_quorum() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    let (member, node) = (nodes[1].handle().identity().member, nodes[1].handle().identity().node);
    let store = nodes[1].handle().claim().unwrap().store;
    nodes[2].stop().await;
    let down = nodes[2].config.clone();
    until("the stopped region is reported unreachable", async || {
        nodes[0].handle().reachability().await.is_ok_and(|reachability| reachability.reachable.len() == 2)
    })
    .await;
    write(&nodes[0], Command::RemoveMember { member, force: true }).await;
    // Cleanup continues although the membership change is deferred.
    let is_forgotten = || nodes[0].handle().local_view().unwrap().store(store).unwrap().is_none();
    until("the store's rows are deleted", async || is_forgotten()).await;
    for number in 0..5 {
        write(&nodes[0], super::put(number, "goes-on", 10)).await;
    }
    assert!(
        nodes[0].handle().has_any_raft_member(&[node].into()),
        "the removed node must keep voting while {} is down",
        down.peer_address
    );

    nodes[2].start().await;
    until("the node leaves Raft's membership", async || !nodes[0].handle().has_any_raft_member(&[node].into())).await;
    nodes[1].stop().await;
    write(&nodes[0], super::put(9, "goes-on", 10)).await;
}

//! Tests of clusters below the lowest supported format level, of older peers, and of repeated joins.

use std::path::Path;

use domain::{Durability, MemberId, NodeId};
use runtime::Tasks;
use state::command::Proposal;
use state::{Command, FORMAT_LEVEL, FORMAT_LEVEL_MIN, wire};

use super::leases::{finish_backfill, id};
use super::recover::{back_up, restore, wait_until_sole_member};
use super::{put, read_tag, refused_write, replace_node, wait_for_same_state, write};
use crate::bootstrap::{self, FormatStore};
use crate::network::release::UPGRADE_ADVICE;
use crate::tests::support::network::{PeerClient, ProposeResponse, vote_request};
use crate::tests::support::older_peer::OlderPeer;
use crate::tests::support::{
    TIMEOUT, TestNode, change_timing, cluster, cluster_with, new_node, origin, proposal, until,
};
use crate::{Config, Handle, Origin, ProposeError};

/// The level of the release before 853f3a62.
const OLD_LEVEL: u32 = 18;

/// The node of `r1` keeps this cluster at [`OLD_LEVEL`].
async fn old_cluster(root: &Path, regions: usize) -> Vec<TestNode> {
    let hold_first = |config: &mut Config| {
        if config.data.ends_with("r1") {
            config.format_level_max = OLD_LEVEL;
        }
    };
    let nodes = cluster_with(root, regions, hold_first).await;
    wait_for_same_state(&nodes).await;
    nodes
}

async fn assert_takes_writes(node: &TestNode) {
    write(node, put(1, "upgraded", 10)).await;
    assert_eq!((node.handle().format_level(), node.handle().upgrade_problem()), (FORMAT_LEVEL, None));
}

fn no_format() -> FormatStore {
    Box::new(|_, _| Err("the store must stay unformatted".to_owned()))
}

fn refusal<T>(result: Result<T, bootstrap::Error>) -> String {
    match result {
        Err(bootstrap::Error::Refused { detail }) => detail,
        other => panic!("expected a refusal, got {:?}", other.map(drop)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_level_refuses_writes_with_advice_and_serves_reads() {
    let root = tempfile::tempdir().unwrap();
    let nodes = old_cluster(root.path(), 2).await;
    for node in &nodes {
        for origin in [origin(), Origin { is_dry_run: true, ..origin() }] {
            let error = refused_write(node, origin).await;
            assert!(matches!(error, ProposeError::Unavailable { .. }), "{error:?}");
            assert_eq!(Some(error.to_string()), node.handle().upgrade_problem());
        }
        assert_eq!(read_tag(node, "refused").await, None);
    }
    let problem = nodes[1].handle().upgrade_problem().unwrap();
    assert!(problem.contains("waits for r1;") && problem.contains("leave REGION --force"), "{problem}");
}

/// A node of 853f3a62 forwards every write that the old level can express.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_at_old_level_refuses_forwarded_writes() {
    let root = tempfile::tempdir().unwrap();
    let nodes = old_cluster(root.path(), 1).await;
    let client = PeerClient::for_node(&nodes[0]);
    let forward = async |command| {
        let (request, as_of) = (runtime::random::request_id(), nodes[0].handle().quorum().applied);
        client.propose_within(wire::encode_proposal(&Proposal { request, as_of, ..proposal(command) }), TIMEOUT).await
    };
    until("the leader accepts a repair command", async || {
        let response = forward(Command::SetCordoned { member: MemberId(1), cordoned: false }).await;
        matches!(response, ProposeResponse::Applied { .. })
    })
    .await;
    let response = forward(put(1, "forwarded", 10)).await;
    assert!(matches!(response, ProposeResponse::NotLeader(_)), "{response:?}");
    assert_eq!(read_tag(&nodes[0], "forwarded").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_waits_for_the_last_node_to_report() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = old_cluster(root.path(), 2).await;
    let handle = nodes[1].handle().clone();
    change_timing(&handle, |timing| timing.failover_wait = TIMEOUT);
    let upgrade = async {
        nodes[0].stop().await;
        nodes[0].config.format_level_max = FORMAT_LEVEL;
        nodes[0].start().await;
    };
    let waiting_write = async {
        handle.propose(origin(), put(1, "waited", 10)).await.expect("the first attempt succeeds");
        assert_eq!(handle.format_level(), FORMAT_LEVEL);
    };
    tokio::join!(biased; waiting_write, upgrade);
    assert_takes_writes(&nodes[0]).await;

    // A downgrade is refused.
    nodes[0].stop().await;
    let older = Config { format_level_max: FORMAT_LEVEL - 1, ..nodes[0].config.clone() };
    let refused = bootstrap::open(older, Some(nodes[0].store().into()), Tasks::new()).await.map(drop);
    assert!(
        matches!(&refused, Err(bootstrap::Error::Identity { detail }) if detail.contains("newer release")),
        "{refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_removal_of_a_lost_member_raises_the_level() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = old_cluster(root.path(), 3).await;
    finish_backfill(&nodes[1]).await;
    nodes[0].stop().await;
    write(&nodes[1], Command::RemoveMember { member: MemberId(1), force: true }).await;
    assert_takes_writes(&nodes[2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacement_of_a_lost_node_raises_the_level() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = old_cluster(root.path(), 3).await;
    let lost = id(&nodes[0]);
    nodes[0].stop().await;
    let replacement = replace_node(&nodes[1], &root.path().join("replacement"), "r1", lost).await;
    assert_takes_writes(&replacement).await;
}

/// Without its keys, the restored node must publish a new CA before it can record the recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_of_an_old_backup_raises_the_level() {
    let root = tempfile::tempdir().unwrap();
    let (mut node, listener) = TestNode::uninitialized(root.path(), "r1").await;
    node.config.insecure = false;
    node.config.format_level_max = OLD_LEVEL;
    node.init(listener, Durability::Local).await;
    let backup = root.path().join("backup");
    back_up(&node, &backup).await;
    node.stop().await;
    std::fs::remove_dir_all(&node.config.data).unwrap();
    node.config.format_level_max = FORMAT_LEVEL;
    restore(&node, &backup, "r1").unwrap();
    node.start().await;
    assert_takes_writes(&node).await;
    assert!(!node.handle().is_recovering().unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_at_an_old_level_does_not_wait_for_the_lost_nodes() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = old_cluster(root.path(), 2).await;
    let backup = root.path().join("backup");
    back_up(&nodes[1], &backup).await;
    for node in &mut nodes {
        node.stop().await;
    }
    std::fs::remove_dir_all(&nodes[1].config.data).unwrap();
    restore(&nodes[1], &backup, "r2").unwrap();
    nodes[1].start().await;
    wait_until_sole_member(&nodes[1]).await;
    assert_takes_writes(&nodes[1]).await;
}

#[tokio::test]
async fn low_level_limit_is_refused_before_anything_changes() {
    let root = tempfile::tempdir().unwrap();
    let (node, _listener) = TestNode::uninitialized(root.path(), "r1").await;
    let config = || Config { format_level_max: FORMAT_LEVEL_MIN - 1, ..node.config.clone() };
    for detail in [
        refusal(Handle::open(config(), None, Tasks::new()).await),
        refusal(Handle::init(config(), node.new_node(), Durability::Local, no_format(), Tasks::new()).await),
        refusal(
            Handle::join(config(), node.address.to_string(), node.new_node(), None, no_format(), Tasks::new()).await,
        ),
    ] {
        assert!(detail.contains("raft.format_level_max"), "{detail}");
    }
    assert!(!node.config.data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_peer_is_refused_in_both_directions_until_it_is_upgraded() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = old_cluster(root.path(), 3).await;
    let old = id(&nodes[0]);
    nodes[0].stop().await;
    let older_peer = OlderPeer::start(nodes[0].address).await;
    for node in &nodes[1..] {
        let is_advice = |text: &str| text.contains("r1 runs a release older") && text.contains(UPGRADE_ADVICE);
        until("the status has the advice", async || node.handle().upgrade_problem().is_some_and(|it| is_advice(&it)))
            .await;
        let client = PeerClient::for_node(node);
        until("a heartbeat gets the advice", async || {
            client.stale_heartbeat(old).await.expect_err("refused").message().contains(UPGRADE_ADVICE)
        })
        .await;
        assert_eq!(client.votes(vote_request(old)).await, None);
        assert_eq!(read_tag(node, "latest").await, None, "the other nodes keep their quorum");
    }
    assert_eq!(older_peer.stop().await, 0, "it must receive no Raft call");

    // Like 853f3a62 with `raft.format_level_max`, it has an old level in its row, and its calls state none.
    nodes[0].start().await;
    assert_eq!(read_tag(&nodes[0], "latest").await, None);
    let client = PeerClient::for_node(&nodes[1]);
    until("its heartbeat is answered", async || client.stale_heartbeat(old).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_does_not_join_through_an_older_peer() {
    let root = tempfile::tempdir().unwrap();
    let (peer, listener) = TestNode::uninitialized(root.path(), "r1").await;
    drop(listener);
    let older_peer = OlderPeer::start(peer.address).await;
    let (joiner, _listener) = TestNode::uninitialized(root.path(), "r2").await;
    let (config, node) = (joiner.config.clone(), joiner.new_node());
    let detail = refusal(Handle::join(config, peer.address.to_string(), node, None, no_format(), Tasks::new()).await);
    assert!(detail.contains(UPGRADE_ADVICE), "{detail}");
    assert_eq!(older_peer.stop().await, 0, "it must receive no join");
}

/// The state would admit the node, because it supports the active level.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_node_cannot_join() {
    let root = tempfile::tempdir().unwrap();
    let nodes = old_cluster(root.path(), 1).await;
    let (joiner, _listener) = TestNode::uninitialized(root.path(), "r2").await;
    let config = Config { format_level_max: OLD_LEVEL, ..joiner.config.clone() };
    let peer = nodes[0].address.to_string();
    let detail = refusal(bootstrap::join(config, peer, joiner.new_node(), None, no_format(), Tasks::new()).await);
    assert!(detail.contains(UPGRADE_ADVICE), "{detail}");
    assert_eq!(nodes[0].handle().local_view().unwrap().nodes().unwrap().len(), 1);
}

/// A wiped node has lost what it acknowledged, so it must not reuse its id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_wiped_during_join_gets_new_id() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster(root.path(), 1).await;
    let (mut joiner, listener) = TestNode::uninitialized(root.path(), "r2").await;
    for _ in 0..2 {
        // The join fails after admission. The retry gets the same id.
        let stopped = Box::new(|_, _| Err("stopped here".to_owned()));
        let (node, peer) = (new_node("r2", joiner.address), nodes[0].address.to_string());
        let joined = Handle::join(joiner.config.clone(), peer, node, None, stopped, Tasks::new()).await;
        assert!(matches!(joined, Err(bootstrap::Error::Storage { .. })), "the join should fail at the format step");
        assert_eq!(nodes[0].handle().local_view().unwrap().nodes().unwrap().len(), 2);
    }
    std::fs::remove_dir_all(&joiner.config.data).unwrap();
    joiner.join(listener, nodes[0].address, None).await;
    assert_eq!(joiner.handle().identity().node, NodeId(3));
    until("the new node votes", async || joiner.handle().is_voter()).await;
    assert!(nodes[0].handle().local_view().unwrap().node(NodeId(2)).unwrap().unwrap().removed);
}

//! Regions with several members: joins, votes, learners, stops and recovery.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use domain::{Durability, MemberName, NodeId, RegionId, RegionName, RepositoryName, StorageKind};
use runtime::{Tasks, clock};
use state::Command;
use state::command::{NewNode, SetPolicy};
use tokio::net::TcpListener;

use super::leases::{await_lease_state, finish_backfill, id};
use super::recover::{back_up, offline};
use super::{make_leader, put, read_tag, wait_for_same_state, write};
use crate::bootstrap::{self, FormatStore};
use crate::tests::support::{TIMEOUT, TestNode, change_timing, cluster, leader, until};
use crate::{Handle, LeaseState};

/// `paris-2` is a member of `paris`.
async fn uninitialized(root: &Path, member: &str) -> (TestNode, TcpListener) {
    let (mut node, listener) = TestNode::uninitialized(root, member).await;
    node.region = member.split('-').next().unwrap().to_owned();
    (node, listener)
}

/// Returns once the new member is ready, and therefore has its vote if it gets one.
async fn add(nodes: &mut Vec<TestNode>, root: &Path, member: &str) {
    let (mut node, listener) = uninitialized(root, member).await;
    match nodes.first() {
        None => node.init(listener, Durability::Local).await,
        Some(first) => {
            node.join(listener, first.address, None).await;
            finish_backfill(&node).await;
        }
    }
    until("the node's store is open", async || node.handle().claim().is_some()).await;
    nodes.push(node);
}

async fn cluster_of(root: &Path, members: &[&str]) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for member in members {
        add(&mut nodes, root, member).await;
    }
    nodes
}

/// The error of a join that must not format its store.
async fn refusal(node: &TestNode, new_node: NewNode, peer: &TestNode) -> String {
    change_timing(peer.handle(), |timing| timing.failover_wait = TIMEOUT);
    let format: FormatStore = Box::new(|_, _| Err("the store must stay unformatted".to_owned()));
    match Handle::join(node.config.clone(), peer.address.to_string(), new_node, None, format, Tasks::new()).await {
        Err(bootstrap::Error::Refused { detail }) => detail,
        other => panic!("expected a refusal, got {:?}", other.map(drop)),
    }
}

async fn await_voters(node: &TestNode, count: usize) {
    until("the votes have settled", async || node.handle().voters().len() == count).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_voter_keeps_serving_and_inherits_a_free_vote() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster_of(root.path(), &["paris-1", "paris-2", "paris-3"]).await;
    await_voters(&nodes[0], 3).await;
    add(&mut nodes, root.path(), "tokyo").await;
    let tokyo = id(&nodes[3]);
    until("the new region votes", async || nodes.iter().all(|node| node.handle().voters().contains(&tokyo))).await;
    let voters = nodes[0].handle().voters();
    assert_eq!(voters.len(), 3);
    // The helpers make the first node the leader, so it must be a voter.
    let learner = nodes.iter().position(|node| !voters.contains(&id(node))).unwrap();
    nodes.swap(learner, 2);
    let all: BTreeSet<NodeId> = nodes.iter().map(id).collect();
    assert_eq!(nodes[0].handle().wanted_voters(&all, &BTreeSet::new()).unwrap(), voters);

    await_lease_state(&nodes, 2, LeaseState::Held).await;
    write(&nodes[2], put(1, "from-learner", 10)).await;
    write(&nodes[3], put(2, "from-tokyo", 10)).await;
    assert!(read_tag(&nodes[3], "from-learner").await.is_some());
    assert!(read_tag(&nodes[2], "from-tokyo").await.is_some());

    make_leader(&nodes, 0).await;
    let member = nodes[0].handle().identity().member;
    write(&nodes[1], Command::RemoveMember { member, force: true }).await;
    let expected: BTreeSet<NodeId> = nodes[1..].iter().map(id).collect();
    until("the learner has the leader's vote", async || nodes[2].handle().voters() == expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn siblings_do_not_satisfy_a_durability_of_two_regions() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster_of(root.path(), &["paris-1", "paris-2", "tokyo"]).await;
    let policy = SetPolicy { durability: Some(Durability::AtLeast(2)), ..SetPolicy::default() };
    write(&nodes[0], Command::SetPolicy(policy)).await;
    nodes[2].stop().await;
    let revision = write(&nodes[0], put(1, "latest", 10)).await.revision;
    until("the write is applied locally", async || nodes[0].handle().quorum().applied >= revision).await;
    let writes = nodes[0].handle().writes.clone();
    let required = writes.required_log_replicas(&RepositoryName::parse("team/api").unwrap()).unwrap().unwrap();
    assert_eq!(required.need, 2);
    assert!(writes.wait_for_log_replicas(revision, required, clock::now()).await.is_err());
    nodes[2].start().await;
    assert_eq!(writes.wait_for_log_replicas(revision, required, clock::now() + TIMEOUT).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_voter_waits_until_the_others_form_a_majority() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster_of(root.path(), &["paris-1", "paris-2", "paris-3"]).await;
    await_voters(&nodes[1], 3).await;
    nodes[2].stop().await;
    // On a slow machine the remaining voter can miss a ping, and the node then sees no quorum to protect.
    let limit = Duration::from_millis(200);
    until("the node waits", async || !nodes[1].handle().wait_for_other_voters(limit, false).await).await;
    nodes[2].start().await;
    assert!(nodes[1].handle().wait_for_other_voters(TIMEOUT, false).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_without_any_siblings_stops_at_once() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    nodes[2].stop().await;
    assert!(nodes[1].handle().wait_for_other_voters(Duration::ZERO, false).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_name_and_other_storage_are_refused_before_anything_changes() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster_of(root.path(), &["paris-1"]).await;
    let (joiner, _listener) = uninitialized(root.path(), "paris-2").await;
    let duplicate = NewNode { member: MemberName::parse("paris-1").unwrap(), ..joiner.new_node() };
    assert!(refusal(&joiner, duplicate, &nodes[0]).await.contains("paris-1"));
    let in_bucket = NewNode { storage: StorageKind::Bucket { root: None }, ..joiner.new_node() };
    assert!(refusal(&joiner, in_bucket, &nodes[0]).await.contains("storage.bucket"));
    assert_eq!(nodes[0].handle().local_view().unwrap().nodes().unwrap().len(), 1);
    assert_eq!(bootstrap::read_local_node(&joiner.config.data).unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_sibling_learns_that_it_has_siblings() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster_of(root.path(), &["paris-1"]).await;
    for (member, expected) in [("paris-2", "true"), ("tokyo-1", "false")] {
        let (joiner, _listener) = uninitialized(root.path(), member).await;
        let format: FormatStore = Box::new(|_, applicant| Err(applicant.has_siblings.to_string()));
        let peer = nodes[0].address.to_string();
        let joined = Handle::join(joiner.config.clone(), peer, joiner.new_node(), None, format, Tasks::new()).await;
        assert!(matches!(joined, Err(bootstrap::Error::Storage { detail }) if detail == expected), "{member}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn merge_changes_the_region_of_a_running_node() {
    let root = tempfile::tempdir().unwrap();
    let nodes = cluster_of(root.path(), &["paris", "lyon"]).await;
    let handle = nodes[1].handle();
    assert_eq!(handle.own_member().to_string(), "region lyon");
    write(&nodes[0], Command::MergeRegion { source: handle.region(), target: RegionId(1) }).await;
    until("the identity file names the new region", async || {
        bootstrap::read_local_node(&nodes[1].config.data).unwrap().unwrap().region.as_str() == "paris"
    })
    .await;
    assert_eq!(handle.region(), RegionId(1));
    assert_eq!(handle.own_member().to_string(), "member lyon");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recover_and_restore_keep_the_grouping() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster_of(root.path(), &["paris-1", "paris-2"]).await;
    wait_for_same_state(&nodes).await;
    let backup = root.path().join("backup");
    back_up(&nodes[leader(&nodes).await], &backup).await;
    for node in &mut nodes {
        node.stop().await;
    }
    std::fs::remove_dir_all(&nodes[0].config.data).unwrap();
    let paris = RegionName::parse("paris").unwrap();
    let restore = |member: Option<&str>| {
        let member = member.map(|name| MemberName::parse(name).unwrap());
        let store = nodes[0].store();
        let format: FormatStore = Box::new(move |_, applicant| {
            assert!(applicant.has_siblings);
            Ok(store.into())
        });
        let config = &nodes[0].config;
        let selected = (&paris, member.as_ref());
        bootstrap::restore(config, &backup, selected, &|_, _| Ok(()), format, |_| Ok(Vec::new()), &mut |_, _| Ok(()))
    };
    for (member, advice) in [(None, "--member with one of: paris-1, paris-2"), (Some("paris-2"), "--member paris-1")] {
        let error = restore(member).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
    let restored = restore(Some("paris-1")).unwrap();
    let recovered = offline(|| bootstrap::recover(&nodes[1].config, &mut |_, _| Ok(()))).await;
    for (report, own, other) in [(restored, "paris-1", "paris-2"), (recovered, "paris-2", "paris-1")] {
        assert_eq!((&report.region, report.member.as_str()), (&paris, own));
        let others: Vec<_> = report.others.iter().map(|(row, _)| (&row.region_name, row.name.as_str())).collect();
        assert_eq!(others, [(&paris, other)]);
    }
}

//! Disaster recovery tests: the cluster is rebuilt from one node or a backup, and the other nodes rejoin.

use std::io::Write;
use std::path::Path;

use domain::{NodeId, RegionName, RepositoryName, StoreId, Tag};
use state::Command;
use state::rows::MemberState;

use super::{put, read_tag, wait_for_same_state, write};
use crate::bootstrap::{self, RecoveryReport};
use crate::tests::support::{TestNode, cluster, until};

/// Retries `work` until the stopped node's tasks have released the file locks.
pub(super) async fn offline<T>(mut work: impl FnMut() -> Result<T, bootstrap::Error>) -> T {
    let deadline = runtime::clock::now() + crate::tests::support::TIMEOUT;
    loop {
        match work() {
            Ok(done) => return done,
            Err(bootstrap::Error::Storage { detail }) => assert!(runtime::clock::now() < deadline, "{detail}"),
            Err(error) => panic!("{error}"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

fn revision(node: &TestNode) -> u64 {
    node.handle().local_view().unwrap().revision().0
}

/// Waits until the state marks all other nodes as removed.
pub(super) async fn wait_until_sole_member(node: &TestNode) {
    let me = node.handle().identity().node;
    until("all other nodes are removed", async || {
        let nodes = node.handle().local_view().unwrap().nodes().unwrap();
        nodes.iter().all(|row| row.removed == (row.id != me))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cluster_recovers_from_one_node_and_others_rejoin() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    for number in 0..20 {
        write(&nodes[0], put(number, &format!("v{number}"), 100)).await;
    }
    wait_for_same_state(&nodes).await;
    let before = revision(&nodes[1]);
    let stores: Vec<StoreId> = nodes.iter().map(TestNode::store).collect();
    for node in &mut nodes {
        node.stop().await;
    }
    // Recover twice, as an operator would after an interruption.
    let first = offline(|| bootstrap::recover(&nodes[1].config, &mut |_, _| Ok(()))).await;
    let again = offline(|| bootstrap::recover(&nodes[1].config, &mut |_, _| Ok(()))).await;
    assert!(again.incarnation > first.incarnation && first.incarnation.0 > 1_000_000);
    assert_eq!((first.node, first.first_corrupt, first.others.len()), (NodeId(2), None, 2));
    assert!(first.revision.0 >= before, "recovered only revision {} of {before}", first.revision);

    nodes[1].start().await;
    wait_until_sole_member(&nodes[1]).await;
    write(&nodes[1], put(30, "after", 100)).await;
    let view = nodes[1].handle().local_view().unwrap();
    assert_eq!(view.meta().unwrap().unwrap().incarnation, again.incarnation.0);
    let own = nodes[1].handle().identity().member;
    let is_expected = |row: &state::rows::Member| row.id == own || row.state == MemberState::Joining;
    assert!(view.members().unwrap().iter().all(is_expected), "the other members should be waiting to rejoin");
    drop(view);

    // A node of the old incarnation receives no new entries.
    nodes[0].start().await;
    write(&nodes[1], put(31, "after", 100)).await;
    assert!(revision(&nodes[0]) <= again.revision.0);
    nodes[0].stop().await;

    let peer = nodes[1].address;
    for at in [0, 2] {
        let archive = offline(|| bootstrap::reset(&nodes[at].config)).await.folder;
        assert!(archive.join("identity").exists() && !nodes[at].config.data.join("identity").exists());
        nodes[at].rejoin(peer).await;
        assert_eq!(nodes[at].store(), stores[at], "the node should keep its blob store");
    }
    until("there are three voters again", async || nodes[1].handle().voters().len() == 3).await;
    write(&nodes[2], put(32, "together", 100)).await;
    wait_for_same_state(&nodes).await;
    for node in &mut nodes {
        node.stop().await;
    }
}

pub(super) async fn back_up(node: &TestNode, path: &Path) -> u64 {
    let mut backup = node.handle().back_up().await.unwrap();
    let mut file = std::fs::File::create(path).unwrap();
    while let Some(chunk) = backup.next_chunk().await.unwrap() {
        file.write_all(&chunk).unwrap();
    }
    assert_eq!(file.metadata().unwrap().len(), backup.bytes());
    backup.revision().0
}

pub(super) fn restore(node: &TestNode, backup: &Path, region: &str) -> Result<RecoveryReport, bootstrap::Error> {
    let store = node.store();
    let region = RegionName::parse(region).unwrap();
    bootstrap::restore(
        &node.config,
        backup,
        (&region, None),
        &|_, _| Ok(()),
        Box::new(move |_, _| Ok(store.into())),
        |_| Ok(Vec::new()),
        &mut |_, _| Ok(()),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_restored_from_backup() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = cluster(root.path(), 3).await;
    write(&nodes[0], put(1, "kept", 100)).await;
    // A backup has only what its node has applied.
    assert!(read_tag(&nodes[0], "kept").await.is_some());
    let backup = root.path().join("backup");
    let backed_up = back_up(&nodes[0], &backup).await;
    write(&nodes[0], put(2, "later", 100)).await;
    let refused = restore(&nodes[0], &backup, "r1");
    assert!(matches!(refused, Err(bootstrap::Error::AlreadyMember { .. })), "{refused:?}");
    for node in &mut nodes {
        node.stop().await;
        std::fs::remove_dir_all(&node.config.data).unwrap();
    }

    let corrupt = root.path().join("damaged");
    let mut bytes = std::fs::read(&backup).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&corrupt, bytes).unwrap();
    let error = restore(&nodes[2], &corrupt, "r3").unwrap_err();
    assert!(matches!(&error, bootstrap::Error::Refused { detail } if detail.contains("corrupt")), "{error:?}");
    let error = restore(&nodes[2], &backup, "r9").unwrap_err();
    assert!(matches!(&error, bootstrap::Error::Refused { detail } if detail.contains("r1, r2, r3")), "{error:?}");
    let error = restore(&nodes[2], &backup, "r1").unwrap_err();
    assert!(matches!(&error, bootstrap::Error::Identity { detail } if detail.contains("r3")), "{error:?}");

    let restored = restore(&nodes[2], &backup, "r3").unwrap();
    assert_eq!((restored.revision.0, restored.node), (backed_up, NodeId(3)));
    nodes[2].start().await;
    wait_until_sole_member(&nodes[2]).await;
    write(&nodes[2], put(3, "after", 100)).await;
    let peer = nodes[2].address;
    nodes[0].rejoin(peer).await;
    let tag = |tag: &str| {
        let (repository, tag) = (RepositoryName::parse("team/api").unwrap(), Tag::parse(tag).unwrap());
        nodes[0].handle().local_view().unwrap().tag(&repository, &tag).unwrap()
    };
    until("the rejoined region catches up", async || tag("after").is_some()).await;
    assert!(tag("kept").is_some() && tag("later").is_none());
    // The restored node still accepts writes after the rejoin.
    let member = nodes[2].handle().identity().member;
    write(&nodes[2], Command::SetCordoned { member, cordoned: false }).await;
    for node in &mut nodes {
        node.stop().await;
    }
}

//! Tests of mixed-release clusters and of repeated joins.

use domain::NodeId;
use runtime::Tasks;
use state::command::TeamChange;
use state::outcome::Refusal;
use state::{Command, FORMAT_LEVEL};

use super::{put, wait_for_same_state, write};
use crate::tests::support::{TestNode, cluster, cluster_with, new_node, origin, until};
use crate::{Config, Handle, ProposeError, bootstrap};

/// A command that needs the newest level.
fn newest_level_command() -> Command {
    let name = domain::RepositoryName::parse("team").unwrap();
    Command::Team(TeamChange::CreateNamespace { name, keeps_trash: false })
}

fn active_level(node: &TestNode) -> u32 {
    node.handle().local_view().unwrap().meta().unwrap().unwrap().format_level
}

/// During a rolling upgrade, new commands are refused until every node supports them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn format_level_rises_after_last_node_upgrades() {
    let root = tempfile::tempdir().unwrap();
    // Not every level adds a command.
    let needed = newest_level_command().level();
    let older = |config: &mut Config| {
        if config.data.ends_with("r1") {
            config.format_level_max = needed - 1;
        }
    };
    let mut nodes = cluster_with(root.path(), 3, older).await;
    for (number, node) in nodes.iter().enumerate() {
        write(node, put(number as u64, "latest", 100)).await;
        let refused = node.handle().propose(origin(), newest_level_command()).await;
        let level = Refusal::LevelNotActive { needed, active: needed - 1 };
        assert!(matches!(&refused, Err(ProposeError::Refused(reason)) if *reason == level), "{refused:?}");
    }
    wait_for_same_state(&nodes).await;

    nodes[0].stop().await;
    nodes[0].config.format_level_max = FORMAT_LEVEL;
    nodes[0].start().await;
    let raised = || nodes.iter().all(|node| active_level(node) == FORMAT_LEVEL);
    until("all nodes use the new level", async || raised()).await;
    write(&nodes[1], newest_level_command()).await;
    wait_for_same_state(&nodes).await;

    // A downgrade is refused.
    nodes[2].stop().await;
    let older = Config { format_level_max: FORMAT_LEVEL - 1, ..nodes[2].config.clone() };
    let refused = Handle::open(older, Some(nodes[2].store().into()), Tasks::new()).await.map(drop);
    assert!(
        matches!(&refused, Err(bootstrap::Error::Identity { detail }) if detail.contains("newer release")),
        "{refused:?}"
    );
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

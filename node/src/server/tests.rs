//! Tests of bootstrapping a node.

use std::path::Path;
use std::time::Duration;

use domain::{AvailabilityZone, MemberName, RegionName};
use futures_util::FutureExt as _;

use super::*;

pub(crate) fn new_server(directory: &Path) -> (Arc<Server>, NewNode) {
    let text = format!(
        "[http]\nlisten = \"127.0.0.1:0\"\n[peer]\nlisten = \"127.0.0.1:1\"\n[storage]\ndata = \"{}\"",
        directory.join("data").display()
    );
    let config = Config::parse("node.toml", &text, &[], false, false).expect("valid config").config;
    let (source, tasks) = (Source::default(), Tasks::new());
    let runtime = tokio::runtime::Handle::current();
    let server =
        Server::new(config, source, None, (tasks.clone(), Tasks::new()), runtime, Logs::default(), SealKeys::default());
    let node = NewNode {
        region: RegionName::parse("paris").expect("valid"),
        member: MemberName::parse("paris").expect("valid"),
        zone: None,
        storage: StorageKind::Disk,
        location: Default::default(),
        public_url: "http://127.0.0.1".to_owned(),
        peer_address: "127.0.0.1:1".to_owned(),
        certificate: Vec::new(),
    };
    (server, node)
}

#[tokio::test]
async fn init_before_open_succeeds() {
    let directory = tempfile::tempdir().expect("create temp dir");
    let (server, node) = new_server(directory.path());
    server.init(node, Durability::Majority, false).await.expect("init cluster");
    server.open().await.expect("open is a no-op after init");
    assert!(server.phase.get().services().is_some());
    server.close(Duration::from_secs(10)).await;
}

/// The listeners answer before `open` runs. A client that saw `unjoined` would try to initialize a restarted member.
#[tokio::test]
async fn node_is_unjoined_only_after_looking_for_its_identity() {
    let directory = tempfile::tempdir().expect("create temp dir");
    let (server, _) = new_server(directory.path());
    let fail_bootstrap = || server.bootstrap(|_| async { Err(storage_error("the disk is full")) });
    assert!(matches!(server.phase.get(), Phase::Starting));
    fail_bootstrap().await.expect_err("a storage error");
    assert!(matches!(server.phase.get(), Phase::Starting));

    server.open().await.expect("open an empty directory");
    assert!(matches!(server.phase.get(), Phase::Unjoined));
    fail_bootstrap().await.expect_err("a storage error");
    assert!(matches!(server.phase.get(), Phase::Unjoined));
}

/// Otherwise the node would be a member without running services until its next restart.
#[tokio::test]
async fn bootstrap_completes_after_caller_is_cancelled() {
    let directory = tempfile::tempdir().expect("create temp dir");
    let (server, node) = new_server(directory.path());
    let cancelled_init = server.init(node.clone(), Durability::Majority, false);
    assert!(cancelled_init.now_or_never().is_none(), "bootstrap takes more than one poll");
    let again = server.init(node, Durability::Majority, false).await;
    assert!(matches!(again, Err(bootstrap::Error::AlreadyMember { .. })), "{again:?}");
    assert!(server.phase.get().services().is_some());
    server.close(Duration::from_secs(10)).await;
}

#[tokio::test]
async fn metrics_name_the_member_and_its_zone() {
    let directory = tempfile::tempdir().expect("create temp dir");
    let (server, node) = new_server(directory.path());
    let member = MemberName::parse("paris-1").expect("valid");
    let zone = AvailabilityZone::parse("a").ok();
    server.init(NewNode { member, zone, ..node }, Durability::Majority, false).await.expect("init cluster");
    let metrics = server.metrics.render().expect("render metrics");
    for line in [r#"longshore_member_info{region="paris",member="paris-1",zone="a"} 1"#, "longshore_voter 1"] {
        assert!(metrics.lines().any(|found| found == line), "{line} is missing from {metrics}");
    }
    server.close(Duration::from_secs(10)).await;
}

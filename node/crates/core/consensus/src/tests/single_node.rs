//! Test fixtures that run a complete single-node cluster.

use std::time::Duration;

use domain::{Coordinates, Durability, RegionName, StorageKind, StoreId};
use runtime::Tasks;
use state::command::NewNode;

use crate::bootstrap::FormatStore;
use crate::tests::support::{TIMEOUT, change_timing};
use crate::{Config, Handle, Profile};

/// The only member of `paris`.
pub(crate) fn first_node(config: &Config) -> NewNode {
    let region = RegionName::parse("paris").expect("valid");
    NewNode {
        member: region.default_member(),
        region,
        zone: None,
        storage: StorageKind::Disk,
        location: Coordinates::default(),
        public_url: String::new(),
        peer_address: config.peer_address.clone(),
        certificate: Vec::new(),
    }
}

/// Starts a single-node cluster in `dir`. `configure` can override the default settings.
///
/// The node waits long for its disk and its own election, so that a busy machine fails no write.
pub(crate) async fn start_single_node(dir: &std::path::Path, configure: impl FnOnce(&mut Config)) -> (Handle, Tasks) {
    let mut config = Config {
        data: dir.join("data"),
        peer_address: "127.0.0.1:7001".to_owned(),
        log_cache_bytes: 4 << 20,
        state_cache_bytes: 4 << 20,
        log_entries_kept: 10_000,
        leader_placement_window: Duration::from_secs(60),
        snapshot_every: 10_000,
        log_bytes_max: 64 << 20,
        failover_wait_ms_max: Some(30_000),
        ..Config::for_tests(Profile::Lan)
    };
    configure(&mut config);
    let node = first_node(&config);
    let tasks = Tasks::new();
    let format: FormatStore = Box::new(|_, _| Ok(StoreId([1; 16]).into()));
    let handle = Handle::init(config, node, Durability::Local, format, tasks.clone()).await.expect("init succeeds");
    change_timing(&handle, |timing| timing.stall_timeout = TIMEOUT);
    handle.writes.wait_for_claim().await;
    (handle, tasks)
}

/// Initializes a single-node cluster, stops it and returns its configuration.
pub(crate) async fn stopped_single_node(dir: &std::path::Path) -> Config {
    let mut saved = None;
    let (handle, tasks) = start_single_node(dir, |config| saved = Some(config.clone())).await;
    handle.shutdown().await;
    tasks.cancel();
    assert!(tasks.drain(Duration::from_secs(60)).await, "all tasks should exit");
    saved.expect("configured")
}

//! Other users of the machine cannot read what a node stores.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the file exists").permissions().mode() & 0o777
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_files_are_private_and_existing_ones_are_restricted_at_start() {
    let mut cluster = Cluster::start(1, Options::default()).await;
    cluster
        .at(0)
        .push_image_with_retries("app", "v1", &Image::new(1, &[2_000_000]), WAIT_TIMEOUT)
        .await
        .expect("a push");
    cluster.stop(0).await;
    for file in cluster.regions[0].files("") {
        assert_eq!(mode(&file) & 0o077, 0, "{}", file.display());
    }
    let existing = ["state.redb", "raft.redb", "blobs/data"].map(|name| cluster.regions[0].data().join(name));
    for path in &existing {
        fs::set_permissions(path, Permissions::from_mode(0o755)).expect("the test owns the file");
    }
    cluster.restart(0);
    cluster.await_ready().await;
    assert_eq!(existing.map(|path| mode(&path)), [0o750; 3]);
    cluster.finish().await;
}

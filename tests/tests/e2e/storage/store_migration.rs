//! `store move` migrates a region's only replicas from disk to a bucket, to another bucket, and back to disk. An
//! interrupted migration loses nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use test_support::skip::{Requirement, skip};
use tests::bucket::MinioServer;
use tests::bucket::proxy::{Fault, HoldRule, Proxy, S3Operation};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::environment::node_command;
use tests::image::Image;
use tests::power::Disk;
use tests::scale;
use tokio::time::timeout;

use crate::storage::bucket::{LAYER_SIZES, config_path, run_store_command, store_command};

/// A single region, its images, and the source and target config files.
struct Migration {
    cluster: Cluster,
    images: Vec<Image>,
    from: PathBuf,
    to: PathBuf,
}

impl Migration {
    async fn push(&mut self, layers: &[u64]) {
        let number = self.images.len();
        let image = Image::new(scale::seed("moved") + number as u64, layers);
        let pushed =
            self.cluster.at(0).push_image_with_retries("team/app", &format!("v{number}"), &image, WAIT_TIMEOUT).await;
        pushed.expect("the push succeeds");
        self.images.push(image);
    }

    /// Saves the source and target configs. The node also uses `settings` from its next start.
    fn set_target(&self, settings: &[(&str, String)]) {
        fs::copy(config_path(&self.cluster), &self.from).expect("the config file is copied");
        self.cluster.configure(0, settings);
        fs::copy(config_path(&self.cluster), &self.to).expect("the config file is copied");
    }

    fn arguments(&self, finish: bool) -> Vec<&str> {
        ["--to", self.to.to_str().expect("the path is UTF-8")].into_iter().chain(finish.then_some("--finish")).collect()
    }

    async fn assert_move(&self, finish: bool, succeeds: bool, expected: &str) {
        let (done, output) = run_store_command("move", &self.from, &self.arguments(finish)).await;
        assert!(done == succeeds && output.contains(expected), "{output}");
    }

    /// Kills `store move` right after the object store has executed its PUT of `key`.
    async fn kill(&self, finish: bool, proxy: &Proxy, key: &str) {
        proxy.hold(HoldRule { operation: S3Operation::Put, key: key.to_owned(), should_execute: true });
        let mut command = store_command("move", &self.from, &self.arguments(finish));
        let mut running = command.stdout(Stdio::null()).spawn().expect("the process runs");
        timeout(WAIT_TIMEOUT, proxy.await_held()).await.expect("the migration reaches the blocked request");
        running.kill().await.expect("the migration is killed");
        proxy.heal();
    }

    async fn assert_start_fails(&self, config: &Path) {
        let mut node = tokio::process::Command::from(node_command());
        let result = timeout(WAIT_TIMEOUT, node.arg("--config").arg(config).kill_on_drop(true).output()).await;
        let output = result.expect("the node refuses to start").expect("the node binary runs");
        let message = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && message.contains("no readable STORE"), "{message}");
    }

    async fn restart_and_pull_all(&mut self) {
        self.cluster.restart(0);
        for (number, image) in self.images.iter().enumerate() {
            let pulled = self
                .cluster
                .at(0)
                .pull_image_with_retries("team/app", &format!("v{number}"), image, WAIT_TIMEOUT)
                .await;
            pulled.expect("pull after migration");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn store_migrates_between_disks_and_buckets() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["first", "second"]) else { return };
    let address = server.address();
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), address, 1).expect("a loopback port is free");
    let (from, to) = (directory.path().join("from.toml"), directory.path().join("to.toml"));
    let mut migration =
        Migration { cluster: Cluster::start(1, Options::default()).await, images: Vec::new(), from, to };
    migration.push(&LAYER_SIZES).await;

    // Migrate to a bucket while the node runs, with a crash and with bit flips in transit.
    migration.set_target(&server.settings_via(proxy.address(), "first", "some/where"));
    migration.kill(false, &proxy, "/large/").await;
    migration.assert_move(false, true, "--finish").await;
    assert!(server.uploads().is_empty(), "{:?}", server.uploads());
    migration.push(&LAYER_SIZES[..1]).await;
    proxy.set_faults(&[(Fault::CorruptUpload, 1000)]);
    migration.assert_move(false, false, "BadDigest").await;
    proxy.heal();
    migration.assert_move(true, false, "stop it first").await;
    migration.cluster.stop(0).await;
    migration.assert_move(true, true, "4 were already present").await;
    migration.restart_and_pull_all().await;
    migration.push(&LAYER_SIZES[..2]).await;

    // Migrate to another bucket with the same data directory. Both stores must never be usable at the same time.
    migration.set_target(&server.settings("second", ""));
    migration.cluster.stop(0).await;
    proxy.set_faults(&[(Fault::NoPuts, 1000)]);
    migration.assert_move(true, false, "AccessDenied").await;
    proxy.heal();
    migration.assert_start_fails(&migration.to).await;
    migration.kill(true, &proxy, "/STORE").await;
    migration.assert_start_fails(&migration.from).await;
    migration.assert_move(true, true, "is now the active blob store").await;
    migration.restart_and_pull_all().await;

    // Migrate to an empty disk, then cut its power immediately.
    let mounted = directory.path().join("disk");
    let disk = Disk::mount(&directory.path().join("disk.img"), &mounted, 512)
        .inspect_err(|reason| skip(Requirement::Mounts, reason));
    migration.set_target(&[("storage.blobs", quoted(mounted.join("blobs").display()))]);
    migration.cluster.stop(0).await;
    migration.assert_move(true, true, "9 blobs").await;
    if let Ok(disk) = &disk {
        disk.cut_power().and_then(|()| disk.unmount()).and_then(|()| disk.power_on()).expect("the power comes back");
    }
    migration.restart_and_pull_all().await;
    assert!(server.dangling_markers().is_empty(), "{:?}", server.dangling_markers());
    migration.cluster.finish().await;
}

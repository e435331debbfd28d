//! Scheduled backups: restore, retention, restarts, and destinations that fail or hang.

mod blobs;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use tests::bucket::MinioServer;
use tests::bucket::proxy::{Fault, HoldRule, Proxy, S3Operation};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::Content;
use tests::image::{INDEX, Image, Manifest};
use tests::metrics::metric;
use tests::{logs, wait};

use crate::manual::runbooks::Drill;

const LAST_SUCCESS: &str = "longshore_backup_last_success_timestamp_seconds";
const FAILURES: &str = "longshore_backup_failures_total";
const STATUS: &str = "cluster-cli status --check --endpoint unix:$PWD/paris/data/admin.sock";

type Settings = Vec<(&'static str, String)>;

/// Starts a cluster whose regions keep one backup each, in `backups` unless `settings` name a bucket.
async fn start(regions: usize, interval: &str, mut settings: Settings) -> Drill {
    let options = Options { allowed: vec![logs::ANY_CODE], meshed: regions > 1, ..Options::default() };
    let mut cluster = Cluster::uninitialized(regions, options).await;
    let key = cluster.directory().join("backup.key");
    fs::write(&key, "0123456789abcdef".repeat(4)).expect("a key file");
    if settings.is_empty() {
        settings.push(("backup.directory", quoted(cluster.directory().join("backups").display())));
    }
    settings.extend([("backup.interval", quoted(interval)), ("backup.keep", "1".to_owned())]);
    settings.push(("backup.key_file", quoted(key.display())));
    for index in 0..regions {
        cluster.configure(index, &settings);
        cluster.restart(index);
    }
    cluster.init(0).await;
    for index in 1..regions {
        cluster.join(index, 0, None).await;
    }
    cluster.await_ready().await;
    Drill { cluster, last_output: String::new() }
}

/// MinIO behind a proxy that injects faults.
struct Store {
    proxy: Proxy,
    server: MinioServer,
    _directory: tempfile::TempDir,
}

impl Store {
    fn start_or_skip() -> Option<Store> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let server = MinioServer::start_or_skip(directory.path(), &["backups"])?;
        let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), server.address(), 1).expect("a loopback port is free");
        Some(Store { proxy, server, _directory: directory })
    }

    fn settings(&self) -> Settings {
        let values = self.server.settings_via(self.proxy.address(), "backups", "metadata");
        let keys = ["backup.bucket", "backup.bucket_endpoint", "backup.bucket_credentials"];
        keys.into_iter().zip(values).map(|(key, (_, value))| (key, value)).collect()
    }
}

fn path(drill: &Drill, name: &str) -> PathBuf {
    drill.cluster.directory().join("backups").join(name)
}

async fn list(drill: &Drill, region: &str) -> Vec<String> {
    let names = drill.attempt("paris", "longshore-node backup list --config node.toml").await.expect("a listing");
    names.lines().filter(|name| name.contains(region)).map(str::to_owned).collect()
}

/// Waits until a metric of a region exceeds `threshold`, and returns it.
async fn await_above(drill: &Drill, index: usize, name: &str, threshold: u64) -> u64 {
    wait::until(name, WAIT_TIMEOUT, || async {
        let value = metric(&drill.cluster.regions[index], name).await?;
        if value > threshold { Ok(value) } else { Err(format!("{value} is not above {threshold}")) }
    })
    .await
}

/// Waits for a backup of paris that starts after this call. The first to finish may already be running.
async fn await_fresh_backup(drill: &Drill) {
    let mut time = 0;
    for _ in 0..3 {
        time = await_above(drill, 0, LAST_SUCCESS, time).await;
    }
}

/// Deletes the metadata of paris, restores its newest backup, and checks that the new incarnation keeps the older ones.
async fn restore(drill: &mut Drill) {
    drill.run("paris", "longshore-node reset --yes --config node.toml").await;
    let before = list(drill, "paris").await;
    drill.run("paris", "longshore-node backup fetch newest.backup --config node.toml").await;
    let restore = "longshore-node restore newest.backup --region paris --key-file backup.key --config node.toml";
    let printed = drill.run("paris", restore).await;
    drill.start(0).await;
    assert!(printed.contains("Operators stay logged in"), "the keys were not restored: {printed}");
    drill.cluster.await_ready().await;
    let first = await_above(drill, 0, LAST_SUCCESS, 0).await;
    await_above(drill, 0, LAST_SUCCESS, first).await;
    assert!(list(drill, "paris").await.starts_with(&before), "the restored cluster deleted {before:?}");
}

/// Adds 9 MB that do not compress to the metadata, which is more than one part of an upload.
async fn push_large_manifests(drill: &Drill) -> Vec<Manifest> {
    let mut manifests = Vec::new();
    for seed in 0..3 {
        let annotations = json!({"padding": BASE64_STANDARD.encode(Content::new(seed, 2_250_000).bytes())});
        let body = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [], "annotations": annotations});
        let manifest = Manifest::new(INDEX, body.to_string().into());
        drill.cluster.at(0).put_manifest("team/app", &format!("v{seed}"), &manifest).await.expect("the push succeeds");
        manifests.push(manifest);
    }
    manifests
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_restored_from_a_directory() {
    let mut drill = start(1, "1s", Vec::new()).await;
    let image = Image::new(1, &[40_000]);
    drill.cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    await_fresh_backup(&drill).await;
    drill.cluster.kill(0);
    restore(&mut drill).await;
    drill.cluster.at(0).pull_image("team/app", "v1", &image).await.expect("the image is restored");
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cluster_is_restored_from_a_bucket_after_an_interrupted_upload() {
    let Some(store) = Store::start_or_skip() else { return };
    let mut drill = start(1, "1s", store.settings()).await;
    store.proxy.hold(HoldRule { operation: S3Operation::CompleteMultipart, key: String::new(), should_execute: false });
    let manifests = push_large_manifests(&drill).await;
    tokio::time::timeout(WAIT_TIMEOUT, store.proxy.await_held()).await.expect("a multipart upload starts");
    let last_success = metric(&drill.cluster.regions[0], LAST_SUCCESS).await.expect("a metric");
    drill.cluster.kill(0);
    let leftovers = [store.server.uploads(), store.server.objects("/uploads/")].concat();
    assert_eq!(leftovers.len(), 2, "{leftovers:?}");
    store.proxy.heal();
    drill.cluster.restart(0);
    await_above(&drill, 0, LAST_SUCCESS, last_success).await;
    assert!(leftovers.iter().all(|path| !path.exists()), "{leftovers:?}");
    drill.cluster.stop(0).await;
    restore(&mut drill).await;
    for manifest in manifests {
        drill.cluster.at(0).manifest("team/app", &manifest.digest).await.expect("the manifest is restored");
    }
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn corrupted_upload_does_not_replace_the_last_good_backup() {
    let Some(store) = Store::start_or_skip() else { return };
    let drill = start(1, "1s", store.settings()).await;
    await_above(&drill, 0, LAST_SUCCESS, 0).await;
    let failures = metric(&drill.cluster.regions[0], FAILURES).await.expect("a metric");
    store.proxy.set_faults(&[(Fault::CorruptUpload, 1_000)]);
    await_above(&drill, 0, FAILURES, failures).await;
    assert_eq!(list(&drill, "paris").await.len(), 1);
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn backup_is_readable_only_by_its_owner() {
    let drill = start(1, "1h", Vec::new()).await;
    await_above(&drill, 0, LAST_SUCCESS, 0).await;
    let mode = |name: &str| fs::metadata(path(&drill, name)).expect("it exists").permissions().mode() & 0o777;
    assert_eq!((mode(""), mode(&list(&drill, "paris").await[0])), (0o700, 0o600));
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn last_success_survives_a_restart() {
    let mut drill = start(1, "1h", Vec::new()).await;
    let time = await_above(&drill, 0, LAST_SUCCESS, 0).await;
    let names = list(&drill, "paris").await;
    drill.cluster.kill(0);
    drill.cluster.restart(0);
    drill.cluster.await_ready().await;
    assert_eq!(await_above(&drill, 0, LAST_SUCCESS, 0).await, time);
    assert_eq!(list(&drill, "paris").await, names);
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn only_own_backups_and_leftovers_are_deleted() {
    let mut drill = start(1, "1h", Vec::new()).await;
    await_above(&drill, 0, LAST_SUCCESS, 0).await;
    drill.cluster.kill(0);
    let first = list(&drill, "paris").await.remove(0);
    let leftover = first.replace("000001.backup", "000002.backup.part");
    let foreign = [format!("{first}.copy"), first.replace("paris", "tokyo"), leftover.replace("paris", "tokyo")];
    for name in foreign.iter().chain([&leftover]) {
        fs::write(path(&drill, name), "text").expect("the directory is writable");
    }
    drill.cluster.restart(0);
    wait::until("the first backup to expire", WAIT_TIMEOUT, || async {
        if path(&drill, &first).exists() { Err("it exists".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(list(&drill, "paris").await.iter().filter(|name| !foreign.contains(name)).count(), 1);
    assert!(!path(&drill, &leftover).exists());
    assert!(foreign.iter().all(|name| path(&drill, name).exists()));
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partitioned_region_keeps_its_backup_while_others_continue() {
    let drill = start(3, "1s", Vec::new()).await;
    await_above(&drill, 2, LAST_SUCCESS, 0).await;
    let failures = metric(&drill.cluster.regions[2], FAILURES).await.expect("a metric");
    drill.cluster.partition(2);
    await_above(&drill, 2, FAILURES, failures).await;
    let kept = list(&drill, "tokyo").await;
    assert_eq!(kept.len(), 1);
    await_fresh_backup(&drill).await;
    assert_eq!(list(&drill, "tokyo").await, kept);
    drill.cluster.heal(2);
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn status_reports_a_broken_destination_until_a_retry_succeeds() {
    let mut drill = start(1, "1h", Vec::new()).await;
    await_above(&drill, 0, LAST_SUCCESS, 0).await;
    drill.cluster.kill(0);
    let directory = drill.cluster.directory().join("backups");
    fs::remove_dir_all(&directory).and_then(|()| fs::write(&directory, "")).expect("a file replaces the directory");
    drill.cluster.restart(0);
    await_above(&drill, 0, FAILURES, 0).await;
    let printed = drill.attempt("paris", STATUS).await.expect_err("the cluster is degraded");
    assert!(printed.contains("scheduled backup failed: cannot list"), "{printed}");
    fs::remove_file(&directory).expect("removed");
    wait::until("the problem to disappear", WAIT_TIMEOUT, || drill.attempt("paris", STATUS)).await;
    assert_eq!(list(&drill, "paris").await.len(), 1);
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn hanging_destination_blocks_neither_pushes_nor_shutdown() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
    let credentials = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&credentials, "aws_access_key_id = test\naws_secret_access_key = test").expect("written");
    let settings = vec![
        ("backup.bucket", quoted("s3://backups")),
        ("backup.bucket_endpoint", quoted(format!("http://{}", silent.local_addr().expect("an address")))),
        ("backup.bucket_credentials", quoted(credentials.path().display())),
        ("backup.timeout", quoted("1s")),
    ];
    let drill = start(1, "1h", settings).await;
    let logged = logs::await_code(&drill.cluster.regions[0].log(), "backup_failed").await;
    assert!(logged[0].to_string().contains("timed out after 1s"), "{logged:?}");
    drill.cluster.at(0).push_image("team/app", "v1", &Image::new(1, &[1_000])).await.expect("the push succeeds");
    drill.cluster.finish().await;
}

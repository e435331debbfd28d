//! The blobs in scheduled backups: what is stored, repaired and pruned, and what people are told about it.

use std::fs;
use std::path::PathBuf;

use tests::bucket::proxy::{HoldRule, S3Operation};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::image::Image;
use tests::metrics::metric;
use tests::{logs, wait};

use super::{LAST_SUCCESS, STATUS, Store, await_above, await_fresh_backup, list, path, start};
use crate::manual::runbooks::Drill;

const MANUAL: &str = include_str!("../../../../../docs/operating/backups.md");
const CHECK: &str = "longshore-node backup check --deep --config node.toml";
const SENT: &str = "longshore_backup_sent_bytes_total";
const SOCKET: &str = "--endpoint unix:$PWD/paris/data/admin.sock";

/// The file of an image's first layer, relative to the destination.
fn layer_file(image: &Image) -> PathBuf {
    let hex = image.blobs[1].digest().replace("sha256:", "");
    ["blobs", "sha256", &hex[..2], &hex].iter().collect()
}

async fn cli(drill: &mut Drill, line: &str) -> String {
    drill.run("paris", &format!("cluster-cli {line} {SOCKET}")).await
}

async fn await_output(drill: &Drill, line: &str, part: &str) {
    wait::until(part, WAIT_TIMEOUT, || async {
        let printed = drill.attempt("paris", &format!("cluster-cli {line} {SOCKET}")).await.unwrap_or_else(|all| all);
        if printed.contains(part) { Ok(()) } else { Err(printed) }
    })
    .await;
}

/// Starts paris again with these settings.
async fn restart(drill: &mut Drill, settings: &[(&str, String)]) {
    drill.cluster.stop(0).await;
    drill.cluster.configure(0, settings);
    drill.start(0).await;
    drill.cluster.await_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn layers_are_stored_repaired_and_pruned() {
    let mut drill = start(1, "1s", Vec::new()).await;
    let [live, blocked, trashed] = [1, 2, 3].map(|seed| Image::new(seed, &[1_500_000]));
    for (tag, image) in [("live", &live), ("blocked", &blocked), ("trashed", &trashed)] {
        drill.cluster.at(0).push_image("team/app", tag, image).await.expect("the push succeeds");
    }
    cli(&mut drill, "block create team/app:blocked --reason test --yes").await;
    cli(&mut drill, "image delete team/app:trashed --yes").await;
    await_fresh_backup(&drill).await;
    let files = [&live, &blocked, &trashed].map(|image| path(&drill, "").join(layer_file(image)));
    assert!(files.iter().all(|file| file.exists()), "{files:?}");
    await_output(&drill, "status", "backups: paris every 1.0 s, last complete").await;
    await_output(&drill, "doctor", "the newest complete backup is").await;

    drill.cluster.stop(0).await;
    let printed = drill.follow_section(MANUAL, "Check a backup").await;
    assert!(printed.contains("blobs: 6 of 6 intact") && printed.contains("keys: they decrypt"), "{printed}");
    fs::write(&files[0], vec![0; 1_500_000]).expect("the file is writable");
    let printed = drill.attempt("paris", CHECK).await.expect_err("a layer is corrupt");
    assert!(printed.contains(&format!("damaged {}", live.blobs[1].digest())), "{printed}");
    drill.start(0).await;
    await_above(&drill, 0, "longshore_backup_repaired_blobs_total", 0).await;

    let purged = cli(&mut drill, "trash purge team/app:trashed --yes").await;
    assert!(purged.contains("Backups hold the layers until about"), "{purged}");
    wait::until("the purged layer to be pruned", WAIT_TIMEOUT, || async {
        if files[2].exists() { Err("it exists".to_owned()) } else { Ok(()) }
    })
    .await;
    drill.cluster.stop(0).await;
    let of_other_cluster = format!("longshore-oslo-20990101T000000Z-{}-1-000001.backup", "ab".repeat(16));
    fs::write(path(&drill, &of_other_cluster), "").expect("the directory is writable");
    let printed = drill.run("paris", CHECK).await;
    assert!(printed.contains("blobs: 4 of 4 intact"), "{printed}");
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cluster_with_images_warns_until_its_first_copy_is_complete() {
    let options = Options { allowed: vec![logs::ANY_CODE], ..Options::default() };
    let mut drill = Drill { cluster: Cluster::start(1, options).await, last_output: String::new() };
    assert!(!cli(&mut drill, "status --json").await.contains("no_backup"));
    let image = Image::new(1, &[1_000]);
    drill.cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    await_output(&drill, "status --json", "no_backup").await;
    await_output(&drill, "doctor", "the cluster has images, but no backup").await;

    let directory = ("backup.directory", quoted(path(&drill, "").display()));
    restart(&mut drill, &[directory.clone(), ("backup.blobs", "false".to_owned())]).await;
    await_output(&drill, "status", "metadata only").await;
    assert!(!path(&drill, "").join(layer_file(&image)).exists());

    let obstacle = path(&drill, "blobs/sha256");
    fs::write(&obstacle, "").expect("a file takes the place of the directory");
    restart(&mut drill, &[directory]).await;
    await_output(&drill, "status --json", "backup_incomplete").await;
    wait::until("the check to pass", WAIT_TIMEOUT, || drill.attempt("paris", STATUS)).await;
    fs::remove_file(obstacle).expect("removed");
    await_above(&drill, 0, LAST_SUCCESS, 0).await;
    assert_eq!(list(&drill, "paris").await.len(), 2, "retries continue the same backup");
    assert!(path(&drill, "").join(layer_file(&image)).exists());
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_backs_up_remote_layers_unless_strict_residency_bars_them() {
    let options = Options { allowed: vec![logs::ANY_CODE], ..Options::default() };
    let mut drill = Drill { cluster: Cluster::start(2, options).await, last_output: String::new() };
    cli(&mut drill, "policy set us --placement virginia --residency strict --durability local --yes").await;
    cli(&mut drill, "policy set far --placement virginia --durability local --yes").await;
    let [strict, far] = [1, 2].map(|seed| Image::new(seed, &[9_000_000]));
    for (repository, image) in [("us/app", &strict), ("far/app", &far)] {
        drill.cluster.at(1).push_image_with_retries(repository, "v1", image, WAIT_TIMEOUT).await.expect("a push");
    }
    let [outside, inside] = ["backups", "inside"].map(|name| drill.cluster.directory().join(name));
    restart(&mut drill, &[("backup.directory", quoted(outside.display()))]).await;
    await_above(&drill, 0, LAST_SUCCESS, 0).await;
    assert_eq!([&strict, &far].map(|image| outside.join(layer_file(image)).exists()), [false, true]);
    await_output(&drill, "status", "no backup holds the layers of us").await;
    assert!(drill.run("paris", CHECK).await.contains("left out for strict residency: us"));

    drill.cluster.stop(1).await;
    drill.cluster.configure(1, &[("backup.directory", quoted(inside.display()))]);
    drill.start(1).await;
    await_above(&drill, 1, LAST_SUCCESS, 0).await;
    assert!(inside.join(layer_file(&strict)).exists());
    drill.cluster.await_ready().await;
    assert!(!cli(&mut drill, "status").await.contains("no backup holds"));
    drill.cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn copy_into_a_bucket_resumes_after_a_crash() {
    let Some(store) = Store::start_or_skip() else { return };
    let options = Options { allowed: vec![logs::ANY_CODE], ..Options::default() };
    let mut drill = Drill { cluster: Cluster::start(1, options).await, last_output: String::new() };
    let image = Image::new(1, &[20_000_000, 2_000_000]);
    drill.cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    store.proxy.hold(HoldRule {
        operation: S3Operation::CompleteMultipart,
        key: "blobs/".into(),
        should_execute: false,
    });
    restart(&mut drill, &store.settings()).await;
    tokio::time::timeout(WAIT_TIMEOUT, store.proxy.await_held()).await.expect("the large layer is sent");
    await_above(&drill, 0, SENT, 2_000_000).await;
    await_output(&drill, "status", "none complete yet, 1 blob (20.0 MB) to copy").await;
    drill.cluster.kill(0);
    store.proxy.heal();
    assert!(drill.attempt("paris", CHECK).await.expect_err("a layer is missing").contains("is not complete"));
    drill.start(0).await;
    await_above(&drill, 0, LAST_SUCCESS, 0).await;
    assert_eq!(metric(&drill.cluster.regions[0], SENT).await, Ok(20_000_000));
    assert_eq!(list(&drill, "paris").await.len(), 1);
    assert_eq!([store.server.uploads(), store.server.objects("/uploads/")].concat(), [] as [PathBuf; 0]);
    assert!(drill.run("paris", CHECK).await.contains("blobs: 3 of 3 intact"));
    drill.cluster.finish().await;
}

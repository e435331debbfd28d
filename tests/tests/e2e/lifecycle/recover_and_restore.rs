//! `recover` after the permanent loss of a majority, and `restore` after the loss of all metadata. The cluster resumes
//! with the surviving data and reports what is missing.

use std::fs;
use std::process::{Output, Stdio};

use serde_json::{Value, json};
use tests::binaries;
use tests::bucket::MinioServer;
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::environment::node_command;
use tests::image::Image;
use tests::layout::PARIS;
use tests::metrics::metric;
use tests::registry::RegistryError;
use tests::{scale, wait};

fn successful_stdout(output: &Output) -> String {
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    stdout.into_owned()
}

/// Runs a `longshore-node` subcommand with a region's config.
fn run_offline(region: &Region, arguments: &[&str]) -> Output {
    let config = region.data().with_file_name("node.toml");
    node_command().args(arguments).arg("--config").arg(config).stdin(Stdio::null()).output().expect("the node runs")
}

fn cli(region: &Region, arguments: &[&str]) -> Output {
    binaries::cli()
        .args(arguments)
        .args(["--endpoint", &region.endpoint()])
        .stdin(Stdio::null())
        .output()
        .expect("cluster-cli runs")
}

/// Waits until `verify --deep` finds nothing missing under `prefix`.
async fn await_verified(region: &Region, prefix: &str) {
    wait::until("verify to succeed", WAIT_TIMEOUT, || async {
        let result = cli(region, &["verify", "--deep", "--prefix", prefix]);
        if result.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&result.stdout).into_owned()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn survivor_recovers_after_loss_of_majority() {
    let seed = scale::seed("recover");
    let mut cluster = Cluster::start(3, Options::default()).await;
    let image = Image::new(seed, &[700_000, 30_000]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    // Place this image only in a region that will be destroyed.
    successful_stdout(&cli(&cluster.regions[0], &["policy", "set", "lost", "--placement", cluster.regions[2].name]));
    let lost = Image::new(seed + 2, &[60_000]);
    cluster.at(2).push_image("lost/app", "v1", &lost).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let refused = cli(&cluster.regions[1], &["recover"]);
    assert_eq!(refused.status.code(), Some(4), "recover must refuse while there is a quorum: {refused:?}");
    cluster.destroy(0);
    cluster.destroy(2);
    wait::until("the survivor to detect the loss of quorum", WAIT_TIMEOUT, || async {
        let output = cli(&cluster.regions[1], &["recover"]);
        if output.status.success() { Ok(successful_stdout(&output)) } else { Err(format!("{output:?}")) }
    })
    .await;
    cluster.kill(1);
    assert_eq!(run_offline(&cluster.regions[1], &["recover"]).status.code(), Some(2), "recover requires --yes");
    let printed = successful_stdout(&run_offline(&cluster.regions[1], &["recover", "--yes"]));
    assert!(printed.contains("kept: everything up to revision"), "{printed}");
    cluster.restart(1);
    cluster.await_pushable(&cluster.regions[1]).await;
    cluster.at(1).pull_image("team/app", "v1", &image).await.expect("the replicated image survives");
    let missing = cli(&cluster.regions[1], &["verify"]);
    let report = String::from_utf8_lossy(&missing.stdout);
    assert_eq!(missing.status.code(), Some(1), "{missing:?}");
    assert!(lost.blobs.iter().all(|blob| report.contains(&blob.digest())), "{report}");
    assert!(image.blobs.iter().all(|blob| !report.contains(&blob.digest())), "{report}");
    let after = Image::new(seed + 1, &[50_000]);
    cluster.at(1).push_image("team/app", "v2", &after).await.expect("the single region accepts pushes");
    cluster.regions[0].start();
    cluster.join(0, 1, None).await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.at(0).pull_image("team/app", "v2", &after).await.expect("the rejoined region serves the image");
    await_verified(&cluster.regions[0], "team").await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn last_member_of_a_region_recovers_and_its_siblings_rejoin() {
    let mut cluster = Cluster::start(3, Options { layout: PARIS.to_vec(), ..Options::default() }).await;
    let [before, after] = [1, 2].map(|seed| Image::new(seed, &[30_000]));
    cluster.at(0).push_image_with_retries("team/app", "v1", &before, WAIT_TIMEOUT).await.expect("a push");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.destroy(0);
    cluster.destroy(2);
    let plan = wait::until("the survivor to detect the loss of quorum", WAIT_TIMEOUT, || async {
        let output = cli(&cluster.regions[1], &["recover"]);
        if output.status.success() { Ok(successful_stdout(&output)) } else { Err(format!("{output:?}")) }
    })
    .await;
    assert!(plan.contains("paris-2 has the most recent log"), "{plan}");
    cluster.kill(1);
    let printed = successful_stdout(&run_offline(&cluster.regions[1], &["recover", "--yes"]));
    for lost in ["paris-1", "paris-3"] {
        assert!(printed.contains(&format!("--region paris --member {lost}")), "{printed}");
    }
    cluster.restart(1);
    cluster.at(1).push_image_with_retries("team/app", "v2", &after, WAIT_TIMEOUT).await.expect("one member suffices");
    let status = successful_stdout(&cli(&cluster.regions[1], &["status", "--json"]));
    let status: Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["regions"][0]["members_without_node"], json!(["paris-1", "paris-3"]), "{status}");

    for index in [0, 2] {
        cluster.restart(index);
        cluster.join(index, 1, None).await;
    }
    cluster.await_ready().await;
    for (index, tag, image) in [(0, "v1", &before), (2, "v2", &after)] {
        cluster.at(index).pull_image_with_retries("team/app", tag, image, WAIT_TIMEOUT).await.expect(tag);
    }
    assert_eq!(cluster.cluster_status().await.expect("a status").voters.len(), 3);
    await_verified(&cluster.regions[0], "team").await;
    cluster.finish().await;
}

/// Deletes everything in the data directory except the blobs.
fn delete_metadata(region: &Region) {
    for entry in fs::read_dir(region.data()).expect("a directory") {
        let path = entry.expect("an entry").path();
        match path.file_name().and_then(|name| name.to_str()) {
            Some("blobs") => {}
            _ if path.is_dir() => fs::remove_dir_all(path).expect("removed"),
            _ => fs::remove_file(path).expect("removed"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_reuses_blobs_on_disk() {
    let cluster = Cluster::start(3, Options::default()).await;
    check_restore(cluster, scale::seed("restore"), delete_metadata).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_on_one_member_keeps_its_siblings() {
    let cluster = Cluster::start(3, Options { layout: PARIS.to_vec(), ..Options::default() }).await;
    check_restore(cluster, scale::seed("restore of members"), delete_metadata).await;
}

/// Only a metadata backup and the buckets survive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_reuses_blobs_in_buckets() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let names = ["first", "second", "third"];
    let Some(server) = MinioServer::start_or_skip(directory.path(), &names) else { return };
    let mut cluster = Cluster::uninitialized(3, Options::default()).await;
    for (index, name) in names.into_iter().enumerate() {
        cluster.configure(index, &server.settings(name, "blobs"));
        cluster.restart(index);
    }
    cluster.init(0).await;
    cluster.join(1, 0, None).await;
    cluster.join(2, 0, None).await;
    cluster.await_ready().await;
    let wipe = |region: &Region| fs::remove_dir_all(region.data()).expect("removed");
    check_restore(cluster, scale::seed("restore from buckets"), wipe).await;
}

/// Takes a backup, applies `destroy` to every node, restores, and checks that the existing blobs are reused.
async fn check_restore(mut cluster: Cluster, seed: u64, destroy: impl Fn(&Region)) {
    let image = Image::new(seed, &[900_000, 40_000]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let backup = cluster.directory().join("backup");
    let backup = backup.to_str().expect("text");
    successful_stdout(&cli(&cluster.regions[0], &["backup", backup]));
    let later = Image::new(seed + 1, &[20_000]);
    cluster.at(1).push_image("team/app", "later", &later).await.expect("the push succeeds");
    for index in 0..3 {
        cluster.kill(index);
        destroy(&cluster.regions[index]);
    }
    let member = cluster.regions[2].member;
    let mut restore = vec!["restore", backup, "--region", member.region];
    if member.name != member.region {
        restore.extend(["--member", member.name]);
    }
    let printed = successful_stdout(&run_offline(&cluster.regions[2], &restore));
    assert!(printed.contains("restored with"), "{printed}");
    cluster.restart(2);
    cluster.await_pushable(&cluster.regions[2]).await;
    for index in [0, 1] {
        cluster.restart(index);
        cluster.join(index, 2, None).await;
    }
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    for index in 0..3 {
        cluster.at(index).pull_image("team/app", "v1", &image).await.expect("the backed-up image is restored");
        let lost = cluster.at(index).manifest("team/app", "later").await;
        let is_unknown = matches!(&lost, Err(RegistryError::Unexpected(text)) if text.contains("404"));
        assert!(is_unknown, "a tag pushed after the backup must be absent: {lost:?}");
        let fetched = metric(&cluster.regions[index], "longshore_fetched_bytes_total").await.expect("a metric");
        assert_eq!(fetched, 0, "{}: existing blobs were fetched again", cluster.regions[index].name);
    }
    await_verified(&cluster.regions[0], "").await;
    cluster.finish().await;
}

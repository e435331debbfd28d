//! Operator commands that would delete the only intact copy of an image keep it instead.

use std::fs;

use tests::bucket::MinioServer;
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::environment::node_command;
use tests::image::Image;
use tests::metrics::metric;
use tests::operator::Operator;
use tests::{scale, wait};

pub(crate) fn run_offline(region: &Region, arguments: &[&str]) {
    let config = region.data().with_file_name("node.toml");
    let output = node_command().args(arguments).arg("--config").arg(config).output().expect("the node runs");
    assert!(output.status.success(), "{output:?}");
}

/// Kills a node and deletes its metadata. Its blob store stays.
fn lose_metadata(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    for entry in fs::read_dir(cluster.regions[index].data()).expect("a directory") {
        let path = entry.expect("an entry").path();
        if !path.ends_with("blobs") {
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).expect("removed");
        }
    }
}

/// Restores the first region, and rejoins the others.
async fn restore(cluster: &mut Cluster, backup: &str) {
    let count = cluster.regions.len();
    (0..count).for_each(|index| lose_metadata(cluster, index));
    run_offline(&cluster.regions[0], &["restore", backup, "--region", "paris"]);
    cluster.restart(0);
    cluster.await_pushable(&cluster.regions[0]).await;
    for index in 1..count {
        cluster.restart(index);
        cluster.join(index, 0, None).await;
    }
    cluster.await_ready().await;
}

pub(crate) async fn back_up(cluster: &Cluster, name: &str) -> String {
    let path = cluster.directory().join(name).display().to_string();
    Operator(cluster.regions[0].endpoint()).run(&format!("backup {path}")).await;
    path
}

pub(crate) async fn await_output(operator: &Operator, command: &str, expected: &str) {
    wait::until(expected, WAIT_TIMEOUT, || async {
        let output = operator.try_run(command).await?;
        if output.contains(expected) { Ok(()) } else { Err(output) }
    })
    .await;
}

pub(crate) async fn await_file_count(region: &Region, count: usize) {
    wait::until("the number of blob files", WAIT_TIMEOUT, || async {
        let files = region.files("blobs/data/");
        if files.len() == count { Ok(()) } else { Err(format!("{files:?}")) }
    })
    .await;
}

async fn assert_pullable(cluster: &Cluster, index: usize, image: &Image) {
    cluster.at(index).pull_image_with_retries("team/app", "v1", image, WAIT_TIMEOUT).await.expect("the image survives");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn placement_in_a_destroyed_region_defers_the_deletion() {
    let mut cluster = Cluster::start(3, Options::default()).await;
    let operator = Operator(cluster.regions[0].endpoint());
    let image = Image::new(scale::seed("narrowed placement"), &[30_000]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.destroy(2);
    operator.run("policy set team --placement tokyo").await;
    await_output(&operator, "status --json", "deletion_deferred").await;
    wait::until("the metric", WAIT_TIMEOUT, || async {
        let deferred = metric(&cluster.regions[0], "longshore_deferred_deletions").await.expect("a metric");
        if deferred == 2 { Ok(()) } else { Err(deferred.to_string()) }
    })
    .await;
    assert_pullable(&cluster, 0, &image).await;
    cluster.rejoin(2, 0).await;
    await_file_count(&cluster.regions[0], 0).await;
    await_file_count(&cluster.regions[1], 0).await;
    assert_pullable(&cluster, 2, &image).await;
    let report = operator.json("leave tokyo --dry-run").await.expect("a report");
    assert_eq!(report[0]["stranded"], 2, "{report:?}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_adopts_files_that_moved_after_the_backup() {
    let allowed = vec!["copies_missing", "copy_lost"];
    let mut cluster = Cluster::start(2, Options { allowed, ..Options::default() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("policy set team --placement paris --yes").await;
    // More blobs than a store may lose without a confirmation.
    let image = Image::new(scale::seed("moved files"), &[2_000; 14]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    let backup = back_up(&cluster, "backup").await;
    operator.run("policy set team --placement virginia --yes").await;
    await_file_count(&cluster.regions[0], 0).await;
    restore(&mut cluster, &backup).await;
    assert_pullable(&cluster, 0, &image).await;
    await_output(&operator, "recover --confirm --dry-run", "15 surplus replicas").await;
    operator.run("recover --confirm --yes").await;
    await_file_count(&cluster.regions[1], 0).await;
    assert_pullable(&cluster, 1, &image).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn wrong_backup_destroys_nothing_until_it_is_confirmed() {
    let mut cluster = Cluster::start(1, Options::default()).await;
    let operator = Operator(cluster.regions[0].endpoint());
    let seed = scale::seed("wrong backup");
    let image = Image::new(seed, &[30_000]);
    // The wrong backup calls one blob of the image garbage, and does not know the other.
    cluster.at(0).push_blob("team/app", &image.blobs[0]).await.expect("the upload succeeds");
    let wrong = back_up(&cluster, "wrong").await;
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    let right = back_up(&cluster, "right").await;
    cluster.at(0).push_image("team/app", "v2", &Image::new(seed + 1, &[20_000])).await.expect("the push succeeds");
    restore(&mut cluster, &wrong).await;
    await_output(&operator, "status --json", "restore_unconfirmed").await;
    cluster.stop(0).await;
    cluster.restart(0);
    cluster.await_ready().await;
    let mut admin = cluster.regions[0].admin().await.expect("the node runs");
    admin.set_grace(std::time::Duration::from_secs(1)).await.expect("the grace period is set");
    wait::until("garbage collection", WAIT_TIMEOUT, || async {
        // Cluster time advances sooner while there are writes.
        operator.try_run("uncordon paris").await?;
        let preview = operator.try_run("recover --confirm --dry-run").await?;
        if preview.contains("4 unknown files") { Ok(()) } else { Err(preview) }
    })
    .await;
    restore(&mut cluster, &right).await;
    assert_pullable(&cluster, 0, &image).await;
    await_output(&operator, "recover --confirm --yes", "2 unknown files").await;
    await_file_count(&cluster.regions[0], 2).await;
    assert!(!operator.run("status --json").await.contains("restore_unconfirmed"));
    assert_pullable(&cluster, 0, &image).await;
    cluster.finish().await;
}

/// virginia has its own bucket, and tokyo a section of the bucket of paris.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_that_left_rejoins_with_its_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["first", "second"]) else { return };
    let allowed = [crate::storage::bucket::ALLOWED_LOG_CODES, &["node_removed", "registry_closed"]].concat();
    let mut cluster = Cluster::uninitialized(3, Options { allowed, ..Options::default() }).await;
    for (index, name) in ["first", "second", "first"].into_iter().enumerate() {
        let sharing = [("storage.bucket_shared", (index == 2).to_string())];
        cluster.configure(index, &[&server.settings(name, "blobs")[..], &sharing].concat());
        cluster.restart(index);
    }
    cluster.init(0).await;
    cluster.join(1, 0, None).await;
    cluster.join(2, 0, None).await;
    cluster.await_ready().await;
    let image = Image::new(scale::seed("rejoined bucket"), &[30_000]);
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    let operator = Operator(cluster.regions[0].endpoint());
    for index in [1, 2] {
        let name = cluster.regions[index].name;
        operator.run(&format!("leave {name} --yes")).await;
        wait::until("the region's rows to be deleted", WAIT_TIMEOUT, || async {
            operator.try_run(&format!("leave {name} --dry-run")).await.map_or(Ok(()), Err)
        })
        .await;
        lose_metadata(&mut cluster, index);
        cluster.restart(index);
        cluster.join(index, 0, None).await;
        cluster.await_ready().await;
        assert_pullable(&cluster, index, &image).await;
        let fetched = metric(&cluster.regions[index], "longshore_fetched_bytes_total").await.expect("a metric");
        assert_eq!(fetched, 0, "{name} uses the objects that it finds");
    }
    cluster.finish().await;
}

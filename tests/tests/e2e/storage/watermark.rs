//! A blob store reveals that a node has returned to a snapshot, was restored elsewhere, or is a clone.

use std::fs;

use tests::bucket::MinioServer;
use tests::bucket::proxy::Proxy;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::PARIS;
use tests::operator::Operator;
use tests::volume::Volume;
use tests::wait;

use crate::regions::deletion_guard::{await_file_count, await_output, back_up, run_offline};

fn options() -> Options {
    Options { allowed: vec!["state_outdated"], ..Options::default() }.with_short_failover_wait()
}

/// Members and one spare machine, all with the same bucket and prefix.
async fn start_with_bucket(server: &MinioServer, members: usize) -> Cluster {
    let mut options = Options { layout: PARIS.to_vec(), ..options() };
    options.settings.extend(server.settings("registry", "blobs"));
    Cluster::start_with_spare(members, 1, options).await
}

fn image(number: u64) -> Image {
    Image::new(number, &[20_000])
}

async fn push(cluster: &Cluster, index: usize, number: u64) {
    let tag = format!("v{number}");
    cluster.at(index).push_image_with_retries("team/app", &tag, &image(number), WAIT_TIMEOUT).await.expect("a push");
}

async fn pull(cluster: &Cluster, index: usize, number: u64) {
    let tag = format!("v{number}");
    cluster.at(index).pull_image_with_retries("team/app", &tag, &image(number), WAIT_TIMEOUT).await.expect("a pull");
}

async fn assert_outdated(cluster: &Cluster, index: usize, cause: &str) {
    let socket = cluster.regions[index].data().join("admin.sock");
    wait::until(cause, WAIT_TIMEOUT, || async {
        let mut command = tokio::process::Command::from(tests::binaries::cli());
        command.args(["status", "--check", "--json", "--endpoint", &format!("unix:{}", socket.display())]);
        let output = command.output().await.expect("cluster-cli runs");
        let is_reported = !output.status.success() && String::from_utf8_lossy(&output.stdout).contains(cause);
        if is_reported { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;
    cluster.at(index).push_image("team/app", "refused", &image(99)).await.expect_err("an outdated node takes no push");
}

/// Returns a stopped node whose metadata has v1, and a backup that also has v2.
async fn revert_metadata() -> (Cluster, String) {
    let mut cluster = Cluster::start(1, options()).await;
    push(&cluster, 0, 1).await;
    let snapshot = cluster.regions[0].snapshot();
    push(&cluster, 0, 2).await;
    let backup = back_up(&cluster, "newest").await;
    cluster.stop(0).await;
    cluster.regions[0].revert(&snapshot, Volume::Data);
    for _ in 0..2 {
        cluster.restart(0);
        assert_outdated(&cluster, 0, "backup").await;
        cluster.kill(0);
    }
    (cluster, backup)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reverted_metadata_is_repaired_from_a_backup() {
    let (mut cluster, backup) = revert_metadata().await;
    run_offline(&cluster.regions[0], &["reset", "--yes"]);
    run_offline(&cluster.regions[0], &["restore", &backup, "--region", "paris"]);
    cluster.restart(0);
    pull(&cluster, 0, 2).await;
    push(&cluster, 0, 3).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reverted_metadata_is_accepted_without_a_backup() {
    let (mut cluster, _) = revert_metadata().await;
    run_offline(&cluster.regions[0], &["recover", "--yes"]);
    cluster.restart(0);
    push(&cluster, 0, 3).await;
    pull(&cluster, 0, 1).await;
    await_output(&Operator(cluster.regions[0].endpoint()), "recover --confirm --dry-run", "2 unknown files").await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reverted_blob_volume_is_refilled_without_a_confirmation() {
    // A read can miss a replica before the listing does.
    let allowed = vec!["copies_missing", "copy_lost"];
    let mut cluster = Cluster::start(2, Options { allowed, ..Options::default() }).await;
    let watermark = cluster.regions[1].data().join("store-watermark");
    wait::until("a watermark", WAIT_TIMEOUT, || async { fs::metadata(&watermark).map_err(|error| error.to_string()) })
        .await;
    let snapshot = cluster.regions[1].snapshot();
    // More blobs than a store may lose without a confirmation.
    cluster.at(0).push_image("team/app", "v1", &Image::new(1, &[2_000; 14])).await.expect("a push");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.stop(1).await;
    cluster.regions[1].revert(&snapshot, Volume::Blobs);
    cluster.restart(1);
    await_file_count(&cluster.regions[1], 15).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn restore_stops_every_former_member_of_the_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let mut cluster = start_with_bucket(&server, 2).await;
    push(&cluster, 0, 1).await;
    let backup = back_up(&cluster, "backup").await;
    cluster.kill(0);
    cluster.regions[1].process().pause();
    run_offline(&cluster.regions[2], &["restore", &backup, "--region", "paris", "--member", "paris-1"]);
    cluster.restart(2);
    push(&cluster, 2, 2).await;

    cluster.regions[1].process().resume();
    assert_outdated(&cluster, 1, "restored or recovered").await;
    cluster.kill(1);
    cluster.restart(0);
    assert_outdated(&cluster, 0, "restored or recovered").await;

    run_offline(&cluster.regions[1], &["reset", "--yes"]);
    cluster.restart(1);
    cluster.join(1, 2, None).await;
    push(&cluster, 1, 3).await;
    pull(&cluster, 1, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn refused_watermark_is_reported_until_it_is_written() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let proxy = Proxy::listen(([127, 0, 0, 1], 0).into(), server.address(), 0).expect("a loopback port is free");
    let settings = server.settings_via(proxy.address(), "registry", "blobs");
    let cluster = Cluster::start(1, Options { settings, allowed: vec!["watermark_stale"], ..Options::default() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    proxy.refuse_writes(Some("/WATERMARK"));
    push(&cluster, 0, 1).await;
    await_output(&operator, "status --json", "watermark_stale").await;
    await_output(&operator, "doctor", "cannot update WATERMARK").await;
    let log = fs::read_to_string(cluster.regions[0].process().log()).expect("the node has a log");
    assert_eq!(log.matches("watermark_stale").count(), 1, "{log}");
    proxy.refuse_writes(None);
    wait::until("the warning to end", WAIT_TIMEOUT, || async {
        let status = operator.try_run("status --json").await?;
        if status.contains("watermark_stale") { Err(status) } else { Ok(()) }
    })
    .await;
    cluster.finish().await;
}

/// The two machines never run together, so only the bucket tells them apart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn moved_node_continues_and_its_former_machine_is_refused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let mut cluster = start_with_bucket(&server, 1).await;
    push(&cluster, 0, 1).await;
    cluster.stop(0).await;
    cluster.regions[1].revert(&cluster.regions[0].snapshot(), Volume::Both);
    cluster.restart(1);
    push(&cluster, 1, 2).await;
    cluster.stop(1).await;

    cluster.restart(0);
    assert_outdated(&cluster, 0, "state_outdated").await;
    cluster.kill(0);
    cluster.restart(1);
    push(&cluster, 1, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn fresh_clone_on_the_same_bucket_is_refused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let mut cluster = start_with_bucket(&server, 1).await;
    push(&cluster, 0, 1).await;
    cluster.regions[1].revert(&cluster.regions[0].snapshot(), Volume::Both);
    // The clone cannot reach the original's peer port.
    cluster.configure(1, &[("peer.via", format!("{{ 1 = \"{}\" }}", cluster.regions[1].peer))]);
    cluster.restart(1);
    assert_outdated(&cluster, 1, "its blob store").await;
    push(&cluster, 0, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn part_of_a_former_member_can_be_deleted_once_it_is_reported_unused() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["registry"]) else { return };
    let cluster = start_with_bucket(&server, 2).await;
    let operator = Operator(cluster.regions[0].endpoint());
    push(&cluster, 1, 1).await;
    operator.run("pause paris --member paris-1").await;
    operator.run("leave paris --member paris-2 --force --yes").await;
    await_output(&operator, "status --json", "keep blobs/shared/2/data/").await;
    operator.run("resume paris --member paris-1").await;
    await_output(&operator, "status --json", "delete blobs/shared/2/data/").await;
    for object in server.objects("blobs/shared/2/data/") {
        fs::remove_dir_all(object).expect("removed");
    }
    operator.run("verify --deep").await;
    pull(&cluster, 0, 1).await;
}

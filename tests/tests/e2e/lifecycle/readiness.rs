//! A node is ready only if it can serve, and `status --check` names the cause when it cannot.

use std::fs;
use std::path::Path;

use http::{Method, StatusCode};
use rustix::fs::{FileType, Mode};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::PIECE_BYTES;
use tests::image::Image;
use tests::layout::PARIS;
use tests::operator::Operator;
use tests::volume::ReadOnlyMount;
use tests::{faketime, wait};

const READY: StatusCode = StatusCode::OK;
const UNREADY: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

fn options() -> Options {
    let allowed = vec!["inventory_step_failed", "reconciliation_failed"];
    Options { allowed, ..Options::default() }
}

/// Keeps the long timeouts, with which a busy machine causes no election. Only the wait for a failover is short.
fn siblings() -> Options {
    Options { layout: PARIS.to_vec(), meshed: true, ..options().with_short_failover_wait() }
}

fn operator(cluster: &Cluster, index: usize) -> Operator {
    Operator(cluster.regions[index].endpoint())
}

/// Waits until `/readyz` has this status, and its body contains `text`.
async fn await_readyz(cluster: &Cluster, index: usize, status: StatusCode, text: &str) {
    wait::until(&format!("{status} with {text} at node {index}"), WAIT_TIMEOUT, || async {
        let response = cluster.at(index).send(HttpRequest::new(Method::GET, "/readyz")).await;
        let response = response.map_err(|failure| format!("{failure:?}"))?;
        if response.status == status && response.text().contains(text) { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

async fn await_failed_check(cluster: &Cluster, index: usize, cause: &str) {
    wait::until(cause, WAIT_TIMEOUT, || async {
        let (code, errors) = operator(cluster, index).exit_code_and_errors("status --check").await;
        if code == Some(3) && errors.contains(cause) { Ok(()) } else { Err(errors) }
    })
    .await;
}

async fn await_healthy(cluster: &Cluster) {
    let operator = operator(cluster, 0);
    wait::until("a healthy cluster", WAIT_TIMEOUT, || operator.try_run("status --check")).await;
}

async fn push(cluster: &Cluster, index: usize, seed: u64) -> Image {
    let image = Image::new(seed, &[2 * PIECE_BYTES + 5]);
    cluster.at(index).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("the push succeeds");
    image
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cut_off_member_is_unready_only_while_a_sibling_has_a_quorum() {
    let mut cluster = Cluster::start(3, siblings()).await;
    let image = push(&cluster, 2, 1).await;
    cluster.make_leader(0).await;
    cluster.partition(2);
    await_readyz(&cluster, 2, UNREADY, "cut off from its region's other members").await;
    cluster.kill(0);
    for index in [1, 2] {
        await_readyz(&cluster, index, READY, "no_quorum").await;
    }
    cluster.kill(1);
    await_readyz(&cluster, 2, READY, "no_quorum").await;
    assert!(cluster.at(2).pull_image("app", "v1", &image).await.expect("pulls continue").is_stale);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn member_that_is_cut_off_in_one_direction_is_unready() {
    let cluster = Cluster::start(3, siblings()).await;
    cluster.make_leader(0).await;
    cluster.links().block_outbound(2);
    await_readyz(&cluster, 2, UNREADY, "leader_unreachable").await;
    await_failed_check(&cluster, 0, "cannot connect to the leader").await;
    cluster.heal(2);
    await_healthy(&cluster).await;

    let leader = cluster.leader().await;
    cluster.links().block_inbound(leader);
    await_readyz(&cluster, leader, UNREADY, "cut off from its region's other members").await;
    push(&cluster, (leader + 1) % 3, 1).await;
    cluster.heal(leader);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn single_node_without_its_blob_volume_is_unready_until_it_returns() {
    let cluster = Cluster::start(1, options()).await;
    let image = push(&cluster, 0, 1).await;
    cluster.regions[0].detach_blobs();
    await_readyz(&cluster, 0, UNREADY, "disk_unreadable").await;
    await_failed_check(&cluster, 0, "the blob disk is not mounted").await;
    await_failed_check(&cluster, 0, "cannot be pulled (app:v1)").await;
    cluster.regions[0].attach_blobs();
    await_healthy(&cluster).await;
    cluster.at(0).pull_image("app", "v1", &image).await.expect("the image is intact");
    cluster.finish().await;
}

#[tokio::test]
async fn missing_metadata_volume_fails_the_check() {
    let cluster = Cluster::start(1, options()).await;
    fs::remove_file(cluster.regions[0].data().join("identity")).expect("the node has an identity");
    await_failed_check(&cluster, 0, "the metadata disk is not mounted").await;
    cluster.finish().await;
}

/// Opening a FIFO blocks until it has a writer.
fn make_hang(file: &Path) {
    fs::remove_file(file).expect("the file exists");
    rustix::fs::mknodat(rustix::fs::CWD, file, FileType::Fifo, Mode::RWXU, 0).expect("a pipe can be made");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn region_with_a_missing_or_hung_blob_volume_reads_from_another() {
    let cluster = Cluster::start(2, options()).await;
    let image = push(&cluster, 0, 1).await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let region = &cluster.regions[1];
    region.detach_blobs();
    await_readyz(&cluster, 1, READY, "not mounted").await;
    cluster.at(1).pull_image("app", "v1", &image).await.expect("the other region has the blobs");
    region.attach_blobs();

    region.files("blobs/data").iter().for_each(|file| make_hang(file));
    make_hang(&region.blobs().join("STORE"));
    cluster.at(1).pull_image("app", "v1", &image).await.expect("the other region has the blobs");
    await_readyz(&cluster, 1, READY, "pulls read from other nodes: the blob disk is stalled").await;
    await_failed_check(&cluster, 0, "the blob disk is stalled").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn read_only_blob_volume_serves_pulls_and_fails_the_check() {
    let cluster = Cluster::start(1, options()).await;
    let image = push(&cluster, 0, 1).await;
    let Some(mount) = ReadOnlyMount::create_or_skip(&cluster.regions[0].blobs()) else { return };
    await_failed_check(&cluster, 0, "the blob disk cannot be written: Read-only").await;
    await_readyz(&cluster, 0, READY, "disk_unwritable").await;
    cluster.at(0).pull_image("app", "v1", &image).await.expect("pulls continue");
    drop(mount);
    await_healthy(&cluster).await;
}

#[tokio::test]
async fn leaving_member_is_unready_while_it_still_serves() {
    let settings = vec![("shutdown.lame_duck", quoted("10min"))];
    let cluster = Cluster::start(2, Options { settings, layout: PARIS[..2].to_vec(), ..options() }).await;
    let operator = operator(&cluster, 0);
    let clients = async {
        await_readyz(&cluster, 1, UNREADY, "region_leaving").await;
        wait::until("connections to be closed", WAIT_TIMEOUT, || async {
            let response = cluster.at(1).send(HttpRequest::new(Method::GET, "/v2/")).await.expect("a response");
            if response.headers.contains_key("connection") { Ok(()) } else { Err(response.text()) }
        })
        .await;
        let image = push(&cluster, 1, 1).await;
        cluster.at(1).pull_image("app", "v1", &image).await.expect("the member still serves");
        operator.run("leave paris --member paris-2 --cancel").await;
    };
    let (left, ()) = tokio::join!(operator.try_run("leave paris --member paris-2 --yes"), clients);
    left.expect_err("the decommission was cancelled");
    await_readyz(&cluster, 1, READY, "full").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cordon_of_the_only_region_fails_the_check() {
    let cluster = Cluster::start(1, options()).await;
    operator(&cluster, 0).run("cordon paris").await;
    await_failed_check(&cluster, 0, "`cluster-cli uncordon paris`").await;
    operator(&cluster, 0).run("uncordon paris").await;
    await_healthy(&cluster).await;
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_node_names_the_member_with_the_wrong_clock() {
    let Some(library) = faketime::library_or_skip() else { return };
    let mut cluster = Cluster::start(3, Options { layout: PARIS.to_vec(), ..options() }).await;
    cluster.kill(1);
    cluster.regions[1].start_with(&faketime::variables(&library, "-20m"));
    for index in 0..3 {
        await_failed_check(&cluster, index, "paris-2: its clock is").await;
    }
    cluster.finish().await;
}

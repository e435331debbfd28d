//! After a crash at any step of `init` or `join`, the node restarts and repeating the command succeeds.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::PIECE_BYTES;
use tests::image::Image;
use tests::{scale, wait};

const SAMPLE_STRIDE: u64 = 4;

/// Counts files and directories recursively. Each bootstrap step adds some, so the count measures progress.
fn count_entries(directory: &Path) -> usize {
    let mut count = 0;
    let mut open = vec![directory.to_path_buf()];
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            count += 1;
            // Skip the fan-out directories, thousands of which are created in one step.
            if entry.path().is_dir() && !entry.path().ends_with("data/sha256") && !entry.path().ends_with("data/sha512")
            {
                open.push(entry.path());
            }
        }
    }
    count
}

/// The steps at which to crash. At full scale these are all steps, and otherwise a sample that depends on the seed.
fn crash_steps(test: &str) -> impl Iterator<Item = usize> {
    let stride = SAMPLE_STRIDE + 1 - scale::scaled(1, SAMPLE_STRIDE);
    let first = 1 + scale::seed(test) % stride;
    (first..).step_by(usize::try_from(stride).expect("a small number")).map(|step| step as usize)
}

/// Starts `init` or `join` and kills the node once it has created `step` entries. Returns false if the command finished
/// first.
async fn crash_at_step(cluster: &mut Cluster, index: usize, member: Option<usize>, step: usize) -> bool {
    cluster.regions[index].start();
    let region = &cluster.regions[index];
    let data = region.data();
    let mut admin = wait::until("the admin API", WAIT_TIMEOUT, || region.admin()).await;
    let member = member.map(|member| &cluster.regions[member]);
    let bootstrap = async {
        match member {
            Some(member) => {
                let token = member.admin().await?.create_join_token(region.name).await?;
                admin.join(&member.peer.to_string(), region.name, None, &token).await
            }
            None => admin.init(region.name, "majority").await,
        }
    };
    let reached = async {
        loop {
            if count_entries(&data) >= step {
                return;
            }
            tokio::time::sleep(Duration::from_micros(200)).await;
        }
    };
    let has_finished = tokio::select! {
        result = bootstrap => result.is_ok(),
        () = reached => false,
    };
    cluster.kill(index);
    !has_finished
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn init_can_be_retried_after_crash_at_any_step() {
    let mut interruptions = 0;
    for step in crash_steps("init crash") {
        let mut cluster = Cluster::uninitialized(1, Options::default()).await;
        let stopped = crash_at_step(&mut cluster, 0, None, step).await;
        interruptions += u32::from(stopped);
        cluster.restart(0);
        cluster.init(0).await;
        cluster.await_ready().await;
        let image = Image::new(step as u64, &[100]);
        cluster.at(0).push_image("team/app", "v1", &image).await.expect("the initialized region accepts a push");
        cluster.finish().await;
        if !stopped || step > 40 {
            break;
        }
    }
    println!("init was interrupted {interruptions} times");
    assert!(interruptions >= 2, "init leaves at least a log and a state before its identity");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn join_can_be_retried_after_crash_at_any_step() {
    let mut interruptions = 0;
    for step in crash_steps("join crash") {
        let mut cluster = Cluster::uninitialized(2, Options::default()).await;
        cluster.restart(0);
        cluster.init(0).await;
        let image = Image::new(step as u64, &[PIECE_BYTES + 1]);
        cluster.await_ready().await;
        cluster.at(0).push_image("team/app", "v1", &image).await.expect("the initialized region accepts a push");
        let stopped = crash_at_step(&mut cluster, 1, Some(0), step).await;
        interruptions += u32::from(stopped);
        cluster.restart(1);
        cluster.join(1, 0, None).await;
        cluster.await_ready().await;
        cluster.at(1).pull_image("team/app", "v1", &image).await.expect("the repaired region serves");
        cluster.finish().await;
        if !stopped || step > 40 {
            break;
        }
    }
    println!("join was interrupted {interruptions} times");
    assert!(interruptions >= 2, "join leaves at least a log and a state before its identity");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn acknowledged_pushes_survive_crash_of_all_regions() {
    let seed = scale::seed("bootstrap");
    let mut cluster = Cluster::start(3, Options::default()).await;
    let mut images = Vec::new();
    for round in 0..scale::scaled(3, 20) {
        let tag = format!("t{round}");
        let image = Image::new(seed + round, &[2000, PIECE_BYTES + round]);
        let region = usize::try_from(round % 3).expect("below three");
        let pushed = cluster.at(region).push_image_with_retries("team/app", &tag, &image, WAIT_TIMEOUT).await;
        pushed.expect("healthy regions accept pushes");
        images.push((tag, image));
        for index in 0..3 {
            cluster.kill(index);
        }
        for index in 0..3 {
            cluster.restart(index);
        }
        cluster.await_ready().await;
        for (tag, image) in &images {
            for index in 0..3 {
                let pulled = cluster.at(index).pull_image_with_retries("team/app", tag, image, WAIT_TIMEOUT).await;
                pulled.unwrap_or_else(|error| panic!("region {index}, {tag}: {error:?}"));
            }
        }
        cluster.assert_same_state(WAIT_TIMEOUT).await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn replacement_node_reuses_surviving_blob_disk() {
    let seed = scale::seed("bootstrap disk");
    // Throttle background replication, so that the origin keeps the only replica.
    let settings = vec![("replication.bandwidth", "\"1MiB/s\"".to_owned())];
    let mut cluster = Cluster::uninitialized(3, Options { durability: "local", settings, ..Options::default() }).await;
    let disk = cluster.directory().join("disk");
    cluster.configure(2, &[("storage.blobs", format!("{:?}", disk.display().to_string()))]);
    for index in 0..3 {
        cluster.restart(index);
    }
    cluster.init(0).await;
    cluster.join(1, 0, None).await;
    cluster.join(2, 0, None).await;
    cluster.await_ready().await;
    let image = Image::new(seed, &[32 * PIECE_BYTES, 1000]);
    cluster.at(2).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    cluster.destroy(2);
    let status = cluster.cluster_status().await.expect("two regions respond");
    let lacking =
        |name: &str| status.regions.iter().any(|row| row.name == name && row.backlog_bytes >= 32 * PIECE_BYTES);
    assert!(lacking("paris") && lacking("virginia"), "the blob was replicated too early: {:?}", status.regions);
    // Admit the new node and kill it again, to give the other regions time for any cleanup of a lost store.
    cluster.rejoin(2, 0).await;
    cluster.kill(2);
    for round in 0..scale::scaled(20, 50) {
        let other = Image::new(seed + 1 + round, &[1000]);
        let pushed = cluster.at(0).push_image_with_retries("team/other", "v1", &other, WAIT_TIMEOUT).await;
        pushed.expect("the two remaining regions accept pushes");
        wait::retry_pause().await;
    }
    cluster.restart(2);
    cluster.await_ready().await;
    for index in 0..3 {
        let pulled = cluster.at(index).pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await;
        pulled.unwrap_or_else(|error| panic!("region {index}: {error:?}"));
    }
    cluster.finish().await;
}

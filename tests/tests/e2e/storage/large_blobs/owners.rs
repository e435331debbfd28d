//! The copies of an upload in other regions end with it, obey residency, and yield to local pushes.

use serde_json::Value;
use tests::binaries;
use tests::cluster::WAIT_TIMEOUT;
use tests::config::quoted;
use tests::content::Content;
use tests::image::Image;
use tests::operator::Operator;
use tests::registry::RegistryError;
use tests::upload::{Style, Upload};
use tests::wait;

use super::fixture::{Fixture, MIB, SMALL_DISK_BYTES, Stores};

const SENT_BYTES: u64 = 36 * MIB;

/// The size of the copies in a region.
fn copied_bytes(fixture: &Fixture, region: usize) -> u64 {
    let files = fixture.staging_files(fixture.cluster.regions[region].name).into_iter();
    let copies = files.filter(|file| file.to_string_lossy().contains("/stream-"));
    copies.flat_map(std::fs::metadata).map(|file| file.len()).sum()
}

/// A broken request keeps its session until its bytes are synced. Until then, a DELETE gets 503 with `Retry-After`.
async fn cancel_broken(upload: &Upload<'_>) {
    let cancelled = wait::until("the broken request to end", WAIT_TIMEOUT, || async {
        match upload.cancel().await {
            Err(RegistryError::Unavailable(reason)) => Err(reason),
            other => Ok(other),
        }
    });
    cancelled.await.expect("the upload is cancelled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn copies_of_a_broken_upload_are_listed_and_obey_residency() {
    let Some(mut fixture) = Fixture::start(3, Stores::Buckets).await else { return };
    let registry = fixture.cluster.at(0);
    let layer = Content::new(1, SENT_BYTES + MIB);
    let start = fixture.counters();
    let mut broken = Upload::open(&registry, "eu/app", &layer).await.expect("an upload opens");
    broken.patch(0..SENT_BYTES).await.expect("the chunk is accepted");
    fixture.await_received(&start, SENT_BYTES).await;
    for region in &fixture.cluster.regions[1..] {
        let output = binaries::cli().args(["uploads", "list", "--json", "--node", &region.endpoint()]).output();
        let listed: Value = serde_json::from_slice(&output.expect("the CLI runs").stdout).expect("one row of JSON");
        assert!(listed["is_copy"] == true && listed["repository"] == "eu/app", "{listed}");
    }
    broken.interrupt(SENT_BYTES..SENT_BYTES + 1, async {}).await;
    fixture.push("eu/app", &layer, Style::StreamedPatch, async {}).await;
    fixture.await_complete("eu/app").await;

    fixture.cluster.kill(2);
    let inside = fixture.cluster.regions[0].name;
    let command = format!("policy set eu --placement {inside} --residency strict --durability local --yes");
    Operator(fixture.cluster.regions[0].endpoint()).run(&command).await;
    fixture.cluster.restart(2);
    wait::until("the regions outside to delete their copies and parts", WAIT_TIMEOUT, || async {
        let parts = fixture.minio.as_ref().expect("the regions have buckets").uploads();
        let copied = copied_bytes(&fixture, 1) + copied_bytes(&fixture, 2);
        if copied == 0 && parts.len() <= 1 { Ok(()) } else { Err(format!("{copied} bytes, and {parts:?}")) }
    })
    .await;
    broken.cancel().await.expect("the upload is still open");
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn copy_ends_with_an_upload_that_was_cancelled_while_its_region_was_down() {
    let Some(mut fixture) = Fixture::start(3, Stores::Disks).await else { return };
    let registry = fixture.cluster.at(0);
    let start = fixture.counters();
    let mut upload = Upload::open(&registry, "app", &Content::new(1, SENT_BYTES)).await.expect("an upload opens");
    upload.patch(0..SENT_BYTES).await.expect("the chunk is accepted");
    fixture.await_received(&start, SENT_BYTES).await;
    fixture.cluster.kill(2);
    upload.cancel().await.expect("the upload is cancelled");
    // The request to discard the copy must have failed before the region returns.
    tokio::time::sleep(std::time::Duration::from_secs(6)).await;
    assert!(copied_bytes(&fixture, 2) > 0);
    fixture.cluster.restart(2);
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn copy_that_cannot_fit_leaves_the_disk_to_local_pushes() {
    let Some(fixture) = Fixture::start(3, Stores::DisksWithOneSmall).await else { return };
    let registry = fixture.cluster.at(0);
    let layer = Content::new(1, SMALL_DISK_BYTES + 8 * MIB);
    let upload = Upload::open(&registry, "app", &layer).await.expect("an upload opens");
    let push_locally = async {
        // The third region may be far behind, so this samples its disk for a while.
        for _ in 0..50 {
            assert_eq!(copied_bytes(&fixture, 2), 0, "the announced length cannot fit");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        fixture.cluster.at(2).push_chunks("small", &Content::new(2, MIB), MIB).await.expect("the disk has space");
    };
    upload.interrupt(0..SENT_BYTES, push_locally).await;
    cancel_broken(&upload).await;
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn status_names_a_layer_that_cannot_fit_on_a_disk() {
    let Some(fixture) = Fixture::start(3, Stores::DisksWithOneSmall).await else { return };
    let layer = Content::new(1, SMALL_DISK_BYTES + 8 * MIB);
    fixture.push("app", &layer, Style::SinglePut, async {}).await;
    let await_warning = async |is_expected: bool| {
        wait::until("the warning to change", WAIT_TIMEOUT, || async {
            let status = Operator(fixture.cluster.regions[0].endpoint()).try_run("status").await?;
            if status.contains(&format!("cannot store {}", layer.digest())) == is_expected {
                Ok(())
            } else {
                Err(status)
            }
        })
        .await;
    };
    await_warning(true).await;
    fixture.run("policy set app --placement paris,virginia").await;
    await_warning(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn local_push_takes_the_space_of_a_background_copy() {
    let Some(fixture) = Fixture::start(3, Stores::DisksWithOneSmall).await else { return };
    let (remote, local) = (fixture.cluster.at(0), fixture.cluster.at(2));
    let start = fixture.counters();
    let mut copied = Upload::open(&remote, "app", &Content::new(1, 64 * MIB)).await.expect("an upload opens");
    copied.patch(0..64 * MIB).await.expect("the chunk is accepted");
    fixture.await_received(&start, 64 * MIB).await;
    let mut pushed = Upload::open(&local, "other", &Content::new(2, 80 * MIB)).await.expect("an upload opens");
    pushed.finish(Style::SinglePut, 0, async {}).await.expect("the layer fits without the copy");
    copied.cancel().await.expect("the upload is cancelled");
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn local_push_takes_the_space_of_a_background_fetch() {
    let Some(mut fixture) = Fixture::start(3, Stores::DisksWithOneSmall).await else { return };
    fixture.cluster.stop(2).await;
    fixture.push("app", &Content::new(1, 104 * MIB), Style::SinglePut, async {}).await;
    // The limit keeps the fetch running until the local push begins.
    fixture.cluster.configure(2, &[("replication.bandwidth", quoted("2MB/s"))]);
    fixture.cluster.restart(2);
    let cli = Operator(fixture.cluster.regions[2].endpoint());
    wait::until("the fetch to take a part of the disk", WAIT_TIMEOUT, || async {
        let listed = cli.try_run_with("--node", "uploads list --json").await?;
        let mut rows = listed.lines().flat_map(serde_json::from_str::<Value>);
        let is_large = rows.any(|row| row["owner"] == "replication" && row["bytes"].as_u64() > Some(48 * MIB));
        if is_large { Ok(()) } else { Err(listed.clone()) }
    })
    .await;
    let local = fixture.cluster.at(2);
    let mut pushed = Upload::open(&local, "other", &Content::new(2, 96 * MIB)).await.expect("an upload opens");
    pushed.finish(Style::SinglePut, 0, async {}).await.expect("the layer fits without the fetch");
}

/// Pushes and deletes up to `bytes` through the first region. Returns how many were accepted before a refusal.
async fn fill_trash(fixture: &Fixture, repository: &str, bytes: u64, first_seed: u64) -> Option<u64> {
    const LAYER_BYTES: u64 = 4 * MIB;
    let registry = fixture.cluster.at(0);
    for round in 0..bytes / LAYER_BYTES {
        if let Err(error) = registry.push_image(repository, "v1", &Image::new(first_seed + round, &[LAYER_BYTES])).await
        {
            assert!(format!("{error:?}").contains("filling the disk"), "{round}: {error:?}");
            return Some(round * LAYER_BYTES);
        }
        fixture.run(&format!("repo delete {repository} --yes")).await;
    }
    None
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn full_disk_names_the_trash() {
    let Some(fixture) = Fixture::start(1, Stores::DisksWithOneSmall).await else { return };
    let registry = fixture.cluster.at(0);
    let mut refusal = None;
    for seed in 0..SMALL_DISK_BYTES / (8 * MIB) {
        refusal = registry.push_image("app", "v1", &Image::new(seed, &[8 * MIB])).await.err();
        if refusal.is_some() {
            break;
        }
        fixture.run("repo delete app --yes").await;
    }
    assert!(format!("{refusal:?}").contains("purge the trash"), "{refusal:?}");
    fixture.run("trash purge / --recursive --yes").await;
    let image = Image::new(100, &[8 * MIB]);
    registry.push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("the purge frees the disk");
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn operators_trash_cannot_fill_the_disk() {
    let Some(fixture) = Fixture::start(1, Stores::DisksWithOneSmall).await else { return };
    fixture.run("policy set team --quota 12MiB --trash 7d").await;
    let accepted = fill_trash(&fixture, "team/app", SMALL_DISK_BYTES, 0).await.expect("the loop is stopped");
    assert!(accepted > 40 * MIB, "{accepted}");
    let registry = fixture.cluster.at(0);
    registry.push_image("other/app", "v1", &Image::new(100, &[10 * MIB])).await.expect("the disk has space");
    fixture.run("trash purge team/app --yes").await;
    registry.push_image("team/app", "v1", &Image::new(101, &[MIB])).await.expect("the purge ends the refusal");
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn operators_trash_cannot_fill_the_disk_of_another_region() {
    let Some(fixture) = Fixture::start(3, Stores::DisksWithOneSmall).await else { return };
    fixture.run("policy set team --quota 12MiB --trash 7d").await;
    let accepted = fill_trash(&fixture, "team/app", SMALL_DISK_BYTES, 0).await.expect("the loop is stopped");
    assert!(accepted > 40 * MIB, "{accepted}");
    let small = fixture.cluster.at(2);
    small.push_image("other/app", "v1", &Image::new(100, &[MIB])).await.expect("the small disk has space");

    fixture.run("policy set routine --quota 12MiB --trash 7d").await;
    assert_eq!(fill_trash(&fixture, "routine/app", 8 * MIB, 200).await, None, "a small trash is harmless");
    let large = fixture.cluster.regions[0].name;
    fixture
        .run(&format!("policy set near --quota 12MiB --trash 7d --placement {large} --durability local --yes"))
        .await;
    assert_eq!(fill_trash(&fixture, "near/app", 48 * MIB, 300).await, None, "this trash is not on the small disk");
    fixture.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn operators_trash_cannot_fill_the_backlog_of_another_region() {
    let Some(fixture) = Fixture::start(3, Stores::DisksWithOneSmall).await else { return };
    fixture.run("policy set team --quota 12MiB --trash 7d").await;
    let small = fixture.cluster.regions[2].name;
    fixture.run(&format!("pause {small}")).await;
    fill_trash(&fixture, "team/app", SMALL_DISK_BYTES, 0).await.expect("the loop is stopped");
    fixture.run(&format!("resume {small}")).await;
    fixture.finish().await;
}

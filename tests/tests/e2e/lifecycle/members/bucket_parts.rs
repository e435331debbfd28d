//! `wait`, `status` and `store move` agree on whether the part of a bucket that a former member wrote is in use.

use std::fs;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::PARIS;
use tests::wait;

use super::{BUCKET, Bucket, REMOVAL_LOG_CODES, await_success, operator, pull, push};
use crate::storage::bucket::{config_path, hex, run_store_command};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn store_moves_once_the_unused_part_is_deleted() {
    let Some(bucket) = Bucket::start_or_skip() else { return };
    let options = Options { layout: PARIS[..2].to_vec(), allowed: REMOVAL_LOG_CODES.to_vec(), ..Options::default() };
    let mut cluster = Cluster::start(2, bucket.configure(options)).await;
    let image = Image::new(1, &[5_000]);
    push(&cluster, 1, "team/app", "v1", &image).await;
    let first = operator(&cluster, 0);
    await_success(&first, "wait --for synced").await;
    let [from, to] = ["from.toml", "to.toml"].map(|name| cluster.directory().join(name));
    let settings = fs::read_to_string(config_path(&cluster)).expect("the node has a config file");
    let on_disk = Vec::from_iter(settings.lines().filter(|line| !line.starts_with("bucket"))).join("\n");
    fs::write(&from, settings).and_then(|()| fs::write(&to, on_disk)).expect("the test directory is writable");
    let to_argument = to.to_str().expect("the path is UTF-8");

    first.run("pause paris").await;
    first.run("leave paris --member paris-2 --yes").await;
    let unmet = first.try_run("wait --for synced --timeout 2s").await.expect_err("only the former part has the blobs");
    assert!(unmet.contains("2 blobs"), "{unmet}");
    cluster.kill(1);
    first.run("resume paris").await;
    first.run("wait --for synced").await;
    for blob in &image.blobs {
        let objects = bucket.server.objects(hex(&blob.digest()));
        assert!(objects.iter().any(|path| path.to_string_lossy().contains("/paris/data/")), "{objects:?}");
    }

    let directories = wait::until("the part to be unused", WAIT_TIMEOUT, || async {
        let status = first.try_run("status --json").await?;
        let named = status.split_once("then delete ").and_then(|(_, rest)| rest.split_once(" from the bucket"));
        named.map(|(directories, _)| directories.to_owned()).ok_or_else(|| status.clone())
    })
    .await;
    let (is_copied, refusal) = run_store_command("move", &from, &["--to", to_argument]).await;
    assert!(!is_copied && refusal.contains(&directories), "{refusal}");
    for object in directories.split(" and ").flat_map(|name| bucket.server.objects(&format!("/{BUCKET}/{name}"))) {
        fs::remove_dir_all(object).expect("the object is deleted");
    }
    cluster.stop(0).await;
    let (is_moved, output) = run_store_command("move", &from, &["--to", to_argument, "--finish"]).await;
    assert!(is_moved, "{output}");
    fs::copy(&to, config_path(&cluster)).expect("the config file is copied");
    cluster.restart(0);
    pull(&cluster, 0, "team/app", "v1", &image).await;
}

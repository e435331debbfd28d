//! The node's local blob index is only a cache. If it is deleted or corrupted while the node is stopped, reads still
//! start immediately and uploads resume.

use std::fs;
use std::path::PathBuf;

use http::{Method, StatusCode};
use test_support::skip::{Requirement, skip};
use tests::client::{Client, HttpRequest, Payload};
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES};
use tests::image::Blob;
use tests::registry::retry_until;
use tests::scale;
use tokio::time::Instant;

/// Finds the index directories by sled's `db` and `conf` files.
fn index_directories(region: &Region) -> Vec<PathBuf> {
    let named_db = region.files("/db").into_iter().filter(|path| path.ends_with("db"));
    named_db.filter_map(|path| path.parent().map(PathBuf::from)).filter(|folder| folder.join("conf").exists()).collect()
}

#[derive(Clone, Copy, Debug)]
enum Loss {
    Deleted,
    Garbled,
}

fn destroy_index(directory: &PathBuf, loss: Loss) {
    match loss {
        Loss::Deleted => fs::remove_dir_all(directory).expect("a stopped node's index can be removed"),
        Loss::Garbled => {
            for entry in fs::read_dir(directory).expect("the index exists").flatten() {
                if entry.path().is_file() {
                    let len = entry.metadata().map_or(4096, |metadata| metadata.len()).clamp(4096, 64 * PIECE_BYTES);
                    fs::write(entry.path(), Content::new(5, len).bytes()).expect("the index can be written");
                }
            }
        }
    }
}

async fn check_index_loss(loss: Loss) {
    let seed = scale::seed("index loss");
    let allowed = vec!["inventory_cache_close_failed", "inventory_cache_failed", "inventory_cache_unusable", "sled"];
    // Disable scrubbing, whose reads would be attributed to the pull.
    let settings = vec![("storage.scrub_every", "\"0s\"".to_owned())];
    let mut cluster = Cluster::start(1, Options { allowed, settings, ..Options::default() }).await;
    let registry = cluster.at(0);
    let large = Content::new(seed, scale::scaled(48, 2048) * PIECE_BYTES);
    registry.push_blob("team/app", &Blob::Generated(large.clone())).await.expect("the large blob is accepted");
    let mut uploads = Vec::new();
    for number in 0..4 {
        let content = Content::new(seed + 1 + number, 3 * PIECE_BYTES + number);
        let location = registry.start_upload("team/app").await.expect("an upload is opened");
        let location =
            registry.patch(&location, 0, content.slice(0..2 * PIECE_BYTES)).await.expect("the chunk is accepted");
        uploads.push((content, location));
    }
    cluster.stop(0).await;
    let directories = index_directories(&cluster.regions[0]);
    assert!(!directories.is_empty(), "the node keeps an index");
    directories.iter().for_each(|directory| destroy_index(directory, loss));
    cluster.restart(0);
    cluster.await_pushable(&cluster.regions[0]).await;

    let read_before = cluster.regions[0].process().bytes_read();
    let client = Client::new(cluster.regions[0].http.to_string());
    let mut open = client
        .open(HttpRequest::new(Method::GET, format!("/v2/team/app/blobs/{}", large.digest())))
        .await
        .expect("a response");
    assert_eq!(open.status, StatusCode::OK);
    let first = open.next().await.expect("a body").expect("the right bytes");
    let read_after = cluster.regions[0].process().bytes_read();
    assert!(first == large.slice(0..first.len() as u64), "wrong bytes");
    match read_after.zip(read_before).map(|(after, before)| after - before) {
        // A node that had to hash the blob again would read all of it before it sends anything.
        Some(read) => {
            assert!((1..large.len()).contains(&read), "{loss:?}: {read} bytes were read before the first was sent")
        }
        None => skip(Requirement::Procfs, "the kernel does not count the bytes that a process reads"),
    }
    drop(open);
    registry.pull_blob("team/app", large.digest(), large.len()).await.expect("all bytes are right");
    for (content, location) in uploads {
        let status = registry.expect(HttpRequest::new(Method::GET, &location), StatusCode::NO_CONTENT).await;
        assert_eq!(status.expect("the session is known").header("range"), format!("0-{}", 2 * PIECE_BYTES - 1));
        let location = registry.patch(&location, 2 * PIECE_BYTES, content.slice(2 * PIECE_BYTES..content.len())).await;
        let location = location.expect("the upload resumes");
        registry.finish_upload(&location, content.digest(), Payload::Empty).await.expect("the upload finishes");
        let pulled = || registry.pull_blob("team/app", content.digest(), content.len());
        retry_until(Instant::now() + WAIT_TIMEOUT, pulled).await.expect("the blob is intact");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn deleted_index_delays_no_read_and_loses_no_upload() {
    check_index_loss(Loss::Deleted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn corrupt_index_delays_no_read_and_loses_no_upload() {
    check_index_loss(Loss::Garbled).await;
}

//! Data is durable before it is acknowledged: fsync precedes each response, and a power cut loses no acknowledged
//! write.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex, PoisonError};

use http::{Method, StatusCode};
use test_support::skip::{Requirement, skip};
use tests::bucket::MinioServer;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES, Random};
use tests::image::{Blob, Image, Manifest};
use tests::power::Disk;
use tests::registry::{Registry, retry_until};
use tests::strace::Strace;
use tests::{scale, wait};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::storage::bucket::ALLOWED_LOG_CODES;

/// Parses strace output and returns the paths whose fsync completed before the first response with `status` was
/// written.
fn synced_before(trace: &str, status: &str) -> Vec<String> {
    let response = format!("HTTP/1.1 {status}");
    let mut open: BTreeMap<&str, String> = BTreeMap::new();
    let mut synced = Vec::new();
    for line in trace.lines() {
        let (thread, call) = line.split_once(' ').unwrap_or_default();
        let call = call.trim_start();
        if call.contains(&response) {
            return synced;
        }
        let is_sync = call.starts_with("fsync(") || call.starts_with("fdatasync(");
        let path = call.split_once('<').and_then(|(_, rest)| rest.split_once('>')).map(|(path, _)| path.to_owned());
        if is_sync && call.contains("unfinished") {
            open.insert(thread, path.unwrap_or_default());
        } else if is_sync && call.ends_with("= 0") {
            synced.extend(path);
        } else if call.contains("sync resumed>") && call.ends_with("= 0") {
            synced.extend(open.remove(thread));
        }
    }
    panic!("no {status} response in the trace");
}

/// The part of the trace after the last rename to a path that contains `name`.
fn after_last_rename<'a>(trace: &'a str, name: &str) -> &'a str {
    let (blob, _) = trace.split_once("HTTP/1.1 201").expect("the trace has the blob's response");
    let renames = blob.match_indices("rename").filter(|(at, _)| {
        let line = blob[*at..].lines().next().unwrap_or_default();
        line.rsplit(", ").take(2).any(|argument| argument.contains(name))
    });
    let (at, _) = renames.last().expect("the trace has the blob's rename");
    &trace[at..]
}

#[test]
fn trace_parser_counts_only_completed_syncs() {
    let trace = "\
1 fsync(7</d/a>) = 0
2 fdatasync(8</d/b> <unfinished ...>
3 fsync(9</d/c> <unfinished ...>
2 <... fdatasync resumed>) = 0
4 fsync(5</d/e>) = -1 EIO (Input/output error)
1 writev(4<socket:[1]>, [{\"HTTP/1.1 201 Created\", 10}], 1) = 10
3 <... fsync resumed>) = 0
";
    assert_eq!(synced_before(trace, "201"), ["/d/a", "/d/b"]);
}

fn assert_synced(synced: &[String], description: &str, is_match: impl Fn(&str) -> bool) {
    assert!(
        synced.iter().any(|path| is_match(path)),
        "{description} was not synced before the response; synced paths:\n{}",
        synced.join("\n")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_is_synced_before_each_response() {
    let cluster = Cluster::start(1, Options::default()).await;
    let registry = cluster.at(0);
    let content = Content::new(scale::seed("durability"), 3 * PIECE_BYTES + 5);
    let hex = content.digest().trim_start_matches("sha256:").to_owned();
    let output = cluster.directory().join("trace");
    let output_path = output.display().to_string();
    let calls = "trace=fsync,fdatasync,rename,renameat,renameat2,write,writev,sendto";
    let trace = match Strace::attach(&cluster.regions[0], &["-y", "-s", "40", "-e", calls, "-o", &output_path]).await {
        Ok(trace) => trace,
        Err(reason) => {
            skip(Requirement::Strace, &reason);
            return;
        }
    };
    let location = registry.start_upload("team/app").await.expect("an upload is opened");
    let location = registry.patch(&location, 0, content.slice(0..PIECE_BYTES)).await.expect("the chunk is accepted");
    let rest = content.slice(PIECE_BYTES..content.len());
    registry.finish_upload(&location, content.digest(), Payload::Literal(rest)).await.expect("the upload finishes");
    registry.put_manifest("team/app", "v1", &Manifest::index(&[])).await.expect("the manifest is accepted");
    let small = Content::new(scale::seed("durability") + 1, 4321);
    registry.push_blob("team/app", &Blob::Generated(small.clone())).await.expect("the small blob is accepted");
    drop(trace);
    let trace = fs::read_to_string(&output).expect("strace wrote its output");

    // The first 202 is for the POST, which acknowledges no data. The second is for the PATCH.
    let (_, after_post) = trace.split_once("HTTP/1.1 202").expect("the trace has the POST's response");
    let chunk = synced_before(after_post, "202");
    assert_synced(&chunk, "the data of the chunk", |path| path.contains("/staging/") && !path.contains(".record"));
    assert_synced(&chunk, "the session's record", |path| path.contains("/staging/") && path.contains(".record"));
    assert_synced(&chunk, "the directory of the session's record", |path| path.ends_with("/staging"));
    let closed = synced_before(&trace, "201");
    let is_staging_data = |path: &str| path.contains("/staging/") && !path.contains(".record");
    assert_synced(&closed, "the data", |path| {
        is_staging_data(path) || (path.contains(&hex) && !path.contains(".groups"))
    });
    assert_synced(&closed, "the chunk hashes", |path| path.contains(".groups"));
    assert_synced(&closed, "the directory of the data", |path| path.ends_with(&format!("/data/sha256/{}", &hex[..3])));
    assert_synced(&closed, "the Raft log", |path| path.ends_with("/raft.redb"));
    // The directory must be synced after the last rename into it.
    let folder = format!("/data/sha256/{}", &hex[..3]);
    let after_rename = after_last_rename(&trace, &format!("{folder}/{hex}"));
    assert_synced(&synced_before(after_rename, "201"), "the directory, after the last rename into it", |path| {
        path.ends_with(&folder)
    });
    let (_, manifest) = trace.split_once("HTTP/1.1 201").expect("the trace has the blob's response");
    assert_synced(&synced_before(manifest, "201"), "the Raft log, for the manifest", |path| {
        path.ends_with("/raft.redb")
    });
    // A small blob is written as one file, without staging.
    let hex = small.digest().trim_start_matches("sha256:").to_owned();
    let (_, last) = manifest.split_once("HTTP/1.1 201").expect("the trace has the manifest's response");
    let small = synced_before(last, "201");
    assert_synced(&small, "the small blob", |path| path.contains(&format!("/data/sha256/{}/{hex}", &hex[..3])));
    assert_synced(&small, "the small blob's directory", |path| path.ends_with(&format!("/data/sha256/{}", &hex[..3])));
    assert_synced(&small, "the Raft log, for the small blob", |path| path.ends_with("/raft.redb"));
    assert!(!small.iter().any(|path| path.contains("/staging")), "{small:?}");
    cluster.finish().await;
}

/// The writes that must survive the power cut.
#[derive(Default)]
struct AcknowledgedWrites {
    images: Vec<(String, Image)>,
    /// Location, content, acknowledged offset.
    sessions: Vec<(String, Content, u64)>,
}

type Journal = Arc<Mutex<AcknowledgedWrites>>;

fn with_journal<T>(journal: &Journal, action: impl FnOnce(&mut AcknowledgedWrites) -> T) -> T {
    action(&mut journal.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Alternately pushes an image and leaves an upload half done, until the task is aborted or a request fails.
async fn push_continuously(registry: Registry, seed: u64, layer: u64, journal: Journal) {
    for number in 0.. {
        let image_seed = seed.wrapping_mul(7919).wrapping_add(number);
        let tag = format!("t{image_seed}");
        let image = Image::new(image_seed, &[1500, layer]);
        if registry.push_image("team/app", &tag, &image).await.is_err() {
            return;
        }
        with_journal(&journal, |journal| journal.images.push((tag, image)));
        let content = Content::new(image_seed + 1, 40_000);
        let Ok(location) = registry.start_upload("team/app").await else { return };
        let Ok(location) = registry.patch(&location, 0, content.slice(0..30_000)).await else { return };
        with_journal(&journal, |journal| journal.sessions.push((location, content, 30_000)));
    }
}

async fn assert_nothing_is_lost(registry: &Registry, journal: &Journal) {
    let AcknowledgedWrites { images, sessions } = with_journal(journal, std::mem::take);
    for (tag, image) in &images {
        let pulled = registry.pull_image_with_retries("team/app", tag, image, WAIT_TIMEOUT).await;
        pulled.unwrap_or_else(|error| panic!("acknowledged tag {tag} was lost: {error:?}"));
    }
    for (location, content, offset) in &sessions {
        let status = registry.expect(HttpRequest::new(Method::GET, location), StatusCode::NO_CONTENT).await;
        let status = status.unwrap_or_else(|error| panic!("an acknowledged session was lost: {error:?}"));
        let last: u64 = status.header("range").trim_start_matches("0-").parse().expect("a range");
        assert!(last + 1 >= *offset, "{offset} bytes were acknowledged, the session is at {}", last + 1);
        let rest = content.slice(last + 1..content.len());
        let finish = || registry.finish_upload(location, content.digest(), Payload::Literal(rest.clone()));
        retry_until(Instant::now() + WAIT_TIMEOUT, finish).await.expect("the upload resumes after the power cut");
        let pulled = registry.pull_blob("team/app", content.digest(), content.len()).await;
        pulled.expect("the resumed upload has the right bytes");
    }
    println!("{} images and {} sessions survived the power cut", images.len(), sessions.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn power_cut_loses_no_acknowledged_write() {
    cut_power(None, scale::scaled(3, 30)).await;
}

/// With a bucket, the disk holds only staged uploads and multipart markers instead of the blobs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn power_cut_loses_no_acknowledged_write_with_bucket() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(server) = MinioServer::start_or_skip(directory.path(), &["only"]) else { return };
    cut_power(Some(&server), scale::scaled(1, 12)).await;
    assert!(server.dangling_markers().is_empty(), "{:?}", server.dangling_markers());
}

async fn cut_power(bucket: Option<&MinioServer>, cuts: u64) {
    let seed = scale::seed("durability power");
    let mut random = Random::new(seed);
    let allowed = bucket.map_or(Vec::new(), |_| ALLOWED_LOG_CODES.to_vec());
    let mut cluster = Cluster::uninitialized(1, Options { allowed, ..Options::default() }).await;
    cluster.configure(0, &bucket.map_or(Vec::new(), |server| server.settings("only", "")));
    let layer = bucket.map_or(PIECE_BYTES + 10, |_| 17_000_000);
    let image = cluster.directory().join("disk.img");
    let disk = match Disk::mount(&image, &cluster.regions[0].data(), 1024) {
        Ok(disk) => disk,
        Err(reason) => {
            skip(Requirement::Mounts, &reason);
            return;
        }
    };
    cluster.restart(0);
    cluster.init(0).await;
    cluster.await_ready().await;
    for cut in 0..cuts {
        let journal = Journal::default();
        let mut writers = JoinSet::new();
        for writer in 0..3 {
            writers.spawn(push_continuously(cluster.at(0), seed + 10 * cut + writer, layer, journal.clone()));
        }
        // Cut the power after a random number of pushes, while others are in flight.
        let enough = 3 + random.below(bucket.map_or(8, |_| 3)) as usize;
        wait::until("pushes before the power cut", WAIT_TIMEOUT, || async {
            let count = with_journal(&journal, |journal| journal.images.len());
            if count >= enough { Ok(()) } else { Err(format!("{count} of {enough}")) }
        })
        .await;
        cluster.regions[0].process().pause();
        disk.cut_power().expect("the power can be cut");
        cluster.kill(0);
        writers.shutdown().await;
        disk.unmount().expect("nothing has a file open");
        disk.power_on().expect("the disk mounts after the power cut");
        cluster.restart(0);
        cluster.await_pushable(&cluster.regions[0]).await;
        assert_nothing_is_lost(&cluster.at(0), &journal).await;
    }
    cluster.stop(0).await;
    drop(disk);
    cluster.finish().await;
}

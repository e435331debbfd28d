//! On-disk corruption of blobs and state. Clients get the correct bytes from another region, and the node repairs
//! itself.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use http::{Method, StatusCode};
use tests::binaries;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES, sha256};
use tests::image::{Blob, Manifest};
use tests::registry::retry_until;
use tests::{logs, scale, wait};

/// The data file of a blob in a region's store.
fn replica_path(region: &Region, digest: &str) -> Option<PathBuf> {
    let hex = digest.rsplit(':').next().unwrap_or_default();
    let is_data = |path: &PathBuf| {
        let text = path.to_string_lossy();
        text.contains("/data/sha256/") && !text.ends_with(".groups") && !text.contains("quarantine")
    };
    region.files(hex).into_iter().find(is_data)
}

#[derive(Clone, Copy, Debug)]
enum Corruption {
    FirstByte,
    ByteInTheMiddle,
    LastByte,
    Truncated,
    Emptied,
    Deleted,
    ChunkHashesDeleted,
    ChunkHashesGarbled,
}

const CORRUPTIONS: [Corruption; 8] = [
    Corruption::FirstByte,
    Corruption::ByteInTheMiddle,
    Corruption::LastByte,
    Corruption::Truncated,
    Corruption::Emptied,
    Corruption::Deleted,
    Corruption::ChunkHashesDeleted,
    Corruption::ChunkHashesGarbled,
];

fn flip_bit(file: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(file).expect("the copy can be opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("the copy is that long");
    file.write_all_at(&[byte[0] ^ 0x10], at).expect("the copy can be written");
}

fn truncate(file: &Path, len: u64) {
    let file = fs::File::options().write(true).open(file).expect("the copy can be opened");
    file.set_len(len).expect("the file can be truncated");
}

impl Corruption {
    fn inject(self, file: &Path) {
        let len = fs::metadata(file).expect("the file exists").len();
        let hashes_file = PathBuf::from(format!("{}.groups", file.display()));
        match self {
            Corruption::FirstByte => flip_bit(file, 0),
            Corruption::ByteInTheMiddle => flip_bit(file, len / 2),
            Corruption::LastByte => flip_bit(file, len - 1),
            Corruption::Truncated => truncate(file, len - 1000),
            Corruption::Emptied => truncate(file, 0),
            Corruption::Deleted => fs::remove_file(file).expect("the copy can be removed"),
            Corruption::ChunkHashesDeleted if hashes_file.exists() => {
                fs::remove_file(hashes_file).expect("the chunk hashes can be removed")
            }
            Corruption::ChunkHashesGarbled if hashes_file.exists() => flip_bit(&hashes_file, 3),
            Corruption::ChunkHashesDeleted | Corruption::ChunkHashesGarbled => {}
        }
    }
}

/// Pulls without retries. Other regions have the blob, so local corruption must be invisible to the client.
async fn pull(cluster: &Cluster, region: usize, content: &Content, corruption: Corruption) {
    let pulled = cluster.at(region).pull_blob("team/app", content.digest(), content.len()).await;
    pulled.unwrap_or_else(|error| panic!("{corruption:?}: {error:?}"));
}

/// Succeeds if the region's replica matches its digest.
fn check_intact(region: &Region, content: &Content) -> Result<(), String> {
    let path = replica_path(region, content.digest()).ok_or_else(|| "no copy".to_owned())?;
    let found = sha256(&fs::read(&path).map_err(|error| error.to_string())?);
    if found == content.digest() { Ok(()) } else { Err(format!("{} is {found}", path.display())) }
}

/// Pulls until the replica is repaired. For a few seconds the region may serve from memory and not detect the
/// corruption.
async fn await_repair(cluster: &Cluster, victim: usize, content: &Content, corruption: Corruption) {
    let description = format!("the replica to be repaired after {corruption:?}");
    wait::until(&description, WAIT_TIMEOUT, || async {
        pull(cluster, victim, content, corruption).await;
        check_intact(&cluster.regions[victim], content)
    })
    .await;
}

async fn check_all_corruptions(len: u64) {
    let seed = scale::seed("corruption");
    let allowed = vec!["copies_missing", "copy_lost", "quarantine_trimmed"];
    let cluster = Cluster::start(3, Options { allowed, ..Options::default() }).await;
    let contents: Vec<Content> = (0..CORRUPTIONS.len() as u64).map(|number| Content::new(seed + number, len)).collect();
    for content in &contents {
        let pushed = cluster.at(0).push_blob("team/app", &Blob::Generated(content.clone())).await;
        pushed.expect("the blob is accepted");
    }
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    // Cover both uploaded replicas (region 0) and fetched replicas (region 1).
    for victim in [0, 1] {
        for (content, corruption) in contents.iter().zip(CORRUPTIONS) {
            let path = replica_path(&cluster.regions[victim], content.digest()).expect("every region holds every blob");
            corruption.inject(&path);
            await_repair(&cluster, victim, content, corruption).await;
            pull(&cluster, victim, content, corruption).await;
        }
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn corrupt_multi_chunk_blob_is_repaired_and_never_served() {
    check_all_corruptions(scale::scaled(3, 16) * PIECE_BYTES + 4321).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_single_chunk_blob_is_repaired_and_never_served() {
    check_all_corruptions(50_000).await;
}

fn cli(arguments: &[&str]) -> String {
    let output = binaries::cli().args(arguments).stdin(Stdio::null()).output().expect("cluster-cli runs");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn get_text(cluster: &Cluster, region: usize, path: &str) -> String {
    let response = cluster.at(region).send(HttpRequest::new(Method::GET, path)).await.expect("the region responds");
    assert_eq!(response.status, StatusCode::OK, "{path}");
    response.text()
}

/// If all blobs are missing, the disk is probably not mounted. The node marks nothing as lost, serves through other
/// regions, and reports the problem until the operator confirms the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn loss_of_all_blobs_requires_operator_confirmation() {
    const CONFIRM_COMMAND: &str = "cluster-cli sync --confirm-loss";
    let seed = scale::seed("corruption loss");
    // After the confirmation, replicas that the pulls found missing may be marked lost individually.
    let allowed = vec!["too_many_missing_copies", "copies_missing", "blob_loss_confirmed", "copy_lost"];
    let mut cluster = Cluster::start(3, Options { allowed, ..Options::default() }).await;
    let contents: Vec<Content> = (0..15).map(|number| Content::new(seed + number, 5_000 + number)).collect();
    for content in &contents {
        let pushed = cluster.at(0).push_blob("team/app", &Blob::Generated(content.clone())).await;
        pushed.expect("the blob is accepted");
    }
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let victim = 1;
    cluster.stop(victim).await;
    for content in &contents {
        let path = replica_path(&cluster.regions[victim], content.digest()).expect("every region holds every blob");
        fs::remove_file(path).expect("the copy can be removed");
    }
    cluster.restart(victim);
    wait::until("the node to request confirmation", WAIT_TIMEOUT, || async {
        let status = cluster.regions[victim].status().await?;
        let needs_confirmation = status.degraded.iter().any(|description| description.contains(CONFIRM_COMMAND));
        if needs_confirmation { Ok(()) } else { Err(format!("{:?}", status.degraded)) }
    })
    .await;
    for content in &contents {
        pull(&cluster, victim, content, Corruption::Deleted).await;
    }
    let status = cluster.regions[victim].status().await.expect("the node responds");
    assert_eq!(status.corrupt_replicas, 0, "replicas were marked lost without confirmation");
    let node = cluster.regions[victim].endpoint();
    let ready = get_text(&cluster, victim, "/readyz").await;
    assert!(ready.contains(CONFIRM_COMMAND), "{ready}");
    assert!(get_text(&cluster, victim, "/metrics").await.contains("\nlongshore_confirm_loss 1\n"));
    assert!(cli(&["status", "--endpoint", &node]).contains(CONFIRM_COMMAND));
    assert!(cli(&["status", "--json", "--endpoint", &node]).contains("\"confirm_loss\":true"));
    assert!(cli(&["sync", "--node", &node]).contains("add --confirm-loss"));

    assert!(cli(&["sync", "--node", &node, "--confirm-loss"]).contains("loss confirmed"));
    for content in &contents {
        wait::until("the replica to be restored", WAIT_TIMEOUT, || async {
            check_intact(&cluster.regions[victim], content)
        })
        .await;
    }
    assert!(get_text(&cluster, victim, "/metrics").await.contains("\nlongshore_confirm_loss 0\n"));
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

/// Corrupts the state pages whose first row is a manifest body, by pointing the end of the first key outside the page.
fn corrupt_manifest_pages(state: &Path) {
    const BODIES: u8 = 0x1a;
    let bytes = fs::read(state).expect("the state of a stopped node can be read");
    let file = fs::File::options().write(true).open(state).expect("the state of a stopped node can be written");
    // A redb leaf page has type 1, a padding byte, the row count, the key and value end offsets, and then the keys.
    let begins_with_body = |page: &[u8]| {
        let rows = usize::from(u16::from_le_bytes([page[2], page[3]]));
        page[0] == 1 && page.get(4 + 8 * rows) == Some(&BODIES)
    };
    let pages = bytes.as_chunks::<4096>().0.iter().enumerate().skip(1).filter(|(_, page)| begins_with_body(*page));
    let pages: Vec<usize> = pages.map(|(at, _)| at).collect();
    assert!(!pages.is_empty(), "no page with manifest bodies found");
    for at in pages {
        file.write_all_at(&[0xff; 4], at as u64 * 4096 + 4).expect("the state can be written");
    }
}

/// The state file opens, but log replay hits corrupt pages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn corrupt_state_during_replay_is_repaired_without_a_restart() {
    // The backlog can share a page with the corrupted rows.
    let allowed = vec!["backlog_unreadable", "state_rows_corrupt", "diverged_leader_stepping_down"];
    let mut cluster = Cluster::start(3, Options { allowed, ..Options::default() }).await;
    let push = async |cluster: &Cluster, region: usize, number: u64| {
        let text = "x".repeat(3000);
        let body = format!(r#"{{"schemaVersion":2,"manifests":[],"annotations":{{"text":"{text}","n":"{number}"}}}}"#);
        let put = HttpRequest::new(Method::PUT, format!("/v2/team/app/manifests/v{number}"))
            .header("content-type", "application/vnd.oci.image.index.v1+json")
            .payload(Payload::Literal(body.into()));
        let response = cluster.at(region).send(put).await.expect("the region responds");
        assert_eq!(response.status, StatusCode::CREATED, "{}", response.text());
    };
    for number in 0..20 {
        push(&cluster, 0, number).await;
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    let victim = cluster.follower().await;
    let state = cluster.regions[victim].data().join("state.redb");
    let older = state.with_extension("older");
    cluster.stop(victim).await;
    fs::copy(&state, &older).expect("a stopped node's state can be copied");
    cluster.restart(victim);
    cluster.await_ready().await;
    for number in 20..60 {
        push(&cluster, victim, number).await;
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;

    cluster.stop(victim).await;
    fs::rename(&older, &state).expect("the older state replaces the newer");
    corrupt_manifest_pages(&state);
    cluster.restart(victim);
    assert!(!logs::await_code(&cluster.regions[victim].log(), "state_rows_corrupt").await.is_empty());
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.await_ready().await;
    push(&cluster, victim, 60).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn state_corrupted_during_downtime_gives_no_false_404() {
    const TAG: &str = "a-tag-that-is-easy-to-find";
    let allowed = vec!["state_rows_corrupt", "diverged_leader_stepping_down", "unfit_leader_stepping_down"];
    let mut cluster = Cluster::start(3, Options { allowed, ..Options::default() }).await;
    cluster.at(0).put_manifest("team/app", TAG, &Manifest::padded_index(1, 100)).await.expect("the push succeeds");
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    let victim = cluster.follower().await;
    cluster.stop(victim).await;
    let path = cluster.regions[victim].data().join("state.redb");
    let mut bytes = fs::read(&path).expect("the state is readable");
    let found: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(TAG.as_bytes())).collect();
    assert!(!found.is_empty(), "the state holds the tag");
    for at in found {
        bytes[at + TAG.len() - 1] = b'x';
    }
    fs::write(&path, bytes).expect("the state is writable");

    cluster.restart(victim);
    let (registry, deadline) = (cluster.at(victim), tokio::time::Instant::now() + WAIT_TIMEOUT);
    retry_until(deadline, || registry.manifest("team/app", TAG)).await.expect("the node returns 503, then 200");
    assert!(!logs::await_code(&cluster.regions[victim].log(), "state_rows_corrupt").await.is_empty());
    cluster.finish().await;
}

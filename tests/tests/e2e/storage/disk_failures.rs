//! Failing, full and stalled disks. Pulls continue, writes fail as retryable or with an unknown outcome, and every
//! acknowledged write is present once the disk recovers.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use http::{Method, StatusCode};
use rustix::fs::{FileType, Mode};
use test_support::skip::{Requirement, skip};
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES};
use tests::image::{Blob, Image, Manifest};
use tests::power::Disk;
use tests::registry::{Registry, RegistryError};
use tests::source_registry::SourceRegistry;
use tests::strace::Strace;
use tests::{logs, scale, wait};

/// The exit code with which a node requests a restart.
const RESTART_EXIT_CODE: i32 = 75;

fn disk_failure_options() -> Options {
    let allowed = vec![
        "blob_disk_out_of_inodes",
        "exiting_for_restart",
        "log_purge_failed",
        "log_write_failed",
        "metadata_disk_full",
        "pull_log_failed",
        "proposal_after_raft_stopped",
        "raft_shutdown_failed",
        "raft_stopped",
        "raft_storage_unavailable",
        "state_sync_failed",
        "task_failed",
        // Readers of a state file whose write has failed.
        "backlog_unreadable",
        "gc_sweep_failed",
        "reconciliation_failed",
        "request_storage_failed",
        "state_hashes_unreadable",
    ];
    let settings = vec![("raft.state_cache_bytes", "\"1MiB\"".to_owned())];
    Options { allowed, settings, ..Options::default() }
}

/// Asserts that every kind of write fails as retryable or with an unknown outcome.
async fn assert_writes_are_refused(registry: &Registry, image: &Image) {
    let opened = registry.start_upload("team/app").await;
    assert!(matches!(opened, Err(RegistryError::Unavailable(_))), "POST uploads: {opened:?}");
    let put = registry.put_manifest("team/app", "late", &image.manifest).await;
    assert!(matches!(put, Err(RegistryError::Unavailable(_) | RegistryError::Unknown(_))), "PUT manifest: {put:?}");
    let request = HttpRequest::new(Method::DELETE, "/v2/team/app/manifests/v1").payload(Payload::Empty);
    let deleted = registry.expect(request, StatusCode::ACCEPTED).await;
    assert!(matches!(deleted, Err(RegistryError::Unavailable(_) | RegistryError::Unknown(_))), "DELETE: {deleted:?}");
}

/// Waits until pulls are served from local state with a stale warning.
async fn await_stale_pulls(registry: &Registry, image: &Image) {
    wait::until("pulls to be marked stale", WAIT_TIMEOUT, || async {
        let pulled = registry.pull_image("team/app", "v1", image).await.map_err(|error| format!("{error:?}"))?;
        if pulled.is_stale { Ok(()) } else { Err("no stale warning yet".to_owned()) }
    })
    .await;
}

/// Waits until the node's disk probe has failed.
async fn await_probe(region: &Region) {
    wait::until("the disk probe to fail", WAIT_TIMEOUT, || async {
        let found = !logs::with_code(&region.log(), "raft_storage_unavailable").is_empty();
        if found { Ok(()) } else { Err("no probe failure logged yet".to_owned()) }
    })
    .await;
}

/// Waits for the node to exit after its disk recovers, and restarts it.
async fn await_exit_and_restart(cluster: &mut Cluster, index: usize) {
    let status = cluster.regions[index].process_mut().await_exit(WAIT_TIMEOUT).await;
    assert_eq!(status.code(), Some(RESTART_EXIT_CODE), "{status}");
    cluster.kill(index);
    cluster.restart(index);
}

/// Temporarily fails fsync for one of the leader's files. Another region must take over while the old leader serves
/// pulls. Returns the recovered cluster and one of its images, or `None` if strace is unavailable.
async fn check_leader_fsync_failure(name: &str) -> Option<(Cluster, Image)> {
    let seed = scale::seed("disk fails");
    let mut cluster = Cluster::start(3, disk_failure_options()).await;
    let first = Image::new(seed, &[2000, PIECE_BYTES + 5]);
    cluster.at(0).push_image("team/app", "v1", &first).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let victim = cluster.leader().await;
    let other = (victim + 1) % 3;
    let registry = cluster.at(victim);

    let data = cluster.regions[victim].data();
    let (file, probe) = (data.join(name).display().to_string(), data.join("probe").display().to_string());
    let inject = ["-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:error=EIO", "-o", "/dev/null"];
    let arguments = [&["-P", &file, "-P", &probe][..], &inject].concat();
    let strace = match Strace::attach(&cluster.regions[victim], &arguments).await {
        Ok(strace) => strace,
        Err(reason) => {
            skip(Requirement::Strace, &reason);
            return None;
        }
    };
    // Writes committed by the other regions force the victim to write to its disk.
    let second = Image::new(seed + 1, &[3000, 17]);
    let pushed = cluster.at(other).push_image_with_retries("team/app", "v2", &second, WAIT_TIMEOUT).await;
    pushed.expect("the two healthy regions accept pushes");
    await_stale_pulls(&registry, &first).await;
    assert_writes_are_refused(&registry, &second).await;
    await_probe(&cluster.regions[victim]).await;
    await_stale_pulls(&registry, &first).await;
    assert!(
        cluster.regions[victim].process_mut().exit_status().is_none(),
        "the node must keep running while the disk fails"
    );

    drop(strace);
    await_exit_and_restart(&mut cluster, victim).await;
    cluster.await_ready().await;
    for (tag, image) in [("v1", &first), ("v2", &second)] {
        let pulled = registry.pull_image_with_retries("team/app", tag, image, WAIT_TIMEOUT).await;
        pulled.unwrap_or_else(|error| panic!("acknowledged tag {tag} cannot be pulled: {error:?}"));
    }
    registry.push_image_with_retries("team/app", "v3", &second, WAIT_TIMEOUT).await.expect("writes resume");
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    Some((cluster, second))
}

/// Makes opening a blob hang on the leader. The node must step down and report the stalled disk.
async fn check_leader_blob_stall(cluster: &mut Cluster, image: &Image) {
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    let victim = cluster.leader().await;
    let blob = image.blobs.last().expect("an image has blobs");
    let digest = blob.digest();
    let files = cluster.regions[victim].files(digest.trim_start_matches("sha256:"));
    let is_data = |file: &&PathBuf| {
        let text = file.to_string_lossy();
        text.contains("/data/sha256/") && !text.ends_with(".groups")
    };
    let file = files.iter().find(is_data).expect("the leader has the blob");
    let saved = cluster.directory().join("aside");
    std::fs::rename(file, &saved).expect("the blob can be moved");
    // Opening a FIFO blocks until it has a writer, which simulates a stalled disk.
    rustix::fs::mknodat(rustix::fs::CWD, file, FileType::Fifo, Mode::RWXU, 0).expect("a pipe can be made");
    let registry = cluster.at(victim);
    let pulls = async {
        loop {
            drop(registry.pull_blob("team/app", &digest, blob.len()).await);
            wait::retry_pause().await;
        }
    };
    let region = &cluster.regions[victim];
    let steps_down = wait::until("another region to lead", WAIT_TIMEOUT, || async {
        let status = region.status().await?;
        let reports_stall = status.degraded.iter().any(|reason| reason.contains("the blob disk is stalled"));
        if reports_stall && !status.is_leader { Ok(()) } else { Err(format!("{:?}", status.degraded)) }
    });
    tokio::select! {
        () = pulls => {}
        () = steps_down => {}
    }
    cluster.kill(victim);
    std::fs::rename(&saved, file).expect("the blob can be moved back");
    cluster.restart(victim);
    cluster.await_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leader_serves_pulls_and_restarts_after_log_fsync_failure() {
    if let Some((cluster, _)) = check_leader_fsync_failure("raft.redb").await {
        cluster.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn leader_steps_down_on_state_fsync_failure_or_blob_stall() {
    if let Some((mut cluster, image)) = check_leader_fsync_failure("state.redb").await {
        check_leader_blob_stall(&mut cluster, &image).await;
        cluster.finish().await;
    }
}

/// The bytes available to unprivileged users.
fn free_bytes(directory: &Path) -> u64 {
    let space = rustix::fs::statvfs(directory).expect("statvfs succeeds");
    space.f_bavail * space.f_frsize
}

/// Grows `file` until only `left` bytes are free on its file system.
fn fill_disk(file: &Path, left: u64) {
    let directory = file.parent().expect("the file has a parent directory");
    let mut ballast = File::options().append(true).create(true).open(file).expect("the ballast can be made");
    for piece in [PIECE_BYTES, 4096] {
        let block = vec![7; usize::try_from(piece).expect("a piece fits into memory")];
        while free_bytes(directory) >= left + piece {
            if ballast.write_all(&block).and_then(|()| ballast.sync_data()).is_err() {
                break;
            }
        }
    }
}

async fn start_on_small_disk() -> Option<(Cluster, Disk)> {
    let mut cluster = Cluster::uninitialized(1, disk_failure_options()).await;
    let image = cluster.directory().join("disk.img");
    match Disk::mount(&image, &cluster.regions[0].data(), 256) {
        Ok(disk) => {
            cluster.restart(0);
            cluster.init(0).await;
            cluster.await_ready().await;
            Some((cluster, disk))
        }
        Err(reason) => {
            skip(Requirement::Mounts, &reason);
            None
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cache_makes_room_for_pushes() {
    let Some((mut cluster, disk)) = start_on_small_disk().await else { return };
    let source = SourceRegistry::start().await;
    let add = format!("upstream create hub --url {} {}", source.url(), source.allow_flags());
    crate::access::roles::owner(&cluster).run(add.trim()).await;
    let registry = cluster.at(0);
    for (tag, image) in [("v1", Image::new(1, &[16 * PIECE_BYTES])), ("v2", Image::new(2, &[100]))] {
        source.push_image("app", tag, &image).await;
        registry.pull_image("hub/app", tag, &image).await.expect("the cache serves the image");
    }
    // The harness keeps a reserve of 64 MiB.
    fill_disk(&cluster.regions[0].data().join("ballast"), 72 * PIECE_BYTES);
    let cached = Image::new(1, &[16 * PIECE_BYTES]).blobs[1].digest().replace("sha256:", "");
    wait::until("the older image to be evicted", WAIT_TIMEOUT, || async {
        let file = cluster.regions[0].files("blobs").into_iter().find(|file| file.to_string_lossy().contains(&cached));
        file.map_or(Ok(()), |file| Err(format!("{file:?} exists")))
    })
    .await;
    cluster.stop(0).await;
    drop(disk);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn disk_below_reserve_rejects_uploads() {
    let seed = scale::seed("disk full");
    let Some((mut cluster, disk)) = start_on_small_disk().await else { return };
    let registry = cluster.at(0);
    let image = Image::new(seed, &[2000, PIECE_BYTES + 5]);
    registry.push_image("team/app", "v1", &image).await.expect("the push succeeds");
    let ballast = cluster.regions[0].data().join("ballast");
    // The harness keeps a reserve of 64 MiB.
    fill_disk(&ballast, 48 * PIECE_BYTES);

    let content = Content::new(seed + 1, 3 * PIECE_BYTES);
    let reason = wait::until("uploads to be refused", WAIT_TIMEOUT, || async {
        match registry.push_blob("team/app", &Blob::Generated(content.clone())).await {
            Err(RegistryError::Unavailable(reason)) => Ok(reason),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert!(reason.contains("full"), "the error does not mention the full disk: {reason}");
    let pulled = registry.pull_image("team/app", "v1", &image).await.expect("pulls continue");
    assert!(!pulled.is_stale, "a full blob store must not make reads stale");
    registry.put_manifest("team/app", "v2", &image.manifest).await.expect("metadata writes can use the reserve");
    // The reported free space can be up to a second old.
    wait::until("the region to report a full disk", WAIT_TIMEOUT, || async {
        let ready = registry.send(HttpRequest::new(Method::GET, "/readyz?for=push")).await;
        let ready = ready.map_err(|failure| format!("{failure:?}"))?;
        let reports_full = ready.status == StatusCode::SERVICE_UNAVAILABLE && ready.text().contains("full");
        if reports_full { Ok(()) } else { Err(ready.text()) }
    })
    .await;

    std::fs::remove_file(&ballast).expect("the ballast can be removed");
    let pushed = || async {
        let pushed = registry.push_blob("team/app", &Blob::Generated(content.clone())).await;
        pushed.map_err(|error| format!("{error:?}"))
    };
    wait::until("uploads to resume automatically", WAIT_TIMEOUT, pushed).await;
    registry.pull_blob("team/app", content.digest(), content.len()).await.expect("the blob is intact");
    cluster.stop(0).await;
    drop(disk);
    cluster.finish().await;
}

/// Creates empty files in `directory` until only `left` inodes are free.
fn use_up_inodes(directory: &Path, left: u64) {
    std::fs::create_dir_all(directory).expect("the directory can be made");
    let free = rustix::fs::statvfs(directory).expect("statvfs succeeds").f_favail;
    for number in left..free {
        // The node may have taken the last ones meanwhile.
        File::create(directory.join(format!("{left}-{number}"))).ok();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn blobs_leave_inodes_free_and_a_node_without_any_restarts() {
    let Some((mut cluster, disk)) = start_on_small_disk().await else { return };
    let registry = cluster.at(0);
    let image = Image::new(1, &[2000]);
    registry.push_image("team/app", "v1", &image).await.expect("the push succeeds");
    let ballast = cluster.regions[0].data().join("ballast");
    use_up_inodes(&ballast, 1000);
    let other = Image::new(2, &[2000]);
    let refusal = registry.push_image("team/app", "v2", &other).await.expect_err("the inodes are reserved");
    assert!(matches!(&refusal, RegistryError::Unavailable(reason) if reason.contains("full")), "{refusal:?}");

    cluster.stop(0).await;
    use_up_inodes(&ballast, 0);
    cluster.restart(0);
    registry.pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT).await.expect("the node serves pulls");

    std::fs::remove_dir_all(&ballast).expect("the ballast can be removed");
    registry.push_image_with_retries("team/app", "v2", &other, WAIT_TIMEOUT).await.expect("pushes resume");
    cluster.stop(0).await;
    drop(disk);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn node_keeps_its_memory_out_of_core_dumps() {
    let cluster = Cluster::start(1, Options::default()).await;
    let process = PathBuf::from(format!("/proc/{}", cluster.regions[0].process().id()));
    let limits = std::fs::read_to_string(process.join("limits")).unwrap();
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).unwrap();
    assert_eq!(Vec::from_iter(limit.split_whitespace()), ["0", "0", "bytes"]);
    assert_eq!(std::fs::read_to_string(process.join("coredump_filter")).unwrap(), "00000000\n");
    cluster.finish().await;
}

async fn assert_all_is_served(registry: &Registry, image: &Image, manifests: &[Manifest]) {
    registry.pull_image("team/app", "v1", image).await.expect("pulls continue");
    for manifest in manifests {
        let fetched = registry.manifest("team/app", &manifest.digest).await.expect("an acknowledged write is readable");
        assert!(fetched.body == manifest.body, "{}", manifest.digest);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn full_disk_serves_pulls_across_restarts_and_recovers() {
    let seed = scale::seed("disk brimful");
    let Some((mut cluster, disk)) = start_on_small_disk().await else { return };
    let registry = cluster.at(0);
    let image = Image::new(seed, &[2000, PIECE_BYTES + 5]);
    registry.push_image("team/app", "v1", &image).await.expect("the push succeeds");
    // Exceed the state cache, so that most reads go to disk.
    let manifests: Vec<Manifest> = (1..=30).map(|number| Manifest::padded_index(seed + number, 200_000)).collect();
    for manifest in &manifests {
        registry.put_manifest("team/app", &manifest.digest, manifest).await.expect("the manifest is accepted");
    }
    // The commit index is persisted with the next entry. Without this write, the restarted node could not know that the
    // last manifest was committed.
    registry.put_manifest("team/app", "next", &manifests[0]).await.expect("the manifest is accepted");
    let ballast = cluster.regions[0].data().join("ballast");
    fill_disk(&ballast, 16 * PIECE_BYTES);
    wait::until("the region to report a full disk", WAIT_TIMEOUT, || async {
        let ready = registry.send(HttpRequest::new(Method::GET, "/readyz?for=push")).await;
        let body = ready.map_err(|failure| format!("{failure:?}"))?.text();
        if body.contains("the metadata disk is full") { Ok(()) } else { Err(body) }
    })
    .await;
    fill_disk(&ballast, 0);
    assert_all_is_served(&registry, &image, &manifests).await;
    assert_writes_are_refused(&registry, &image).await;
    let result = registry.start_upload("team/app").await;
    let blames_disk = matches!(&result, Err(RegistryError::Unavailable(reason)) if reason.contains("is full") && !reason.contains("cut off"));
    assert!(blames_disk, "the error must blame the disk, not the network: {result:?}");
    assert!(cluster.regions[0].process_mut().exit_status().is_none(), "the node must keep running");
    cluster.kill(0);
    cluster.restart(0);
    await_stale_pulls(&registry, &image).await;
    assert_all_is_served(&registry, &image, &manifests).await;
    assert_writes_are_refused(&registry, &image).await;

    std::fs::remove_file(&ballast).expect("the ballast can be removed");
    cluster.await_pushable(&cluster.regions[0]).await;
    registry.push_image("team/app", "last", &image).await.expect("writes resume");
    // The stale warning clears with the next read index probe, which may come one heartbeat after the first write.
    wait::until("the region to be a full member again", WAIT_TIMEOUT, || async {
        let pulled = registry.pull_image("team/app", "v1", &image).await.expect("an acknowledged write is readable");
        if pulled.is_stale { Err("pulls are still marked stale".to_owned()) } else { Ok(()) }
    })
    .await;

    // Kill the node before these writes are durable in the state file. It must replay them with no free space.
    let last: Vec<Manifest> = (31..=45).map(|number| Manifest::padded_index(seed + number, 200_000)).collect();
    for manifest in &last {
        registry.put_manifest("team/app", &manifest.digest, manifest).await.expect("writes resume");
    }
    cluster.regions[0].process().pause();
    fill_disk(&ballast, 0);
    cluster.kill(0);
    cluster.restart(0);
    await_stale_pulls(&registry, &image).await;
    assert_all_is_served(&registry, &image, &manifests).await;
    std::fs::remove_file(&ballast).expect("the ballast can be removed");
    cluster.await_pushable(&cluster.regions[0]).await;
    assert_all_is_served(&registry, &image, &last).await;
    // The node recovered without a restart, and must still shut down cleanly.
    cluster.stop(0).await;
    drop(disk);
    cluster.finish().await;
}

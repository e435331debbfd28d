//! An empty region receives a large snapshot and resumes the transfer after a crash. Writes continue, and memory stays
//! bounded on both nodes. Replaying a long log at startup also uses bounded memory.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tests::cluster::{Cluster, Options, Region, WAIT_TIMEOUT};
use tests::content::{Content, PIECE_BYTES, Random};
use tests::image::{INDEX, Manifest};
use tests::metrics::metric;
use tests::registry::Registry;
use tests::{heap, scale, wait};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long a large transfer, or a long replay, may take on a slow machine.
const LONG_TIMEOUT: Duration = Duration::from_secs(900);
const WRITERS: u64 = 4;

/// A manifest of about `len` bytes that does not compress.
fn incompressible_manifest(seed: u64, len: u64) -> Manifest {
    let mut random = Random::new(seed);
    let padding: String = (0..len / 16).map(|_| format!("{:016x}", random.next())).collect();
    let body =
        json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [], "annotations": {"org.example.words": padding}});
    Manifest::new(INDEX, Bytes::from(body.to_string()))
}

async fn fill(registry: &Registry, seed: u64, mebibytes: u64) {
    for number in 0..mebibytes {
        let manifest = incompressible_manifest(seed + number, PIECE_BYTES);
        let put = registry.put_manifest("bulk/app", &format!("m{number}"), &manifest).await;
        put.unwrap_or_else(|error| panic!("manifest {number}: {error:?}"));
    }
}

/// The size of the region's first file that matches `name`, or 0 if there is none.
fn file_size(region: &Region, name: &str) -> u64 {
    region.files(name).first().and_then(|path| fs::metadata(path).ok()).map_or(0, |metadata| metadata.len())
}

/// Background writers that put small manifests and record each latency.
struct WriteLoad {
    times: Arc<Mutex<Vec<Duration>>>,
    stop: Arc<AtomicBool>,
    writers: JoinSet<Result<(), String>>,
}

impl WriteLoad {
    fn start(cluster: &Cluster, region: usize, seed: u64) -> WriteLoad {
        let mut load = WriteLoad { times: Arc::default(), stop: Arc::default(), writers: JoinSet::new() };
        let number = Arc::new(AtomicU64::new(seed << 20));
        for writer in 0..WRITERS {
            let registry = cluster.at(region);
            let (times, stop, number) = (load.times.clone(), load.stop.clone(), number.clone());
            load.writers.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let manifest = incompressible_manifest(number.fetch_add(1, Ordering::Relaxed), 500);
                    let started = Instant::now();
                    let put = registry.put_manifest("bulk/app", &format!("w{writer}"), &manifest).await;
                    put.map_err(|error| format!("a write failed after {:?}: {error:?}", started.elapsed()))?;
                    times.lock().unwrap_or_else(PoisonError::into_inner).push(started.elapsed());
                }
                Ok(())
            });
        }
        load
    }

    fn count(&self) -> u64 {
        self.times.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    /// Stops the writers, and prints and returns the p99 latency.
    async fn finish(mut self, phase: &str) -> Duration {
        let has_enough = || async { (self.count() >= 100).then_some(()).ok_or_else(|| self.count().to_string()) };
        wait::until("enough writes for a 99th percentile", WAIT_TIMEOUT, has_enough).await;
        self.stop.store(true, Ordering::Relaxed);
        while let Some(done) = self.writers.join_next().await {
            done.expect("no writer panics").expect("all writes succeed");
        }
        let mut times = std::mem::take(&mut *self.times.lock().unwrap_or_else(PoisonError::into_inner));
        times.sort_unstable();
        let percentile = |percent: usize| times.get(times.len() * percent / 100).copied().unwrap_or_default();
        let (median, p99) = (percentile(50), percentile(99));
        println!("{phase}: {} manifest puts by {WRITERS} writers, median {median:?}, p99 {p99:?}", times.len());
        p99
    }
}

async fn assert_memory_bounded(region: &Region, before: u64, label: &str) {
    let peak = heap::usage(region.process()).await.peak_bytes;
    println!("{label}: before {} MiB, peak {} MiB", before / PIECE_BYTES, peak / PIECE_BYTES);
    let rise = peak.saturating_sub(before);
    assert!(rise <= scale::ABOVE_IDLE_BYTES_MAX, "{label} rose {} MiB above what it used before", rise / PIECE_BYTES);
}

/// Kills a region while it receives a snapshot. Returns the bytes on its disk and the snapshot's total size.
async fn kill_during_transfer(cluster: &mut Cluster, receiver: usize, leader: usize) -> (u64, u64) {
    let total = wait::until("part of the snapshot to arrive", LONG_TIMEOUT, || async {
        let total = file_size(&cluster.regions[leader], ".spool");
        let received = file_size(&cluster.regions[receiver], "incoming.part");
        if total > 0 && received > total / 8 { Ok(total) } else { Err(format!("{received} of {total} bytes")) }
    })
    .await;
    cluster.kill(receiver);
    let persisted = file_size(&cluster.regions[receiver], "incoming.part");
    println!("killed after receiving {persisted} of {total} bytes");
    assert!(0 < persisted && persisted < total, "the kill did not interrupt the transfer");
    (persisted, total)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn snapshot_transfer_resumes_after_crash() {
    let seed = scale::seed("snapshots");
    let mebibytes = scale::scaled(40, 1024);
    let mut cluster = start_two_of_three_regions().await;
    let leader = cluster.leader().await;
    fill(&cluster.at(leader), seed, mebibytes).await;

    let load = WriteLoad::start(&cluster, leader, seed + 1);
    let enough = scale::scaled(400, 4000);
    wait::until("writes before the transfer", LONG_TIMEOUT, || async {
        let count = load.count();
        if count >= enough { Ok(()) } else { Err(format!("{count} of {enough}")) }
    })
    .await;
    let p99_before = load.finish("before").await;
    wait::until("the large writes to be purged from the log", LONG_TIMEOUT, || async {
        let purged = metric(&cluster.regions[leader], "longshore_log_purged_revision").await?;
        if purged > mebibytes { Ok(()) } else { Err(format!("purged up to {purged}")) }
    })
    .await;
    let sender_before = heap::usage(cluster.regions[leader].process()).await.bytes;

    // Slow the link enough to kill the transfer partway and to measure concurrent writes.
    cluster.mesh.as_mut().expect("meshed").throttle(2, mebibytes * PIECE_BYTES / 10);
    let load = WriteLoad::start(&cluster, leader, seed + 2);
    cluster.restart(2);
    cluster.join(2, leader, None).await;
    let (persisted, total) = kill_during_transfer(&mut cluster, 2, leader).await;
    cluster.partition(2);
    cluster.restart(2);
    wait::until("the region to start again", WAIT_TIMEOUT, || cluster.regions[2].status()).await;
    let receiver_before = heap::usage(cluster.regions[2].process()).await.bytes;
    let writes_before = load.count();
    cluster.heal(2);
    wait::until("the snapshot to be installed", LONG_TIMEOUT, || async {
        let installed = metric(&cluster.regions[2], "longshore_snapshots_installed_total").await?;
        if installed > 0 { Ok(()) } else { Err("not installed yet".to_owned()) }
    })
    .await;
    // Each writer may have had one write in flight before.
    assert!(load.count() > writes_before + WRITERS, "the transfer blocks writes");
    let counter = async |name: &str| metric(&cluster.regions[2], name).await.expect("a running region has metrics");
    let resumed = counter("longshore_snapshot_resumed_bytes_total").await;
    let received = counter("longshore_snapshot_received_bytes_total").await;
    println!("resumed at byte {resumed} and received {received} more");
    assert_eq!(
        (resumed, received),
        (persisted, total - persisted),
        "bytes received before the crash must not be sent again"
    );
    let p99 = load.finish("meanwhile").await;
    println!("p99 meanwhile is {:.2} times p99 before", p99.as_secs_f64() / p99_before.as_secs_f64().max(1e-9));
    assert_memory_bounded(&cluster.regions[leader], sender_before, "the sender").await;
    assert_memory_bounded(&cluster.regions[2], receiver_before, "the receiver").await;

    cluster.await_ready().await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    for number in [0, mebibytes - 1] {
        let fetched = cluster.at(2).manifest("bulk/app", &format!("m{number}")).await.expect("the state arrived");
        assert!(
            fetched.body == incompressible_manifest(seed + number, PIECE_BYTES).body,
            "the manifest has the wrong bytes"
        );
    }
    cluster.finish().await;
}

/// The worst case for replay: an almost empty state file and a log with every later write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn long_log_replay_uses_bounded_memory() {
    let seed = scale::seed("snapshots log");
    let mebibytes = scale::scaled(100, 511);
    let mut cluster = Cluster::start(1, Options { counts_heap: true, ..Options::default() }).await;
    cluster
        .at(0)
        .put_manifest("bulk/app", "first", &incompressible_manifest(seed, 1000))
        .await
        .expect("the write succeeds");
    cluster.stop(0).await;
    let state = cluster.regions[0].data().join("state.redb");
    let early = cluster.directory().join("early-state");
    fs::copy(&state, &early).expect("a stopped region's state can be copied");
    cluster.restart(0);
    cluster.await_pushable(&cluster.regions[0]).await;
    fill(&cluster.at(0), seed + 1, mebibytes).await;
    // The caches of log and state are as full now as they will be after the start.
    let idle = heap::usage(cluster.regions[0].process()).await.bytes;
    cluster.kill(0);
    fs::rename(&early, &state).expect("a dead region's state can be replaced");

    cluster.restart(0);
    wait::until("the region to start", LONG_TIMEOUT, || async {
        let status = cluster.regions[0].status().await?;
        if status.is_store_open { Ok(()) } else { Err(format!("applied {}", status.applied)) }
    })
    .await;
    let log = metric(&cluster.regions[0], "longshore_log_bytes").await.expect("a running region has metrics");
    let purged = metric(&cluster.regions[0], "longshore_log_purged_revision").await;
    println!("started with a log of {:.1} MiB, all of it applied again", log as f64 / PIECE_BYTES as f64);
    assert!(log >= mebibytes * PIECE_BYTES && purged == Ok(0), "the log holds {log} bytes, purged up to {purged:?}");
    assert_memory_bounded(&cluster.regions[0], idle, "a start with a long log").await;
    let fetched = cluster.at(0).manifest("bulk/app", &format!("m{}", mebibytes - 1)).await.expect("the state is back");
    assert!(
        fetched.body == incompressible_manifest(seed + mebibytes, PIECE_BYTES).body,
        "the manifest has the wrong bytes"
    );
    let last = Content::new(1, 10);
    cluster.at(0).push_blob("bulk/app", &tests::image::Blob::Generated(last)).await.expect("writes resume");
    cluster.finish().await;
}

async fn start_two_of_three_regions() -> Cluster {
    // The caches keep their default sizes, for which the docs state the memory bound. An empty region has to fill them.
    let settings = vec![
        ("raft.snapshot_every", "20".to_owned()),
        ("raft.log_entries_kept", "10".to_owned()),
        // A busy machine loses the quorum for moments. Writes wait that out instead of being refused.
        ("reads.failover_wait_max", "\"30s\"".to_owned()),
    ];
    let mut cluster = Cluster::uninitialized(3, Options { settings, counts_heap: true, ..Options::meshed() }).await;
    cluster.restart(0);
    cluster.restart(1);
    cluster.init(0).await;
    cluster.join(1, 0, None).await;
    cluster.await_ready().await;
    cluster
}

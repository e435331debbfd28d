//! Concurrent clients push, mount, tag, delete and list in one repository through a round-robin load balancer.
//!
//! Only documented retryable errors are allowed. The history, including the final state of every region, must be
//! linearizable.

use std::sync::Arc;
use std::time::Duration;

use tests::balancer::Balancer;
use tests::client::Client;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::concurrent::{Actor, Fixtures, Recorder, RegionClient};
use tests::history::{Contradiction, check};
use tests::{heap, scale};
use tokio::task::JoinSet;
use tokio::time::Instant;

const CLIENTS: usize = 32;

/// Pairs of operation and status that a run must produce to have enough coverage.
const REQUIRED_OUTCOMES: &[(&str, &str)] = &[
    ("push blob", "201"),
    ("mount", "201"),
    ("mount", "202"),
    ("mount from anywhere", "201"),
    ("delete blob", "202"),
    ("delete blob", "404"),
    ("delete blob", "405"),
    ("put manifest", "201"),
    ("put manifest", "400"),
    ("put if absent", "201"),
    ("put if absent", "412"),
    ("put if match", "201"),
    ("put if match", "412"),
    ("delete manifest", "202"),
    ("delete manifest", "404"),
    ("delete tag", "202"),
    ("delete tag", "404"),
    ("read tag", "200"),
    ("read tag", "404"),
    ("read manifest", "200"),
    ("read manifest", "404"),
    ("head blob", "200"),
    ("head blob", "404"),
    ("get blob", "200"),
    ("get blob", "404"),
    ("list tags", "200"),
    ("list referrers", "200"),
];

/// Disables lease reads in the last region.
fn options() -> Options {
    let last_region_settings = vec![("reads.lease", "\"off\"".to_owned())];
    Options { last_region_settings, counts_heap: true, ..Options::default() }.with_long_waits()
}

fn single_endpoint(address: &str) -> Vec<RegionClient> {
    vec![RegionClient { index: 0, http: Client::new(address) }]
}

fn has_required_outcomes(record: &Recorder) -> bool {
    REQUIRED_OUTCOMES.iter().all(|(kind, outcome)| record.count(kind, outcome) > 0)
}

/// Runs the clients for the planned time, or longer if a required outcome has not occurred yet.
async fn run_workload(cluster: &Cluster, record: &Arc<Recorder>, fixtures: &Arc<Fixtures>, seed: u64) {
    let balancer = Balancer::listen(cluster.regions.iter().map(|region| region.http.to_string()).collect()).await;
    let duration = Duration::from_secs(scale::scaled(12, 120));
    let (half, until) = (Instant::now() + duration / 2, Instant::now() + duration);
    let mut clients = JoinSet::new();
    for number in 1..=CLIENTS {
        let is_finished = {
            let record = record.clone();
            move || {
                Instant::now() >= until && (has_required_outcomes(&record) || Instant::now() >= until + WAIT_TIMEOUT)
            }
        };
        clients
            .spawn(Actor::new(number, single_endpoint(&balancer.address()), record, fixtures, seed).run(is_finished));
    }
    tokio::time::sleep_until(half).await;
    // With the last region as leader, reads use a quorum round trip instead of the lease.
    let last = cluster.regions.last().expect("three regions");
    tests::wait::until("the leadership transfer", WAIT_TIMEOUT, || async {
        last.admin().await?.transfer_leader(last.name).await
    })
    .await;
    while let Some(result) = clients.join_next().await {
        result.expect("the client task does not panic");
    }
}

/// Reads everything directly from each region and adds the results to the history.
async fn read_final_state(cluster: &Cluster, record: &Arc<Recorder>, fixtures: &Arc<Fixtures>) {
    for (index, region) in cluster.regions.iter().enumerate() {
        let number = CLIENTS + 1 + index;
        Actor::new(number, single_endpoint(&region.http.to_string()), record, fixtures, 0).read_everything().await;
    }
}

/// Asserts that the upload sessions on disk are the ones that clients left open.
fn assert_sessions(cluster: &Cluster, record: &Recorder) {
    let (left, forwarded) = (record.sessions(), record.forwarded_sessions());
    let (mut open, mut forgotten) = (0, 0);
    for region in &cluster.regions {
        for file in region.files("/staging/") {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let Some(session) = name.strip_suffix(".record") else { continue };
            let is_forgotten = forwarded.contains(session);
            // A session that another node reopened keeps the first half of its key.
            let is_known = left.iter().chain(&forwarded).any(|known| known.starts_with(&session[..session.len() / 2]));
            assert!(is_known, "{}: leaked upload session {}", region.name, file.display());
            open += usize::from(!is_forgotten);
            forgotten += usize::from(is_forgotten);
        }
    }
    println!("{} uploads were left open, {open} of them have a record", left.len());
    println!("{} were finished through another region, {forgotten} of them remain on disk", forwarded.len());
    assert!(forgotten * 10 <= forwarded.len(), "too many finished uploads remain on disk");
}

fn assert_linearizable(record: &Recorder, fixtures: &Fixtures) {
    let wrong = record.violations();
    assert!(wrong.is_empty(), "{} invalid responses:\n{}", wrong.len(), wrong[..wrong.len().min(20)].join("\n"));
    let events = record.events();
    let summary = check(&fixtures.contents, &events).unwrap_or_else(|Contradiction { findings, .. }| {
        panic!("the history of {} clients is not linearizable:\n  {}", CLIENTS, findings.join("\n  "));
    });
    println!("{} events checked: {summary:?}", events.len());
    assert!(summary.listings > 0, "insufficient coverage: {summary:?}");
    for (kind, outcome) in REQUIRED_OUTCOMES {
        assert!(record.count(kind, outcome) > 0, "{kind} never returned {outcome}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn concurrent_workload_is_linearizable() {
    let seed = scale::seed("crowd");
    let fixtures = Arc::new(Fixtures::new(seed));
    let record = Arc::new(Recorder::default());
    let cluster = Cluster::start(3, options()).await;
    Actor::new(0, single_endpoint(&cluster.regions[0].http.to_string()), &record, &fixtures, seed).prepare().await;
    let mut idle = Vec::new();
    for region in &cluster.regions {
        idle.push(heap::usage(region.process()).await.bytes);
    }
    let started = Instant::now();
    run_workload(&cluster, &record, &fixtures, seed).await;
    let (requests, seconds) = (record.requests(), started.elapsed().as_secs_f64());
    println!("{requests} requests from {CLIENTS} clients in {seconds:.1} s ({:.0}/s)", requests as f64 / seconds);
    print!("{}", record.table());
    let [refused, busy, unknown] = ["503", "429", "504"].map(|status| record.total(status));
    println!("503: {refused}, 429: {busy}, 504: {unknown}, marked stale: {}", record.stale());
    print!("{}", record.refusals());

    read_final_state(&cluster, &record, &fixtures).await;
    assert_linearizable(&record, &fixtures);
    // Without partitions, every write has a known outcome and every read is linearizable.
    assert_eq!((unknown, record.stale()), (0, 0), "unknown outcomes, stale responses");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    assert_sessions(&cluster, &record);
    for (region, idle) in cluster.regions.iter().zip(idle) {
        let rise = heap::usage(region.process()).await.peak_bytes.saturating_sub(idle);
        println!("{}: {} KiB above idle", region.name, rise / 1024);
        assert!(rise <= scale::ABOVE_IDLE_BYTES_MAX, "{}: {rise} bytes above idle", region.name);
    }
    cluster.finish().await;
}

//! How long writes pause when one of a region's three zones is killed or stopped.
//!
//! One client moves a tag back to back at a follower, while another node gets SIGKILL or SIGTERM. The result is the
//! longest gap between two writes.

use std::cell::Cell;
use std::time::Duration;

use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::registry::Registry;
use tests::wait;
use tokio::time::{Instant, sleep};

use super::{push, settle};
use crate::options::Options;
use crate::report::{Row, summary};

const REPOSITORY: &str = "bench/failures";
/// How long the client writes before the event, and after it.
const MARGIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    None,
    Kill,
    Stop,
}

struct Case {
    name: &'static str,
    event: Event,
    is_leader: bool,
    target: &'static str,
}

/// The election after the first kill ends all suspensions, which would otherwise double from round to round.
const CASES: [Case; 5] = [
    Case { name: "the leader's zone is killed", event: Event::Kill, is_leader: true, target: "2,000 ms" },
    Case { name: "a follower's zone is killed", event: Event::Kill, is_leader: false, target: "2,000 ms" },
    Case { name: "the leader stops gracefully", event: Event::Stop, is_leader: true, target: "no pause" },
    Case { name: "a follower stops gracefully", event: Event::Stop, is_leader: false, target: "no pause" },
    Case { name: "no node stops", event: Event::None, is_leader: false, target: "–" },
];

/// What one client saw.
#[derive(Default)]
struct Writes {
    /// The longest time between two acknowledgements.
    longest_gap: Duration,
    failures: u64,
}

pub(super) async fn measure(options: &Options, cluster: &mut Cluster) -> Result<Vec<Row>, String> {
    let image = Image::new(1_000, &[4096]);
    push(&cluster.at(0), REPOSITORY, "base", &image).await?;
    let mut samples = CASES.each_ref().map(|_| Vec::new());
    for round in 0..options.rounds() {
        for (case, samples) in CASES.iter().zip(&mut samples) {
            samples.push(observe(cluster, case, round, &image).await?);
        }
    }
    let row = |(case, samples): (&Case, Vec<Writes>)| {
        let gaps_ms: Vec<f64> = samples.iter().map(|writes| writes.longest_gap.as_secs_f64() * 1e3).collect();
        let failures: u64 = samples.iter().map(|writes| writes.failures).sum();
        let result = format!("{}; {failures} requests failed", summary(&gaps_ms, "ms"));
        Row::new(format!("Longest gap between writes when {}", case.name), result, case.target)
    };
    Ok(CASES.iter().zip(samples).map(row).collect())
}

/// Writes at a follower, while the event hits one of the other two members. Then restarts that member.
async fn observe(cluster: &mut Cluster, case: &Case, round: usize, image: &Image) -> Result<Writes, String> {
    let [leader, follower, writer] = [0, 1, 2].map(|offset| (round + offset) % 3);
    let victim = if case.is_leader { leader } else { follower };
    settle(cluster, leader).await;
    let client = cluster.at(writer);
    let is_finished = Cell::new(false);
    let event = async {
        sleep(MARGIN).await;
        match case.event {
            Event::None => {}
            Event::Kill => cluster.kill(victim),
            Event::Stop => cluster.stop(victim).await,
        }
        sleep(MARGIN).await;
        is_finished.set(true);
    };
    let (writes, ()) = tokio::join!(write_continuously(&client, image, &is_finished), event);
    if case.event != Event::None {
        cluster.restart(victim);
        cluster.await_ready().await;
    }
    writes
}

/// Sends manifest PUTs back to back, and ends with one that was acknowledged.
async fn write_continuously(client: &Registry, image: &Image, is_finished: &Cell<bool>) -> Result<Writes, String> {
    let mut writes = Writes::default();
    let mut acknowledged = Instant::now();
    let other = Manifest::index(&[&image.manifest]);
    // Alternating the manifests makes each PUT a tag move.
    for manifest in [&other, &image.manifest].into_iter().cycle() {
        while let Err(error) = client.put_manifest(REPOSITORY, "latest", manifest).await {
            if !error.is_retryable() || acknowledged.elapsed() > WAIT_TIMEOUT {
                return Err(format!("a manifest PUT failed: {error:?}"));
            }
            writes.failures += 1;
            wait::retry_pause().await;
        }
        writes.longest_gap = writes.longest_gap.max(acknowledged.elapsed());
        acknowledged = Instant::now();
        if is_finished.get() {
            break;
        }
    }
    Ok(writes)
}

//! The latency and throughput of linearizable tag GETs at a follower.
//!
//! For latency, GETs are sent at a fixed rate without waiting for earlier responses, and the times include the client's
//! own work. For throughput, the connections alternate between the follower and a separate cluster of one region.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tests::cluster::Cluster;
use tests::image::Image;
use tokio_stream::wrappers::IntervalStream;

use super::regions::{FOLLOWER, Regions};
use crate::load::{self, Target, default_cluster};
use crate::options::Options;
use crate::report::{Row, median, number, percentile, summary};

const READ_INTERVAL: Duration = Duration::from_millis(5);
const READS_IN_FLIGHT_MAX: usize = 256;
const IDLE_DURATION: Duration = Duration::from_secs(4);
const BUSY_DURATION: Duration = Duration::from_secs(10);

pub(super) async fn measure(options: &Options, regions: &Regions) -> Result<Vec<Row>, String> {
    let idle = latency(regions, options.scaled(IDLE_DURATION)).await?;
    let is_done = Cell::new(false);
    let reading = async { latency(regions, options.scaled(BUSY_DURATION)).await.inspect(|_| is_done.set(true)) };
    let writing = try_join_all((0..3).map(|region| push_until(regions, region, &is_done)));
    let (busy, _) = tokio::try_join!(reading, writing)?;
    let rows = vec![
        Row::new("Linearizable tag GET at a follower", idle, "p50 2 ms"),
        Row::new("The same while other repositories are written", busy, "p50 2 ms, p99 5 ms"),
        Row::new("Tag GETs at a follower, against a single region", throughput(options, regions).await?, "0.9 ×"),
    ];
    regions.check_leader().await?;
    Ok(rows)
}

/// Sends reads at a fixed rate. A client that waited for each response would count a long stall only once.
async fn latency(regions: &Regions, duration: Duration) -> Result<String, String> {
    let client = regions.cluster.at(FOLLOWER);
    let ticks = IntervalStream::new(tokio::time::interval(READ_INTERVAL));
    let reads =
        ticks.take(duration.div_duration_f64(READ_INTERVAL) as usize).map(|_| regions.read_tag(&client, "latest"));
    let times: Vec<Duration> = reads.buffer_unordered(READS_IN_FLIGHT_MAX).try_collect().await?;
    let [p50, p99] = [50, 99].map(|percent| number(percentile(times.iter().map(Duration::as_secs_f64), percent) * 1e3));
    Ok(format!("p50 {p50} ms, p99 {p99} ms"))
}

async fn push_until(regions: &Regions, region: usize, is_done: &Cell<bool>) -> Result<(), String> {
    let (client, repository) = (regions.cluster.at(region), format!("bench/writer-{region}"));
    while !is_done.get() {
        let pushed = client.push_image(&repository, "latest", &Image::new(regions.next_seed(), &[4096])).await;
        pushed.map_err(|error| format!("a push to {repository} failed: {error:?}"))?;
    }
    Ok(())
}

async fn throughput(options: &Options, regions: &Regions) -> Result<String, String> {
    let single = Cluster::start(1, default_cluster()).await;
    let targets = [&regions.cluster.regions[FOLLOWER], &single.regions[0]].map(Target::from);
    let mut rounds = Vec::new();
    for round in 0..2 * options.rounds() {
        let mut rates = [0.0; 2];
        for side in [round % 2, 1 - round % 2] {
            let samples = load::run(options, &targets[side], "manifests --count 8 --gets 10000000").await?;
            rates[side] = samples.last().ok_or("`cluster-cli bench` printed no result")?.per_second;
        }
        rounds.push(rates);
    }
    let ratios: Vec<f64> = rounds.iter().map(|[follower, single]| follower / single).collect();
    Ok(format!("{}/s; {}", number(median(rounds.iter().map(|rates| rates[0]))), summary(&ratios, "×")))
}

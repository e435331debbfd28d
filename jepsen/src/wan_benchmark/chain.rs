//! How long one image takes to reach any number of regions, each of which has one uplink.

use futures_util::future::try_join_all;
use tests::process::cpu_seconds;
use tokio::time::Instant;

use super::clients::Image;
use super::plot::Arrival;
use super::reference::distribution;
use crate::link::Pair;
use crate::regions::{MIB, Path, Regions, time};
use crate::testbed::Host;

const ROUND_TRIP_MS: u64 = 100;
/// The regions, the uplink in Mbit/s, and the image in MiB. More regions get slower links, so that one machine can
/// run them all.
const CLUSTERS: [(usize, u64, u64); 5] = [(3, 100, 128), (4, 100, 128), (5, 100, 128), (9, 50, 96), (12, 40, 72)];
/// The layers of a typical image, in thousandths of its size.
const LAYERS: [u64; 20] = [312, 188, 125, 94, 62, 47, 31, 31, 23, 19, 14, 12, 10, 9, 8, 6, 5, 2, 1, 1];

const CITIES: [&str; 6] = ["Dallas", "London", "Frankfurt", "São Paulo", "Tokyo", "Sydney"];
/// The round trips in milliseconds between IBM Cloud's regions in those cities, as averages of 3 February to 3 March
/// 2024. The source is `_include-segments/network-latency.md` in the GitHub repository `ibm-cloud-docs/vpc`.
const CITY_ROUND_TRIPS_MS: [[u64; 6]; 6] = [
    [0, 113, 123, 144, 142, 185],
    [113, 0, 12, 186, 247, 272],
    [123, 12, 0, 196, 237, 260],
    [145, 185, 196, 0, 285, 326],
    [141, 246, 237, 286, 0, 117],
    [185, 271, 260, 329, 117, 0],
];
const CITY_INDEXES: [usize; 6] = [0, 1, 2, 3, 4, 5];
const CITY_UPLINK_MBIT: u64 = 50;
const CITY_LAYER_BYTES: u64 = 48 * MIB;

/// Returns, for each cluster, the seconds until every region has the image with one layer.
pub(super) async fn measure(host: &Host, regions_max: usize) -> Result<Vec<f64>, String> {
    let mut seconds = Vec::new();
    println!(
        "| Regions | Image | Layers | Uplink | Limit | Push | Every region has it | Copies from the origin | \
         Cores busy | CPU time of a node for each GiB |"
    );
    println!("| --: | --: | --: | --: | --: | --: | --: | --: | --: | --: |");
    for (count, mbit, mib) in CLUSTERS.into_iter().take_while(|(count, ..)| *count <= regions_max) {
        let regions = Regions::start(host, count, Path::new(1000, ROUND_TRIP_MS, 0.0)).await?;
        let rate = Path::new(mbit, ROUND_TRIP_MS, 0.0).link().rate;
        regions.testbed.wan.limit_uplink(rate);
        let bytes = mib * MIB;
        let mut blobs = 0;
        for layers in [vec![bytes], LAYERS.map(|share| bytes * share / 1000).to_vec()] {
            let image = Image::new(&layers)?;
            blobs += layers.len() as u64 + 1;
            let sent = || (1..count).map(|to| regions.testbed.wan.sent_bytes((0, to))).sum::<u64>();
            let before = sent();
            let cpu = CpuTicks::read()?;
            let node_cpu = mean_cpu_seconds(&regions, count).await;
            let started = Instant::now();
            let push = image.crane_push(&regions.reference(0, "app")).await?;
            try_join_all((1..count).map(|index| regions.await_blobs(index, blobs))).await?;
            let took = started.elapsed();
            seconds.extend((layers.len() == 1).then_some(took.as_secs_f64()));
            let node_cpu = mean_cpu_seconds(&regions, count).await - node_cpu;
            println!(
                "| {count} | {mib} MiB | {} | {mbit} Mbit/s | {:.1} s | {push:.1?} | {took:.1?} | {:.2} | \
                 {:.0}% | {:.1} s |",
                layers.len(),
                bytes as f64 / rate as f64,
                (sent() - before) as f64 / bytes as f64,
                CpuTicks::read()?.busy_percent_since(cpu),
                node_cpu * 1024.0 / mib as f64
            );
        }
    }
    Ok(seconds)
}

/// The CPU time of the nodes so far, divided by their number.
async fn mean_cpu_seconds(regions: &Regions, count: usize) -> f64 {
    let mut seconds = 0.0;
    for index in 0..count {
        let node = regions.member(index).node.lock().await;
        seconds += node.process.as_ref().map_or(0.0, |process| cpu_seconds(process.id()));
    }
    seconds / count as f64
}

/// Pushes one layer to each city in turn, and shows which hops carried it.
pub(super) async fn around_the_world(host: &Host) -> Result<(), String> {
    let regions = Regions::create(host, CITIES.len(), Path::new(1000, ROUND_TRIP_MS, 0.0))?;
    let wan = &regions.testbed.wan;
    let round_trip_ms = |(from, to): Pair| CITY_ROUND_TRIPS_MS.get(from).and_then(|row| row.get(to)).copied();
    wan.set_baseline(|pair| Path::new(1000, round_trip_ms(pair).unwrap_or(0), 0.0).link());
    regions.form_cluster(CITIES.len()).await?;
    let rate = Path::new(CITY_UPLINK_MBIT, 0, 0.0).link().rate;
    wan.limit_uplink(rate);
    println!("| Chain | Sum of round trips | Limit | Push | Every region has it |\n| --- | --: | --: | --: | --: |");
    for origin in 0..CITIES.len() {
        let image = Image::new(&[CITY_LAYER_BYTES])?;
        let sent =
            || CITY_INDEXES.map(|from| CITY_INDEXES.map(|to| if from == to { 0 } else { wan.sent_bytes((from, to)) }));
        let before = sent();
        let others = || CITY_INDEXES.into_iter().filter(|index| *index != origin);
        let statuses = try_join_all(others().map(|index| regions.member(index).status())).await?;
        let started = Instant::now();
        let line = format!(
            "{} crane push --insecure . {}",
            regions.member(origin).command_prefix(),
            regions.reference(origin, &format!("app-{origin}"))
        );
        let push = image.time(&line).await?;
        // An image has a config besides its layer.
        let arrivals =
            others().zip(&statuses).map(|(index, status)| regions.await_blobs(index, status.fetched_blobs + 2));
        try_join_all(arrivals).await?;
        let took = started.elapsed();
        let after = sent();
        let chain = busiest_path(origin, |(from, to)| after[from][to] - before[from][to]);
        let names = Vec::from_iter(chain.iter().map(|index| CITIES[*index])).join(", ");
        let sum_ms: u64 = chain.windows(2).filter_map(|hop| round_trip_ms((hop[0], hop[1]))).sum();
        let limit = CITY_LAYER_BYTES as f64 / rate as f64;
        println!("| {names} | {sum_ms} ms | {limit:.1} s | {push:.1?} | {took:.1?} |");
    }
    Ok(())
}

/// From each city, follows the link that carried the most bytes to one that is not on the path yet.
fn busiest_path(origin: usize, bytes: impl Fn(Pair) -> u64) -> Vec<usize> {
    let mut path = vec![origin];
    let mut from = origin;
    while let Some(to) = CITY_INDEXES.into_iter().filter(|to| !path.contains(to)).max_by_key(|to| bytes((from, *to))) {
        path.push(to);
        from = to;
    }
    path
}

/// crane pushes from the first region to a Distribution registry in every region, to all in parallel.
pub(super) async fn compare_with_distribution(host: &Host, longshore: Vec<f64>) -> Result<Vec<Arrival>, String> {
    println!("\n| Regions | Copies into Distribution |\n| --: | --: |");
    let mut arrivals = Vec::new();
    for ((count, mbit, mib), longshore) in CLUSTERS.into_iter().zip(longshore) {
        let regions = Regions::create(host, count, Path::new(1000, ROUND_TRIP_MS, 0.0))?;
        let servers = try_join_all((0..count).map(|index| distribution(&regions, index))).await?;
        let rate = Path::new(mbit, ROUND_TRIP_MS, 0.0).link().rate;
        regions.testbed.wan.limit_uplink(rate);
        let image = Image::new(&[mib * MIB])?;
        let origin = regions.member(0).command_prefix();
        let lines =
            Vec::from_iter(servers.iter().map(|(_, to)| format!("{origin} crane push --insecure . {to}/app:v1")));
        let took = time(try_join_all(lines.iter().map(|line| image.time(line)))).await?;
        println!("| {count} | {took:.1?} |");
        let limit = (mib * MIB) as f64 / rate as f64;
        arrivals.push(Arrival { regions: count, limit, longshore, distribution: took.as_secs_f64() });
    }
    Ok(arrivals)
}

/// The machine's processor time since it started.
#[derive(Clone, Copy)]
struct CpuTicks {
    idle: u64,
    total: u64,
}

impl CpuTicks {
    fn read() -> Result<CpuTicks, String> {
        let text = std::fs::read_to_string("/proc/stat").map_err(|error| format!("cannot read /proc/stat: {error}"))?;
        // The first line has user, nice, system, idle, iowait, irq, softirq and steal time. See proc_stat(5).
        let ticks: Vec<u64> = text.split_whitespace().skip(1).take(8).filter_map(|word| word.parse().ok()).collect();
        Ok(CpuTicks { idle: ticks.iter().skip(3).take(2).sum(), total: ticks.iter().sum() })
    }

    fn busy_percent_since(self, before: CpuTicks) -> f64 {
        100.0 - 100.0 * (self.idle - before.idle) as f64 / (self.total - before.total).max(1) as f64
    }
}

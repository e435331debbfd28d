//! How long one image takes to reach any number of regions, each of which has one uplink.

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::clients::Image;
use super::plot::Arrival;
use super::reference::distribution;
use crate::regions::{MIB, Path, Regions, time};
use crate::testbed::Host;

const ROUND_TRIP_MS: u64 = 100;
/// The regions, the uplink in Mbit/s, and the image in MiB. More regions get slower links, so that one machine can
/// run them all.
const CLUSTERS: [(usize, u64, u64); 5] = [(3, 100, 128), (4, 100, 128), (5, 100, 128), (9, 50, 96), (12, 40, 72)];
/// The layers of a typical image, in thousandths of its size.
const LAYERS: [u64; 20] = [312, 188, 125, 94, 62, 47, 31, 31, 23, 19, 14, 12, 10, 9, 8, 6, 5, 2, 1, 1];

/// Returns, for each cluster, the seconds until every region has the image with one layer.
pub(super) async fn measure(host: &Host) -> Result<Vec<f64>, String> {
    let mut seconds = Vec::new();
    println!(
        "| Regions | Image | Layers | Uplink | Limit | Push | Every region has it | Copies from the origin | Cores busy |"
    );
    println!("| --: | --: | --: | --: | --: | --: | --: | --: | --: |");
    for (count, mbit, mib) in CLUSTERS {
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
            let started = Instant::now();
            let push = image.crane_push(&regions.reference(0, "app")).await?;
            try_join_all((1..count).map(|index| regions.await_blobs(index, blobs))).await?;
            let took = started.elapsed();
            seconds.extend((layers.len() == 1).then_some(took.as_secs_f64()));
            println!(
                "| {count} | {mib} MiB | {} | {mbit} Mbit/s | {:.1} s | {push:.1?} | {took:.1?} | {:.2} | {:.0}% |",
                layers.len(),
                bytes as f64 / rate as f64,
                (sent() - before) as f64 / bytes as f64,
                CpuTicks::read()?.busy_percent_since(cpu)
            );
        }
    }
    Ok(seconds)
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

//! How long one image takes to reach any number of regions, each of which has one uplink.

use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::clients::Image;
use crate::regions::{MIB, Path, Regions};
use crate::testbed::Host;

const ROUND_TRIP_MS: u64 = 100;
/// The regions, the uplink in Mbit/s, and the image in MiB. More regions get slower links, so that one machine can
/// run them all.
const CLUSTERS: [(usize, u64, u64); 5] = [(3, 100, 128), (4, 100, 128), (5, 100, 128), (9, 50, 96), (12, 40, 72)];
/// The layers of a typical image, in thousandths of its size.
const LAYERS: [u64; 20] = [312, 188, 125, 94, 62, 47, 31, 31, 23, 19, 14, 12, 10, 9, 8, 6, 5, 2, 1, 1];

pub(super) async fn measure(host: &Host) -> Result<(), String> {
    println!("| Regions | Image | Layers | Uplink | Limit | Push | Every region has it | Copies from the origin |");
    println!("| --: | --: | --: | --: | --: | --: | --: | --: |");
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
            let started = Instant::now();
            let push = image.crane_push(&regions.reference(0, "app")).await?;
            try_join_all((1..count).map(|index| regions.await_blobs(index, blobs))).await?;
            println!(
                "| {count} | {mib} MiB | {} | {mbit} Mbit/s | {:.1} s | {push:.1?} | {:.1?} | {:.2} |",
                layers.len(),
                bytes as f64 / rate as f64,
                started.elapsed(),
                (sent() - before) as f64 / bytes as f64
            );
        }
    }
    Ok(())
}

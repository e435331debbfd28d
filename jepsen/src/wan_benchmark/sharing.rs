//! How transfers share a link, and how regions share the work.

use std::time::Duration;

use super::clients::Image;
use super::latency::median;
use crate::regions::{MIB, Path, Regions};
use crate::testbed::Host;

const PATH: Path = Path::new(100, 150, 0.0);

pub(super) async fn measure(host: &Host) -> Result<(), String> {
    println!("| At {PATH} | Result |\n| --- | --: |");
    small_beside_large(host).await?;
    limited_region(host).await
}

async fn small_beside_large(host: &Host) -> Result<(), String> {
    let regions = Regions::start(host, 3, Path { queue_ms: 1000, ..PATH }).await?;
    // Each region has one uplink, so the small push cannot avoid the large one.
    regions.testbed.wan.limit_uplink(PATH.link().rate);
    let small = async |_| Image::new(&[3 * MIB])?.crane_push(&regions.reference(0, "small")).await;
    let alone = median(small).await?;
    let large = Image::new(&[512 * MIB])?;
    let reference = regions.reference(0, "large");
    let beside = tokio::select! {
        pushed = large.crane_push(&reference) => return Err(format!("the large push ended first: {pushed:?}")),
        beside = async { tokio::time::sleep(Duration::from_secs(7)).await; median(small).await } => beside?,
    };
    let ratio = beside.div_duration_f64(alone);
    println!("| A 3 MiB image beside a large push, with a deep queue | {beside:.1?}; {ratio:.2} × its time alone |");
    Ok(())
}

async fn limited_region(host: &Host) -> Result<(), String> {
    let regions = Regions::create(host, 3, PATH)?;
    let near = Path { round_trip_ms: 20, ..PATH };
    regions.testbed.wan.set_baseline(|(from, to)| if from + to == 1 { near.link() } else { PATH.link() });
    regions.configure(1, "replication", "bandwidth = \"250kB/s\"")?;
    regions.form_cluster(3).await?;
    let image = Image::new(&[128 * MIB])?;
    let received = || [0, 2].map(|from| regions.testbed.wan.sent_bytes((from, 1))).iter().sum::<u64>();
    let before = received();
    let took = image.crane_push(&regions.reference(0, "app")).await?;
    let rate = (received() - before) as f64 / took.as_secs_f64() / 1000.0;
    println!("| 128 MiB, while the nearest region is limited to 250 kB/s | {took:.1?}; it receives {rate:.0} kB/s |");
    Ok(())
}

pub(super) async fn idle_traffic(host: &Host) -> Result<(), String> {
    const MINUTES_PER_MONTH: f64 = 30.0 * 24.0 * 60.0;
    println!("| Idle regions at {PATH} | GB a month | On the leader's links |\n| --- | --: | --: |");
    for count in [3, 12] {
        let regions = Regions::start(host, count, PATH).await?;
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let sent = || {
            let bytes = |pair| regions.testbed.wan.sent_bytes(pair) as f64 * MINUTES_PER_MONTH / 1e9;
            [pairs.clone().map(bytes).sum::<f64>(), pairs.clone().filter(|(from, to)| from * to == 0).map(bytes).sum()]
        };
        tokio::time::sleep(Duration::from_secs(15)).await;
        let before = sent();
        tokio::time::sleep(Duration::from_mins(1)).await;
        println!("| {count} | {:.0} | {:.0} |", sent()[0] - before[0], sent()[1] - before[1]);
    }
    Ok(())
}

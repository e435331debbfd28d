//! How long writes stop when a region is killed.

use futures_util::future::select_all;
use tests::cluster::WAIT_TIMEOUT;
use tests::registry::retry_until;
use tokio::time::Instant;

use super::regions::{REPOSITORY, Regions};
use crate::options::Options;
use crate::report::{Row, summary};

/// The round trips of the fault tests' wide-area scenarios.
const FAILOVER_ROUND_TRIPS_MS: [u64; 3] = [80, 150, 220];

pub(super) async fn kill_lease_holders(options: &Options, regions: &mut Regions) -> Result<Row, String> {
    let mut seconds = Vec::new();
    for round in 0..options.rounds() {
        regions.settle(round % 3).await?;
        seconds.push(time_first_write(regions, (round + 2) % 3).await?);
    }
    Ok(Row::new("First write after a follower with a lease is killed", summary(&seconds, "s"), "one lease"))
}

pub(super) async fn kill_leaders(options: &Options, regions: &mut Regions) -> Result<Row, String> {
    regions.set_round_trips(FAILOVER_ROUND_TRIPS_MS).await?;
    let mut seconds = Vec::new();
    for round in 0..2 * options.rounds() {
        regions.settle(round % 3).await?;
        seconds.push(time_first_write(regions, round % 3).await?);
    }
    Ok(Row::new("First write after the leader is killed, RTT up to 220 ms", summary(&seconds, "s"), "3 s"))
}

/// Kills a region, and returns the seconds until another one acknowledges a manifest PUT. Then restarts the region.
async fn time_first_write(regions: &mut Regions, victim: usize) -> Result<f64, String> {
    let survivors = [1, 2].map(|offset| regions.cluster.at((victim + offset) % 3));
    let (name, tag) = (regions.cluster.regions[victim].name, format!("failure-{}", regions.next_seed()));
    let killed = Instant::now();
    regions.cluster.kill(victim);
    let (tag, manifest) = (&tag, &regions.image.manifest);
    let writes = survivors.iter().map(|client| {
        Box::pin(retry_until(killed + WAIT_TIMEOUT, move || client.put_manifest(REPOSITORY, tag, manifest)))
    });
    let (written, first, _) = select_all(writes).await;
    let seconds = killed.elapsed().as_secs_f64();
    written.map_err(|error| format!("a write failed after {name} was killed: {error:?}"))?;
    eprintln!("killed {name}: first write after {seconds:.2} s");
    regions.read_tag(&survivors[1 - first], tag).await?;
    regions.cluster.restart(victim);
    regions.cluster.await_ready().await;
    Ok(seconds)
}

//! One large layer on each link: pushed, pulled in a region without a copy, and backfilled into a new region.

use super::clients::Image;
use super::plot::Speeds;
use super::reference::{distribution, iperf};
use crate::regions::{MIB, Path, Regions, TIMEOUT, mbit, time};
use crate::testbed::Host;
use crate::tool;

/// Prints a table, and returns the speeds between the hosts with BBR.
pub(super) async fn measure(host: &Host, paths: &[Path], seconds: u64) -> Result<Vec<Speeds>, String> {
    println!("| Link | Hosts | iperf3 | Distribution | Push | Cold pull | Backfill | Third region |");
    println!("| --- | --- | --: | --: | --: | --: | --: | --: |");
    let mut with_bbr = Vec::new();
    for path in paths {
        let mut copy = None;
        for (hosts, connections, control) in [("With BBR", 8, "bbr"), ("Only CUBIC", 32, "cubic")] {
            let regions = Regions::create(host, 4, *path)?;
            let plain = iperf(&regions, connections, control, seconds).await?;
            let copy = match copy {
                Some(copy) => copy,
                None => *copy.insert(copy_into_distribution(&regions, seconds).await?),
            };
            if control == "cubic" {
                regions.forbid_bbr()?;
            }
            regions.form_cluster(3).await?;
            let ([push, pull, backfill], lag) = move_layers(&regions, layer_bytes(plain, seconds)).await?;
            let cells = [push, pull, backfill].map(|own| format!("{own:.0}; {:.2} ×", own / plain)).join(" | ");
            println!("| {path} | {hosts} | {plain:.0} | {copy:.1} | {cells} | {lag:.1} s |");
            if control == "bbr" {
                with_bbr.push(Speeds { path: *path, mbit: [plain, copy, push, pull] });
            }
        }
    }
    Ok(with_bbr)
}

fn layer_bytes(mbit: f64, seconds: u64) -> u64 {
    ((mbit * 125_000.0) as u64 * seconds).next_multiple_of(MIB)
}

/// crane pushes across the link, over one CUBIC connection. The layer grows until that takes most of `seconds`.
async fn copy_into_distribution(regions: &Regions, seconds: u64) -> Result<f64, String> {
    let (_server, address) = distribution(regions, 1).await?;
    let push = format!("{} crane push --insecure . {address}/copy:v1", regions.member(0).command_prefix());
    let mut bytes = MIB;
    loop {
        let took = Image::new(&[bytes])?.time(&push).await?;
        if took.as_secs() * 3 >= seconds * 2 || bytes >= 1024 * MIB {
            return Ok(mbit(bytes, took));
        }
        bytes = layer_bytes(mbit(bytes, took), seconds);
    }
}

/// Returns the Mbit/s of a push, a cold pull and a backfill, and the seconds from the push until all regions have it.
async fn move_layers(regions: &Regions, bytes: u64) -> Result<([f64; 3], f64), String> {
    let push = Image::new(&[bytes])?.crane_push(&regions.reference(0, "pushed")).await?;
    let lag = time(async { tokio::try_join!(regions.await_blobs(1, 2), regions.await_blobs(2, 2)) }).await?;

    let cold = Image::new(&[bytes])?;
    regions.keep_local("cold").await?;
    cold.crane_push(&regions.reference(0, "cold")).await?;
    let url = format!("http://{}/v2/cold/blobs/{}", regions.member(2).http, cold.layers[0]);
    let pull = cold.time(&format!("curl -fsS -o /dev/null {url}")).await?;

    let joining = async { regions.testbed.join(regions.member(3), &mut *regions.member(3).node.lock().await).await };
    let backfilling = async {
        // The time counts from when the new region knows the layer.
        let registry = regions.registry(3);
        let manifest = || async { registry.manifest("pushed", "v1").await.map_err(|error| format!("{error:?}")) };
        let has_begun = || async {
            let received: u64 = (0..3).map(|from| regions.testbed.wan.sent_bytes((from, 3))).sum();
            if received > MIB / 4 { Ok(()) } else { Err(String::new()) }
        };
        tokio::select! {
            known = tool::until(TIMEOUT, manifest) => drop(known?),
            begun = tool::until(TIMEOUT, has_begun) => begun?,
        }
        time(regions.await_blobs(3, 2)).await
    };
    let ((), backfill) = tokio::try_join!(joining, backfilling)?;
    Ok(([push, pull, backfill].map(|took| mbit(bytes, took)), lag.as_secs_f64()))
}

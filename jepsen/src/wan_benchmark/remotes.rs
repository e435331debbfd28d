//! Downloads over HTTP: by an edge site from its centre, and by a pull-through cache from Distribution.

use std::time::Duration;

use super::clients::Image;
use super::latency::median;
use super::reference::distribution;
use crate::regions::{MIB, Path, Regions, TIMEOUT, mbit, time};
use crate::testbed::{Host, WAIT_TIMEOUT};
use crate::tool;

const ALLOWED: &str = "--allow-http --allow-network 10.91.0.0/24";

pub(super) async fn measure(host: &Host, paths: &[Path]) -> Result<(), String> {
    println!("| Link | An edge site, with BBR | With only CUBIC |\n| --- | --: | --: |");
    for path in paths {
        let with_bbr = edge_site(host, *path, true).await?;
        println!("| {path} | {with_bbr:.0} | {:.0} |", edge_site(host, *path, false).await?);
    }
    cache(host).await
}

/// Mbit/s from the 201 at the centre until the site serves the tag.
async fn edge_site(host: &Host, path: Path, has_bbr: bool) -> Result<f64, String> {
    let regions = Regions::create(host, 2, path)?;
    if !has_bbr {
        regions.forbid_bbr()?;
    }
    regions.form_cluster(1).await?;
    tool::until(WAIT_TIMEOUT, || async { regions.member(1).admin().await?.init("site", "local").await }).await?;
    let centre = regions.member(0).peer.ip();
    regions.cli(1, &format!("import start centre --from http://{centre}:5000 {ALLOWED} --follow --wait")).await?;
    let bytes = path.mbit * MIB * 3 / 4;
    Image::new(&[bytes])?.crane_push(&regions.reference(0, "app")).await?;
    let site = regions.registry(1);
    let has_tag = || async { site.manifest("app", "v1").await.map_err(|error| format!("{error:?}")) };
    Ok(mbit(bytes, time(tool::until(TIMEOUT, has_tag)).await?))
}

async fn cache(host: &Host) -> Result<(), String> {
    let path = Path::new(400, 20, 0.0);
    let regions = Regions::create(host, 2, path)?;
    regions.form_cluster(1).await?;
    let (_server, upstream) = distribution(&regions, 1).await?;
    regions.cli(0, &format!("upstream create far --prefix far --url http://{upstream} {ALLOWED}")).await?;
    let [near, far] = [0, 1].map(|index| regions.member(index).command_prefix());
    let pull = async |registry: &str, tag: String| -> Result<Duration, String> {
        let image = Image::new(&[48 * MIB, 24 * MIB, 7 * MIB, MIB, 4096])?;
        image.time(&format!("{far} crane push --insecure . {upstream}/app:{tag}")).await?;
        image.time(&format!("{near} crane pull --insecure --format=oci {registry}/app:{tag} pulled")).await
    };
    let direct = median(async |number| pull(&upstream, format!("direct-{number}")).await).await?;
    let cached = median(async |number| pull("127.0.0.1:5000/far", format!("cached-{number}")).await).await?;
    let ratio = cached.div_duration_f64(direct);
    println!("\nA cold cache at {path}: {cached:.2?} for 80 MiB, {ratio:.2} × a direct pull");
    Ok(())
}

//! The pull bandwidth of one member and of three, when a link limits each of them.
//!
//! A proxy before each member limits all its responses together. The clients pull and verify an image, first spread
//! over the members, and then all from one. The result is the ratio of the two times.

use futures_util::future::try_join_all;
use tests::cluster::Cluster;
use tests::image::Image;
use tests::proxy::Proxy;
use tests::registry::Registry;
use tokio::time::Instant;

use super::{pull, push, settle};
use crate::options::Options;
use crate::report::{Row, median, number, summary};

const REPOSITORY: &str = "bench/bandwidth";
const LINK_BYTES_PER_SECOND: u64 = 5_000_000;
/// Divides evenly among three members.
const CLIENTS: usize = 6;

pub(super) async fn measure(options: &Options, cluster: &Cluster) -> Result<Row, String> {
    let layer_bytes: u64 = if options.quick { 1 << 20 } else { 8 << 20 };
    let mut links = Vec::new();
    for node in &cluster.regions {
        let link = Proxy::listen().await.map_err(|error| format!("cannot start a proxy: {error}"))?;
        link.set_target(node.http.to_string());
        link.limit_replies(LINK_BYTES_PER_SECOND);
        links.push(link);
    }
    let mut ratios = Vec::new();
    let mut megabytes_per_second = Vec::new();
    for round in 0..options.rounds() {
        let image = Image::new(round as u64, &[layer_bytes]);
        push(&cluster.at(0), REPOSITORY, "latest", &image).await?;
        settle(cluster, 0).await;
        // The three come first, so that no earlier pull has warmed their caches.
        let three = time_pulls(&links, &image).await?;
        ratios.push(time_pulls(&links[..1], &image).await? / three);
        megabytes_per_second.push((CLIENTS as u64 * layer_bytes) as f64 / three / 1e6);
    }
    let result = format!("{}; {} MB/s", summary(&ratios, "×"), number(median(megabytes_per_second)));
    Ok(Row::new("Pull bandwidth of three members against one, each behind 5 MB/s", result, "2.7 ×"))
}

/// Returns the seconds until all clients, spread evenly over the links, have pulled and verified the image.
async fn time_pulls(links: &[Proxy], image: &Image) -> Result<f64, String> {
    let clients: Vec<Registry> =
        links.iter().cycle().take(CLIENTS).map(|link| Registry::at(link.address().to_string())).collect();
    let started = Instant::now();
    try_join_all(clients.iter().map(|client| pull(client, REPOSITORY, "latest", image))).await?;
    Ok(started.elapsed().as_secs_f64())
}

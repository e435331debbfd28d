//! Measures the size of a node's metadata, its restarts and its first listings.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use http::Method;
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Region};
use tests::wait;
use tokio::time::Instant;

use super::fill::{self, Image, Shape};
use super::scans::time_command;
use super::table::{Table, seconds};
use super::writes::Writer;
use crate::report::number;

const START_TIMEOUT: Duration = Duration::from_secs(600);
/// The node is killed after pushes of this duration, so that it has a log to replay.
const PUSHING: Duration = Duration::from_secs(2);
const MIB: f64 = 1024.0 * 1024.0;

/// The node's resident memory without its code.
pub(super) fn memory(region: &Region) -> String {
    let node = region.process();
    format!("{} MiB", number(node.resident().saturating_sub(node.resident_code()) as f64 / MIB))
}

/// The disk space of the state file. Its length is larger if the file system keeps its unused end as a hole.
pub(super) fn metadata_size(data: &Path, shape: Shape) -> Result<String, String> {
    let file = std::fs::metadata(data.join("state.redb")).map_err(|error| format!("state.redb: {error}"))?;
    let bytes = (file.blocks() * 512) as f64;
    let [total, per_image, length] = [bytes / MIB, bytes / shape.images as f64, file.len() as f64 / MIB].map(number);
    Ok(format!("{total} MiB, {per_image} bytes per image; the file's length is {length} MiB"))
}

/// Waits until the first region serves the manifest and the config of the last image.
pub(super) async fn await_first_pull(cluster: &Cluster, shape: Shape) -> Result<(), String> {
    let client = Client::new(cluster.regions[0].registry());
    let image = Image::new(shape.images - 1);
    let name = fill::repository(shape.repositories() - 1);
    wait::try_until(START_TIMEOUT, || async {
        for path in [format!("manifests/{}", image.tag), format!("blobs/{}", image.config_digest)] {
            fill::send(&client, HttpRequest::new(Method::GET, format!("/v2/{name}/{path}")), 200).await?;
        }
        Ok(())
    })
    .await
}

async fn time_start(cluster: &mut Cluster, shape: Shape) -> Result<String, String> {
    let started = Instant::now();
    cluster.restart(0);
    await_first_pull(cluster, shape).await?;
    Ok(seconds(started.elapsed()))
}

/// Starts the first region, which must be stopped.
pub(super) async fn measure(
    cluster: &mut Cluster,
    shape: Shape,
    writer: &Writer,
    table: &mut Table,
) -> Result<(), String> {
    table.add("First pull after a clean restart", Ok(time_start(cluster, shape).await?));
    cluster.await_ready().await;
    let ((), pushes) = writer.during(&cluster.regions[0].registry(), tokio::time::sleep(PUSHING)).await;
    pushes.report(table, "the first seconds");
    table.add("Resident memory after the restart", Ok(memory(&cluster.regions[0])));
    cluster.kill(0);
    table.add("First pull after `kill -9`", Ok(time_start(cluster, shape).await?));
    cluster.await_ready().await;
    let region = &cluster.regions[0];
    table.add("First `repo list --limit 100`", time_command(region, &["repo", "list", "--limit", "100"]).await);
    table.add("First `repo list`", time_command(region, &["repo", "list"]).await);
    table.add("Second `repo list`", time_command(region, &["repo", "list"]).await);
    table.add("Resident memory after the listings", Ok(memory(region)));
    Ok(())
}

//! Measures the operations that read or change all metadata, each under steady pushes.

use std::time::Duration;

use http::Method;
use serde_json::Value;
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Region};
use tokio::process::Command;
use tokio::time::Instant;

use super::ROUND_TRIP;
use super::fill::{self, Image, PREFIX, Shape};
use super::table::{Table, seconds};
use super::writes::Writer;
use crate::report::{number, percentile};
use crate::tools;

/// The longest time for one operation.
const TIMEOUT: Duration = Duration::from_hours(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PAGE_SAMPLES: usize = 10;
/// The most tags that a `last` rule can keep.
const RETAINED_MAX: u64 = 1000;

async fn run_command(region: &Region, arguments: &[&str]) -> Result<String, String> {
    let mut cli = Command::from(tests::binaries::cli());
    cli.args(arguments).args(["--endpoint", &region.endpoint()]);
    Ok(tools::run(&mut cli, TIMEOUT).await?.0)
}

pub(super) async fn time_command(region: &Region, arguments: &[&str]) -> Result<String, String> {
    let started = Instant::now();
    run_command(region, arguments).await?;
    Ok(seconds(started.elapsed()))
}

/// Waits until `condition` returns `Ok`, and returns the time since `started`. Its error says what is still missing.
async fn time_until(started: Instant, condition: impl AsyncFn() -> Result<(), String>) -> Result<String, String> {
    loop {
        match condition().await {
            Ok(()) => return Ok(seconds(started.elapsed())),
            Err(error) if started.elapsed() > TIMEOUT => return Err(format!("after {TIMEOUT:?}: {error}")),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn require(is_met: bool, missing: impl Into<String>) -> Result<(), String> {
    if is_met { Ok(()) } else { Err(missing.into()) }
}

/// Returns the `name:secret` of an account that may see everything.
pub(super) async fn create_operator(region: &Region) -> Result<String, String> {
    let secret = run_command(region, &["robot", "create", "bench"]).await?;
    run_command(region, &["grant", "bench", "all", ""]).await?;
    run_command(region, &["role", "set", "bench", "operate"]).await?;
    Ok(format!("bench:{secret}"))
}

async fn time_page(client: &Client, path: &str) -> Result<String, String> {
    let mut times_ms = Vec::new();
    for _ in 0..PAGE_SAMPLES {
        let started = Instant::now();
        fill::send(client, HttpRequest::new(Method::GET, path), 200).await?;
        times_ms.push(started.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(POLL_INTERVAL / 5).await;
    }
    let [median, slowest] = [50, 100].map(|percent| number(percentile(times_ms.iter().copied(), percent)));
    Ok(format!("{median} ms; the slowest {slowest} ms"))
}

pub(super) async fn console(region: &Region, login: &str, writer: &Writer, table: &mut Table) {
    let client = Client::new(format!("{login}@{}", region.http));
    let name = fill::repository(0);
    let pages = [
        ("front page", "/console/regions".to_owned()),
        ("prefix tree", "/console/repositories".to_owned()),
        ("search", "/console/repositories?q=build-99".to_owned()),
        ("repository", format!("/console/repository?name={name}")),
        ("image", format!("/console/image?repository={name}&reference=build-0")),
        ("trash", "/console/trash".to_owned()),
        ("regions", "/console/admin/regions".to_owned()),
    ];
    let work = async {
        for (title, path) in &pages {
            table.add(&format!("Console: {title}"), time_page(&client, path).await);
        }
    };
    let ((), pushes) = writer.during(&region.registry(), work).await;
    pushes.report(table, "the console's pages");
}

pub(super) async fn verify(region: &Region, has_two_regions: bool, writer: &Writer, table: &mut Table) {
    let (result, pushes) = writer.during(&region.registry(), time_command(region, &["verify"])).await;
    table.add(if has_two_regions { "`verify`, two regions" } else { "`verify`, one region" }, result);
    pushes.report(table, "`verify`");
}

/// Adds the second region. Returns whether it became ready.
pub(super) async fn join(cluster: &mut Cluster, writer: &Writer, table: &mut Table) -> bool {
    // `Cluster::join` would not wait long enough.
    if let Some(mesh) = &mut cluster.mesh {
        mesh.register_node(2, 1, cluster.regions[1].peer);
        mesh.delay_all(ROUND_TRIP);
    }
    cluster.restart(1);
    let member = &cluster.regions[0];
    let joiner = &cluster.regions[1];
    let revision = member.status().await.map_or(1, |status| status.applied);
    let has_state = async || -> Result<(), String> {
        let status = joiner.status().await?;
        if status.is_unjoined {
            let token = member.admin().await?.create_join_token(joiner.name).await?;
            joiner.admin().await?.join(&member.peer.to_string(), joiner.name, None, &token).await?;
        }
        require(status.applied >= revision, format!("revision {} of {revision}", status.applied))
    };
    let is_voter = async || -> Result<(), String> {
        require(member.admin().await?.cluster_status().await?.voters.len() == 2, "not a voter")
    };
    let is_ready = async || -> Result<(), String> {
        let regions = member.admin().await?.cluster_status().await?.regions;
        require(regions.iter().any(|row| row.name == joiner.name && row.is_ready), format!("{regions:?}"))
    };
    let started = Instant::now();
    let work = async {
        table.add("Join at 100 ms: the snapshot is installed after", time_until(started, has_state).await)
            && table.add("Join at 100 ms: the node has caught up and votes after", time_until(started, is_voter).await)
            && table.add("Join at 100 ms: the backfill has finished after", time_until(started, is_ready).await)
    };
    let (has_joined, pushes) = writer.during(&member.registry(), work).await;
    pushes.report(table, "the join");
    has_joined
}

/// Removes the first region, so that the second must verify every blob. Returns whether that succeeded.
pub(super) async fn leave(cluster: &mut Cluster, writer: &Writer, table: &mut Table) -> bool {
    let remaining = &cluster.regions[1];
    let arguments = ["leave", cluster.regions[0].name, "--yes"];
    let (result, pushes) = writer.during(&remaining.registry(), time_command(remaining, &arguments)).await;
    let has_left = table.add("`leave` at 100 ms", result);
    pushes.report(table, "`leave`");
    if has_left {
        cluster.kill(0);
    }
    has_left
}

/// Sets a rule that keeps up to half of each repository.
pub(super) async fn retention(region: &Region, login: &str, shape: Shape, writer: &Writer, table: &mut Table) {
    let last = (shape.per_repository / 2).clamp(1, RETAINED_MAX);
    let images = shape.retained(last);
    let rule = format!("last={last},untagged=2s");
    let client = Client::new(format!("{login}@{}", region.http));
    let is_at_most = async |field: &str, limit: u64| -> Result<(), String> {
        let request = HttpRequest::new(Method::GET, format!("/api/v1/usage?prefix={PREFIX}&limit=1"));
        let body = fill::send(&client, request, 200).await?;
        let usage: Value = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        let value = usage.pointer(field).and_then(Value::as_u64);
        require(value.is_some_and(|value| value <= limit), format!("{field} is {value:?} instead of {limit}"))
    };
    let work = async {
        let set = async {
            run_command(region, &["policy", "set", "", "--gc-grace", "20s", "--trash", "off", "--yes"]).await?;
            time_command(region, &["policy", "set", PREFIX, "--retention", &rule, "--yes"]).await
        };
        if !table.add("`policy set --retention`, with its preview", set.await) {
            return;
        }
        let started = Instant::now();
        let expired = time_until(started, async || is_at_most("/summary/manifests", images).await).await;
        if table.add(&format!("Retention has deleted {} images after", shape.images - images), expired) {
            let bytes = Image::total_bytes(images);
            let collected = time_until(started, async || is_at_most("/summary/size/bytes", bytes).await).await;
            table.add("Garbage collection, with a grace period of 20 s, has finished after", collected);
        }
    };
    let ((), pushes) = writer.during(&region.registry(), work).await;
    pushes.report(table, "retention and garbage collection");
}

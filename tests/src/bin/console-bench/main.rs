//! Measures the console and the management API against their targets: page time and size, the memory of live views, and
//! the cost of counting pulls. Exits with 1 if a target is missed.

mod live_views;
mod pages;
mod pull_counting;
mod seed;

use std::path::Path;
use std::process::ExitCode;

use tests::cluster::{Cluster, Options};
use tests::operator::Operator;

const USAGE: &str = "\
usage: console-bench PROGRAMS [SCALE]

  PROGRAMS  a directory with longshore-node and cluster-cli, such as target/dist
  SCALE     the number of repositories, and of tags in the largest one: 1000 to 1000000 (default: 100000)";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has_programs = |path: &&Path| ["longshore-node", "cluster-cli"].iter().all(|name| path.join(name).is_file());
    let programs = arguments.first().map(Path::new).filter(has_programs).and_then(|path| path.canonicalize().ok());
    let scale = arguments.get(1).map_or(Ok(100_000), |text| text.parse());
    let (Some(programs), Ok(scale @ 1000..=1_000_000), None) = (programs, scale, arguments.get(2)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    tests::binaries::use_programs_in(&programs);

    let mut cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    Operator(cluster.regions[0].endpoint()).run("role set tests operate").await;
    seed::registry(&cluster.at(0), scale).await;
    // Otherwise the memory that the pushes left behind would hide later allocations.
    cluster.stop(0).await;
    cluster.restart(0);
    cluster.await_ready().await;
    let are_pages_on_target = pages::measure(&cluster, scale).await;
    let are_views_on_target = live_views::measure(&cluster).await;
    drop(cluster);
    let is_counting_on_target = pull_counting::measure().await;
    ExitCode::from(u8::from(!(are_pages_on_target && are_views_on_target && is_counting_on_target)))
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "ok" } else { "MISSED" }
}

/// The node's resident memory without its code, in megabytes.
fn memory_mb(cluster: &Cluster) -> f64 {
    let node = cluster.regions[0].process();
    node.resident().saturating_sub(node.resident_code()) as f64 / 1e6
}

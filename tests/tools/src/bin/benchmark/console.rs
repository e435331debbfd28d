//! Measures the console and the management API against their targets: page time and size, the memory of live views, and
//! the cost of counting and recording pulls.

mod live_views;
mod pages;
mod pull_counting;
mod results;
pub(crate) mod seed;

use tests::cluster::{self, Cluster};
use tests::operator::Operator;

use self::results::Results;
use crate::options::Options;
use crate::report::print_rows;

/// A full run fails if it misses a target.
pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    let mut cluster = Cluster::start(1, cluster::Options { login: true, ..Default::default() }).await;
    Operator(cluster.regions[0].endpoint()).run("role set tests operate").await;
    seed::registry(&cluster.at(0), options.repositories()).await;
    // Otherwise the memory that the pushes left behind would hide later allocations.
    cluster.stop(0).await;
    cluster.restart(0);
    cluster.await_ready().await;
    let mut results = Results::default();
    pages::measure(options, &cluster, &mut results).await;
    live_views::measure(&cluster, &mut results).await;
    drop(cluster);
    pull_counting::measure(options, "pull counting", "reads.pull_count_interval", &mut results).await;
    report("Console and management API", &results, options)
}

pub(crate) async fn measure_pull_log(options: &Options) -> Result<(), String> {
    let mut results = Results::default();
    pull_counting::measure(options, "the pull log", "pulls.keep", &mut results).await;
    report("Pull log", &results, options)
}

fn report(title: &str, results: &Results, options: &Options) -> Result<(), String> {
    print_rows(title, &results.rows);
    if results.missed.is_empty() || options.quick {
        return Ok(());
    }
    Err(format!("these targets were missed: {}", results.missed.join("; ")))
}

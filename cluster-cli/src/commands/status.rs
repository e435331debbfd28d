//! `status`: shows the cluster's health.

pub(crate) mod page;
pub(crate) mod regions;

use std::io::{IsTerminal as _, stderr, stdout};
use std::time::Duration;

use clap::Args;
use health::fault_tolerance::FaultTolerance;
use health::links::{BrokenLink, broken_links};
use health::problems::{Problem, health_problems, warnings};
use health::pushes::Pushes;
use serde::Serialize;

use self::page::render_page;
use crate::cluster::Cluster;
use crate::output::{self, errln, out, print_json};
use crate::{Endpoints, Exit, Failure, Output, Progress};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often `--check` asks again while the node is still checking images.
const CHECK_RETRIES_MAX: u32 = 120;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli status
  cluster-cli status --watch
  cluster-cli status --json | jq '.regions[] | {name, state, backlog_bytes}'
  cluster-cli status --json | jq '.regions[].nodes[] | {member, state, votes}'")]
pub(crate) struct Status {
    /// Refresh every second. With --json, print one object per line
    #[arg(long, short)]
    pub(crate) watch: bool,
    /// Also show nodes, Raft terms, log indexes, state hashes, timeouts, and which failures would stop writes
    #[arg(long, short)]
    pub(crate) verbose: bool,
    /// Exit with code 3 if the cluster is degraded, for example if writes are unavailable, a member is down, a tagged
    /// image cannot be pulled, a prefix cannot take pushes, or clients cannot reach the registry by its name
    #[arg(long, conflicts_with = "watch")]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The JSON output of `status`.
#[derive(Serialize)]
pub(super) struct StatusOutput<'a> {
    #[serde(flatten)]
    cluster: &'a Cluster,
    #[serde(flatten)]
    pushes: Pushes,
    broken_links: Vec<BrokenLink>,
    fault_tolerance: FaultTolerance,
    name_checks: Vec<health::name::NameCheck>,
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
}

impl<'a> StatusOutput<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        StatusOutput {
            cluster,
            pushes: Pushes::of(cluster),
            broken_links: broken_links(cluster),
            fault_tolerance: FaultTolerance::of(cluster),
            name_checks: health::name::checks(cluster),
            problems: health_problems(cluster),
            warnings: warnings(cluster),
        }
    }
}

pub(crate) async fn status(Status { watch, verbose, check, endpoints, output }: Status) -> Result<(), Failure> {
    // Without a role, an account sees only the state of each region.
    if !watch && !verbose && !check && endpoints.lacks_role().await? {
        let status = endpoints.get("/status").await?;
        return output.print(&status, |colour| super::account::render_status(&status, colour));
    }
    if !watch {
        let result = if check { conclusive_status(&endpoints).await } else { endpoints.cluster().await };
        let cluster = match result {
            Err(failure) if failure.exit == Exit::Failed && endpoints.lacks_role().await == Ok(true) => {
                return Err(Failure::failed(failure.message, "run `cluster-cli status`, which needs no role"));
            }
            result => result?,
        };
        output.print(&StatusOutput::new(&cluster), |colour| render_page(&cluster, verbose, colour))?;
        let result = if check { check_health(&cluster) } else { Ok(()) };
        // The page lists the problems, but a script may keep only standard error.
        let is_page_visible = !output.json && stdout().is_terminal() && stderr().is_terminal();
        return result.map_err(|failure| if is_page_visible { failure.with_details(Vec::new()) } else { failure });
    }
    let endpoints = endpoints.quiet();
    tokio::select! {
        result = watch_status(&endpoints, verbose, output.json) => result,
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

/// Waits until the node has found a problem or has checked every image.
async fn conclusive_status(endpoints: &Endpoints) -> Result<Cluster, Failure> {
    for _ in 0..CHECK_RETRIES_MAX {
        let cluster = endpoints.cluster().await?;
        if !cluster.is_checking_images() || !health_problems(&cluster).is_empty() {
            return Ok(cluster);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::unavailable("the node is still checking which images can be pulled", "run the command again"))
}

/// Implements `--check` for scripts and monitoring: fails if the cluster is degraded.
fn check_health(cluster: &Cluster) -> Result<(), Failure> {
    let problems: Vec<_> = health_problems(cluster).into_iter().map(Problem::into_line).collect();
    if problems.is_empty() {
        return Ok(());
    }
    let message = "the cluster is degraded";
    Err(Failure::unavailable(message, "see docs/operating/troubleshooting.md").with_details(problems))
}

async fn watch_status(endpoints: &Endpoints, verbose: bool, json: bool) -> Result<(), Failure> {
    let view = Progress::stdout();
    let is_terminal = view.is_visible() && !json;
    let colour = output::should_use_colour();
    loop {
        let page = match endpoints.cluster().await {
            Ok(cluster) if json => {
                print_json(&StatusOutput::new(&cluster))?;
                String::new()
            }
            Ok(cluster) => render_page(&cluster, verbose, colour),
            Err(failure) if endpoints.is_registry() && failure.exit != Exit::Unavailable => return Err(failure),
            // Keep watching during an outage, when the operator needs the status most.
            Err(failure) if is_terminal => format!("{failure}\n"),
            Err(failure) => {
                errln!("{failure}");
                String::new()
            }
        };
        if is_terminal {
            view.show(&page);
        } else {
            out!("{page}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;

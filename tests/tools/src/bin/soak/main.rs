//! The soak test: a long run of load and faults that starts on the previous release. See `docs/internals/testing.md`.
//!
//! ```text
//! plan               the layout, the policies and the timing
//! model, tag         what a read of a tag may return
//! load, writer       the clients
//! testbed, schedule  the servers and their faults; the order of faults and upgrade
//! resources          samples, and whether they level off
//! checks             what must hold at the end
//! journal            counts and violations
//! report, plot       Markdown and SVG
//! ```

mod checks;
mod journal;
mod load;
mod model;
mod plan;
mod plot;
mod report;
mod resources;
mod schedule;
mod tag;
mod testbed;
mod writer;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;

use clap::{Parser, value_parser};
use tests::binaries::{self, remove_package_variables, repository};
use tests::content::Random;
use tests::environment::isolate;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use crate::plan::Plan;
use crate::schedule::History;
use crate::testbed::Testbed;

const PREVIOUS_RELEASE: &str = "853f3a62";

/// Runs five nodes on loopback under load and faults, upgrades them, and checks that no image is lost and that their
/// use of resources levels off. Needs MinIO.
///
/// Exits with 1 after a violation.
#[derive(Parser)]
#[command(name = "soak")]
struct Arguments {
    /// The duration of the load, from 5 to 1440. Resources are checked only from 75 on
    #[arg(long, default_value_t = 90, value_parser = value_parser!(u64).range(5..=1440))]
    minutes: u64,
    /// Selects the faults and the operations
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The highest rate of tag reads, for all nodes together
    #[arg(long, value_name = "N", default_value_t = 1200, value_parser = value_parser!(u32).range(1..=100_000))]
    reads_per_second: u32,
    /// A directory with longshore-node and cluster-cli of this version. Default: build them with `cargo dist`
    #[arg(long, value_name = "DIR", value_parser = programs)]
    programs: Option<PathBuf>,
    /// A directory with the programs to start on. Default: build them with `.ci/build-release 853f3a62 release`
    #[arg(long, value_name = "DIR", value_parser = programs)]
    previous: Option<PathBuf>,
    /// The directory for the report and the nodes' logs. Default: target/soak
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
}

fn programs(text: &str) -> Result<PathBuf, String> {
    let directory = Path::new(text).canonicalize().map_err(|error| error.to_string())?;
    match ["longshore-node", "cluster-cli"].into_iter().find(|name| !directory.join(name).is_file()) {
        Some(name) => Err(format!("it has no {name}; leave out the option to build the programs")),
        None => Ok(directory),
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let result = run(Arguments::parse()).await;
    result.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn run(arguments: Arguments) -> Result<(), String> {
    let Arguments { minutes, seed, reads_per_second, programs, previous, report } = arguments;
    let plan = Plan { minutes, seed, reads_per_second };
    // Report what is missing before the long builds.
    tests::bucket::find_minio().ok_or("MinIO was not found; run .ci/install-tools, or set LONGSHORE_TEST_MINIO")?;
    let directory = report.unwrap_or_else(|| binaries::target_directory().join("soak"));
    let unwritable = |error: std::io::Error| format!("cannot write to {}: {error}", directory.display());
    std::fs::create_dir_all(&directory).map_err(unwritable)?;
    let programs = programs.unwrap_or_else(binaries::build_dist);
    let previous = previous.map_or_else(build_previous_release, Ok)?;
    binaries::use_programs_in(&programs);
    let versions = [node_version(&previous)?, node_version(&programs)?];

    // From here on, a signal must not end this process before it has stopped its children.
    let [mut interrupt, mut terminate, mut hangup] =
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()]
            .map(|kind| signal(kind).expect("a signal handler can be installed"));
    let mut testbed = Testbed::start(previous).await;
    let history = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        _ = hangup.recv() => None,
        history = soak(&mut testbed, plan) => Some(history),
    };
    testbed.copy_logs(&directory).map_err(unwritable)?;
    let history = history.ok_or_else(|| format!("interrupted; the nodes' logs are in {}", directory.display()))?;
    let journal = &testbed.load.journal;
    journal.guard("shutdown", testbed.cluster.finish()).await;

    let totals = journal.totals();
    report::write(&directory, plan, &versions, &totals, &history).map_err(unwritable)?;
    println!("{} checked operations; the report and the nodes' logs are in {}", totals.checked(), directory.display());
    if totals.violations.is_empty() { Ok(()) } else { Err(format!("violations: {:?}", totals.violations)) }
}

async fn soak(testbed: &mut Testbed, plan: Plan) -> History {
    let load = Arc::clone(&testbed.load);
    let mut random = Random::new(plan.seed);
    let mut clients = JoinSet::new();
    writer::start_writers(&load, &mut random, &mut clients).await;
    load::start_readers(&load, plan.reads_per_second, &mut random, &mut clients);
    let history = schedule::run(testbed, plan, random).await;
    load.stop();
    load.journal.guard("clients", clients.join_all()).await;
    checks::check_all(testbed, &history).await;
    history
}

fn build_previous_release() -> Result<PathBuf, String> {
    let mut command = Command::new(repository().join(".ci/build-release"));
    remove_package_variables(&mut command).args([PREVIOUS_RELEASE, "release"]);
    output_of(&mut command).map(PathBuf::from)
}

fn node_version(programs: &Path) -> Result<String, String> {
    output_of(isolate(&mut Command::new(programs.join("longshore-node"))).arg("--version"))
}

fn output_of(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.stderr(Stdio::inherit()).output().map_err(|error| format!("cannot run {program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{program} failed ({}); see its messages above", output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

//! A Jepsen-style fault injection harness for Longshore. It is not Jepsen itself, and is not affiliated with that
//! project.
//!
//! The harness runs real nodes on a simulated wide-area network (`testbed`) and injects faults (`nemesis`). Concurrent
//! clients record their responses (`workload`), and `checker` verifies the invariants against that recording.
//!
//! ```text
//! injected_bugs, smoke, wan_benchmark   subcommands
//! failures                              every recommended layout against every single failure
//! liveness                              lasting faults of networks that half work
//! regions                               a cluster with default settings and no workload
//! runner                                runs scenarios in sequence and prints their results
//! run                                   the phases of one run
//! nemesis, workload, report             fault injection; clients; output files
//! canary, outcome                       availability probes; exit codes
//! testbed, checker                      nodes, disks and network; verdicts
//! scenario, journal_writer              the list of scenarios; recording of the journal
//! coverage                              whether a run has tested enough
//! fault                                 the faults that scenarios choose from
//! journal, observations, partition      records of the harness and of clients; partition topologies
//! invariant, layout, link               invariants; regions and their members; link model
//! clock, skip, tool                     timestamps; skipped checks; system tools
//! ```

mod canary;
mod checker;
mod clock;
mod coverage;
mod failures;
mod fault;
mod injected_bugs;
mod invariant;
mod journal;
mod journal_writer;
mod layout;
mod link;
mod liveness;
mod nemesis;
mod observations;
mod outcome;
mod partition;
mod regions;
mod report;
mod run;
mod runner;
mod scenario;
mod skip;
mod smoke;
mod testbed;
mod tool;
mod wan_benchmark;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use crate::observations::Observations;
use crate::outcome::Outcome;
use crate::run::RunSpec;
use crate::runner::{DEFAULT_SEED, Runner, prepare_scenarios, print_summary, run_all, runs_dir};
use crate::scenario::{DEFAULT_SECONDS, SCENARIOS, Scenario};

#[derive(Debug, Parser)]
#[command(name = "jepsen", about = "Jepsen-style fault injection harness for Longshore")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a scenario
    Run(RunOptions),
    /// Run the smoke scenarios in sequence
    Smoke(smoke::Options),
    /// Inject known bugs into the nodes and measure how quickly each is detected
    Planted(injected_bugs::Options),
    /// Benchmark replication over simulated wide-area links
    Links(wan_benchmark::Options),
    /// Check that ready nodes serve clients while the network half works
    Liveness(liveness::Options),
    /// Check that every recommended layout survives any one failure
    Failures(failures::Options),
    /// List the scenarios, with their regions and members per region
    List,
    /// Check a recorded run again and regenerate its report
    Judge {
        /// Directory of the run
        run: PathBuf,
    },
    /// Write a Markdown summary of several runs
    Publish {
        /// Directories of the runs
        #[arg(required = true)]
        runs: Vec<PathBuf>,
        /// Output directory for the summary and its chart
        #[arg(long, value_name = "DIR", default_value = "docs/internals")]
        out: PathBuf,
    },
    /// Print the faults, recovery times and findings of a recorded run
    Show {
        /// Directory of the run
        run: PathBuf,
    },
}

#[derive(Args, Debug)]
struct RunOptions {
    /// Scenario name, as shown by `jepsen list`
    scenario: String,
    /// Seed for all random choices
    #[arg(long, default_value_t = DEFAULT_SEED)]
    seed: u64,
    /// Minimum duration of the faults; the run continues until it is conclusive
    #[arg(long, default_value_t = DEFAULT_SECONDS)]
    seconds: u64,
    /// Output directory for the journal, logs and report. Default: under `target/jepsen`
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Command::Run(run) => run_one(&run),
        Command::Smoke(options) => smoke(&options),
        Command::Planted(options) => injected_bugs::run(&options),
        Command::Links(options) => measure(&options),
        Command::Liveness(options) => liveness::run(&options).map(Into::into),
        Command::Failures(options) => failures::run(&options).map(Into::into),
        Command::List => {
            list();
            Ok(ExitCode::SUCCESS)
        }
        Command::Judge { run } => recheck(&run),
        Command::Publish { runs, out } => publish(&runs, &out),
        Command::Show { run } => show(&run),
    };
    result.unwrap_or_else(|error| {
        eprintln!("the harness failed: {error}");
        Outcome::HarnessFailed.into()
    })
}

fn recheck(run: &Path) -> Result<ExitCode, String> {
    let (journal, observations) = (report::read_journal(run)?, Observations::read(run)?);
    let verdicts = checker::check_all(&journal, &observations);
    let command = run::command(&journal.scenario, journal.seed, journal.main_seconds());
    println!("report: {}", report::write(run, &journal, &observations, &verdicts, &command)?.display());
    print_summary(&journal, &verdicts);
    let outcome = Outcome::from_verdicts(&journal, &verdicts);
    println!("{}: {}", journal.scenario, outcome.label());
    Ok(outcome.into())
}

/// Prints the journal without checking the history. Fails only if the journal itself records a broken invariant.
fn show(run: &Path) -> Result<ExitCode, String> {
    let journal = report::read_journal(run)?;
    print_summary(&journal, &[]);
    Ok(if journal.findings.is_empty() { ExitCode::SUCCESS } else { Outcome::Broken.into() })
}

fn publish(runs: &[PathBuf], out: &Path) -> Result<ExitCode, String> {
    let read = |run: &PathBuf| {
        let (journal, observations, verdicts) =
            (report::read_journal(run)?, Observations::read(run)?, report::read_verdicts(run)?);
        let is_wide = SCENARIOS.iter().any(|scenario| scenario.name == journal.scenario && scenario.is_wide_area());
        Ok::<_, String>(report::RunSummary::new(&journal, &observations, &verdicts, is_wide))
    };
    let runs: Vec<report::RunSummary> = runs.iter().map(read).collect::<Result<_, _>>()?;
    println!("{}", report::publish(out, &runs)?.display());
    Ok(ExitCode::SUCCESS)
}

fn list() {
    for scenario in SCENARIOS {
        let smoke = if scenario.smoke_seconds > 0 { "smoke" } else { "" };
        let Scenario { name, regions, members_per_region, about, .. } = scenario;
        println!("{name:13} {regions} x {members_per_region}  {smoke:5}  {about}");
        let mut numbers: Vec<_> =
            scenario.required_invariants().iter().map(|invariant| invariant.number().to_string()).collect();
        numbers.dedup();
        println!("{:28}required invariants: {}", "", numbers.join(" "));
    }
}

fn run_one(run: &RunOptions) -> Result<ExitCode, String> {
    let is_requested = |scenario: &&Scenario| scenario.name == run.scenario;
    let scenario = SCENARIOS
        .iter()
        .find(is_requested)
        .ok_or_else(|| format!("unknown scenario {}; see `jepsen list`", run.scenario))?;
    let seed = run.seed;
    let folder = match &run.out {
        Some(folder) => folder.clone(),
        None => runs_dir().join(format!("{}-{seed}", scenario.name)),
    };
    let spec = RunSpec { scenario: *scenario, injected_bug: None, seed, seconds: run.seconds, folder };
    Ok(run_all(prepare_scenarios(scenario.name)?.as_ref(), &[spec]).into())
}

fn measure(options: &wan_benchmark::Options) -> Result<ExitCode, String> {
    options.programs.as_deref().inspect(|directory| tests::binaries::use_programs_in(directory));
    let Some(Runner { host, runtime }) = Runner::prepare("links")? else { return Ok(Outcome::NotRun.into()) };
    runtime.block_on(wan_benchmark::measure(&host, options))?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the scenarios that `options` select.
fn smoke(options: &smoke::Options) -> Result<ExitCode, String> {
    let runs = runs_dir();
    let seed = options.seed;
    let runner = prepare_scenarios("smoke")?;
    let spec = |scenario: &'static Scenario| RunSpec {
        scenario: *scenario,
        injected_bug: None,
        seed,
        seconds: options.seconds(scenario),
        folder: runs.join(format!("{}-{seed}", scenario.name)),
    };
    let specs: Vec<RunSpec> = options.select().map(spec).collect();
    Ok(run_all(runner.as_ref(), &specs).into())
}

//! Prepares the host, runs scenarios on it one after another, and prints their results.

use std::fmt;
use std::path::PathBuf;

use test_support::skip::Requirement;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use crate::checker::Verdict;
use crate::journal::{Injection, Journal, UnsupportedFault, percentile};
use crate::outcome::{self, Outcome};
use crate::run::{self, RunSpec};
use crate::testbed::Host;
use crate::{report, skip};

/// The default parent directory of all runs: `jepsen` in cargo's target directory.
pub(crate) fn runs_dir() -> PathBuf {
    tests::binaries::target_directory().join("jepsen")
}

pub(crate) const DEFAULT_SEED: u64 = 1;

/// Why a run has no verdicts.
#[derive(Debug)]
pub(crate) enum RunError {
    Interrupted,
    Failed(String),
}

impl fmt::Display for RunError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RunError::Interrupted => out.write_str("interrupted"),
            RunError::Failed(reason) => out.write_str(reason),
        }
    }
}

/// The prepared host and the runtime, shared by all runs.
pub(crate) struct Runner {
    pub(crate) host: Host,
    pub(crate) runtime: tokio::runtime::Runtime,
}

impl Runner {
    /// Reports a skip and returns `None` if this machine cannot run the harness. Build all binaries first, because the
    /// process loses network access here.
    pub(crate) fn prepare(subject: &str) -> Result<Option<Runner>, String> {
        let host = match Host::prepare() {
            Ok(host) => host,
            Err(reason) => {
                skip::report(Requirement::Namespaces, subject, &reason);
                return Ok(None);
            }
        };
        let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
        Ok(Some(Runner { host, runtime }))
    }

    /// Runs and checks one scenario. Cleans up even if it is interrupted.
    pub(crate) fn run(&self, spec: &RunSpec) -> Result<(Journal, Vec<Verdict>), RunError> {
        std::fs::create_dir_all(&spec.folder)
            .map_err(|error| RunError::Failed(format!("{}: {error}", spec.folder.display())))?;
        self.runtime.block_on(async {
            tokio::select! {
                result = run::run(&self.host, spec) => result.map_err(RunError::Failed),
                () = interrupted() => Err(RunError::Interrupted),
            }
        })
    }
}

/// Builds the binaries under test and prepares the runner. This restarts the process, so print nothing before it.
pub(crate) fn prepare_scenarios(subject: &str) -> Result<Option<Runner>, String> {
    // Build while the process still has network access.
    tests::binaries::binaries();
    Runner::prepare(subject)
}

/// Runs the scenarios in order, checks each on its own, and prints one summary line for each. Returns the worst
/// outcome.
pub(crate) fn run_all(runner: Option<&Runner>, specs: &[RunSpec]) -> Outcome {
    let mut results = Vec::new();
    let mut is_interrupted = false;
    for spec in specs {
        let started = Instant::now();
        let runner = runner.filter(|_| !is_interrupted && spec.scenario.can_run());
        let (outcome, detail) = match runner.map(|runner| run_and_print(runner, spec)) {
            None => (Outcome::NotRun, String::new()),
            Some(Ok((outcome, detail))) => (outcome, format!(" ({} s{detail})", started.elapsed().as_secs())),
            Some(Err(error)) => {
                eprintln!("the harness failed: {error}");
                is_interrupted = matches!(error, RunError::Interrupted);
                (Outcome::HarnessFailed, String::new())
            }
        };
        results.push((spec.scenario.name, outcome, detail));
    }
    println!("summary:");
    for (name, outcome, detail) in &results {
        println!("  {name:<14} {}{detail}", outcome.label());
    }
    Outcome::worst(results.into_iter().map(|(_, outcome, _)| outcome))
}

/// Runs one scenario and prints its verdicts. Returns its outcome, and the details for its summary line.
fn run_and_print(runner: &Runner, spec: &RunSpec) -> Result<(Outcome, String), RunError> {
    println!("{}: repeat with {}", spec.scenario.name, spec.command());
    let (journal, verdicts) = runner.run(spec)?;
    println!("report: {}", spec.folder.join(report::PAGE).display());
    print_summary(&journal, &verdicts);
    let unsupported = journal.unsupported_faults.iter().map(|fault| format!("; cannot inject \"{}\"", fault.name));
    Ok((Outcome::from_verdicts(&journal, &verdicts), unsupported.collect()))
}

/// Waits for Ctrl-C or SIGTERM, so that the harness can clean up before it exits.
async fn interrupted() {
    let terminated = async {
        match signal(SignalKind::terminate()) {
            Ok(mut signals) => signals.recv().await,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminated => {}
    }
}

pub(crate) fn print_summary(journal: &Journal, verdicts: &[Verdict]) {
    let injected = journal.faults.iter().filter(|fault| fault.outcome == Injection::Done).count();
    println!("{} with seed {}: {injected} of {} faults", journal.scenario, journal.seed, journal.faults.len());
    for (name, times) in journal.recovery_times() {
        let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&times, percent).unwrap_or_default());
        println!("  {name}: {} times, p50 {p50} ms, p99 {p99} ms, longest {max} ms", times.len());
    }
    for verdict in verdicts {
        println!("  {}", outcome::describe(verdict));
    }
    for finding in &journal.findings {
        println!("  BROKEN after {} ms: {} {}", finding.at / 1_000_000, finding.member, finding.description);
    }
    report_unsupported_faults(journal);
}

pub(crate) fn report_unsupported_faults(journal: &Journal) {
    for UnsupportedFault { name, reason, .. } in &journal.unsupported_faults {
        skip::report(Requirement::Namespaces, &journal.scenario, &format!("cannot inject \"{name}\": {reason}"));
    }
}

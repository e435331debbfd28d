//! Executes one run through its phases (main, heal, settle, final) and checks the result.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::injected::Bug;

use crate::canary::Canary;
use crate::checker::{self, Verdict, VerdictStatus};
use crate::coverage::Goal;
use crate::invariant::Invariant;
use crate::journal::{Journal, PhaseKind};
use crate::journal_writer::JournalWriter;
use crate::nemesis::{self, Plan};
use crate::observations::Observations;
use crate::report;
use crate::scenario::{CLOCK_DRIFT_PERCENT, Scenario};
use crate::testbed::{HARNESS_ADDRESS, Host, Member, Testbed, WAIT_TIMEOUT};
use crate::tool;
use crate::workload::{self, MemberEndpoints, Webhooks};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The codes with which a node logs that blobs are missing from its store.
const MISSING_COPIES_CODES: [&str; 2] = ["copies_missing", "too_many_missing_copies"];
/// The code with which a node logs that its state failed verification.
const CORRUPT_STATE_CODE: &str = "state_rows_corrupt";
/// How Rust's standard library begins the report of a panic. That report is not a log event, and has no code.
const PANIC_MARKER: &str = "panicked at";

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct RunSpec {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    pub(crate) injected_bug: Option<Bug>,
    /// Minimum length of the main phase.
    pub(crate) seconds: u64,
    /// Output directory.
    pub(crate) folder: PathBuf,
}

impl RunSpec {
    /// The command line that reproduces this run.
    pub(crate) fn command(&self) -> String {
        match self.injected_bug {
            Some(bug) => format!("cargo run --bin jepsen -- planted {bug} --seed {}", self.seed),
            None => command(self.scenario.name, self.seed, self.seconds),
        }
    }
}

/// The command line that runs a scenario.
pub(crate) fn command(scenario: &str, seed: u64, seconds: u64) -> String {
    format!("cargo run --bin jepsen -- run {scenario} --seed {seed} --seconds {seconds}")
}

/// Runs a scenario, checks it and writes its report.
pub(crate) async fn run(host: &Host, spec: &RunSpec) -> Result<(Journal, Vec<Verdict>), String> {
    let RunSpec { scenario, seed, ref folder, .. } = *spec;
    let members = scenario.layout().identities().iter().map(|identity| identity.name.to_owned()).collect();
    let required_invariants = scenario.required_invariants();
    let recorder = JournalWriter::start(Journal {
        scenario: scenario.name.to_owned(),
        seed,
        members,
        required_invariants,
        shortest_round_trip: scenario.shortest_round_trip(),
        clock_drift_percent: if scenario.fast_clocks > 0 { CLOCK_DRIFT_PERCENT } else { 0 },
        ..Journal::default()
    });
    let testbed = Testbed::create(host, &scenario, spec.injected_bug, folder, recorder.clone())?;
    testbed.record_unsupported_faults(scenario.kinds).await;
    testbed.bootstrap().await?;
    let hooks = match scenario.has_hooks {
        true => Some(Webhooks::add(&member_endpoints(&testbed), HARNESS_ADDRESS.into(), seed).await?),
        false => None,
    };
    if scenario.has_dns() {
        nemesis::configure_dns(&testbed).await?;
    }
    let canary = Canary::start(&testbed).await?;
    let observations = tokio::select! {
        observations = run_phases(&testbed, &canary, hooks, spec) => observations?,
        () = testbed.supervise() => unreachable!("the supervisor never returns"),
    };
    for member in &testbed.members {
        for (invariant, description) in log_violations(member, &scenario) {
            recorder.record_violation(invariant, member.name, description);
        }
    }
    let journal = recorder.close(folder)?;
    let verdicts = checker::check_all(&journal, &observations);
    if !verdicts.iter().any(|verdict| matches!(verdict.status, VerdictStatus::Broken(_))) {
        testbed.remove_log_dumps();
    }
    report::write(folder, &journal, &observations, &verdicts, &spec.command())?;
    Ok((journal, verdicts))
}

/// Waits for a violation that is visible in the journal or the node logs, without running the checker.
async fn await_violation(testbed: &Testbed, scenario: &Scenario) {
    let is_clean = |member: &Member| log_violations(member, scenario).is_empty();
    while !testbed.recorder.has_findings() && testbed.members.iter().all(is_clean) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The violations that a member's log reveals.
fn log_violations(member: &Member, scenario: &Scenario) -> Vec<(Invariant, String)> {
    // redb panics on some corrupt files. Ignore those panics: the other checks cover how the node handles them.
    let has_corrupt_metadata = member.has_corrupt_metadata.load(Ordering::Relaxed);
    let panics = panics(member.log(), |location| !(has_corrupt_metadata && location.contains("/redb-")));
    let panics = panics.into_iter().map(|line| (Invariant::Liveness, line));
    let may_lose_files = scenario.kinds.iter().any(|kind| kind.removes_files());
    let lost = if may_lose_files { Vec::new() } else { member.log_events(&MISSING_COPIES_CODES) };
    let lost = lost.iter().map(|line| {
        let missing = &line["missing"];
        (
            Invariant::Durability,
            format!("{missing} recorded blobs were missing from disk, although no fault deletes files"),
        )
    });
    // Members compare their stored hashes. Only a node's own verification shows that its rows differ from its hash.
    let corrupt = if has_corrupt_metadata { Vec::new() } else { member.log_events(&[CORRUPT_STATE_CODE]) };
    let corrupt = corrupt.iter().map(|line| {
        let reason = &line["reason"];
        (Invariant::StateAgreement, format!("the state is corrupt, although no fault changed its file: {reason}"))
    });
    panics.chain(lost).chain(corrupt).collect()
}

/// Returns the location and message of each panic in a log whose first line passes `is_relevant`.
fn panics(log: &Path, is_relevant: impl Fn(&str) -> bool) -> Vec<String> {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let mut lines = text.lines();
    let mut panics = Vec::new();
    while let Some(line) = lines.find(|line| line.contains(PANIC_MARKER) && is_relevant(line)) {
        let location = line.rsplit('/').next().unwrap_or(line).trim_end_matches(':');
        panics.push(format!("the node panicked at {location}: {}", lines.next().unwrap_or_default()));
    }
    panics
}

fn member_endpoints(testbed: &Testbed) -> Vec<MemberEndpoints> {
    let endpoint = |member: &Member| MemberEndpoints {
        name: member.name.to_owned(),
        region: member.identity.region.to_owned(),
        http: member.http,
        admin: member.endpoint(),
    };
    testbed.members.iter().map(endpoint).collect()
}

async fn finish_large_uploads(testbed: &Testbed, uploads: Option<workload::LargeUploads>) {
    if let Some(uploads) = uploads
        && let Err((invariant, description)) = uploads.finish().await
    {
        testbed.recorder.record_violation(invariant, "", description);
    }
}

async fn run_phases(
    testbed: &Testbed,
    canary: &Canary,
    hooks: Option<Webhooks>,
    spec: &RunSpec,
) -> Result<Observations, String> {
    let clock = testbed.recorder.clock();
    let endpoints = member_endpoints(testbed);

    let begin = clock.now();
    let plan = workload::WorkloadConfig {
        seed: spec.seed,
        clients: spec.scenario.clients,
        has_dense_reads: spec.scenario.has_dense_reads,
        shortest_round_trip: testbed.shortest_round_trip,
    };
    let mut running = workload::start(endpoints.clone(), plan, clock);
    if spec.scenario.has_cutovers {
        running.add_cutovers(endpoints.clone(), HARNESS_ADDRESS.into(), spec.seed, clock);
    }
    let large_uploads = spec.scenario.has_large_uploads.then(|| workload::LargeUploads::start(&endpoints, spec.seed));
    let mut plan = Plan::new(spec.seed, spec.scenario.rules());
    let faults = async {
        nemesis::run_plan(testbed, canary, &mut plan, begin + spec.seconds * 1_000_000_000).await?;
        // Detecting an injected bug needs a broken invariant, not a conclusive run.
        if spec.injected_bug.is_some() {
            return Ok(());
        }
        let goal = Goal::new(&spec.scenario.required_invariants(), spec.scenario.kinds);
        nemesis::extend(testbed, canary, &mut plan, &goal, running.progress()).await
    };
    let fault_result = tokio::select! {
        fault_result = faults => fault_result,
        // One violation is enough to detect an injected bug, and the later phases might fail.
        () = await_violation(testbed, &spec.scenario), if spec.injected_bug.is_some() => {
            return Ok(running.stop().await)
        }
    };
    let mut observations = running.stop().await;
    fault_result?;
    testbed.recorder.record_phase(PhaseKind::Main, begin);

    // All faults have healed themselves. Wait for the nodes that are still restarting.
    let begin = clock.now();
    testbed.await_recovery().await;
    canary.measure_convergence(testbed, "final convergence").await;
    testbed.recorder.record_phase(PhaseKind::Heal, begin);

    let begin = clock.now();
    finish_large_uploads(testbed, large_uploads).await;
    canary.settle(testbed).await;
    testbed.verify_removed_nodes_rejected().await;
    testbed.recorder.record_phase(PhaseKind::Settle, begin);

    let begin = clock.now();
    workload::final_reads(&endpoints, &mut observations, clock).await;
    workload::pull_migrated_images(&endpoints, &mut observations.cutovers, clock).await;
    if let Some(hooks) = hooks {
        hooks.drain(&mut observations).await?;
    }
    workload::inspect_disks(&testbed.stores().await, &mut observations).await;
    if let Some(store) = &testbed.store
        && let Err(error) = tool::until(WAIT_TIMEOUT, async || store.check_consistent()).await
    {
        testbed.recorder.record_liveness_violation("", format!("the buckets are inconsistent: {error}"));
    }
    testbed.store.iter().for_each(|store| println!("{}", store.traffic()));
    testbed.compare_logs().await;
    testbed.recorder.record_phase(PhaseKind::Final, begin);
    Ok(observations)
}

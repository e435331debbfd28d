//! Mutation testing of the harness: runs nodes with a known injected bug until an invariant breaks.

use std::process::ExitCode;

use clap::Args;
use domain::injected::Bug;
use serde::Serialize;
use tests::bucket::proxy::Fault;
use tokio::time::Instant;

use crate::checker::{Verdict, VerdictStatus};
use crate::fault::{FaultSpec, NodeDisk};
use crate::outcome::Outcome;
use crate::partition::Partition;
use crate::run::RunSpec;
use crate::runner::{DEFAULT_SEED, RunError, Runner, report_unsupported_faults, runs_dir};
use crate::scenario::{SCENARIOS, Scenario};

/// Runs are short, because most violations occur early but are only checked at the end.
const RUN_SECONDS: u64 = 20;

/// The options of `jepsen planted`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Bugs to inject. Default: all
    #[arg(value_name = "NAME", value_parser = parse)]
    bugs: Vec<Bug>,
    /// Time limit for detecting each bug
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Seed of the first run for each bug
    #[arg(long, default_value_t = DEFAULT_SEED)]
    seed: u64,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
}

impl Options {
    /// The bugs to inject.
    fn select(&self) -> Vec<(Bug, Strategy)> {
        let requested = if self.bugs.is_empty() { Bug::ALL } else { &self.bugs };
        let mut candidates = Vec::new();
        for &bug in requested {
            match strategy_for(bug) {
                Some(strategy) => candidates.push((bug, strategy)),
                None => eprintln!("{bug}: only tested by `tests/simulation`"),
            }
        }
        candidates
    }
}

fn parse(name: &str) -> Result<Bug, String> {
    let names = || Bug::ALL.iter().map(Bug::to_string).collect::<Vec<_>>().join(", ");
    Bug::parse(name).ok_or_else(|| format!("expected one of: {}", names()))
}

/// How to expose one bug.
struct Strategy {
    scenario: &'static str,
    /// Replaces the scenario's faults.
    kinds: &'static [FaultSpec],
    /// Length of each run's main phase.
    seconds: u64,
}

/// Returns `None` for bugs that only the simulation triggers often enough.
fn strategy_for(bug: Bug) -> Option<Strategy> {
    let (scenario, kinds): (_, &[FaultSpec]) = match bug {
        Bug::AckBeforeQuorum => ("cuts", &[FaultSpec::Partition(Partition::Split)]),
        // This scenario's periods are long enough for clients to get responses during the fault.
        Bug::DenyDoubts => ("trials", &[FaultSpec::Partition(Partition::Inbound)]),
        Bug::AnswerBeforeSync | Bug::LeaveBytesUnsynced | Bug::LeaveNamesUnsynced => ("power", &[FaultSpec::PowerLoss]),
        Bug::ForgetVotes => ("havoc", &[FaultSpec::Kill, FaultSpec::Partition(Partition::Split)]),
        Bug::ReadLocally => ("crashes", &[FaultSpec::Pause]),
        // Writes wait for a lease holder, so a member falls behind only in a fault that outlasts its lease.
        Bug::DenyLocally => ("trials", &[FaultSpec::Partition(Partition::Split)]),
        Bug::ListByHash | Bug::AcceptWithoutBlobs => ("crashes", &[FaultSpec::TransferLeader]),
        // Cluster time only advances under a stable leader with a quorum.
        Bug::CollectAtOnce | Bug::ForgetMount | Bug::TrustDisk | Bug::TrustLook | Bug::ForgetAsked => {
            ("disks", &[FaultSpec::BitRot])
        }
        Bug::DeleteOnNews => ("long-cuts", &[FaultSpec::Kill]),
        Bug::AgeByWallClock => ("clocks", &[FaultSpec::ClockSkew]),
        Bug::KeepOldMembers => ("members", &[FaultSpec::Replace, FaultSpec::Kill]),
        Bug::CountOneCopy => ("destroyed", &[FaultSpec::Destroy]),
        Bug::CountSiblings | Bug::CountSiblingLogs => ("two-regions", &[FaultSpec::PartitionWithDurabilityTwo]),
        Bug::TrustHungDisk => ("trials", &[FaultSpec::StallLeaderDisk]),
        Bug::BeatInLine | Bug::ResendLarge => ("wide", &[FaultSpec::LargeManifest]),
        Bug::KeepLease => ("trials", &[FaultSpec::StaleLeader]),
        // The `wan` profile has the longest leases, which leaves the most time for a stale read.
        Bug::NewLeaderSkipsWait => ("wide", &[FaultSpec::TransferWithoutHolder]),
        Bug::LeaseFromReceipt => ("wide", &[FaultSpec::PauseHolder]),
        Bug::LeaseCheckedAtRenewal | Bug::AckWithoutHolder => ("wide", &[FaultSpec::IsolateHolder(Partition::Split)]),
        Bug::ReadAppliedIndex => ("leases", &[FaultSpec::TransferLeader]),
        Bug::CountNoCopies => ("trials", &[FaultSpec::PartitionWithDurabilityAll]),
        Bug::LeaveWhileNeeded => ("trials", &[FaultSpec::RemoveNeededVoter]),
        Bug::JumpHole | Bug::LoseRow => ("trials", &[FaultSpec::RestoreOldState]),
        Bug::LeaveWithLast => ("moves", &[FaultSpec::LeaveWithLastReplica]),
        Bug::DropEarly => ("moves", &[FaultSpec::ChangePlacement]),
        Bug::TrustNames => ("moves", &[FaultSpec::LostFilesThenSync]),
        Bug::TrustDoor | Bug::KeepRights | Bug::TrustToken => {
            ("rights", &[FaultSpec::TransferLeader, FaultSpec::Pause])
        }
        Bug::KnowByName => ("rights", &[FaultSpec::Replace]),
        Bug::TrustAnswer => ("buckets", &[FaultSpec::StoreDuringUpload(Fault::LostComplete)]),
        Bug::TrustLists => ("buckets", &[FaultSpec::StoreDuringUpload(Fault::NoLists)]),
        Bug::TrustTags => ("buckets", &[FaultSpec::Store(Fault::CorruptUpload)]),
        Bug::DeleteEarly => ("buckets", &[FaultSpec::LateDeletions]),
        Bug::CountReaders => ("shared-bucket", &[FaultSpec::SharedBucketLoss]),
        Bug::ForgetOutbox | Bug::AdvanceEarly => ("hooks", &[FaultSpec::Kill]),
        Bug::TellOnNews => ("hooks", &[FaultSpec::Partition(Partition::Split)]),
        Bug::NameWithoutQuorum => ("names", &[FaultSpec::DnsFailover(&FaultSpec::DiskStalled(NodeDisk::Log))]),
        Bug::TrustState => ("trials", &[FaultSpec::CorruptManifest]),
        // Left to the simulation. Real nodes cannot form a cluster with the first bug, and rarely trigger the others.
        Bug::ApplyUnordered
        | Bug::AssumeOwnTiming
        | Bug::ForgetPromise
        | Bug::KeepOldVoters
        | Bug::LeaseCheckedOnlyBefore
        | Bug::LeaveHole
        | Bug::PurgeEarly
        | Bug::RepeatWrites
        | Bug::TrustTail => return None,
    };
    let seconds = match bug {
        // These bugs only show after the garbage collection grace period.
        Bug::ForgetMount | Bug::DeleteOnNews => 200,
        // The leader runs garbage collection every 22 s.
        Bug::CollectAtOnce | Bug::AgeByWallClock => 45,
        // A tag must move between a retention scan and its deletions.
        Bug::TrustLook => 60,
        _ => RUN_SECONDS,
    };
    Some(Strategy { scenario, kinds, seconds })
}

/// The result for one bug.
#[derive(Debug, Serialize)]
struct Detection {
    #[serde(rename = "mistake")]
    bug: String,
    about: &'static str,
    scenario: &'static str,
    /// `None` if the bug was not detected.
    caught_by: Option<Violation>,
    runs: u64,
    seconds: u64,
}

/// A broken invariant.
#[derive(Debug, Serialize)]
struct Violation {
    #[serde(rename = "promise")]
    invariant: String,
    /// The counter-example.
    how: String,
}

/// The first broken invariant, preferring those that are not derived from others.
fn first_violation(verdicts: &[Verdict]) -> Option<Violation> {
    let is_derived = |verdict: &&Verdict| verdict.invariant.is_derived();
    let (derived, direct): (Vec<&Verdict>, Vec<&Verdict>) = verdicts.iter().partition(is_derived);
    direct.into_iter().chain(derived).find_map(|verdict| match &verdict.status {
        VerdictStatus::Broken(how) => {
            Some(Violation { invariant: format!("{} {}", verdict.number, verdict.statement), how: how.clone() })
        }
        VerdictStatus::Holds | VerdictStatus::Unknown(_) => None,
    })
}

/// Tries new seeds until the bug is detected or time runs out. Returns `None` if this machine cannot run the scenario.
fn detect(runner: &Runner, bug: Bug, strategy: &Strategy, options: &Options) -> Result<Option<Detection>, String> {
    let named = SCENARIOS.iter().find(|scenario| scenario.name == strategy.scenario);
    let scenario = Scenario { kinds: strategy.kinds, ..*named.ok_or("the bug's strategy names an unknown scenario")? };
    if !scenario.can_run() {
        return Ok(None);
    }
    let started = Instant::now();
    let mut detection = Detection {
        bug: bug.to_string(),
        about: bug.about(),
        scenario: scenario.name,
        caught_by: None,
        runs: 0,
        seconds: 0,
    };
    while detection.caught_by.is_none() && detection.seconds < options.seconds {
        let seed = options.seed + detection.runs;
        let folder = runs_dir().join(format!("planted-{bug}-{seed}"));
        detection.runs += 1;
        match runner.run(&RunSpec { scenario, injected_bug: Some(bug), seed, seconds: strategy.seconds, folder }) {
            Ok((journal, _)) if !journal.unsupported_faults.is_empty() => {
                report_unsupported_faults(&journal);
                return Ok(None);
            }
            Ok((_, verdicts)) => detection.caught_by = first_violation(&verdicts),
            Err(error @ RunError::Interrupted) => return Err(error.to_string()),
            // A harness failure is not a detection. A bug that causes one needs to be redesigned.
            Err(RunError::Failed(reason)) => eprintln!("{bug}: the harness failed: {reason}"),
        }
        detection.seconds = started.elapsed().as_secs();
    }
    Ok(Some(detection))
}

/// Tests each selected bug in turn.
pub(crate) fn run(options: &Options) -> Result<ExitCode, String> {
    tests::binaries::node_with_injected_bugs();
    let Some(runner) = Runner::prepare("planted")? else { return Ok(Outcome::NotRun.into()) };
    let (mut detections, mut outcomes) = (Vec::new(), Vec::new());
    for (bug, strategy) in options.select() {
        if let Some(detection) = detect(&runner, bug, &strategy, options)? {
            eprintln!("{}", describe(&detection));
            outcomes.push(if detection.caught_by.is_some() { Outcome::Held } else { Outcome::Broken });
            detections.push(detection);
        } else {
            eprintln!("{bug}: not run");
            outcomes.push(Outcome::NotRun);
        }
    }
    if options.json {
        println!("{}", serde_json::to_string_pretty(&detections).map_err(|error| error.to_string())?);
    } else {
        print!("{}", table(&detections));
    }
    Ok(Outcome::worst(outcomes).into())
}

fn describe(detection: &Detection) -> String {
    let Detection { bug, about, scenario, caught_by, runs, seconds } = detection;
    let result = match caught_by {
        Some(Violation { invariant, how }) => {
            format!("caught after {seconds} s, in run {runs}\n  {invariant}\n  {how}")
        }
        None => format!("NOT CAUGHT in {runs} runs, {seconds} s"),
    };
    format!("{bug}, in `{scenario}`: {about}\n  {result}")
}

/// Formats the results as a Markdown table with a summary line.
fn table(detections: &[Detection]) -> String {
    let mut lines = vec!["| Bug | Scenario | Caught by | Seconds |".to_owned(), "| --- | --- | --- | --- |".to_owned()];
    for Detection { bug, scenario, caught_by, seconds, .. } in detections {
        let invariant = caught_by.as_ref().map_or("nothing", |violation| violation.invariant.as_str());
        lines.push(format!("| {bug} | {scenario} | {invariant} | {seconds} |"));
    }
    let mut caught: Vec<&Detection> = detections.iter().filter(|detection| detection.caught_by.is_some()).collect();
    caught.sort_by_key(|detection| detection.seconds);
    if let (Some(median), Some(slowest)) = (caught.get(caught.len().saturating_sub(1) / 2), caught.last()) {
        let (detected, all) = (caught.len(), detections.len());
        let (median, Detection { bug, seconds, .. }) = (median.seconds, slowest);
        lines.push(format!("{detected} of {all} caught; median {median} s; the slowest, {bug}, took {seconds} s"));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::invariant::Invariant;

    #[test]
    fn every_strategy_names_a_scenario() {
        for strategy in Bug::ALL.iter().filter_map(|bug| strategy_for(*bug)) {
            assert!(SCENARIOS.iter().any(|scenario| scenario.name == strategy.scenario), "{}", strategy.scenario);
        }
    }

    #[test]
    fn direct_violation_is_preferred_over_derived() {
        let verdict = Verdict::example;
        let broken_one = |how: &str| VerdictStatus::Broken(how.to_owned());
        let verdicts = [
            verdict(Invariant::MembershipChanges, broken_one("see there")),
            verdict(Invariant::Policies, VerdictStatus::Holds),
            verdict(Invariant::StateAgreement, broken_one("here")),
        ];
        assert_eq!(first_violation(&verdicts).map(|violation| violation.how), Some("here".to_owned()));
        assert_eq!(first_violation(&verdicts[..1]).map(|violation| violation.how), Some("see there".to_owned()));
        assert!(first_violation(&verdicts[1..2]).is_none());
    }

    #[test]
    fn the_table_ends_with_the_median_and_the_slowest() {
        let detection = |bug: Bug, seconds, is_caught: bool| Detection {
            bug: bug.to_string(),
            about: bug.about(),
            scenario: "cuts",
            caught_by: is_caught.then(|| Violation { invariant: "1 one order".to_owned(), how: "see".to_owned() }),
            runs: 1,
            seconds,
        };
        let detections = [
            detection(Bug::TrustDisk, 50, true),
            detection(Bug::LoseRow, 30, true),
            detection(Bug::ReadLocally, 90, true),
            detection(Bug::ForgetVotes, 300, false),
        ];
        let table = table(&detections);
        assert!(table.contains("| forget-votes | cuts | nothing | 300 |"), "{table}");
        assert!(table.ends_with("3 of 4 caught; median 50 s; the slowest, read-locally, took 90 s\n"), "{table}");
    }
}

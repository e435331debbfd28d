//! Renders reports of a synthetic run. Set `JEPSEN_REPORT` to a directory to keep the output.

use tests::content::Random;
use tests::history::{Event, Outcome, Read, ReadConsistency, ReadTarget, RecordedResponse, Request, ResponseDetail};

use super::{RunSummary, publish, write};
use crate::checker::check_all;
use crate::checker::display::format_count;
use crate::invariant::Invariant;
use crate::journal::{Fault, FaultKind, Injection, Journal, Phase, PhaseKind, Recovery, RecoveryKind, Span};
use crate::observations::{Attempt, Completion, Observations, Push, Round};

const SECOND: u64 = 1_000_000_000;
const MEMBERS: [&str; 3] = ["paris", "virginia", "tokyo"];

fn journal(random: &mut Random) -> Journal {
    let kinds = ["kill -9", "cut off", "pause", "power loss", "log disk stalled", "slow links"];
    let fault = |number: u64| {
        let begin = 2 * SECOND + number * 3 * SECOND / 2;
        let name = kinds[usize::try_from(random.below(6)).expect("a small index")].to_owned();
        let span = Span { name, begin, end: begin + SECOND / 2 + random.below(3 * SECOND) };
        let outcome = if random.below(9) == 0 { Injection::Skipped("no disk".to_owned()) } else { Injection::Done };
        Fault {
            span,
            kind: FaultKind::Other,
            members: vec![MEMBERS[usize::try_from(random.below(3)).expect("a small index")].to_owned()],
            outcome,
        }
    };
    let faults = (0..36).map(fault).collect();
    let phase = |kind, begin: u64, end: u64| Phase::new(kind, begin * SECOND, end * SECOND);
    let recovery = |number: u64| {
        let span = Span { name: "first write after leader fault: kill -9".to_owned(), begin: 0, end: SECOND + number };
        Recovery { span, kind: RecoveryKind::LeaderFailover, succeeded: true }
    };
    Journal {
        shortest_round_trip: std::time::Duration::ZERO,
        clock_drift_percent: 0,
        scenario: "crashes".to_owned(),
        seed: 7,
        members: MEMBERS.map(str::to_owned).to_vec(),
        required_invariants: vec![Invariant::Durability],
        unsupported_faults: Vec::new(),
        phases: vec![
            phase(PhaseKind::Main, 0, 60),
            phase(PhaseKind::Heal, 60, 63),
            phase(PhaseKind::Settle, 63, 66),
            phase(PhaseKind::Final, 66, 80),
        ],
        faults,
        recoveries: (0..12).map(|number| recovery(number * 30_000_000)).collect(),
        findings: Vec::new(),
        losses: Vec::new(),
    }
}

/// Generates clients whose requests slow down or fail while their member has a fault.
fn generate_observations(journal: &Journal, random: &mut Random) -> Observations {
    let (mut events, mut pushes) = (Vec::new(), Vec::new());
    for client in 0..18 {
        let (member_index, mut at) = (client % 3, SECOND / 10 * client as u64);
        while at < 60 * SECOND {
            let is_hit = journal.faults.iter().any(|fault| {
                fault.outcome == Injection::Done
                    && fault.members[0] == MEMBERS[member_index]
                    && (fault.span.begin..fault.span.end).contains(&at)
            });
            let took =
                if is_hit { SECOND / 3 + random.below(2 * SECOND) } else { 2_000_000 + random.below(30_000_000) };
            let outcome = match random.below(3) {
                0 if is_hit => Outcome::Refused,
                1 if is_hit => Outcome::Unknown,
                _ => Outcome::Answered(RecordedResponse {
                    status: 404,
                    revision: Some(0),
                    is_stale: false,
                    detail: ResponseDetail::Code("NAME_UNKNOWN".into()),
                }),
            };
            let target = ReadTarget::Tag("latest".into());
            let read = Read {
                repository: "r0-0/crowd/app".into(),
                target,
                consistency: ReadConsistency::Usual,
                min_revision: None,
            };
            let (start, end, request) = (at, at + took, Request::Read(read));
            events.push(Event {
                client,
                region_index: member_index,
                start,
                end,
                node: member_index as u64 + 1,
                request,
                outcome,
            });
            if random.below(4) == 0 {
                pushes.push(Push {
                    client,
                    repository: "pushes/0".into(),
                    tag: format!("c{client}-{}", pushes.len()).into(),
                    digest: "sha256:0123456789abcdef".into(),
                    blobs: Vec::new(),
                    begin: start,
                    put: Attempt {
                        begin: start,
                        end: end + 9_000_000,
                        member_index,
                        completion: if is_hit { Completion::Unknown } else { Completion::Done },
                    },
                    revision: None,
                    forgotten: Vec::new(),
                    deletion: None,
                });
            }
            at = end + 150_000_000;
        }
    }
    events.sort_by_key(|event| event.start);
    let requests = events.len() + pushes.len();
    let rounds = vec![Round { prefix: "r0-0/".to_owned(), seed: 7, events }];
    Observations { members: journal.members.clone(), rounds, pushes, requests, ..Observations::default() }
}

#[test]
fn html_report_is_self_contained_and_complete() {
    let mut random = Random::new(7);
    let journal = journal(&mut random);
    let mut observations = generate_observations(&journal, &mut random);
    observations.pushes[0].forgotten.push("sha256:beefbeefbeef".into());
    let verdicts = check_all(&journal, &observations);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let output_dir = std::env::var_os("JEPSEN_REPORT").map(std::path::PathBuf::from);
    let run = output_dir.as_deref().unwrap_or(folder.path());
    let path = write(run, &journal, &observations, &verdicts, "cargo run -p jepsen -- run crashes --seed 7")
        .expect("the report is written");
    let page = std::fs::read_to_string(path).expect("the file exists");
    for foreign in ["http:", "https:", "<script", "<link", "@import", "url("] {
        assert!(!page.contains(foreign), "the page is not self-contained: it contains {foreign}");
    }
    for expected in [
        "crashes",
        "One invariant broken",
        "was unknown",
        "--seed 7",
        "kill -9",
        "tokyo",
        "inconclusive",
        "not exercised",
    ] {
        assert!(page.contains(expected), "the page lacks {expected:?}");
    }
    for element in ["svg", "section", "table", "tr", "td", "g", "pre", "div", "p"] {
        let opened = page.matches(&format!("<{element}>")).count() + page.matches(&format!("<{element} ")).count();
        assert_eq!(opened, page.matches(&format!("</{element}>")).count(), "<{element}> is not closed");
    }
}

#[test]
fn summary_includes_all_runs_and_samples() {
    let mut random = Random::new(7);
    let journal = journal(&mut random);
    let observations = generate_observations(&journal, &mut random);
    let verdicts = check_all(&journal, &observations);
    let runs = [false, true].map(|is_wide| RunSummary::new(&journal, &observations, &verdicts, is_wide));
    let folder = tempfile::tempdir().expect("a temporary directory");
    let output_dir = std::env::var_os("JEPSEN_REPORT").map(std::path::PathBuf::from);
    let page = publish(output_dir.as_deref().unwrap_or(folder.path()), &runs).expect("the report is written");
    let text = std::fs::read_to_string(&page).expect("the file exists");
    let injected = journal.faults.iter().filter(|fault| fault.outcome == Injection::Done).count();
    assert!(
        text.contains(&format!("| {} | {} | None |", format_count(2 * observations.requests), 2 * injected)),
        "{text}"
    );
    let failover_row = "| first write after leader fault: kill -9 (WAN) | 12 | 1.1 s | 1.3 s | 0 |";
    assert!(text.contains(failover_row), "{text}");
    assert!(text.contains("| reads in healthy regions during failover: kill -9 | "), "{text}");
    let drawing = std::fs::read_to_string(page.with_file_name("recovery.svg")).expect("the file exists");
    assert!(drawing.matches("<circle").count() >= 24, "each sample must have a dot");
}

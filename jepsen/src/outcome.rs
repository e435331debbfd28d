//! Turns verdicts into the result of a scenario, and results into an exit code.

use std::process::ExitCode;

use crate::checker::{Verdict, VerdictStatus};
use crate::journal::Journal;

/// The result of a scenario. Of several results, the greatest decides the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// Every required invariant was tested and held, and no other invariant is broken.
    Held,
    /// A required invariant was not tested.
    Inconclusive,
    /// This machine cannot run the scenario, or cannot inject one of its faults.
    NotRun,
    /// The harness failed or was interrupted.
    HarnessFailed,
    /// An invariant is broken, whether or not the scenario requires it.
    Broken,
}

impl Outcome {
    pub(crate) fn from_verdicts(journal: &Journal, verdicts: &[Verdict]) -> Outcome {
        let has_held = |invariant| {
            verdicts.iter().any(|verdict| verdict.invariant == invariant && verdict.status == VerdictStatus::Holds)
        };
        let required = &journal.required_invariants;
        if !journal.findings.is_empty()
            || verdicts.iter().any(|verdict| matches!(verdict.status, VerdictStatus::Broken(_)))
        {
            Outcome::Broken
        } else if !journal.unsupported_faults.is_empty() {
            Outcome::NotRun
        } else if !required.is_empty() && required.iter().copied().all(has_held) {
            Outcome::Held
        } else {
            Outcome::Inconclusive
        }
    }

    /// The outcome of a command that ran several scenarios.
    pub(crate) fn worst(outcomes: impl IntoIterator<Item = Outcome>) -> Outcome {
        outcomes.into_iter().max().unwrap_or(Outcome::NotRun)
    }

    const fn exit_code(self) -> u8 {
        match self {
            Outcome::Held => 0,
            Outcome::Broken => 1,
            Outcome::HarnessFailed => 2,
            Outcome::Inconclusive => 3,
            Outcome::NotRun => 77,
        }
    }

    pub(crate) const fn label(self) -> &'static str {
        match self {
            Outcome::Held => "held",
            Outcome::Inconclusive => "inconclusive",
            Outcome::NotRun => "not run",
            Outcome::HarnessFailed => "harness failed",
            Outcome::Broken => "broken",
        }
    }
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> ExitCode {
        ExitCode::from(outcome.exit_code())
    }
}

/// One line of terminal output for a verdict.
pub(crate) fn describe(verdict: &Verdict) -> String {
    let Verdict { number, statement, status, basis, is_required, .. } = verdict;
    let result = match status {
        VerdictStatus::Holds => format!(" ({basis}): holds"),
        VerdictStatus::Broken(counterexample) => format!(" ({basis}): BROKEN: {counterexample}"),
        VerdictStatus::Unknown(reason) if *is_required => format!(" ({basis}): INCONCLUSIVE: {reason}"),
        VerdictStatus::Unknown(_) => ": not exercised by this scenario".to_owned(),
    };
    format!("{number:>3} {statement}{result}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::Invariant;
    use crate::journal::{FaultKind, Finding, UnsupportedFault};

    fn journal() -> Journal {
        Journal { required_invariants: vec![Invariant::Durability], ..Journal::default() }
    }

    fn verdicts(required: VerdictStatus, other: VerdictStatus) -> [Verdict; 2] {
        [
            Verdict { is_required: true, ..Verdict::example(Invariant::Durability, required) },
            Verdict::example(Invariant::Authorization, other),
        ]
    }

    fn untested() -> VerdictStatus {
        VerdictStatus::Unknown(String::new())
    }

    fn broken() -> VerdictStatus {
        VerdictStatus::Broken(String::new())
    }

    #[test]
    fn only_required_invariants_must_be_tested() {
        assert_eq!(Outcome::from_verdicts(&journal(), &verdicts(VerdictStatus::Holds, untested())), Outcome::Held);
        assert_eq!(
            Outcome::from_verdicts(&journal(), &verdicts(untested(), VerdictStatus::Holds)),
            Outcome::Inconclusive
        );
    }

    #[test]
    fn missing_verdicts_or_requirements_are_inconclusive() {
        assert_eq!(Outcome::from_verdicts(&journal(), &[]), Outcome::Inconclusive);
        assert_eq!(
            Outcome::from_verdicts(&Journal::default(), &verdicts(VerdictStatus::Holds, VerdictStatus::Holds)),
            Outcome::Inconclusive
        );
    }

    #[test]
    fn any_broken_invariant_fails_the_run() {
        assert_eq!(Outcome::from_verdicts(&journal(), &verdicts(VerdictStatus::Holds, broken())), Outcome::Broken);
        let findings = vec![Finding::new(0, Invariant::DnsFailover, "paris", String::new())];
        assert_eq!(
            Outcome::from_verdicts(&Journal { findings, ..journal() }, &verdicts(VerdictStatus::Holds, untested())),
            Outcome::Broken
        );
    }

    #[test]
    fn run_with_an_unsupported_fault_never_holds() {
        let fault = UnsupportedFault { name: String::new(), kind: FaultKind::Other, reason: String::new() };
        let journal = Journal { unsupported_faults: vec![fault], ..journal() };
        assert_eq!(
            Outcome::from_verdicts(&journal, &verdicts(VerdictStatus::Holds, VerdictStatus::Holds)),
            Outcome::NotRun
        );
        assert_eq!(Outcome::from_verdicts(&journal, &verdicts(VerdictStatus::Holds, broken())), Outcome::Broken);
    }

    #[test]
    fn worst_scenario_decides_the_exit_code() {
        let code = |outcomes: &[Outcome]| Outcome::worst(outcomes.iter().copied()).exit_code();
        assert_eq!(code(&[Outcome::Held, Outcome::Held]), 0);
        assert_eq!(code(&[Outcome::Inconclusive, Outcome::Held]), 3);
        assert_eq!(code(&[Outcome::Held, Outcome::NotRun, Outcome::Inconclusive]), 77);
        assert_eq!(code(&[Outcome::NotRun, Outcome::HarnessFailed]), 2);
        assert_eq!(code(&[Outcome::NotRun, Outcome::Broken, Outcome::HarnessFailed]), 1);
        assert_eq!(code(&[]), 77);
    }

    #[test]
    fn untested_invariant_is_never_printed_as_held() {
        let [required, other] = verdicts(untested(), untested()).map(|verdict| describe(&verdict));
        assert!(required.contains("INCONCLUSIVE"), "{required}");
        assert!(other.ends_with("not exercised by this scenario"), "{other}");
    }
}

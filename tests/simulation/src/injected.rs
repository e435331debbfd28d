//! Mutation testing: injects known bugs and measures how many seeds it takes to detect each.

use consensus::simulated::Bug;

use crate::batch::{Totals, run_plans};
use crate::plan::Plan;

/// Every bug that the simulation must detect.
pub const BUGS: [Bug; 16] = [
    Bug::ForgetVotes,
    Bug::AnswerBeforeSync,
    Bug::ApplyUnordered,
    Bug::LoseRow,
    Bug::KeepOldMembers,
    Bug::ReadLocally,
    Bug::ForgetPromise,
    Bug::DenyDoubts,
    Bug::KeepLease,
    Bug::AssumeOwnTiming,
    Bug::LeaveHole,
    Bug::PurgeEarly,
    Bug::KeepOldVoters,
    Bug::CountNoCopies,
    Bug::RepeatWrites,
    Bug::TrustTail,
];

/// Runs up to `count` seeds with `bug` injected, and stops at the first violation.
pub fn run_until_detected(bug: Bug, count: u64, threads: usize) -> Totals {
    let plan = |seed| Plan { bug: Some(bug), ..Plan::from_seed(seed) };
    run_plans(1, count, threads, plan, |_, outcome| outcome.violation.is_none())
}

//! Counts the decisions of gates, and logs what observing gates would refuse.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use domain::{Digest, RepositoryName};
use itertools::Itertools as _;
use parking_lot::Mutex;
use registry::gate::DecisionResult;
use runtime::Lru;
use runtime::clock::{self, Instant};
use state::outcome::GateDenial;
use state::view::{GateExemption, GateQuery, Verdict};

/// A rollout pulls one image thousands of times.
const LOG_INTERVAL: Duration = Duration::from_mins(10);
const LOGGED_MAX: usize = 8192;

/// It is displayed as its metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum DecisionKind {
    Promotion,
    Pull,
}

const KINDS: [DecisionKind; 2] = [DecisionKind::Promotion, DecisionKind::Pull];
const RESULTS: [DecisionResult; 5] = [
    DecisionResult::Allowed,
    DecisionResult::Refused,
    DecisionResult::Observed,
    DecisionResult::Overridden,
    DecisionResult::Bypassed,
];

#[derive(Default)]
pub(crate) struct Decisions {
    counts: [[AtomicU64; RESULTS.len()]; KINDS.len()],
    logged: Mutex<Lru<(DecisionKind, RepositoryName, Digest), Instant, LOGGED_MAX>>,
}

impl Decisions {
    pub(crate) fn count(&self, kind: DecisionKind, result: DecisionResult) {
        self.counts[kind as usize][result as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> Vec<(DecisionKind, DecisionResult, u64)> {
        let read = |(kind, result): (DecisionKind, DecisionResult)| {
            (kind, result, self.counts[kind as usize][result as usize].load(Ordering::Relaxed))
        };
        KINDS.into_iter().cartesian_product(RESULTS).map(read).collect()
    }

    /// Records a request that has passed. It does not count if no gate applies to it.
    pub(crate) fn record_pass(&self, kind: DecisionKind, verdict: &Verdict, query: &GateQuery<'_>) {
        if verdict.gates.is_empty() {
            return;
        }
        let result = if let Some(denial) = verdict.observed_denial(query) {
            self.log_observation(kind, &denial);
            DecisionResult::Observed
        } else if matches!(verdict.exemption, Some(GateExemption::Override(_))) {
            DecisionResult::Overridden
        } else {
            DecisionResult::Allowed
        };
        self.count(kind, result);
    }

    fn log_observation(&self, kind: DecisionKind, denial: &GateDenial) {
        let key = (kind, denial.repository.clone(), denial.digest);
        if self.logged.lock().get(&key).is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
            return;
        }
        self.logged.lock().insert(key, clock::now());
        tracing::info!(
            code = "gate_would_refuse",
            %kind,
            repository = %denial.repository,
            digest = %denial.digest,
            reason = %denial,
            "a gate that only observes would refuse this image"
        );
    }
}

#[cfg(test)]
mod tests {
    use state::outcome::GateCause;
    use state::view::{GatePurpose, GateResult};

    use super::*;

    #[test]
    fn passes_count_by_their_verdict_and_only_under_a_gate() {
        let repository = RepositoryName::parse("team/api").unwrap();
        let query = GateQuery::new(&repository, Digest::Sha256([1; 32]), GatePurpose::Pull(None));
        let failing = GateResult { is_observed: true, causes: vec![GateCause::ScanningOff], ..GateResult::default() };
        let decisions = Decisions::default();
        for gates in [vec![], vec![GateResult::default()], vec![failing.clone()], vec![failing]] {
            decisions.record_pass(DecisionKind::Pull, &Verdict { gates, exemption: None }, &query);
        }
        let counted = Vec::from_iter(decisions.counts().into_iter().filter(|(_, _, count)| *count > 0));
        let pulls = |result, count| (DecisionKind::Pull, result, count);
        assert_eq!(counted, [pulls(DecisionResult::Allowed, 1), pulls(DecisionResult::Observed, 2)]);
    }
}

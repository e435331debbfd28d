//! The decisions of gates on this node, and the work that keeps their facts current.

use gates::{DecisionKind, DecisionResult, Gates};
use state::rows::GateRow;
use state::view::{self, View};

use super::{Number, Value, labelled};
use crate::telemetry::names::{self, Metric};

/// Keeps a scrape cheap.
const QUEUED_MAX: usize = 10_000;

pub(super) fn samples(gates: &Gates, view: &View) -> Result<[(Metric, Value); 3], view::Error> {
    let series = |(kind, result, count): (DecisionKind, DecisionResult, u64)| {
        (vec![("kind", kind.to_string()), ("result", result.to_string())], Number::Integer(count))
    };
    let rows = view.gates()?;
    let count = |state| (state, rows.iter().filter(|(_, row)| state_of(row) == state).count() as u64);
    Ok([
        (names::GATE_DECISIONS, Value::Series(gates.decision_counts().into_iter().map(series).collect())),
        (names::GATES, labelled("state", ["enforcing", "observing", "preparing"].map(count))),
        (names::GATE_QUEUE, view.gate_queue(None, QUEUED_MAX)?.len().into()),
    ])
}

fn state_of(row: &GateRow) -> &'static str {
    if !row.is_ready() {
        "preparing"
    } else if row.gate.observe {
        "observing"
    } else {
        "enforcing"
    }
}

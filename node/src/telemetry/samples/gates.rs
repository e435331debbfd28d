//! The decisions of gates on this node, and the work that keeps their facts current.

use gates::{DecisionKind, DecisionResult, Gates};
use state::rows::GateRow;
use state::view::{self, View};

use super::{Number, Value, labelled};
use crate::telemetry::names::{self, Metric};

/// Keeps a scrape cheap.
const IMAGES_MAX: usize = 10_000;

pub(super) fn samples(gates: &Gates, view: &View) -> Result<[(Metric, Value); 5], view::Error> {
    let series = |(kind, result, count): (DecisionKind, DecisionResult, u64)| {
        (vec![("kind", kind.to_string()), ("result", result.to_string())], Number::Integer(count))
    };
    let rows = view.gates()?;
    let count = |state| (state, rows.iter().filter(|(_, row)| state_of(row) == state).count() as u64);
    let refusals = view.scheduled_refusals(IMAGES_MAX)?;
    Ok([
        (names::GATE_DECISIONS, Value::Series(gates.decision_counts().into_iter().map(series).collect())),
        (names::GATES, labelled("state", ["enforcing", "observing", "preparing"].map(count))),
        (names::GATE_QUEUE, view.gate_queue(None, IMAGES_MAX)?.len().into()),
        (names::GATE_GRACE_IMAGES, refusals.len().into()),
        (names::GATE_GRACE_REMAINING, refusals.first().map_or(0, |first| first.remaining_ms.div_ceil(1_000)).into()),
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

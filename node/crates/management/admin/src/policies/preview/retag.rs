//! Previews what rules delete after a retag, a promotion or a rollback.

use state::command::{Command, GateChange};
use state::rows::Retention;
use state::view::View;

use super::images;
use super::scan::Findings;
use crate::error::Error;

/// Finds nothing for a change that would be refused, which reports that itself.
pub(super) fn preview(view: &View, request: &registry::retag::Request) -> Result<Findings, Error> {
    let mut findings = Findings::new(view);
    findings.adds_images = true;
    let rules = view.deletion_rules(request.target.as_str())?;
    if rules.size_limits.is_empty() && rules.expiry.is_empty() && rules.retention.retention == Retention::default() {
        return Ok(findings);
    }
    // The copy of the state has no evidence of signatures or scans, so it must do without the gates.
    let gates = view.gates_of(&request.target)?.into_iter();
    let mut commands =
        Vec::from_iter(gates.map(|(prefix, _)| Command::Gate(GateChange::SetGate { prefix, gate: None })));
    commands.extend(request.commands(view).unwrap_or_default());
    if let Ok(after) = view.after_at(runtime::clock::wall_ms(), &commands)? {
        let widest_limit =
            rules.size_limits.iter().map(|(prefix, _)| prefix.as_str()).min_by_key(|prefix| prefix.len());
        images::add_deletions(&mut findings, view, &after, widest_limit.unwrap_or(request.target.as_str()), |_| false)?;
    }
    Ok(findings)
}

//! Renders a plan as text.

use std::collections::BTreeSet;

use toml::Value;

use super::fields::inline;
use super::plan::{Action, FieldChange, Plan};
use crate::output::Style;

pub(super) fn render_changes(plan: &Plan, colour: bool) -> String {
    let mut text = String::new();
    for change in &plan.changes {
        let (label, style) = match change.action {
            Action::Create => ("+ create", Style::Good),
            Action::Update => ("~ update", Style::Warn),
            Action::Delete => ("- delete", Style::Bad),
        };
        text += &format!("{} {}\n", style.paint(label, colour), change.id);
        for (style, line) in change.fields.iter().flat_map(field_lines) {
            text += &format!("    {}\n", style.paint(&line, colour));
        }
        text += "\n";
    }
    text
}

fn field_lines(FieldChange { key, before, after }: &FieldChange) -> Vec<(Style, String)> {
    match (before, after) {
        (None, None) => vec![(Style::Warn, format!("~ {key} (secret, not shown)"))],
        // Keys and trusted roots are long, and mean nothing to a reader.
        _ if key == "key" || key == "trusted_root" => {
            vec![(Style::Warn, format!("~ {key} (not shown)"))]
        }
        // Groups can be large, so only the members that differ are listed.
        (Some(Value::Array(old)), Some(Value::Array(new))) if key == "members" => {
            let [old, new] = [old, new].map(|members| BTreeSet::from_iter(members.iter().map(inline)));
            let removed = old.difference(&new).map(|name| format!("- account {name}"));
            let added = new.difference(&old).map(|name| format!("+ account {name}"));
            removed.map(|line| (Style::Bad, line)).chain(added.map(|line| (Style::Good, line))).collect()
        }
        _ => {
            let removed = before.iter().map(|value| (Style::Bad, format!("- {key} = {}", inline(value))));
            removed.chain(after.iter().map(|value| (Style::Good, format!("+ {key} = {}", inline(value))))).collect()
        }
    }
}

pub(super) fn render_summary(plan: &Plan) -> String {
    let count = |action| plan.changes.iter().filter(|change| change.action == action).count();
    let others = if plan.target.is_team { "the operators" } else { "teams" };
    let mut summary = match [Action::Create, Action::Update, Action::Delete].map(count) {
        [0, 0, 0] if !plan.skipped.is_empty() || !plan.managed_by_others.is_empty() => {
            format!("no changes, except for what {others} manage")
        }
        [0, 0, 0] => "no changes: the cluster matches the file".to_owned(),
        [create, update, delete] => {
            format!("{create} to create, {update} to update, {delete} to delete, {} unchanged", plan.unchanged)
        }
    };
    let (beyond, shared): (Vec<_>, Vec<_>) =
        plan.managed_by_others.iter().partition(|id| plan.target.team_only.contains(id));
    for (ids, relation) in [
        (Vec::from_iter(&plan.skipped), "different from the file (see --take-over)"),
        (shared, "not in the file (see --take-over)"),
        (beyond, "only a team's own file can change them"),
    ] {
        if !ids.is_empty() {
            summary += &format!("\nmanaged by {others}, and {relation}:");
            summary.extend(ids.iter().map(|id| format!("\n  {id}")));
        }
    }
    match plan.unmanaged.as_slice() {
        [] => format!("{summary}\n"),
        [only] => format!("{summary}\nnot in the file, and kept (see --prune): {only}\n"),
        [first, rest @ ..] => {
            format!("{summary}\nnot in the file, and kept (see --prune): {first} and {} more\n", rest.len())
        }
    }
}

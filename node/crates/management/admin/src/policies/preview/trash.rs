//! Previews what rules delete after restores from the trash, or after a deletion of tags.

use std::collections::BTreeSet;

use domain::RepositoryName;
use state::command::{Command, TrashChange};
use state::rows::Retention;
use state::view::forecast::Trial;
use state::view::{Error, View};

use super::images;
use super::scan::{Findings, ITEMS_MAX, outermost};

/// Applies the changes in order. Repositories that each fit into a shared size limit or quota may not fit together.
pub(super) fn preview(view: &View, changes: &[TrashChange]) -> Result<Findings, Error> {
    let mut findings = Findings::new(view);
    findings.adds_images = !changes.iter().any(|change| matches!(change, TrashChange::DeleteTags { .. }));
    let mut changed: Option<View> = None;
    let mut prefixes = BTreeSet::new();
    // A single change reports its own refusal.
    let is_single = changes.len() == 1;
    for change in changes {
        let (TrashChange::DeleteTags { repository, .. }
        | TrashChange::Image { repository, .. }
        | TrashChange::Repository { repository, .. }) = change
        else {
            continue;
        };
        let mut prefix = affected_prefix(view, repository, change)?;
        // Several restores may exceed a shared size limit only together.
        if prefix.is_some() && (is_single || view.deletion_rules(repository.as_str())?.size_limits.is_empty()) {
            let is_harmless = is_large_and_harmless(view, change, &findings)?;
            prefix.take_if(|_| is_harmless);
        }
        if (is_single && prefix.is_none()) || !findings.may_continue(true) {
            break;
        }
        let commands = [Command::Trash(change.clone())];
        let trial = changed.as_ref().unwrap_or(view).try_commands(0, &commands, &|| findings.has_time())?;
        match trial {
            Ok(Trial { after, is_complete }) => {
                findings.is_complete &= is_complete;
                changed = Some(after);
            }
            Err(refusal) => {
                let warning = format!("{repository} would still be in the trash: {refusal}");
                findings.warnings.extend((!is_single).then_some(warning));
                // The other restores do not wait for this one.
                continue;
            }
        }
        prefixes.extend(prefix);
    }
    for prefix in outermost(&prefixes.iter().map(String::as_str).collect()) {
        images::add_deletions(&mut findings, view, changed.as_ref().unwrap_or(view), prefix, |_| false)?;
    }
    Ok(findings)
}

/// True for the restore of a repository that is too large for a trial, if no rule would delete anything right after it.
fn is_large_and_harmless(view: &View, change: &TrashChange, findings: &Findings) -> Result<bool, Error> {
    let TrashChange::Repository { repository, since, .. } = change else { return Ok(false) };
    let trash = view.trash_usage(repository)?;
    Ok(trash.manifests + trash.tags > ITEMS_MAX as u64
        && !view.may_delete_after_restore(repository, *since, &|| findings.has_time())?)
}

/// The prefix under which the change can make rules delete something, if any.
fn affected_prefix(view: &View, repository: &RepositoryName, change: &TrashChange) -> Result<Option<String>, Error> {
    let rules = view.deletion_rules(repository.as_str())?;
    let has_rules = match change {
        TrashChange::DeleteTags { .. } => rules.retention.retention.untagged_ms.is_some(),
        _ => rules.retention.retention != Retention::default() || !rules.expiry.is_empty(),
    };
    let widest_limit = rules.size_limits.into_iter().map(|(prefix, _)| prefix).min_by_key(String::len);
    Ok(has_rules.then(|| widest_limit.unwrap_or_else(|| repository.to_string())))
}

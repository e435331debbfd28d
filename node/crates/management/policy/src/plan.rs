//! Orders the requests that turn one set of policies into another, so that a run is safe to interrupt.
//!
//! For each repository, the settings of [`Setting::DELETION`] go from their old to their new values in one request, and
//! so do those of [`Setting::STORAGE`]. A mixture could delete what both keep, or need more regions than it allows.
//!
//! The first pass visits children before parents. A child that is to inherit a value that its parent does not have yet
//! sets the value itself. The second pass visits parents first, and removes those temporary values.

use domain::Durability;
use proto::admin::SetPolicyRequest;

use crate::settings::{PolicySettings, Setting};
use crate::tree::{Policies, ancestors};

/// Orders requests that depend on each other. The lowest comes first.
pub type Stage = i32;

/// The stage that puts parents before their children. Its negative does the reverse.
pub fn depth(prefix: &str) -> Stage {
    Stage::try_from(ancestors(prefix).count()).unwrap_or(Stage::MAX)
}

/// Creating or changing a single policy takes a single request.
pub fn plan(current: &Policies, wanted: &Policies) -> Vec<SetPolicyRequest> {
    plan_in_stages(current, wanted).into_iter().map(|(_, request)| request).collect()
}

/// The requests of [`plan`], each with its stage. The stages are just as safe in ascending order, and the requests of
/// one stage in any order, because none of their prefixes is inside another.
pub fn plan_in_stages(current: &Policies, wanted: &Policies) -> Vec<(Stage, SetPolicyRequest)> {
    let changed: Vec<&str> =
        current.prefixes_with(wanted).filter(|prefix| current.differs_at(wanted, prefix)).collect();
    let mut reached = current.clone();
    let mut requests = Vec::new();
    for prefix in changed.iter().rev() {
        let interim = interim_settings(current, wanted, prefix, changed.len() > 1);
        requests.extend(step(&mut reached, prefix, interim.as_ref()).map(|request| (-depth(prefix), request)));
    }
    for prefix in changed {
        requests.extend(step(&mut reached, prefix, wanted.own.get(prefix)).map(|request| (depth(prefix), request)));
    }
    requests
}

/// The policy of `prefix` between the two passes.
fn interim_settings(
    current: &Policies,
    wanted: &Policies,
    prefix: &str,
    has_other_changes: bool,
) -> Option<PolicySettings> {
    let [old, new] = [current, wanted].map(|all| all.own.get(prefix).cloned().unwrap_or_default());
    let inherited_now = current.inherited(prefix);
    let goal = wanted.resolved(prefix);
    let is_needed = |setting: &Setting| match setting {
        Setting::Residency if goal.strict_residency == Some(true) && goal.placement == Some(Vec::new()) => false,
        _ if inherited_now.differs(&goal, &[*setting]) => true,
        // Repositories share an inherited size limit, so none may come under it before others have left.
        Setting::Retention => {
            has_other_changes && old.retention.is_some() && wanted.effective(prefix).retention.size_bytes.is_some()
        }
        // A removal checks the inherited placement against the policy's own durability.
        Setting::Durability => {
            let is_count = matches!(current.effective(prefix).durability(), Durability::AtLeast(_));
            is_count && old.placement.is_some() && !wanted.own.contains_key(prefix)
        }
        _ => false,
    };
    let mut interim = new.clone();
    for group in [&Setting::DELETION[..], &Setting::STORAGE].into_iter().filter(|group| old.differs(&new, group)) {
        interim.fill(group.iter().copied().filter(is_needed), &goal);
    }
    if !wanted.own.contains_key(prefix) && !interim.differs(&new, &Setting::ALL) {
        return None;
    }
    Some(interim)
}

fn step(reached: &mut Policies, prefix: &str, wanted: Option<&PolicySettings>) -> Option<SetPolicyRequest> {
    let request = match (reached.own.get(prefix), wanted) {
        (None, Some(new)) => PolicySettings::default().request_to(new, prefix),
        (Some(old), Some(new)) if old.differs(new, &Setting::ALL) => old.request_to(new, prefix),
        (Some(_), None) => SetPolicyRequest { prefix: prefix.to_owned(), remove: true, ..Default::default() },
        _ => return None,
    };
    reached.apply(&request);
    Some(request)
}

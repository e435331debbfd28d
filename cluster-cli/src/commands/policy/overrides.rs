//! Finds and updates child prefixes whose own policies override a change to a parent prefix.

use std::collections::BTreeSet;
use std::time::Duration;

use super::rpc::{Policy, PolicyChange, PolicyList, fetch_policies, set_policy};
use super::{describe_change, describe_prefix};
use crate::client::Endpoints;
use crate::failure::Failure;
use crate::output::{errln, outln};

/// How often to check whether a placement change has finished. Only one can run at a time.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

fn is_below(prefix: &str, other: &str) -> bool {
    other != prefix && (prefix.is_empty() || other.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/')))
}

/// Returns each child prefix that overrides `change`, with the overridden part of the change.
fn find_overrides(policies: &[Policy], prefix: &str, change: &PolicyChange) -> Vec<(String, PolicyChange)> {
    let set = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
    let overridden = |policy: &Policy| {
        let ancestors = policies.iter().filter(|other| is_below(&other.prefix, &policy.prefix));
        let parent = ancestors.max_by_key(|other| other.prefix.len());
        let has_own_placement = parent.is_none_or(|parent| parent.placement != policy.placement);
        let has_own_trash = policy.trash_prefix.as_ref() == Some(&policy.prefix);
        let overridden = PolicyChange {
            durability: change.durability.filter(|new| new.to_string() != policy.durability),
            schema1: change.schema1.filter(|new| policy.schema1 == Some(!new)),
            sparse: change.sparse.filter(|new| *new != policy.sparse),
            immutable_tags: change.immutable_tags.clone().filter(|new| set(new) != set(&policy.immutable_tags)),
            placement: change.placement.clone().filter(|new| has_own_placement && set(new) != set(&policy.placement)),
            retention: change.retention.clone().filter(|new| policy.retention.as_ref().is_some_and(|own| own != new)),
            trash_ms: change.trash_ms.filter(|new| has_own_trash && policy.trash_ms != Some(*new)),
            inherit: Vec::new(),
            // These settings apply to everything under the prefix and cannot be overridden.
            gc_grace_ms: None,
            quota: None,
        };
        (overridden != PolicyChange::default()).then(|| (policy.prefix.clone(), overridden))
    };
    policies.iter().filter(|policy| is_below(prefix, &policy.prefix)).filter_map(overridden).collect()
}

/// Warns about child prefixes that override `change`. With `recursive`, lists what would change for them.
pub(crate) async fn report(
    endpoints: &Endpoints,
    prefix: &str,
    change: &PolicyChange,
    recursive: bool,
) -> Result<(), Failure> {
    let overridden = find_overrides(&fetch_policies(endpoints, None).await?.policies, prefix, change);
    for (child, overridden) in &overridden {
        if recursive {
            outln!("{} would also be set to: {}", describe_prefix(child), describe_change(overridden));
        } else {
            errln!("warning: {child} has its own policy and does not inherit: {}", describe_change(overridden));
        }
    }
    if !recursive && !overridden.is_empty() {
        errln!("next: rerun with --recursive, or remove those policies with `cluster-cli policy remove PREFIX`");
    }
    Ok(())
}

/// Applies `change` to every child prefix that overrides it. Safe to rerun after an interruption.
pub(crate) async fn apply(endpoints: &Endpoints, prefix: &str, change: &PolicyChange) -> Result<(), Failure> {
    let mut done = BTreeSet::new();
    loop {
        // Reload each time, because changing a placement reveals which child prefixes do not inherit it.
        let PolicyList { policies, moving_prefix, .. } = fetch_policies(endpoints, None).await?;
        let pending = find_overrides(&policies, prefix, change).into_iter().find(|(child, _)| !done.contains(child));
        let Some((child, overridden)) = pending else { return Ok(()) };
        if overridden.placement.is_some() && moving_prefix.is_some() {
            tokio::time::sleep(PLACEMENT_POLL_INTERVAL).await;
            continue;
        }
        let summary = describe_change(&overridden);
        set_policy(endpoints, &child, overridden).await?;
        outln!("{}: {summary}", describe_prefix(&child));
        done.insert(child);
    }
}

//! Keeps the durability of every prefix attainable with the regions of its placement.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Durability, MemberId};

use super::{ApplyContext, ApplyError};
use crate::command::SetPolicy;
use crate::level::{HANDOFF_LEVEL, PLACEMENT_LEVEL, SAFETY_LEVEL};
use crate::outcome::InvalidCommand;
use crate::rows::{FailureDomains, Placement, Policy};
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::zones::resident_placement;
use crate::table::{Error, space};

/// A prefix that has its own placement and inherits its durability.
pub(super) struct PlacedPolicy {
    prefix: String,
    placement: Placement,
    durability: Durability,
}

/// True if other regions may hold the blobs of `name` while regions of its placement cannot.
pub(crate) fn allows_stand_ins(state: &impl ReadState, name: &str, durability: Durability) -> Result<bool, Error> {
    Ok(durability.allows_stand_ins()
        && state.is_level_active(HANDOFF_LEVEL)?
        && resident_placement(state, name)? == Placement::Everywhere)
}

/// Refuses a durability that needs more replicas than the staying regions can hold.
pub(super) fn check_replica_count(domains: &FailureDomains, durability: Option<Durability>) -> Result<(), ApplyError> {
    let Some(Durability::AtLeast(replicas)) = durability else { return Ok(()) };
    let regions = domains.count(domains.0.iter().filter(|(_, member)| member.is_staying).map(|(id, _)| *id));
    if replicas > regions { Err(InvalidCommand::NotEnoughRegions { replicas, regions }.into()) } else { Ok(()) }
}

/// Every policy must stay satisfiable without these members, or its pushes would wait forever for a replica.
pub(super) fn check_policies_without(state: &impl ReadState, members: &[MemberId]) -> Result<(), ApplyError> {
    let domains = state.failure_domains()?.without(members);
    let replica_counts = state.policies()?.into_iter().filter_map(|(_, policy)| policy.durability.fixed_replicas());
    check_replica_count(&domains, replica_counts.max().map(Durability::AtLeast))?;
    if state.is_level_active(PLACEMENT_LEVEL)? {
        check_policies_satisfiable(state, None, None, Some(&domains))?;
    }
    Ok(())
}

/// Checks that, with the given changes, every prefix has enough regions in its placement to meet its durability.
/// Both changes are for the same prefix. `regrouped` is the cluster after a region has left or has been merged.
pub(super) fn check_policies_satisfiable(
    state: &impl ReadState,
    placement: Option<(&str, &Placement)>,
    durability: Option<(&str, Durability)>,
    regrouped: Option<&FailureDomains>,
) -> Result<(), ApplyError> {
    let has_inheritance = state.is_level_active(SAFETY_LEVEL)?;
    let changed = placement.map(|(prefix, _)| prefix).or(durability.map(|(prefix, _)| prefix));
    // Only the prefixes that a change reaches are checked, and their values come from related prefixes.
    let checked = match changed {
        _ if regrouped.is_some() || !has_inheritance => "",
        Some(prefix) => prefix,
        None => return Ok(()),
    };
    let current = state.failure_domains()?;
    let domains = regrouped.unwrap_or(&current);
    let mut placements = BTreeMap::from_iter(state.related::<Placement>(checked, space::placement)?);
    let mut durabilities = BTreeMap::new();
    for (prefix, cache) in state.caches()? {
        if has_inheritance && cache.upstream.is_some() {
            durabilities.insert(prefix, Durability::Local);
        }
    }
    for (prefix, _) in state.related::<Policy>(checked, space::policy)? {
        let (_, policy) = state.effective_policy(&prefix)?;
        // A prefix with its own placement can always keep its value; see `keep_attainable_durability`.
        if state.own_settings(&prefix)?.durability || placements.contains_key(&prefix) {
            durabilities.insert(prefix, policy.durability);
        }
    }
    placements.extend(placement.map(|(prefix, placement)| (prefix.to_owned(), placement.clone())));
    durabilities.extend(durability.map(|(prefix, durability)| (prefix.to_owned(), durability)));
    let scopes: BTreeSet<&String> = placements.keys().chain(durabilities.keys()).collect();
    for scope in scopes {
        let required = Policy::prefixes(scope).find_map(|prefix| durabilities.get_key_value(prefix));
        let effective = Policy::prefixes(scope).find_map(|prefix| placements.get_key_value(prefix));
        let is_changed = regrouped.is_some()
            || required.zip(durability).is_some_and(|((source, _), (changed, _))| source == changed)
            || effective.zip(placement).is_some_and(|((source, _), (changed, _))| source == changed);
        if has_inheritance && !is_changed {
            // The loss of a region can break several policies, and each must be repairable alone.
            continue;
        }
        let effective = effective.map(|(_, placement)| placement.clone()).unwrap_or_default();
        let regions = domains.capacity(&effective);
        match required {
            Some((_, Durability::AtLeast(replicas))) if *replicas > regions => {
                return Err(InvalidCommand::NotEnoughRegions { replicas: *replicas, regions }.into());
            }
            _ if regions == 0 => return Err(InvalidCommand::EmptyPlacement { prefix: scope.clone() }.into()),
            _ => {}
        }
    }
    Ok(())
}

impl ApplyContext<'_> {
    pub(super) fn placed_policies_below(&self, parent: &str) -> Result<Vec<PlacedPolicy>, Error> {
        let mut placed = Vec::new();
        if self.meta.format_level < SAFETY_LEVEL {
            return Ok(placed);
        }
        for (prefix, placement) in self.state.nested::<Placement>(parent, space::placement)? {
            if !self.state.own_settings(&prefix)?.durability {
                let (source, policy) = self.state.effective_policy(&prefix)?;
                // The placement of a removed policy stays until its blobs have moved.
                if source == prefix {
                    placed.push(PlacedPolicy { prefix, placement, durability: policy.durability });
                }
            }
        }
        Ok(placed)
    }

    /// A prefix whose placement is too small for its parent's new durability keeps the previous value as its own.
    /// Otherwise it could take no pushes.
    pub(super) fn keep_attainable_durability(&mut self, before: Vec<PlacedPolicy>) -> Result<(), Error> {
        for PlacedPolicy { prefix, placement, durability } in before {
            let inherited = self.state.effective_policy(&prefix)?.1.durability;
            let capacity = self.state.failure_domains()?.capacity(&placement);
            let is_attainable =
                |durability: Durability| durability.fixed_replicas().is_none_or(|count| count <= capacity);
            if is_attainable(durability) && !is_attainable(inherited) {
                self.write_push_rules(&SetPolicy { prefix, durability: Some(durability), ..SetPolicy::default() })?;
            }
        }
        Ok(())
    }
}

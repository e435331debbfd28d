//! Describes how the departure of members, or a merge, weakens the durability of pushes.

use std::collections::{BTreeMap, BTreeSet};

use domain::MemberId;
use policy::describe_prefix;
use state::rows::{FailureDomains, MemberState, Policy, Requirement};
use state::view::{Error, View};

const LISTED_MAX: usize = 20;

/// One warning for each prefix whose pushes are less durable once the cluster is as in `after`.
pub(crate) fn lost_protections(view: &View, after: &FailureDomains) -> Result<Vec<String>, Error> {
    let before = view.failure_domains()?;
    let policies = BTreeMap::from_iter(view.policies()?);
    let placements = BTreeMap::from_iter(view.placements()?);
    let rules = |prefix: &str| {
        let policy = Policy::prefixes(prefix).find_map(|prefix| policies.get(prefix));
        let placement = Policy::prefixes(prefix).find_map(|prefix| placements.get(prefix));
        (policy.map(|policy| policy.durability).unwrap_or_default(), placement.cloned().unwrap_or_default())
    };
    let prefixes: BTreeSet<&str> = policies.keys().chain(placements.keys()).map(String::as_str).chain([""]).collect();
    let mut warnings = Vec::new();
    for prefix in prefixes {
        let own = rules(prefix);
        // A prefix with the rules of its parent is covered by the parent's warning.
        if Policy::prefixes(prefix).nth(1).is_some_and(|parent| rules(parent) == own) {
            continue;
        }
        let (durability, placement) = own;
        let [old, new] = [&before, after].map(|domains| domains.for_blobs(durability, &placement, None));
        let warning = |how| format!("pushes to {} are then acknowledged with {how}", describe_prefix(prefix));
        warnings.extend(weakening(&old, &new).map(warning));
    }
    if warnings.len() > LISTED_MAX {
        let more = warnings.drain(LISTED_MAX..).count();
        warnings.push(format!("pushes to {more} more prefixes become less durable; see `cluster-cli policy show`"));
    }
    Ok(warnings)
}

/// A warning if the departure of these members leaves one of several regions to store the blobs.
pub(crate) fn last_storage_region(view: &View, leaving: &[MemberId]) -> Result<Option<String>, Error> {
    let mut regions = view.regions()?;
    regions.retain(|region| !region.is_witness() && region.state() != MemberState::Leaving);
    let before = regions.len();
    regions.retain(|region| region.current_members().any(|member| !leaving.contains(&member.id)));
    Ok(match &regions[..] {
        [only] if before > 1 => {
            let extent =
                if only.current_members().count() > 1 { "is in only one region" } else { "has only one replica" };
            Some(format!("only {} then stores blobs, so every layer {extent}", only.name))
        }
        _ => None,
    })
}

/// What a push needs under `new`, if that is less than under `old`.
fn weakening(old: &Requirement, new: &Requirement) -> Option<String> {
    // `apply` refuses a change that leaves a policy unsatisfiable, with its own message.
    if old.need() < 2 || !new.is_attainable() {
        None
    } else if new.need() < 2 {
        Some("one copy".to_owned())
    } else if new.is_within_region() && !old.is_within_region() {
        Some(format!("two copies in one region, instead of copies in {} regions", old.need()))
    } else {
        (new.need() < old.need()).then(|| format!("copies in {} regions instead of {}", new.need(), old.need()))
    }
}

#[cfg(test)]
mod tests {
    use domain::{Durability, MemberId, RegionId};
    use state::rows::{MemberDomain, Placement};

    use super::*;

    /// Takes the region of each member.
    fn majority(regions: &[u32]) -> Requirement {
        let member = |region: &u32| MemberDomain {
            region: RegionId(*region),
            is_ready: true,
            is_staying: true,
            ..MemberDomain::default()
        };
        let domains = FailureDomains((1..).map(MemberId).zip(regions.iter().map(member)).collect());
        domains.for_blobs(Durability::Majority, &Placement::Everywhere, None)
    }

    #[test]
    fn only_a_weaker_requirement_is_reported() {
        let change = |before: &[u32], after: &[u32]| weakening(&majority(before), &majority(after));
        assert_eq!(change(&[1, 1, 1], &[1, 1]).unwrap(), "one copy");
        assert_eq!(change(&[1, 2, 3], &[1, 1, 1]).unwrap(), "two copies in one region, instead of copies in 2 regions");
        assert_eq!(change(&[1, 2, 3, 4], &[1, 1, 3, 4]).unwrap(), "copies in 2 regions instead of 3");
        assert_eq!(change(&[1, 1, 1, 1], &[1, 1, 1]), None);
        assert_eq!(change(&[1, 1, 3], &[1, 3]), None);
    }
}

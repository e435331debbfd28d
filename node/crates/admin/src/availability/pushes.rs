//! Finds the prefixes that cannot take pushes. A prefix that is read-only on purpose is not among them.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Durability, RepositoryName};
use health::units::{bytes, count, thousands};
use itertools::Itertools as _;
use state::rows::{FailureDomains, Placement, Policy, Quota, QuotaRow, Region, RegionState};
use state::view::{Error, View};

use super::conditions::Conditions;

/// No image fits into less, because its manifest counts too.
const IMAGE_BYTES_MIN: u64 = 512;

/// By prefix: the cause and the repair.
pub(super) fn blocked_prefixes(view: &View, conditions: &Conditions) -> Result<BTreeMap<String, String>, Error> {
    let capacity = Capacity::read(view, conditions)?;
    let policies = BTreeMap::from_iter(view.policies()?);
    let placements = BTreeMap::from_iter(view.placements()?);
    let quotas = BTreeMap::from_iter(view.quotas()?);
    let rules = |prefix: &str| {
        let policy = Policy::prefixes(prefix).find_map(|prefix| policies.get(prefix));
        let placement = Policy::prefixes(prefix).find_map(|prefix| placements.get(prefix));
        (policy.map(|policy| policy.durability).unwrap_or_default(), placement.cloned().unwrap_or_default())
    };
    let prefixes = policies.keys().chain(placements.keys()).chain(quotas.keys()).map(String::as_str);
    let mut blocked = BTreeMap::new();
    for prefix in prefixes.chain([""]).collect::<BTreeSet<_>>() {
        let own = rules(prefix);
        // A prefix with the rules of its parent is covered by the parent's message.
        let is_inherited = Policy::prefixes(prefix).nth(1).is_some_and(|parent| rules(parent) == own);
        let shortage = if is_inherited {
            None
        } else {
            let is_resident = view.resident_regions(prefix)?.is_some();
            capacity.shortage(prefix, own.0, &own.1, is_resident)
        };
        let Some(reason) = shortage.or_else(|| exhausted_quota(prefix, quotas.get(prefix)?)) else { continue };
        let is_closed = Policy::prefixes(prefix).filter_map(|prefix| quotas.get(prefix)).any(is_closed);
        let refusal = RepositoryName::parse(prefix).ok().map(|name| view.push_refusal(&name)).transpose()?;
        if !is_closed && refusal.flatten().is_none() {
            blocked.insert(prefix.to_owned(), reason);
        }
    }
    Ok(blocked)
}

/// A limit of 0 closes a prefix on purpose.
fn is_closed(QuotaRow { allowed, .. }: &QuotaRow) -> bool {
    [allowed.bytes, allowed.manifests, allowed.tags].contains(&Some(0))
}

/// The limit on repositories does not count, because the existing ones still take pushes.
fn exhausted_quota(prefix: &str, QuotaRow { allowed, used, .. }: &QuotaRow) -> Option<String> {
    let mut raised = *allowed;
    let mut causes = Vec::new();
    if let Some(limit) = allowed.bytes.filter(|limit| limit.saturating_sub(used.bytes) < IMAGE_BYTES_MIN) {
        causes.push(format!("{} of {}", bytes(used.bytes), bytes(limit)));
        raised.bytes = Some((used.bytes / 500_000 + 1).saturating_mul(1_000_000));
    }
    for (noun, used, allowed) in
        [("manifest", used.manifests, &mut raised.manifests), ("tag", used.tags, &mut raised.tags)]
    {
        if let Some(limit) = allowed.filter(|limit| used >= *limit) {
            causes.push(format!("{} of {}", thousands(used), count(limit, noun)));
            *allowed = Some(used.saturating_mul(2));
        }
    }
    (!causes.is_empty()).then(|| {
        format!(
            "its quota is used up ({}). Delete images, or run `cluster-cli policy set '{prefix}' --quota {}`",
            causes.join(", "),
            quota_argument(raised)
        )
    })
}

/// Names every limit, because `--quota` replaces them all.
fn quota_argument(quota: Quota) -> String {
    let counts = [("manifests", quota.manifests), ("tags", quota.tags), ("repositories", quota.repositories)];
    let counts = counts.into_iter().filter_map(|(name, limit)| Some(format!("{name}={}", limit?)));
    quota.bytes.map(domain::units::exact_size).into_iter().chain(counts).join(",")
}

/// Offers to add a region to a placement. The current regions stay in it, so that they keep their replicas.
pub(super) fn widen_placement<'a>(
    prefix: &str,
    placed: impl Iterator<Item = &'a Region>,
    added: &'a Region,
    is_resident: bool,
    flags: &str,
) -> String {
    let names = placed.chain([added]).map(|region| &region.name).join(",");
    // Only the operator knows which other region may have the data.
    let condition = if is_resident {
        format!(". Its residency is strict. If {} may store its layers,", added.name)
    } else {
        ", or".to_owned()
    };
    format!("{condition} run `cluster-cli policy set '{prefix}' --placement {names}{flags}`")
}

/// The regions that store blobs, each with the reason why it cannot acknowledge a replica now.
struct Capacity {
    regions: Vec<(Region, Option<&'static str>)>,
    domains: FailureDomains,
}

impl Capacity {
    fn read(view: &View, conditions: &Conditions) -> Result<Capacity, Error> {
        let nodes = view.nodes()?;
        let with_fault = |region: Region| {
            let members = nodes.iter().filter(|node| node.region == region.id && !node.removed);
            let fault = members.map(|node| conditions.of(node.id).write_fault).min().unwrap_or(Some("has no node"));
            let phase = if region.decommission.is_some() { "is leaving" } else { "is not ready yet" };
            let fault = fault.or((!region.counts_for_durability()).then_some(phase));
            (region, fault)
        };
        let regions =
            view.regions()?.into_iter().filter(|region| !region.witness && region.state != RegionState::Leaving);
        Ok(Capacity { regions: regions.map(with_fault).collect(), domains: view.failure_domains()? })
    }

    fn shortage(
        &self,
        prefix: &str,
        durability: Durability,
        placement: &Placement,
        is_resident: bool,
    ) -> Option<String> {
        let placed = || self.regions.iter().filter(|(region, _)| placement.includes(region.id));
        let counted = placed().filter(|(region, _)| region.counts_for_durability());
        let need = durability.required_replicas(self.domains.count(counted.map(|(region, _)| region.id)));
        let have = self.domains.count(placed().filter(|(_, fault)| fault.is_none()).map(|(region, _)| region.id));
        if have >= need {
            return None;
        }
        let faults = placed().filter_map(|(region, fault)| Some(format!("{} {}", region.name, (*fault)?))).join(", ");
        let needs = format!("a push needs {}", count(need.into(), "replica"));
        let cause = match (faults.as_str(), have) {
            ("", 0) => "its placement has no region left. Add a region".to_owned(),
            ("", _) => format!("{needs}, but its regions can hold only {have}. Add a region"),
            _ => format!("{needs}, but {faults}. Return the regions to service"),
        };
        let working = self.regions.iter().find(|(_, fault)| fault.is_none());
        let flags = match (have, working) {
            (0, None) => return Some(cause),
            (0, Some((working, _))) => {
                let flags = if faults.is_empty() && need == 1 { "" } else { " --durability local" };
                let placed = placed().map(|(region, _)| region);
                return Some(cause + &widen_placement(prefix, placed, working, is_resident, flags));
            }
            (1, _) => "--durability local".to_owned(),
            _ => format!("--durability {}", Durability::AtLeast(have)),
        };
        Some(format!("{cause}, or run `cluster-cli policy set '{prefix}' {flags}`"))
    }
}

//! Finds the prefixes that cannot take pushes. A prefix that is read-only on purpose is not among them.

use std::collections::{BTreeMap, BTreeSet};

use domain::repository::prefix_argument;
use domain::{Durability, MemberId, RegionId, RepositoryName};
use health::units::{bytes, count, thousands};
use itertools::Itertools as _;
use policy::QuotaLimits;
use state::rows::{FailureDomains, Member, MemberState, Placement, Policy, Quota, QuotaRow, Region};
use state::view::{Error, View};

use super::conditions::Conditions;

/// No image fits into less, because its manifest counts too.
const IMAGE_BYTES_MIN: u64 = 512;

const NOT_READY: &str = "is not ready yet";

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
        let allows_stand_ins = view.allows_stand_ins(prefix)?;
        let is_inherited = match Policy::prefixes(prefix).nth(1) {
            Some(parent) => rules(parent) == own && view.allows_stand_ins(parent)? == allows_stand_ins,
            None => false,
        };
        let shortage = if is_inherited {
            None
        } else {
            let is_resident = view.resident_regions(prefix)?.is_some();
            capacity.shortage(prefix, own.0, &own.1, is_resident, allows_stand_ins)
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
    // The advice names every limit, because `--quota` replaces them all.
    let Quota { manifests, tags, repositories, .. } = *allowed;
    let mut raised = QuotaLimits { bytes: allowed.bytes, manifests, tags, repositories };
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
    let command = format!("cluster-cli policy set {} --quota {raised}", prefix_argument(prefix));
    (!causes.is_empty())
        .then(|| format!("its quota is used up ({}). Delete images, or run `{command}`", causes.join(", ")))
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
    format!("{condition} run `cluster-cli policy set {} --placement {names}{flags}`", prefix_argument(prefix))
}

/// The members, each with the reason why it cannot acknowledge a replica now.
struct Capacity {
    members: Vec<(Member, Option<&'static str>)>,
    regions: Vec<Region>,
    domains: FailureDomains,
    /// The first member of each pair cannot connect to the second.
    broken_links: Vec<(MemberId, MemberId)>,
}

impl Capacity {
    fn read(view: &View, conditions: &Conditions) -> Result<Capacity, Error> {
        let nodes = view.nodes()?;
        let with_fault = |member: &Member| {
            let fault = conditions.write_fault(&nodes, member.id);
            let phase = if member.decommission.is_some() { "is leaving" } else { NOT_READY };
            let is_ready = member.state == MemberState::Ready && member.decommission.is_none();
            (member.clone(), fault.or((!is_ready).then_some(phase)))
        };
        let mut members = view.members()?;
        members.retain(|member| member.state != MemberState::Leaving);
        let pairs = nodes.iter().filter(|node| !node.removed).cartesian_product(&nodes);
        let broken = pairs.filter(|(from, to)| conditions.of(from.id).broken_links.contains(&to.id.0));
        Ok(Capacity {
            broken_links: broken.map(|(from, to)| (from.member, to.member)).collect(),
            members: members.iter().map(with_fault).collect(),
            regions: Region::group(members.into_iter().filter(|member| !member.witness)),
            domains: view.failure_domains()?,
        })
    }

    fn is_working(&self, region: RegionId) -> bool {
        self.members.iter().any(|(member, fault)| member.region == region && fault.is_none())
    }

    /// Under strict residency, only a member of the placement may be a detour around a broken link.
    fn missing_route(&self, durability: Durability, placement: &Placement) -> Option<String> {
        let requirement = self.domains.for_blobs(durability, placement, None);
        let placed = self.members.iter().filter(|(member, fault)| fault.is_none() && placement.includes(member.region));
        let placed = placed.map(|(member, _)| member).collect_vec();
        let connects = |from: &Member, to: &Member| !self.broken_links.contains(&(from.id, to.id));
        let has_route =
            |from, to| connects(from, to) || placed.iter().any(|detour| connects(from, detour) && connects(detour, to));
        let replicas =
            |origin| requirement.count(placed.iter().filter(|other| has_route(other, origin)).map(|other| other.id));
        let origin = placed.iter().find(|origin| replicas(origin) < requirement.need())?;
        let name = &origin.name;
        Some(format!("a link to {name} is broken, and strict residency allows no other route. Repair the link"))
    }

    fn shortage(
        &self,
        prefix: &str,
        durability: Durability,
        placement: &Placement,
        is_resident: bool,
        allows_stand_ins: bool,
    ) -> Option<String> {
        let is_unable = |id| self.members.iter().any(|(member, fault)| member.id == id && fault.is_some());
        let requirement = if allows_stand_ins {
            self.domains.with_stand_ins(durability, placement, None, &is_unable)
        } else {
            self.domains.for_blobs(durability, placement, None)
        };
        let need = requirement.need();
        // A member takes new blobs during its backfill. The requirement decides whether they count.
        let working = self.members.iter().filter(|(member, fault)| {
            fault.is_none() || *fault == Some(NOT_READY) && member.state == MemberState::Backfilling
        });
        let have = requirement.count(working.map(|(member, _)| member.id));
        if have >= need {
            return is_resident.then(|| self.missing_route(durability, placement))?;
        }
        // Where regions count, a failed member does not matter while a sibling works.
        let is_missed = |member: &Member| {
            (placement.includes(member.region) && !member.witness || requirement.is_stand_in(member.id))
                && (requirement.is_within_region() || !self.is_working(member.region))
        };
        let missed = self.members.iter().filter(|(member, _)| is_missed(member));
        let faults = missed.filter_map(|(member, fault)| Some(format!("{} {}", member.name, (*fault)?))).join(", ");
        let kind = if requirement.is_within_region() { "members" } else { "regions" };
        let needs = format!("a push needs {}", count(need.into(), "replica"));
        let cause = match (faults.as_str(), have) {
            ("", 0) => "its placement has no region left. Add a region".to_owned(),
            ("", _) => format!("{needs}, but its regions can hold only {have}. Add a region"),
            _ => format!("{needs}, but {faults}. Return the {kind} to service"),
        };
        let working = self.regions.iter().find(|region| self.is_working(region.id));
        let flags = match (have, working) {
            (0, None) => return Some(cause),
            (0, Some(working)) => {
                let flags = if faults.is_empty() && need == 1 { "" } else { " --durability local" };
                let placed = self.regions.iter().filter(|region| placement.includes(region.id));
                return Some(cause + &widen_placement(prefix, placed, working, is_resident, flags));
            }
            (1, _) => "--durability local".to_owned(),
            _ => format!("--durability {}", Durability::AtLeast(have)),
        };
        Some(format!("{cause}, or run `cluster-cli policy set {scope} {flags}`", scope = prefix_argument(prefix)))
    }
}

#[cfg(test)]
mod tests {
    use domain::MemberId;

    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    #[test]
    fn stand_in_covers_any_fault_of_a_region() {
        let mut fixture = fixture_with_blobs(0);
        fixture.join("virginia", "virginia");
        fixture.join("oslo", "oslo");
        let mut capacity = Capacity::read(&fixture.view().unwrap(), &Conditions::default()).unwrap();
        capacity.domains.0.values_mut().for_each(|member| member.is_ready = true);
        for (member, fault) in &mut capacity.members {
            *fault = (member.id == MemberId(2)).then_some("cannot write to its bucket");
        }
        let placement = Placement::Regions([RegionId(1), RegionId(2)].into());
        assert_eq!(capacity.shortage("eu", Durability::Majority, &placement, false, true), None);
        assert!(capacity.shortage("eu", Durability::All, &placement, false, false).is_some());
    }

    #[test]
    fn single_region_takes_pushes_while_two_of_three_members_work() {
        let mut fixture = fixture_with_blobs(0);
        fixture.join("paris", "paris-2");
        fixture.join("paris", "paris-3");
        let mut capacity = Capacity::read(&fixture.view().unwrap(), &Conditions::default()).unwrap();
        capacity.domains.0.values_mut().for_each(|member| member.is_ready = true);
        let mut shortage = |working: &[MemberId]| {
            for (member, fault) in &mut capacity.members {
                *fault = (!working.contains(&member.id)).then_some("is down");
            }
            capacity.shortage("", Durability::Majority, &Placement::Everywhere, false, true)
        };
        assert_eq!(shortage(&[MemberId(1), MemberId(2)]), None);
        let reason = shortage(&[MemberId(1)]).unwrap();
        assert!(reason.contains("2 replicas, but paris-2 is down, paris-3 is down. Return the members"), "{reason}");
    }
}

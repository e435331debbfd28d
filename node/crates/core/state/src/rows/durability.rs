//! The durability rule: which members must have a blob or a log entry before a write is acknowledged.
//!
//! `apply` decides with these functions, so their results are part of the format level.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use domain::injected::{Bug, is_active};
use domain::{AvailabilityZone, Durability, MemberId, RegionId, StoreId};

use super::Placement;

/// The smallest region that must keep two copies. With fewer members, any failure would stop pushes.
const TWO_COPIES_MEMBERS_MIN: usize = 3;

/// What the durability rule needs to know about a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberDomain {
    pub region: RegionId,
    pub zone: Option<AvailabilityZone>,
    /// The root store of its bucket. `None` for a disk, and before the member has opened a store.
    pub bucket: Option<StoreId>,
    /// The member has finished its backfill.
    pub is_ready: bool,
    /// The member has been ready, and is joining or backfilling again. Unlike a new member, it is part of the layout.
    pub is_rebuilding: bool,
    /// The member has not been removed, and is not being decommissioned.
    pub is_staying: bool,
    pub is_witness: bool,
}

/// Replicas in the same domain can be lost together, and count once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Domain {
    Bucket(StoreId),
    Region(RegionId),
    Zone(AvailabilityZone),
    Member(MemberId),
}

/// All members of the cluster, and which of them can fail together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureDomains(pub BTreeMap<MemberId, MemberDomain>);

impl FailureDomains {
    pub fn region_of(&self, member: MemberId) -> Option<RegionId> {
        self.0.get(&member).map(|found| found.region)
    }

    /// True if both members store their blobs in the same bucket.
    pub fn shares_bucket(&self, member: MemberId, other: MemberId) -> bool {
        let bucket = |member: MemberId| self.0.get(&member).and_then(|found| found.bucket);
        bucket(member).is_some() && bucket(member) == bucket(other)
    }

    /// Counts the regions of these members. Regions that share a bucket count once.
    pub fn count(&self, members: impl IntoIterator<Item = MemberId>) -> u32 {
        count_distinct(members.into_iter().map(|member| self.storage_domain(member)))
    }

    /// The highest durability that a placement can meet once its members are ready.
    pub fn capacity(&self, placement: &Placement) -> u32 {
        self.count(self.placed(placement).map(|(id, _)| id))
    }

    /// The cluster as it would be without these members.
    pub fn without(mut self, members: &[MemberId]) -> FailureDomains {
        self.0.retain(|id, _| !members.contains(id));
        self
    }

    /// The cluster as it would be with the members of `source` in `target`.
    pub fn merged(mut self, source: RegionId, target: RegionId) -> FailureDomains {
        self.0.values_mut().filter(|member| member.region == source).for_each(|member| member.region = target);
        self
    }

    /// The replicas that each blob of a push needs. `origin` is the member that received the push, if that is known.
    ///
    /// Only ready members in the placement count, including cordoned ones. A member that is being decommissioned does
    /// not, because an acknowledged push must stay durable without it.
    pub fn for_blobs(&self, durability: Durability, placement: &Placement, origin: Option<MemberId>) -> Requirement {
        let mut members = self.ready(placement);
        let mut requirement = if self.needs_two_copies(durability, &members) {
            self.two_copies(&members)
        } else {
            let need = durability.required_replicas(self.count(members.iter().copied()));
            // `local` needs a replica in the origin's region. If no member counts there, any region will do.
            let home = origin.filter(|_| durability == Durability::Local).and_then(|origin| self.region_of(origin));
            if members.iter().any(|member| self.region_of(*member) == home) {
                members.retain(|member| self.region_of(*member) == home);
            }
            let domains = members.into_iter().map(|member| (member, self.replica_domain(member))).collect();
            let is_attainable = need <= self.capacity(placement);
            Requirement { need, domains, is_attainable, ..Requirement::default() }
        };
        if is_active(Bug::CountOneCopy) {
            requirement.need = 1;
        }
        if let Some(origin) = origin.filter(|_| is_active(Bug::CountReaders)) {
            let readers = requirement.members().filter(|member| self.shares_bucket(origin, *member));
            let regions = count_distinct(readers.map(|member| self.region_of(member)));
            requirement.need = requirement.need.saturating_sub(regions.saturating_sub(1)).max(1);
        }
        requirement
    }

    /// Like [`Self::for_blobs`], for a push whose replicas may be in any region. It needs the layout's usual number of
    /// them, also while a member is rebuilding. Other regions, including witnesses, hold those that are lacking because
    /// members are unable to store the blob. A placement that could not meet the rule anyway gets no stand-ins.
    pub fn with_stand_ins(
        &self,
        durability: Durability,
        placement: &Placement,
        origin: Option<MemberId>,
        is_unable: &dyn Fn(MemberId) -> bool,
    ) -> Requirement {
        let layout = self.usual_layout();
        let mut rule = layout.for_blobs(durability, placement, origin);
        let able = rule.count(rule.members().filter(|member| !is_unable(*member)));
        if able < rule.need && !rule.is_within_region && rule.is_met(rule.members()) {
            rule.stand_ins_max = rule.need - able;
            layout.add_stand_ins(&mut rule);
        }
        rule
    }

    /// Replicas of a stored blob in any `need` regions. All members but its `targets` are stand-ins.
    pub fn for_stored_blob(&self, need: u32, targets: &[MemberId]) -> Requirement {
        let layout = self.usual_layout();
        let mut placed = layout.ready(&Placement::Everywhere);
        placed.retain(|member| targets.contains(member));
        let domains = placed.into_iter().map(|member| (member, layout.storage_domain(member))).collect();
        let mut rule =
            Requirement { need, domains, stand_ins_max: need, is_attainable: true, ..Requirement::default() };
        layout.add_stand_ins(&mut rule);
        rule
    }

    fn add_stand_ins(&self, rule: &mut Requirement) {
        for (id, _) in self.0.iter().filter(|(_, member)| member.is_ready && member.is_staying) {
            if !rule.domains.contains_key(id) {
                rule.domains.insert(*id, self.storage_domain(*id));
                rule.stand_ins.push(*id);
            }
        }
    }

    /// The cluster as it will be once the rebuilding members are ready again.
    fn usual_layout(&self) -> Cow<'_, FailureDomains> {
        let mut layout = Cow::Borrowed(self);
        if self.0.values().any(|member| member.is_rebuilding) {
            layout.to_mut().0.values_mut().for_each(|member| member.is_ready |= member.is_rebuilding);
        }
        layout
    }

    /// The logs that must have a write. The placement decides how many regions are needed, but every ready region
    /// counts, because all of them have the metadata. So do a witness and a rebuilding member, wherever the durability
    /// allows stand-ins. Logs are on disks, so buckets do not matter.
    pub fn for_log(&self, durability: Durability, placement: &Placement) -> Requirement {
        let layout = if durability.allows_stand_ins() { self.usual_layout() } else { Cow::Borrowed(self) };
        let regions = layout.ready(placement).into_iter().map(|member| self.region_domain(member));
        let need = durability.required_replicas(count_distinct(regions));
        let entry = |member: MemberId| {
            (member, if is_active(Bug::CountSiblingLogs) { Domain::Member(member) } else { self.region_domain(member) })
        };
        let counts = |(_, member): &(&MemberId, &MemberDomain)| {
            member.is_ready && member.is_staying && (!member.is_witness || durability.allows_stand_ins())
        };
        let domains = layout.0.iter().filter(counts).map(|(id, _)| entry(*id)).collect();
        let staying = count_distinct(self.placed(&Placement::Everywhere).map(|(_, member)| member.region));
        Requirement { need, domains, is_attainable: need <= staying, ..Requirement::default() }
    }

    /// Two replicas among these members of one region, or one if there is only one member. They must be in different
    /// zones, unless all members are in the same.
    pub(crate) fn two_copies(&self, members: &[MemberId]) -> Requirement {
        let zone = |member: MemberId| {
            self.0.get(&member).and_then(|found| found.zone.clone()).map_or(Domain::Member(member), Domain::Zone)
        };
        let has_two_zones = count_distinct(members.iter().copied().map(zone)) >= 2;
        let entry = |member: MemberId| (member, if has_two_zones { zone(member) } else { Domain::Member(member) });
        let domains: BTreeMap<MemberId, Domain> = members.iter().copied().map(entry).collect();
        let need = count_distinct(domains.values()).min(2);
        Requirement { need, domains, is_within_region: true, is_attainable: true, ..Requirement::default() }
    }

    /// The members of a placement whose replicas count.
    pub(crate) fn ready(&self, placement: &Placement) -> Vec<MemberId> {
        self.placed(placement).filter(|(_, member)| member.is_ready).map(|(id, _)| id).collect()
    }

    fn placed<'a>(&'a self, placement: &'a Placement) -> impl Iterator<Item = (MemberId, &'a MemberDomain)> {
        let members = self.0.iter().map(|(id, member)| (*id, member));
        members.filter(move |(_, member)| member.is_staying && !member.is_witness && placement.includes(member.region))
    }

    /// A majority of one region would be a single disk. Members that are not ready count towards the region's size, so
    /// that the rule stays in force while one is replaced.
    fn needs_two_copies(&self, durability: Durability, ready: &[MemberId]) -> bool {
        let Some(Domain::Region(region)) = ready.first().map(|member| self.storage_domain(*member)) else {
            return false;
        };
        let size = self.0.values().filter(|member| member.region == region && member.is_staying).count();
        matches!(durability, Durability::Majority | Durability::All)
            && size >= TWO_COPIES_MEMBERS_MIN
            && ready.iter().all(|member| self.region_of(*member) == Some(region))
    }

    fn region_domain(&self, member: MemberId) -> Domain {
        self.region_of(member).map_or(Domain::Member(member), Domain::Region)
    }

    /// The region's bucket, or else the region. A ready member decides, because the store of another may be lost.
    fn storage_domain(&self, member: MemberId) -> Domain {
        let region = self.region_of(member);
        let members = self.0.values().filter(|other| Some(other.region) == region);
        let bucket = members.map(|other| (other.is_ready, other.bucket)).max().and_then(|(_, bucket)| bucket);
        bucket.map_or_else(|| self.region_domain(member), Domain::Bucket)
    }

    fn replica_domain(&self, member: MemberId) -> Domain {
        if is_active(Bug::CountSiblings) { Domain::Member(member) } else { self.storage_domain(member) }
    }
}

/// How many independent replicas a write needs, and which members can provide them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requirement {
    need: u32,
    /// The members that count.
    domains: BTreeMap<MemberId, Domain>,
    /// Those of them that are outside the placement. Together they count for at most `stand_ins_max` replicas.
    stand_ins: Vec<MemberId>,
    stand_ins_max: u32,
    is_within_region: bool,
    is_attainable: bool,
}

impl Requirement {
    pub fn need(&self) -> u32 {
        self.need
    }

    /// How many independent replicas these members have. Ignores those that do not count.
    pub fn count(&self, holders: impl IntoIterator<Item = MemberId>) -> u32 {
        self.count_members(&Vec::from_iter(holders))
    }

    fn count_members(&self, holders: &[MemberId]) -> u32 {
        let count = |with_stand_ins: bool| {
            let counted = holders.iter().filter(|member| with_stand_ins || !self.is_stand_in(**member));
            count_distinct(counted.filter_map(|member| self.domains.get(member)))
        };
        count(true).min(count(false) + self.stand_ins_max)
    }

    pub fn is_stand_in(&self, member: MemberId) -> bool {
        self.stand_ins.contains(&member)
    }

    pub fn is_met(&self, holders: impl IntoIterator<Item = MemberId>) -> bool {
        self.count(holders) >= self.need
    }

    /// The members that count, sorted by id.
    pub fn members(&self) -> impl Iterator<Item = MemberId> {
        self.domains.keys().copied()
    }

    /// True if a replica in `member` would raise the count of `holders`.
    pub fn gains_from(&self, member: MemberId, holders: &[MemberId]) -> bool {
        let is_new = |domain: &Domain| holders.iter().all(|holder| self.domains.get(holder) != Some(domain));
        self.domains.get(&member).is_some_and(is_new)
    }

    /// True under the two-copy rule, which counts the members or zones of one region. Otherwise regions are counted.
    pub fn is_within_region(&self) -> bool {
        self.is_within_region
    }

    /// False if too few regions are left, so that waiting cannot help.
    pub fn is_attainable(&self) -> bool {
        self.is_attainable
    }

    /// The count that every majority of the voters reaches. A voter is `None` if its node has been removed.
    pub fn guaranteed_by_majority(&self, voters: &[Option<MemberId>]) -> u32 {
        let mut votes: BTreeMap<&Domain, usize> = BTreeMap::new();
        for domain in voters.iter().flatten().filter_map(|member| self.domains.get(member)) {
            *votes.entry(domain).or_default() += 1;
        }
        let mut sizes: Vec<usize> = votes.into_values().collect();
        sizes.sort_unstable();
        // The worst majority has every voter that does not count, and then the domains with the most votes.
        let mut reached = voters.len() - sizes.iter().sum::<usize>();
        let mut count = 0;
        while reached <= voters.len() / 2
            && let Some(size) = sizes.pop()
        {
            reached += size;
            count += 1;
        }
        count
    }
}

fn count_distinct<T: Ord>(items: impl Iterator<Item = T>) -> u32 {
    u32::try_from(items.collect::<BTreeSet<T>>().len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;

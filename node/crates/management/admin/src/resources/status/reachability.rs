//! What the node's checks of its peers say about members and regions. An unchecked node is not known to be down.

use std::collections::BTreeMap;

use health::cluster::{Member, MemberEntry, Region, RegionState};

use crate::monitor::{Check, Outage};

/// By node id.
type Checks = BTreeMap<u64, Check>;

/// `None` until the first check, and while a joining node is starting. A member without a node is unreachable.
pub(super) fn of_member(checks: &Checks, entry: MemberEntry<'_>) -> Option<bool> {
    let is_known = |member: &Member| {
        let is_starting = member.state == RegionState::Joining && entry.node().is_none();
        checks.get(&member.node).is_some_and(|check| !is_starting || check.outage.is_some())
    };
    entry.member.is_none_or(is_known).then(|| entry.node().is_some())
}

/// A region is reachable if any member is.
pub(super) fn of_region(checks: &Checks, region: &Region) -> Option<bool> {
    if region.node().is_some() {
        return Some(true);
    }
    region.members().all(|entry| of_member(checks, entry).is_some()).then_some(false)
}

pub(super) fn member_outage(checks: &Checks, entry: MemberEntry<'_>) -> Option<Outage> {
    checks.get(&entry.member?.node)?.outage.filter(|_| entry.node().is_none())
}

/// The outage of a region begins with that of its last member.
pub(super) fn region_outage(checks: &Checks, region: &Region) -> Option<Outage> {
    let outages = region.members().filter_map(|entry| member_outage(checks, entry));
    outages.max_by_key(|outage| outage.since_ms).filter(|_| of_region(checks, region) == Some(false))
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;
    use crate::fixtures::{cluster, member};

    fn failed(since_ms: u64) -> Check {
        Check { at: clock::now(), outage: Some(Outage { since_ms, is_start_known: true }) }
    }

    #[test]
    fn region_is_unreachable_only_once_every_member_has_failed_a_check() {
        let mut cluster = cluster(&[("paris", &["paris-1", "paris-2"])]);
        let mut checks = Checks::from([(1, failed(10))]);
        let observe = |checks: &Checks, region: &Region| {
            (of_region(checks, region), region_outage(checks, region).map(|outage| outage.since_ms))
        };
        member(&mut cluster, "paris-1").status = None;
        assert_eq!(observe(&checks, &cluster.regions[0]), (Some(true), None));

        member(&mut cluster, "paris-2").status = None;
        let paris = &cluster.regions[0];
        assert_eq!(observe(&checks, paris), (None, None));
        assert_eq!(Vec::from_iter(paris.members().map(|entry| of_member(&checks, entry))), [Some(false), None]);

        checks.insert(2, failed(20));
        assert_eq!(observe(&checks, paris), (Some(false), Some(20)));
    }
}

//! Says which failures would stop writes, by leaving fewer than a majority of the voters.
//!
//! Voters that are down already count as lost. Whether a push can meet its durability is a separate question, which the
//! problem `pushes_blocked` answers.

use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Cluster, Member, Region, RegionState};
use crate::pushes::region_fault;
use crate::units::series;

/// Which further failures would stop writes. Without a quorum, the lists are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct FaultTolerance {
    pub voters: usize,
    /// The voters that responded.
    pub voters_up: usize,
    /// Writes survive the loss of this many more voters.
    pub spare_voters: usize,
    /// The loss of any one of these members would stop writes.
    pub critical_members: Vec<String>,
    /// The loss of any one of these availability zones would stop writes.
    pub critical_zones: Vec<RegionZone>,
    /// The loss of any one of these regions would stop writes.
    pub critical_regions: Vec<String>,
    /// The same in words. The text may change.
    pub summary: String,
}

/// An availability zone. Zones of different regions are unrelated, even if they have the same name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, JsonSchema)]
pub struct RegionZone {
    pub region: String,
    pub zone: String,
}

fn voters(cluster: &Cluster) -> impl Iterator<Item = (&Region, &Member)> {
    cluster.members().filter_map(|entry| Some((entry.region, entry.member?))).filter(|(_, member)| member.votes)
}

/// A removed node that still votes is not listed, and counts as down.
fn voter_count(cluster: &Cluster) -> usize {
    voters(cluster).count().max(cluster.voters as usize)
}

/// True if a majority of the voters would be up after the loss of the selected members.
pub fn has_quorum_without(cluster: &Cluster, is_lost: impl Fn(&Region, &Member) -> bool) -> bool {
    let remaining = voters(cluster).filter(|(region, member)| member.is_reachable() && !is_lost(region, member));
    remaining.count() > voter_count(cluster) / 2
}

/// What pushes need if two regions store blobs, because a majority of two is both. Promises no spare while a region
/// is down or takes no blobs.
pub fn durability_note(cluster: &Cluster) -> Option<String> {
    let ready = cluster.regions.iter().filter(|region| region.state == RegionState::Ready);
    let (one, other) = ready.clone().filter(|region| !region.witness).map(|region| &region.name).collect_tuple()?;
    let has_fault = |region: &Region| region.node().is_none() || region_fault(region).is_some();
    Some(match ready.clone().find(|region| region.witness) {
        Some(_) if ready.clone().any(has_fault) => return None,
        Some(Region { name, .. }) => format!(
            "pushes survive the loss of {one} or {other}, because {name} then stores new layers; that does not apply to \
             the durability `all` or to strict residency"
        ),
        None => format!(
            "with the durability `majority` or `all`, pushes that are placed in {one} and {other} also need both"
        ),
    })
}

/// What to tell the operator after a join that leaves two regions with blobs.
pub fn layout_advice(cluster: &Cluster) -> Option<String> {
    let note = durability_note(cluster)?;
    Some(match cluster.regions.iter().filter(|region| region.state == RegionState::Ready).collect_tuple() {
        Some((one, other)) => format!(
            "pushes stop if {} or {} is down; join a third region, or a small one with `--witness`",
            one.name, other.name
        ),
        None => note,
    })
}

impl FaultTolerance {
    pub fn of(cluster: &Cluster) -> FaultTolerance {
        let total = voter_count(cluster);
        let up = voters(cluster).filter(|(_, member)| member.is_reachable()).collect_vec();
        let mut tolerance = FaultTolerance { voters: total, voters_up: up.len(), ..FaultTolerance::default() };
        let Some(spare_voters) = up.len().checked_sub(total / 2 + 1) else {
            tolerance.summary = format!("writes need {} of the {total} voters, and have {}", total / 2 + 1, up.len());
            return tolerance;
        };
        tolerance.spare_voters = spare_voters;
        if spare_voters == 0 {
            tolerance.critical_members = up.iter().map(|(_, member)| member.name.clone()).collect();
        }
        let critical_zone = |(region, member): &(&Region, &Member)| {
            let zone = RegionZone { region: region.name.clone(), zone: member.zone.clone()? };
            let is_lost = |other: &Region, lost: &Member| other.id == region.id && lost.zone == member.zone;
            (!has_quorum_without(cluster, is_lost)).then_some(zone)
        };
        tolerance.critical_zones = up.iter().filter_map(critical_zone).unique().collect();
        let critical = up.iter().filter(|(region, _)| !has_quorum_without(cluster, |other, _| other.id == region.id));
        tolerance.critical_regions = critical.map(|(region, _)| region.name.clone()).unique().collect();
        let fatal = format!("losing {} would stop writes", series(&tolerance.fatal_losses(cluster), "or"));
        tolerance.summary = match tolerance.tolerated_losses(cluster).join(", or of ").as_str() {
            "" => fatal,
            tolerated => format!("writes survive the loss of {tolerated}; {fatal}"),
        };
        tolerance
    }

    fn tolerated_losses(&self, cluster: &Cluster) -> Vec<String> {
        let mut losses = match self.spare_voters {
            0 => Vec::new(),
            1 => vec!["any one node".to_owned()],
            count => vec![format!("any {count} nodes")],
        };
        let has_zones = voters(cluster).any(|(_, member)| member.zone.is_some());
        if has_zones && self.spare_voters > 0 && self.critical_zones.is_empty() {
            losses.push("any one zone".to_owned());
        }
        if self.critical_regions.is_empty() {
            losses.push("any one region".to_owned());
        } else {
            let up = cluster.regions.iter().filter(|region| region.node().is_some());
            let others = up.filter(|region| !self.critical_regions.contains(&region.name));
            losses.extend(others.map(|region| format!("region {}", region.name)));
        }
        losses
    }

    fn fatal_losses(&self, cluster: &Cluster) -> Vec<String> {
        // Any other member is covered by the entry for its region.
        let named = cluster.members().filter(|entry| entry.region.has_named_members());
        let members = named.filter(|entry| self.critical_members.iter().any(|name| name == entry.name));
        let mut losses = members.map(|entry| format!("member {}", entry.name)).collect_vec();
        losses.extend(self.critical_zones.iter().map(|RegionZone { region, zone }| format!("zone {zone} of {region}")));
        losses.extend(self.critical_regions.iter().map(|region| format!("region {region}")));
        if self.spare_voters > 0 {
            let more = if self.voters_up < self.voters { " more" } else { "" };
            losses.push(format!("any {}{more} voters", self.spare_voters + 1));
        }
        losses
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{received, response, stop};

    fn tolerance(layout: &str, down: &[&str]) -> FaultTolerance {
        let mut response = response(layout);
        for member in down {
            stop(&mut response, member);
        }
        FaultTolerance::of(&received(response))
    }

    #[test]
    fn summary_follows_the_distribution_of_votes() {
        for (layout, tolerated, fatal) in [
            ("p: p1* p2* p3* p4", "any one node", "region p or any 2 voters"),
            ("p: p1@a* p2@b* p3@c*", "any one node, or of any one zone", "region p or any 2 voters"),
            ("p: p1* p2* p3; t: t1* t2", "any one node, or of region t", "region p or any 2 voters"),
            ("p: p1* p2* p3; t: t1* t2* t3; w: w*", "any 2 nodes, or of any one region", "any 3 voters"),
            ("p: p*; t: t*; v: v*", "any one node, or of any one region", "any 2 voters"),
        ] {
            let expected = format!("writes survive the loss of {tolerated}; losing {fatal} would stop writes");
            assert_eq!(tolerance(layout, &[]).summary, expected);
        }
        assert_eq!(tolerance("p: p*; t: t*", &[]).summary, "losing region p or region t would stop writes");
    }

    #[test]
    fn voter_that_is_down_makes_the_others_critical() {
        let found = tolerance("p: p1* p2* p3* p4", &["p2"]);
        assert_eq!(found.critical_members, ["p1", "p3"]);
        assert_eq!(found.summary, "losing member p1, member p3 or region p would stop writes");
        assert_eq!(tolerance("p: p1* p2* p3* p4", &["p4"]).spare_voters, 1, "a learner does not count");
        assert_eq!(tolerance("p: p1* p2*; t: t1* t2*; w: w*", &["w"]).critical_regions, ["p", "t"]);
    }

    #[test]
    fn members_of_a_zone_fail_together() {
        let found = tolerance("p: p1@a* p2@a* p3@b*", &[]);
        assert_eq!(found.critical_zones, [RegionZone { region: "p".into(), zone: "a".into() }]);
        assert!(found.critical_members.is_empty() && !found.summary.contains("any one zone"), "{found:?}");
        assert!(tolerance("p: p1@a* p2@b*; t: t1@a*", &[]).critical_zones.is_empty(), "these are two zones named a");
    }

    #[test]
    fn removed_voter_counts_as_down() {
        let mut response = response("p: p*; t: t*; v: v*");
        response.voters = 4;
        assert_eq!(FaultTolerance::of(&received(response)).spare_voters, 0);
    }

    #[test]
    fn second_region_is_advised_to_add_a_third() {
        let advice = |layout| layout_advice(&received(response(layout)));
        assert!(advice("p: p*; t: t").unwrap().starts_with("pushes stop if p or t is down; join a third region"));
        assert_eq!([advice("p: p*"), advice("p: p*; t: t*; v: v*")], [None, None]);
    }

    #[test]
    fn cluster_without_quorum_says_what_it_lacks() {
        let found = tolerance("p: p1* p2* p3*", &["p1", "p2"]);
        assert_eq!(found.summary, "writes need 2 of the 3 voters, and have 1");
        assert!(found.critical_regions.is_empty());
    }

    #[test]
    fn witness_keeps_pushes_durable() {
        let mut with_witness = response("p: p1* p2* p3; t: t1* t2* t3; w: w*");
        assert_eq!(durability_note(&received(with_witness.clone())), None);
        with_witness.regions[2].witness = true;
        let note = durability_note(&received(with_witness.clone())).unwrap();
        assert!(note.starts_with("pushes survive the loss of p or t"));
        stop(&mut with_witness, "w");
        assert_eq!(durability_note(&received(with_witness)), None);
        assert!(durability_note(&received(response("p: p*; t: t*"))).unwrap().ends_with("p and t also need both"));
        assert_eq!(durability_note(&received(response("p: p1* p2* p3*"))), None);
    }
}

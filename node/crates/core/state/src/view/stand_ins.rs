//! The reads with which nodes keep the usual number of replicas of a stored blob, while its placement cannot.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, MemberId};

use super::{Error, View};
use crate::rows::Placement;
use crate::table::read::ReadState;

impl View {
    /// The members that should store the blob, without those that are leaving.
    pub fn staying_targets(&self, digest: &Digest) -> Result<Vec<MemberId>, Error> {
        let targets = self.rows.target_members(digest)?;
        let members = self.members()?.into_iter().filter(|member| member.is_staying());
        Ok(members.map(|member| member.id).filter(|member| targets.includes(*member)).collect())
    }

    /// The number of regions that must hold each blob, by the most demanding of its repositories. Omits a blob if none
    /// of them allows stand-ins. A placement that has lost regions still needs two.
    ///
    /// No index leads from a blob to its repositories, so this costs some seeks in each repository.
    pub fn usual_replicas(&self, digests: &BTreeSet<Digest>) -> Result<BTreeMap<Digest, u32>, Error> {
        let mut needs = BTreeMap::new();
        if digests.is_empty() {
            return Ok(needs);
        }
        let zones = self.zones()?;
        let domains = self.failure_domains()?;
        for zone in zones.under("").into_iter().filter(|zone| !zone.is_strict) {
            let is_shared = matches!(&zone.placement, Placement::Regions(listed) if listed.len() > 1);
            self.visit_blob_entries(&zones, zone, Some(digests), &mut |repository, digest| {
                if self.allows_stand_ins(repository.as_str())? {
                    let durability = self.policy(repository)?.1.durability;
                    let rule = domains.with_stand_ins(durability, &zone.placement, None, &|_| false);
                    let regions = if rule.is_within_region() { 1 } else { rule.need() };
                    let need = regions.max(durability.required_replicas(if is_shared { 2 } else { 1 }));
                    needs.entry(digest).and_modify(|most| *most = need.max(*most)).or_insert(need);
                }
                Ok(())
            })?;
        }
        Ok(needs)
    }

    /// True if departures have left one region in the blob's placement. A replica outside is then its only spare.
    pub fn has_one_region_left(&self, digest: &Digest) -> Result<bool, Error> {
        let targets = self.staying_targets(digest)?;
        let regions = targets.iter().map(|member| self.rows.region_of(*member)).collect::<Result<BTreeSet<_>, _>>()?;
        if regions.len() != 1 {
            return Ok(false);
        }
        if let Some(listed) = self.rows.listed_regions(digest)? {
            return Ok(listed.len() > 1);
        }
        // The default placement lists no regions, but the node rows outlast their members.
        let members = self.members()?;
        let is_staying = |id: MemberId| members.iter().any(|member| member.id == id && member.is_staying());
        Ok(self.nodes()?.iter().any(|node| !is_staying(node.member)))
    }
}

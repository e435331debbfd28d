//! Gathers what `model::handoff` needs from the state, the pings and the answers of the other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::{Digest, MemberId, NodeId};
use itertools::Itertools as _;
use state::rows::{FailureDomains, Node, Requirement};
use state::view::{Error, View};

use crate::metadata::Metadata;
use crate::model::handoff::{Condition, Obstacle, Obstacles};
use crate::model::metadata::{DurabilityRequirement, Shortfall};

/// Which members can take blobs at this moment.
pub(crate) struct Outlook<'a> {
    metadata: &'a Metadata,
    view: &'a View,
    pub(crate) domains: FailureDomains,
    /// Without the removed ones.
    pub(crate) nodes: Vec<Node>,
    conditions: BTreeMap<MemberId, Condition>,
}

impl<'a> Outlook<'a> {
    pub(crate) fn read(metadata: &'a Metadata, view: &'a View) -> Result<Self, Error> {
        let domains = view.failure_domains()?;
        let mut nodes = view.nodes()?;
        nodes.retain(|node| !node.removed);
        let mut conditions = BTreeMap::new();
        for (member, domain) in &domains.0 {
            let condition = match nodes.iter().find(|node| node.member == *member) {
                Some(node) => Condition {
                    down_for: metadata.peers.down_for(node.id).unwrap_or_default(),
                    is_rebuilding: domain.is_rebuilding,
                    ..metadata.receivers.condition(node.id)
                },
                None => Condition { down_for: Duration::MAX, ..Condition::default() },
            };
            conditions.insert(*member, condition);
        }
        Ok(Outlook { metadata, view, domains, nodes, conditions })
    }

    pub(crate) fn obstacles(&self, size: u64) -> Obstacles {
        Obstacles::for_blob(&self.conditions, size)
    }

    pub(crate) fn members_of(&self, nodes: &[NodeId]) -> Vec<MemberId> {
        nodes.iter().filter_map(|id| self.nodes.iter().find(|node| node.id == *id)).map(|node| node.member).collect()
    }

    pub(crate) fn nodes_of(&self, members: &[MemberId]) -> Vec<NodeId> {
        self.nodes.iter().filter(|node| members.contains(&node.member)).map(|node| node.id).collect()
    }

    /// The replicas that a push to this node needs.
    fn rule(&self, requirement: &DurabilityRequirement, obstacles: &Obstacles) -> Requirement {
        let DurabilityRequirement { durability, placement, allows_stand_ins } = requirement;
        let origin = Some(self.metadata.reads.identity().member);
        if *allows_stand_ins {
            self.domains.with_stand_ins(*durability, placement, origin, &|member| obstacles.is_unable(member))
        } else {
            self.domains.for_blobs(*durability, placement, origin)
        }
    }

    /// The rule for an upload of unknown size, and the members that should not get its bytes early, because others can
    /// take their place. The relay chain itself deals with those that are down, and resumes if they return.
    pub(crate) fn for_upload(&self, requirement: &DurabilityRequirement) -> (Requirement, Vec<MemberId>) {
        let obstacles = self.obstacles(0);
        let rule = self.rule(requirement, &obstacles);
        let (mut skipped, able): (Vec<_>, Vec<_>) = rule.members().partition(|member| obstacles.is_unable(*member));
        let are_enough = rule.is_met(able);
        skipped.retain(|member| are_enough && obstacles.of(*member) != Some(Obstacle::Down));
        (rule, skipped)
    }

    pub(crate) fn would_meet(&self, requirement: &DurabilityRequirement, nodes: &[NodeId]) -> bool {
        let obstacles = self.obstacles(0);
        let able = self.members_of(nodes).into_iter().filter(|member| !obstacles.is_unable(*member));
        self.rule(requirement, &obstacles).is_met(able)
    }

    fn size_of(&self, digest: &Digest) -> Result<u64, Error> {
        Ok(self.view.blob(digest)?.map_or(0, |blob| blob.size))
    }

    /// The members that hold the blob once the local log is applied.
    fn holders(&self, digest: &Digest) -> Result<Vec<MemberId>, Error> {
        let mut holders = Vec::from_iter(self.view.holders(digest)?.iter().map(|holder| holder.member));
        // Without quorum the log makes no progress, so only applied reports count.
        if self.metadata.reads.quorum().has_quorum {
            let logged = self.metadata.writes.recent_replicas().find(digest, self.view.revision());
            holders.extend(self.members_of(&Vec::from_iter(logged.iter().map(|replica| replica.node))));
        }
        Ok(holders)
    }

    /// See [`super::cluster::Cluster::shortfall`].
    pub(crate) fn shortfall(
        &self,
        digests: &[Digest],
        requirement: &DurabilityRequirement,
        order: &[NodeId],
    ) -> Result<Shortfall, Error> {
        let order = self.members_of(order);
        let mut obstacles = self.obstacles(0);
        let mut rule = self.rule(requirement, &obstacles);
        let needs_rebuilding_member = obstacles.0.values().any(|obstacle| *obstacle == Obstacle::Rebuilding)
            && !rule.is_met(rule.members().filter(|member| !obstacles.is_unable(*member)));
        let mut shortfall = Shortfall {
            need: rule.need(),
            awaits_backfill: needs_rebuilding_member || !rule.is_met(rule.members()),
            is_unsatisfiable: !rule.is_attainable(),
            ..Shortfall::default()
        };
        let does_size_matter = self.conditions.values().any(|condition| condition.store.usable_bytes.is_some());
        for digest in digests {
            if does_size_matter {
                obstacles = self.obstacles(self.size_of(digest)?);
                rule = self.rule(requirement, &obstacles);
            }
            let holders = self.holders(digest)?;
            if rule.is_met(holders.iter().copied()) {
                continue;
            }
            shortfall.digests.push(*digest);
            let stand_ins = self.nodes_of(&obstacles.choose_stand_ins(&rule, &holders, &order));
            if !stand_ins.is_empty() {
                shortfall.stand_ins.insert(*digest, stand_ins);
            }
            if requirement.allows_stand_ins && obstacles.lacks_space(&rule, &holders) {
                shortfall.without_space.insert(*digest);
            }
        }
        Ok(shortfall)
    }

    /// See [`crate::Handle::explain_shortfall`].
    pub(crate) fn explain(&self, digests: &[Digest], requirement: &DurabilityRequirement) -> Result<String, Error> {
        let mut causes = BTreeMap::new();
        for digest in digests {
            let obstacles = self.obstacles(self.size_of(digest)?);
            let rule = self.rule(requirement, &obstacles);
            let holders = self.holders(digest)?;
            if !rule.is_met(holders.iter().copied()) {
                causes.extend(obstacles.0.into_iter().filter(|(member, _)| rule.gains_from(*member, &holders)));
            }
        }
        let members = self.view.members()?;
        Ok(members.iter().filter_map(|it| Some(format!("{} {}", it.name, causes.get(&it.id)?))).join(", "))
    }
}

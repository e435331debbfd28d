//! Decides whether a member can take a blob in time, and which regions stand in if it cannot. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::MemberId;
use state::rows::Requirement;

use super::config::STAND_IN_AFTER;

/// What a node reports about its own store. The default is a healthy one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreCondition {
    /// Its disk or bucket fails, or is stalled.
    pub(crate) is_failing: bool,
    /// Only blobs below this size fit. `None` unless the disk is full, or has refused a blob.
    pub(crate) usable_bytes: Option<u64>,
}

/// What this node knows about a member. The default is a healthy one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// How long no node has reached it.
    pub(crate) down_for: Duration,
    /// How long a push has waited for it, while it received no byte.
    pub(crate) idle_for: Duration,
    pub(crate) store: StoreCondition,
    pub(crate) is_rebuilding: bool,
}

/// Why a member cannot take a blob in time. The text completes a sentence that starts with the member's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Obstacle {
    #[display("is down")]
    Down,
    #[display("is full")]
    Full,
    #[display("has failing storage")]
    FailingStore,
    #[display("receives no data")]
    Idle,
    /// It takes new blobs, but its backfill competes with them, and it may not have started yet.
    #[display("is being rebuilt")]
    Rebuilding,
}

impl Condition {
    /// Why the member cannot take a blob of `size` bytes in time, or `None` if it can. Every choice of a stand-in
    /// follows from this.
    pub(crate) fn obstacle(&self, size: u64) -> Option<Obstacle> {
        let obstacles = [
            (self.down_for >= STAND_IN_AFTER, Obstacle::Down),
            (self.store.usable_bytes.is_some_and(|usable| size >= usable), Obstacle::Full),
            (self.store.is_failing, Obstacle::FailingStore),
            (self.idle_for >= STAND_IN_AFTER, Obstacle::Idle),
            (self.is_rebuilding, Obstacle::Rebuilding),
        ];
        obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle))
    }
}

/// The members that cannot take one blob in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Obstacles(pub(crate) BTreeMap<MemberId, Obstacle>);

impl Obstacles {
    pub(crate) fn for_blob(conditions: &BTreeMap<MemberId, Condition>, size: u64) -> Self {
        Obstacles(conditions.iter().filter_map(|(id, condition)| Some((*id, condition.obstacle(size)?))).collect())
    }

    pub(crate) fn of(&self, member: MemberId) -> Option<Obstacle> {
        self.0.get(&member).copied()
    }

    pub(crate) fn is_unable(&self, member: MemberId) -> bool {
        self.0.contains_key(&member)
    }

    /// False if the member's replicas may be lost.
    pub(crate) fn keeps_replicas(&self, member: MemberId) -> bool {
        !matches!(self.of(member), Some(Obstacle::Down | Obstacle::FailingStore))
    }

    /// The stand-ins to ask, so that `rule` is met together with `holders` and the able members of the placement.
    /// `order` has the best first. Unable ones follow only if the others are too few, because they may have recovered.
    pub(crate) fn choose_stand_ins(
        &self,
        rule: &Requirement,
        holders: &[MemberId],
        order: &[MemberId],
    ) -> Vec<MemberId> {
        let mut expected = holders.to_vec();
        expected.extend(rule.members().filter(|member| !rule.is_stand_in(*member) && !self.is_unable(*member)));
        let mut candidates = Vec::from_iter(order.iter().copied().filter(|member| rule.is_stand_in(*member)));
        candidates.sort_by_key(|member| self.is_unable(*member));
        let mut chosen = Vec::new();
        for member in candidates {
            if !rule.is_met(expected.iter().copied()) && rule.gains_from(member, &expected) {
                chosen.push(member);
                expected.extend((!self.is_unable(member)).then_some(member));
            }
        }
        chosen
    }

    /// True if a member is full, and the others that are running cannot meet `rule`. Waiting then does not help.
    pub(crate) fn lacks_space(&self, rule: &Requirement, holders: &[MemberId]) -> bool {
        let is_full = |member: MemberId| self.of(member) == Some(Obstacle::Full);
        let possible = rule.members().filter(|member| !is_full(*member) && self.of(*member) != Some(Obstacle::Down));
        rule.members().any(|member| is_full(member) && rule.gains_from(member, holders))
            && !rule.is_met(possible.chain(holders.iter().copied()))
    }
}

#[cfg(test)]
mod tests;

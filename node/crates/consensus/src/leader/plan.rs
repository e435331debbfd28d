//! Chooses the leader's next action by comparing the replicated state with Raft's membership. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use domain::{NodeId, RegionId, StoreId, limits};
use state::rows::{self, RegionState};

use super::action::Action;
use crate::model::Reachability;

/// The planner's view of Raft's membership.
#[derive(Clone, Debug, Default)]
pub(crate) struct RaftMembers {
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    pub(crate) joint: bool,
    /// Learners that are ready for promotion.
    pub(crate) caught_up: BTreeSet<NodeId>,
    /// Nodes in contact with the leader, including the leader itself.
    pub(crate) reachable: BTreeSet<NodeId>,
}

impl RaftMembers {
    fn reachability(&self) -> Reachability {
        Reachability { voters: vec![self.voters.clone()], reachable: self.reachable.clone() }
    }
}

/// Plans a raise to the highest format level that every node supports. A replaced node counts while it still votes,
/// because quorum may depend on it.
pub(crate) fn level_to_raise(nodes: &[rows::Node], voters: &BTreeSet<NodeId>, active: u32) -> Option<Action> {
    let relevant = nodes.iter().filter(|node| !node.removed || voters.contains(&node.id));
    let supported = relevant.map(|node| node.format_level_max).min()?;
    (supported > active).then_some(Action::RaiseFormat(supported))
}

/// Treats a closed store as open while other stores are still taking over its blobs, so that [`plan`] does not forget
/// it yet.
pub(crate) fn protect_stores_in_handover<E>(
    mut stores: Vec<rows::Store>,
    regions: &[rows::Region],
    is_in_handover: impl Fn(StoreId) -> Result<bool, E>,
) -> Result<Vec<rows::Store>, E> {
    let all = stores.clone();
    for store in stores.iter_mut().filter(|store| should_forget(store, regions, &all)) {
        store.open = is_in_handover(store.id)?;
    }
    Ok(stores)
}

/// Returns the most urgent action, or `None` if there is nothing to reconcile.
pub(crate) fn plan(
    nodes: &[rows::Node],
    regions: &[rows::Region],
    stores: &[rows::Store],
    members: &RaftMembers,
) -> Option<Action> {
    if members.joint {
        return Some(Action::LeaveJoint);
    }
    let is_raft_member = |id: &NodeId| members.voters.contains(id) || members.learners.contains(id);
    let desired: BTreeMap<NodeId, &rows::Node> =
        nodes.iter().filter(|node| !node.removed).map(|node| (node.id, node)).collect();
    if let Some(node) = desired.values().find(|node| !is_raft_member(&node.id)) {
        return Some(Action::AddLearner(node.id, node.peer_address.clone()));
    }
    let staying: BTreeSet<NodeId> = members.voters.iter().filter(|id| desired.contains_key(id)).copied().collect();
    let votes = staying.len();
    let ready = desired.keys().find(|id| members.caught_up.contains(id) && members.reachable.contains(id));
    if let Some(&node) = ready
        && votes < limits::VOTERS_MAX
    {
        let voters = staying.into_iter().chain([node]).collect();
        if members.reachability().check_change(&voters).is_ok() {
            return Some(Action::Promote(voters));
        }
    }
    // A node that is being replaced keeps its vote until its successor takes it over.
    let regions_with_learner: BTreeSet<RegionId> =
        desired.values().filter(|node| members.learners.contains(&node.id)).map(|node| node.region).collect();
    let replaced = |id: &NodeId| {
        votes < limits::VOTERS_MAX
            && nodes.iter().any(|node| node.id == *id && regions_with_learner.contains(&node.region))
    };
    let gone = members.voters.iter().chain(&members.learners).filter(|id| !desired.contains_key(id) && !replaced(id));
    // A removed voter stays while a reachable majority depends on it.
    let extra = members.reachability().removable(&gone.copied().collect());
    if !extra.is_empty() {
        return Some(Action::Remove(extra));
    }
    let joining = |region: &&rows::Region| region.state == RegionState::Joining;
    for region in regions.iter().filter(joining) {
        let has_joined = |node: &&rows::Node| {
            node.region == region.id
                && (members.voters.contains(&node.id)
                    || votes >= limits::VOTERS_MAX && members.learners.contains(&node.id))
        };
        if desired.values().any(has_joined) {
            return Some(Action::Backfill(region.id));
        }
    }
    let forgotten = stores.iter().find(|store| should_forget(store, regions, stores));
    let finish_removal = || {
        let is_drained = |region: &&rows::Region| {
            region.state == RegionState::Leaving && stores.iter().all(|store| store.region != region.id)
        };
        regions.iter().find(is_drained).map(|region| Action::FinishRemoval(region.id))
    };
    forgotten.map(|store| Action::ForgetStore(store.id)).or_else(finish_removal)
}

/// Plans the next page of placement or quota work. Runs only when [`plan`] has nothing to do.
pub(crate) fn plan_policy_work(
    moving: Option<rows::PlacementMove>,
    quotas: &[(String, rows::QuotaRow)],
) -> Option<Action> {
    let uncounted = || quotas.iter().find(|(_, row)| row.cursor.is_some());
    moving
        .map(|moving| Action::ApplyPlacement(moving.last))
        .or_else(|| uncounted().map(|(prefix, _)| Action::CountUsage(prefix.clone())))
}

/// True if a closed store is permanently lost: its region is leaving or has another open store. Until then a
/// replacement node may bring the disk back, which makes its rows valid again.
fn should_forget(store: &rows::Store, regions: &[rows::Region], stores: &[rows::Store]) -> bool {
    let stays = regions.iter().any(|region| region.id == store.region && region.state != RegionState::Leaving);
    let has_other = stores.iter().any(|other| other.open && other.region == store.region);
    !store.open && (!stays || has_other)
}

#[cfg(test)]
mod tests;

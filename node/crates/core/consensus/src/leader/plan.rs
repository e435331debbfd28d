//! Chooses the leader's next action by comparing the replicated state with Raft's membership. Performs no I/O.

mod voters;

use std::collections::BTreeSet;

use domain::{NodeId, StoreId};
use state::rows::{self, MemberState};

pub(crate) use self::voters::choose_voters;
use super::action::Action;
use crate::model::Reachability;

/// The planner's view of Raft's membership.
#[derive(Clone, Debug, Default)]
pub(crate) struct RaftMembership {
    pub(crate) leader: Option<NodeId>,
    /// The leader may not have heard from every healthy learner yet.
    pub(crate) is_new_leader: bool,
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    pub(crate) joint: bool,
    /// Learners that have the whole log, or have kept up with it for a while.
    pub(crate) caught_up: BTreeSet<NodeId>,
    /// Learners that are close to the end of the log right now.
    pub(crate) keeping_up: BTreeSet<NodeId>,
    /// Nodes in contact with the leader, including the leader itself.
    pub(crate) reachable: BTreeSet<NodeId>,
}

impl RaftMembership {
    fn reachability(&self) -> Reachability {
        Reachability { voters: vec![self.voters.clone()], reachable: self.reachable.clone() }
    }

    /// True if the learner could vote now. One whose member has joined has already shown that it keeps up.
    fn is_ready(&self, learner: NodeId, member: &rows::Member) -> bool {
        let has_joined = member.state != MemberState::Joining;
        self.reachable.contains(&learner)
            && (self.caught_up.contains(&learner) || has_joined && self.keeping_up.contains(&learner))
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
    members: &[rows::Member],
    is_in_handover: impl Fn(StoreId) -> Result<bool, E>,
) -> Result<Vec<rows::Store>, E> {
    let all = stores.clone();
    for store in stores.iter_mut().filter(|store| should_forget(store, members, &all)) {
        store.open = is_in_handover(store.id)?;
    }
    Ok(stores)
}

/// A learner that has not been removed.
struct Learner<'a> {
    member: &'a rows::Member,
    is_ready: bool,
    is_chosen: bool,
}

impl Learner<'_> {
    /// True until it is known that the node stays a learner.
    fn may_get_vote(&self) -> bool {
        self.is_chosen || !self.is_ready
    }
}

/// Returns the most urgent action, or `None` if there is nothing to reconcile.
pub(crate) fn plan(
    nodes: &[rows::Node],
    members: &[rows::Member],
    stores: &[rows::Store],
    raft: &RaftMembership,
) -> Option<Action> {
    if raft.joint {
        return Some(Action::LeaveJoint);
    }
    let active = || nodes.iter().filter(|node| !node.removed);
    if let Some(node) = active().find(|node| !raft.voters.contains(&node.id) && !raft.learners.contains(&node.id)) {
        return Some(Action::AddLearner(node.id, node.peer_address.clone()));
    }
    let chosen = choose_voters(nodes, members, raft);
    let mut learners = Vec::new();
    for node in active().filter(|node| raft.learners.contains(&node.id)) {
        let Some(member) = members.iter().find(|member| member.id == node.member) else { continue };
        learners.push(Learner {
            member,
            is_ready: raft.is_ready(node.id, member),
            is_chosen: chosen.contains(&node.id),
        });
    }
    let has_joined = |member: &&rows::Member| {
        active().any(|node| node.member == member.id && raft.voters.contains(&node.id))
            || learners.iter().any(|learner| learner.member.id == member.id && !learner.may_get_vote())
    };
    let joined = members.iter().filter(|member| member.state == MemberState::Joining).find(has_joined);
    plan_membership(nodes, &learners, chosen, raft)
        .or(joined.map(|member| Action::Backfill(member.id)))
        .or_else(|| plan_cleanup(members, stores))
}

/// Moves the votes to the `chosen` nodes, or drops removed nodes. Never gives up a reachable majority.
fn plan_membership(
    nodes: &[rows::Node],
    learners: &[Learner<'_>],
    chosen: BTreeSet<NodeId>,
    raft: &RaftMembership,
) -> Option<Action> {
    // A leader that leaves hands over first. Its successor must not mistake the heir to that vote for a failed node.
    let is_unheard = |learner: &Learner<'_>| learner.member.state != MemberState::Joining && !learner.is_ready;
    if raft.is_new_leader && learners.iter().any(is_unheard) {
        return None;
    }
    // A new leader may not have applied the latest admission yet, and would take that node for a removed one.
    if !raft.voters.union(&raft.learners).all(|id| nodes.iter().any(|node| node.id == *id)) {
        return None;
    }
    let active: BTreeSet<NodeId> = nodes.iter().filter(|node| !node.removed).map(|node| node.id).collect();
    // A node that is being replaced keeps its vote until its successor takes it over.
    let awaits_successor = |node: &&rows::Node| {
        node.removed
            && raft.voters.contains(&node.id)
            && learners.iter().any(|learner| learner.member.id == node.member && learner.may_get_vote())
    };
    let replaced: BTreeSet<NodeId> = nodes.iter().filter(awaits_successor).map(|node| node.id).collect();
    let promotes = !chosen.is_subset(&raft.voters);
    // During a replacement, a region only seems to have fewer candidates.
    let demotes = replaced.is_empty() && raft.voters.intersection(&active).any(|node| !chosen.contains(node));
    if (promotes || demotes) && raft.reachability().check_change(&chosen).is_ok() {
        return Some(Action::ChangeVoters(chosen));
    }
    let gone = raft.voters.union(&raft.learners).filter(|id| !active.contains(id) && !replaced.contains(id));
    // A removed voter stays while a reachable majority depends on it.
    let removable = raft.reachability().removable(&gone.copied().collect());
    (!removable.is_empty()).then_some(Action::Remove(removable))
}

/// Deletes the rows of lost stores, and then those of removed members.
fn plan_cleanup(members: &[rows::Member], stores: &[rows::Store]) -> Option<Action> {
    if let Some(store) = stores.iter().find(|store| should_forget(store, members, stores)) {
        return Some(Action::ForgetStore(store.id));
    }
    let is_drained = |member: &&rows::Member| {
        member.state == MemberState::Leaving && stores.iter().all(|store| store.member != member.id)
    };
    members.iter().find(is_drained).map(|member| Action::FinishRemoval(member.id))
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

/// True if a closed store is permanently lost: its member is leaving or has another open store. Until then a
/// replacement node may bring the disk back, which makes its rows valid again. A sibling's store is no substitute.
fn should_forget(store: &rows::Store, members: &[rows::Member], stores: &[rows::Store]) -> bool {
    let stays = members.iter().any(|member| member.id == store.member && member.state != MemberState::Leaving);
    let has_other = stores.iter().any(|other| other.open && other.member == store.member);
    !store.open && (!stays || has_other)
}

#[cfg(test)]
mod tests;

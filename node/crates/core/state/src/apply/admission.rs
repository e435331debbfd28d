//! Admits a node as a new member, or as the replacement of a member's node.

use domain::{Coordinates, InvitationId, JoinAttemptId, MemberId, NodeId, RegionId};

use super::cluster::{member_row, node_row};
use super::{ApplyContext, ApplyError, ApplyResult, require};
use crate::command::NewNode;
use crate::outcome::{GroupingRefusal, InvalidCommand, Outcome};
use crate::rows::{MemberState, region_started_by};
use crate::table::cluster::{Marker, MemberRow, NodeRow};
use crate::table::read::ReadState;
use crate::table::{Error, space};

/// The parameters of a node's attempt to join.
pub(super) struct JoinAttempt {
    pub(super) join_attempt: JoinAttemptId,
    pub(super) witness: bool,
    pub(super) token: Option<InvitationId>,
}

/// The member that a node asks to become.
struct JoinTarget {
    member: MemberId,
    region: RegionId,
    /// `None` for a new member.
    existing: Option<MemberRow>,
    /// The region's other members that have not been removed.
    siblings: Vec<(MemberId, MemberRow)>,
}

impl JoinTarget {
    fn sibling_ids(&self) -> Vec<MemberId> {
        self.siblings.iter().map(|(id, _)| *id).collect()
    }

    /// The member's row after the join. What the node leaves out comes from the member's former row or its siblings.
    fn row(&self, node: &NewNode, state: MemberState) -> MemberRow {
        let mut node = node.clone();
        node.zone = node.zone.take().or_else(|| self.existing.as_ref()?.zone());
        if node.location == Coordinates::default() {
            let mut locations = self.siblings.iter().map(|(_, row)| row.location);
            node.location = locations.find(|location| *location != Coordinates::default()).unwrap_or_default();
        }
        let cordoned = match &self.existing {
            Some(row) => row.cordoned,
            None => !self.siblings.is_empty() && self.siblings.iter().all(|(_, row)| row.cordoned),
        };
        MemberRow { cordoned, ..member_row(&node, self.member, self.region, state) }
    }
}

impl ApplyContext<'_> {
    pub(super) fn admit_node(
        &mut self,
        node: &NewNode,
        replace: Option<NodeId>,
        format_level_max: u32,
        JoinAttempt { join_attempt, witness, token }: JoinAttempt,
    ) -> ApplyResult {
        self.check_node_level(format_level_max)?;
        // The first release (cc11a46) had no join attempt ids, so it neither resumed nor replaced an unfinished join.
        let has_attempt_id = self.legacy.is_none();
        let join_attempt = if has_attempt_id { join_attempt } else { JoinAttemptId(self.meta.cluster.0) };
        let target = self.find_join_target(node)?;
        let member = target.member;
        let admitted_row = node_row(node, member, format_level_max, join_attempt);
        let mut nodes = self.state.nodes()?;
        nodes.retain(|(_, row)| !row.removed);
        if let Some(row) = target.existing.as_ref().filter(|_| has_attempt_id)
            && let Some((id, admitted)) =
                nodes.iter().find(|(_, row)| row.join_attempt == join_attempt && row.member == member)
        {
            self.check_key(*id, &admitted.certificate, &node.certificate)?;
            self.check_storage(&target.sibling_ids(), node.storage, &node.region)?;
            // Resume a join that was interrupted after admission. The node's settings or release may have changed.
            self.state.put(space::member(member), &target.row(node, row.state))?;
            self.state.put(space::node(*id), &admitted_row)?;
            return Ok(Outcome::NodeAdmitted { node: *id, member });
        }
        self.check_join_target(&target, replace)?;
        let mut replaced = Vec::new();
        for (id, row) in nodes {
            if Some(id) == replace || (has_attempt_id && self.is_superseded(id, &row, &admitted_row)?) {
                replaced.push(id);
            } else if row.member == member {
                return Err(occupied(node, id));
            }
        }
        self.check_siblings(&target, node, witness)?;
        let stores = self.state.stores()?;
        let retires_store = stores.iter().any(|(_, store)| replaced.contains(&store.node));
        self.check_join_token(token, &node.region, replace.is_some(), retires_store)?;
        // Validation is complete. The command cannot be refused after this point.
        // Security control: join-token-single-use
        if let Some(token) = token {
            self.use_join_token(token)?;
        }
        if target.existing.is_none() {
            self.meta.next_member += 1;
            self.inherit_flags(member, &target.sibling_ids())?;
        }
        if witness {
            self.state.put(space::witness(member), &Marker)?;
        }
        let id = NodeId(self.meta.next_node);
        self.meta.next_node += 1;
        self.write_meta()?;
        for node in replaced {
            self.remove_node(node)?;
        }
        self.reset_joining_member(member, target.row(node, MemberState::Joining))?;
        self.state.put(space::node(id), &admitted_row)?;
        Ok(Outcome::NodeAdmitted { node: id, member })
    }

    /// Refuses a name that another region uses, for itself or for a member.
    fn find_join_target(&self, node: &NewNode) -> Result<JoinTarget, ApplyError> {
        let member = MemberId(self.meta.next_member);
        let mut target = JoinTarget { member, region: region_started_by(member), existing: None, siblings: Vec::new() };
        for (id, row) in self.state.members()? {
            let region = row.region_name();
            if region != node.region {
                let is_taken = |name: &&str| *name == row.name.as_str() || *name == region.as_str();
                if let Some(name) = [node.member.as_str(), node.region.as_str()].into_iter().find(is_taken) {
                    return Err(GroupingRefusal::NameTaken { name: name.to_owned(), region: region.to_string() }.into());
                }
                continue;
            }
            target.region = row.region(id);
            if row.name == node.member {
                target.member = id;
                target.existing = Some(row);
            } else if row.state != MemberState::Leaving {
                target.siblings.push((id, row));
            }
        }
        Ok(target)
    }

    /// Refuses to join a leaving member or region, or to replace the node of another member.
    fn check_join_target(&self, target: &JoinTarget, replace: Option<NodeId>) -> Result<(), ApplyError> {
        if let Some(row) = &target.existing
            && (row.state == MemberState::Leaving || self.state.decommission(target.member)?.is_some())
        {
            return Err(InvalidCommand::Leaving(target.member).into());
        }
        if target.region != region_started_by(target.member) {
            self.require_staying_region(target.region)?;
        }
        let Some(node) = replace else { return Ok(()) };
        let owner = self.state.node(node)?.map(|row| row.member);
        match target.siblings.iter().find(|(id, _)| Some(*id) == owner) {
            Some((_, row)) => Err(GroupingRefusal::NodeOfSibling { node, member: row.name.to_string() }.into()),
            None if owner == Some(target.member) => Ok(()),
            None => Err(InvalidCommand::NodeNotInMember { node }.into()),
        }
    }

    /// True for a node that was wiped before it opened a store. Its id is retired, because it may have voted or
    /// acknowledged entries. Also true for an interrupted join that now resumes as a different member.
    fn is_superseded(&self, id: NodeId, row: &NodeRow, new: &NodeRow) -> Result<bool, Error> {
        Ok(row.join_attempt == new.join_attempt
            || (row.peer_address == new.peer_address
                && self.state.member(row.member)?.is_some_and(|member| member.state == MemberState::Joining)
                && self.state.stores()?.iter().all(|(_, store)| store.node != id)))
    }

    /// Refuses a node that does not fit its member, or the other members of its region.
    fn check_siblings(&self, target: &JoinTarget, node: &NewNode, witness: bool) -> Result<(), ApplyError> {
        let siblings = target.sibling_ids();
        if target.existing.is_some() {
            // Whether a member is a witness is fixed when the member is created.
            require(witness == self.state.is_witness(target.member)?, InvalidCommand::WitnessConflict(target.member))?;
        } else if let Some(sibling) = siblings.first() {
            if witness || self.state.is_witness(*sibling)? {
                return Err(GroupingRefusal::WitnessWithSiblings { region: node.region.to_string() }.into());
            }
            self.check_region_size(siblings.len() + 1, &node.region)?;
        }
        self.check_storage(&siblings, node.storage, &node.region)
    }

    /// Gives a new member the pause and the lease exclusion of its region. Its row has the cordon.
    fn inherit_flags(&mut self, member: MemberId, siblings: &[MemberId]) -> Result<(), Error> {
        if siblings.is_empty() {
            return Ok(());
        }
        let mut is_paused = true;
        for sibling in siblings {
            is_paused &= self.state.is_paused(*sibling)?;
        }
        self.state.set(space::paused(member), is_paused.then_some(&Marker))?;
        self.update_consensus(|settings| {
            if siblings.iter().all(|sibling| settings.lease_excluded.contains(sibling)) {
                settings.lease_excluded.insert(member);
            }
        })
    }
}

/// The refusal for a member that still has the node `current`.
fn occupied(node: &NewNode, current: NodeId) -> ApplyError {
    if node.member == node.region.default_member() {
        InvalidCommand::MemberHasNode { node: current }.into()
    } else {
        GroupingRefusal::DuplicateMember { member: node.member.to_string(), node: current }.into()
    }
}

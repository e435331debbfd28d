//! Cluster membership: admits, updates and removes regions and nodes.

use domain::event::Kind;
use domain::{InvitationId, JoinAttemptId, NodeId, RegionId};

use super::cluster::{node_row, region_row};
use super::{ApplyContext, ApplyError, ApplyResult};
use crate::command::NewNode;
use crate::level::AUDIT_LEVEL;
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{EventData, RegionState};
use crate::table::Error;
use crate::table::cluster::{Marker, NodeRow, RegionCounters, RegionRow};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// The parameters of a node's attempt to join.
pub(super) struct JoinAttempt {
    pub(super) join_attempt: JoinAttemptId,
    pub(super) witness: bool,
    pub(super) token: Option<InvitationId>,
}

impl ApplyContext<'_> {
    pub(super) fn require_region(&self, region: RegionId) -> Result<RegionRow, ApplyError> {
        Ok(self.state.region(region)?.ok_or(InvalidCommand::UnknownRegion(region))?)
    }

    pub(super) fn require_node(&self, node: NodeId) -> Result<NodeRow, ApplyError> {
        Ok(self.state.node(node)?.filter(|row| !row.removed).ok_or(InvalidCommand::UnknownNode(node))?)
    }

    pub(super) fn admit_node(
        &mut self,
        node: &NewNode,
        replace: Option<NodeId>,
        format_level_max: u32,
        JoinAttempt { join_attempt, witness, token }: JoinAttempt,
    ) -> ApplyResult {
        let active = self.meta.format_level;
        if format_level_max < active {
            return Err(InvalidCommand::NodeTooOld { supported: format_level_max, active }.into());
        }
        // The first release (cc11a46) had no join attempt ids, so it neither resumed nor replaced an unfinished join.
        let has_attempt_id = self.legacy.is_none();
        let join_attempt = if has_attempt_id { join_attempt } else { JoinAttemptId(self.meta.cluster.0) };
        let regions = self.state.regions()?;
        let is_joining = |region| regions.iter().any(|(id, row)| *id == region && row.state == RegionState::Joining);
        let existing = regions.iter().find(|(_, row)| row.name == node.region);
        let region = existing.map_or(RegionId(self.meta.next_region), |(id, _)| *id);
        let mut nodes = self.state.nodes()?;
        nodes.retain(|(_, row)| !row.removed);
        if let Some((_, row)) = existing.filter(|_| has_attempt_id)
            && let Some((id, admitted)) =
                nodes.iter().find(|(_, row)| row.join_attempt == join_attempt && row.region == region)
        {
            self.check_key(*id, &admitted.certificate, &node.certificate)?;
            // Resume a join that was interrupted after admission. The node's settings or release may have changed.
            let row = RegionRow { cordoned: row.cordoned, ..region_row(node, row.state) };
            self.state.put(space::region(region), &row)?;
            self.state.put(space::node(*id), &node_row(node, region, format_level_max, join_attempt))?;
            return Ok(Outcome::NodeAdmitted { node: *id, region });
        }
        self.check_join_target(region, existing.map(|(_, row)| row.state), replace)?;
        // Retire the id of a node that was wiped before it opened a store, because it may have voted or acknowledged
        // entries. Also retire the id of an interrupted join that now resumes for a different region.
        let stores = self.state.stores()?;
        let is_superseded = |id: NodeId, row: &NodeRow| {
            let never_opened = || stores.iter().all(|(_, store)| store.node != id);
            row.join_attempt == join_attempt
                || (row.peer_address == node.peer_address && is_joining(row.region) && never_opened())
        };
        let (replaced, live): (Vec<_>, Vec<_>) = nodes
            .into_iter()
            .partition(|(id, row)| Some(*id) == replace || (has_attempt_id && is_superseded(*id, row)));
        if let Some((node, _)) = live.iter().find(|(_, row)| row.region == region) {
            return Err(InvalidCommand::RegionHasNode { node: *node }.into());
        }
        // Whether a region is a witness is fixed when the region is created.
        if existing.is_some() && witness != self.state.is_witness(region)? {
            return Err(InvalidCommand::WitnessConflict(region).into());
        }
        self.check_join_token(token, &node.region, replace.is_some())?;
        // Validation is complete. The command cannot be refused after this point.
        // Security control: join-token-single-use
        if let Some(token) = token {
            self.state.delete(space::token(token))?;
        }
        if existing.is_none() {
            self.meta.next_region += 1;
        }
        if witness {
            self.state.put(space::witness(region), &Marker)?;
        }
        let id = NodeId(self.meta.next_node);
        self.meta.next_node += 1;
        self.write_meta()?;
        for (node, _) in replaced {
            self.remove_node(node)?;
        }
        let cordoned = existing.is_some_and(|(_, row)| row.cordoned);
        self.reset_joining_region(region, RegionRow { cordoned, ..region_row(node, RegionState::Joining) })?;
        self.state.put(space::node(id), &node_row(node, region, format_level_max, join_attempt))?;
        Ok(Outcome::NodeAdmitted { node: id, region })
    }

    /// Refuses to join a leaving region, or to replace a node of another region. `state` is `None` for a new region.
    fn check_join_target(
        &self,
        region: RegionId,
        state: Option<RegionState>,
        replace: Option<NodeId>,
    ) -> Result<(), ApplyError> {
        if let Some(state) = state
            && (state == RegionState::Leaving || self.state.decommission(region)?.is_some())
        {
            return Err(InvalidCommand::Leaving(region).into());
        }
        if let Some(node) = replace
            && self.state.node(node)?.is_none_or(|row| row.region != region)
        {
            return Err(InvalidCommand::NodeNotInRegion { node }.into());
        }
        Ok(())
    }

    /// Marks a node as removed and its stores as lost.
    fn remove_node(&mut self, node: NodeId) -> Result<(), Error> {
        if let Some(mut row) = self.state.node(node)? {
            row.removed = true;
            // The removed node knows the signing key and could forge client tokens with it.
            self.state.delete(space::root(Space::SigningKey))?;
            if self.meta.format_level >= AUDIT_LEVEL {
                self.mark_secrets_exposed()?;
            }
            self.state.put(space::node(node), &row)?;
        }
        let mut closed = false;
        for (id, mut store) in self.state.stores()? {
            if store.node == node && store.open {
                store.open = false;
                closed = true;
                self.state.put(space::store(id), &store)?;
            }
        }
        if closed { self.restart_decommission() } else { Ok(()) }
    }

    /// Removes every node except `node` for disaster recovery. Their regions wait for replacement nodes, as after a
    /// disk loss. The store rows stay, so the replicas count again when a new node reopens a store.
    pub(super) fn recover(&mut self, node: NodeId, incarnation: u32) -> ApplyResult {
        let survivor = self.require_node(node)?;
        if incarnation <= self.meta.incarnation {
            return Ok(Outcome::Done);
        }
        self.meta.incarnation = incarnation;
        let recovery = (incarnation, self.index);
        self.change_event_log(|log| log.recoveries.push(recovery))?;
        self.events.push(EventData::for_name(Kind::ClusterRecovered, ""));
        self.write_meta()?;
        for (other, row) in self.state.nodes()? {
            if other != node && !row.removed {
                self.remove_node(other)?;
            }
        }
        for (region, row) in self.state.regions()? {
            self.end_decommission(region)?;
            if region != survivor.region && row.state != RegionState::Leaving {
                self.reset_joining_region(region, RegionRow { state: RegionState::Joining, ..row })?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Resets a region that is waiting for its node to join. Keeps the backlog. The backfill sets its cursor and
    /// counters when it starts.
    fn reset_joining_region(&mut self, region: RegionId, row: RegionRow) -> Result<(), Error> {
        self.state.put(space::region(region), &row)?;
        let counters = RegionCounters { wanted: self.state.region_counters(region)?.wanted, ..Default::default() };
        self.state.put(space::region_counters(region), &counters)
    }

    pub(super) fn set_node_address(&mut self, node: NodeId, peer_address: &str) -> ApplyResult {
        let row = NodeRow { peer_address: peer_address.to_owned(), ..self.require_node(node)? };
        self.state.put(space::node(node), &row)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_region_state(&mut self, region: RegionId, state: RegionState) -> ApplyResult {
        let mut row = self.require_region(region)?;
        match (row.state, state) {
            (from, to) if from == to => return Ok(Outcome::Done),
            // A witness has nothing to backfill.
            (RegionState::Joining, RegionState::Backfilling) if self.state.is_witness(region)? => {}
            (RegionState::Joining, RegionState::Backfilling) => {
                self.restart_backfill(region, false)?;
                return Ok(Outcome::Done);
            }
            (RegionState::Backfilling, RegionState::Ready) => {
                let remaining = self.state.region_counters(region)?.remaining;
                if remaining.blobs > 0 {
                    return Err(InvalidCommand::BackfillIncomplete { region, blobs: remaining.blobs }.into());
                }
            }
            // Only `RemoveRegion` can start the transition to `Leaving`.
            (from, to) => return Err(InvalidCommand::StateTransition { region, from, to }.into()),
        }
        row.state = RegionState::Ready;
        self.events.push(EventData::for_name(Kind::RegionJoined, &row.name));
        self.state.put(space::region(region), &row)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_cordoned(&mut self, region: RegionId, cordoned: bool) -> ApplyResult {
        let mut row = self.require_region(region)?;
        if row.cordoned != cordoned {
            let kind = if cordoned { Kind::RegionCordoned } else { Kind::RegionUncordoned };
            self.events.push(EventData::for_name(kind, &row.name));
        }
        row.cordoned = cordoned;
        self.state.put(space::region(region), &row)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_paused(&mut self, region: RegionId, paused: bool) -> ApplyResult {
        self.require_region(region)?;
        self.state.set(space::paused(region), paused.then_some(&Marker))?;
        Ok(Outcome::Done)
    }

    pub(super) fn remove_region(&mut self, region: RegionId, force: bool) -> ApplyResult {
        let row = self.require_region(region)?;
        if row.state != RegionState::Leaving {
            if !self.has_other_ready_region(region, &[])? {
                return Err(InvalidCommand::LastReadyRegion(region).into());
            }
            if !force {
                return self.start_decommission(region);
            }
            self.evict_region(region)?;
        }
        if !self.state.stores()?.iter().any(|(_, store)| store.region == region) {
            self.purge_region(region, self.rules.command_rows_max)?;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn has_other_ready_region(&self, region: RegionId, unreachable: &[RegionId]) -> Result<bool, Error> {
        let is_eligible = |id: &RegionId| *id != region && !unreachable.contains(id);
        for (id, row) in self.state.regions()? {
            if is_eligible(&id) && row.state == RegionState::Ready && !self.state.is_witness(id)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Marks a region as leaving, removes its nodes and closes their stores. Later commands delete the rows.
    pub(super) fn evict_region(&mut self, region: RegionId) -> Result<(), Error> {
        self.end_decommission(region)?;
        self.remove_from_consensus(region)?;
        if let Some(mut row) = self.state.region(region)? {
            row.state = RegionState::Leaving;
            self.events.push(EventData::for_name(Kind::RegionLeft, &row.name));
            self.state.put(space::region(region), &row)?;
        }
        for (node, row) in self.state.nodes()? {
            if row.region == region && !row.removed {
                self.remove_node(node)?;
            }
        }
        Ok(())
    }

    /// Deletes up to `limit` backlog rows of a leaving region that has no stores. Once none remain, deletes the region
    /// and returns true.
    pub(super) fn purge_region(&mut self, region: RegionId, limit: usize) -> Result<bool, Error> {
        let wanted = self.state.entries_with_prefix(&space::wanted_prefix(region), None, limit)?;
        let done = wanted.len() < limit && self.clear_pending_tags(region, limit - wanted.len())?;
        let mut counters = self.state.region_counters(region)?;
        for (key, value) in wanted {
            let row: crate::table::content::WantedRow = crate::table::read::decode(&key, &value)?;
            counters.wanted.subtract(row.size);
            self.state.delete(key)?;
        }
        if done {
            self.state.delete(space::region(region))?;
            self.state.delete(space::region_counters(region))?;
            self.state.delete(space::witness(region))?;
            self.state.delete(space::paused(region))?;
            self.remove_dns_addresses(region)?;
        } else {
            self.state.put(space::region_counters(region), &counters)?;
        }
        Ok(done)
    }
}

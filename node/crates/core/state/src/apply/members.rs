//! The lifecycle of members and their nodes after admission: state changes, cordons, recovery and removal.

use domain::event::Kind;
use domain::{MemberId, NodeId};

use super::{ApplyContext, ApplyError, ApplyResult, require};
use crate::level::{AUDIT_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{EventData, MemberState, region_started_by};
use crate::table::Error;
use crate::table::cluster::{Marker, MemberCounters, MemberRow, NodeRow};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    pub(super) fn require_member(&self, member: MemberId) -> Result<MemberRow, ApplyError> {
        Ok(self.state.member(member)?.ok_or(InvalidCommand::UnknownRegion(region_started_by(member)))?)
    }

    pub(super) fn require_node(&self, node: NodeId) -> Result<NodeRow, ApplyError> {
        Ok(self.state.node(node)?.filter(|row| !row.removed).ok_or(InvalidCommand::UnknownNode(node))?)
    }

    /// Refuses a node whose release does not support the active format level.
    pub(super) fn check_node_level(&self, supported: u32) -> Result<(), ApplyError> {
        let active = self.meta.format_level;
        require(supported >= active, InvalidCommand::NodeTooOld { supported, active })
    }

    /// Marks a node as removed and its stores as lost.
    pub(super) fn remove_node(&mut self, node: NodeId) -> Result<(), Error> {
        if let Some(mut row) = self.state.node(node)? {
            row.removed = true;
            // The removed node knows the signing key and could forge client tokens with it.
            self.state.delete(space::root(Space::SigningKey))?;
            if self.meta.format_level >= AUDIT_LEVEL {
                self.mark_secrets_exposed()?;
            }
            self.state.put(space::node(node), &row)?;
        }
        if self.close_stores(node, None)? { self.restart_decommission() } else { Ok(()) }
    }

    /// Removes every node except `node` for disaster recovery. Their members wait for replacement nodes, as after a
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
        for (member, row) in self.state.members()? {
            self.end_decommission(member)?;
            if member != survivor.member && row.state != MemberState::Leaving {
                self.reset_joining_member(member, MemberRow { state: MemberState::Joining, ..row })?;
                // The survivor must take pushes alone.
                self.set_rebuilding(member, false)?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Resets a member that is waiting for its node to join. Keeps the backlog. The backfill sets its cursor and
    /// counters when it starts.
    pub(super) fn reset_joining_member(&mut self, member: MemberId, row: MemberRow) -> Result<(), Error> {
        if self.state.member(member)?.is_some_and(|before| before.state == MemberState::Ready) {
            self.set_rebuilding(member, true)?;
        }
        self.state.put(space::member(member), &row)?;
        let counters = MemberCounters { wanted: self.state.member_counters(member)?.wanted, ..Default::default() };
        self.state.put(space::member_counters(member), &counters)
    }

    /// See [`crate::rows::MemberDomain::is_rebuilding`].
    pub(super) fn set_rebuilding(&mut self, member: MemberId, is_rebuilding: bool) -> Result<(), Error> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL {
            return Ok(());
        }
        self.state.set(space::rebuilding(member), is_rebuilding.then_some(&Marker))
    }

    pub(super) fn set_node_address(&mut self, node: NodeId, peer_address: &str) -> ApplyResult {
        let row = NodeRow { peer_address: peer_address.to_owned(), ..self.require_node(node)? };
        self.state.put(space::node(node), &row)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_member_state(&mut self, member: MemberId, state: MemberState) -> ApplyResult {
        let mut row = self.require_member(member)?;
        match (row.state, state) {
            (from, to) if from == to => return Ok(Outcome::Done),
            // A witness has nothing to backfill.
            (MemberState::Joining, MemberState::Backfilling) if self.state.is_witness(member)? => {}
            (MemberState::Joining, MemberState::Backfilling) => {
                self.restart_backfill(member, false)?;
                return Ok(Outcome::Done);
            }
            (MemberState::Backfilling, MemberState::Ready) => {
                let remaining = self.state.member_counters(member)?.remaining;
                require(remaining.blobs == 0, InvalidCommand::BackfillIncomplete { member, blobs: remaining.blobs })?;
            }
            // Only `RemoveMember` can start the transition to `Leaving`.
            (from, to) => return Err(InvalidCommand::StateTransition { member, from, to }.into()),
        }
        row.state = MemberState::Ready;
        self.set_rebuilding(member, false)?;
        if self.state.siblings(member)?.iter().all(|(_, sibling)| sibling.state != MemberState::Ready) {
            self.events.push(EventData::for_name(Kind::RegionJoined, row.region_name()));
        }
        self.state.put(space::member(member), &row)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_cordoned(&mut self, member: MemberId, cordoned: bool) -> ApplyResult {
        let mut row = self.require_member(member)?;
        let was_cordoned = self.is_region_cordoned(row.region(member))?;
        row.cordoned = cordoned;
        self.state.put(space::member(member), &row)?;
        self.report_cordon(row.region(member), &row.region_name(), was_cordoned)?;
        Ok(Outcome::Done)
    }

    pub(super) fn set_paused(&mut self, member: MemberId, paused: bool) -> ApplyResult {
        self.require_member(member)?;
        self.state.set(space::paused(member), paused.then_some(&Marker))?;
        Ok(Outcome::Done)
    }

    pub(super) fn remove_member(&mut self, member: MemberId, force: bool) -> ApplyResult {
        let row = self.require_member(member)?;
        if row.state != MemberState::Leaving {
            require(has_ready_member_except(self.state, &[member])?, InvalidCommand::LastReadyMember(member))?;
            if !force {
                return self.start_decommission(member);
            }
            self.evict_member(member)?;
        }
        if !self.state.stores()?.iter().any(|(_, store)| store.member == member) {
            self.purge_member(member, self.rules.command_rows_max)?;
        }
        Ok(Outcome::Done)
    }

    /// Marks a member as leaving, removes its nodes and closes their stores. Later commands delete the rows.
    pub(super) fn evict_member(&mut self, member: MemberId) -> Result<(), Error> {
        self.end_decommission(member)?;
        self.remove_from_consensus(member)?;
        self.set_rebuilding(member, false)?;
        if let Some(mut row) = self.state.member(member)? {
            let was_cordoned = self.is_region_cordoned(row.region(member))?;
            row.state = MemberState::Leaving;
            self.state.put(space::member(member), &row)?;
            match self.state.siblings(member)?.first() {
                None => self.events.push(EventData::for_name(Kind::RegionLeft, row.region_name())),
                Some((sibling, _)) => {
                    self.hand_over_tag_scan(member, *sibling)?;
                    self.report_cordon(row.region(member), &row.region_name(), was_cordoned)?;
                }
            }
        }
        for (node, row) in self.state.nodes()? {
            if row.member == member && !row.removed {
                self.remove_node(node)?;
            }
        }
        Ok(())
    }

    /// Deletes up to `limit` backlog rows of a leaving member that has no stores. Once none remain, deletes the member
    /// and returns true.
    pub(super) fn purge_member(&mut self, member: MemberId, limit: usize) -> Result<bool, Error> {
        let wanted = self.state.entries_with_prefix(&space::wanted_prefix(member), None, limit)?;
        let done = wanted.len() < limit && self.clear_pending_tags(member, limit - wanted.len())?;
        let mut counters = self.state.member_counters(member)?;
        for (key, value) in wanted {
            let row: crate::table::content::WantedRow = crate::table::read::decode(&key, &value)?;
            counters.wanted.subtract(row.size);
            self.state.delete(key)?;
        }
        if done {
            self.state.delete(space::member(member))?;
            self.state.delete(space::member_counters(member))?;
            self.state.delete(space::witness(member))?;
            self.state.delete(space::paused(member))?;
            self.remove_dns_addresses(member)?;
        } else {
            self.state.put(space::member_counters(member), &counters)?;
        }
        Ok(done)
    }
}

/// True if some member outside `excluded` is ready and stores blobs.
pub(super) fn has_ready_member_except(state: &impl ReadState, excluded: &[MemberId]) -> Result<bool, Error> {
    for (id, row) in state.members()? {
        if !excluded.contains(&id) && row.state == MemberState::Ready && !state.is_witness(id)? {
            return Ok(true);
        }
    }
    Ok(false)
}

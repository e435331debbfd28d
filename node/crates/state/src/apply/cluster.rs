//! Cluster-wide commands: genesis, clock ticks, format upgrades and policies.

use domain::event::{Kind, Position};
use domain::{Durability, JoinAttemptId, NodeId, RegionId, Revision};

use super::trash::PERIOD_MS_MAX;
use super::{ApplyContext, ApplyError, ApplyResult, check_limit, names};
use crate::command::{NewNode, SetPolicy};
use crate::glob;
use crate::level::{AUDIT_LEVEL, EVENTS_LEVEL, MANAGEMENT_LEVEL, PLACEMENT_LEVEL, QUOTA_LEVEL, SAFEGUARDS_LEVEL};
use crate::outcome::{InvalidCommand, LimitKind, Outcome};
use crate::rows::{EventData, Meta, Placement, Policy, RegionState};
use crate::table::cluster::{Marker, NodeRow, RegionRow, TimeMark};
use crate::table::read::ReadState;
use crate::table::remote::{FlagRow, schema1_key};
use crate::table::space::{self, Space};
use crate::table::trash::{PeriodRow, period_key};
use crate::table::{Batch, Error};

/// Writes the initial rows of a new cluster.
pub(super) fn genesis(
    state: &mut Batch,
    index: Revision,
    meta: &Meta,
    node: &NewNode,
    durability: Durability,
) -> Result<(), Error> {
    state.put(space::root(Space::Meta), meta)?;
    state.put(space::time_mark(index.0), &TimeMark(0))?;
    let region = region_row(node, RegionState::Ready);
    state.put(space::region(RegionId(1)), &region)?;
    state
        .put(space::node(NodeId(1)), &node_row(node, RegionId(1), meta.format_level, JoinAttemptId(meta.cluster.0)))?;
    state.put(space::policy(""), &Policy { durability, sparse: false, immutable_tags: Vec::new() })
}

pub(super) fn region_row(node: &NewNode, state: RegionState) -> RegionRow {
    let NewNode { region, location, public_url, peer_address: _, certificate: _ } = node;
    RegionRow { name: region.clone(), location: *location, public_url: public_url.clone(), state, cordoned: false }
}

pub(super) fn node_row(
    node: &NewNode,
    region: RegionId,
    format_level_max: u32,
    join_attempt: JoinAttemptId,
) -> NodeRow {
    NodeRow {
        region,
        peer_address: node.peer_address.clone(),
        certificate: node.certificate.clone(),
        format_level_max,
        removed: false,
        join_attempt,
    }
}

impl ApplyContext<'_> {
    pub(super) fn tick(&mut self, elapsed_ms: u64, hash_index: Revision, hash: [u8; 32]) -> ApplyResult {
        self.state.compare_hash(hash_index, hash);
        self.meta.cluster_time_ms += elapsed_ms.min(self.rules.tick_ms_max);
        let now_ms = self.meta.cluster_time_ms;
        let marks: Vec<(u64, TimeMark)> = self.state.all(Space::TimeMarks)?;
        if marks.last().is_none_or(|(_, TimeMark(time_ms))| time_ms + self.rules.mark_ms_min <= now_ms) {
            self.state.put(space::time_mark(self.index.0), &TimeMark(now_ms))?;
        }
        // The newest mark outside the deduplication window becomes the horizon. Earlier marks are no longer needed.
        let horizon_ms = self.rules.dedup_window_ms;
        if let Some(&(horizon, _)) = marks.iter().rfind(|(_, TimeMark(time_ms))| time_ms + horizon_ms <= now_ms) {
            self.meta.dedup_horizon = self.meta.dedup_horizon.max(Revision(horizon));
            for (index, _) in marks.iter().take_while(|(index, _)| *index < horizon) {
                self.state.delete(space::time_mark(*index))?;
            }
        }
        if self.meta.format_level >= QUOTA_LEVEL {
            self.record_age_sample()?;
        }
        if self.meta.format_level >= AUDIT_LEVEL {
            self.prune_audit()?;
        }
        self.prune_events()?;
        self.summarize_imports()?;
        self.write_meta()?;
        Ok(Outcome::Done)
    }

    pub(super) fn write_meta(&mut self) -> Result<(), Error> {
        self.state.put(space::root(Space::Meta), &self.meta)
    }

    /// Activates a format level, provided that every node supports it. The leader proposes this automatically.
    pub(super) fn raise_format(&mut self, level: u32) -> ApplyResult {
        if level <= self.meta.format_level {
            return Ok(Outcome::Done);
        }
        let nodes = self.state.nodes()?;
        if let Some((node, row)) = nodes.iter().find(|(_, row)| !row.removed && row.format_level_max < level) {
            return Err(InvalidCommand::UpgradeBlocked { node: *node, supported: row.format_level_max }.into());
        }
        let before = std::mem::replace(&mut self.meta.format_level, level);
        if before < SAFEGUARDS_LEVEL && level >= SAFEGUARDS_LEVEL {
            self.recount_quotas()?;
        }
        super::pulls::start_counting(self.state, level, self.proposal.wall_ms)?;
        if before < EVENTS_LEVEL {
            // Readers that request earlier events will see a gap.
            let now = Position::before(self.index);
            self.change_event_log(|log| (log.dropped, log.newest) = (now, now))?;
        }
        self.write_meta()?;
        Ok(Outcome::Done)
    }

    /// `placement` is the new placement, whether requested or inherited.
    fn check_policy(&self, change: &SetPolicy, placement: Option<&Placement>) -> Result<(), ApplyError> {
        let (prefix, durability) = (change.prefix.as_str(), change.durability);
        if !prefix.is_empty() && !names::is_repository(prefix) {
            return Err(InvalidCommand::Prefix.into());
        }
        self.check_replica_count(durability, None)?;
        // Earlier levels check a new durability and a new placement each against the old value of the other.
        let is_combined = self.meta.format_level >= MANAGEMENT_LEVEL;
        if self.meta.format_level >= PLACEMENT_LEVEL && (!is_combined || durability.is_some() || placement.is_none()) {
            let placement = placement.filter(|_| is_combined).map(|new| (prefix, new));
            self.check_policies_satisfiable(placement, durability.map(|new| (prefix, new)), None)?;
        }
        self.check_policy_globs(change.immutable_tags.as_deref().unwrap_or_default())?;
        if let Some(retention) = &change.retention {
            self.check_retention(retention)?;
        }
        if let Some(placement) = placement {
            self.check_placement(prefix, placement, durability.filter(|_| is_combined))?;
        }
        if change.trash_ms.is_some_and(|period_ms| period_ms > PERIOD_MS_MAX) {
            return Err(InvalidCommand::Lifetime { at_most_ms: PERIOD_MS_MAX }.into());
        }
        match change.gc_grace_ms {
            Some(_) if !prefix.is_empty() => Err(InvalidCommand::GraceNotGlobal.into()),
            Some(grace_ms) if grace_ms < self.rules.grace_ms_min => {
                Err(InvalidCommand::GraceTooShort { at_least_ms: self.rules.grace_ms_min }.into())
            }
            _ => Ok(()),
        }
    }

    /// The placement that a prefix would have without its own. `None` if it has none of its own.
    fn inherited_placement(&self, prefix: &str) -> Result<Option<Placement>, Error> {
        if !self.state.contains_key(&space::placement(prefix))? {
            return Ok(None);
        }
        let Some(parent) = Policy::prefixes(prefix).nth(1) else { return Ok(Some(Placement::Everywhere)) };
        Ok(Some(self.state.effective_placement(parent)?.1))
    }

    pub(super) fn set_policy(&mut self, change: &SetPolicy) -> ApplyResult {
        let SetPolicy { prefix, durability, sparse, immutable_tags, quota, retention, inherit, .. } = change;
        if change.remove {
            return self.remove_policy(prefix);
        }
        let placement = if inherit.placement { self.inherited_placement(prefix)? } else { change.placement.clone() };
        self.check_policy(change, placement.as_ref())?;
        if let Some(grace_ms) = change.gc_grace_ms {
            self.meta.gc_grace_ms = grace_ms;
            self.write_meta()?;
        }
        if let Some(placement) = &placement {
            self.set_placement(prefix, placement)?;
            if inherit.placement {
                self.state.put(space::root(Space::InheritedPlacement), &Marker)?;
                self.drop_removed_placement(prefix)?;
            }
        }
        if inherit.trash {
            self.state.delete(period_key(prefix))?;
        } else if let Some(period_ms) = change.trash_ms {
            self.state.put(period_key(prefix), &PeriodRow(period_ms))?;
        }
        if inherit.schema1 {
            self.state.delete(schema1_key(prefix))?;
        } else if let Some(is_accepted) = change.schema1 {
            self.state.put(schema1_key(prefix), &FlagRow(is_accepted))?;
        }
        if let Some(quota) = quota {
            self.set_quota(prefix, *quota)?;
        }
        if inherit.retention {
            self.state.delete(space::retention(prefix))?;
        } else if let Some(retention) = retention {
            self.set_retention(prefix, retention)?;
        }
        // Unset fields keep the value of the currently effective policy.
        let (_, before) = self.state.effective_policy(prefix)?;
        let policy = Policy {
            durability: durability.unwrap_or(before.durability),
            sparse: sparse.unwrap_or(before.sparse),
            immutable_tags: immutable_tags.clone().unwrap_or(before.immutable_tags),
        };
        self.state.put(space::policy(prefix), &policy)?;
        self.events.push(EventData::for_name(Kind::PolicyChanged, prefix));
        Ok(Outcome::Done)
    }

    /// Checks the number, length and syntax of tag globs.
    pub(super) fn check_globs(&self, globs: &[String]) -> Result<(), ApplyError> {
        check_limit(LimitKind::Globs, globs.len(), self.rules.globs_max)?;
        for (position, glob) in (1..).zip(globs) {
            if glob.len() > self.rules.glob_bytes_max || !glob::is_well_formed(glob) {
                return Err(InvalidCommand::Glob { position }.into());
            }
        }
        Ok(())
    }

    /// Like [`ApplyContext::check_globs`], but allows exclusions. Refuses a list of only exclusions, which would select
    /// nothing.
    pub(super) fn check_policy_globs(&self, globs: &[String]) -> Result<(), ApplyError> {
        if self.meta.format_level < SAFEGUARDS_LEVEL || globs.iter().all(|glob| glob::is_exclusion(glob)) {
            return self.check_globs(globs);
        }
        let plain: Vec<String> = globs.iter().map(|glob| glob.strip_prefix('!').unwrap_or(glob).to_owned()).collect();
        self.check_globs(&plain)
    }

    /// Removes all settings of a prefix, so that it inherits from its parent.
    fn remove_policy(&mut self, prefix: &str) -> ApplyResult {
        if prefix.is_empty() || !self.state.contains_key(&space::policy(prefix))? {
            return Err(InvalidCommand::Prefix.into());
        }
        let inherited = self.inherited_placement(prefix)?;
        if let Some(inherited) = &inherited {
            self.check_placement(prefix, inherited, None)?;
        }
        for key in [
            space::policy(prefix),
            space::quota(prefix),
            space::retention(prefix),
            period_key(prefix),
            schema1_key(prefix),
        ] {
            self.state.delete(key)?;
        }
        if let Some(inherited) = inherited {
            self.set_placement(prefix, &inherited)?;
            self.drop_removed_placement(prefix)?;
        }
        self.events.push(EventData::for_name(Kind::PolicyChanged, prefix));
        Ok(Outcome::Done)
    }

    /// Deletes a removed placement once its blobs have moved to the inherited placement.
    pub(super) fn drop_removed_placement(&mut self, prefix: &str) -> Result<(), Error> {
        let is_removed =
            self.meta.format_level >= SAFEGUARDS_LEVEL && !self.state.contains_key(&space::policy(prefix))?;
        let marker = space::root(Space::InheritedPlacement);
        if (is_removed || self.state.contains_key(&marker)?) && self.state.placement_move()?.is_none() {
            self.state.delete(marker)?;
            self.state.delete(space::placement(prefix))
        } else {
            Ok(())
        }
    }

    /// Refuses a durability that needs more replicas than the regions can hold. Excludes any region that is being
    /// decommissioned, or else `leaving`.
    pub(super) fn check_replica_count(
        &self,
        durability: Option<Durability>,
        leaving: Option<RegionId>,
    ) -> Result<(), ApplyError> {
        let Some(Durability::AtLeast(replicas)) = durability else { return Ok(()) };
        let decommissioning = self.state.active_decommission()?.map(|(region, _)| region).or(leaving);
        let regions = self.state.regions()?;
        let is_staying =
            |(id, row): &&(RegionId, RegionRow)| row.state != RegionState::Leaving && Some(*id) != decommissioning;
        let regions = self.state.failure_domains()?.count(regions.iter().filter(is_staying).map(|(region, _)| *region));
        if replicas > regions { Err(InvalidCommand::NotEnoughRegions { replicas, regions }.into()) } else { Ok(()) }
    }

    /// Returns the entry with the highest key under a prefix.
    pub(super) fn last_with_prefix(&self, prefix: &[u8]) -> Result<Option<kv::database::Entry>, Error> {
        Ok(self.state.entries_descending(prefix, None, 1)?.pop())
    }
}

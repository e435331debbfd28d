//! Cluster-wide commands: genesis, clock ticks and format upgrades.

use domain::event::Position;
use domain::{Durability, JoinAttemptId, MemberId, NodeId, RegionId, Revision};

use super::{ApplyContext, ApplyResult};
use crate::command::NewNode;
use crate::level::{
    AUDIT_LEVEL, EVENTS_LEVEL, QUOTA_LEVEL, SAFE_DEFAULTS_LEVEL, SAFEGUARDS_LEVEL, SAFETY_LEVEL, VERDICTS_LEVEL,
};
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{MemberState, Meta, Policy};
use crate::table::cluster::{Grouping, MemberRow, NodeRow, TimeMark};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};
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
    let member = member_row(node, MemberId(1), RegionId(1), MemberState::Ready);
    state.put(space::member(MemberId(1)), &member)?;
    state
        .put(space::node(NodeId(1)), &node_row(node, MemberId(1), meta.format_level, JoinAttemptId(meta.cluster.0)))?;
    state.put(space::policy(""), &Policy { durability, sparse: false, immutable_tags: Vec::new() })
}

pub(super) fn member_row(node: &NewNode, id: MemberId, region: RegionId, state: MemberState) -> MemberRow {
    let row = MemberRow {
        name: node.member.clone(),
        location: node.location,
        public_url: node.public_url.clone(),
        state,
        cordoned: false,
        grouping: None,
    };
    row.grouped(id, Grouping { region, region_name: node.region.clone(), zone: node.zone.clone() })
}

pub(super) fn node_row(
    node: &NewNode,
    member: MemberId,
    format_level_max: u32,
    join_attempt: JoinAttemptId,
) -> NodeRow {
    NodeRow {
        member,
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
        self.prune_refusals()?;
        self.tick_scans()?;
        self.summarize_imports()?;
        self.prune_gate_overrides()?;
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
        if before < SAFETY_LEVEL {
            self.state.caches()?.iter().try_for_each(|(prefix, _)| self.recount_quotas_above(prefix))?;
        }
        if before < SAFE_DEFAULTS_LEVEL && level >= SAFE_DEFAULTS_LEVEL {
            self.start_digest_index()?;
        }
        let has_scans = self.state.contains_key(&space::root(Space::ScanCounts))?;
        if before < VERDICTS_LEVEL && level >= VERDICTS_LEVEL && has_scans {
            self.outdate_scans_without_analysis()?;
            // This announces the grace periods that are running.
            self.start_scan_backfill("")?;
        }
        Ok(Outcome::Done)
    }

    /// Returns the entry with the highest key under a prefix.
    pub(super) fn last_with_prefix(&self, prefix: &[u8]) -> Result<Option<kv::database::Entry>, Error> {
        Ok(self.state.entries_descending(prefix, None, 1)?.pop())
    }
}

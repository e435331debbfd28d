//! Writes the event log. The log entry that causes an event also stores it as a row, so snapshots include events.
//!
//! Only `region-ready` needs its own command. When a tag moves, it becomes *pending* in each member that stores its
//! blobs, until that member's node reports that the image has arrived. Only that node knows whether it has applied the
//! tag. The first report from a region causes the event. Replication also uses pending tags to prioritize the backlog,
//! so they are written even if `region-ready` events are disabled, and they stay until the member's own report.

use domain::event::{Kind, Kinds, Position};
use domain::{MemberId, NodeId, RepositoryName, Revision, Tag};

use super::{ApplyContext, ApplyError, ApplyResult, check_limit};
use crate::command::{Arrival, EventsChange, ProposalSource};
use crate::level::{EVENTS_LEVEL, TEAMS_LEVEL};
use crate::outcome::{LimitKind, Outcome};
use crate::rows::{EventData, EventLog, EventOrigin, MemberState, Policy, TagRow};
use crate::table::Error;
use crate::table::events::{
    EventsRow, PendingTagRow, TagScanRow, event_log, events_after, events_key, pending_tag_key, pending_tags_prefix,
    tag_scan_key, team_kinds_key,
};
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::space::{self, Space};

fn last_position(revision: Revision, events: &[EventData]) -> Position {
    Position { revision, number: u32::try_from(events.len()).expect("command limits keep the event count within u32") }
}

impl ApplyContext<'_> {
    pub(super) fn change_events(&mut self, change: &EventsChange) -> ApplyResult {
        match change {
            EventsChange::SetRetention { events_max, age_ms_max, kinds } => self.change_event_log(|log| {
                log.events_max = events_max.unwrap_or(log.events_max);
                log.age_ms_max = age_ms_max.unwrap_or(log.age_ms_max);
                log.kinds = kinds.unwrap_or(log.kinds);
            })?,
            EventsChange::SetEgress(egress) => self.set_egress(egress)?,
            EventsChange::Webhook(name, change) => self.change_webhook(name, change)?,
            EventsChange::Claim(node, names) => self.claim_webhooks(*node, names)?,
            EventsChange::Report(reports) => self.record_deliveries(reports)?,
            EventsChange::ReportArrivals(node, arrivals) => self.record_arrivals(*node, arrivals)?,
            EventsChange::AdvanceTagScan(member) => self.advance_tag_scan(*member)?,
            EventsChange::ReportSites(reports) => self.record_site_reports(reports)?,
            EventsChange::RemoveSite(site) => self.remove_site(site)?,
            EventsChange::ReportSiteUse(site, report) => self.record_site_use(site, report)?,
        }
        Ok(Outcome::Done)
    }

    fn supports_events(&self) -> bool {
        self.meta.format_level >= EVENTS_LEVEL
    }

    pub(super) fn change_event_log(&mut self, change: impl FnOnce(&mut EventLog)) -> Result<(), Error> {
        if !self.supports_events() {
            return Ok(());
        }
        let mut log = event_log(self.state)?;
        change(&mut log);
        self.state.put(space::root(Space::EventLog), &log)
    }

    /// Appends this entry's events to the event log.
    pub(super) fn write_events(&mut self) -> Result<(), Error> {
        let produced = std::mem::take(&mut self.events);
        if produced.is_empty() || !self.supports_events() {
            return Ok(());
        }
        let mut log = event_log(self.state)?;
        let mut events = Vec::new();
        for event in produced {
            if log.recorded_kinds().union(Kinds::ALWAYS).contains(event.kind) || self.has_team_subscriber(&event)? {
                events.push(event);
            }
        }
        if events.is_empty() {
            return Ok(());
        }
        let earlier = log.written;
        log.written += events.len() as u64;
        log.retained += events.len() as u64;
        log.newest = last_position(self.index, &events);
        // Allow more evictions than appends, so that the log shrinks after its limit is lowered.
        self.evict_events(&mut log, Revision(0), (events.len() + 1).min(self.rules.arrivals_max))?;
        let ProposalSource { address, request, .. } = self.proposal.source.clone();
        let origin = EventOrigin {
            incarnation: self.meta.incarnation,
            at_ms: self.proposal.wall_ms,
            actor: self.stored_actor()?,
            region: self.origin_region_name()?,
            address,
            request,
        };
        self.state.put(events_key(self.index), &EventsRow { earlier, origin, events })?;
        self.state.put(space::root(Space::EventLog), &log)
    }

    /// True if a team's webhook subscribes to this kind of event in its repository.
    fn has_team_subscriber(&self, event: &EventData) -> Result<bool, Error> {
        let repository = event.repository.as_ref().filter(|_| self.meta.format_level >= TEAMS_LEVEL);
        let Some(repository) = repository else { return Ok(false) };
        for prefix in Policy::prefixes(repository.as_str()).filter(|prefix| !prefix.is_empty()) {
            if self.state.row::<Kinds>(&team_kinds_key(prefix))?.is_some_and(|kinds| kinds.contains(event.kind)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes events that are older than the retention period.
    pub(super) fn prune_events(&mut self) -> Result<(), Error> {
        let Some(mut log) = self.state.row::<EventLog>(&space::root(Space::EventLog))? else { return Ok(()) };
        let cutoff = self.state.revision_older_than(self.now_ms(), log.age_ms_max)?;
        self.evict_events(&mut log, cutoff, self.rules.command_rows_max)?;
        self.state.put(space::root(Space::EventLog), &log)
    }

    /// Deletes up to `rows_max` of the oldest rows, while the log exceeds its limit or the row's revision is at most
    /// `cutoff`.
    fn evict_events(&mut self, log: &mut EventLog, cutoff: Revision, rows_max: usize) -> Result<(), Error> {
        for _ in 0..rows_max {
            let is_over_limit = log.retained > log.events_max;
            if !is_over_limit && cutoff <= log.dropped.revision {
                break;
            }
            let oldest = events_after(self.state, log.dropped.revision)?;
            let Some((revision, row)) = oldest.filter(|(revision, _)| is_over_limit || *revision <= cutoff) else {
                break;
            };
            log.retained -= row.events.len() as u64;
            log.dropped = last_position(revision, &row.events);
            self.state.delete(events_key(revision))?;
        }
        Ok(())
    }

    fn should_record_arrivals(&self) -> Result<bool, Error> {
        Ok(self.supports_events() && event_log(self.state)?.recorded_kinds().contains(Kind::RegionReady))
    }

    /// Marks a moved tag as pending in the members that store its blobs. Clears the marks of a deleted tag.
    pub(super) fn update_pending_tag(
        &mut self,
        repository: &RepositoryName,
        tag: &Tag,
        exists: bool,
    ) -> Result<(), Error> {
        if !self.supports_events() {
            return Ok(());
        }
        let (_, placement) = self.state.effective_placement(repository.as_str())?;
        for (member, row) in self.state.members()? {
            let key = pending_tag_key(member, repository, tag);
            let stores_blobs = row.state != MemberState::Leaving && placement.includes(row.region(member));
            if exists && stores_blobs && !self.state.is_witness(member)? {
                self.state.put(key, &PendingTagRow::new(self.index))?;
            } else {
                self.state.delete(key)?;
            }
        }
        Ok(())
    }

    fn record_arrivals(&mut self, node: NodeId, arrivals: &[Arrival]) -> Result<(), ApplyError> {
        check_limit(LimitKind::Events, arrivals.len(), self.rules.arrivals_max)?;
        let member = self.require_node(node)?.member;
        let name = self.require_member(member)?.region_name();
        let siblings = self.state.siblings(member)?;
        for Arrival { repository, tag, since, is_complete } in arrivals {
            let key = pending_tag_key(member, repository, tag);
            let Some(pending) = self.state.row::<PendingTagRow>(&key)?.filter(|row| row.since == *since) else {
                continue;
            };
            self.state.delete(key)?;
            if *is_complete
                && !pending.is_announced
                && let Some(TagRow { digest, revision, .. }) = self.state.tag(repository, tag)?
                && let Some(manifest) = self.state.manifest(repository, &digest)?
            {
                self.events.push(EventData {
                    tag: Some(tag.clone()),
                    media_type: manifest.media_type,
                    size: Some(manifest.size),
                    name: name.to_string(),
                    is_backfill: self.meta.format_level >= crate::level::SAFEGUARDS_LEVEL && revision != *since,
                    ..EventData::for_content(Kind::RegionReady, repository, &digest)
                });
                for (sibling, _) in &siblings {
                    let key = pending_tag_key(*sibling, repository, tag);
                    if let Some(row) = self.state.row::<PendingTagRow>(&key)? {
                        self.state.put(key, &PendingTagRow { is_announced: true, ..row })?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Starts a scan that marks all existing tags as pending in a member that begins a backfill. A sibling that is
    /// ready or backfilling has reported them for the region, or will.
    pub(super) fn start_tag_scan(&mut self, member: MemberId) -> Result<(), Error> {
        if !self.should_record_arrivals()?
            || self.state.siblings(member)?.iter().any(|(_, sibling)| Self::is_replicating(sibling.state))
            || !self.state.has_rows(Space::Tags)?
        {
            return Ok(());
        }
        self.state.put(tag_scan_key(member), &TagScanRow { since: self.index, last: None })
    }

    /// Lets a sibling finish the scan of a member that leaves.
    pub(super) fn hand_over_tag_scan(&mut self, member: MemberId, sibling: MemberId) -> Result<(), Error> {
        match self.state.row::<TagScanRow>(&tag_scan_key(member))? {
            Some(scan) => self.state.put(tag_scan_key(sibling), &scan),
            None => Ok(()),
        }
    }

    fn advance_tag_scan(&mut self, member: MemberId) -> Result<(), Error> {
        let Some(TagScanRow { since, last }) = self.state.row(&tag_scan_key(member))? else { return Ok(()) };
        let mut page =
            self.state.entries_with_prefix(&space::root(Space::Tags), last.as_deref(), self.rules.arrivals_max)?;
        for (key, value) in &page {
            if decode::<TagRow>(key, value)?.revision < since {
                let (repository, tag) = parse_key(key, 1)?;
                self.state.put(pending_tag_key(member, &repository, &tag), &PendingTagRow::new(self.index))?;
            }
        }
        if page.len() < self.rules.arrivals_max {
            return self.state.delete(tag_scan_key(member));
        }
        self.state.put(tag_scan_key(member), &TagScanRow { since, last: page.pop().map(|(key, _)| key) })
    }

    /// Deletes up to `limit` pending tags of a leaving member. Returns true when finished.
    pub(super) fn clear_pending_tags(&mut self, member: MemberId, limit: usize) -> Result<bool, Error> {
        self.state.delete(tag_scan_key(member))?;
        Ok(self.state.delete_prefix(&pending_tags_prefix(member), limit)? < limit)
    }
}

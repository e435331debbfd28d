//! Keeps the latest poll of each edge site, for a bounded number of sites.

use domain::event::Position;
use domain::site::{SiteId, SiteState};

use super::{ApplyContext, ApplyError, check_limit};
use crate::command::SiteReport;
use crate::outcome::LimitKind;
use crate::rows::{Site, SiteContact, SiteCounts, SiteUse};
use crate::table::Error;
use crate::table::cluster::Marker;
use crate::table::events::event_log;
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::sites::{SiteCountRow, site_count_key, site_counts, site_key, use_time_keys};
use crate::table::space::Space;
use domain::Revision;

/// The row after a poll. Nodes report independently, so a poll may arrive after a later one.
fn after_contact(before: Site, contact: SiteContact, newest: Position) -> Site {
    if (contact.revision, contact.at_ms) < (before.contact.revision, before.contact.at_ms) {
        return before;
    }
    let has_progress = contact.applied != before.contact.applied || contact.applied == Some(newest);
    Site { contact, progress_at_ms: if has_progress { contact.at_ms } else { before.progress_at_ms } }
}

impl ApplyContext<'_> {
    /// Skips a new site beyond the limits, so that it does not hold up the reports of the others.
    pub(super) fn record_site_reports(&mut self, reports: &[SiteReport]) -> Result<(), ApplyError> {
        check_limit(LimitKind::Events, reports.len(), SiteReport::BATCH_MAX)?;
        let newest = event_log(self.state)?.newest;
        for SiteReport { site, is_new, contact } in reports {
            // A position in the future would hide the lag behind all events up to it.
            let contact = SiteContact { applied: contact.applied.map(|applied| applied.min(newest)), ..*contact };
            match self.state.row::<Site>(&site_key(site))? {
                Some(before) => self.state.put(site_key(site), &after_contact(before, contact, newest))?,
                None if *is_new => self.add_site(site, contact)?,
                None => {}
            }
        }
        Ok(())
    }

    fn add_site(&mut self, site: &SiteId, contact: SiteContact) -> Result<(), Error> {
        let counts = site_counts(self.state, site.owner())?;
        if !counts.admits_another() {
            return Ok(());
        }
        self.state.put(site_key(site), &Site { contact, progress_at_ms: contact.at_ms })?;
        self.set_site_counts(site, SiteCounts { of_owner: counts.of_owner + 1, total: counts.total + 1 })
    }

    pub(super) fn record_site_use(&mut self, site: &SiteId, report: &SiteUse) -> Result<(), ApplyError> {
        check_limit(LimitKind::Events, report.prefixes.len(), SiteUse::PREFIXES_MAX)?;
        if !self.state.contains_key(&site_key(site))? {
            let at_ms = self.proposal.wall_ms;
            self.add_site(
                site,
                SiteContact { revision: Revision(0), at_ms, state: SiteState::Syncing, applied: None },
            )?;
        }
        let is_listed = self.state.contains_key(&site_key(site))?;
        Ok(self.set_site_use(site, is_listed.then(|| SiteUse { through_ms: self.now_ms(), ..report.clone() }))?)
    }

    fn set_site_use(&mut self, site: &SiteId, after: Option<SiteUse>) -> Result<(), Error> {
        let key = named(Space::SiteUses, site.as_str());
        if let Some(before) = self.state.row::<SiteUse>(&key)? {
            use_time_keys(site, &before).into_iter().chain([key.clone()]).try_for_each(|key| self.state.delete(key))?;
        }
        let Some(after) = after else { return Ok(()) };
        use_time_keys(site, &after).into_iter().try_for_each(|key| self.state.put(key, &Marker))?;
        self.state.put(key, &after)
    }

    pub(super) fn remove_site(&mut self, site: &SiteId) -> Result<(), Error> {
        if !self.state.contains_key(&site_key(site))? {
            return Ok(());
        }
        let counts = site_counts(self.state, site.owner())?;
        self.state.delete(site_key(site))?;
        self.set_site_use(site, None)?;
        self.set_site_counts(site, SiteCounts { of_owner: counts.of_owner - 1, total: counts.total - 1 })
    }

    fn set_site_counts(&mut self, site: &SiteId, counts: SiteCounts) -> Result<(), Error> {
        for (owner, count) in [(site.owner(), counts.of_owner), ("", counts.total)] {
            self.state.set(site_count_key(owner), (count > 0).then_some(SiteCountRow(count)).as_ref())?;
        }
        // Only the first and the last site change the subscription.
        if counts.total <= 1 { self.update_subscribed_kinds() } else { Ok(()) }
    }
}

//! Keeps the latest poll of each site in memory, and writes them to the replicated state in batches.
//!
//! A crash loses the polls that have not been reported. Each site's next poll repeats what they said.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use consensus::{Origin, ProposeError};
use domain::site::SiteId;
use parking_lot::Mutex;
use state::command::{EventsChange, SiteReport};
use state::rows::{SiteContact, SiteCounts};
use state::{Command, view};
use tokio::sync::Notify;

/// How long a poll that says nothing new may stay unreported.
const HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);
/// The shortest time between two batches, however often sites poll.
const BATCH_INTERVAL: Duration = Duration::from_secs(2);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a site is not listed. It can still follow the feed.
#[derive(Debug, thiserror::Error)]
pub enum Unlisted {
    #[error("the site has not logged in; give it an account")]
    Anonymous,
    #[error(
        "an account can have {} sites, and a registry {}; remove retired ones with `cluster-cli site remove`",
        SiteCounts::MAX.of_owner,
        SiteCounts::MAX.total
    )]
    TooMany,
    #[error(transparent)]
    Read(#[from] view::Error),
}

/// The polls that the cluster has not acknowledged. The limits on sites bound it.
#[derive(Default)]
struct Buffer {
    pending: BTreeMap<SiteId, SiteReport>,
    /// The number of pending new sites by owner. The empty owner has the total.
    new_sites: HashMap<String, u32>,
}

impl Buffer {
    fn insert(&mut self, report: SiteReport) {
        if report.is_new {
            for owner in [report.site.owner(), ""] {
                *self.new_sites.entry(owner.to_owned()).or_default() += 1;
            }
        }
        self.pending.insert(report.site.clone(), report);
    }

    fn remove(&mut self, site: &SiteId) -> Option<SiteReport> {
        let report = self.pending.remove(site)?;
        if report.is_new {
            for owner in [site.owner(), ""] {
                match self.new_sites.get_mut(owner) {
                    Some(count @ 2..) => *count -= 1,
                    _ => _ = self.new_sites.remove(owner),
                }
            }
        }
        Some(report)
    }

    /// `stored` and `counts` come from the state. Returns true if the poll says something new.
    fn record(
        &mut self,
        site: SiteId,
        contact: SiteContact,
        stored: Option<SiteContact>,
        counts: SiteCounts,
    ) -> Result<bool, Unlisted> {
        let previous = self.remove(&site).map(|report| report.contact);
        let new = |owner: &str| self.new_sites.get(owner).copied().unwrap_or_default();
        let counts = SiteCounts { of_owner: counts.of_owner + new(site.owner()), total: counts.total + new("") };
        if stored.is_none() && !counts.admits_another() {
            return Err(Unlisted::TooMany);
        }
        self.insert(SiteReport { site, is_new: stored.is_none(), contact });
        let differs = |other: SiteContact| (other.state, other.applied) != (contact.state, contact.applied);
        Ok(stored.is_none_or(differs) || previous.is_some_and(differs))
    }

    /// Keeps a later poll of the site, which must not add it a second time.
    fn acknowledge(&mut self, sent: &SiteReport) {
        if let Some(later) = self.remove(&sent.site).filter(|report| report != sent) {
            self.insert(SiteReport { is_new: later.is_new && !sent.is_new, ..later });
        }
    }
}

pub(super) struct Reporter {
    pub(super) metadata: consensus::Handle,
    buffer: Mutex<Buffer>,
    has_news: Notify,
}

impl Reporter {
    pub(super) fn new(metadata: consensus::Handle) -> Reporter {
        Reporter { metadata, buffer: Mutex::default(), has_news: Notify::new() }
    }

    pub(super) fn record(&self, site: SiteId, contact: SiteContact) -> Result<(), Unlisted> {
        // Lock first, so that the view includes every report that has left the buffer.
        let mut buffer = self.buffer.lock();
        let view = self.metadata.reads.local_view()?;
        let stored = view.site(&site)?.map(|row| row.contact);
        let counts = view.site_counts(site.owner())?;
        if buffer.record(site, contact, stored, counts)? {
            self.has_news.notify_one();
        }
        Ok(())
    }

    pub(super) async fn run(&self) {
        loop {
            let _elapsed = tokio::time::timeout(HEARTBEAT_INTERVAL, self.has_news.notified()).await;
            if let Err(error) = self.flush().await {
                tracing::debug!(%error, "could not report the polls of edge sites; will retry");
                self.has_news.notify_one();
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
    }

    /// Reports the remaining polls at shutdown, unless that would mean waiting for a quorum.
    pub(super) async fn finish(&self) {
        if self.metadata.reads.quorum_lost_for().is_none() {
            let _result = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.flush()).await;
        }
    }

    async fn flush(&self) -> Result<(), ProposeError> {
        let reports: Vec<SiteReport> = self.buffer.lock().pending.values().cloned().collect();
        for batch in reports.chunks(SiteReport::BATCH_MAX) {
            let command = Command::Events(EventsChange::ReportSites(batch.to_vec()));
            self.metadata.writes.propose(Origin::system(), command).await?;
            for report in batch {
                self.buffer.lock().acknowledge(report);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use domain::Revision;
    use domain::site::SiteState;

    use super::*;

    fn id(text: &str) -> SiteId {
        SiteId::parse(text).unwrap()
    }

    fn contact(at_ms: u64, state: SiteState) -> SiteContact {
        SiteContact { revision: Revision(1), at_ms, state, applied: None }
    }

    #[test]
    fn only_a_change_is_reported_early() {
        let mut buffer = Buffer::default();
        let stored = Some(contact(1, SiteState::Idle));
        let states = [SiteState::Idle, SiteState::Syncing, SiteState::Idle, SiteState::Idle];
        let is_news = states.map(|state| buffer.record(id("a/b"), contact(2, state), stored, SiteCounts::default()));
        // The third poll matches the state, but the second may be on its way there.
        assert_eq!(is_news.map(Result::unwrap), [false, true, true, false]);
        assert_eq!(buffer.pending.len(), 1);
    }

    #[test]
    fn unreported_sites_count_against_the_limits() {
        let idle = contact(1, SiteState::Idle);
        let one_left = SiteCounts { of_owner: SiteCounts::MAX.of_owner - 1, total: SiteCounts::MAX.total - 2 };
        let mut buffer = Buffer::default();
        let sites = ["a/one", "a/one", "a+ci/two", "b/one", "c/one"];
        let is_accepted = sites.map(|site| buffer.record(id(site), idle, None, one_left).is_ok());
        assert_eq!(is_accepted, [true, true, false, true, false]);
        assert!(buffer.record(id("a/listed"), idle, Some(idle), one_left).is_ok());
    }

    #[test]
    fn poll_during_a_report_stays_pending_and_adds_no_site() {
        let mut buffer = Buffer::default();
        buffer.record(id("a/b"), contact(1, SiteState::Syncing), None, SiteCounts::default()).unwrap();
        let sent = buffer.pending[&id("a/b")].clone();
        buffer.record(id("a/b"), contact(2, SiteState::Idle), None, SiteCounts::default()).unwrap();
        buffer.acknowledge(&sent);
        let later = SiteReport { site: id("a/b"), is_new: false, contact: contact(2, SiteState::Idle) };
        assert_eq!(Vec::from_iter(buffer.pending.values()), [&later]);
        buffer.acknowledge(&later);
        assert!(buffer.pending.is_empty() && buffer.new_sites.is_empty());
    }
}

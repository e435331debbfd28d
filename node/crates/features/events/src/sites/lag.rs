//! Derives each site's lag from its last reported position and the event log. That needs nothing from the site, so the
//! lag of one that has gone silent keeps growing, on every node.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use domain::Revision;
use domain::event::Position;
use domain::site::SiteId;
use parking_lot::Mutex;
use runtime::clock;
use state::rows::{EventData, Policy, Site, SiteContact};
use state::view::{self, View};

use super::scope::{Audience, Scope};
use crate::feed::EVENTS_PER_PAGE;
use crate::rows;

/// Longer than a long poll and the delay of its report together.
const SILENT_AFTER_MS: u64 = 180_000;
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The task sleeps at least this many times as long as it worked.
const SLEEP_FACTOR: u32 = 10;

/// A site, and what it has yet to apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteLag {
    pub site: SiteId,
    pub contact: SiteContact,
    /// The retained pushes and deletions in its scope that it has not applied.
    pub pending_changes: u64,
    /// It has never completed a full pass, or events after its position have expired.
    pub needs_full_sync: bool,
    /// The Unix time since which it has lacked something.
    pub behind_since_ms: Option<u64>,
}

impl SiteLag {
    /// The state of a site that has stopped polling.
    pub const SILENT: &'static str = "silent";

    /// `oldest_pending_ms` is the time of the first of the `pending_changes`.
    fn new(site: SiteId, row: Site, dropped: Position, pending_changes: u64, oldest_pending_ms: Option<u64>) -> Self {
        let needs_full_sync = row.contact.applied.is_none_or(|applied| applied < dropped);
        let unknown_since_ms = needs_full_sync.then_some(row.progress_at_ms);
        let behind_since_ms = oldest_pending_ms.into_iter().chain(unknown_since_ms).min();
        SiteLag { site, contact: row.contact, pending_changes, needs_full_sync, behind_since_ms }
    }

    /// 0 only if the site lacks nothing, even if clocks differ.
    pub fn lag_ms(&self, now_ms: u64) -> u64 {
        self.behind_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms).max(1))
    }

    /// The reported state, or [`SiteLag::SILENT`].
    pub fn state(&self, now_ms: u64) -> &'static str {
        if SiteLag::is_silent(&self.contact, now_ms) { SiteLag::SILENT } else { self.contact.state.name() }
    }

    pub fn is_silent(contact: &SiteContact, now_ms: u64) -> bool {
        // Another node may have recorded the poll, so a small lead of its clock must not count.
        now_ms.abs_diff(contact.at_ms) > SILENT_AFTER_MS
    }
}

/// The last event of each log entry that changed something, oldest first.
type Changes = VecDeque<Position>;

/// The retained changes under each prefix that some site follows. With it, a site's lag takes a binary search, whatever
/// position the site reports.
#[derive(Default)]
struct ChangeIndex {
    /// The last event that was added.
    through: Position,
    by_prefix: HashMap<String, Changes>,
    for_all_sites: Changes,
}

fn append(changes: &mut Changes, position: Position) {
    match changes.back_mut() {
        Some(last) if last.revision == position.revision => *last = position,
        _ => changes.push_back(position),
    }
}

impl ChangeIndex {
    /// Starts again if a prefix is new.
    fn select(&mut self, prefixes: &BTreeSet<&str>) {
        if prefixes.iter().all(|prefix| self.by_prefix.contains_key(*prefix)) {
            self.by_prefix.retain(|prefix, _| prefixes.contains(prefix.as_str()));
        } else {
            let by_prefix = prefixes.iter().map(|prefix| ((*prefix).to_owned(), Changes::new())).collect();
            *self = ChangeIndex { by_prefix, ..ChangeIndex::default() };
        }
    }

    fn add(&mut self, position: Position, event: &EventData) {
        match Audience::of(event) {
            Audience::NoSite => {}
            Audience::AllSites => append(&mut self.for_all_sites, position),
            Audience::Readers(repository) => {
                for prefix in Policy::prefixes(repository) {
                    if let Some(changes) = self.by_prefix.get_mut(prefix) {
                        append(changes, position);
                    }
                }
            }
        }
        self.through = position;
    }

    fn expire(&mut self, dropped: Position) {
        for changes in self.by_prefix.values_mut().chain([&mut self.for_all_sites]) {
            let expired = changes.partition_point(|position| *position <= dropped);
            changes.drain(..expired);
        }
    }

    /// The number of changes in `scope` after `applied`, and the first of them.
    fn pending(&self, scope: &Scope, applied: Position) -> (u64, Option<Position>) {
        let mut count = 0;
        let mut oldest: Option<Position> = None;
        for changes in scope.prefixes().filter_map(|prefix| self.by_prefix.get(prefix)).chain([&self.for_all_sites]) {
            let done = changes.partition_point(|position| *position <= applied);
            count += (changes.len() - done) as u64;
            oldest = oldest.into_iter().chain(changes.get(done).copied()).min();
        }
        (count, oldest)
    }

    fn add_new_events(&mut self, view: &View) -> Result<(), view::Error> {
        loop {
            let events = view.events(self.through, EVENTS_PER_PAGE)?;
            for event in &events {
                self.add(event.position, &event.data);
            }
            if events.len() < EVENTS_PER_PAGE {
                return Ok(());
            }
        }
    }
}

fn measure(view: &View, index: &mut ChangeIndex) -> Result<Arc<[SiteLag]>, view::Error> {
    let sites = view.sites()?;
    if sites.is_empty() {
        *index = ChangeIndex::default();
        return Ok(Arc::default());
    }
    let access = view.access()?;
    // An expired account is a common cause of silence, so its grants still count.
    access.set_now_ms(0);
    let scope_of =
        |account: &str| Scope::new(access.is_login_required.then(|| access.readable_prefixes(Some(account))));
    let accounts: BTreeSet<&str> = sites.iter().map(|(site, _)| site.account()).collect();
    let scopes: HashMap<&str, Scope> = accounts.into_iter().map(|account| (account, scope_of(account))).collect();
    let dropped = view.event_log()?.dropped;
    index.select(&scopes.values().flat_map(Scope::prefixes).collect());
    index.expire(dropped);
    index.add_new_events(view)?;
    let mut measured = Vec::with_capacity(sites.len());
    for (site, row) in &sites {
        let pending = row.contact.applied.map(|applied| index.pending(&scopes[site.account()], applied));
        let (count, oldest) = pending.unwrap_or_default();
        let oldest_ms = match oldest {
            Some(position) => view.events(position.previous(), 1)?.pop().map(|event| event.origin.at_ms),
            None => None,
        };
        measured.push(SiteLag::new(site.clone(), *row, dropped, count, oldest_ms));
    }
    Ok(measured.into())
}

#[derive(Default)]
pub(super) struct LagTracker {
    /// Locked during a measurement, so that there is only one at a time.
    index: Arc<tokio::sync::Mutex<ChangeIndex>>,
    /// The last measurement, and its revision.
    latest: Mutex<(Revision, Arc<[SiteLag]>)>,
}

impl LagTracker {
    pub(super) fn latest(&self) -> Arc<[SiteLag]> {
        self.latest.lock().1.clone()
    }

    pub(super) async fn refresh(&self, reads: &consensus::Reads) -> Result<Arc<[SiteLag]>, view::Error> {
        let mut index = self.index.clone().lock_owned().await;
        let view = reads.local_view()?;
        let revision = view.revision();
        if self.latest.lock().0 == revision {
            return Ok(self.latest());
        }
        let (measured, _index) = rows::read(view, move |view| Ok((measure(view, &mut index)?, index))).await?;
        *self.latest.lock() = (revision, measured.clone());
        Ok(measured)
    }

    /// Keeps [`LagTracker::latest`] current.
    pub(super) async fn run(&self, reads: &consensus::Reads) {
        loop {
            let started = clock::now();
            if let Err(error) = self.refresh(reads).await {
                tracing::debug!(%error, "failed to measure the lag of edge sites; will retry");
            }
            tokio::time::sleep(REFRESH_INTERVAL.max(started.elapsed() * SLEEP_FACTOR)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::event::Kind;
    use domain::site::SiteState;

    use super::*;
    use crate::sites::scope::tests::{event, scope};

    fn at(revision: u64, number: u32) -> Position {
        Position { revision: Revision(revision), number }
    }

    /// Follows `a` and `b`. Revisions 1 and 5 push to `a`, and 3 to `b`.
    fn index() -> ChangeIndex {
        let mut index = ChangeIndex::default();
        index.select(&["a", "b"].into());
        for (revision, repository) in [(1, "a/app"), (2, "hidden"), (3, "b"), (5, "a/app")] {
            index.add(at(revision, 1), &event(Kind::ManifestPushed, repository));
            index.add(at(revision, 2), &event(Kind::TagMoved, repository));
        }
        index.add(at(6, 1), &event(Kind::RegionReady, "a/app"));
        index
    }

    #[test]
    fn only_changes_in_the_scope_are_pending() {
        let index = index();
        assert_eq!(index.pending(&scope(&["a"]), at(1, 2)), (1, Some(at(5, 2))));
        assert_eq!(index.pending(&scope(&["a", "b"]), at(1, 1)), (3, Some(at(1, 2))));
        assert_eq!(index.pending(&scope(&["a", "b"]), at(5, 2)), (0, None));
    }

    #[test]
    fn expired_changes_are_forgotten() {
        let mut index = index();
        index.expire(at(3, 2));
        assert_eq!(index.pending(&scope(&["a", "b"]), at(0, 0)), (1, Some(at(5, 2))));
    }

    #[test]
    fn only_a_new_prefix_reads_the_log_again() {
        let mut index = index();
        index.select(&["a"].into());
        assert_eq!((index.through, index.by_prefix.len()), (at(6, 1), 1));
        index.select(&["a", "hidden"].into());
        assert_eq!(index.through, Position::default());
    }

    /// The site last polled at 2 s, and last advanced at 1 s. Events up to revision 5 have expired.
    fn site(applied: Option<Position>, oldest_pending_ms: Option<u64>) -> SiteLag {
        let contact = SiteContact { revision: Revision(9), at_ms: 2_000, state: SiteState::Idle, applied };
        let row = Site { contact, progress_at_ms: 1_000 };
        SiteLag::new(SiteId::parse("a/b").unwrap(), row, at(5, 1), 0, oldest_pending_ms)
    }

    #[test]
    fn lag_keeps_growing_after_the_missed_events_expire() {
        assert_eq!(site(Some(at(5, 1)), None).lag_ms(10_000), 0);
        assert_eq!(site(Some(at(5, 1)), Some(7_000)).lag_ms(10_000), 3_000);
        assert_eq!(site(Some(at(4, 1)), Some(7_000)).lag_ms(10_000), 9_000);
        assert_eq!(site(None, None).lag_ms(10_000), 9_000);
    }

    #[test]
    fn site_without_polls_becomes_silent() {
        let states = [0, 120_000, 200_000].map(|now_ms| site(None, None).state(now_ms));
        assert_eq!(states, ["idle", "idle", "silent"]);
    }
}

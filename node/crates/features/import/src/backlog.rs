//! What a following import has read from the feed and not applied yet. It does no I/O.
//!
//! Only a cursor is stored: the one before the oldest unfinished change. Another worker reads the feed again from
//! there. A change names what to compare, not what to write, so repeating it is harmless.

use std::collections::BTreeMap;
use std::sync::Arc;

use domain::site::SiteState;
use domain::{Digest, RepositoryName, Tag};
use upstream::FeedCursor;

use crate::progress::{FeedProgress, FeedStatus};

/// More changes are left to a full pass.
const CHANGES_MAX: usize = 5000;

pub(crate) type SharedBacklog = Arc<tokio::sync::watch::Sender<Backlog>>;

/// The items of a repository start in this order: images, then what is attached to them, then pruning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// Any tag may have changed.
    Repository,
    Tag(Tag),
    /// A signature tag that the tag filter leaves out. It is copied if its image is here.
    Attachment(Tag),
    /// A new manifest, which may be a referrer.
    Pushed(Digest),
    /// A deleted manifest, which may be a referrer.
    Deleted(Digest),
    Prune,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Change {
    /// The name at the source.
    pub(crate) repository: RepositoryName,
    pub(crate) item: Item,
}

impl Change {
    /// Tags are copied side by side. Other items depend on which images are here, so they wait for all others.
    fn must_wait_for(&self, running: &Change) -> bool {
        self.repository == running.repository
            && (!matches!(self.item, Item::Tag(_)) || self.item == running.item || running.item == Item::Prune)
    }
}

/// The page that first named a change.
struct FirstPage {
    number: u64,
    /// The cursor from which it can be read again.
    after: Option<FeedCursor>,
}

type Changes = BTreeMap<Change, Arc<FirstPage>>;

#[derive(Default)]
pub(crate) struct Backlog {
    pub(crate) status: FeedStatus,
    /// What the worker is doing, if the changes do not show it.
    pub(crate) activity: Option<SiteState>,
    received: Option<FeedCursor>,
    pages: u64,
    queued: Changes,
    running: Changes,
    /// A full pass must start, which replaces all changes.
    needs_pass: bool,
    /// No full pass is open or has failed, and no image has failed.
    is_complete: bool,
    resume: Option<FeedCursor>,
    applied: Option<String>,
}

impl Backlog {
    pub(crate) fn new(stored: &FeedProgress, is_complete: bool) -> Backlog {
        Backlog {
            status: FeedStatus { contact_ms: stored.status.contact_ms, ..FeedStatus::default() },
            received: stored.resume.clone(),
            is_complete,
            resume: stored.resume.clone(),
            applied: stored.applied.clone(),
            ..Backlog::default()
        }
    }

    pub(crate) fn save(&self, stored: &mut FeedProgress) {
        stored.status.clone_from(&self.status);
        stored.resume.clone_from(&self.resume);
        stored.applied.clone_from(&self.applied);
        stored.pending = (self.queued.len() + self.running.len()) as u64;
    }

    /// Where the next poll starts.
    pub(crate) fn received(&self) -> Option<&FeedCursor> {
        self.received.as_ref()
    }

    /// The last event up to which the site lacks nothing.
    pub(crate) fn applied(&self) -> Option<&str> {
        self.applied.as_deref()
    }

    pub(crate) fn needs_pass(&self) -> bool {
        self.needs_pass
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.queued.is_empty() || !self.running.is_empty()
    }

    pub(crate) fn site_state(&self) -> SiteState {
        let is_busy = self.needs_pass || self.has_changes();
        self.activity.unwrap_or(if is_busy { SiteState::Syncing } else { SiteState::Idle })
    }

    pub(crate) fn request_pass(&mut self) {
        self.needs_pass = true;
        self.queued.clear();
    }

    /// Takes in the page that ends at `next`.
    pub(crate) fn receive(&mut self, changes: Vec<Change>, next: FeedCursor) {
        self.pages += 1;
        let page = Arc::new(FirstPage { number: self.pages, after: self.received.replace(next) });
        for change in changes {
            self.queue(change, &page);
        }
        self.advance();
    }

    fn queue(&mut self, change: Change, page: &Arc<FirstPage>) {
        if self.needs_pass || self.queued.len() >= CHANGES_MAX {
            return self.request_pass();
        }
        let first = self.queued.entry(change).or_insert_with(|| page.clone());
        if page.number < first.number {
            *first = page.clone();
        }
    }

    /// Returns the changes to apply now, so that at most `limit` are running.
    pub(crate) fn start(&mut self, limit: usize) -> Vec<Change> {
        let mut started = Vec::new();
        for (change, page) in &self.queued {
            if self.running.len() >= limit {
                break;
            }
            if !self.running.keys().any(|running| change.must_wait_for(running)) {
                self.running.insert(change.clone(), page.clone());
                started.push(change.clone());
            }
        }
        for change in &started {
            self.queued.remove(change);
        }
        started
    }

    /// Replaces a running change with the items that it has led to.
    pub(crate) fn finish(&mut self, change: &Change, items: Vec<Item>, has_failures: bool) {
        let Some(page) = self.running.remove(change) else { return };
        for item in items {
            self.queue(Change { repository: change.repository.clone(), item }, &page);
        }
        self.is_complete &= !has_failures;
        self.advance();
    }

    /// The pass covers everything that was received. The caller must store that it is open together with the cursor.
    pub(crate) fn begin_pass(&mut self) {
        self.queued.clear();
        self.running.clear();
        self.needs_pass = false;
        self.is_complete = false;
        self.advance();
    }

    /// Ends an attempt of a pass or of changes. Interrupted changes are queued again.
    pub(crate) fn end_attempt(&mut self, is_complete: bool) {
        for (change, page) in std::mem::take(&mut self.running) {
            self.queue(change, &page);
        }
        self.is_complete = is_complete;
        self.advance();
    }

    fn advance(&mut self) {
        // After a restart, the old cursor brings back the reason for the pass.
        if self.needs_pass {
            return;
        }
        let oldest = self.queued.values().chain(self.running.values()).min_by_key(|page| page.number);
        self.resume = oldest.map_or(&self.received, |page| &page.after).clone();
        if self.is_complete {
            self.applied = self.resume.as_ref().map(|cursor| cursor.id.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(id: &str) -> FeedCursor {
        FeedCursor { id: id.to_owned(), epoch: String::new() }
    }

    fn change(item: Item) -> Change {
        Change { repository: RepositoryName::parse("app").unwrap(), item }
    }

    fn tag(name: &str) -> Change {
        change(Item::Tag(Tag::parse(name).unwrap()))
    }

    /// Has applied everything up to `0`.
    fn current() -> Backlog {
        let stored = FeedProgress { resume: Some(cursor("0")), applied: Some("0".to_owned()), ..Default::default() };
        Backlog::new(&stored, true)
    }

    /// Where another worker would resume, and what is reported as applied.
    fn cursors(backlog: &Backlog) -> [String; 2] {
        let mut stored = FeedProgress::default();
        backlog.save(&mut stored);
        [stored.resume.unwrap().id, stored.applied.unwrap()]
    }

    #[test]
    fn cursor_never_passes_an_unfinished_change() {
        let mut backlog = current();
        backlog.receive(vec![tag("slow")], cursor("1"));
        backlog.receive(vec![tag("fast")], cursor("2"));
        assert_eq!(backlog.start(9), [tag("fast"), tag("slow")]);
        backlog.finish(&tag("fast"), Vec::new(), false);
        backlog.end_attempt(true);
        assert_eq!(cursors(&backlog), ["0", "0"]);
        assert_eq!(backlog.start(9), [tag("slow")]);
        backlog.finish(&tag("slow"), Vec::new(), false);
        assert_eq!(cursors(&backlog), ["2", "2"]);
    }

    #[test]
    fn empty_page_is_applied_immediately() {
        let mut backlog = current();
        backlog.receive(Vec::new(), cursor("1"));
        assert_eq!((backlog.applied(), backlog.site_state()), (Some("1"), SiteState::Idle));
    }

    #[test]
    fn tag_that_moves_during_its_copy_is_copied_again_before_pruning() {
        let mut backlog = current();
        backlog.receive(vec![change(Item::Prune), tag("v1")], cursor("1"));
        assert_eq!(backlog.start(9), [tag("v1")]);
        backlog.receive(vec![tag("v1")], cursor("2"));
        assert!(backlog.start(9).is_empty());
        backlog.finish(&tag("v1"), Vec::new(), false);
        assert_eq!(backlog.start(9), [tag("v1")]);
        backlog.finish(&tag("v1"), Vec::new(), false);
        assert_eq!(backlog.start(9), [change(Item::Prune)]);
        backlog.receive(vec![tag("v2")], cursor("3"));
        assert!(backlog.start(9).is_empty(), "pruning would delete the parts of the new image");
    }

    #[test]
    fn failed_image_is_not_reported_as_applied() {
        let mut backlog = current();
        backlog.receive(vec![tag("v1")], cursor("1"));
        backlog.start(9);
        backlog.finish(&tag("v1"), Vec::new(), true);
        assert_eq!(cursors(&backlog), ["1", "0"]);
    }

    #[test]
    fn too_many_changes_become_a_pass_that_holds_the_cursors() {
        let mut backlog = current();
        backlog.receive((0..=CHANGES_MAX).map(|number| tag(&number.to_string())).collect(), cursor("1"));
        assert!(backlog.needs_pass() && !backlog.has_changes());
        assert_eq!(cursors(&backlog), ["0", "0"]);
        backlog.begin_pass();
        assert_eq!(cursors(&backlog), ["1", "0"]);
        backlog.end_attempt(true);
        assert_eq!(cursors(&backlog), ["1", "1"]);
    }
}

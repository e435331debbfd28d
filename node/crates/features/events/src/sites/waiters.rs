//! Wakes the polls that an event concerns. One task reads each new event once, and looks its repository up in an index
//! of the waiting polls. The other polls stay asleep, and later skip the event without reading it.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use boxed::boxed;
use consensus::WatchTopic;
use domain::event::Position;
use parking_lot::Mutex;
use state::rows::Policy;
use state::view;
use tokio::sync::Notify;

use super::scope::{Audience, Scope};
use crate::feed::EVENTS_PER_PAGE;
use crate::notice::Notice;
use crate::rows;

/// Changes of permissions wake all polls, but at most this often.
const PERMISSIONS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Signal {
    /// Set when the poll is woken. No event up to here concerned it.
    woken_after: OnceLock<Position>,
    notify: Notify,
}

/// Signals by the id of their watch.
type Signals = HashMap<u64, Arc<Signal>>;

#[derive(Default)]
struct Index {
    /// Every event up to here has woken the polls that were waiting for it.
    dispatched: Position,
    last_id: u64,
    all: Signals,
    by_prefix: HashMap<String, Signals>,
}

impl Index {
    fn wake(&self, signals: &Signals) {
        for signal in signals.values() {
            if signal.woken_after.set(self.dispatched).is_ok() {
                signal.notify.notify_one();
            }
        }
    }

    fn wake_all(&mut self) {
        let signals = std::mem::take(&mut self.all);
        self.wake(&signals);
    }

    fn dispatch(&mut self, notice: &Notice) {
        match notice.fact().map_or(Audience::AllSites, Audience::of) {
            Audience::NoSite => {}
            Audience::AllSites => self.wake_all(),
            Audience::Readers(repository) => {
                for prefix in Policy::prefixes(repository) {
                    // A poll is woken only once, so a burst of events need not visit it again.
                    if let Some(signals) = self.by_prefix.remove(prefix) {
                        self.wake(&signals);
                    }
                }
            }
        }
        self.dispatched = notice.position();
    }

    /// The position after which events must be read, if any. Without waiting polls, none are read.
    fn unread_after(&mut self, newest: Position) -> Option<Position> {
        if self.all.is_empty() {
            self.dispatched = self.dispatched.max(newest);
        }
        (self.dispatched < newest).then_some(self.dispatched)
    }
}

pub(super) struct Waiters(Mutex<Index>);

impl Waiters {
    pub(super) fn new(newest: Position) -> Waiters {
        Waiters(Mutex::new(Index { dispatched: newest, ..Index::default() }))
    }

    pub(super) fn watch(self: &Arc<Self>, scope: &Scope) -> Watch {
        let signal = Arc::<Signal>::default();
        let mut index = self.0.lock();
        index.last_id += 1;
        let id = index.last_id;
        index.all.insert(id, signal.clone());
        for prefix in scope.prefixes() {
            index.by_prefix.entry(prefix.to_owned()).or_default().insert(id, signal.clone());
        }
        Watch { waiters: self.clone(), id, scope: scope.clone(), since: index.dispatched, signal }
    }

    pub(super) async fn follow_events(&self, reads: &consensus::Reads) {
        let mut applied = reads.watch(WatchTopic::Applied);
        loop {
            applied.mark_unchanged();
            if let Err(error) = self.dispatch_new_events(reads).await {
                tracing::debug!(%error, "failed to read events for edge sites; will retry");
            }
            if applied.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(rows::POLL_INTERVAL).await;
        }
    }

    async fn dispatch_new_events(&self, reads: &consensus::Reads) -> Result<(), view::Error> {
        loop {
            let view = reads.local_view()?;
            let newest = view.event_log()?.newest;
            let Some(after) = self.0.lock().unread_after(newest) else { return Ok(()) };
            let notices = rows::read(view, move |view| Notice::read_after(view, after, EVENTS_PER_PAGE)).await?;
            self.dispatch(&notices);
            if notices.len() < EVENTS_PER_PAGE {
                return Ok(());
            }
        }
    }

    fn dispatch(&self, notices: &[Notice]) {
        let mut index = self.0.lock();
        for notice in notices {
            index.dispatch(notice);
        }
    }

    /// Lets every poll check whether its account or its scope has changed.
    pub(super) async fn follow_permissions(&self, reads: &consensus::Reads) {
        let mut changes = reads.watch(WatchTopic::Cluster);
        while changes.changed().await.is_ok() {
            self.0.lock().wake_all();
            tokio::time::sleep(PERMISSIONS_INTERVAL).await;
        }
    }
}

/// One waiting poll. It leaves the index when dropped.
pub struct Watch {
    waiters: Arc<Waiters>,
    id: u64,
    scope: Scope,
    /// Only later events are compared with the scope.
    since: Position,
    signal: Arc<Signal>,
}

impl Watch {
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Waits until there may be an event in the scope, or permissions may have changed. Cancel-safe.
    #[boxed]
    pub async fn woken(&self) {
        self.signal.notify.notified().await;
    }

    /// How far a reader at `position` can advance without missing an event in the scope.
    pub(super) fn skip_from(&self, position: Position) -> Position {
        if position < self.since {
            return position;
        }
        let index = self.waiters.0.lock();
        position.max(self.signal.woken_after.get().copied().unwrap_or(index.dispatched))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut index = self.waiters.0.lock();
        index.all.remove(&self.id);
        for prefix in self.scope.prefixes() {
            let Some(signals) = index.by_prefix.get_mut(prefix) else { continue };
            signals.remove(&self.id);
            if signals.is_empty() {
                index.by_prefix.remove(prefix);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::Revision;
    use domain::event::Kind;
    use futures_util::FutureExt as _;
    use state::rows::{Event, EventOrigin};

    use super::*;
    use crate::sites::scope::tests::{event, scope};

    fn at(revision: u64) -> Position {
        Position { revision: Revision(revision), number: 1 }
    }

    fn push(revision: u64, repository: &str) -> Notice {
        Event { position: at(revision), origin: EventOrigin::default(), data: event(Kind::TagMoved, repository) }.into()
    }

    fn is_woken(watch: &Watch) -> bool {
        watch.woken().now_or_never().is_some()
    }

    #[test]
    fn poll_skips_only_the_events_before_its_first() {
        let waiters = Arc::new(Waiters::new(at(1)));
        let team = waiters.watch(&scope(&["team"]));
        let other = waiters.watch(&scope(&["other"]));
        waiters.dispatch(&[push(2, "hidden"), push(3, "team/app"), push(4, "team/app"), push(5, "hidden")]);
        assert_eq!((is_woken(&team), team.skip_from(at(1))), (true, at(2)));
        assert_eq!((is_woken(&other), other.skip_from(at(1))), (false, at(5)));
    }

    #[test]
    fn events_from_before_the_watch_are_not_skipped() {
        let waiters = Arc::new(Waiters::new(at(5)));
        let watch = waiters.watch(&scope(&["team"]));
        waiters.dispatch(&[push(6, "hidden")]);
        assert_eq!(watch.skip_from(at(4)), at(4));
    }

    #[test]
    fn gap_wakes_every_poll() {
        let waiters = Arc::new(Waiters::new(at(1)));
        let watch = waiters.watch(&scope(&[]));
        waiters.dispatch(&[Notice::Gap { after: at(1), through: at(9), incarnation: 1 }]);
        assert_eq!((is_woken(&watch), watch.skip_from(at(1))), (true, at(1)));
    }

    #[test]
    fn events_are_read_only_while_a_poll_waits() {
        let waiters = Arc::new(Waiters::new(at(1)));
        let watch = waiters.watch(&scope(&["a", "b"]));
        assert_eq!(waiters.0.lock().unread_after(at(2)), Some(at(1)));
        drop(watch);
        assert_eq!(waiters.0.lock().unread_after(at(2)), None);
        assert!(waiters.0.lock().by_prefix.is_empty());
    }
}

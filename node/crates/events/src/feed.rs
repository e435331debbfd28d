//! Events in pages, from this region's own state. Every region has the same ones in the same order.

use std::sync::Arc;

use consensus::{Demand, ReadError, Watched};
use domain::event::Position;
use domain::{ClusterId, Revision};
use state::view::{self, Freshness};
use tokio::sync::Semaphore;

use crate::notice::{self, Notice};
use crate::rows;

/// Events in a page.
const PAGE: usize = 500;

/// Where a reader begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the oldest event that is kept.
    Oldest,
    /// With the next one that happens.
    Now,
    /// With those of this revision.
    From(Revision),
    /// After the one with this id, or where a page ended.
    After(String),
}

/// Some events.
#[derive(Clone, Debug)]
pub struct Page {
    /// Oldest first.
    pub notices: Vec<Notice>,
    /// The id after which the next page begins.
    pub next: String,
    /// There is more already.
    pub more: bool,
    /// The state that it was read from.
    pub revision: Revision,
    /// How sure that is of being the newest.
    pub freshness: Freshness,
    end: Position,
}

/// Why there is no page. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    /// Asking again does not help.
    #[error("`{0:.100}` is not the id of an event of this cluster")]
    Id(String),
    /// Asking again, or elsewhere, may help.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Reads events. Cheap to clone.
#[derive(Clone)]
pub struct Feed {
    metadata: consensus::Handle,
    /// However many read through all events, they take one thread from pulls and pushes.
    turn: Arc<Semaphore>,
}

/// Incarnation and position in an id of this cluster.
fn parse(cluster: ClusterId, id: &str) -> Option<(u32, Position)> {
    let (incarnation, _) = id.trim_start_matches("gap-").strip_prefix(&format!("{cluster}-"))?.split_once('/')?;
    Some((incarnation.parse().ok()?, id.parse().ok()?))
}

/// Where a reader of some incarnation goes on. A recovery may have lost what it read last, and uses those revisions again.
fn resume(incarnation: u32, position: Position, recoveries: &[(u32, Revision)]) -> Position {
    let next = recoveries.iter().find(|(later, _)| *later > incarnation);
    next.map_or(position, |(_, began)| position.min(Position::before(*began)))
}

impl Feed {
    /// The feed of a node.
    pub fn new(metadata: consensus::Handle) -> Feed {
        Feed { metadata, turn: Arc::new(Semaphore::new(1)) }
    }

    /// The cluster that ids name.
    pub fn cluster(&self) -> ClusterId {
        self.metadata.identity().cluster
    }

    /// The next page, which may be empty.
    pub async fn page(&self, start: &Start, demand: Demand) -> Result<Page, FeedError> {
        let (view, cluster) = (self.metadata.view(demand, None).await?, self.cluster());
        let log = view.event_log().map_err(ReadError::from)?;
        let mut incarnation = view.meta().map_err(ReadError::from)?.map_or(0, |meta| meta.incarnation);
        let after = match start {
            Start::Oldest => log.dropped,
            Start::Now => log.newest,
            Start::From(revision) => Position::before(*revision),
            Start::After(id) => {
                let (known, position) = parse(cluster, id).ok_or_else(|| FeedError::Id(id.clone()))?;
                incarnation = incarnation.max(known);
                resume(known, position, &log.recoveries)
            }
        };
        let (revision, freshness) = (view.revision(), view.freshness());
        let _turn = self.turn.acquire().await;
        let notices = rows::read(view, move |view| Notice::after(view, after, PAGE)).await.map_err(ReadError::from)?;
        let end = notices.last().map_or(after, Notice::position);
        let next = notice::id(cluster, incarnation, end);
        Ok(Page { notices, next, more: end < log.newest, revision, freshness, end })
    }

    /// Waits until there are events after a page, or the state cannot say. Give it a deadline; it may be dropped.
    pub async fn news(&self, page: &Page) {
        let mut applied = self.metadata.watch(Watched::Applied);
        let newest = || Ok::<_, view::Error>(self.metadata.local()?.event_log()?.newest);
        while newest().is_ok_and(|newest| newest <= page.end) && applied.changed().await.is_ok() {
            // Many readers must not each look at every entry.
            tokio::time::sleep(rows::PACE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_from_before_a_recovery_misses_nothing_that_came_after_it() {
        let (cluster, at) = (ClusterId([7; 16]), |revision| Position { revision: Revision(revision), number: 2 });
        let id = notice::id(cluster, 1, at(90));
        assert_eq!(parse(cluster, &id), Some((1, at(90))));
        assert_eq!(parse(cluster, &format!("gap-{id}")), Some((1, at(90))));
        assert_eq!(parse(ClusterId([8; 16]), &id), None);
        let recoveries = [(2, Revision(80)), (3, Revision(200))];
        assert_eq!(resume(1, at(90), &recoveries), Position::before(Revision(80)));
        assert_eq!(resume(1, at(70), &recoveries), at(70));
        assert_eq!(resume(2, at(90), &recoveries), at(90));
        assert_eq!(resume(3, at(300), &recoveries), at(300));
    }
}

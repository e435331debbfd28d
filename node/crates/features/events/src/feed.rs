//! The paginated event feed, served from local state. Every region has the same events in the same order.

use std::sync::Arc;

use boxed::boxed;
use consensus::{ReadConsistency, ReadError, WatchTopic};
use domain::event::{Position, Watermark};
use domain::{ClusterId, Revision};
use state::view::{self, Freshness};
use tokio::sync::Semaphore;

use crate::notice::{self, Notice};
use crate::rows;

pub(crate) const EVENTS_PER_PAGE: usize = 500;

/// The point in the feed at which a client starts reading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedStart {
    /// At the oldest retained event.
    Oldest,
    /// At the next event to occur.
    Now,
    /// At the first event of this revision.
    From(Revision),
    /// After this event id or page cursor.
    After(String),
}

/// One page of the feed.
#[derive(Clone, Debug)]
pub struct Page {
    /// Oldest first.
    pub notices: Vec<Notice>,
    /// The cursor for the next page.
    pub next: String,
    /// More events are already available.
    pub has_more: bool,
    /// The revision at which the page was read.
    pub revision: Revision,
    /// Whether the page may be stale.
    pub freshness: Freshness,
    pub(crate) end: Position,
    incarnation: u32,
}

/// A failed feed read. It has no side effects.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    /// Not retryable.
    #[error("`{0:.100}` is not a valid event id for this cluster")]
    InvalidId(String),
    /// Retryable, on this node or another.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Reads events. Cheap to clone.
#[derive(Clone)]
pub struct Feed {
    reads: consensus::Reads,
    /// Limits all feed readers together to one blocking thread, so that they cannot starve pulls and pushes.
    read_permits: Arc<Semaphore>,
}

/// Extracts the incarnation and position from an event id. Returns `None` for a malformed id or one from another
/// cluster.
pub(crate) fn parse_event_id(cluster: ClusterId, id: &str) -> Option<(u32, Position)> {
    let (incarnation, _) = id.trim_start_matches("gap-").strip_prefix(&format!("{cluster}-"))?.split_once('/')?;
    Some((incarnation.parse().ok()?, id.parse().ok()?))
}

/// Rewinds a cursor to the first disaster recovery after its incarnation, if it points past that. A recovery may lose
/// the latest events and reuse their revisions.
pub(crate) fn resume_position(incarnation: u32, position: Position, recoveries: &[(u32, Revision)]) -> Position {
    let next = recoveries.iter().find(|(later, _)| *later > incarnation);
    next.map_or(position, |(_, recovered_at)| position.min(Position::before(*recovered_at)))
}

/// `None` if the log has no event at `position`.
fn event_time_ms(view: &state::View, position: Position) -> Result<Option<u64>, view::Error> {
    let event = view.events(position.previous(), 1)?.pop();
    Ok(event.filter(|event| event.position == position).map(|event| event.origin.at_ms))
}

impl Feed {
    pub fn new(reads: consensus::Reads) -> Feed {
        Feed { reads, read_permits: Arc::new(Semaphore::new(1)) }
    }

    /// The cluster id that prefixes every event id.
    pub fn cluster(&self) -> ClusterId {
        self.reads.identity().cluster
    }

    /// Reads one page, which may be empty.
    #[boxed]
    pub async fn page(&self, start: &FeedStart, consistency: ReadConsistency) -> Result<Page, FeedError> {
        let (view, cluster) = (self.reads.view(consistency, None).await?, self.cluster());
        let log = view.event_log().map_err(ReadError::from)?;
        let mut incarnation = view.meta().map_err(ReadError::from)?.map_or(0, |meta| meta.incarnation);
        let after = match start {
            FeedStart::Oldest => log.dropped,
            FeedStart::Now => log.newest,
            FeedStart::From(revision) => Position::before(*revision),
            FeedStart::After(id) => {
                let (cursor_incarnation, position) =
                    parse_event_id(cluster, id).ok_or_else(|| FeedError::InvalidId(id.clone()))?;
                incarnation = incarnation.max(cursor_incarnation);
                resume_position(cursor_incarnation, position, &log.recoveries)
            }
        };
        let (revision, freshness) = (view.revision(), view.freshness());
        let notices = if after < log.newest {
            let _permit = self.read_permits.acquire().await;
            let notices = rows::read(view, move |view| Notice::read_after(view, after, EVENTS_PER_PAGE)).await;
            notices.map_err(ReadError::from)?
        } else {
            Vec::new()
        };
        let end = notices.last().map_or(after, Notice::position);
        let next = notice::id(cluster, incarnation, end);
        Ok(Page { notices, next, has_more: end < log.newest, revision, freshness, end, incarnation })
    }

    /// The newest event in the local state.
    pub fn watermark(&self) -> Result<Watermark, view::Error> {
        let view = self.reads.local_view()?;
        let position = view.event_log()?.newest;
        Ok(Watermark { position, at_ms: event_time_ms(&view, position)? })
    }

    /// True if the local state lacks an event that a reader has seen, although it has not expired.
    pub fn has_lost(&self, seen: Watermark) -> Result<bool, view::Error> {
        let view = self.reads.local_view()?;
        // A cursor with the number 0 is between two events.
        if seen.position.number == 0 || seen.position <= view.event_log()?.dropped {
            return Ok(false);
        }
        let at_ms = event_time_ms(&view, seen.position)?;
        Ok(at_ms.is_none() || (seen.at_ms.is_some() && seen.at_ms != at_ms))
    }

    /// Continues after `page`, and skips the events up to `position`.
    pub(crate) fn skip(&self, page: &Page, position: Position) -> FeedStart {
        FeedStart::After(notice::id(self.cluster(), page.incarnation, page.end.max(position)))
    }

    /// Waits until there are events after `page`, or the state is unreadable. Cancel-safe. The caller must apply a
    /// timeout.
    #[boxed]
    pub async fn wait_for_events(&self, page: &Page) {
        let mut applied = self.reads.watch(WatchTopic::Applied);
        let newest = || Ok::<_, view::Error>(self.reads.local_view()?.event_log()?.newest);
        while newest().is_ok_and(|newest| newest <= page.end) && applied.changed().await.is_ok() {
            // Throttle, so that waiting readers do not all wake up for every log entry.
            tokio::time::sleep(rows::POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_from_before_recovery_misses_no_later_events() {
        let (cluster, at) = (ClusterId([7; 16]), |revision| Position { revision: Revision(revision), number: 2 });
        let id = notice::id(cluster, 1, at(90));
        assert_eq!(parse_event_id(cluster, &id), Some((1, at(90))));
        assert_eq!(parse_event_id(cluster, &format!("gap-{id}")), Some((1, at(90))));
        assert_eq!(parse_event_id(ClusterId([8; 16]), &id), None);
        let recoveries = [(2, Revision(80)), (3, Revision(200))];
        assert_eq!(resume_position(1, at(90), &recoveries), Position::before(Revision(80)));
        assert_eq!(resume_position(1, at(70), &recoveries), at(70));
        assert_eq!(resume_position(2, at(90), &recoveries), at(90));
        assert_eq!(resume_position(3, at(300), &recoveries), at(300));
    }
}

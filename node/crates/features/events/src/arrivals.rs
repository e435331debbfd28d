//! Reports images that are fully replicated to this member. The first report from a region produces its `region-ready`
//! event. The pending-tag rows are the only work queue, so a member also reports what a sibling has already announced.

use std::time::Duration;

use consensus::{Origin, WatchTopic};
use domain::limits::ARRIVALS_MAX;
use domain::{MemberId, RepositoryName, Tag};
use runtime::clock;
use state::command::{Arrival, Command, EventsChange};
use state::rows::MemberState;
use state::view::{self, ImagePresence, View};

use crate::rows;

/// Arrivals within this window share one Raft log entry.
const BATCH_WINDOW: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The task sleeps this many times as long as it spent checking incomplete images. This bounds its CPU use for any
/// backlog size.
const SLEEP_FACTOR: u32 = 10;

/// Reports arrivals until the future is dropped.
pub(crate) async fn run(metadata: consensus::Handle) {
    // Until the store is registered, the rows may still describe a wiped store.
    metadata.writes.wait_for_claim().await;
    let mut applied = metadata.reads.watch(WatchTopic::Applied);
    loop {
        applied.mark_unchanged();
        let delay = match report_arrivals(&metadata).await {
            Ok(wasted) if applied.changed().await.is_ok() => BATCH_WINDOW.max(wasted * SLEEP_FACTOR),
            Ok(_) => return,
            Err(error) => {
                tracing::debug!(%error, "failed to report replicated images; will retry");
                RETRY_DELAY
            }
        };
        tokio::time::sleep(delay).await;
    }
}

/// Checks every pending tag once. Returns the time spent on images that are still incomplete.
async fn report_arrivals(metadata: &consensus::Handle) -> Result<Duration, Box<dyn std::error::Error + Send + Sync>> {
    let (node, member) = (metadata.reads.identity().node, metadata.reads.identity().member);
    let propose = |change| metadata.writes.propose(Origin::system(), Command::Events(change));
    let (mut cursor, mut wasted) = (None, Duration::ZERO);
    loop {
        let (arrivals, next, spent) =
            rows::read(metadata.reads.local_view()?, move |view| scan_page(view, member, cursor)).await?;
        if !arrivals.is_empty() {
            propose(EventsChange::ReportArrivals(node, arrivals)).await?;
        }
        wasted += spent;
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    let should_advance_scan = move |view: &View| {
        let is_ready = view.member(member)?.is_some_and(|row| row.state == MemberState::Ready);
        Ok(is_ready && view.has_tag_scan(member)?)
    };
    if rows::read(metadata.reads.local_view()?, should_advance_scan).await? {
        propose(EventsChange::AdvanceTagScan(member)).await?;
    }
    Ok(wasted)
}

type Cursor = Option<(RepositoryName, Tag)>;

/// Checks one page of pending tags. Returns the arrivals, the cursor of the next page, and the time spent on incomplete
/// images.
fn scan_page(view: &View, member: MemberId, cursor: Cursor) -> Result<(Vec<Arrival>, Cursor, Duration), view::Error> {
    let pending = view.pending_tags(member, cursor.as_ref(), ARRIVALS_MAX)?;
    let next = pending.get(ARRIVALS_MAX - 1).map(|(repository, tag, _)| (repository.clone(), tag.clone()));
    let (mut arrivals, mut wasted) = (Vec::new(), Duration::ZERO);
    for (repository, tag, since) in pending {
        let started = clock::now();
        let presence = view.presence(member, &repository, &tag, 1)?;
        if let ImagePresence::Missing(_) = presence {
            wasted += started.elapsed();
        } else {
            arrivals.push(Arrival { repository, tag, since, is_complete: presence == ImagePresence::Complete });
        }
    }
    arrivals.sort_by_key(|arrival| arrival.since);
    Ok((arrivals, next, wasted))
}

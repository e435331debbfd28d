//! Drives this member's backfill. It advances the cursor to create wanted rows, and marks the member ready once every
//! blob that was wanted when the cursor finished has arrived.

use std::sync::Arc;
use std::time::Duration;

use consensus::{Origin, ReadConsistency, WatchTopic};
use domain::Digest;
use runtime::Tasks;
use state::rows::{Member, MemberState};
use state::{Command, view};
use tracing::{debug, info, warn};

use crate::backlog_stats::BacklogStats;
use crate::context::cluster::blocking;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// The cursor advances when fewer wanted rows than this remain. Lost blobs are not counted, because they may never
/// arrive and would block the rest.
const PENDING_ROWS_MIN: u64 = 5_000;
const POLL_INTERVAL_MS: u64 = 1_000;
const PAGE_SIZE: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// The member is not backfilling.
    Idle,
    /// Enough wanted rows are pending.
    Wait,
    /// Create more wanted rows, starting at this cursor.
    Advance(Option<Digest>),
    /// The cursor has finished. The member becomes ready once the remaining blobs have arrived.
    Finish,
}

fn next_step(member: &Member, lost_blobs: u64) -> Step {
    if member.state != MemberState::Backfilling {
        Step::Idle
    } else if member.backfill_blobs == 0 {
        Step::Finish
    } else if member.wanted_blobs.saturating_sub(lost_blobs) < PENDING_ROWS_MIN {
        Step::Advance(member.backfill_cursor)
    } else {
        Step::Wait
    }
}

/// Runs until shutdown.
pub(crate) async fn run(metadata: Metadata, backlog_stats: Arc<BacklogStats>, tasks: Tasks) {
    let mut cluster = metadata.reads.watch(WatchTopic::Cluster);
    let mut wanted = metadata.reads.watch(WatchTopic::Wanted);
    // The cluster time at which the cursor was first seen finished.
    let mut ended_ms = None;
    // Catch up first: a replacement node replays old entries, which include the member's previous backfill.
    let caught_up = async {
        while let Err(error) = metadata.reads.view(ReadConsistency::Linearizable, None).await {
            debug!(%error, "backfill is waiting for a linearizable read");
            tokio::time::sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
        }
    };
    tokio::select! {
        () = tasks.cancelled() => return,
        () = caught_up => {}
    }
    loop {
        let busy = match run_step(&metadata, &backlog_stats, &mut ended_ms).await {
            Ok(busy) => busy,
            Err(error) => {
                debug!(%error, "backfill step failed; will retry");
                false
            }
        };
        let pause = Duration::from_millis(if busy { 10 } else { POLL_INTERVAL_MS });
        tokio::select! {
            () = tasks.cancelled() => return,
            _ = cluster.changed(), if !busy => {}
            _ = wanted.changed(), if !busy => tokio::time::sleep(Duration::from_millis(50)).await,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Makes at most one proposal. Returns `true` if more work may be ready immediately.
async fn run_step(metadata: &Metadata, stats: &BacklogStats, ended_ms: &mut Option<u64>) -> Result<bool, BoxError> {
    let id = metadata.reads.identity().member;
    let Some((member, now_ms)) = read_member(metadata)? else { return Ok(false) };
    let lost_blobs = stats.lock().get(&id).map_or(0, |backlog| backlog.lost_blobs);
    let command = match next_step(&member, lost_blobs) {
        Step::Idle | Step::Wait => {
            *ended_ms = None;
            return Ok(false);
        }
        Step::Advance(from) => Command::AdvanceBackfill { member: id, from },
        Step::Finish => {
            let ended = *ended_ms.get_or_insert(now_ms);
            let handle = metadata.clone();
            if blocking(move || has_pending_blobs(&handle, ended)).await? {
                return Ok(false);
            }
            Command::SetMemberState { member: id, state: MemberState::Ready }
        }
    };
    let finishes = matches!(command, Command::SetMemberState { .. });
    let region = &member.region_name;
    let blobs = member.backfill_blobs_total;
    match metadata.writes.propose(Origin::system(), command).await {
        Ok(_) if finishes && metadata.reads.own_member().is_plain => {
            info!(%region, member = %member.name, blobs, "region is ready");
        }
        Ok(_) if finishes => info!(%region, member = %member.name, blobs, "member is ready"),
        Ok(_) => {}
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(error) => {
            warn!(code = "backfill_step_refused", %region, member = %member.name, %error, "backfill step refused")
        }
    }
    Ok(!finishes)
}

/// The member's row and cluster time.
fn read_member(metadata: &Metadata) -> Result<Option<(Member, u64)>, view::Error> {
    let view = metadata.reads.local_view()?;
    let now_ms = view.cluster_time_ms()?;
    Ok(view.member(metadata.reads.identity().member)?.map(|member| (member, now_ms)))
}

/// True if the backfill still has blobs to fetch. Ignores later pushes, and lost blobs, which cannot be fetched.
fn has_pending_blobs(metadata: &Metadata, ended_ms: u64) -> Result<bool, view::Error> {
    let member = metadata.reads.identity().member;
    let mut last = None;
    loop {
        // Use a new view per page, because a long read would pin pages of the state file.
        let view = metadata.reads.local_view()?;
        let page = view.wanted(member, last.as_ref(), PAGE_SIZE)?;
        for row in page.iter().filter(|row| row.since_ms <= ended_ms) {
            if !view.holders(&row.digest)?.is_empty() {
                return Ok(true);
            }
        }
        match page.last() {
            Some(row) if page.len() == PAGE_SIZE => last = Some(row.digest),
            _ => return Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backlog_stats::tests::member;

    #[test]
    fn cursor_advances_when_few_rows_are_pending() {
        let advance = Step::Advance(Some(Digest::Sha256([7; 32])));
        assert_eq!(next_step(&member(MemberState::Joining, 10, 0), 0), Step::Idle);
        assert_eq!(next_step(&member(MemberState::Ready, 0, 0), 0), Step::Idle);
        assert_eq!(next_step(&member(MemberState::Backfilling, 10, 4_999), 0), advance);
        assert_eq!(next_step(&member(MemberState::Backfilling, 10, 5_000), 0), Step::Wait);
        assert_eq!(next_step(&member(MemberState::Backfilling, 0, 4_000), 0), Step::Finish);
    }

    #[test]
    fn lost_blobs_do_not_block_cursor() {
        let advance = Step::Advance(Some(Digest::Sha256([7; 32])));
        assert_eq!(next_step(&member(MemberState::Backfilling, 10, 1_000_000), 995_001), advance);
        assert_eq!(next_step(&member(MemberState::Backfilling, 10, 1_000_000), 995_000), Step::Wait);
    }
}

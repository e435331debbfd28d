//! Paces a burst of uploads to a bucket, so that they finish one after another.
//!
//! With equal shares of a saturated node, all bodies would end together. The last would then wait for the bucket to
//! store all the others, and a client such as containerd waits only 30 s for its response. So on an overloaded node, a
//! few uploads continue at full speed, and the others send one block at a time until it is their turn.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::uploads::JobLimits;
use crate::buffers::BLOCK_BYTES;
use crate::model::TenantId;

/// A longer wait for a block shows that the node limits the upload, and not its link.
const SLOW_TURN: Duration = Duration::from_millis(50);
/// No further upload of a tenant gets full speed while this many of its commits wait.
const COMMIT_BACKLOG_MAX: usize = 64;
/// Well below the time after which clients and proxies drop a stalled transfer.
const PAUSE_MAX: Duration = Duration::from_secs(6);
/// The end of a body is not slowed, because the client has probably sent it and is waiting for the response.
const TAIL_BYTES: u64 = 768 * 1024;
const BACKLOG_POLL: Duration = Duration::from_millis(100);

/// The pacing state of one request body.
pub(super) struct Pacer {
    /// Unread bytes, if the client declared a length.
    remaining: Option<u64>,
    full_speed: Option<OwnedSemaphorePermit>,
    /// The bytes that were read, and the time spent waiting for blocks, since the last decision.
    bytes: usize,
    turn_wait: Duration,
}

impl Pacer {
    pub(super) fn new(length: Option<u64>) -> Self {
        Pacer { remaining: length, full_speed: None, bytes: 0, turn_wait: Duration::ZERO }
    }

    pub(super) fn record_read(&mut self, bytes: usize) {
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(bytes as u64));
        self.bytes += bytes;
    }

    pub(super) fn record_turn(&mut self, wait: Duration) {
        self.turn_wait += wait;
    }

    /// Decides once for each block's worth of data.
    pub(super) fn should_pause(&mut self, jobs: &JobLimits, tenant: TenantId) -> bool {
        let is_tail = self.remaining.is_some_and(|remaining| remaining <= TAIL_BYTES);
        if is_tail || self.full_speed.is_some() || self.bytes < BLOCK_BYTES {
            return false;
        }
        self.bytes = 0;
        std::mem::take(&mut self.turn_wait) >= SLOW_TURN || has_backlog(jobs, tenant)
    }

    /// Waits until the upload may continue at full speed, or may send one more block.
    pub(super) async fn pause(&mut self, jobs: &JobLimits, tenant: TenantId) {
        let acquire = async {
            let permit = jobs.full_speed.acquire(tenant).await;
            while has_backlog(jobs, tenant) {
                tokio::time::sleep(BACKLOG_POLL).await;
            }
            permit
        };
        self.full_speed = tokio::time::timeout(PAUSE_MAX, acquire).await.ok().flatten();
    }
}

fn has_backlog(jobs: &JobLimits, tenant: TenantId) -> bool {
    jobs.commits.waiters(tenant) >= COMMIT_BACKLOG_MAX
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::fair_semaphore::FairSemaphore;

    fn after_one_block(turn_wait: Duration) -> Pacer {
        let mut pacer = Pacer::new(None);
        pacer.record_read(BLOCK_BYTES);
        pacer.record_turn(turn_wait);
        pacer
    }

    #[tokio::test(start_paused = true)]
    async fn overloaded_node_prefers_a_few_uploads_and_stalls_none() {
        let jobs = JobLimits { full_speed: FairSemaphore::new(1), ..JobLimits::default() };
        let tenant = TenantId::default();
        assert!(!after_one_block(Duration::ZERO).should_pause(&jobs, tenant));
        let mut first = after_one_block(SLOW_TURN);
        let mut second = after_one_block(SLOW_TURN);
        assert!(first.should_pause(&jobs, tenant));
        assert!(second.should_pause(&jobs, tenant));
        assert!(first.pause(&jobs, tenant).now_or_never().is_some());
        let started = runtime::clock::now();
        second.pause(&jobs, tenant).await;
        assert_eq!(started.elapsed(), PAUSE_MAX);
        first.record_turn(SLOW_TURN);
        second.record_turn(SLOW_TURN);
        assert!(!second.should_pause(&jobs, tenant), "it sends a block first");
        first.record_read(BLOCK_BYTES);
        second.record_read(BLOCK_BYTES);
        assert!(!first.should_pause(&jobs, tenant));
        assert!(second.should_pause(&jobs, tenant));
    }

    #[test]
    fn end_of_a_body_is_not_slowed() {
        let mut pacer = Pacer::new(Some(TAIL_BYTES + 2 * BLOCK_BYTES as u64));
        for should_pause in [true, false] {
            pacer.record_read(BLOCK_BYTES);
            pacer.record_turn(SLOW_TURN);
            assert_eq!(pacer.should_pause(&JobLimits::default(), TenantId::default()), should_pause);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_commits_slow_only_their_own_tenant() {
        let jobs = JobLimits { commits: FairSemaphore::new(0), ..JobLimits::default() };
        let busy = TenantId::of("busy");
        let mut backlog: Vec<_> = (0..COMMIT_BACKLOG_MAX).map(|_| Box::pin(jobs.commits.acquire(busy))).collect();
        assert!(backlog.iter_mut().all(|commit| commit.as_mut().now_or_never().is_none()));
        let mut pacer = after_one_block(Duration::ZERO);
        assert!(!after_one_block(Duration::ZERO).should_pause(&jobs, TenantId::of("other")));
        assert!(pacer.should_pause(&jobs, busy));
        pacer.pause(&jobs, busy).await;
        assert!(pacer.full_speed.is_none());
        drop(backlog);
        pacer.pause(&jobs, busy).await;
        assert!(pacer.full_speed.is_some());
    }
}

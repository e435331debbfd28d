//! What the calls of one batch share. They take turns to plan, which needs the CPU, and then commit concurrently.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use consensus::Handle;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Error;
use crate::revocation::Recipients;
use crate::types::Unapplied;

/// Calls that plan at the same time. A plan can scan images, or log in to another registry.
const TURNS_MAX: usize = 8;
/// No call starts later than this after the first, so that the response arrives before the client's deadline.
const START_TIME_MAX: Duration = Duration::from_secs(4);

/// The right to plan, until it is dropped.
pub(crate) type Turn = OwnedSemaphorePermit;

pub(crate) struct Batch {
    turns: Arc<Semaphore>,
    first_turn: OnceLock<Instant>,
    /// The latest change that takes access away. Members apply changes in order, so it stands for the earlier ones.
    revocation: Mutex<Option<(u64, Recipients)>>,
}

impl Batch {
    pub(crate) fn start() -> Arc<Batch> {
        let turns = Arc::new(Semaphore::new(TURNS_MAX));
        Arc::new(Batch { turns, first_turn: OnceLock::new(), revocation: Mutex::default() })
    }

    /// Skips the calls that have not had their turn.
    pub(crate) fn stop(&self) {
        self.turns.close();
    }

    /// Waits briefly for the members to apply the changes that take access away, and describes those that have not.
    pub(crate) async fn confirm_revocations(&self, metadata: &Handle) -> Option<Unapplied> {
        let (revision, recipients) = self.revocation.lock().take()?;
        recipients.confirm(metadata, revision).await
    }
}

/// One call's place in its batch.
pub(crate) struct Ticket {
    batch: Arc<Batch>,
    has_started: AtomicBool,
    is_skipped: AtomicBool,
}

impl Ticket {
    pub(crate) fn new(batch: &Arc<Batch>) -> Arc<Ticket> {
        let batch = Arc::clone(batch);
        Arc::new(Ticket { batch, has_started: AtomicBool::new(false), is_skipped: AtomicBool::new(false) })
    }

    /// Fails if the call is skipped. A call that has started may have written, so it never waits or fails here again.
    pub(crate) async fn take_turn(&self) -> Result<Option<Turn>, Error> {
        if self.has_started.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let turn = Arc::clone(&self.batch.turns).acquire_owned().await.ok();
        let is_in_time = self.batch.first_turn.get_or_init(clock::now).elapsed() < START_TIME_MAX;
        let Some(turn) = turn.filter(|_| is_in_time) else {
            self.is_skipped.store(true, Ordering::Relaxed);
            return Err(Error::unavailable("the batch ended before this call started", "send the call again"));
        };
        self.has_started.store(true, Ordering::Relaxed);
        // All calls share one task, which would otherwise hold up the heartbeats on its thread.
        tokio::task::yield_now().await;
        Ok(Some(turn))
    }

    /// True if the call did not start, and so had no effect.
    pub(crate) fn is_skipped(&self) -> bool {
        self.is_skipped.load(Ordering::Relaxed)
    }

    /// Leaves the wait for the recipients to [`Batch::confirm_revocations`].
    pub(super) fn confirm_later(&self, recipients: Recipients, revision: u64) {
        let mut latest = self.batch.revocation.lock();
        if !recipients.is_empty() && latest.as_ref().is_none_or(|(earlier, _)| *earlier < revision) {
            *latest = Some((revision, recipients));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_plans_leave_the_later_calls_to_another_batch() {
        let batch = Batch::start();
        let tickets = Vec::from_iter((0..3 * TURNS_MAX).map(|_| Ticket::new(&batch)));
        let plans = tickets.iter().map(|ticket| async move {
            if let Ok(_turn) = ticket.take_turn().await {
                tokio::time::sleep(START_TIME_MAX * 2 / 3).await;
            }
        });
        runtime::pipeline::run_all(plans.collect()).await;
        assert_eq!(tickets.iter().filter(|ticket| ticket.is_skipped()).count(), TURNS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_batch_skips_only_the_calls_that_have_not_started() {
        let batch = Batch::start();
        let [started, waiting] = [Ticket::new(&batch), Ticket::new(&batch)];
        assert!(started.take_turn().await.is_ok());
        batch.stop();
        assert!(started.take_turn().await.is_ok() && !started.is_skipped());
        assert!(waiting.take_turn().await.is_err() && waiting.is_skipped());
    }
}

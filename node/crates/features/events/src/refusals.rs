//! Collects the pushes and pulls that this node refuses, and reports them in batches. However many there are, a node
//! adds at most one entry per [`BATCH_INTERVAL`] to the Raft log, and no request waits for it.

use std::sync::Arc;
use std::time::Duration;

use consensus::{Origin, ProposeError};
use parking_lot::Mutex;
use state::command::{Command, TeamChange};
use state::rows::RefusedPush;
use tokio::sync::Notify;

const BATCH_INTERVAL: Duration = Duration::from_secs(1);
const QUEUED_MAX: usize = 1_000;
/// Keeps one account from filling the queue or a batch.
const QUEUED_PER_ACCOUNT_MAX: usize = 10;

/// The refusals that have not been reported yet, oldest first.
#[derive(Default)]
struct Queue(Vec<RefusedPush>);

impl Queue {
    /// Counts a repeat, and drops a new refusal for which there is no space.
    fn add(&mut self, push: RefusedPush) {
        if let Some(queued) = self.0.iter_mut().find(|queued| push.is_repeat_of(queued)) {
            let count = queued.count.saturating_add(push.count);
            if push.at_ms >= queued.at_ms {
                *queued = push;
            }
            queued.count = count;
            return;
        }
        let of_account = self.0.iter().filter(|queued| queued.account == push.account).count();
        // Security control: refusal-queue-per-account
        if of_account < QUEUED_PER_ACCOUNT_MAX && self.0.len() < QUEUED_MAX {
            self.0.push(push);
        }
    }

    fn take_batch(&mut self) -> Vec<RefusedPush> {
        let length = self.0.len().min(RefusedPush::BATCH_MAX);
        self.0.drain(..length).collect()
    }
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Refusals {
    queue: Arc<Mutex<Queue>>,
    has_news: Arc<Notify>,
}

impl Refusals {
    pub fn record(&self, mut push: RefusedPush) {
        push.reason.truncate(push.reason.floor_char_boundary(RefusedPush::REASON_BYTES_MAX));
        self.queue.lock().add(push);
        self.has_news.notify_one();
    }

    /// Reports until the future is dropped.
    pub(crate) async fn run(&self, metadata: &consensus::Handle) {
        loop {
            let batch = self.queue.lock().take_batch();
            if batch.is_empty() {
                self.has_news.notified().await;
            } else {
                self.report(metadata, batch).await;
                tokio::time::sleep(BATCH_INTERVAL).await;
            }
        }
    }

    async fn report(&self, metadata: &consensus::Handle, mut batch: Vec<RefusedPush>) {
        // A node of an earlier level would store a pull as a push.
        let meta = metadata.reads.local_view().and_then(|view| view.meta()).ok().flatten();
        if meta.is_none_or(|meta| meta.format_level < state::SAFE_DEFAULTS_LEVEL) {
            batch.retain(|refusal| !refusal.is_pull());
        }
        if batch.is_empty() {
            return;
        }
        let command = Command::Team(TeamChange::RecordRefusals(batch.clone()));
        let Err(error) = metadata.writes.propose(Origin::system(), command).await else { return };
        tracing::debug!(%error, "could not report refused pushes");
        // After an unknown outcome, a second report could count them twice.
        if matches!(error, ProposeError::Busy | ProposeError::Unavailable { .. }) {
            batch.into_iter().for_each(|push| self.record(push));
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::RepositoryName;

    use super::*;

    fn refusal(account: &str, tag: &str, reason: &str) -> RefusedPush {
        RefusedPush {
            repository: RepositoryName::parse("payments/api").expect("a valid name"),
            reference: tag.to_owned(),
            account: account.to_owned(),
            cause_name: String::new(),
            region: "paris".to_owned(),
            status: 429,
            code: "TOOMANYREQUESTS".to_owned(),
            reason: reason.to_owned(),
            at_ms: 1,
            count: 1,
        }
    }

    #[test]
    fn repeats_are_counted_with_the_latest_reason() {
        let mut queue = Queue::default();
        for reason in ["retry in 12 s", "retry in 9 s", "the tag is immutable"] {
            queue.add(refusal("ci", "v1", reason));
        }
        let batch = Vec::from_iter(queue.take_batch().into_iter().map(|push| (push.reason, push.count)));
        assert_eq!(batch, [("retry in 9 s".to_owned(), 2), ("the tag is immutable".to_owned(), 1)]);
    }

    #[test]
    fn flooding_account_leaves_space_in_the_batch_for_others() {
        let mut queue = Queue::default();
        for number in 0..QUEUED_MAX {
            queue.add(refusal("eve", &format!("v{number}"), "denied"));
        }
        queue.add(refusal("ada", "v1", "denied"));
        let batch = queue.take_batch();
        assert_eq!(batch.len(), QUEUED_PER_ACCOUNT_MAX + 1);
        assert_eq!(batch.last().unwrap().account, "ada");
    }

    #[test]
    fn queue_and_batches_are_bounded() {
        let mut queue = Queue::default();
        for number in 0..QUEUED_MAX + 1 {
            queue.add(refusal(&format!("ci-{number}"), "v1", "denied"));
        }
        assert_eq!(queue.take_batch().len(), RefusedPush::BATCH_MAX);
        assert_eq!(queue.0.len(), QUEUED_MAX - RefusedPush::BATCH_MAX);
    }
}

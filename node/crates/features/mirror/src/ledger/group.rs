//! Collects the records that concurrent items write, so that they share a log entry.

use std::sync::{Arc, Weak};
use std::time::Duration;

use consensus::ProposeError;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// How long the first record of a group waits for others.
const GATHER_TIME: Duration = Duration::from_millis(25);

struct Group<R> {
    records: Mutex<Vec<R>>,
    outcome: OnceCell<Result<(), ProposeError>>,
}

/// The group that still takes records. It ends with its last waiter.
pub(crate) struct GroupCommit<R>(Mutex<Weak<Group<R>>>);

impl<R> Default for GroupCommit<R> {
    fn default() -> Self {
        GroupCommit(Mutex::new(Weak::new()))
    }
}

impl<R: Clone> GroupCommit<R> {
    /// Returns the outcome of the records' group. One caller of each group runs its `write`. If that caller is
    /// cancelled, another writes the group again.
    pub(super) async fn commit<F: Future<Output = Result<(), ProposeError>>>(
        &self,
        records: Vec<R>,
        write: impl FnOnce(Vec<R>) -> F,
    ) -> Result<(), ProposeError> {
        let group = self.join(records);
        let writing = async {
            tokio::time::sleep(GATHER_TIME).await;
            write(self.close(&group)).await
        };
        group.outcome.get_or_init(|| writing).await.clone()
    }

    fn join(&self, records: Vec<R>) -> Arc<Group<R>> {
        let mut open = self.0.lock();
        let group =
            open.upgrade().unwrap_or_else(|| Arc::new(Group { records: Mutex::default(), outcome: OnceCell::new() }));
        group.records.lock().extend(records);
        *open = Arc::downgrade(&group);
        group
    }

    fn close(&self, group: &Arc<Group<R>>) -> Vec<R> {
        let mut open = self.0.lock();
        if open.ptr_eq(&Arc::downgrade(group)) {
            *open = Weak::new();
        }
        group.records.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::{join, join_all};
    use tokio::time::{sleep, timeout};

    use super::*;

    #[derive(Default)]
    struct Log {
        groups: GroupCommit<u32>,
        entries: Mutex<Vec<Vec<u32>>>,
    }

    impl Log {
        /// Refuses an entry that has the record 0.
        async fn commit(&self, record: u32) -> Result<(), ProposeError> {
            let write = |records: Vec<u32>| async move {
                let is_refused = records.contains(&0);
                self.entries.lock().push(records);
                sleep(GATHER_TIME * 4).await;
                if is_refused { Err(ProposeError::Busy) } else { Ok(()) }
            };
            self.groups.commit(vec![record], write).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_records_share_an_entry_and_its_outcome() {
        let log = Log::default();
        assert!(join_all((0..100).map(|record| log.commit(record))).await.iter().all(Result::is_err));
        assert_eq!(log.entries.into_inner(), [Vec::from_iter(0..100)]);
    }

    #[tokio::test(start_paused = true)]
    async fn record_does_not_join_an_entry_that_is_being_written() {
        let log = Log::default();
        let late = async {
            sleep(GATHER_TIME * 2).await;
            log.commit(2).await
        };
        assert!(matches!(tokio::join!(log.commit(1), late), (Ok(()), Ok(()))));
        assert_eq!(log.entries.into_inner(), [[1], [2]]);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_writer_does_not_strand_its_group() {
        let log = Log::default();
        let cancelled = async { timeout(GATHER_TIME / 2, log.commit(1)).await };
        let (cancelled, other) = join(cancelled, log.commit(2)).await;
        assert!(cancelled.is_err() && other.is_ok());
        assert_eq!(log.entries.into_inner(), [[1, 2]]);
    }
}

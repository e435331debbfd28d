//! Syncs a large file in the background while it is written. The final sync is then short, and syncs of other files
//! wait for at most one step.

use std::io;
use std::sync::Arc;

use runtime::ThreadPool;
use runtime::threads::JobHandle;
use tokio::sync::OwnedSemaphorePermit;

use crate::disk::{OpenFile, sync_written};
use crate::fair_semaphore::FairSemaphore;
use crate::model::TenantId;

/// Unsynced bytes at which an idle disk starts a sync. The client waits for whatever is left at the end, so the disk
/// must work while the body arrives. A slow disk gets larger steps, because only one sync runs at a time.
const EAGER_SYNC_BYTES: u64 = 2 * 1024 * 1024;
/// The unsynced bytes that concurrent writers share. Without a limit, the kernel would write gigabytes at once, and a
/// sync of the Raft log would wait behind them.
const SHARED_UNSYNCED_BYTES: u64 = 256 * 1024 * 1024;
/// The smallest share. Smaller syncs would spend the disk's time on metadata. With larger ones, a writer among
/// thousands would pause for too long while the others sync.
const SHARE_BYTES_MIN: u64 = 256 * 1024;

/// Runs at most one background sync of a file at a time.
pub(crate) struct Writeback {
    threads: ThreadPool,
    file: Arc<OpenFile>,
    unsynced: u64,
    running: Option<JobHandle<io::Result<()>>>,
}

impl Writeback {
    pub(crate) fn new(threads: &ThreadPool, file: &Arc<OpenFile>) -> Self {
        Writeback { threads: threads.clone(), file: Arc::clone(file), unsynced: 0, running: None }
    }

    fn should_sync_early(&self) -> bool {
        self.unsynced >= EAGER_SYNC_BYTES && self.running.as_ref().is_none_or(JobHandle::is_finished)
    }

    /// Starts a sync if enough is unsynced, for one of `writers` whose syncs each need a permit. Waits for the disk
    /// only once this writer has used up its share of the unsynced bytes.
    pub(crate) async fn record_shared_write(
        &mut self,
        bytes: u64,
        writers: usize,
        permits: &FairSemaphore,
        tenant: TenantId,
    ) -> io::Result<()> {
        self.unsynced += bytes;
        let share = (SHARED_UNSYNCED_BYTES / writers.max(1) as u64).max(SHARE_BYTES_MIN);
        if self.unsynced >= share {
            self.wait().await?;
            let permit = permits.acquire(tenant).await;
            self.start(permit);
        } else if self.should_sync_early()
            && let Some(permit) = permits.try_acquire()
        {
            self.wait().await?;
            self.start(Some(permit));
        }
        Ok(())
    }

    /// Waits for the previous sync, and starts another that `then` follows. This slows the writer to the disk's speed.
    pub(crate) async fn sync_then(
        &mut self,
        bytes: u64,
        then: impl FnOnce(&OpenFile) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        self.wait().await?;
        self.unsynced = 0;
        let file = Arc::clone(&self.file);
        self.running = Some(self.threads.start(move || sync_written(&file, bytes).and_then(|()| then(&file))));
        Ok(())
    }

    fn start(&mut self, permit: Option<OwnedSemaphorePermit>) {
        let (file, bytes) = (Arc::clone(&self.file), std::mem::take(&mut self.unsynced));
        self.running = Some(self.threads.start(move || {
            let _permit = permit;
            sync_written(&file, bytes)
        }));
    }

    pub(crate) async fn wait(&mut self) -> io::Result<()> {
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        // Keep the job until it completes. The kernel reports a sync error only once, and this future may be cancelled.
        let synced = running.await;
        self.running = None;
        synced.map_err(io::Error::other)?
    }

    /// Waits for the running sync, and optionally syncs the rest. A failed sync cannot be retried.
    pub(crate) async fn finish(mut self, sync_rest: bool) -> io::Result<()> {
        self.wait().await?;
        if sync_rest {
            self.start(None);
            self.wait().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_of_many_writers_waits_for_a_sync_once_its_share_is_unsynced() {
        let file = Arc::new(tempfile::tempfile().unwrap().into());
        let mut writeback = Writeback::new(&ThreadPool::new("test", 1), &file);
        let syncs = FairSemaphore::new(0);
        writeback.record_shared_write(EAGER_SYNC_BYTES, 1, &syncs, TenantId::default()).await.unwrap();
        assert!(writeback.running.is_none(), "a single writer does not wait for a busy disk");
        {
            let mut waiting = std::pin::pin!(writeback.record_shared_write(1, 3000, &syncs, TenantId::default()));
            assert!(futures_util::poll!(&mut waiting).is_pending());
            syncs.permits.add_permits(1);
            waiting.await.unwrap();
        }
        assert!(writeback.running.is_some() && writeback.unsynced == 0);
        writeback.finish(false).await.unwrap();
        assert_eq!(syncs.permits.available_permits(), 1);
    }

    #[tokio::test]
    async fn throttled_writer_leaves_at_most_two_steps_unsynced() {
        let threads = ThreadPool::new("test", 1);
        let file = Arc::new(tempfile::tempfile().unwrap().into());
        let mut writeback = Writeback::new(&threads, &file);
        let (release, held) = std::sync::mpsc::channel::<()>();
        let hanging = threads.start(move || held.recv().is_err());
        writeback.sync_then(1, |_| Ok(())).await.unwrap();
        assert!(writeback.running.is_some() && writeback.unsynced == 0, "a sync runs in the background");

        {
            let mut waiting = std::pin::pin!(writeback.sync_then(1, |_| Ok(())));
            assert!(futures_util::poll!(&mut waiting).is_pending(), "the previous sync is still running");
            drop(release);
            waiting.await.unwrap();
        }
        assert!(hanging.await.unwrap() && writeback.unsynced == 0);
        writeback.finish(true).await.unwrap();
    }
}

//! Syncs of a file behind its writer: a large one is synced in steps, so that little is left at its end, and whoever syncs a
//! small one meanwhile waits for one step of it at most.

use std::io;
use std::sync::Arc;

use runtime::Threads;
use runtime::threads::Running;

use crate::disk::{OpenFile, sync_written};

/// A file is synced in the background every so often. Unit: bytes.
const SYNC_BYTES: u64 = 32 * 1024 * 1024;

/// The syncs of a file, one at a time.
pub(crate) struct Syncs {
    threads: Threads,
    file: Arc<OpenFile>,
    unsynced: u64,
    running: Option<Running<io::Result<()>>>,
}

impl Syncs {
    pub(crate) fn new(threads: &Threads, file: &Arc<OpenFile>) -> Self {
        Syncs { threads: threads.clone(), file: Arc::clone(file), unsynced: 0, running: None }
    }

    /// Starts a sync when enough was written and none runs.
    pub(crate) async fn wrote(&mut self, bytes: u64) -> io::Result<()> {
        if self.running.as_ref().is_some_and(|running| !running.is_finished()) {
            self.unsynced += bytes;
            return Ok(());
        }
        self.keep_pace(bytes).await
    }

    /// Starts a sync when enough was written, once the one before is done: a writer that is faster than the disk waits for
    /// it, and what is not synced stays bounded.
    pub(crate) async fn keep_pace(&mut self, bytes: u64) -> io::Result<()> {
        self.unsynced += bytes;
        if self.unsynced >= SYNC_BYTES {
            self.settle().await?;
            self.start();
        }
        Ok(())
    }

    fn start(&mut self) {
        let (file, bytes) = (Arc::clone(&self.file), std::mem::take(&mut self.unsynced));
        self.running = Some(self.threads.start(move || sync_written(&file, bytes)));
    }

    async fn settle(&mut self) -> io::Result<()> {
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        // Kept until it is known: a failed sync is told once, and the caller may go away.
        let synced = running.await;
        self.running = None;
        synced.map_err(io::Error::other)?
    }

    /// Waits for the sync that runs, and syncs the rest when wanted. A failure of either is final.
    pub(crate) async fn finish(mut self, wanted: bool) -> io::Result<()> {
        self.settle().await?;
        if wanted {
            self.start();
            self.settle().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_writer_that_keeps_pace_leaves_no_more_than_two_steps_unsynced() {
        let threads = Threads::new("test", 1);
        let file = Arc::new(tempfile::tempfile().unwrap().into());
        let mut syncs = Syncs::new(&threads, &file);
        let (release, held) = std::sync::mpsc::channel::<()>();
        let hanging = threads.start(move || held.recv().is_err());
        syncs.keep_pace(SYNC_BYTES - 1).await.unwrap();
        assert!(syncs.running.is_none());
        syncs.keep_pace(1).await.unwrap();
        assert!(syncs.running.is_some() && syncs.unsynced == 0, "it runs in the background");
        syncs.wrote(SYNC_BYTES - 1).await.unwrap();
        {
            let mut waiting = std::pin::pin!(syncs.keep_pace(1));
            assert!(futures_util::poll!(&mut waiting).is_pending(), "the disk has not taken the step before");
            drop(release);
            waiting.await.unwrap();
        }
        assert!(hanging.await.unwrap() && syncs.unsynced == 0);
        syncs.finish(true).await.unwrap();
    }
}

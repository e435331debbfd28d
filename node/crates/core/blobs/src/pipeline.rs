//! A pipeline stage runs blocking jobs in order on a thread pool, while the caller prepares the next job.
//!
//! An upload has two stages: one computes SHA-256, and the other writes and computes BLAKE3. With two cores, the slower
//! stage determines throughput. A shared semaphore limits concurrent jobs across the store.

use std::io;
use std::sync::Arc;

use runtime::ThreadPool;
use runtime::threads::JobHandle;
use tokio::sync::Semaphore;

use crate::disk::WriteError;

/// Runs blocking jobs, one at a time, on a state `S`.
pub(crate) struct PipelineStage<S> {
    /// `None` while a job runs, and permanently after a panic.
    state: Option<S>,
    running: Option<JobHandle<(S, Result<(), WriteError>)>>,
    permits: Arc<Semaphore>,
    threads: ThreadPool,
}

impl<S: Send + 'static> PipelineStage<S> {
    pub(crate) fn new(state: S, permits: &Arc<Semaphore>, threads: &ThreadPool) -> Self {
        PipelineStage { state: Some(state), running: None, permits: Arc::clone(permits), threads: threads.clone() }
    }

    /// Waits for the previous job, and starts this one unless the previous one failed.
    pub(crate) async fn push<F>(&mut self, job: F) -> Result<(), WriteError>
    where
        F: FnOnce(&mut S) -> Result<(), WriteError> + Send + 'static,
    {
        self.flush().await?;
        let mut state = self.state.take().ok_or_else(lost_job_error)?;
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(|_| lost_job_error())?;
        self.running = Some(self.threads.start(move || {
            let result = job(&mut state);
            drop(permit);
            (state, result)
        }));
        Ok(())
    }

    /// Waits for the running job, and returns its result.
    pub(crate) async fn flush(&mut self) -> Result<(), WriteError> {
        let Some(running) = self.running.as_mut() else { return Ok(()) };
        let joined = running.await;
        self.running = None;
        let (state, result) = joined.map_err(|error| WriteError::Failed(io::Error::other(error)))?;
        self.state = Some(state);
        result
    }

    /// Waits for the running job, and returns the state.
    pub(crate) async fn state(&mut self) -> Result<&S, WriteError> {
        self.flush().await?;
        self.state.as_ref().ok_or_else(lost_job_error)
    }

    pub(crate) async fn finish(mut self) -> Result<S, WriteError> {
        self.flush().await?;
        self.state.ok_or_else(lost_job_error)
    }
}

fn lost_job_error() -> WriteError {
    WriteError::Failed(io::Error::other("a write job panicked or was cancelled"))
}

//! Spawns and supervises async tasks, and coordinates their graceful shutdown.
//!
//! Futures are boxed before they reach tokio, which would otherwise compile its task machinery for each of them.

use std::any::Any;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::{correlation, threads};

/// Determines whether a task's failure stops the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskKind {
    /// An accept loop or server. Its failure stops the node.
    Listener,
    /// A Raft helper, such as the log writer, the state committer or the ticker. Its failure stops the node.
    Raft,
    /// A long-lived worker, such as replication or garbage collection. Its failure stops the node, which would
    /// otherwise look healthy while the work is not done. A restartable worker uses [`Tasks::supervise`] instead.
    Worker,
    /// A single transfer, fetch or probe. Its owner logs a failure.
    Transfer,
    /// Work for one request or connection.
    Request,
}

impl TaskKind {
    pub fn failure_stops_node(self) -> bool {
        matches!(self, TaskKind::Listener | TaskKind::Raft | TaskKind::Worker)
    }
}

/// Owns a set of tasks, and cancels and drains them at shutdown. Cheap to clone.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Tasks({} running)", _0.tracker.len())]
pub struct Tasks(Arc<Shared>);

#[derive(Default)]
struct Shared {
    tracker: TaskTracker,
    cancel: CancellationToken,
    failed: CancellationToken,
    restarts: AtomicU64,
}

type StartWorker = Box<dyn Fn() -> BoxFuture<'static, ()> + Send>;

/// The delay before a panicked worker restarts. It doubles with each consecutive panic.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Consecutive panics that stop the node.
const PANICS_MAX: u32 = 5;
/// Running this long resets a worker's panic count.
const PANIC_COUNT_RESET_AFTER: Duration = Duration::from_secs(600);

impl Tasks {
    pub fn new() -> Self {
        Tasks(Arc::default())
    }

    /// Spawns a task, which should end soon after [`Tasks::cancelled`]. A panic is logged, and stops the node if `kind`
    /// requires it.
    pub fn spawn<F>(&self, kind: TaskKind, name: &'static str, future: F) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(kind, name, Box::pin(future))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the one place that spawns")]
    fn spawn_boxed(&self, kind: TaskKind, name: &'static str, future: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(self.track(kind, name, future).map(drop))
    }

    /// Runs `work` to completion even if the caller is cancelled. Returns None if it panicked.
    ///
    /// The work runs inline, and moves to its own task only if the returned future is dropped early.
    pub fn run_to_completion<F>(
        &self,
        kind: TaskKind,
        name: &'static str,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> + Send + use<F>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        SpawnOnDrop(Some(Box::pin(self.track(kind, name, Box::pin(work)))))
    }

    /// Wraps `work` so that shutdown waits for it, it keeps the current request id, and a panic is reported.
    fn track<T>(
        &self,
        kind: TaskKind,
        name: &'static str,
        work: BoxFuture<'static, T>,
    ) -> impl Future<Output = Option<T>> + use<T> {
        let tasks = self.clone();
        let report = move |panic: Box<dyn Any + Send>| {
            let error = threads::panic_message(&*panic);
            tracing::error!(code = "task_panicked", task = name, ?kind, error, "task panicked");
            if kind.failure_stops_node() {
                tasks.fail();
            }
        };
        let work = AssertUnwindSafe(work).catch_unwind().map(|outcome| outcome.map_err(report).ok());
        self.0.tracker.track_future(correlation::propagate(work))
    }

    /// Runs a worker, and restarts it with backoff after a panic. State that must survive a restart has to live outside
    /// the future. Repeated panics stop the node.
    pub fn supervise<F, W>(&self, name: &'static str, start_worker: F) -> JoinHandle<()>
    where
        F: Fn() -> W + Send + 'static,
        W: Future<Output = ()> + Send + 'static,
    {
        self.supervise_with(name, Box::new(move || Box::pin(start_worker())), RESTART_DELAY)
    }

    #[expect(clippy::disallowed_methods, reason = "this is the one place that spawns")]
    fn supervise_with(&self, name: &'static str, start_worker: StartWorker, first_delay: Duration) -> JoinHandle<()> {
        let tasks = self.clone();
        self.spawn(TaskKind::Worker, name, async move {
            let mut panics = 0;
            loop {
                let started = tokio::time::Instant::now();
                // Aborting the supervisor also aborts the worker.
                let work = AbortOnDropHandle::new(tokio::spawn(tasks.0.tracker.track_future(start_worker())));
                let Err(error) = work.await else { return };
                if !error.is_panic() || tasks.0.cancel.is_cancelled() {
                    return;
                }
                panics = if started.elapsed() >= PANIC_COUNT_RESET_AFTER { 1 } else { panics + 1 };
                tracing::error!(code = "worker_panicked", task = name, panics, error = %error, "worker panicked");
                if panics >= PANICS_MAX {
                    return tasks.fail();
                }
                tasks.0.restarts.fetch_add(1, Ordering::Relaxed);
                tokio::select! {
                    () = tasks.cancelled() => return,
                    () = tokio::time::sleep(first_delay * (1 << (panics - 1))) => {}
                }
            }
        })
    }

    /// The total number of worker restarts.
    pub fn restarts(&self) -> u64 {
        self.0.restarts.load(Ordering::Relaxed)
    }

    /// Like [`Tasks::spawn`]. A returned error is logged here, and stops the node if `kind` requires it.
    pub fn spawn_fallible<F, E>(&self, kind: TaskKind, name: &'static str, future: F) -> JoinHandle<()>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        let failed = self.0.failed.clone();
        self.spawn(kind, name, async move {
            if let Err(error) = future.await {
                tracing::error!(code = "task_failed", task = name, ?kind, error = %error, "task failed");
                if kind.failure_stops_node() {
                    failed.cancel();
                }
            }
        })
    }

    /// The token that is cancelled at shutdown.
    pub fn token(&self) -> CancellationToken {
        self.0.cancel.clone()
    }

    /// Resolves when shutdown begins.
    pub async fn cancelled(&self) {
        self.0.cancel.cancelled().await;
    }

    /// Resolves when a task whose failure stops the node has failed.
    pub async fn failed(&self) {
        self.0.failed.cancelled().await;
    }

    /// Marks the node as failed, for errors found outside a task.
    pub fn fail(&self) {
        self.0.failed.cancel();
    }

    /// Begins shutdown.
    pub fn cancel(&self) {
        self.0.cancel.cancel();
    }

    /// Waits up to `limit` for all tasks. Returns false if some are still running.
    pub async fn drain(&self, limit: Duration) -> bool {
        self.0.tracker.close();
        tokio::time::timeout(limit, self.0.tracker.wait()).await.is_ok()
    }
}

/// A future that spawns itself if it is dropped before completion.
struct SpawnOnDrop<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> Future for SpawnOnDrop<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let outcome = ready!(self.0.as_mut().expect("polled after completion").poll_unpin(context));
        self.0 = None;
        Poll::Ready(outcome)
    }
}

impl<T: Send + 'static> Drop for SpawnOnDrop<T> {
    fn drop(&mut self) {
        // Without a runtime, the process is exiting.
        if let Some(rest) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            drop(runtime.spawn(rest.map(drop).boxed()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn task_inherits_request_id() {
        let (tasks, id) = (Tasks::new(), correlation::new_id());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let work = async { sender.send(correlation::current()).expect("the receiver is alive") };
        correlation::scope(id.clone(), async { drop(tasks.spawn(TaskKind::Request, "request", work)) }).await;
        assert_eq!(receiver.await.expect("the task sends its id"), Some(id));
        assert_eq!(correlation::current(), None);
    }

    #[tokio::test]
    async fn work_completes_after_caller_is_dropped() {
        let (tasks, id) = (Tasks::new(), correlation::new_id());
        let ((resume, held), (sender, receiver)) = (tokio::sync::oneshot::channel(), tokio::sync::oneshot::channel());
        let work = async { sender.send((held.await, correlation::current())).expect("the receiver is alive") };
        let caller = async { tasks.run_to_completion(TaskKind::Request, "request", work).now_or_never() };
        assert_eq!(correlation::scope(id.clone(), caller).await, None);
        assert!(!tasks.drain(Duration::ZERO).await, "drain waits for the detached work");
        resume.send(7).expect("the work is still running");
        assert_eq!(receiver.await.expect("the work sends its result"), (Ok(7), Some(id)));
        assert!(tasks.drain(LIMIT).await);
        assert_eq!(tasks.run_to_completion(TaskKind::Request, "request", async { 7 }).await, Some(7));
        assert_eq!(tasks.run_to_completion(TaskKind::Request, "request", async { panic!("boom") }).await, None::<()>);
    }

    #[tokio::test]
    async fn only_critical_task_failures_stop_node() {
        let tasks = Tasks::new();
        tasks.spawn_fallible(TaskKind::Transfer, "transfer", async { Err::<(), _>("boom") });
        tasks.spawn(TaskKind::Request, "request", async { panic!("boom") });
        assert!(tasks.drain(LIMIT).await);
        assert!(!tasks.0.failed.is_cancelled());
        for kind in [TaskKind::Listener, TaskKind::Raft, TaskKind::Worker] {
            let tasks = Tasks::new();
            tasks.spawn(kind, "lasting", async { panic!("boom") });
            assert!(tokio::time::timeout(LIMIT, tasks.failed()).await.is_ok(), "{kind:?}");
        }
    }

    #[tokio::test]
    async fn worker_restarts_until_panic_limit() {
        let runs = Arc::new(AtomicU64::new(0));
        let started = runs.clone();
        let work = move |good_after: u64| {
            let number = started.fetch_add(1, Ordering::Relaxed);
            async move { assert!(number >= good_after, "run {number} fails") }
        };
        let tasks = Tasks::new();
        let few = work.clone();
        let outcome = tasks.supervise_with("worker", Box::new(move || Box::pin(few(2))), Duration::from_millis(1));
        assert!(tokio::time::timeout(LIMIT, outcome).await.is_ok());
        assert_eq!((runs.load(Ordering::Relaxed), tasks.restarts(), tasks.0.failed.is_cancelled()), (3, 2, false));

        tasks.supervise_with("hopeless", Box::new(move || Box::pin(work(u64::MAX))), Duration::from_millis(1));
        assert!(tokio::time::timeout(LIMIT, tasks.failed()).await.is_ok(), "the node stops");
        assert_eq!(runs.load(Ordering::Relaxed), 3 + u64::from(PANICS_MAX));
    }
}

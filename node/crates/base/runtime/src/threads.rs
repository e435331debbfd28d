//! Dedicated thread pools for blocking work, with stall detection.
//!
//! Each resource that can hang, such as a disk, gets its own pool, so that a hang blocks only that pool's callers. Jobs
//! send heartbeats, from which the pool computes how long it has been stalled.
//!
//! A long-running loop that blocks between messages gets its own thread with [`spawn_dedicated`].

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake};
use std::thread::{LocalKey, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::clock::{self, Instant};

const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    /// This pool thread's heartbeat.
    static THREAD_HEARTBEAT: RefCell<Option<Arc<Heartbeat>>> = const { RefCell::new(None) };
    /// The heartbeat that all threads of this pool share.
    static POOL_HEARTBEAT: RefCell<Option<Arc<Heartbeat>>> = const { RefCell::new(None) };
}

/// Reports progress of the current job. Long jobs call it after each step. Does nothing outside a pool.
pub fn heartbeat() {
    set_heartbeat(&THREAD_HEARTBEAT, || Some(clock::now()));
}

/// Like [`heartbeat`], and also resets the stall time of the whole pool: the resource is responding, so other jobs are
/// only queued. Call it after an operation that must reach the device, such as a sync, and not after one that a cache
/// can serve.
pub fn report_responsive() {
    heartbeat();
    set_heartbeat(&POOL_HEARTBEAT, || Some(clock::now()));
}

/// Announces a step that may take up to `longest` on a healthy device. That time does not count as a stall.
pub fn expect_long_step(longest: Duration) {
    set_heartbeat(&THREAD_HEARTBEAT, || Some(clock::now() + longest));
}

/// When a job started or last made progress. None while the thread is idle.
type Heartbeat = Mutex<Option<Instant>>;

fn set_heartbeat(slot: &'static LocalKey<RefCell<Option<Arc<Heartbeat>>>>, time: impl FnOnce() -> Option<Instant>) {
    slot.with_borrow(|heartbeat| {
        if let Some(heartbeat) = heartbeat {
            *heartbeat.lock() = time();
        }
    });
}

type Job = Box<dyn FnOnce() + Send>;

/// Wakes a thread that waits for a future.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future on its own thread, where it may block. The thread exits when the future completes.
pub fn spawn_dedicated(name: &str, work: impl Future<Output = ()> + Send + 'static) -> std::io::Result<()> {
    #[cfg(feature = "simulated")]
    if crate::simulated::is_active() {
        spawn_simulated(work);
        return Ok(());
    }
    let run = move || {
        let mut work = pin!(work);
        let waker = Arc::new(Unpark(std::thread::current())).into();
        while work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            std::thread::park();
        }
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// A point between blocking steps at which a simulation may delay or crash the node. A no-op in production.
pub async fn between_steps() {
    #[cfg(feature = "simulated")]
    crate::simulated::wait_one_step().await;
}

/// In a simulation, blocking work runs as a task on the simulation's single thread.
#[cfg(feature = "simulated")]
#[expect(clippy::disallowed_methods, reason = "this task replaces a thread, which has no owner either")]
fn spawn_simulated(work: impl Future<Output = ()> + Send + 'static) {
    drop(tokio::spawn(work));
}

#[derive(Default)]
struct State {
    /// Queued jobs. Callers await their jobs, so the number of callers bounds the queue.
    queue: VecDeque<Job>,
    threads: Vec<Arc<Heartbeat>>,
    /// A stack of idle threads. The most recent one is woken first, because its caches are warm and surplus threads can
    /// then time out.
    idle: Vec<Thread>,
    /// Threads that were spawned or woken, but have not checked the queue yet.
    waking: usize,
}

impl State {
    /// Returns false if the thread was already removed in order to wake it.
    fn leave_idle(&mut self, thread: &Thread) -> bool {
        let index = self.idle.iter().rposition(|idle| idle.id() == thread.id());
        index.map(|index| self.idle.remove(index)).is_some()
    }
}

struct PoolInner {
    name: &'static str,
    threads_max: usize,
    /// Runs at the start of each thread.
    init: fn(),
    state: Mutex<State>,
    /// The time of the last [`report_responsive`].
    last_response: Arc<Heartbeat>,
}

/// A thread pool. Cheap to clone. Idle threads exit by themselves.
#[derive(Clone, derive_more::Debug)]
#[debug("ThreadPool({})", pool.name)]
pub struct ThreadPool {
    pool: Arc<PoolInner>,
}

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The panic has already been reported.
    #[error("blocking work panicked: {0}")]
    Panicked(String),
    #[error("no thread could be started for blocking work")]
    NoThread,
}

/// A future for a job's result. Dropping it does not cancel the job.
#[derive(Debug)]
pub struct JobHandle<T> {
    result: oneshot::Receiver<std::thread::Result<T>>,
}

impl<T> JobHandle<T> {
    pub fn is_finished(&self) -> bool {
        !self.result.is_empty() || self.result.is_terminated()
    }
}

impl<T> Future for JobHandle<T> {
    type Output = Result<T, JobError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.result).poll(context).map(|result| match result {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(panic)) => Err(JobError::Panicked(panic_message(&*panic))),
            Err(_) => Err(JobError::NoThread),
        })
    }
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".to_owned())
}

impl ThreadPool {
    /// Threads are spawned on demand, up to `threads_max`.
    pub fn new(name: &'static str, threads_max: usize) -> Self {
        ThreadPool::with_init(name, threads_max, || {})
    }

    /// A pool for many short I/O waits. Its threads use `SCHED_BATCH` (see sched(7)): they get the same CPU share, but
    /// do not preempt other threads when they wake.
    pub fn batched(name: &'static str, threads_max: usize) -> Self {
        ThreadPool::with_init(name, threads_max, platform::process::use_batch_scheduling)
    }

    fn with_init(name: &'static str, threads_max: usize, init: fn()) -> Self {
        let (state, last_response) = Default::default();
        ThreadPool { pool: Arc::new(PoolInner { name, threads_max, init, state, last_response }) }
    }

    /// Queues a job. Jobs start in FIFO order.
    pub fn start<T, F>(&self, work: F) -> JobHandle<T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        #[cfg(feature = "simulated")]
        if crate::simulated::is_active() {
            spawn_simulated(async move {
                between_steps().await;
                let result = catch_unwind(AssertUnwindSafe(work));
                between_steps().await;
                drop(sender.send(result));
            });
            return JobHandle { result };
        }
        self.pool.push(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            // Clear the heartbeat first, so that the receiver never sees its finished job as stalled.
            set_heartbeat(&THREAD_HEARTBEAT, || None);
            // The handle may have been dropped.
            let _ignored = sender.send(result);
        }));
        JobHandle { result }
    }

    /// The longest time that a running job has gone without a heartbeat, but at most the time since
    /// [`report_responsive`]. Zero if the pool is idle.
    pub fn stalled_for(&self) -> Duration {
        let now = clock::now();
        let oldest = self.pool.state.lock().threads.iter().filter_map(|progress| *progress.lock()).min();
        let since = oldest.map(|oldest| self.pool.last_response.lock().map_or(oldest, |last| oldest.max(last)));
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

impl PoolInner {
    fn push(self: &Arc<Self>, work: Job) {
        let mut state = self.state.lock();
        state.queue.push_back(work);
        if state.queue.len() <= state.waking {
            return;
        }
        if let Some(idle) = state.idle.pop() {
            state.waking += 1;
            drop(state);
            idle.unpark();
            return;
        }
        if state.threads.len() >= self.threads_max {
            return;
        }
        let (pool, progress) = (Arc::clone(self), Arc::new(Heartbeat::default()));
        state.threads.push(Arc::clone(&progress));
        let started = std::thread::Builder::new().name(self.name.to_owned()).spawn(move || pool.run(&progress));
        if started.is_ok() {
            state.waking += 1;
        } else {
            state.threads.pop();
            // With no thread at all, the jobs would never run. Dropping them gives their callers `NoThread`.
            let dropped = if state.threads.is_empty() { std::mem::take(&mut state.queue) } else { VecDeque::new() };
            drop(state);
            drop(dropped);
        }
    }

    /// The main loop of a pool thread.
    fn run(&self, progress: &Arc<Heartbeat>) {
        (self.init)();
        THREAD_HEARTBEAT.set(Some(Arc::clone(progress)));
        POOL_HEARTBEAT.set(Some(Arc::clone(&self.last_response)));
        let current = std::thread::current();
        let mut state = self.state.lock();
        state.waking -= 1;
        loop {
            if let Some(work) = state.queue.pop_front() {
                drop(state);
                heartbeat();
                work();
                state = self.state.lock();
                continue;
            }
            state.idle.push(current.clone());
            drop(state);
            let since = clock::now();
            std::thread::park_timeout(IDLE_TIMEOUT);
            state = self.state.lock();
            // A job may leave an unpark token behind, which causes a spurious wakeup.
            if !state.leave_idle(&current) {
                state.waking -= 1;
            } else if state.queue.is_empty() && since.elapsed() >= IDLE_TIMEOUT {
                break;
            }
        }
        state.threads.retain(|other| !Arc::ptr_eq(other, progress));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn jobs_queue_beyond_thread_limit() {
        let threads = ThreadPool::new("test", 2);
        let (release, held) = mpsc::channel::<()>();
        let held = Arc::new(Mutex::new(held));
        let stuck: Vec<_> = (0..2)
            .map(|number| {
                let held = Arc::clone(&held);
                threads.start(move || {
                    // One job blocks on the channel, and the other on the lock.
                    assert!(held.lock().recv().is_err(), "the sender is dropped without sending");
                    number
                })
            })
            .collect();
        let waiting = threads.start(|| 7);
        let deadline = clock::now() + Duration::from_secs(10);
        while threads.stalled_for() < Duration::from_millis(20) {
            assert!(clock::now() < deadline, "the stall is detected");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(!waiting.is_finished());
        drop(release);
        assert_eq!(waiting.await.unwrap(), 7);
        for (number, stuck) in stuck.into_iter().enumerate() {
            assert_eq!(stuck.await.unwrap(), number);
        }
        assert_eq!(threads.stalled_for(), Duration::ZERO);
    }

    #[tokio::test]
    async fn most_recently_idle_thread_is_reused() {
        let threads = ThreadPool::new("test", 2);
        let all_idle = || {
            let deadline = clock::now() + Duration::from_secs(10);
            while threads.pool.state.lock().idle.len() < 2 {
                assert!(clock::now() < deadline, "both threads become idle");
                std::thread::yield_now();
            }
        };
        let together = Arc::new(std::sync::Barrier::new(2));
        let both = [Arc::clone(&together), together].map(|together| threads.start(move || together.wait().is_leader()));
        for one in both {
            one.await.unwrap();
        }
        let mut workers = std::collections::HashSet::new();
        for _ in 0..10 {
            all_idle();
            workers.insert(threads.start(|| std::thread::current().id()).await.unwrap());
        }
        assert_eq!(workers.len(), 1, "one thread runs all jobs");
    }

    #[tokio::test]
    async fn dedicated_thread_runs_future_to_completion() {
        let (sender, mut received) = tokio::sync::mpsc::channel::<u32>(1);
        let (done, sum) = oneshot::channel();
        let work = async move {
            let mut sum = 0;
            while let Some(message) = received.recv().await {
                sum += message;
                between_steps().await;
            }
            assert_eq!(std::thread::current().name(), Some("test"));
            done.send(sum).unwrap();
        };
        spawn_dedicated("test", work).unwrap();
        for message in 1..=100 {
            sender.send(message).await.unwrap();
        }
        drop(sender);
        assert_eq!(sum.await.unwrap(), 5050);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn batch_scheduling_respects_operator_niceness() {
        // Niceness and policy: proc_pid_stat(5).
        let scheduled = || {
            let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
            let fields: Vec<_> = stat.rsplit(") ").next().unwrap().split(' ').collect();
            [16, 38].map(|at| fields[at].parse::<i32>().unwrap())
        };
        let expected = if platform::uses_linux_calls() && scheduled() == [0, 0] { [0, 3] } else { scheduled() };
        assert_eq!(ThreadPool::batched("test", 1).start(scheduled).await.unwrap(), expected);
        let nice = ThreadPool::new("test", 1).start(move || {
            rustix::process::setpriority_process(None, 19).unwrap();
            (scheduled(), ThreadPool::batched("test", 1).start(scheduled))
        });
        let (inherited, started) = nice.await.unwrap();
        assert_eq!(started.await.unwrap(), inherited);
    }

    #[tokio::test]
    async fn panic_is_reported_and_thread_survives() {
        let threads = ThreadPool::new("test", 1);
        let panicked = threads.start::<(), _>(|| panic!("boom")).await;
        assert!(matches!(panicked, Err(JobError::Panicked(text)) if text == "boom"));
        assert_eq!(threads.start(|| 1).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn device_response_resets_pool_stall_time() {
        let threads = ThreadPool::new("test", 2);
        let (release, held) = mpsc::channel::<()>();
        let waiting = threads.start(move || held.recv().is_err());
        let wait_for_stall = || {
            while threads.stalled_for() < Duration::from_millis(5) {
                std::thread::yield_now();
            }
        };
        wait_for_stall();
        threads.start(|| ()).await.unwrap();
        assert!(
            threads.stalled_for() >= Duration::from_millis(5),
            "a finished job alone does not reset the stall time"
        );
        let before = clock::now();
        threads.start(report_responsive).await.unwrap();
        assert!(threads.stalled_for() <= before.elapsed());
        wait_for_stall();
        drop(release);
        assert!(waiting.await.unwrap());
    }

    #[tokio::test]
    async fn heartbeat_resets_job_stall_time() {
        let threads = ThreadPool::new("test", 1);
        let watching = threads.clone();
        let longest = threads.start(move || {
            let mut longest = Duration::ZERO;
            for _ in 0..10 {
                while watching.stalled_for() < Duration::from_millis(5) {
                    std::thread::yield_now();
                }
                longest = longest.max(watching.stalled_for());
                let before = clock::now();
                heartbeat();
                assert!(watching.stalled_for() <= before.elapsed(), "a heartbeat resets the stall time");
            }
            expect_long_step(Duration::from_secs(60));
            assert_eq!(watching.stalled_for(), Duration::ZERO, "a long step was announced");
            longest
        });
        assert!(longest.await.unwrap() >= Duration::from_millis(5));
    }
}

//! Runs background tasks, and the workers of one kind of claimed job, such as imports or mirrors.

use std::collections::HashMap;
use std::time::Duration;

use consensus::WatchTopic;
use futures_util::FutureExt as _;
use runtime::Tasks;
use state::View;
use state::view::Error;
use tokio::task::{AbortHandle, JoinSet};

/// How often active jobs are reconsidered. Due times pass and nodes fail without any change of the state.
pub const TICK: Duration = Duration::from_millis(250);

pub trait Scheduler {
    type Job: Send + 'static;

    /// Reads the jobs that may need a worker now or later.
    fn load(view: &View) -> Result<Vec<Self::Job>, Error>;

    /// Starts and stops this node's workers.
    fn schedule(&mut self, jobs: &[Self::Job], workers: &mut Workers);
}

/// This node's workers, each under a key that the scheduler chooses.
#[derive(Default)]
pub struct Workers {
    running: HashMap<String, AbortHandle>,
    tasks: JoinSet<()>,
}

impl Workers {
    pub fn is_running(&self, key: &str) -> bool {
        self.running.contains_key(key)
    }

    /// Does nothing if a worker has this key.
    pub fn start(&mut self, key: String, work: impl Future<Output = ()> + Send + 'static) {
        self.running.entry(key).or_insert_with(|| self.tasks.spawn(work));
    }

    pub fn stop_all_except(&mut self, keys: &[String]) {
        self.running.extract_if(|key, _| !keys.contains(key)).for_each(|(_, worker)| worker.abort());
    }
}

/// Runs `work` until shutdown, and again after a panic. It must be safe to cancel.
pub fn keep_running<T, W>(tasks: &Tasks, name: &'static str, state: T, work: impl Fn(T) -> W + Send + 'static)
where
    T: Clone + Send + 'static,
    W: Future<Output = ()> + Send + 'static,
{
    let shutdown = tasks.token();
    tasks.supervise(name, move || shutdown.clone().run_until_cancelled_owned(work(state.clone())).map(drop));
}

/// Runs until the future is dropped, which also stops the workers. A worker's panic is passed on.
pub async fn run<S: Scheduler>(reads: consensus::Reads, mut scheduler: S) {
    let mut changes = reads.watch(WatchTopic::Remotes);
    let mut quorum = reads.watch_quorum();
    let mut workers = Workers::default();
    let mut jobs = None;
    loop {
        if jobs.is_none() {
            let loaded = load::<S>(&reads).await;
            jobs = loaded.inspect_err(|error| tracing::debug!(%error, "failed to read jobs; will retry")).ok();
        }
        scheduler.schedule(jobs.as_deref().unwrap_or_default(), &mut workers);
        let is_active = jobs.as_ref().is_none_or(|jobs| !jobs.is_empty());
        tokio::select! {
            Ok(()) = changes.changed() => jobs = None,
            Ok(()) = quorum.changed() => {}
            Some(ended) = workers.tasks.join_next_with_id() => {
                if let Ok((id, ())) = ended {
                    workers.running.retain(|_, worker| worker.id() != id);
                }
                assert!(!ended.is_err_and(|error| error.is_panic()), "worker panicked");
                jobs = None;
            }
            () = tokio::time::sleep(TICK), if is_active => {}
            else => return,
        }
    }
}

async fn load<S: Scheduler>(reads: &consensus::Reads) -> Result<Vec<S::Job>, Error> {
    let view = reads.local_view()?;
    let load: fn(&View) -> Result<Vec<S::Job>, Error> = S::load;
    runtime::spawn_blocking(move || load(&view)).await.map_err(|error| Error { detail: error.to_string() })?
}

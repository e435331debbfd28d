//! Reads and parses each blob once, in the background, so that no request depends on a disk, a bucket or a peer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use domain::Digest;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::admin::{ImageChart, ImageConfig};
use runtime::{TaskKind, Tasks, clock};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

const ENTRIES_MAX: usize = 1024;
const BYTES_MAX: usize = 32 << 20;
/// Reads that run or wait for a slot.
const PENDING_MAX: usize = 64;
const LOCAL_READS_MAX: usize = 4;
const REMOTE_READS_MAX: usize = 2;
const RETRY_DELAY: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Config,
    Chart,
}

#[derive(Debug)]
pub(crate) enum Content {
    Config(Box<ImageConfig>),
    Chart(ImageChart),
}

impl Content {
    /// An estimate of its memory.
    fn bytes(&self) -> usize {
        match self {
            Content::Chart(chart) => chart.readme.len() + chart.values.len(),
            Content::Config(config) => {
                let lists = [&config.entrypoint, &config.command, &config.ports, &config.environment];
                let texts = lists.into_iter().flatten().chain(config.labels.keys()).chain(config.labels.values());
                let texts = texts.chain(config.history.iter().map(|step| &step.command));
                let texts = texts.chain([&config.created, &config.user, &config.working_directory]);
                texts.map(|text| size_of::<String>() + text.len()).sum()
            }
        }
    }
}

/// Why there is no content, with a reason for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    Loading(String),
    /// A later read may succeed.
    Unavailable(String),
    /// The blob is malformed or too large.
    Unreadable(String),
}

pub(crate) type Outcome = Result<Arc<Content>, Absence>;
type Key = (Kind, Digest);

struct Entry {
    /// `None` until the first read ends. During a retry, it keeps the failure.
    outcome: watch::Sender<Option<Outcome>>,
    created: Instant,
    last_used: Instant,
    is_pending: bool,
    retry_at: Option<Instant>,
    bytes: usize,
}

type Entries = HashMap<Key, Entry>;

/// The parsed blobs of one node, by digest. The caller checks that a repository has the blob.
pub struct Cache {
    entries: Arc<Mutex<Entries>>,
    local_slots: Arc<Semaphore>,
    /// Apart from the local ones, which an unreachable region must not hold up.
    remote_slots: Arc<Semaphore>,
    tasks: Tasks,
}

impl Cache {
    pub fn new(tasks: Tasks) -> Cache {
        Cache {
            entries: Arc::default(),
            local_slots: Arc::new(Semaphore::new(LOCAL_READS_MAX)),
            remote_slots: Arc::new(Semaphore::new(REMOTE_READS_MAX)),
            tasks,
        }
    }

    pub(crate) fn slots(&self, is_local: bool) -> Arc<Semaphore> {
        Arc::clone(if is_local { &self.local_slots } else { &self.remote_slots })
    }

    /// Starts `read` unless its outcome is known or expected. `wait` counts from the first request for `key`, so a page
    /// that is rendered again does not wait again.
    pub(crate) async fn get(&self, key: Key, wait: Duration, read: BoxFuture<'static, Outcome>) -> Outcome {
        let loading = || Err(Absence::Loading("the node is still reading it".to_owned()));
        let Some((mut outcome, created)) = self.subscribe(key, read) else { return loading() };
        drop(timeout_at(created + wait, outcome.wait_for(Option::is_some)).await);
        let known = outcome.borrow().clone();
        known.unwrap_or_else(loading)
    }

    /// `None` if the queue is full.
    fn subscribe(
        &self,
        key: Key,
        read: BoxFuture<'static, Outcome>,
    ) -> Option<(watch::Receiver<Option<Outcome>>, Instant)> {
        let now = clock::now();
        let mut entries = self.entries.lock();
        let is_due = entries.get(&key).is_none_or(|entry| entry.retry_at.is_some_and(|at| at <= now));
        if is_due && entries.values().filter(|entry| entry.is_pending).count() < PENDING_MAX {
            let entry = entries.entry(key).or_insert_with(|| Entry {
                outcome: watch::Sender::new(None),
                created: now,
                last_used: now,
                is_pending: true,
                retry_at: None,
                bytes: 0,
            });
            entry.is_pending = true;
            entry.retry_at = None;
            self.spawn(key, read);
        }
        let entry = entries.get_mut(&key)?;
        entry.last_used = now;
        Some((entry.outcome.subscribe(), entry.created))
    }

    fn spawn(&self, key: Key, read: BoxFuture<'static, Outcome>) {
        let entries = Arc::clone(&self.entries);
        let shutdown = self.tasks.token();
        self.tasks.spawn(TaskKind::Transfer, "image contents", async move {
            if let Some(outcome) = shutdown.run_until_cancelled(read).await {
                finish(&mut entries.lock(), key, outcome);
            }
        });
    }
}

fn finish(entries: &mut Entries, key: Key, outcome: Outcome) {
    if let Some(entry) = entries.get_mut(&key) {
        entry.is_pending = false;
        entry.retry_at = matches!(outcome, Err(Absence::Unavailable(_))).then(|| clock::now() + RETRY_DELAY);
        entry.bytes = outcome.as_ref().map_or(0, |content| content.bytes());
        entry.outcome.send_replace(Some(outcome));
    }
    while entries.len() > ENTRIES_MAX || entries.values().map(|entry| entry.bytes).sum::<usize>() > BYTES_MAX {
        let finished = entries.iter().filter(|(_, entry)| !entry.is_pending);
        let Some(oldest) = finished.min_by_key(|(_, entry)| entry.last_used).map(|(key, _)| *key) else { return };
        entries.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn key(number: u8) -> Key {
        (Kind::Chart, Digest::Sha256([number; 32]))
    }

    fn chart(bytes: usize) -> BoxFuture<'static, Outcome> {
        let chart = ImageChart { readme: "x".repeat(bytes), ..ImageChart::default() };
        Box::pin(ready(Ok(Arc::new(Content::Chart(chart)))))
    }

    #[tokio::test(start_paused = true)]
    async fn read_continues_after_the_request_and_runs_once() {
        let cache = Cache::new(Tasks::new());
        let (resume, held) = tokio::sync::oneshot::channel::<()>();
        let slow = Box::pin(async move {
            held.await.unwrap();
            chart(1).await
        });
        assert!(matches!(cache.get(key(0), Duration::ZERO, slow).await, Err(Absence::Loading(_))));
        resume.send(()).unwrap();
        assert_eq!(cache.get(key(0), LONG, chart(2)).await.unwrap().bytes(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn temporary_failure_is_retried() {
        let cache = Cache::new(Tasks::new());
        let failure = Absence::Unavailable("the region is down".to_owned());
        assert_eq!(cache.get(key(0), LONG, Box::pin(ready(Err(failure.clone())))).await.unwrap_err(), failure);
        tokio::time::advance(RETRY_DELAY).await;
        drop(cache.get(key(0), LONG, chart(1)).await);
        assert!(cache.tasks.drain(LONG).await);
        assert_eq!(cache.get(key(0), LONG, chart(2)).await.unwrap().bytes(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn queue_is_bounded() {
        let cache = Cache::new(Tasks::new());
        for number in 0..=PENDING_MAX as u8 {
            drop(cache.subscribe(key(number), Box::pin(pending())));
        }
        assert_eq!(cache.entries.lock().len(), PENDING_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded() {
        let cache = Cache::new(Tasks::new());
        for number in 0..6 {
            cache.get(key(number), LONG, chart(BYTES_MAX / 4)).await.unwrap();
        }
        assert_eq!(cache.entries.lock().len(), 4);
    }
}

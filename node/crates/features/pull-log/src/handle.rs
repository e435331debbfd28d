//! The crate's public API, and the task that writes the buffered pulls.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use domain::Boot;
use parking_lot::Mutex;
use runtime::{Tasks, clock};
use tokio::sync::{Notify, Semaphore};

use crate::entry::{Position, Pull};
use crate::frame::Batch;
use crate::search::{Found, Query, search};
use crate::store::{self, Coverage, Removal, Settings, Store};

/// The pause after a write. A crash loses the pulls of this time.
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
/// How often an idle log applies its age limit, or tries a failed write again.
const IDLE_MS_MAX: u64 = 10_000;
/// About 80,000 pulls. It fills only while the disk fails or stalls.
const BUFFER_BYTES_MAX: usize = 8 << 20;
const SEARCHES_MAX: usize = 2;
/// A longer search returns what it has, with a cursor.
const SEARCH_TIME: Duration = Duration::from_secs(3);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// What requests touch. Its lock is never held during I/O.
#[derive(Default)]
struct Buffer {
    batch: Batch,
    last: Position,
    /// What this process has learned to be missing.
    coverage: Coverage,
}

#[derive(Default)]
struct Writer {
    /// `None` until it could be opened.
    store: Option<Store>,
    /// Taken from the buffer, and not yet written.
    unwritten: Batch,
}

struct Shared {
    settings: Settings,
    started_ms: u64,
    buffer: Mutex<Buffer>,
    writer: Mutex<Writer>,
    has_news: Notify,
    searches: Arc<Semaphore>,
}

impl Shared {
    /// Writes everything that has been recorded so far. Blocks.
    fn flush(&self) -> io::Result<()> {
        if self.settings.keep_ms.is_none() {
            return store::delete(&self.settings.directory);
        }
        let Writer { store, unwritten } = &mut *self.writer.lock();
        if store.take_if(|store| store.has_lost_files()).is_some() {
            self.buffer.lock().coverage.lose_until(clock::wall_ms());
        }
        let store = match store {
            Some(store) => store,
            None => store.insert(Store::open(self.settings.clone(), self.started_ms)?),
        };
        self.write(store, unwritten).inspect_err(|_| store.withdraw_coverage())
    }

    fn write(&self, store: &mut Store, unwritten: &mut Batch) -> io::Result<()> {
        store.append(unwritten)?;
        {
            let mut buffer = self.buffer.lock();
            *unwritten = std::mem::take(&mut buffer.batch);
            store.coverage.merge(&buffer.coverage);
        }
        store.append(unwritten)?;
        *unwritten = Batch::default();
        store.maintain(clock::wall_ms())
    }

    fn search(&self, query: &Query) -> io::Result<Found> {
        let deadline = clock::now() + SEARCH_TIME;
        let flushed = self.flush();
        let snapshot = self.writer.lock().store.as_ref().map(Store::snapshot);
        let Some(snapshot) = snapshot else { return flushed.map(|()| Found::default()) };
        let mut snapshot = snapshot?;
        if flushed.is_err() {
            snapshot.coverage.lose_until(clock::wall_ms());
        }
        Ok(search(snapshot, query, || clock::now() >= deadline))
    }

    async fn write_forever(self: Arc<Self>) {
        let idle_ms = self.settings.keep_ms.map_or(IDLE_MS_MAX, |_| self.settings.segment_ms().min(IDLE_MS_MAX));
        let mut is_failing = false;
        loop {
            let shared = Arc::clone(&self);
            let result = runtime::spawn_blocking(move || shared.flush()).await.map_err(io::Error::other).flatten();
            match &result {
                Ok(()) if self.settings.keep_ms.is_none() => return,
                Err(error) if !is_failing => {
                    let directory = self.settings.directory.display();
                    tracing::warn!(code = "pull_log_failed", %directory, %error, "cannot record pulls; will retry");
                }
                _ => {}
            }
            is_failing = result.is_err();
            tokio::time::sleep(WRITE_INTERVAL).await;
            let _elapsed = tokio::time::timeout(Duration::from_millis(idle_ms), self.has_news.notified()).await;
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct PullLog(Arc<Shared>);

impl PullLog {
    /// The files are opened in the background, so a node serves pulls even if that fails.
    pub fn start(settings: Settings, tasks: &Tasks) -> PullLog {
        let shared = Arc::new(Shared {
            settings,
            started_ms: clock::wall_ms(),
            buffer: Mutex::default(),
            writer: Mutex::default(),
            has_news: Notify::new(),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
        });
        let log = PullLog(Arc::clone(&shared));
        let shutdown = tasks.token();
        tasks.supervise("pull log", move || {
            let writing = shutdown.clone().run_until_cancelled_owned(Arc::clone(&shared).write_forever());
            async move { writing.await.unwrap_or_default() }
        });
        log
    }

    /// For how long pulls are kept. `None` if the log is off.
    pub fn keep_ms(&self) -> Option<u64> {
        self.0.settings.keep_ms
    }

    /// Never waits for the disk.
    pub fn record(&self, pull: &Pull<&str>) {
        if self.0.settings.keep_ms.is_none() {
            return;
        }
        let mut buffer = self.0.buffer.lock();
        let at_ms = clock::wall_ms();
        if buffer.batch.bytes.len() >= BUFFER_BYTES_MAX {
            return buffer.coverage.lose_until(at_ms);
        }
        let number = if buffer.last.at_ms == at_ms { buffer.last.number.wrapping_add(1) } else { 0 };
        let position = Position { at_ms, number };
        let is_first = buffer.batch.period.is_none();
        buffer.batch.push(position, pull);
        buffer.last = position;
        drop(buffer);
        if is_first {
            self.0.has_news.notify_one();
        }
    }

    /// Remembers when a node's log was lost to the cluster. The first call for a node counts.
    pub fn record_removal(&self, node: u64, member: String) {
        let removal = Removal { member, at_ms: clock::wall_ms() };
        self.0.buffer.lock().coverage.removals.entry(node).or_insert(removal);
        self.0.has_news.notify_one();
    }

    /// Remembers that the run with this fencing token has recorded its pulls.
    pub fn record_boot(&self, boot: Boot) {
        self.0.buffer.lock().coverage.boot = boot.0;
        self.0.has_news.notify_one();
    }

    /// Includes every pull that has been recorded. It waits for other searches, so the caller needs a deadline.
    #[boxed]
    pub async fn search(&self, query: Query) -> io::Result<Found> {
        let permit = Arc::clone(&self.0.searches).acquire_owned().await.map_err(io::Error::other)?;
        let shared = Arc::clone(&self.0);
        let searching = runtime::spawn_blocking(move || {
            let _permit = permit;
            shared.search(&query)
        });
        searching.await.map_err(io::Error::other)?
    }

    /// Writes the last pulls at shutdown.
    #[boxed]
    pub async fn finish(&self) {
        let shared = Arc::clone(&self.0);
        let syncing = runtime::spawn_blocking(move || {
            shared.flush()?;
            shared.writer.lock().store.as_mut().map_or(Ok(()), Store::save_size)
        });
        if !matches!(tokio::time::timeout(SHUTDOWN_TIMEOUT, syncing).await, Ok(Ok(Ok(())))) {
            tracing::warn!(code = "pull_log_failed", "cannot write the pull log; the latest pulls may be missing");
        }
    }
}

//! The node-local index behind searches by advisory and package. It holds nothing that the state and the blob store
//! cannot provide again, and only what searches have needed.
//!
//! ```text
//! summaries   the package sets of each repository, from the state
//! terms       the advisories and packages of each document, from the blob store
//! ```

pub(crate) mod summaries;
pub(crate) mod terms;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use domain::{ByteRange, Digest, RepositoryName};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gates::scan_documents::ScanDocuments;
use runtime::{TaskKind, Tasks};
use scans::document::COMPRESSED_BYTES_MAX;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use self::summaries::Summaries;
use self::terms::{DocumentKind, Terms};
use crate::Error;

/// About 150 million entries of documents.
const TERMS_BYTES_MAX: usize = 256 << 20;
const CONCURRENT_READS: usize = 4;
const PREFETCHES_MAX: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Tables {
    pub(crate) summaries: Summaries,
    pub(crate) terms: Terms,
}

impl Tables {
    pub(crate) fn is_full(&self) -> bool {
        self.terms.bytes() >= TERMS_BYTES_MAX
    }
}

pub struct Index {
    /// Searches take turns, so that they use one core at most.
    tables: Arc<Mutex<Tables>>,
    /// Held by the task that adds documents.
    loader: Arc<Mutex<()>>,
    prefetches: Arc<Semaphore>,
    tasks: Tasks,
}

impl Index {
    pub fn new(tasks: Tasks) -> Index {
        let prefetches = Arc::new(Semaphore::new(PREFETCHES_MAX));
        Index { tables: Arc::default(), loader: Arc::default(), prefetches, tasks }
    }

    /// Runs `search` on a blocking thread.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        search: impl FnOnce(&mut Tables) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let mut tables = Arc::clone(&self.tables).lock_owned().await;
        runtime::spawn_blocking(move || search(&mut tables)).await?
    }

    /// Adds the documents that this node stores, and skips the unreadable ones. Returns false if that has not ended
    /// within `wait`. Once it has started, it continues without the caller.
    pub(crate) async fn load(
        &self,
        blobs: blobs::Handle,
        replication: replication::Handle,
        kind: DocumentKind,
        documents: HashSet<Digest>,
        wait: Duration,
    ) -> bool {
        let loader = Loader { tables: Arc::clone(&self.tables), blobs, replication, kind };
        let shutdown = self.tasks.token();
        let loading = async {
            let turn = Arc::clone(&self.loader).lock_owned().await;
            let task = self.tasks.spawn(TaskKind::Transfer, "findings index", async move {
                let _turn = turn;
                shutdown.run_until_cancelled(loader.add_all(documents)).await;
            });
            drop(task.await);
        };
        timeout(wait, loading).await.is_ok()
    }

    /// Reads findings in the background, for a page that could not wait for them and is about to be rendered again.
    pub(crate) fn prefetch(&self, documents: ScanDocuments, repository: RepositoryName, document: Digest) {
        let Ok(permit) = Arc::clone(&self.prefetches).try_acquire_owned() else { return };
        let shutdown = self.tasks.token();
        self.tasks.spawn(TaskKind::Transfer, "findings", async move {
            let _permit = permit;
            drop(shutdown.run_until_cancelled(documents.findings(&repository, document, READ_TIMEOUT)).await);
        });
    }
}

struct Loader {
    tables: Arc<Mutex<Tables>>,
    blobs: blobs::Handle,
    replication: replication::Handle,
    kind: DocumentKind,
}

impl Loader {
    async fn add_all(&self, documents: HashSet<Digest>) {
        stream::iter(documents).for_each_concurrent(CONCURRENT_READS, |digest| self.add(digest)).await;
    }

    async fn add(&self, digest: Digest) {
        let tables = self.tables.lock().await;
        if tables.is_full() || tables.terms.number(&digest).is_some() {
            return;
        }
        drop(tables);
        let Ok(Some(body)) = timeout(READ_TIMEOUT, self.read_local(digest)).await else { return };
        let tables = Arc::clone(&self.tables);
        let kind = self.kind;
        let insert = move || {
            if let Ok(entries) = kind.entries(&body) {
                tables.blocking_lock().terms.insert(digest, entries);
            }
        };
        drop(runtime::spawn_blocking(insert).await);
    }

    async fn read_local(&self, digest: Digest) -> Option<Vec<u8>> {
        let replica = self.replication.readable_replica(digest)?;
        let size = Some(replica.size).filter(|size| *size <= COMPRESSED_BYTES_MAX as u64)?;
        // In a shared bucket, this region can reach files that strict residency keeps from it.
        if replica.section.is_some() && self.replication.is_barred(digest).await {
            return None;
        }
        let chunks = self.blobs.read(replica, ByteRange { start: 0, end: size }).await.ok()?;
        chunks.map_ok(|chunk| chunk.to_vec()).try_concat().await.ok()
    }
}

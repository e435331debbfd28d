//! A marker file that makes the next start check the log and state for corruption.
//!
//! redb panics on some kinds of corruption, then panics again while unwinding, which aborts the process. Without the
//! marker the node would crash-loop with no explanation.

use std::path::Path;

use kv::database::{self, Database};
use runtime::ThreadPool;
use runtime::threads::JobError;

use super::Error;

/// An empty file in the data directory.
const FILE_NAME: &str = "suspected";
/// Name prefix of the threads that access the log and state.
const THREAD_PREFIX: &str = "raft-";
/// Database cache size during the check.
const CACHE_BYTES: usize = 1 << 20;

/// Writes the marker if the current thread accesses the log or state. Call it from a panic hook, because the process
/// may abort.
pub fn record_panic(data: &Path) {
    if std::thread::current().name().is_some_and(|name| name.starts_with(THREAD_PREFIX)) {
        create(data);
    }
}

pub(super) fn create(data: &Path) {
    // Best effort: the process is already failing.
    std::fs::write(data.join(FILE_NAME), b"").ok();
}

pub(super) fn exists(data: &Path) -> bool {
    data.join(FILE_NAME).exists()
}

/// Removes the marker once the files are verified or replaced.
pub(super) fn clear(data: &Path) {
    // A leftover marker only costs one more check.
    std::fs::remove_file(data.join(FILE_NAME)).ok();
}

/// Verifies an entire database file, and returns a description of any corruption.
pub(super) async fn find_corruption(path: &Path, tables: &'static [&'static str]) -> Result<Option<String>, Error> {
    tracing::info!(
        path = %path.display(),
        "previous run crashed in the Raft log or state; checking the file for corruption"
    );
    let check = {
        let path = path.to_owned();
        move || Database::open(&path, CACHE_BYTES, tables)?.check()
    };
    Ok(catch_corruption("check", path, check).await?.err())
}

/// Runs `read` on its own thread, because redb panics on some kinds of corruption. The inner error describes it.
pub(super) async fn catch_corruption<T: Send + 'static>(
    thread: &'static str,
    path: &Path,
    read: impl FnOnce() -> Result<T, database::Error> + Send + 'static,
) -> Result<Result<T, String>, Error> {
    match ThreadPool::new(thread, 1).start(read).await {
        Ok(Ok(value)) => Ok(Ok(value)),
        Ok(Err(database::Error::Corrupt { detail } | database::Error::Format { detail }))
        | Err(JobError::Panicked(detail)) => Ok(Err(detail)),
        Ok(Err(error)) => Err(Error::Storage { detail: format!("{}: {error}", path.display()) }),
        Err(lost) => Err(Error::Storage { detail: lost.to_string() }),
    }
}

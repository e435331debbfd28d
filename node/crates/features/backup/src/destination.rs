//! Opens a destination, and runs its blocking calls on threads of its own.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use backup_format::layout::{self, REPAIRED};
use backup_format::name::Series;
use blobs::BucketConfig;
use domain::Digest;
use parking_lot::{Mutex, MutexGuard};
use runtime::ThreadPool;
use runtime::clock::{self, Instant};
use tokio::sync::Semaphore;

use crate::bucket::Bucket;
use crate::directory::{Directory, Disks};
use crate::storage::Storage;

const THREADS_MAX: usize = 32;
/// Requests to a bucket have shorter deadlines of their own. This one is for a mount that hangs.
const CALL_MAX: Duration = Duration::from_hours(1);
/// How long a reader may miss a copy that a node has repaired.
const REPAIRS_AGE_MAX: Duration = Duration::from_mins(1);

#[derive(Clone)]
pub enum Location {
    Directory(PathBuf),
    Bucket(BucketConfig),
}

impl Location {
    /// Formats "cannot ACTION LOCATION: REASON".
    pub fn describe(&self, action: &str, error: &io::Error) -> String {
        format!("cannot {action} {self}: {}", reason(error))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => write!(f, "{}", path.display()),
            Location::Bucket(bucket) => f.write_str(&bucket.url),
        }
    }
}

pub(crate) fn reason(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(_) => domain::text::describe_io_error(error),
        None => error.to_string(),
    }
}

/// A directory or bucket with backups. Methods that are not async block. Cheap to clone.
#[derive(Clone)]
pub struct Destination {
    pub(crate) storage: Arc<dyn Storage>,
    threads: ThreadPool,
    calls: Arc<Semaphore>,
    repairs: Arc<Mutex<Repairs>>,
}

#[derive(Default)]
struct Repairs {
    listed_at: Option<Instant>,
    newest_copy: HashMap<Digest, u32>,
    /// When the last of them was stored, by the destination's clock.
    last_ms: u64,
}

impl Destination {
    /// Opens the destination for reading. Sends no request.
    pub fn open(location: &Location) -> io::Result<Destination> {
        Destination::open_as(location, None)
    }

    pub(crate) fn open_as(location: &Location, writer: Option<(Series, Disks)>) -> io::Result<Destination> {
        Ok(Destination::new(match location {
            Location::Directory(path) => Arc::new(Directory::new(path, writer)?),
            Location::Bucket(bucket) => Arc::new(Bucket::connect(bucket, writer.map(|(series, _)| series))?),
        }))
    }

    pub(crate) fn new(storage: Arc<dyn Storage>) -> Destination {
        let threads = ThreadPool::batched("backup", THREADS_MAX);
        Destination { storage, threads, calls: Arc::new(Semaphore::new(THREADS_MAX)), repairs: Arc::default() }
    }

    /// A caller may stop waiting at any time. A call that hangs keeps its permit, so no work queues up behind it.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Destination) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let destination = self.clone();
        let call = async move {
            let permit = Arc::clone(&self.calls).acquire_owned().await.map_err(io::Error::other)?;
            let job = self.threads.start(move || {
                let _permit = permit;
                work(&destination)
            });
            job.await.map_err(io::Error::other)?
        };
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "it has not responded for an hour");
        tokio::time::timeout(CALL_MAX, call).await.map_err(timed_out)?
    }

    /// The number of a blob's last copy, which is 0 unless the blob has been repaired.
    pub(crate) fn newest_copy(&self, digest: &Digest) -> io::Result<u32> {
        Ok(self.repairs()?.newest_copy.get(digest).copied().unwrap_or(0))
    }

    /// By the destination's clock, or 0 if no blob has been repaired.
    pub(crate) fn last_repair_ms(&self) -> io::Result<u64> {
        Ok(self.repairs()?.last_ms)
    }

    fn repairs(&self) -> io::Result<MutexGuard<'_, Repairs>> {
        let mut repairs = self.repairs.lock();
        if repairs.listed_at.is_none_or(|at| at.elapsed() > REPAIRS_AGE_MAX) {
            let mut listed = Repairs { listed_at: Some(clock::now()), ..Repairs::default() };
            for object in self.storage.list(REPAIRED)?.objects {
                if let Some((digest, copy)) = layout::parse_numbered(&object.name) {
                    let newest = listed.newest_copy.entry(digest).or_default();
                    *newest = copy.max(*newest);
                    listed.last_ms = listed.last_ms.max(object.modified_ms);
                }
            }
            *repairs = listed;
        }
        Ok(repairs)
    }

    pub(crate) fn record_repair(&self, digest: Digest, copy: u32) {
        self.repairs.lock().newest_copy.insert(digest, copy);
    }

    /// Makes the next call of [`Destination::newest_copy`] see the repairs of other nodes.
    pub(crate) fn forget_repairs(&self) {
        self.repairs.lock().listed_at = None;
    }
}

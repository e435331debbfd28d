//! Opens the configured destination, and runs its blocking calls on one thread of their own.

use std::io;
use std::sync::Arc;

use runtime::ThreadPool;
use tls::ClusterKey;
use tokio::sync::Mutex;

use super::bucket::Bucket;
use super::destination::Destination;
use super::directory::Directory;
use crate::config::{Config, describe_io_error};

/// Blocks.
pub(super) fn open(config: &Config) -> io::Result<Box<dyn Destination>> {
    if let Some(problem) = config.backup_overlap(true) {
        return Err(io::Error::other(format!("backup.directory {problem}")));
    }
    match (config.backup.bucket_config(), &config.backup.directory) {
        (Some(bucket), _) => Ok(Box::new(Bucket::connect(&bucket)?)),
        (None, Some(path)) => Ok(Box::new(Directory::new(path, &config.storage.data)?)),
        (None, None) => Err(io::Error::other("neither backup.directory nor backup.bucket is set")),
    }
}

/// Formats "cannot ACTION DESTINATION: REASON".
pub(super) fn describe(config: &Config, action: &str, error: &io::Error) -> String {
    let reason = match error.raw_os_error() {
        Some(_) => describe_io_error(error),
        None => error.to_string(),
    };
    format!("cannot {action} {}: {reason}", config.backup.destination().as_deref().unwrap_or("the backups"))
}

/// A caller may stop waiting at any time. A call that hangs keeps the lock, so no work queues up behind it.
pub(super) struct Worker {
    config: Arc<Config>,
    thread: ThreadPool,
    destination: Arc<Mutex<Option<Box<dyn Destination>>>>,
}

impl Worker {
    pub(super) fn new(config: Arc<Config>) -> Worker {
        Worker { config, thread: ThreadPool::new("backup", 1), destination: Arc::default() }
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce(&mut dyn Destination) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let (mut slot, config) = (Arc::clone(&self.destination).lock_owned().await, Arc::clone(&self.config));
        let job = self.thread.start(move || {
            let destination = slot.take().map_or_else(|| open(&config), Ok)?;
            work(slot.insert(destination).as_mut())
        });
        let result = job.await.map_err(io::Error::other).flatten();
        result.map_err(|error| describe(&self.config, action, &error) + "; check the destination")
    }

    pub(super) async fn read_key(&self) -> Result<Option<ClusterKey>, String> {
        let config = Arc::clone(&self.config);
        let key = self.run("open", move |_| Ok(config.backup.read_key())).await?;
        key.map_err(|reason| format!("{reason}; correct backup.key_file"))
    }
}

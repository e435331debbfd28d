//! Tests of upload sessions.

use std::time::Duration;

use runtime::{Tasks, ThreadPool, clock};

use super::*;
use crate::disk::Reserve;
use crate::disk::format::format;
use crate::store::Config;

/// Whether `work` resets the stall time of another, blocked job.
async fn resets_stall_time<T: Send + 'static>(threads: &ThreadPool, work: impl FnOnce() -> T + Send + 'static) -> bool {
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    let waiting = threads.start(move || blocked.recv().is_err());
    while threads.stalled_for() < Duration::from_millis(5) {
        std::thread::yield_now();
    }
    let before = clock::now();
    threads.start(work).await.unwrap();
    let was_reset = threads.stalled_for() <= before.elapsed();
    drop(release);
    waiting.await.unwrap() && was_reset
}

#[tokio::test]
async fn syncs_and_deletions_reset_stall_time_but_statvfs_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = domain::ClusterId([7; 16]);
    let mut config = Config::new(directory.path().join("blobs"), cluster, directory.path().join("index"));
    (config.reserve, config.upload_idle) = (Reserve::Bytes(0), Duration::ZERO);
    format(&config.root, cluster, false).unwrap();
    let threads = ThreadPool::new("test", 8);
    let store = Arc::new(Store::open(&config, Tasks::new(), threads.clone()).unwrap());
    let uploads = Arc::new(Uploads::open(&store, &config).unwrap());
    let repository = RepositoryName::parse("a").unwrap();
    let key = create(&uploads, SessionKey([1; 16]), repository, None, TenantId::default()).await.unwrap();
    let mut guard = acquire(&uploads, key).await.unwrap();
    assert!(reopen(&uploads, &mut guard, None).await.unwrap().is_some(), "the staging file is created");
    drop(guard);
    let measuring = Arc::clone(&store);
    assert!(!resets_stall_time(&threads, move || measuring.disk.measure()).await);
    let path = store.layout.upload(key);
    let syncing = path.clone();
    assert!(resets_stall_time(&threads, move || crate::disk::sync_written(&File::open(syncing).unwrap(), 0)).await);
    let deleting = Arc::clone(&uploads);
    assert!(resets_stall_time(&threads, move || deleting.reclaim(1)).await);
    assert!(!path.exists(), "the idle upload was evicted");
}

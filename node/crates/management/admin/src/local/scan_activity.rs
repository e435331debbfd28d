//! The scan workers that use this node. They are kept in memory, so that an idle worker causes no Raft writes.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::Semaphore;

use crate::types::ScanWorker;

const WORKERS_MAX: usize = 1_000;
/// A worker that has been silent for longer is not listed.
pub(crate) const LISTED_MS: u64 = 24 * 3_600_000;
/// Each can take several times the 64 MiB that a submission may have.
const DECODES_MAX: usize = 2;

/// The account, the name and the scanner. Two scanners on one host must not look like an upgrade with each request.
type Key = (String, String, String);

pub struct ScanActivity {
    /// With the time of the last request.
    workers: Mutex<BTreeMap<Key, (ScanWorker, Instant)>>,
    /// A permit for each submission that is being decoded.
    pub(crate) decodes: Semaphore,
}

impl Default for ScanActivity {
    fn default() -> ScanActivity {
        ScanActivity { workers: Mutex::default(), decodes: Semaphore::new(DECODES_MAX) }
    }
}

fn key(worker: &ScanWorker) -> Key {
    (worker.account.clone(), worker.name.clone(), worker.scanner.clone())
}

impl ScanActivity {
    /// True if the worker's last request described it in the same way.
    pub(crate) fn is_known(&self, worker: &ScanWorker) -> bool {
        self.workers.lock().get(&key(worker)).is_some_and(|(known, _)| known == worker)
    }

    pub(crate) fn record(&self, worker: ScanWorker) {
        let mut workers = self.workers.lock();
        workers.insert(key(&worker), (worker, clock::now()));
        if workers.len() > WORKERS_MAX {
            let oldest = workers.iter().min_by_key(|(_, (_, seen))| *seen).map(|(key, _)| key.clone());
            workers.retain(|key, _| Some(key) != oldest.as_ref());
        }
    }

    /// Lists each worker with its latest scanner.
    pub(crate) fn workers(&self) -> Vec<ScanWorker> {
        let workers = self.workers.lock();
        let with_age = |(worker, seen): &(ScanWorker, Instant)| ScanWorker {
            seen_ago_ms: clock::elapsed_ms(*seen),
            ..worker.clone()
        };
        let mut listed: Vec<ScanWorker> =
            workers.values().map(with_age).filter(|worker| worker.seen_ago_ms <= LISTED_MS).collect();
        listed.sort_by_cached_key(|worker| (worker.account.clone(), worker.name.clone(), worker.seen_ago_ms));
        listed.dedup_by(|next, first| next.account == first.account && next.name == first.name);
        listed
    }
}

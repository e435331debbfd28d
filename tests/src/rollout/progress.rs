//! What the clients of one rollout share: it throttles, holds and counts their transfers, and collects their failures.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use super::fleet::{Fleet, Pace};
use super::outcome::{Failure, Failures};
use crate::content::Random;

/// A transfer sleeps once per piece. Large pieces keep the cost of the timers low.
pub(super) const PIECE_BYTES: usize = 128 * 1024;
const BYTES_PER_SECOND_MIN: u64 = 256 * 1024;
const BYTES_PER_SECOND_MAX: u64 = 1024 * 1024;
/// With [`Pace::Held`], this many connections are opened at a time, and this many transfers continue at a time. An
/// unoptimised node on a busy machine then meets its own deadlines.
const TURNS: usize = 32;

pub(super) struct Progress {
    pub(super) fleet: Fleet,
    /// The transfers that have begun. Each one's number seeds its rate.
    begun: AtomicU64,
    transfers: AtomicUsize,
    peak_transfers: AtomicUsize,
    connecting: Semaphore,
    /// Has no permits until [`Progress::release`].
    continuing: Semaphore,
    failures: Mutex<Failures>,
    longest_waits: Mutex<BTreeMap<&'static str, Duration>>,
}

impl Progress {
    pub(super) fn new(fleet: Fleet) -> Progress {
        Progress {
            fleet,
            begun: AtomicU64::new(0),
            transfers: AtomicUsize::new(0),
            peak_transfers: AtomicUsize::new(0),
            connecting: Semaphore::new(TURNS),
            continuing: Semaphore::new(0),
            failures: Mutex::default(),
            longest_waits: Mutex::default(),
        }
    }

    /// The caller keeps the result until it is connected.
    pub(super) async fn turn_to_connect(&self) -> Option<SemaphorePermit<'_>> {
        if self.fleet.pace == Pace::Held { self.connecting.acquire().await.ok() } else { None }
    }

    /// Counts a transfer until the result is dropped. With [`Pace::Held`], waits until the transfer may continue.
    pub(super) async fn begin_transfer(&self) -> Transfer<'_> {
        let transfers = self.transfers.fetch_add(1, Ordering::Relaxed) + 1;
        self.peak_transfers.fetch_max(transfers, Ordering::Relaxed);
        let mut random = Random::new(self.begun.fetch_add(1, Ordering::Relaxed));
        let bytes_per_second = BYTES_PER_SECOND_MIN + random.below(BYTES_PER_SECOND_MAX - BYTES_PER_SECOND_MIN);
        let mut transfer = Transfer { progress: self, bytes_per_second, due: Instant::now(), _turn: None };
        if self.fleet.pace == Pace::Held {
            transfer._turn = self.continuing.acquire().await.ok();
        }
        transfer
    }

    pub(super) fn release(&self) {
        self.continuing.add_permits(TURNS);
    }

    pub(super) fn transfers(&self) -> usize {
        self.transfers.load(Ordering::Relaxed)
    }

    pub(super) fn peak_transfers(&self) -> usize {
        self.peak_transfers.load(Ordering::Relaxed)
    }

    pub(super) fn record(&self, failure: Failure) {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).add(failure);
    }

    pub(super) fn record_wait(&self, step: &'static str, wait: Duration) {
        let mut waits = self.longest_waits.lock().unwrap_or_else(PoisonError::into_inner);
        let longest = waits.entry(step).or_default();
        *longest = wait.max(*longest);
    }

    pub(super) fn longest_waits(&self) -> BTreeMap<&'static str, Duration> {
        self.longest_waits.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn failures(&self) -> Failures {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The transfer of one layer.
pub(super) struct Transfer<'a> {
    progress: &'a Progress,
    bytes_per_second: u64,
    /// When the link has carried the pieces so far.
    due: Instant,
    _turn: Option<SemaphorePermit<'a>>,
}

impl Transfer<'_> {
    /// Waits for the time that the next piece takes on the link. As on a real link, a stall is not made up for later.
    pub(super) async fn throttle(&mut self, bytes: usize) {
        if self.progress.fleet.pace == Pace::Throttled {
            let duration = Duration::from_micros(bytes as u64 * 1_000_000 / self.bytes_per_second);
            self.due = (self.due + duration).max(Instant::now());
            sleep_until(self.due).await;
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.progress.transfers.fetch_sub(1, Ordering::Relaxed);
    }
}

//! Disk faults, and the progress tracker that detects stalls.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};

/// Which storage is stalled or full. The log, state and blobs may share one physical disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The Raft log is stalled, so the node cannot acknowledge entries.
    Log,
    /// The state file is stalled.
    State,
    /// The blob store is stalled.
    Blobs,
    /// The disk with the log and state is full. Writes wait for free space.
    Full,
}

impl DiskFault {
    /// Describes the fault as a clause for an error message.
    pub fn description(self) -> &'static str {
        match self {
            DiskFault::Log => "the Raft log disk is stalled",
            DiskFault::State => "the state disk is stalled",
            DiskFault::Blobs => "the blob disk is stalled",
            DiskFault::Full => "the metadata disk is full",
        }
    }

    /// True if a leader with this fault cannot complete writes.
    pub fn blocks_writes(self) -> bool {
        self != DiskFault::Blobs
    }

    /// True if the node can persist neither log entries nor votes.
    pub(crate) fn blocks_log(self) -> bool {
        matches!(self, DiskFault::Log | DiskFault::Full)
    }
}

pub(crate) fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Tracks the operations on one file. They can block each other, so the disk counts as responsive while any of them
/// makes progress.
#[derive(Debug, Default)]
pub(crate) struct IoProgress {
    state: Mutex<ProgressState>,
}

#[derive(Debug, Default)]
struct ProgressState {
    active: usize,
    /// When the first operation started, or when any last made progress.
    last_progress: Option<Instant>,
}

/// Marks an operation as active until dropped.
pub(crate) struct IoGuard<'a>(&'a IoProgress);

impl IoProgress {
    pub(crate) fn begin(&self) -> IoGuard<'_> {
        let mut state = self.state.lock();
        if state.active == 0 {
            state.last_progress = Some(clock::now());
        }
        state.active += 1;
        IoGuard(self)
    }

    pub(crate) fn record_progress(&self) {
        self.state.lock().last_progress = Some(clock::now());
    }

    /// How long no active operation has made progress. Zero when idle.
    pub(crate) fn stalled_for(&self) -> Duration {
        let state = self.state.lock();
        let last = state.last_progress.filter(|_| state.active > 0);
        last.map_or(Duration::ZERO, |last| last.elapsed())
    }
}

impl IoGuard<'_> {
    pub(crate) fn record_progress(&self) {
        self.0.record_progress();
    }
}

impl Drop for IoGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.active -= 1;
        state.last_progress = Some(clock::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_for_stall(progress: &IoProgress) {
        while progress.stalled_for() < Duration::from_millis(5) {
            std::thread::yield_now();
        }
    }

    #[test]
    fn stall_requires_active_operations_without_progress() {
        let progress = IoProgress::default();
        assert_eq!(progress.stalled_for(), Duration::ZERO, "an idle disk is not stalled");
        let first = progress.begin();
        wait_for_stall(&progress);
        let since = clock::now();
        first.record_progress();
        assert!(progress.stalled_for() <= since.elapsed(), "progress resets the timer");
        wait_for_stall(&progress);
        let second = progress.begin();
        assert!(progress.stalled_for() >= Duration::from_millis(5), "starting another operation is not progress");
        let since = clock::now();
        drop(second);
        assert!(progress.stalled_for() <= since.elapsed(), "finishing an operation is progress");
        drop(first);
        assert_eq!(progress.stalled_for(), Duration::ZERO);
    }
}

//! The outcome of scheduled backups, shared with metrics and the status API.

use std::time::Duration;

use parking_lot::Mutex;

/// The state of this node's scheduled backups, for metrics and `cluster-cli status`.
#[derive(Debug, Default)]
pub(crate) struct Status(Mutex<Progress>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// `None` if scheduled backups are off.
    pub(crate) interval: Option<Duration>,
    /// Unix time of this member's newest backup, or 0 if there is none.
    pub(crate) last_success_ms: u64,
    /// Failed attempts since the process started.
    pub(crate) failures: u64,
    last_error: Option<String>,
}

impl Status {
    pub(crate) fn progress(&self) -> Progress {
        self.0.lock().clone()
    }

    /// Describes the last attempt, if it failed.
    pub(crate) fn problem(&self) -> Option<String> {
        self.0.lock().last_error.as_ref().map(|error| format!("scheduled backup failed: {error}"))
    }

    pub(super) fn enable(&self, interval: Duration) {
        self.0.lock().interval = Some(interval);
    }

    pub(super) fn record_success(&self, unix_ms: u64) {
        self.0.lock().last_success_ms = unix_ms;
    }

    pub(super) fn record_failure(&self, error: &str) {
        let mut progress = self.0.lock();
        progress.failures += 1;
        progress.last_error = Some(domain::text::escape(error).into_owned());
    }

    pub(super) fn clear_error(&self) {
        self.0.lock().last_error = None;
    }
}

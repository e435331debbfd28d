//! Tracks whether a result is being read, so that the task which produces it can rest.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::Notify;

/// How long demand lasts after a request.
const LINGER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Demand {
    last_request: Mutex<Option<Instant>>,
    resumed: Notify,
}

impl Demand {
    /// Returns true if this request ends an idle period.
    pub(crate) fn record(&self) -> bool {
        let was_idle = self.last_request.lock().replace(clock::now()).is_none_or(|at| at.elapsed() >= LINGER);
        if was_idle {
            self.resumed.notify_one();
        }
        was_idle
    }

    pub(crate) fn is_active(&self) -> bool {
        self.last_request.lock().is_some_and(|at| at.elapsed() < LINGER)
    }

    pub(crate) async fn resumed(&self) {
        self.resumed.notified().await;
    }
}

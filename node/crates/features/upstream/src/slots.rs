//! Limits the concurrent requests of a mirror. Under a rate limit, many requests would keep each other from passing it
//! in time, so only a few run after a 429.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};

const REQUESTS_MAX: usize = 64;
const LIMITED_REQUESTS_MAX: usize = 8;
/// How long a 429 counts.
const LIMIT_MEMORY: Duration = Duration::from_secs(60);

pub(crate) struct RequestSlots {
    all: Semaphore,
    while_limited: Semaphore,
    limited_at: Mutex<Option<Instant>>,
}

impl RequestSlots {
    pub(crate) fn new() -> RequestSlots {
        RequestSlots {
            all: Semaphore::new(REQUESTS_MAX),
            while_limited: Semaphore::new(LIMITED_REQUESTS_MAX),
            limited_at: Mutex::default(),
        }
    }

    pub(crate) fn record_limit(&self) {
        *self.limited_at.lock() = Some(clock::now());
    }

    pub(crate) async fn acquire(&self) -> [Option<SemaphorePermit<'_>>; 2] {
        let slot = self.all.acquire().await.ok();
        let is_limited = self.limited_at.lock().is_some_and(|at| at.elapsed() < LIMIT_MEMORY);
        let limited_slot = if is_limited { self.while_limited.acquire().await.ok() } else { None };
        [slot, limited_slot]
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn fewer_requests_run_after_a_rate_limit() {
        let slots = RequestSlots::new();
        let running = || Vec::from_iter(std::iter::from_fn(|| slots.acquire().now_or_never())).len();
        assert_eq!(running(), REQUESTS_MAX);
        slots.record_limit();
        assert_eq!(running(), LIMITED_REQUESTS_MAX);
    }
}

//! Bounds the requests whose client is not known yet: they wait for a body, a password check or an issuer's keys.
//!
//! A full pool never refuses a new request, because anyone could then block all logins by filling it. Instead it evicts
//! the oldest request of the address that has the most.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::fair_share::Client;
use itertools::Itertools as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::{ApiError, Overload};

const REQUESTS_MAX: usize = 256;
const DEADLINE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct UnauthenticatedPool(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    max: usize,
    last_id: u64,
    /// Oldest first. Dropping the sender evicts the request.
    waiting: BTreeMap<u64, (Client, oneshot::Sender<()>)>,
}

/// Removes a request from the pool when dropped.
struct Entry<'a>(&'a UnauthenticatedPool, u64);

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.0.0.lock().waiting.remove(&self.1);
    }
}

impl UnauthenticatedPool {
    pub(super) fn resize(&self, connections_max: usize) {
        self.0.lock().max = connections_max.div_ceil(8).min(REQUESTS_MAX);
    }

    /// Requests in the pool, and its size.
    pub(super) fn usage(&self) -> (usize, usize) {
        let requests = self.0.lock();
        (requests.waiting.len(), requests.max)
    }

    /// Runs `work`, which must be safe to cancel. Work that never waits, such as checking a token, does not enter the
    /// pool.
    pub(super) async fn run<T>(
        &self,
        address: &Client,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            result = work => result,
            failure = self.occupy(address) => Err(failure),
        }
    }

    async fn occupy(&self, address: &Client) -> ApiError {
        let (sender, evicted) = oneshot::channel();
        let _entry = Entry(self, self.0.lock().insert(address.clone(), sender));
        match tokio::time::timeout(DEADLINE, evicted).await {
            Ok(_) => ApiError::too_many(Overload::Logins, "too many unauthenticated requests are in progress; retry"),
            Err(_) => ApiError::unavailable(format!("authentication took more than {} s; retry", DEADLINE.as_secs())),
        }
    }
}

impl Requests {
    fn insert(&mut self, address: Client, sender: oneshot::Sender<()>) -> u64 {
        self.last_id += 1;
        self.waiting.insert(self.last_id, (address, sender));
        if self.waiting.len() > self.max {
            let counts = self.waiting.values().counts_by(|(address, _)| address);
            // `max_by_key` returns the last of equal elements, which is the oldest here.
            if let Some((&id, _)) = self.waiting.iter().rev().max_by_key(|(_, (address, _))| counts[address]) {
                self.waiting.remove(&id);
            }
        }
        self.last_id
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// Runs requests, each given as its address and duration in seconds, in a pool of size three.
    async fn statuses(requests: &[(u8, u64)]) -> Vec<u16> {
        let pool = UnauthenticatedPool::default();
        pool.resize(24);
        let run = async |&(address, seconds): &(u8, u64)| {
            let work = async {
                if seconds > 0 {
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                }
                Ok(200)
            };
            let result = pool.run(&Client::from_address([192, 0, 2, address].into()), work).await;
            result.unwrap_or_else(|failure| failure.into_response().status().as_u16())
        };
        let statuses = join_all(requests.iter().map(run)).await;
        assert_eq!(pool.usage(), (0, 3));
        statuses
    }

    #[tokio::test(start_paused = true)]
    async fn full_pool_evicts_the_oldest_request_of_the_busiest_address() {
        assert_eq!(statuses(&[(1, 1), (2, 1), (2, 1), (3, 1)]).await, [200, 429, 200, 200]);
        assert_eq!(statuses(&[(1, 1), (2, 1), (3, 1), (4, 1)]).await, [429, 200, 200, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_never_waits_evicts_nothing() {
        assert_eq!(statuses(&[(1, 1), (1, 1), (1, 1), (1, 0)]).await, [200; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn unauthenticated_work_ends_at_the_deadline() {
        assert_eq!(statuses(&[(1, 14), (1, 16)]).await, [200, 503]);
    }
}

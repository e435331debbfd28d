//! Bounds the requests whose client is not known yet: they wait for a body, a password check or an issuer's keys.
//!
//! A full pool never refuses a new request, because anyone could then block all logins by filling it. Instead it evicts
//! the oldest request of the address that has the most.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use domain::fair_share::Client;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::{ApiError, Overload};

/// A request takes one slot for each such part of the body that it may buffer, and at least one.
const SLOT_BYTES: usize = 8 * 1024;
const DEADLINE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct UnauthenticatedPool(Mutex<Requests>);

#[derive(Debug, Default)]
struct Requests {
    slots_max: usize,
    slots_taken: usize,
    last_id: u64,
    /// Only addresses with requests have an entry.
    addresses: HashMap<Client, AddressRequests>,
}

#[derive(Debug, Default)]
struct AddressRequests {
    slots: usize,
    /// Oldest first, each with its number of slots. Dropping the sender evicts the request.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
}

/// Removes a request from the pool when dropped.
struct Entry<'a>(&'a UnauthenticatedPool, &'a Client, u64);

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(self.1, self.2);
    }
}

impl UnauthenticatedPool {
    /// A whole fleet may log in at once, with one connection for each machine.
    pub(super) fn resize(&self, connections_max: usize) {
        self.0.lock().slots_max = connections_max.div_ceil(2);
    }

    /// Slots in use, and the size of the pool.
    pub(super) fn usage(&self) -> (usize, usize) {
        let requests = self.0.lock();
        (requests.slots_taken, requests.slots_max)
    }

    /// Runs `work`, which buffers up to `body_bytes` and must be safe to cancel. Work that never waits, such as
    /// checking a token, does not enter the pool.
    pub(super) async fn run<T>(
        &self,
        address: &Client,
        body_bytes: usize,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            result = work => result,
            failure = self.occupy(address, body_bytes) => Err(failure),
        }
    }

    async fn occupy(&self, address: &Client, body_bytes: usize) -> ApiError {
        let (sender, evicted) = oneshot::channel();
        let _entry = Entry(self, address, self.0.lock().insert(address, body_bytes, sender));
        match tokio::time::timeout(DEADLINE, evicted).await {
            Ok(_) => ApiError::too_many(Overload::Logins, "too many unauthenticated requests are in progress; retry"),
            Err(_) => ApiError::unavailable(format!("authentication took more than {} s; retry", DEADLINE.as_secs())),
        }
    }
}

impl Requests {
    fn insert(&mut self, address: &Client, body_bytes: usize, sender: oneshot::Sender<()>) -> u64 {
        // Even a small pool must hold several large requests.
        let slots = body_bytes.div_ceil(SLOT_BYTES).min(self.slots_max / 8).max(1);
        self.last_id += 1;
        self.slots_taken += slots;
        let requests = self.addresses.entry(address.clone()).or_default();
        requests.slots += slots;
        requests.waiting.insert(self.last_id, (slots, sender));
        while self.slots_taken > self.slots_max
            && let Some((address, id)) = self.oldest_of_busiest_address()
        {
            self.remove(&address, id);
        }
        self.last_id
    }

    fn oldest_of_busiest_address(&self) -> Option<(Client, u64)> {
        let oldest = |requests: &AddressRequests| requests.waiting.keys().next().copied();
        let busiest = self.addresses.iter().max_by_key(|(_, requests)| (requests.slots, Reverse(oldest(requests))));
        busiest.and_then(|(address, requests)| Some((address.clone(), oldest(requests)?)))
    }

    fn remove(&mut self, address: &Client, id: u64) {
        let Some(requests) = self.addresses.get_mut(address) else { return };
        let Some((slots, _sender)) = requests.waiting.remove(&id) else { return };
        requests.slots -= slots;
        self.slots_taken -= slots;
        if requests.waiting.is_empty() {
            self.addresses.remove(address);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// Runs requests, each given as its address and duration in seconds, in a pool of size three.
    async fn statuses(requests: &[(u8, u64)]) -> Vec<u16> {
        let pool = UnauthenticatedPool::default();
        pool.resize(6);
        let run = async |&(address, seconds): &(u8, u64)| {
            let work = async {
                if seconds > 0 {
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                }
                Ok(200)
            };
            let result = pool.run(&Client::from_address([192, 0, 2, address].into()), 0, work).await;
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

    #[test]
    fn large_bodies_take_more_slots() {
        let mut requests = Requests { slots_max: 64, ..Requests::default() };
        let address = Client::from_address([192, 0, 2, 1].into());
        for _ in 0..20 {
            requests.insert(&address, 8 * SLOT_BYTES, oneshot::channel().0);
        }
        assert_eq!((requests.addresses[&address].waiting.len(), requests.slots_taken), (8, 64));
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

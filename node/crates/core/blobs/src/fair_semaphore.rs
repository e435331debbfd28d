//! A semaphore whose waiters take turns by tenant.
//!
//! Each tenant has only a few places in the shared FIFO queue, and its other waiters queue for those. A tenant's wait
//! therefore does not depend on how many waiters another has. A single tenant can still hold every permit.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::model::TenantId;

/// With fewer places per tenant, permits would stay free while its next waiters wake up.
const PLACES_MIN: usize = 8;

#[derive(Debug)]
pub(crate) struct FairSemaphore {
    pub(crate) permits: Arc<Semaphore>,
    places_per_tenant: usize,
    /// The places of each tenant that is waiting.
    places: Mutex<HashMap<TenantId, Weak<Semaphore>>>,
}

impl FairSemaphore {
    pub(crate) fn new(permits: usize) -> Self {
        FairSemaphore {
            permits: Arc::new(Semaphore::new(permits)),
            places_per_tenant: (permits / 4).max(PLACES_MIN),
            places: Mutex::default(),
        }
    }

    pub(crate) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Always returns a permit, because the semaphores are never closed.
    pub(crate) async fn acquire(&self, tenant: TenantId) -> Option<OwnedSemaphorePermit> {
        let _place = self.places_of(tenant).acquire_owned().await;
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    fn places_of(&self, tenant: TenantId) -> Arc<Semaphore> {
        let mut by_tenant = self.places.lock();
        if let Some(places) = by_tenant.get(&tenant).and_then(Weak::upgrade) {
            return places;
        }
        by_tenant.retain(|_, places| places.strong_count() > 0);
        let places = Arc::new(Semaphore::new(self.places_per_tenant));
        by_tenant.insert(tenant, Arc::downgrade(&places));
        places
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn tenant_overtakes_the_backlog_of_another() {
        let semaphore = FairSemaphore::new(0);
        let mut backlog: Vec<_> = (0..100).map(|_| Box::pin(semaphore.acquire(TenantId::of("busy")))).collect();
        assert!(backlog.iter_mut().all(|waiter| waiter.as_mut().now_or_never().is_none()));
        let mut other = Box::pin(semaphore.acquire(TenantId::of("other")));
        assert!(other.as_mut().now_or_never().is_none());
        semaphore.permits.add_permits(PLACES_MIN + 1);
        assert!(other.now_or_never().is_some());
        assert!(backlog.into_iter().all(|waiter| waiter.now_or_never().is_some()), "the busy tenant is served too");
    }
}

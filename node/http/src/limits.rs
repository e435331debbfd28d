//! The concurrency and memory limits of a listener. All of them can be changed at runtime.

use std::collections::HashMap;
use std::sync::Arc;

use domain::fair_share::Client;
use domain::limits::MANIFEST_BYTES_MAX;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use super::connection_limit::ConnectionLimiter;
use super::fair_share::{Account, Holder};
use super::pools::Pools;
use super::rate_limit::RateLimiter;
use super::settings::Settings;
use super::unauthenticated::UnauthenticatedPool;

/// Keyed by account, and also by address if the registry requires no login.
type Budgets = HashMap<(Account, Option<Client>), Arc<Semaphore>>;

/// The current limits and their usage. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Limits(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    settings: RwLock<Arc<Settings>>,
    manifest_bytes: RwLock<Arc<Semaphore>>,
    account_manifest_bytes: Mutex<Budgets>,
    unauthenticated: UnauthenticatedPool,
    pools: Arc<Pools>,
    connections: ConnectionLimiter,
    rates: RateLimiter,
}

impl Limits {
    pub fn new(settings: Settings) -> Self {
        let unauthenticated = UnauthenticatedPool::default();
        unauthenticated.resize(settings.connections_max);
        let connections = ConnectionLimiter::new(settings.connections_max);
        Limits(Arc::new(Shared {
            manifest_bytes: RwLock::new(Arc::new(Semaphore::new(settings.manifest_bytes_max))),
            account_manifest_bytes: Mutex::default(),
            unauthenticated,
            pools: Pools::new(&settings, connections.clone()),
            connections,
            rates: RateLimiter::default(),
            settings: RwLock::new(Arc::new(settings)),
        }))
    }

    /// Applies new limits. Admitted requests keep their permits, so usage can exceed a lowered limit until they finish.
    pub fn set(&self, settings: Settings) {
        self.0.pools.resize(&settings);
        self.0.connections.resize(settings.connections_max);
        self.0.unauthenticated.resize(settings.connections_max);
        let mut current = self.0.settings.write();
        if current.manifest_bytes_max != settings.manifest_bytes_max {
            let bytes = Arc::new(Semaphore::new(settings.manifest_bytes_max));
            *self.0.manifest_bytes.write() = bytes;
        }
        *current = Arc::new(settings);
    }

    pub fn settings(&self) -> Arc<Settings> {
        self.0.settings.read().clone()
    }

    pub fn close_idle_connections(&self) {
        self.0.connections.evict_all_idle();
    }

    /// True if a pull or a push is running, or has just begun.
    pub fn is_serving_clients(&self) -> bool {
        self.0.pools.is_serving_clients()
    }

    /// Permits in use and capacity, by pool.
    pub fn usage(&self) -> Vec<(&'static str, (usize, usize))> {
        let others = [("connections", self.0.connections.usage()), ("unauthenticated", self.0.unauthenticated.usage())];
        others.into_iter().chain(self.0.pools.usage()).collect()
    }

    /// How many requests and transfers exceeded a rate limit, by the limit's subject and the outcome.
    pub fn rate_limited(&self) -> Vec<(String, &'static str, u64)> {
        self.0.rates.counts()
    }

    /// Memory budget for manifests being received.
    pub(super) fn manifest_bytes(&self) -> Arc<Semaphore> {
        self.0.manifest_bytes.read().clone()
    }

    /// The part of [`Limits::manifest_bytes`] that one account may use: three quarters, and at least one whole
    /// manifest.
    pub(super) fn manifest_bytes_of(&self, holder: &Holder) -> Arc<Semaphore> {
        let bytes = (self.settings().manifest_bytes_max / 4 * 3).max(MANIFEST_BYTES_MAX);
        let key = (holder.account.clone(), (holder.account == Account::Open).then(|| holder.address.clone()));
        let mut budgets = self.0.account_manifest_bytes.lock();
        budgets.retain(|_, budget| Arc::strong_count(budget) > 1);
        budgets.entry(key).or_insert_with(|| Arc::new(Semaphore::new(bytes))).clone()
    }

    pub(super) fn unauthenticated(&self) -> &UnauthenticatedPool {
        &self.0.unauthenticated
    }

    pub(super) fn pools(&self) -> &Arc<Pools> {
        &self.0.pools
    }

    pub(super) fn rates(&self) -> &RateLimiter {
        &self.0.rates
    }

    pub(super) fn connections(&self) -> &ConnectionLimiter {
        &self.0.connections
    }
}

#[cfg(test)]
mod tests {
    use super::super::pools::Pool;
    use super::*;

    #[test]
    fn lowered_limits_apply_only_to_new_requests() {
        let limits = Limits::new(Settings { pulls_max: 2, ..Settings::default() });
        let enter = || limits.pools().try_acquire(Pool::Pulls, Client::from_address([127, 0, 0, 1].into()));
        let both = (enter().expect("free"), enter().expect("free"));
        let bytes = limits.manifest_bytes();
        limits.set(Settings { pulls_max: 1, manifest_bytes_max: 7, ..Settings::default() });
        assert!(enter().is_none());
        assert_eq!((bytes.available_permits(), limits.manifest_bytes().available_permits()), (64 << 20, 7));
        drop(both.0);
        assert!(enter().is_none(), "one request is still active");
        drop(both.1);
        assert!(enter().is_some());
        limits.set(Settings { pulls_max: 3, ..Settings::default() });
        assert!([enter(), enter(), enter()].iter().all(Option::is_some));
    }

    #[test]
    fn account_has_one_manifest_budget_at_all_its_addresses() {
        let limits = Limits::new(Settings::default());
        let budget = |name: &str, address: u8| {
            limits.manifest_bytes_of(&Holder {
                account: Account::Named(name.into()),
                address: Client::from_address([192, 0, 2, address].into()),
            })
        };
        let _held = budget("ada", 1).try_acquire_many_owned(48 << 20).expect("three quarters");
        assert_eq!([budget("ada", 2).available_permits(), budget("bob", 1).available_permits()], [0, 48 << 20]);
    }
}

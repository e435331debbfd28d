//! Caches the registry's users, robots and permissions, because every request needs them.

use std::sync::Arc;
use std::time::Duration;

use credentials::Signer;
use domain::Revision;
use domain::injected::{Bug, is_active};
use parking_lot::Mutex;
use runtime::clock::{self, Instant, elapsed_ms};
use state::access::AccessControl;
use state::view::{self, View};

use crate::keys::Keys;

/// The locally applied state, as [`AccessCache`] needs it.
pub trait LocalState {
    fn local_view(&self) -> Result<View, view::Error>;
    /// Changes whenever the permissions may have changed. `None` means that the cache must be bypassed.
    fn access_version(&self) -> Result<Option<u64>, view::Error>;
    fn applied_index(&self) -> u64;
    /// The revision at which cluster time last advanced, and when this node applied it or first saw it.
    fn last_tick_seen(&self) -> (Revision, Instant);
}

/// The permissions and the token signer. They are never older than an earlier read of the same state.
pub struct AccessCache<S> {
    state: Arc<S>,
    keys: Option<Keys>,
    cached: Mutex<Option<CachedAccess>>,
}

#[derive(Debug)]
struct CachedAccess {
    /// The cache key: the cluster topic's version and the revision of the last tick.
    key: (Option<u64>, Revision),
    /// The applied index when the tick was last read. Avoids reading the tick's row on every request.
    applied: u64,
    /// When the tick was first seen. Lets credentials expire even if ticks stop, as in a partitioned region.
    tick_seen_at: Instant,
    /// Cluster time at the tick.
    tick_ms: u64,
    /// The cluster time at which the next credential expires.
    next_expiry_ms: Option<u64>,
    /// `None` while the cluster has no signing secret.
    token_signer: Option<Signer>,
    access: Arc<AccessControl>,
}

impl CachedAccess {
    /// True if a credential has expired since this entry was cached.
    fn is_expired(&self) -> bool {
        let now_ms = self.tick_ms.saturating_add(elapsed_ms(self.tick_seen_at));
        self.next_expiry_ms.is_some_and(|end| end <= now_ms)
    }

    /// True if only time has passed, and no credential has expired. A tick then need not load every account again.
    fn is_reusable(&self, version: Option<u64>, now_ms: u64) -> bool {
        let unchanged = self.access.now_ms()..self.next_expiry_ms.unwrap_or(u64::MAX);
        version.is_some() && self.key.0 == version && unchanged.contains(&now_ms)
    }
}

impl<S: LocalState> AccessCache<S> {
    /// `keys` is `None` in a cluster without mTLS.
    pub fn new(state: Arc<S>, keys: Option<Keys>) -> Self {
        AccessCache { state, keys, cached: Mutex::default() }
    }

    pub fn get(&self) -> Result<Arc<AccessControl>, view::Error> {
        self.with_cached_access(|cached| cached.access.clone())
    }

    /// `None` while the cluster has no signing secret, or this node cannot unseal it.
    pub fn token_signer(&self) -> Result<Option<Signer>, view::Error> {
        self.with_cached_access(|cached| cached.token_signer.clone())
    }

    /// Cluster time at the last tick, plus the local time elapsed since.
    pub fn now_ms(&self) -> Result<u64, view::Error> {
        self.with_cached_access(|cached| cached.tick_ms.saturating_add(elapsed_ms(cached.tick_seen_at)))
    }

    fn with_cached_access<T>(&self, read: impl Fn(&CachedAccess) -> T) -> Result<T, view::Error> {
        let version = self.state.access_version()?;
        let applied = self.state.applied_index();
        let lock = || self.cached.lock();
        let cached_tick = lock()
            .as_ref()
            .filter(|cached| version.is_some() && cached.applied == applied)
            .map(|cached| (cached.key.1, cached.tick_seen_at));
        let (tick, tick_seen_at) = cached_tick.unwrap_or_else(|| self.state.last_tick_seen());
        let (key, mut cache) = ((version, tick), lock());
        if let Some(cached) = cache.as_mut().filter(|cached| key.0.is_some() && cached.key == key)
            // Security control: permission-cache-expiry
            && !cached.is_expired()
        {
            cached.applied = applied;
            return Ok(read(cached));
        }
        if is_active(Bug::KeepRights)
            && let Some(cached) = cache.as_ref().filter(|cached| cached.tick_seen_at.elapsed() < Duration::from_secs(5))
        {
            return Ok(read(cached));
        }
        let view = self.state.local_view()?;
        let tick_ms = view.cluster_time_ms()?;
        // A tick that has been applied meanwhile already includes the time since the previous one.
        let view_tick = view.recorded_hashes()?.pop().unwrap_or_default().0;
        let tick_seen_at = if view_tick == tick { tick_seen_at } else { clock::now() };
        let key = (version, view_tick);
        let now_ms = tick_ms.saturating_add(elapsed_ms(tick_seen_at));
        let (access, next_expiry_ms) = match cache.as_ref().filter(|cached| cached.is_reusable(version, now_ms)) {
            Some(cached) => {
                cached.access.set_now_ms(now_ms);
                (cached.access.clone(), cached.next_expiry_ms)
            }
            None => {
                let access = view.access()?;
                access.set_now_ms(now_ms);
                let next_expiry_ms = access.next_expiry_ms();
                (Arc::new(access), next_expiry_ms)
            }
        };
        let sealed = view.signing_key()?;
        drop(view);
        let token_signer = self.keys.as_ref().zip(sealed).and_then(|(keys, sealed)| keys.token_signer(&sealed));
        let cached = CachedAccess { key, applied, tick_seen_at, tick_ms, next_expiry_ms, token_signer, access };
        Ok(read(cache.insert(cached)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tick_keeps_the_snapshot_until_it_changes_or_a_credential_expires() {
        let cached = CachedAccess {
            key: (Some(7), Revision(5)),
            applied: 7,
            tick_seen_at: clock::now(),
            tick_ms: 100,
            next_expiry_ms: Some(200),
            token_signer: None,
            access: Arc::default(),
        };
        cached.access.set_now_ms(100);
        assert!(cached.is_reusable(Some(7), 199));
        for (version, now_ms) in [(Some(7), 200), (Some(7), 99), (Some(8), 150), (None, 150)] {
            assert!(!cached.is_reusable(version, now_ms), "{version:?} at {now_ms}");
        }
    }
}

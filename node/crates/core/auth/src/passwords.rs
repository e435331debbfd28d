//! Password verification and brute-force protection. A hash deliberately takes tens of milliseconds and 19 MiB, so few
//! run at once and results are cached. Failed attempts are rate limited by address, so an attacker cannot lock out
//! users elsewhere.
//!
//! Logins from one address are serialized, and each is counted before the next starts, so a rate-limited client cannot
//! use the cache to test passwords. Identical concurrent logins share one check, so a fleet behind one address does not
//! queue.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use credentials::{Signer, StoredCredential, hash_password};
use domain::Revision;
use domain::fair_share::Client;
use domain::role::is_user_name;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::access::AccessControl;
use state::rows::Principal;
use tokio::sync::{Mutex as AsyncMutex, OnceCell, Semaphore};
use tokio::time::timeout_at;

use crate::error::Error;
use crate::rate_limit::RateLimiter;

/// Bounds the memory that a flood of logins can use.
// Security control: password-hash-concurrency
const CONCURRENT_HASHES_MAX: usize = 4;
/// Unused per-address locks are pruned once there are this many.
const LOCK_PRUNE_THRESHOLD: usize = 256;
/// Total wait for the address lock and a hash permit.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const CACHE_TTL: Duration = Duration::from_mins(5);
/// Wrong passwords allowed per minute for one account from one address.
// Security control: account-failure-limit
const ACCOUNT_FAILURES_MAX: u32 = 10;
/// Wrong passwords allowed per minute from one address across all accounts.
const ADDRESS_FAILURES_MAX: u32 = 100;
/// The cache is cleared when it reaches this size.
const CACHE_ENTRIES_MAX: usize = 10_000;

/// Checks a secret against a stored hash. Blocks.
type Compare = Box<dyn Fn(StoredCredential<'_>, &str) -> bool + Send + Sync>;

pub(crate) struct PasswordVerifier {
    compare: Compare,
    hash_permits: Arc<Semaphore>,
    /// Derives cache keys with a random per-process key, so that the cache reveals no passwords.
    signer: Signer,
    /// Failures are cached too, so a client that repeats an outdated password uses only one attempt.
    cache: Mutex<HashMap<String, (bool, Instant)>>,
    account_limiter: RateLimiter<(String, Client)>,
    address_limiter: RateLimiter<Client>,
    address_locks: Mutex<HashMap<Client, Arc<AsyncMutex<()>>>>,
    /// The checks in progress, by address and cache key.
    in_flight: Mutex<HashMap<(Client, String), SharedOutcome>>,
}

type SharedOutcome = Arc<OnceCell<LoginOutcome>>;

/// Takes part in a shared check until dropped.
struct Participant<'a> {
    verifier: &'a PasswordVerifier,
    key: (Client, String),
    outcome: SharedOutcome,
}

impl<'a> Participant<'a> {
    fn join(verifier: &'a PasswordVerifier, key: (Client, String)) -> Self {
        let outcome = verifier.in_flight.lock().entry(key.clone()).or_default().clone();
        Participant { verifier, key, outcome }
    }
}

impl Drop for Participant<'_> {
    /// Later logins start a new check. If this one was cancelled, another participant takes it over.
    fn drop(&mut self) {
        let mut in_flight = self.verifier.in_flight.lock();
        if in_flight.get(&self.key).is_some_and(|outcome| Arc::ptr_eq(outcome, &self.outcome)) {
            in_flight.remove(&self.key);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginOutcome {
    Correct,
    Wrong,
    /// Wrong, and already counted when it was first tried.
    RepeatedWrong,
    /// Not checked, because of too many earlier failures.
    RateLimited,
}

impl Default for PasswordVerifier {
    fn default() -> Self {
        PasswordVerifier {
            compare: Box::new(|stored, secret| stored.matches_secret(secret)),
            hash_permits: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)),
            signer: Signer::new(&runtime::random::bytes::<32>(), "passwords"),
            cache: Mutex::default(),
            account_limiter: RateLimiter::new(ACCOUNT_FAILURES_MAX),
            // Security control: address-failure-limit
            address_limiter: RateLimiter::new(ADDRESS_FAILURES_MAX),
            address_locks: Mutex::default(),
            in_flight: Mutex::default(),
        }
    }
}

impl PasswordVerifier {
    /// Verifies `secret` for `principal`, the account called `name` if it exists. An unknown name takes as long as a
    /// known one.
    pub(crate) async fn check(
        self: &Arc<Self>,
        principal: Option<&Principal>,
        name: &str,
        secret: &str,
        client: &Client,
    ) -> Result<LoginOutcome, Error> {
        let stored = principal.map(|principal| StoredCredential(&principal.credential));
        // Robot secrets are too long to guess, so they need no rate limit.
        if stored.is_some_and(|stored| !stored.is_slow_to_verify() && stored.matches_secret(secret)) {
            return Ok(LoginOutcome::Correct);
        }
        let generation = principal.map_or(0, |principal| principal.generation.0).to_string();
        // Security control: password-cache-generation
        let cache_key = self.signer.tag(&[name, &generation, secret]);
        let deadline = clock::now() + QUEUE_TIMEOUT;
        let participant = Participant::join(self, (client.clone(), cache_key.clone()));
        let mut is_checked_here = false;
        let check = || {
            is_checked_here = true;
            self.check_in_turn(stored, name, secret, client, cache_key, deadline)
        };
        match *participant.outcome.get_or_try_init(check).await? {
            LoginOutcome::Wrong if !is_checked_here => Ok(LoginOutcome::RepeatedWrong),
            outcome => Ok(outcome),
        }
    }

    /// Waits for the earlier logins from this address, and then answers from the cache or hashes the secret.
    async fn check_in_turn(
        self: &Arc<Self>,
        stored: Option<StoredCredential<'_>>,
        name: &str,
        secret: &str,
        client: &Client,
        cache_key: String,
        deadline: Instant,
    ) -> Result<LoginOutcome, Error> {
        // All invalid names share one limit.
        // Security control: case-insensitive-failure-limit
        let account = if is_user_name(name) { name.to_lowercase() } else { String::new() };
        // Security control: lockout-per-address
        let limiter_key = (account, client.clone());
        let busy = |_| Error::TooManyLogins("too many concurrent logins in this region");
        let address_guard = timeout_at(deadline, self.address_lock(client).lock_owned()).await.map_err(busy)?;
        let is_limited = self.account_limiter.is_exhausted(&limiter_key) || self.address_limiter.is_exhausted(client);
        match self.cached(&cache_key) {
            Some(false) => return Ok(LoginOutcome::RepeatedWrong),
            // Security control: password-cache-rate-limit
            _ if is_limited => return Ok(LoginOutcome::RateLimited),
            Some(true) => return Ok(LoginOutcome::Correct),
            None => {}
        }
        // Count the attempt before hashing. A client that disconnects now has already learned that the cache did not
        // match.
        if !(self.address_limiter.try_acquire(client.clone()) && self.account_limiter.try_acquire(limiter_key.clone()))
        {
            return Ok(LoginOutcome::RateLimited);
        }
        let permit = timeout_at(deadline, self.hash_permits.clone().acquire_owned()).await.map_err(busy)?;
        let stored = stored.filter(StoredCredential::is_slow_to_verify).map(|stored| stored.0.to_owned());
        let (this, secret) = (self.clone(), secret.to_owned());
        // The task outlives a disconnect, and holds the lock and the permit until it has recorded the result.
        let task = runtime::spawn_blocking(move || {
            let _guards = (address_guard, permit);
            // Another address may have tried the same password in the meantime.
            let is_correct =
                this.cached(&cache_key).unwrap_or_else(|| this.compare(cache_key, stored.as_deref(), &secret));
            if is_correct {
                this.address_limiter.refund(&limiter_key.1);
                this.account_limiter.refund(&limiter_key);
            }
            if is_correct { LoginOutcome::Correct } else { LoginOutcome::Wrong }
        });
        task.await.map_err(|error| Error::Internal(error.to_string()))
    }

    /// Hashes the secret and caches the result. Blocks.
    fn compare(&self, cache_key: String, stored: Option<&str>, secret: &str) -> bool {
        // Security control: unknown-account-timing
        let is_correct =
            (self.compare)(StoredCredential(stored.unwrap_or_else(|| dummy_hash())), secret) && stored.is_some();
        let mut cache = self.cache.lock();
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }
        cache.insert(cache_key, (is_correct, clock::now()));
        is_correct
    }

    /// The lock that serializes the logins from one address.
    fn address_lock(&self, client: &Client) -> Arc<AsyncMutex<()>> {
        let mut address_locks = self.address_locks.lock();
        if address_locks.len() >= LOCK_PRUNE_THRESHOLD {
            // Drop the locks that no request holds or waits for.
            address_locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        // Security control: serial-logins-per-address
        address_locks.entry(client.clone()).or_default().clone()
    }

    fn cached(&self, cache_key: &str) -> Option<bool> {
        let cache = self.cache.lock();
        let (is_correct, since) = cache.get(cache_key)?;
        (since.elapsed() < CACHE_TTL).then_some(*is_correct)
    }
}

/// The generation of `secret`, if it is a robot's previous one and still works.
pub(crate) fn previous_generation(access: &AccessControl, name: &str, secret: &str) -> Option<Revision> {
    let previous = access.previous_secret(name)?;
    StoredCredential(&previous.credential).matches_secret(secret).then_some(previous.generation)
}

/// The hash that is checked for unknown accounts, to equalize timing. Blocks.
fn dummy_hash() -> &'static str {
    static HASH: OnceLock<String> = OnceLock::new();
    HASH.get_or_init(|| hash_password("dummy password for unknown accounts"))
}

#[cfg(test)]
mod tests;

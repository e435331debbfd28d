//! Mitigates reflection attacks that use spoofed source addresses. Responses are rate-limited per network (RRL), and
//! DNS cookies exempt clients whose address is verified.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::net::IpAddr;

use domain::Network;
use parking_lot::Mutex;

use crate::query::Cookie;

/// Number of token buckets. Networks that hash to the same bucket share its limit.
const BUCKET_COUNT: usize = 16_384;
/// Clients are grouped by the prefix length typically assigned to one customer or site.
const IPV4_PREFIX_LEN: u8 = 24;
const IPV6_PREFIX_LEN: u8 = 56;
/// A cookie is valid for one hour. Its timestamp may be up to five minutes in the future, to allow for clock skew (RFC
/// 9018 §4.3).
const COOKIE_AGE_S_MAX: u32 = 3600;
const COOKIE_SKEW_S_MAX: u32 = 300;

/// The rate limiter's decision for one query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RateLimitAction {
    /// Send the normal response.
    Respond,
    /// Send an empty, truncated response, so that a legitimate client retries over TCP.
    Slip,
    /// Send nothing.
    Drop,
}

#[derive(Clone, Copy, Debug, Default)]
struct TokenBucket {
    /// Identifies the network that claimed this bucket.
    network_hash: u64,
    /// Remaining budget. One response costs 1,000.
    millitokens: u64,
    refilled_at_ms: u64,
    /// Number of queries over the limit. Used to alternate between slipping and dropping.
    limited_count: u32,
}

/// Limits responses per network. Applies to UDP queries without a valid cookie.
#[derive(Debug)]
pub struct ResponseRateLimiter {
    /// Responses per second.
    rate: u64,
    hasher: RandomState,
    buckets: Mutex<Vec<TokenBucket>>,
}

impl ResponseRateLimiter {
    /// Allows each network `rate` responses per second, with a burst of twice that number.
    pub fn new(rate: u64) -> ResponseRateLimiter {
        let full = TokenBucket { millitokens: rate.saturating_mul(2_000), ..TokenBucket::default() };
        ResponseRateLimiter { rate, hasher: RandomState::new(), buckets: Mutex::new(vec![full; BUCKET_COUNT]) }
    }

    /// Charges one response to the client's network. `now_ms` must come from a monotonic clock.
    pub(crate) fn acquire(&self, client: IpAddr, now_ms: u64) -> RateLimitAction {
        let client = client.to_canonical();
        let network = Network::containing(client, if client.is_ipv4() { IPV4_PREFIX_LEN } else { IPV6_PREFIX_LEN });
        let network_hash = self.hasher.hash_one(network);
        let capacity = self.rate.saturating_mul(2_000);
        let mut buckets = self.buckets.lock();
        let bucket = &mut buckets[usize::try_from(network_hash % BUCKET_COUNT as u64).unwrap_or(0)];
        let elapsed_ms = now_ms.saturating_sub(bucket.refilled_at_ms);
        bucket.millitokens = bucket.millitokens.saturating_add(elapsed_ms.saturating_mul(self.rate)).min(capacity);
        // Tasks read the clock before taking the lock, so timestamps can arrive out of order.
        bucket.refilled_at_ms = bucket.refilled_at_ms.max(now_ms);
        // Another network may claim a bucket once it has refilled.
        if bucket.network_hash != network_hash && bucket.millitokens == capacity {
            *bucket = TokenBucket { network_hash, millitokens: capacity, refilled_at_ms: now_ms, limited_count: 0 };
        }
        if let Some(millitokens) = bucket.millitokens.checked_sub(1_000) {
            bucket.millitokens = millitokens;
            return RateLimitAction::Respond;
        }
        bucket.limited_count = bucket.limited_count.wrapping_add(1);
        if bucket.limited_count % 2 == 1 { RateLimitAction::Slip } else { RateLimitAction::Drop }
    }
}

/// Issues server cookies that any node of the cluster can verify. The layout follows RFC 9018, but the hash is BLAKE3,
/// because no other software needs to verify them.
#[derive(Clone)]
pub struct CookieSigner([u8; 32]);

impl CookieSigner {
    /// Derives the cookie key from a secret shared by all nodes.
    pub fn new(secret: &[u8]) -> CookieSigner {
        CookieSigner(blake3::derive_key("longshore 2026-12 cookies of DNS", secret))
    }

    /// Creates a server cookie. `now_s` is the low 32 bits of Unix time.
    pub(crate) fn issue(&self, client: [u8; 8], address: IpAddr, now_s: u32) -> [u8; 16] {
        let mut cookie = [0; 16];
        cookie[0] = 1;
        cookie[4..8].copy_from_slice(&now_s.to_be_bytes());
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(&client).update(&cookie[..8]);
        hasher.update(&domain::network::address_bits(address).to_be_bytes());
        cookie[8..].copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        cookie
    }

    /// True if this cluster issued the cookie to `address` and it has not expired.
    pub(crate) fn is_valid(&self, cookie: &Cookie, address: IpAddr, now_s: u32) -> bool {
        let Some(server) = cookie.server else { return false };
        let issued_s = u32::from_be_bytes([server[4], server[5], server[6], server[7]]);
        // Timestamps wrap in 2106, so use serial number arithmetic (RFC 1982).
        let age_s = now_s.wrapping_sub(issued_s);
        let is_fresh = age_s <= COOKIE_AGE_S_MAX || age_s.wrapping_neg() <= COOKIE_SKEW_S_MAX;
        let expected = blake3::Hash::from(pad_to_hash_len(self.issue(cookie.client, address, issued_s)));
        // `blake3::Hash` compares in constant time.
        is_fresh && expected == blake3::Hash::from(pad_to_hash_len(server))
    }
}

fn pad_to_hash_len(cookie: [u8; 16]) -> [u8; 32] {
    let mut padded = [0; 32];
    padded[..16].copy_from_slice(&cookie);
    padded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn rate_limit_applies_per_network() {
        let limiter = ResponseRateLimiter::new(10);
        let count_allowed = |client: &str, now_ms| {
            (0..100).filter(|_| limiter.acquire(ip(client), now_ms) == RateLimitAction::Respond).count()
        };
        assert_eq!(count_allowed("192.0.2.1", 10_000), 20);
        assert_eq!(count_allowed("192.0.2.99", 10_500), 5, "addresses in one /24 share a limit");
        assert_eq!(count_allowed("198.51.100.1", 10_500), 20, "another network has a separate limit");
        let actions: Vec<RateLimitAction> = (0..4).map(|_| limiter.acquire(ip("192.0.2.1"), 10_500)).collect();
        assert!(actions.contains(&RateLimitAction::Slip) && actions.contains(&RateLimitAction::Drop), "{actions:?}");
    }

    #[test]
    fn cookie_is_bound_to_client_and_expires() {
        let (cookies, client) = (CookieSigner::new(&[7; 32]), [1; 8]);
        let server = Some(cookies.issue(client, ip("192.0.2.1"), 10_000));
        let cookie = Cookie { client, server };
        assert!(cookies.is_valid(&cookie, ip("192.0.2.1"), 10_000 + 3600));
        assert!(cookies.is_valid(&cookie, ip("192.0.2.1"), 10_000 - 300), "another node's clock is ahead");
        assert!(!cookies.is_valid(&cookie, ip("192.0.2.1"), 10_000 + 3601));
        assert!(!cookies.is_valid(&cookie, ip("192.0.2.1"), 10_000 - 301));
        assert!(!cookies.is_valid(&cookie, ip("192.0.2.2"), 10_000));
        assert!(!cookies.is_valid(&Cookie { client: [2; 8], server }, ip("192.0.2.1"), 10_000));
        assert!(!CookieSigner::new(&[8; 32]).is_valid(&cookie, ip("192.0.2.1"), 10_000));
        assert!(!cookies.is_valid(&Cookie { client, server: None }, ip("192.0.2.1"), 10_000));
    }
}

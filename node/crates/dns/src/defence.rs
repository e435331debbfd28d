//! Against those who ask in somebody else's name, so that the answers hit a victim: few answers to one network, and cookies for
//! those who prove that they are there.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use domain::Network;

use crate::ask::Cookie;

/// How many networks are counted apart; others share a count.
const SLOTS: usize = 16_384;
/// Networks as they are handed out to one customer or site. Unit: bits.
const IPV4_BITS: u8 = 24;
const IPV6_BITS: u8 = 56;
/// A cookie is renewed after half an hour, counts for an hour, and may come from a clock that is ahead (RFC 9018 §4.3).
/// Unit: seconds.
const COOKIE_S_MAX: u32 = 3600;
const COOKIE_AHEAD_S_MAX: u32 = 300;

/// What becomes of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It is sent.
    Answer,
    /// An empty one that asks to come back over TCP.
    Slip,
    /// Nothing is sent.
    Drop,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Whose it is.
    tag: u64,
    /// Answers that are left. Unit: thousandths.
    left: u64,
    at_ms: u64,
    /// Answers beyond the limit so far.
    beyond: u32,
}

/// How many answers a network gets over UDP without a cookie.
#[derive(Debug)]
pub struct Limit {
    /// Unit: answers per second.
    rate: u64,
    random: RandomState,
    slots: Mutex<Vec<Slot>>,
}

impl Limit {
    /// So many answers a second for each network, for two seconds at once.
    pub fn new(rate: u64) -> Limit {
        let full = Slot { left: rate.saturating_mul(2_000), ..Slot::default() };
        Limit { rate, random: RandomState::new(), slots: Mutex::new(vec![full; SLOTS]) }
    }

    /// Judges one more answer. `now_ms` is of any clock that never goes back.
    pub(crate) fn take(&self, client: IpAddr, now_ms: u64) -> Verdict {
        let client = client.to_canonical();
        let network = Network::around(client, if client.is_ipv4() { IPV4_BITS } else { IPV6_BITS });
        let tag = self.random.hash_one(network);
        let full = self.rate.saturating_mul(2_000);
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = &mut slots[usize::try_from(tag % SLOTS as u64).unwrap_or(0)];
        let passed = now_ms.saturating_sub(slot.at_ms);
        slot.left = slot.left.saturating_add(passed.saturating_mul(self.rate)).min(full);
        // Tasks read the clock before they get here, in any order.
        slot.at_ms = slot.at_ms.max(now_ms);
        // A slot that is full again is as good as new.
        if slot.tag != tag && slot.left == full {
            *slot = Slot { tag, left: full, at_ms: now_ms, beyond: 0 };
        }
        match slot.left.checked_sub(1_000) {
            Some(left) => {
                slot.left = left;
                Verdict::Answer
            }
            None => {
                slot.beyond = slot.beyond.wrapping_add(1);
                if slot.beyond % 2 == 1 { Verdict::Slip } else { Verdict::Drop }
            }
        }
    }
}

/// Cookies that all nodes of a cluster know for theirs: laid out as in RFC 9018, but with BLAKE3, for no other software
/// has to check them.
#[derive(Clone)]
pub struct Cookies([u8; 32]);

impl Cookies {
    /// By a secret of the cluster.
    pub fn new(secret: &[u8]) -> Cookies {
        Cookies(blake3::derive_key("longshore 2026-12 cookies of DNS", secret))
    }

    /// The cookie for a client at that time. Unit: seconds since the Unix epoch, of which the last 32 bits count.
    pub(crate) fn mint(&self, client: [u8; 8], address: IpAddr, now_s: u32) -> [u8; 16] {
        let mut cookie = [0; 16];
        cookie[0] = 1;
        cookie[4..8].copy_from_slice(&now_s.to_be_bytes());
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(&client).update(&cookie[..8]);
        hasher.update(&domain::network::number(address).to_be_bytes());
        cookie[8..].copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        cookie
    }

    /// Whether whoever sent it got it from us, at that address.
    pub(crate) fn is_ours(&self, cookie: &Cookie, address: IpAddr, now_s: u32) -> bool {
        let Some(server) = cookie.server else { return false };
        let minted_s = u32::from_be_bytes([server[4], server[5], server[6], server[7]]);
        // Serial numbers (RFC 1982): they begin anew in 2106.
        let age_s = now_s.wrapping_sub(minted_s);
        let is_in_time = age_s <= COOKIE_S_MAX || age_s.wrapping_neg() <= COOKIE_AHEAD_S_MAX;
        let expected = blake3::Hash::from(widened(self.mint(cookie.client, address, minted_s)));
        // Compared in constant time.
        is_in_time && expected == blake3::Hash::from(widened(server))
    }
}

fn widened(cookie: [u8; 16]) -> [u8; 32] {
    let mut wide = [0; 32];
    wide[..16].copy_from_slice(&cookie);
    wide
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_network_gets_its_rate_and_no_more() {
        let limit = Limit::new(10);
        let answered =
            |client: &str, now_ms| (0..100).filter(|_| limit.take(at(client), now_ms) == Verdict::Answer).count();
        assert_eq!(answered("192.0.2.1", 10_000), 20);
        assert_eq!(answered("192.0.2.99", 10_500), 5, "they share");
        assert_eq!(answered("198.51.100.1", 10_500), 20, "others do not");
        let verdicts: Vec<Verdict> = (0..4).map(|_| limit.take(at("192.0.2.1"), 10_500)).collect();
        assert!(verdicts.contains(&Verdict::Slip) && verdicts.contains(&Verdict::Drop), "{verdicts:?}");
    }

    #[test]
    fn a_cookie_is_for_one_client_and_an_hour() {
        let (cookies, client) = (Cookies::new(&[7; 32]), [1; 8]);
        let server = Some(cookies.mint(client, at("192.0.2.1"), 10_000));
        let cookie = Cookie { client, server };
        assert!(cookies.is_ours(&cookie, at("192.0.2.1"), 10_000 + 3600));
        assert!(cookies.is_ours(&cookie, at("192.0.2.1"), 10_000 - 300), "another node's clock is ahead");
        assert!(!cookies.is_ours(&cookie, at("192.0.2.1"), 10_000 + 3601));
        assert!(!cookies.is_ours(&cookie, at("192.0.2.1"), 10_000 - 301));
        assert!(!cookies.is_ours(&cookie, at("192.0.2.2"), 10_000));
        assert!(!cookies.is_ours(&Cookie { client: [2; 8], server }, at("192.0.2.1"), 10_000));
        assert!(!Cookies::new(&[8; 32]).is_ours(&cookie, at("192.0.2.1"), 10_000));
        assert!(!cookies.is_ours(&Cookie { client, server: None }, at("192.0.2.1"), 10_000));
    }
}

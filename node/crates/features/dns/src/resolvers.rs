//! Measures the round trip to resolvers, without ever contacting them.
//!
//! A rare response asks the resolver to come back immediately. One that sends DNS cookies gets BADCOOKIE, and repeats
//! its query over UDP (RFC 7873 §5.3). Any other gets a truncated response, and the kernel times its TCP handshake. A
//! spoofed query can complete neither.
//!
//! A resolver without TCP turns to the next name server, which must not truncate too. Servers therefore tell each other
//! about their truncations. In case the resolver is quicker than that news, one region waits until TCP has worked.
//!
//! A resolver that comes back from another network has several, as has one with four neighbouring networks at the same
//! distance. Only such networks share their samples.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use domain::{Network, RegionId};
use parking_lot::Mutex;

use crate::multi_network::{MultiNetwork, is_same_distance, shares_prefix};
use crate::round_trips::{NETWORKS_MAX, Samples, rtt_network};
use crate::zone::Region;

/// How long a network is remembered. A server challenges it once in this time.
const MEMORY_MS: u64 = 3_600_000;
/// A later reply to a challenge is a new lookup.
const REPLY_MS_MAX: u64 = 1000;
/// How early or late a query over TCP may be, to count as the reply to another network's truncation.
const REPLY_JITTER_MS: u64 = 250;
/// With so many others at its distance in its /16, a network belongs to a resolver that has several.
const NEIGHBOURS_MIN: usize = 3;
/// Long enough for two health checks to pick the news up.
const NEWS_MS: u64 = 4000;
const NEWS_MAX: usize = 128;
/// Unbound and BIND stop querying a silent server after three or four attempts, if another server answers.
const IGNORED_ATTEMPTS: u32 = 4;
/// Queries that are closer together are one attempt. Unbound sends up to eight in its first second.
const ATTEMPT_GAP_MS: u64 = 1000;
const ATTEMPT_MEMORY_MS: u64 = 15_000;
/// How long a resolver that has no other server is answered after its last query.
const STRANDED_MS: u64 = 600_000;

/// A measured round trip in milliseconds, or `None` for a truncation whose outcome is open.
pub type ResolverNews = (Network, Option<u32>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// Respond with BADCOOKIE and this server cookie.
    Cookie([u8; 16]),
    Truncation,
}

#[derive(Debug, Default)]
struct Resolver {
    first_seen_ms: u64,
    challenge: Option<(Challenge, u64)>,
    /// Counts immediately, whereas the view gets it later.
    rtt_ms: Option<u32>,
    /// Whether it has come back after a challenge by any server. `None` before the first.
    has_replied: Option<bool>,
    attempts: u32,
    last_attempt_ms: u64,
}

#[derive(Debug, Default)]
struct State {
    networks: HashMap<Network, Resolver>,
    news: VecDeque<(ResolverNews, u64)>,
    multi_network: MultiNetwork,
    multi_network_news: VecDeque<((Network, u32), u64)>,
    samples: Vec<(IpAddr, u32)>,
    /// One bit for each of the latest answers, which is set for a guess.
    guesses: u64,
}

/// What one name server knows about resolvers. All times come from a monotonic clock.
#[derive(Debug)]
pub struct Resolvers {
    is_measuring: bool,
    state: Mutex<State>,
}

impl State {
    /// `None` if the table is full.
    fn entry(&mut self, network: Network, now_ms: u64) -> Option<&mut Resolver> {
        let has_capacity = self.networks.len() < NETWORKS_MAX || self.networks.contains_key(&network);
        let new = Resolver { first_seen_ms: now_ms, ..Resolver::default() };
        has_capacity.then(|| self.networks.entry(network).or_insert(new))
    }

    fn record_sample(&mut self, client: IpAddr, local: RegionId, rtt_ms: u32, now_ms: u64) {
        let network = rtt_network(client);
        self.entry(network, now_ms).into_iter().for_each(|resolver| resolver.rtt_ms = Some(rtt_ms));
        let is_repeated = self.news.iter().any(|((known, rtt_ms), _)| *known == network && rtt_ms.is_some());
        if is_repeated || self.news.len() >= NEWS_MAX {
            return;
        }
        self.news.push_back(((network, Some(rtt_ms)), now_ms));
        self.samples.push((client, rtt_ms));
        let alike = self.networks.iter().filter(|(_, it)| it.rtt_ms.is_some_and(|ms| is_same_distance(rtt_ms, ms)));
        let alike =
            alike.map(|(other, _)| *other).filter(|other| *other != network && shares_prefix(network, *other, 16));
        let neighbours: Vec<Network> = alike.take(NEIGHBOURS_MIN).collect();
        if neighbours.len() == NEIGHBOURS_MIN {
            self.record_multi_network(neighbours.into_iter().chain([network]), local, rtt_ms, now_ms);
        }
    }

    fn record_multi_network(&mut self, all: impl Iterator<Item = Network>, local: RegionId, rtt_ms: u32, now_ms: u64) {
        for network in all {
            self.entry(network, now_ms).into_iter().for_each(|resolver| resolver.rtt_ms = Some(rtt_ms));
            self.multi_network.record(network, local, rtt_ms, now_ms);
            let news = &mut self.multi_network_news;
            if news.len() < NEWS_MAX && news.iter().all(|((known, _), _)| *known != network) {
                news.push_back(((network, rtt_ms), now_ms));
            }
        }
    }
}

impl Resolvers {
    pub fn new(is_measuring: bool) -> Resolvers {
        Resolvers { is_measuring, state: Mutex::default() }
    }

    /// Whether to send this challenge now. A `cautious` server is not the first to truncate, except near a resolver
    /// with several networks, whose queries mostly come from a new one.
    pub(crate) fn try_challenge(&self, client: IpAddr, challenge: Challenge, cautious: bool, now_ms: u64) -> bool {
        let network = rtt_network(client);
        let mut state = self.state.lock();
        if !self.is_measuring || state.news.len() >= NEWS_MAX / 2 {
            return false;
        }
        let cautious = cautious && !state.multi_network.is_near(network);
        let is_new = |resolver: &&mut Resolver| resolver.challenge.is_none() && resolver.rtt_ms.is_none();
        let Some(resolver) = state.entry(network, now_ms).filter(is_new) else { return false };
        if challenge == Challenge::Truncation && !resolver.has_replied.unwrap_or(!cautious) {
            return false;
        }
        resolver.challenge = Some((challenge, now_ms));
        if challenge == Challenge::Truncation {
            state.news.push_back(((network, None), now_ms));
        }
        true
    }

    /// Takes a sample if the query repeats the cookie of a challenge.
    pub(crate) fn record_cookie(&self, client: IpAddr, local: RegionId, cookie: [u8; 16], now_ms: u64) {
        let mut state = self.state.lock();
        if let Some((challenge, sent_ms)) = state.networks.get(&rtt_network(client)).and_then(|it| it.challenge)
            && challenge == Challenge::Cookie(cookie)
            && let elapsed_ms @ ..=REPLY_MS_MAX = now_ms.saturating_sub(sent_ms)
        {
            state.record_sample(client, local, elapsed_ms as u32, now_ms);
        }
    }

    /// Takes a sample. A reply to a truncation takes one round trip, or two as the first query of its connection.
    pub(crate) fn record_tcp_query(&self, client: IpAddr, local: RegionId, rtt_ms: u32, is_first: bool, now_ms: u64) {
        if !self.is_measuring {
            return;
        }
        let network = rtt_network(client);
        let mut state = self.state.lock();
        let truncated_ms = now_ms.saturating_sub(u64::from(rtt_ms) * if is_first { 2 } else { 1 });
        let is_open = |other: &Network| state.networks.get(other).is_some_and(|resolver| resolver.rtt_ms.is_none());
        let open = state.news.iter().filter(|((other, _), _)| is_open(other));
        let best = open.map(|((other, _), at_ms)| (*other != network, at_ms.abs_diff(truncated_ms), *other)).min();
        if let Some((true, ..=REPLY_JITTER_MS, other)) = best {
            state.record_multi_network([other, network].into_iter(), local, rtt_ms, now_ms);
        }
        state.record_sample(client, local, rtt_ms, now_ms);
    }

    /// Adds what this server knows about a resolver's network to the `samples` that the regions have published.
    pub(crate) fn complete(&self, network: Network, local: RegionId, regions: &[&Region], samples: &mut Samples) {
        let state = self.state.lock();
        if let Some(rtt_ms) = state.networks.get(&network).and_then(|resolver| resolver.rtt_ms) {
            samples.entry(local).or_insert(rtt_ms);
        }
        state.multi_network.complete(network, local, regions, samples);
    }

    /// The networks in which this server has just found a resolver that has several, with their round trips.
    pub fn multi_network_news(&self) -> Vec<(Network, u32)> {
        self.state.lock().multi_network_news.iter().map(|(news, _)| *news).collect()
    }

    /// Records the [`Self::multi_network_news`] of a server in `region`.
    pub fn learn_multi_network(&self, region: RegionId, news: &[(Network, u32)], now_ms: u64) {
        let mut state = self.state.lock();
        for (network, rtt_ms) in news {
            state.multi_network.record(*network, region, *rtt_ms, now_ms);
            state.entry(*network, now_ms).into_iter().for_each(|resolver| resolver.has_replied = Some(true));
        }
    }

    /// What the other servers should know, oldest first.
    pub fn news(&self) -> Vec<ResolverNews> {
        self.state.lock().news.iter().map(|(news, _)| *news).collect()
    }

    /// Records the news of another server.
    pub fn learn(&self, news: &[ResolverNews], now_ms: u64) {
        let mut state = self.state.lock();
        for (network, rtt_ms) in news {
            if let Some(resolver) = state.entry(*network, now_ms) {
                *resolver.has_replied.get_or_insert(false) |= rtt_ms.is_some();
            }
        }
    }

    /// Forgets old entries, and returns the samples since the last call.
    pub fn take_samples(&self, now_ms: u64) -> Vec<(IpAddr, u32)> {
        let mut state = self.state.lock();
        state.networks.retain(|_, resolver| now_ms < resolver.first_seen_ms.max(resolver.last_attempt_ms) + MEMORY_MS);
        state.news.retain(|(_, at_ms)| now_ms < at_ms + NEWS_MS);
        state.multi_network_news.retain(|(_, at_ms)| now_ms < at_ms + NEWS_MS);
        state.multi_network.expire(now_ms);
        std::mem::take(&mut state.samples)
    }

    /// Counts a query that this server would rather leave to another. True if the resolver keeps retrying, which shows
    /// that it has no other.
    pub(crate) fn is_stranded(&self, client: IpAddr, now_ms: u64) -> bool {
        let mut state = self.state.lock();
        let Some(resolver) = state.entry(rtt_network(client), now_ms) else { return true };
        let pause_ms = now_ms.saturating_sub(resolver.last_attempt_ms);
        if pause_ms > if resolver.attempts > IGNORED_ATTEMPTS { STRANDED_MS } else { ATTEMPT_MEMORY_MS } {
            resolver.attempts = 0;
        }
        if pause_ms >= ATTEMPT_GAP_MS {
            resolver.attempts = resolver.attempts.saturating_add(1);
            resolver.last_attempt_ms = now_ms;
        }
        resolver.attempts > IGNORED_ATTEMPTS
    }

    pub(crate) fn record_answer(&self, is_guess: bool) {
        let mut state = self.state.lock();
        state.guesses = state.guesses << 1 | u64::from(is_guess);
    }

    /// True if nothing was known about the client for a third of the latest answers.
    pub fn is_guessing(&self) -> bool {
        self.state.lock().guesses.count_ones() > u64::BITS / 3
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::Challenge::{Cookie, Truncation};
    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));
    const LOCAL: RegionId = RegionId(1);

    #[test]
    fn only_one_server_truncates_until_tcp_has_worked() {
        let [first, second, cautious] = [true; 3].map(Resolvers::new);
        assert!(!cautious.try_challenge(CLIENT, Truncation, true, 0));
        assert!(first.try_challenge(CLIENT, Truncation, false, 0));
        assert!(!first.try_challenge(CLIENT, Truncation, false, 1), "a retry over UDP gets its answer");
        second.learn(&first.news(), 2);
        assert!(!second.try_challenge(CLIENT, Truncation, false, 3));
        first.record_tcp_query(CLIENT, LOCAL, 80, true, 4);
        for server in [second, cautious] {
            server.learn(&first.news(), 5);
            assert!(server.try_challenge(CLIENT, Truncation, true, 6));
        }
    }

    #[test]
    fn only_the_prompt_echo_of_a_cookie_is_a_sample() {
        for (cookie, at_ms, expected) in [(1, 180, vec![(CLIENT, 80)]), (2, 180, vec![]), (1, 5000, vec![])] {
            let server = Resolvers::new(true);
            assert!(server.try_challenge(CLIENT, Cookie([1; 16]), true, 100));
            server.record_cookie(CLIENT, LOCAL, [cookie; 16], at_ms);
            assert_eq!(server.take_samples(at_ms), expected);
        }
    }

    #[test]
    fn state_is_bounded_and_expires() {
        let server = Resolvers::new(true);
        let clients = (0..20_000).map(|network| IpAddr::from(Ipv4Addr::from_bits(network << 8)));
        let challenged = clients.clone().filter(|client| server.try_challenge(*client, Cookie([1; 16]), false, 0));
        assert_eq!(challenged.count(), NETWORKS_MAX);
        clients.for_each(|client| server.record_tcp_query(client, LOCAL, 1, true, 0));
        assert_eq!(server.take_samples(MEMORY_MS).len(), NEWS_MAX);
        assert!(server.try_challenge(CLIENT, Truncation, false, MEMORY_MS));
    }

    #[test]
    fn resolver_is_stranded_only_if_it_keeps_retrying() {
        let server = Resolvers::new(false);
        assert!((1..10).all(|minute| !server.is_stranded(CLIENT, minute * 60_000)));
        let stranded = [0, 900, 1000, 2000, 4000, 8000, 90_000].map(|ms| server.is_stranded(CLIENT, 700_000 + ms));
        assert_eq!(stranded, [false, false, false, false, false, true, true]);
    }
}

//! A proxy for each ordered pair of regions, so that tests can delay or partition each direction. Nodes reach the
//! proxies through `peer.via`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::proxy::Proxy;

/// Extra node ids that get proxies in advance, because a wiped region rejoins with a new id.
const SPARE_NODES: u64 = 4;

/// Links from each region to each node id.
#[derive(Debug)]
pub struct Mesh {
    /// By (region index, node id).
    links: BTreeMap<(usize, u64), Proxy>,
    /// Region of each node id.
    regions: BTreeMap<u64, usize>,
    /// Bandwidth limit by region, in bytes per second.
    rate_limits: BTreeMap<usize, u64>,
}

impl Mesh {
    /// Starts a proxy from each region to each initial and spare node id.
    pub async fn start(regions: usize) -> Mesh {
        let mut links = BTreeMap::new();
        for region in 0..regions {
            for node in 1..=regions as u64 + SPARE_NODES {
                let proxy = Proxy::listen().await.expect("loopback ports are free");
                links.insert((region, node), proxy);
            }
        }
        Mesh { links, regions: BTreeMap::new(), rate_limits: BTreeMap::new() }
    }

    /// The proxy address that region `from` dials for each node id.
    pub fn via(&self, from: usize) -> BTreeMap<u64, SocketAddr> {
        let outgoing = self.links.iter().filter(|((region, _), _)| *region == from);
        outgoing.map(|((_, node), proxy)| (*node, proxy.address())).collect()
    }

    /// Records a node's region and points its proxies at `peer`.
    pub fn register_node(&mut self, node: u64, region: usize, peer: SocketAddr) {
        self.regions.insert(node, region);
        for (_, proxy) in self.links.iter().filter(|((_, target), _)| *target == node) {
            proxy.set_target(peer.to_string());
        }
        if let Some(rate) = self.rate_limits.get(&region) {
            self.links_of(region).for_each(|proxy| proxy.throttle(*rate));
        }
    }

    /// Limits the bandwidth of each connection and direction between `region` and the others. Also applies to the
    /// region's future nodes.
    pub fn throttle(&mut self, region: usize, bytes_per_second: u64) {
        self.rate_limits.insert(region, bytes_per_second);
        self.links_of(region).for_each(|proxy| proxy.throttle(bytes_per_second));
    }

    /// The links for connections that `from` opens to `to`.
    fn between(&self, from: usize, to: usize) -> impl Iterator<Item = &Proxy> {
        let is_target = move |node: &u64| self.regions.get(node) == Some(&to);
        self.links.iter().filter(move |((region, node), _)| *region == from && is_target(node)).map(|(_, proxy)| proxy)
    }

    /// The links between `region` and all other regions, in both directions.
    fn links_of(&self, region: usize) -> impl Iterator<Item = &Proxy> {
        let others: Vec<usize> = self.regions.values().copied().filter(|other| *other != region).collect();
        others.into_iter().flat_map(move |other| self.between(region, other).chain(self.between(other, region)))
    }

    /// Sets the round-trip time between all regions.
    pub fn delay_all(&self, round_trip: Duration) {
        for proxy in self.regions.values().flat_map(|region| self.links_of(*region)) {
            proxy.delay(round_trip / 2);
        }
    }

    /// Sets the round-trip time of connections that `from` opens to `to`.
    pub fn delay(&self, from: usize, to: usize, round_trip: Duration) {
        self.between(from, to).for_each(|proxy| proxy.delay(round_trip / 2));
    }

    /// Blocks all traffic between `region` and the others.
    pub fn partition(&self, region: usize) {
        self.links_of(region).for_each(Proxy::partition);
    }

    /// Holds the replies to every request that `from` sends to another region, until [`Mesh::heal`].
    pub fn hold_replies_to(&self, from: usize) {
        let others = self.regions.values().filter(|to| **to != from);
        others.flat_map(|to| self.between(from, *to)).for_each(Proxy::hold_replies);
    }

    /// Round trips so far on the connections that `from` has opened.
    pub fn round_trips(&self, from: usize) -> u64 {
        self.links.iter().filter(|((region, _), _)| *region == from).map(|(_, proxy)| proxy.round_trips()).sum()
    }

    /// Delivers the held bytes and resumes forwarding.
    pub fn heal(&self, region: usize) {
        self.links_of(region).for_each(Proxy::heal);
    }

    /// Closes every connection between `region` and the others.
    pub fn reset(&self, region: usize) {
        self.links_of(region).for_each(Proxy::reset);
    }
}

//! A proxy for each ordered pair of nodes, so that tests can delay, partition or measure each direction. Nodes reach
//! the proxies through `peer.via`.
//!
//! An index is a node's position in the cluster's layout. It stays the same when the node is replaced.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime::Runtime;

use crate::layout::Member;
use crate::proxy::{Flow, Proxy};

/// Extra node ids that get proxies in advance, because a wiped member rejoins with a new id.
const SPARE_NODES: u64 = 4;

/// The proxies carry Raft's heartbeats, so they need their own threads. On those of a test, they would stop whenever
/// the test hashes a blob or waits for a process, and the cluster would lose its quorum.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("threads can start"));

/// Links from each index to each node id.
#[derive(Debug)]
pub struct Mesh {
    /// By (index, node id).
    links: BTreeMap<(usize, u64), Proxy>,
    /// The index of each node id.
    indexes: BTreeMap<u64, usize>,
    /// The region of each index.
    regions: Vec<&'static str>,
    /// Bandwidth limit by index, in bytes per second.
    rate_limits: BTreeMap<usize, u64>,
}

impl Mesh {
    /// Starts a proxy from each member to each initial and spare node id.
    pub async fn start(members: &[Member]) -> Mesh {
        let mut links = BTreeMap::new();
        for index in 0..members.len() {
            for node in 1..=members.len() as u64 + SPARE_NODES {
                let proxy = RUNTIME.spawn(Proxy::listen()).await.expect("listening does not panic");
                let proxy = proxy.expect("loopback ports are free");
                links.insert((index, node), proxy);
            }
        }
        let regions = members.iter().map(|member| member.region).collect();
        Mesh { links, indexes: BTreeMap::new(), regions, rate_limits: BTreeMap::new() }
    }

    /// The proxy address that `from` dials for each node id.
    pub fn via(&self, from: usize) -> BTreeMap<u64, SocketAddr> {
        let outgoing = self.links.iter().filter(|((index, _), _)| *index == from);
        outgoing.map(|((_, node), proxy)| (*node, proxy.address())).collect()
    }

    /// Records a node's index and points its proxies at `peer`.
    pub fn register_node(&mut self, node: u64, index: usize, peer: SocketAddr) {
        self.indexes.insert(node, index);
        for (_, proxy) in self.links.iter().filter(|((_, target), _)| *target == node) {
            proxy.set_target(peer.to_string());
        }
        if let Some(rate) = self.rate_limits.get(&index) {
            self.links_of(index).for_each(|proxy| proxy.throttle(*rate));
        }
    }

    /// Limits the bandwidth of each connection and direction between `index` and the others. Also applies to the nodes
    /// that replace it.
    pub fn throttle(&mut self, index: usize, bytes_per_second: u64) {
        self.rate_limits.insert(index, bytes_per_second);
        self.links_of(index).for_each(|proxy| proxy.throttle(bytes_per_second));
    }

    /// Gives each pair of nodes this bandwidth in each direction, which all their connections share.
    pub fn limit_all(&self, bytes_per_second: u64) {
        for from in 0..self.regions.len() {
            for to in 0..self.regions.len() {
                let pairs = self.between(from, to).zip(self.between(to, from));
                pairs.for_each(|(link, reverse)| link.limit_direction(reverse, bytes_per_second));
            }
        }
    }

    /// The links for which `is_selected` holds. It gets the index that opens the connections, and their target.
    fn select(&self, is_selected: impl Fn(usize, usize) -> bool) -> impl Iterator<Item = &Proxy> {
        let links = self.links.iter();
        links.filter_map(move |((from, node), proxy)| is_selected(*from, *self.indexes.get(node)?).then_some(proxy))
    }

    /// The links for connections that `from` opens to `to`.
    fn between(&self, from: usize, to: usize) -> impl Iterator<Item = &Proxy> {
        self.select(move |source, target| source == from && target == to)
    }

    /// The links between `index` and all other registered nodes, in both directions.
    fn links_of(&self, index: usize) -> impl Iterator<Item = &Proxy> {
        self.select(move |from, to| if from == index { to != index } else { to == index && self.is_registered(from) })
    }

    fn is_registered(&self, index: usize) -> bool {
        self.indexes.values().any(|registered| *registered == index)
    }

    /// The links between the members of `region` and all other nodes, in both directions.
    fn wide_area_links_of(&self, region: &'static str) -> impl Iterator<Item = &Proxy> {
        self.select(move |from, to| (self.regions[from] == region) != (self.regions[to] == region))
    }

    /// Sets the round-trip time between all regions. Links between siblings stay as they are.
    pub fn delay_all(&self, round_trip: Duration) {
        let links = self.select(|from, to| self.is_registered(from) && self.regions[from] != self.regions[to]);
        links.for_each(|proxy| proxy.delay(round_trip / 2));
    }

    /// Sets the round-trip time of connections that `from` opens to `to`.
    pub fn delay(&self, from: usize, to: usize, round_trip: Duration) {
        self.between(from, to).for_each(|proxy| proxy.delay(round_trip / 2));
    }

    /// Sets the round-trip time between `region` and all others.
    pub fn delay_region(&self, region: &'static str, round_trip: Duration) {
        self.wide_area_links_of(region).for_each(|proxy| proxy.delay(round_trip / 2));
    }

    /// Blocks all traffic between `index` and the others, including its siblings.
    pub fn partition(&self, index: usize) {
        self.links_of(index).for_each(Proxy::partition);
    }

    /// Blocks the connections that `from` opens to `to`, until [`Mesh::heal`] of either.
    pub fn block(&self, from: usize, to: usize) {
        self.between(from, to).for_each(Proxy::partition);
    }

    /// Blocks the connections that other nodes open to `index`, until [`Mesh::heal`].
    pub fn block_inbound(&self, index: usize) {
        self.select(|from, to| to == index && from != index && self.is_registered(from)).for_each(Proxy::partition);
    }

    /// Blocks the connections that `index` opens to other nodes, until [`Mesh::heal`].
    pub fn block_outbound(&self, index: usize) {
        self.select(|from, to| from == index && to != index).for_each(Proxy::partition);
    }

    /// Blocks all traffic between `region` and the others. Its members still reach each other.
    pub fn partition_region(&self, region: &'static str) {
        self.wide_area_links_of(region).for_each(Proxy::partition);
    }

    /// Holds the replies to every request that `from` sends to another node, until [`Mesh::heal`].
    pub fn hold_replies_to(&self, from: usize) {
        self.select(|source, target| source == from && target != from).for_each(Proxy::hold_replies);
    }

    /// Round trips so far on the connections that `from` has opened.
    pub fn round_trips(&self, from: usize) -> u64 {
        self.links.iter().filter(|((index, _), _)| *index == from).map(|(_, proxy)| proxy.round_trips()).sum()
    }

    /// The bytes that the members of `region` have received from other regions so far, including Raft and TLS.
    pub fn bytes_into(&self, region: &str) -> u64 {
        let is_inbound = |from: usize, to: usize| self.regions[from] != region && self.regions[to] == region;
        let requests = self.select(is_inbound).map(|proxy| proxy.bytes(Flow::Request));
        let replies = self.select(|from, to| is_inbound(to, from)).map(|proxy| proxy.bytes(Flow::Reply));
        requests.chain(replies).sum()
    }

    /// Delivers the held bytes and resumes forwarding.
    pub fn heal(&self, index: usize) {
        self.links_of(index).for_each(Proxy::heal);
    }

    /// Undoes [`Mesh::partition_region`].
    pub fn heal_region(&self, region: &'static str) {
        self.wide_area_links_of(region).for_each(Proxy::heal);
    }

    /// Closes every connection between `index` and the others.
    pub fn reset(&self, index: usize) {
        self.links_of(index).for_each(Proxy::reset);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::{Member, Mesh};
    use crate::cluster::WAIT_TIMEOUT;

    #[tokio::test]
    async fn links_carry_bytes_while_the_test_blocks_its_runtime() {
        let peer = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut mesh = Mesh::start(&[Member::plain("paris"), Member::plain("tokyo")]).await;
        mesh.register_node(2, 1, peer.local_addr().unwrap());
        std::thread::spawn(move || peer.accept().unwrap().0.write_all(b"beat"));
        let mut link = TcpStream::connect(mesh.via(0)[&2]).unwrap();
        link.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let mut received = [0; 4];
        link.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"beat");
    }
}

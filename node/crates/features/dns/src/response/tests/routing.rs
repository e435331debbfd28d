//! Routes modelled resolvers through several name servers. Places are points on a plane, in milliseconds.

use std::collections::BTreeMap;

use super::*;
use crate::{Resolvers, RttByNetwork, latency_overrides, rtt_network};

type Place = (f64, f64);

/// Region 1 is 80 ms from region 2, and 220 ms from region 3. Further regions lie on a line beyond region 1.
fn region_place(index: usize) -> Place {
    [(0.0, 0.0), (80.0, 0.0), (220.0, 40.0)].get(index).copied().unwrap_or((index as f64 * -40.0, 0.0))
}

/// 70 ms from region 2. The same sample would fit a place 10 ms from region 1.
const BETWEEN: Place = (130.0, -49.0);
const NEAR_THIRD: Place = (230.0, 40.0);

fn rtt_ms(from: Place, to: Place) -> u32 {
    (from.0 - to.0).hypot(from.1 - to.1).round() as u32
}

struct World {
    regions: Vec<Region>,
    servers: Vec<Arc<Resolvers>>,
    measured: BTreeMap<RegionId, RttByNetwork>,
    now_ms: u64,
}

impl World {
    fn new(count: usize) -> World {
        let id = |index: usize| RegionId(index as u32 + 1);
        let region = |index: usize| Region {
            addresses: vec![[192, 0, 2, index as u8].into()],
            name_servers: vec![[192, 0, 2, index as u8].into()],
            round_trips_ms: (0..count).map(|to| (id(to), rtt_ms(region_place(index), region_place(to)))).collect(),
            ..Region::new(id(index), RegionName::parse(&format!("region-{index}")).unwrap())
        };
        let servers = (0..count).map(|_| Arc::new(Resolvers::new(true))).collect();
        World { regions: (0..count).map(region).collect(), servers, measured: BTreeMap::new(), now_ms: 0 }
    }

    fn view(&self, server: usize) -> ZoneView {
        let overrides = Arc::new(latency_overrides(&self.measured, &self.regions, &PrefixMap::default()));
        let view = ZoneView::new(zone(), self.regions.clone(), &[overrides], self.regions[server].id).unwrap();
        view.with_resolvers(Arc::clone(&self.servers[server]), self.measured.clone())
    }

    /// The index of the region in the answer, or `None` for a truncated one.
    fn send(&self, server: usize, client: IpAddr, query: &TestQuery) -> Option<usize> {
        let (packet, transport) = (&query.packet(), query.transport);
        let request = Request { packet, client, transport, unix_time_s: 1000, now_ms: self.now_ms };
        let response = TestResponse(respond(Some(&self.view(server)), &request, &protection(), Vec::new()));
        let is_truncated = Header::for_message_slice(&response.0.packet).tc();
        (!is_truncated).then(|| response.answer()[0].rsplit('.').next().unwrap().parse().unwrap())
    }

    /// Sends from the first address, and repeats a truncated query from the second. Then the servers exchange news.
    fn look_up(&mut self, server: usize, place: Place, sources: [IpAddr; 2]) -> usize {
        let answer = self.send(server, sources[0], &TestQuery::default()).unwrap_or_else(|| {
            let rtt_ms = rtt_ms(place, region_place(server));
            self.now_ms += 2 * u64::from(rtt_ms);
            self.view(server).record_tcp_query(sources[1], rtt_ms, true, self.now_ms);
            self.send(server, sources[1], &TestQuery { transport: Transport::Tcp, ..TestQuery::default() }).unwrap()
        });
        let (asked, region) = (&self.servers[server], self.regions[server].id);
        for other in self.servers.iter().filter(|other| !Arc::ptr_eq(other, asked)) {
            other.learn(&asked.news(), self.now_ms);
            other.learn_multi_network(region, &asked.multi_network_news(), self.now_ms);
        }
        self.now_ms += 5000;
        let samples = asked.take_samples(self.now_ms).into_iter().map(|(client, ms)| (rtt_network(client), ms));
        self.measured.entry(region).or_default().extend(samples);
        answer
    }

    /// The answers after the first 20. The name servers take turns.
    fn later_answers(&mut self, place: Place, sources: impl Fn(usize) -> [IpAddr; 2]) -> Vec<usize> {
        let count = self.servers.len();
        (0..50).map(|turn| self.look_up(turn % count, place, sources(turn))).collect::<Vec<_>>().split_off(20)
    }
}

/// One of 32 networks, each in a /16 of its own.
fn scattered(first: u8, number: usize) -> IpAddr {
    [first, (number % 32) as u8, 0, 1].into()
}

fn roaming(first: u8) -> impl Fn(usize) -> [IpAddr; 2] {
    move |turn| [scattered(first, turn), scattered(first, turn * 7 + 3)]
}

#[test]
fn sample_counts_for_the_answer_that_took_it() {
    let mut world = World::new(3);
    let sources = [scattered(10, 0); 2];
    assert_eq!([0, 1, 2, 0].map(|server| world.look_up(server, NEAR_THIRD, sources)), [0, 1, 2, 2]);
}

#[test]
fn forwarder_gets_the_region_that_measured_it_from_every_server() {
    for count in [2, 3, 12] {
        let mut world = World::new(count);
        world.later_answers((0.0, 10.0), roaming(10));
        let forwarder = IpAddr::from([10, 99, 0, 1]);
        assert_eq!([1; 5].map(|server| world.look_up(server, BETWEEN, [forwarder; 2])), [1; 5]);
        assert!((0..count).all(|server| world.view(server).explain(forwarder).selected == [RegionId(2)]));
    }
}

#[test]
fn resolvers_that_come_back_from_another_network_get_their_nearest_regions() {
    for count in [3, 6, 12] {
        let mut world = World::new(count);
        assert_eq!(world.later_answers(NEAR_THIRD, roaming(10)), [2; 30], "{count} regions");
        assert_eq!(world.later_answers(BETWEEN, roaming(11)), [1; 30], "{count} regions");
    }
    assert_eq!(World::new(2).later_answers((0.0, 10.0), roaming(10)), [0; 30]);
}

#[test]
fn resolver_borrows_no_sample_from_one_that_is_known_to_be_elsewhere() {
    let mut world = World::new(3);
    world.later_answers((-10.0, 0.0), roaming(10));
    assert_eq!([0, 1, 2].map(|turn| world.look_up(1, BETWEEN, roaming(11)(turn))), [1; 3]);
}

#[test]
fn neighbouring_networks_at_one_distance_share_their_samples() {
    let sources = |turn: usize| [IpAddr::from([10, 0, (turn % 32) as u8, 1]); 2];
    assert_eq!(World::new(3).later_answers((80.0, 10.0), sources), [1; 30]);
}

#[test]
fn samples_choose_the_substitute_for_an_unhealthy_region() {
    let mut world = World::new(3);
    let sources = [scattered(10, 0); 2];
    assert_eq!(world.later_answers((135.0, 0.0), |_| sources), [1; 30]);
    world.regions[1].is_eligible = false;
    assert_eq!(world.look_up(0, (135.0, 0.0), sources), 2, "although region 1 is nearer to region 2");
}

#[test]
fn client_subnet_follows_its_resolver_until_its_own_samples_rule_that_out() {
    let mut world = World::new(3);
    let resolver = scattered(10, 0);
    world.later_answers(NEAR_THIRD, |_| [resolver; 2]);
    let query = TestQuery::with_option(8, &subnet(1, 24, &[203, 0, 113]));
    for (rtt_ms, expected) in [(230, 2), (30, 0)] {
        world.measured.entry(RegionId(1)).or_default().insert(rtt_network([203, 0, 113, 1].into()), rtt_ms);
        assert_eq!(world.send(1, resolver, &query), Some(expected));
    }
}

#[test]
fn last_server_measures_a_resolver_that_others_measured_before_it_started() {
    let mut world = World::new(3);
    let sources = [scattered(10, 0); 2];
    assert!(world.send(2, sources[0], &TestQuery::default()).is_some(), "the last server is not the first to truncate");
    world.look_up(0, NEAR_THIRD, sources);
    world.servers[2] = Arc::new(Resolvers::new(true));
    assert_eq!(world.look_up(2, NEAR_THIRD, sources), 2);
}
